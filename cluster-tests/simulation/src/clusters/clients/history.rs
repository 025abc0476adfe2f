//! The replies that clients got during a round, and the check that they satisfy the guarantees.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use rondache_cluster::simulation::is_trace_enabled;
use rondache_config::cluster::ReadFrom;
use rondache_linearizable::{Action, Operation, check_with_deadlines};
use rondache_peers::routing::guard::HEARTBEAT_INTERVAL_MS;
use rondache_protocol::{resp::value::Value, time::ComponentTime};

use super::{
    ask::{Call, CheckedKey, ClientRequest, Role, number_in_read_reply, parse_replies, random_slot},
    queues::{QUEUE_SLOTS, Queues},
};
use crate::clusters::{
    node::Now,
    world::{Faults, Guarantee, Options, STEP_MS, Workload},
};

/// Clients write multiples of this. So `value / VALUE_STEP` still identifies the write after later INCRs, as long as
/// there are fewer than this many.
const VALUE_STEP: i64 = 1000;
/// How stale a read from a replica may be. A replica whose stream has broken serves stale values until it reconnects,
/// or its owner drops it.
const REPLICA_STALENESS_MAX: Duration = Duration::from_secs(3);
/// After a longer absence a node must run no write that has waited for it. This is the default `suspicion-timeout`.
const SHORT_ABSENCE_MS_MAX: u64 = 1_200;

/// A key that was set with a TTL.
#[derive(Clone, Copy, Debug)]
pub(in crate::clusters) struct TtlWrite {
    pub(in crate::clusters) slot: u16,
    pub(in crate::clusters) value: i64,
    pub(in crate::clusters) ttl_ms: u64,
    pub(in crate::clusters) called_at: ComponentTime,
}

/// An error that a client got.
#[derive(Debug)]
pub(in crate::clusters) struct SeenError {
    /// The host that the client was connected to.
    pub(in crate::clusters) host: usize,
    pub(in crate::clusters) called_at: ComponentTime,
    pub(in crate::clusters) reply: String,
    /// Whether the error refuses a write that has waited through a long absence of that host.
    pub(in crate::clusters) is_for_late_write: bool,
}

/// A reply from a host without a quorum.
#[derive(Clone, Debug)]
pub(in crate::clusters) struct MinorityReply {
    pub(in crate::clusters) host: usize,
    pub(in crate::clusters) ask: ClientRequest,
    pub(in crate::clusters) called_at: ComponentTime,
    pub(in crate::clusters) told_at: ComponentTime,
    /// The effects on keys, or the text of an error.
    pub(in crate::clusters) outcome: Result<Vec<(CheckedKey, Action)>, String>,
}

/// The replies of all clients.
#[derive(Debug, Default)]
pub(in crate::clusters) struct History {
    values: i64,
    calls: usize,
    operations: BTreeMap<CheckedKey, Vec<Operation>>,
    queues: Queues,
    /// The values that the caching client has, by the names of their keys.
    pub(super) cache: BTreeMap<String, (CheckedKey, Option<i64>)>,
    /// The number of slots whose rarely written keys still need their initial values.
    pub(in crate::clusters) unfilled_slots: u16,
    /// Commands with a TTL whose deadlines were not checked yet.
    pub(in crate::clusters) timed: Vec<TtlWrite>,
    /// The errors that clients got, and that were not checked yet.
    pub(in crate::clusters) errors: Vec<SeenError>,
    /// For each call: when the client got the replies, or lost its connection.
    ended: BTreeMap<usize, Duration>,
    /// The calls whose clients have closed their connections, and so get no replies.
    pub(super) closed_calls: BTreeSet<usize>,
    /// The hosts that were frozen, and when.
    absences: Vec<(usize, Range<ComponentTime>)>,
    /// For each call that was under way when its node began a long absence: when that absence ceased to be short.
    deadlines: BTreeMap<usize, Duration>,
    /// The failovers of each slot, in ascending order of time.
    failovers: BTreeMap<u16, Vec<Duration>>,
    pub(in crate::clusters) answered: u64,
    /// Hosts without a quorum. Their reads may be old, and are checked separately.
    pub(in crate::clusters) cut_off: BTreeSet<usize>,
    /// The replies from the hosts in `cut_off`.
    pub(in crate::clusters) minority_replies: Vec<MinorityReply>,
}

impl History {
    /// Chooses the next request of a client.
    pub(super) fn random_requests(
        &mut self,
        role: Role,
        random: &mut fastrand::Rng,
        options: &Options,
    ) -> Vec<ClientRequest> {
        let mut value = || {
            self.values += VALUE_STEP;
            self.values
        };
        let slot = random_slot(random, options.slots);
        let queues = random.usize(1..3);
        let queues = random.choose_multiple(QUEUE_SLOTS, queues);

        match role {
            Role::Consumer => vec![ClientRequest::Pop(queues)],
            Role::Caching => {
                let cold =
                    random.choice(CheckedKey::cold_keys(slot)).filter(|cold| !self.cache.contains_key(&cold.name()));
                cold.map(ClientRequest::Get).into_iter().collect()
            }
            Role::Plain(_) if self.unfilled_slots > 0 => {
                self.unfilled_slots -= 1;
                CheckedKey::cold_keys(self.unfilled_slots).map(|subject| ClientRequest::Set(subject, value())).collect()
            }
            Role::Plain(_) if random.u8(..30) == 0 => vec![ClientRequest::Push(queues[0], value())],
            Role::Plain(_) if options.asks == Workload::Several && random.u8(..3) > 0 => {
                ClientRequest::random_multi_key_or_pipeline(random, options.slots, value)
            }
            Role::Plain(_) => vec![ClientRequest::random_single_key(random, slot, value())],
        }
    }

    /// Creates a call with a unique number.
    pub(super) fn new_call(&mut self, role: Role, asks: Vec<ClientRequest>, host: usize, now: Now) -> Call {
        self.calls += 1;
        Call { client: self.calls, role, asks, host, called_at: now.time }
    }

    /// Handles the invalidations that the caching client has got. Like Lettuce, the client ignores a null.
    pub(super) fn note_invalidations(&mut self, pushes: impl IntoIterator<Item = Value>) {
        for push in pushes {
            let Value::Push(parts) = &push else { panic!("{push:?} is no invalidation") };
            let Value::Array(keys) = &parts[1] else { continue };

            for key in keys.iter().filter_map(Value::as_bytes) {
                self.cache.remove(&*String::from_utf8_lossy(key));
            }
        }
    }

    pub(in crate::clusters) fn note_absence(&mut self, host: usize, period: Range<ComponentTime>) {
        self.end_absence(host, period.start);
        self.absences.push((host, period));
    }

    /// Ends a host's absence earlier than planned.
    pub(in crate::clusters) fn end_absence(&mut self, host: usize, now: ComponentTime) {
        if let Some((_, period)) = self.absences.iter_mut().rfind(|(absent, _)| *absent == host) {
            period.end = period.end.min(now);
        }
    }

    /// The start of the first long absence of the call's node that the call has waited for.
    fn long_absence_start(&self, call: &Call) -> Option<ComponentTime> {
        let mut absences = self.absences.iter().filter(|(host, _)| *host == call.host).map(|(_, period)| period);
        absences.find(|it| call.called_at < it.end && it.end - it.start > SHORT_ABSENCE_MS_MAX).map(|it| it.start)
    }

    /// Whether the call's node may count it as late. The node sees its absence only as a gap between two heartbeats.
    fn may_count_as_late(&self, call: &Call) -> bool {
        self.absences.iter().any(|(host, period)| {
            let end = ComponentTime::from_ms(period.end.as_ms().next_multiple_of(STEP_MS));
            let gap_ms = end - period.start + HEARTBEAT_INTERVAL_MS;
            *host == call.host && call.called_at <= end && gap_ms > SHORT_ABSENCE_MS_MAX
        })
    }

    /// Whether the call was sent during a long absence of its node. Its writes must then have no effect.
    fn was_sent_to_absent_node(&self, call: &Call) -> bool {
        self.long_absence_start(call).is_some_and(|start| start < call.called_at)
    }

    /// The time after which a write must not take effect, with or without a reply.
    fn deadline_of(&self, operation: &Operation) -> Option<Duration> {
        self.deadlines.get(&operation.client).copied().filter(|_| !matches!(operation.action, Action::Read(_)))
    }

    /// Records the replies to a call.
    pub(super) fn record_call_replies(&mut self, call: &Call, replies: &[u8], now: Now) {
        if self.closed_calls.remove(&call.client) {
            return self.record_unanswered_call(call, now);
        }

        self.record_call_end(call, now);
        let mut replies = parse_replies(replies);
        let pushes = replies.iter().take_while(|reply| matches!(reply, Value::Push(_))).count();
        self.note_invalidations(replies.drain(..pushes));
        let mut rest = replies.as_slice();
        for ask in &call.asks {
            let (its, others) = rest.split_at_checked(ask.reply_count()).expect("no reply is missing");
            let last = its.last().expect("every command has a reply");
            self.note_reply(call, ask, last, now);
            rest = others;
        }
        assert!(rest.is_empty(), "{:?} was answered {replies:?}", call.asks);
    }

    fn note_reply(&mut self, call: &Call, ask: &ClientRequest, reply: &Value, now: Now) {
        let outcome = match reply.as_error() {
            Some(error) => Err(String::from_utf8_lossy(error).into_owned()),
            None => Ok(ask.actions_from_reply(reply)),
        };

        if self.cut_off.contains(&call.host) {
            let called_at = call.called_at;
            let told_at = now.time;
            self.minority_replies.push(MinorityReply {
                host: call.host,
                ask: ask.clone(),
                called_at,
                told_at,
                outcome: outcome.clone(),
            });
        }

        match outcome {
            Ok(actions) => {
                let is_late = ask.is_write() && self.was_sent_to_absent_node(call);
                assert!(!is_late, "{ask:?} of {} ms has run after an absence of host {}", call.called_at, call.host);

                self.answered += 1;
                match (ask, reply) {
                    (&ClientRequest::SetWithTtl(slot, value, ttl_ms), _) => {
                        self.timed.push(TtlWrite { slot, value, ttl_ms, called_at: call.called_at });
                    }
                    (ClientRequest::Push(_, element), _) => _ = self.queues.pushed.insert(*element),
                    (ClientRequest::Pop(_), Value::Array(popped)) => {
                        self.queues.popped.extend(number_in_read_reply(&popped[1]))
                    }
                    (ClientRequest::Get(subject), _) if call.role == Role::Caching => {
                        self.cache.insert(subject.name(), (*subject, number_in_read_reply(reply)));
                    }
                    _ => {}
                }

                let is_stale = self.cut_off.contains(&call.host) && !ask.is_write();
                for (subject, action) in actions.into_iter().filter(|_| !is_stale) {
                    self.record_operation(call, subject, action, Some(now));
                }
            }
            Err(error) => {
                if error.starts_with("UNKNOWN") {
                    self.record_unknown_outcome(call, ask);
                }

                let reply = format!("{ask:?}: {}", error.trim_end());
                if is_trace_enabled() {
                    eprintln!("a client of host {}, from {} ms on, was answered {reply}", call.host, call.called_at);
                }

                let is_refusal = error.contains("TRYAGAIN This node was paused") || error.starts_with("EXECABORT");
                let is_for_late_write = is_refusal && ask.is_write() && self.may_count_as_late(call);
                self.errors.push(SeenError { host: call.host, called_at: call.called_at, reply, is_for_late_write });
            }
        }
    }

    /// Records a call without replies. It may have been executed, or may still be.
    pub(super) fn record_unanswered_call(&mut self, call: &Call, now: Now) {
        self.record_call_end(call, now);
        call.asks.iter().for_each(|ask| self.record_unknown_outcome(call, ask));
    }

    fn record_call_end(&mut self, call: &Call, now: Now) {
        self.ended.insert(call.client, now.time.as_duration());
        if let Some(start) = self.long_absence_start(call) {
            self.deadlines.insert(call.client, (start + SHORT_ABSENCE_MS_MAX).as_duration());
        }
    }

    fn record_unknown_outcome(&mut self, call: &Call, ask: &ClientRequest) {
        if self.was_sent_to_absent_node(call) {
            return;
        }

        match ask {
            ClientRequest::Push(_, element) => _ = self.queues.maybe_pushed.insert(*element),
            ClientRequest::Pop(_) => self.queues.maybe_popped += 1,
            _ => {}
        }
        for (subject, action) in ask.possible_actions_without_reply() {
            self.record_operation(call, subject, action, None);
        }
    }

    /// Records a failover of a slot.
    pub(in crate::clusters) fn note_failover(&mut self, slot: u16, now: Now) {
        self.failovers.entry(slot).or_default().push(now.time.as_duration());
    }

    fn record_operation(&mut self, call: &Call, subject: CheckedKey, action: Action, returned: Option<Now>) {
        let called = call.called_at.as_duration();
        let returned = returned.map(|now| now.time.as_duration());
        self.operations.entry(subject).or_default().push(Operation { client: call.client, action, called, returned });
    }

    /// Checks the clients' histories since the last call against the expected guarantee, and resets them. `read`
    /// returns a key's current value at its owner. `left` are the elements that remain in the lists.
    pub(in crate::clusters) fn end_round(
        &mut self,
        (faults, options): (&Faults, &Options),
        read: impl Fn(CheckedKey) -> Option<i64>,
        left: &[i64],
        now: Now,
    ) -> Result<(), String> {
        let promise = faults.expected_guarantee(options);
        let now = now.time.as_duration();
        // The node may have forwarded a write before its absence, and a delay after that is a documented limit.
        if faults.may_delay_remote_requests() || faults.freeze_stops_all_writes(options) {
            self.deadlines.clear();
        }

        let mut next = BTreeMap::new();
        for (subject, mut operations) in std::mem::take(&mut self.operations) {
            let value = read(subject);
            let last = Operation { client: 0, action: Action::Read(value), called: now, returned: Some(now) };
            let is_read = |operation: &Operation| matches!(operation.action, Action::Read(_));
            let is_old = |write: &Operation| {
                write.returned.is_some_and(|at| faults.was_replicated_before_faults(ComponentTime::from_duration(at)))
            };

            if promise == Guarantee::Linearizable && faults.may_isolate_replica_with_owner(options) {
                let unknown = operations.iter().find(|write| write.returned.is_none());
                operations.extend(unknown.map(|write| Operation { action: Action::DeleteUnseen, ..*write }));
            }

            let is_right = match promise {
                Guarantee::Linearizable => self.is_linearizable(options, subject, &operations, last),
                Guarantee::OldKeysStay
                    if operations.iter().all(|operation| is_read(operation) || is_old(operation)) =>
                {
                    operations.retain(|operation| !is_read(operation));
                    self.is_linearizable(options, subject, &operations, last)
                }
                // Whole databases are exempt: after a partition the winning side keeps its data, even if it is
                // outdated.
                _ => {
                    options.is_whole
                        || value.is_none_or(|value| is_current_value(value, subject, &operations, faults, self))
                }
            };
            if !is_right {
                operations.iter().for_each(|operation| eprintln!("{operation:?}"));
                return Err(format!("{promise:?} does not hold for {subject:?}, which is {value:?} now"));
            }

            let action = value.map_or(Action::DeleteUnseen, Action::Write);
            let first = Operation { client: 0, action, called: Duration::ZERO, returned: Some(Duration::ZERO) };
            next.insert(subject, vec![first]);
        }

        self.queues.check(left, promise == Guarantee::Linearizable)?;
        // Accept a cached value whose key may have just been evicted: its invalidation may still be on its way.
        let is_evicted = |subject: CheckedKey| options.lacks_memory && read(subject).is_none();
        let mut wrong = self.cache.values().filter(|(subject, cached)| read(*subject) != *cached);
        if let Some((subject, cached)) = wrong.find(|(subject, _)| !is_evicted(*subject)) {
            return Err(format!("a client has cached {cached:?} for {subject:?}, which is {:?}", read(*subject)));
        }

        self.operations = next;
        self.ended = BTreeMap::from([(0, Duration::ZERO)]);
        self.absences.clear();
        self.queues = Queues { pushed: left.iter().copied().collect(), ..Queues::default() };
        Ok(())
    }

    /// Whether a key's history is linearizable. Skips reads of an unacknowledged write that a failover may have undone:
    /// reads do not wait for replicas, so they can see such a write. If replicas serve reads, a read may return a value
    /// that is up to `REPLICA_STALENESS_MAX` old.
    fn is_linearizable(
        &self,
        options: &Options,
        subject: CheckedKey,
        operations: &[Operation],
        last: Operation,
    ) -> bool {
        let stale = if options.read_from == ReadFrom::Owner { Duration::ZERO } else { REPLICA_STALENESS_MAX };
        let as_of_before = |operation: &Operation| match operation.action {
            Action::Read(_) => Operation { called: operation.called.saturating_sub(stale), ..*operation },
            _ => *operation,
        };

        let slot = options.actual_slot_of_tag(subject.slot);
        let kept =
            operations.iter().filter(|operation| !self.read_may_be_undone_by_failover(slot, operation, operations));
        let history: Vec<Operation> = kept.map(as_of_before).chain([last]).collect();
        check_with_deadlines(&history, |operation| self.deadline_of(operation))
            .inspect_err(|violation| eprintln!("{violation:?}"))
            .is_ok()
    }

    /// Whether a read has seen a write that was still unacknowledged at the slot's next failover, which may have undone
    /// it.
    fn read_may_be_undone_by_failover(&self, slot: u16, read: &Operation, operations: &[Operation]) -> bool {
        let Action::Read(found) = read.action else { return false };
        let Some(seen) = read.returned else { return false };
        let has_made_it = |action: Action| match action {
            Action::Write(value) => found == Some(value),
            // Any value may stem from an increment, even if the increment returned another one. The read may have seen
            // a first attempt that a failover then undid, while the client got the result of the retry.
            Action::Increment(_) | Action::IncrementUnseen => found.is_some(),
            Action::Delete(_) | Action::DeleteUnseen => found.is_none(),
            Action::Read(_) => false,
        };

        let failovers = self.failovers.get(&slot).map_or(&[][..], Vec::as_slice);
        let next_failover = |since: Duration| failovers.iter().copied().find(|at| *at >= since);
        // `told_at` is the last moment at which a failover may undo a write: when the client got the reply. For a write
        // without a reply, it is the first failover after the connection was lost. A failover at exactly that moment
        // counts, because simultaneous events have no known order.
        let told_at = |write: &Operation| {
            let ended = self.ended[&write.client];
            write.returned.or_else(|| next_failover(ended)).unwrap_or(ended)
        };
        let undoes = |at: Duration| {
            let mut made_it =
                operations.iter().filter(|write| write.called <= seen.min(at) && has_made_it(write.action));
            made_it.any(|write| told_at(write) >= at)
        };

        // Check two failovers: the first after the read was sent, and the first after its reply. They differ if a
        // pipeline or a frozen node has delayed the reply beyond a failover.
        [read.called, seen].into_iter().filter_map(next_failover).any(undoes)
    }
}

/// Whether a value stems from a write that no acknowledged replacement or deletion has followed.
fn is_current_value(
    value: i64,
    subject: CheckedKey,
    operations: &[Operation],
    faults: &Faults,
    history: &History,
) -> bool {
    let counts = |write: &&Operation| {
        let is_safe = |at: Duration| {
            let written = ComponentTime::from_duration(write.called)..=ComponentTime::from_duration(at);
            !faults.may_have_lost_write(subject.slot, written)
        };
        matches!(write.action, Action::Write(_) | Action::Delete(_) | Action::DeleteUnseen)
            && write.returned.is_some_and(is_safe)
    };
    let latest = operations.iter().filter(counts).map(|write| write.called).max().unwrap_or_default();

    let is_source = |write: &&Operation| match write.action {
        Action::Write(written) => written / VALUE_STEP == value / VALUE_STEP,
        Action::Increment(_) | Action::IncrementUnseen => value < VALUE_STEP,
        Action::Read(_) | Action::Delete(_) | Action::DeleteUnseen => false,
    };
    let may_be_last =
        |source: &Operation| source.returned.into_iter().chain(history.deadline_of(source)).all(|at| at >= latest);
    operations.iter().filter(is_source).any(may_be_last)
}
