//! The promises of docs/guarantees.md as checks. "Row" means a row of its table "What can be lost".

use std::time::Duration;

use porcupine_rs::CheckResult;

use crate::{
    cluster::{ConsistencyMode, Fault, FaultTimeline},
    history::{self, Command, Outcome, Request},
    losses::{self, Loss},
    workload::{KeyHistory, LEASE, Workload},
};

/// With `write-acks 0`, writes acknowledged within this time before the owner fails may be lost.
const REPLICATION_LAG_MAX: Duration = Duration::from_millis(200);
const SENDING_TIME_MAX: Duration = Duration::from_millis(200);
/// A node without a quorum must refuse writes after this time, which docs/guarantees.md gives for three nodes.
const MINORITY_WRITE_WINDOW_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Promise {
    /// No acknowledged write is lost (rows 1, 2 and 5 of "What can be lost" in docs/guarantees.md).
    NothingLost,
    /// Only writes from just before the owner failed may be lost (row 1 of "What can be lost", with `write-acks 0`).
    OnlyLatestWritesLost,
    /// Writes may be lost, but no outdated value remains ("What can be lost": row 4, and row 5 with `write-acks 0`).
    NoOutdatedValueRemains,
}

impl Promise {
    pub(crate) fn of(mode: ConsistencyMode, fault: Fault) -> Self {
        match fault {
            Fault::Kill | Fault::Freeze if mode.write_acks == 0 => Self::OnlyLatestWritesLost,
            // The blocked worker's stream stands still, so the last writes of its slots are spread over seconds.
            Fault::Script if mode.write_acks == 0 => Self::NoOutdatedValueRemains,
            Fault::Partition | Fault::Loss if mode.write_acks == 0 || mode.policy == "available" => {
                Self::NoOutdatedValueRemains
            }
            _ => Self::NothingLost,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::NothingLost => "nothing lost",
            Self::OnlyLatestWritesLost => "only the last moment",
            Self::NoOutdatedValueRemains => "no lie afterwards",
        }
    }
}

/// Returns which guarantee a key's history violates under these settings and this fault, if any.
pub(crate) fn find_breach(mode: ConsistencyMode, event: &FaultTimeline, record: &KeyHistory) -> Option<&'static str> {
    let promise = Promise::of(mode, event.fault);
    let is_write_of_minority = |request: &Request| {
        let is_late = request.sent > event.onset.end + MINORITY_WRITE_WINDOW_MAX && request.ended < event.repair;
        request.machine == event.victim && request.command != Command::Get && request.is_acknowledged() && is_late
    };
    if event.fault == Fault::Partition && mode.policy == "majority" && record.history.iter().any(is_write_of_minority) {
        return Some("a node without a quorum acknowledged a write");
    }
    if record.history.iter().any(|write| is_late_write(event, write) && write.is_acknowledged()) {
        return Some("a write has run that had waited for a frozen node");
    }

    // If an owner dies with `write-acks 0`, its replica may keep an outdated value.
    let may_keep_outdated_value = promise == Promise::OnlyLatestWritesLost && event.fault == Fault::Kill;
    for (loss, time) in losses::find_in(record) {
        match loss {
            Loss::UndoneWrite if !may_keep_outdated_value => return Some("a stale value stays"),
            Loss::OldRead if !may_keep_outdated_value && time > event.calm && mode.read_from == "owner" => {
                return Some("a stale value was read in a calm cluster");
            }
            Loss::StaleCopy => return Some("a client-side cache was not invalidated"),
            Loss::StaleShielded
                if promise != Promise::NoOutdatedValueRemains
                    && event.fault != Fault::Clock
                    && !may_end_with_slow_load(record) =>
            {
                return Some("an outdated value stays under a rule");
            }
            _ => {}
        }
    }

    // Skip locks in the clock fault: the jump ahead legitimately expires their TTL early.
    let may_expire = record.workload == Workload::Lock && event.fault == Fault::Clock;
    if record.workload.is_cache() || promise == Promise::NoOutdatedValueRemains || may_expire {
        return None;
    }

    match history::check_linearizable(&history_without_allowed_anomalies(mode, event, record)) {
        CheckResult::Ok => None,
        CheckResult::Illegal => Some("not linearizable"),
        CheckResult::Unknown => Some("undecided, because the checker timed out"),
    }
}

/// Whether the request is a write that was sent to a frozen node. It must have no effect. A client records the time
/// before it sends, so a write of the freeze's last moment may have been sent after it.
fn is_late_write(event: &FaultTimeline, request: &Request) -> bool {
    let is_during_fault = request.sent > event.onset.end && request.sent + SENDING_TIME_MAX < event.repair;
    event.fault == Fault::Freeze
        && request.machine == event.victim
        && request.command != Command::Get
        && is_during_fault
}

/// Whether the last value in a cached key's history may come from a slow load. A load is slow if it took longer than
/// `LEASE` from its `GET` to its `SET`.
fn may_end_with_slow_load(KeyHistory { history, .. }: &KeyHistory) -> bool {
    let Some(last) = history.last() else { return false };
    history.iter().filter(|set| set.could_be_source_of(last)).any(|set| {
        let get = history.iter().rfind(|get| get.machine == set.machine && get.sent < set.sent);
        get.is_some_and(|get| set.ended - get.sent > LEASE)
    })
}

/// The part of the history that must be linearizable, after excusing the anomalies that the guarantees allow.
fn history_without_allowed_anomalies(
    mode: ConsistencyMode,
    event: &FaultTimeline,
    record: &KeyHistory,
) -> Vec<Request> {
    let mut history = record.history.clone();
    let last = history.pop();
    history.retain(|request| !is_late_write(event, request));
    history.retain(|request| request.command != Command::Get || !is_read_exempt(mode, event, &record.history, request));

    if Promise::of(mode, event.fault) == Promise::OnlyLatestWritesLost {
        let is_recent = |request: &&mut Request| {
            request.is_acknowledged()
                && request.ended + REPLICATION_LAG_MAX > event.onset.start
                && request.sent < event.onset.end
        };
        history.iter_mut().filter(is_recent).for_each(|request| request.outcome = Outcome::Unknown);

        // Add a DEL that may or may not have run. The frozen node's last writes may have been lost in the failover.
        // When the node continues, the cluster deletes the string keys that these writes had overwritten, so that their
        // stale values do not stay.
        if event.fault == Fault::Freeze && matches!(record.workload, Workload::Register | Workload::Lock) {
            let machine = event.victim;
            let sent = event.repair;
            history.push(Request { machine, command: Command::Del, outcome: Outcome::Unknown, sent, ended: sent });
        }
    }

    history.extend(last);
    history
}

fn is_read_exempt(mode: ConsistencyMode, event: &FaultTimeline, history: &[Request], read: &Request) -> bool {
    let is_during_fault = read.ended > event.onset.start && read.sent < event.calm;
    // Excuse reads at the isolated node: until a partition heals, each side serves its own values.
    let is_cut_off = match event.fault {
        Fault::Partition => is_during_fault && read.machine == event.victim,
        // The others still forward some reads to a node that is cut off only at times.
        Fault::Loss => is_during_fault,
        _ => false,
    };

    // Excuse a read that saw a write which was not acknowledged yet, because a failover may undo that write.
    let is_unconfirmed = |write: &Request| {
        write.could_be_source_of(read) && (!write.is_acknowledged() || write.ended > read.sent.max(event.onset.start))
    };
    let may_precede_failover = match event.fault {
        Fault::Kill | Fault::Freeze | Fault::Partition | Fault::Loss => read.sent < event.onset.end,
        Fault::Script => read.sent < event.repair,
        _ => false,
    };
    let may_be_undone = may_precede_failover && history.iter().any(is_unconfirmed);

    mode.read_from != "owner" || is_cut_off || may_be_undone
}
