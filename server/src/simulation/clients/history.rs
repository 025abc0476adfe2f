//! The replies that clients got, and the check whether they are possible.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rondache_cluster::simulation::shows_steps;
use rondache_linearizable::{Action, Operation, Violation, check};
use rondache_protocol::resp::value::Value;

use super::ask::{Ask, Call, Subject, draw_slot, replies_of};
use crate::simulation::{
    node::Now,
    world::{Asks, Options},
};

/// The difference between two values that clients write. A key may be incremented this often before values collide.
const VALUE_STEP: i64 = 1000;

/// A key that was set with a TTL.
#[derive(Clone, Copy, Debug)]
pub(in crate::simulation) struct Timed {
    pub(in crate::simulation) slot: u16,
    pub(in crate::simulation) value: i64,
    pub(in crate::simulation) ttl_ms: u64,
    pub(in crate::simulation) called_ms: u64,
}

/// An error that a client got.
#[derive(Debug)]
pub(in crate::simulation) struct SeenError {
    /// The host that the client was connected to.
    pub(in crate::simulation) host: usize,
    pub(in crate::simulation) called_ms: u64,
    pub(in crate::simulation) reply: String,
}

/// A reply from a host without a quorum.
#[derive(Clone, Debug)]
pub(in crate::simulation) struct Told {
    pub(in crate::simulation) host: usize,
    pub(in crate::simulation) ask: Ask,
    pub(in crate::simulation) called_ms: u64,
    pub(in crate::simulation) told_ms: u64,
    /// The effects on keys, or the text of an error.
    pub(in crate::simulation) outcome: Result<Vec<(Subject, Action)>, String>,
}

/// The replies of all clients.
#[derive(Debug, Default)]
pub(in crate::simulation) struct History {
    values: i64,
    calls: usize,
    operations: BTreeMap<Subject, Vec<Operation>>,
    /// Commands with a TTL whose deadlines were not checked yet.
    pub(in crate::simulation) timed: Vec<Timed>,
    /// The errors that clients got.
    pub(in crate::simulation) errors: Vec<SeenError>,
    /// For each call: when the client got the replies, or lost its connection.
    ended: BTreeMap<usize, Duration>,
    /// The failovers of each slot, in ascending order of time.
    failovers: BTreeMap<u16, Vec<Duration>>,
    pub(in crate::simulation) answered: u64,
    /// Hosts without a quorum. Their reads may be old, and are checked separately.
    pub(in crate::simulation) cut_off: BTreeSet<usize>,
    /// The replies of these hosts.
    pub(in crate::simulation) told: Vec<Told>,
}

impl History {
    /// Chooses the next request of a client.
    pub(super) fn draw(&mut self, random: &mut fastrand::Rng, options: &Options, host: usize, now: Now) -> Call {
        self.calls += 1;
        let mut value = || {
            self.values += VALUE_STEP;
            self.values
        };
        let asks = match options.asks {
            Asks::Several if random.u8(..3) > 0 => Ask::draw_several(random, options.slots, value),
            Asks::Several | Asks::One => {
                let slot = draw_slot(random, options.slots);
                vec![Ask::draw(random, slot, value())]
            }
        };
        Call { client: self.calls, asks, host, called_ms: now.ms }
    }

    /// Records the replies to a call.
    pub(super) fn note_answer(&mut self, call: &Call, replies: &[u8], now: Now) {
        self.note_end(call, now);
        let replies = replies_of(replies);
        let mut rest = replies.as_slice();
        for ask in &call.asks {
            let (its, others) = rest.split_at_checked(ask.replies()).expect("no reply is missing");
            let last = its.last().expect("every command has a reply");
            self.note_reply(call, ask, last, now);
            rest = others;
        }
        assert!(rest.is_empty(), "{:?} was answered {replies:?}", call.asks);
    }

    fn note_reply(&mut self, call: &Call, ask: &Ask, reply: &Value, now: Now) {
        let outcome = match reply.as_error() {
            Some(error) => Err(String::from_utf8_lossy(error).into_owned()),
            None => Ok(ask.done(reply)),
        };
        if self.cut_off.contains(&call.host) {
            let (called_ms, told_ms) = (call.called_ms, now.ms);
            self.told.push(Told { host: call.host, ask: ask.clone(), called_ms, told_ms, outcome: outcome.clone() });
        }
        match outcome {
            Ok(actions) => {
                self.answered += 1;
                if let Ask::SetFor(slot, value, ttl_ms) = *ask {
                    self.timed.push(Timed { slot, value, ttl_ms, called_ms: call.called_ms });
                }
                let is_stale = self.cut_off.contains(&call.host) && !ask.is_write();
                for (subject, action) in actions.into_iter().filter(|_| !is_stale) {
                    self.note(call, subject, action, Some(now));
                }
            }
            Err(error) => {
                if error.starts_with("UNKNOWN") {
                    self.note_unknown(call, ask);
                }
                let reply = format!("{ask:?}: {}", error.trim_end());
                if shows_steps() {
                    eprintln!("a client of host {}, from {} ms on, was answered {reply}", call.host, call.called_ms);
                }
                self.errors.push(SeenError { host: call.host, called_ms: call.called_ms, reply });
            }
        }
    }

    /// Records a call without replies. It may have been executed, or may still be.
    pub(super) fn note_lost(&mut self, call: &Call, now: Now) {
        self.note_end(call, now);
        call.asks.iter().for_each(|ask| self.note_unknown(call, ask));
    }

    fn note_end(&mut self, call: &Call, now: Now) {
        self.ended.insert(call.client, Duration::from_millis(now.ms));
    }

    fn note_unknown(&mut self, call: &Call, ask: &Ask) {
        for (subject, action) in ask.unknown() {
            self.note(call, subject, action, None);
        }
    }

    /// Records a failover of a slot.
    pub(in crate::simulation) fn note_failover(&mut self, slot: u16, now: Now) {
        self.failovers.entry(slot).or_default().push(Duration::from_millis(now.ms));
    }

    fn note(&mut self, call: &Call, subject: Subject, action: Action, returned: Option<Now>) {
        let (called, returned) =
            (Duration::from_millis(call.called_ms), returned.map(|now| Duration::from_millis(now.ms)));
        self.operations.entry(subject).or_default().push(Operation { client: call.client, action, called, returned });
    }

    /// Finds a key with an impossible history. Reads do not wait for replicas. So a read may return a write that no
    /// client has a reply for yet, and a failover may then undo this write. Such reads are not checked. If replicas
    /// serve reads, a value may be up to `stale_ms` old.
    pub(in crate::simulation) fn violation(&self, stale_ms: u64) -> Option<(Subject, Violation, Vec<Operation>)> {
        self.operations.iter().find_map(|(subject, operations)| {
            let as_of_before = |operation: &Operation| match operation.action {
                Action::Read(_) => {
                    Operation { called: operation.called.saturating_sub(Duration::from_millis(stale_ms)), ..*operation }
                }
                _ => *operation,
            };
            let kept = operations.iter().filter(|operation| !self.may_be_undone(*subject, operation, operations));
            let history: Vec<Operation> = kept.map(as_of_before).collect();
            check(&history).err().map(|violation| (*subject, violation, history))
        })
    }

    /// Whether a read has returned a write that no client had a reply for when the slot's next failover happened.
    fn may_be_undone(&self, subject: Subject, read: &Operation, operations: &[Operation]) -> bool {
        let (Action::Read(found), Some(seen)) = (read.action, read.returned) else { return false };
        let has_made_it = |action: Action| match action {
            Action::Write(value) => found == Some(value),
            // A retry may have returned another number than the first attempt.
            Action::Increment(_) | Action::IncrementUnseen => found.is_some(),
            Action::Delete(_) | Action::DeleteUnseen => found.is_none(),
            Action::Read(_) => false,
        };
        let failovers = self.failovers.get(&subject.slot()).map_or(&[][..], Vec::as_slice);
        let next_failover = |since: Duration| failovers.iter().copied().find(|at| *at >= since);
        // An event at the same time as a failover may have been before or after it. A write without a reply is either
        // undone by the next failover, or stays.
        let told_at = |write: &Operation| {
            let ended = self.ended[&write.client];
            write.returned.or_else(|| next_failover(ended)).unwrap_or(ended)
        };
        let undoes = |at: Duration| {
            let mut made_it =
                operations.iter().filter(|write| write.called <= seen.min(at) && has_made_it(write.action));
            made_it.any(|write| told_at(write) >= at)
        };
        // A read may run before a failover and get its reply after it: with its pipeline, or from a frozen node.
        [read.called, seen].into_iter().filter_map(next_failover).any(undoes)
    }
}
