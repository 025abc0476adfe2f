//! Hand-written histories, which show that the checks can fail.

use std::time::Duration;

use porcupine_rs::CheckResult;

use crate::{
    cluster::{ConsistencyMode, Fault, FaultTimeline},
    history::{
        self, Command,
        Command::*,
        Outcome::{self, Refused, Unknown},
        Request,
    },
    losses::{self, Loss, Loss::*},
    promise::find_breach,
    workload::{KeyHistory, Workload},
};

const NIL: Outcome = Outcome::Reply(None);
const ONE: Outcome = Outcome::Reply(Some(1));
const TWO: Outcome = Outcome::Reply(Some(2));

/// Builds a history in which step `n` is sent to machine 0 in second `n`, and takes a millisecond.
fn record(workload: Workload, steps: &[(Command, Outcome)]) -> KeyHistory {
    let request = |(&(command, outcome), second)| {
        let sent = Duration::from_secs(second);
        Request { machine: 0, command, outcome, sent, ended: sent + Duration::from_millis(1) }
    };
    let history = steps.iter().zip(0..).map(request).collect();
    KeyHistory { key: String::new(), workload, history, stale_copies: 0, delay: Duration::ZERO }
}

/// A fault that hits machine 0 at `from_ms`, and is repaired at `to_ms`.
fn fault_timeline(fault: Fault, from_ms: u64, to_ms: u64) -> FaultTimeline {
    let [from, to] = [from_ms, to_ms].map(Duration::from_millis);
    FaultTimeline { fault, victim: 0, onset: from..from, repair: to, calm: to, breaches: Vec::new() }
}

#[test]
fn each_anomaly_is_counted_and_is_not_linearizable() {
    let cases: [(Workload, &[_], &[Loss]); 9] = [
        (Workload::Register, &[(Set(1), ONE), (Get, NIL)], &[MissedRead, ForgottenWrite]),
        (Workload::Register, &[(Set(1), ONE), (Del, ONE), (Get, ONE)], &[OldRead, UndoneWrite]),
        (Workload::Register, &[(Set(1), ONE), (Set(2), ONE), (Get, ONE), (Get, TWO)], &[OldRead]),
        (Workload::Counter, &[(Incr, ONE), (Incr, ONE), (Get, ONE)], &[LostIncrement]),
        (Workload::Counter, &[(Incr, Unknown), (Get, TWO)], &[DoubledIncrement]),
        (Workload::Counter, &[(Incr, Refused), (Get, ONE)], &[DoubledIncrement]),
        (Workload::Queue, &[(Push(1), ONE), (Pop, NIL)], &[LostJob]),
        (Workload::Queue, &[(Push(1), ONE), (Pop, ONE), (Pop, ONE)], &[DoubledJob]),
        (Workload::Lock, &[(Lock(1), ONE), (Lock(2), ONE), (Unlock(2), ONE)], &[LockHeldTwice]),
    ];

    for (workload, steps, expected) in cases {
        let record = record(workload, steps);
        assert_eq!(losses::find_in(&record).iter().map(|(loss, _)| *loss).collect::<Vec<_>>(), expected);
        assert_eq!(history::check_linearizable(&record.history), CheckResult::Illegal, "{steps:?}");
        assert!(
            find_breach(ConsistencyMode::STRICT, &fault_timeline(Fault::Kill, 500, 600), &record).is_some(),
            "{steps:?}"
        );
    }
}

#[test]
fn request_of_unknown_outcome_may_take_effect_late_or_never() {
    for record in [
        record(Workload::Register, &[(Set(1), Unknown), (Set(2), ONE), (Get, TWO), (Get, ONE)]),
        record(Workload::Counter, &[(Incr, Unknown), (Incr, ONE), (Get, ONE)]),
        record(Workload::Queue, &[(Push(1), ONE), (Pop, Unknown), (Pop, NIL)]),
        record(Workload::Lock, &[(Lock(1), ONE), (Unlock(1), Unknown), (Lock(2), ONE)]),
    ] {
        assert_eq!(
            (history::check_linearizable(&record.history), losses::find_in(&record)),
            (CheckResult::Ok, vec![]),
            "{record:?}"
        );
    }
}

#[test]
fn write_that_has_waited_for_a_frozen_node_must_have_no_effect() {
    let freeze = fault_timeline(Fault::Freeze, 500, 1_900);
    for (outcome, last, is_breach) in
        [(Refused, ONE, false), (Unknown, ONE, false), (Unknown, TWO, true), (ONE, TWO, true)]
    {
        let history = record(Workload::Register, &[(Set(1), ONE), (Set(2), outcome), (Get, last)]);
        assert_eq!(find_breach(ConsistencyMode::STRICT, &freeze, &history).is_some(), is_breach, "{history:?}");
    }
}

#[test]
fn default_mode_may_lose_only_the_last_moment_before_a_kill() {
    let lost = record(Workload::Counter, &[(Incr, ONE), (Get, NIL)]);
    assert_eq!(find_breach(ConsistencyMode::DEFAULT, &fault_timeline(Fault::Kill, 10, 900), &lost), None);
    assert!(find_breach(ConsistencyMode::DEFAULT, &fault_timeline(Fault::Kill, 500, 900), &lost).is_some());
    assert!(find_breach(ConsistencyMode::STRICT, &fault_timeline(Fault::Kill, 10, 900), &lost).is_some());
}

#[test]
fn partition_may_forget_but_must_not_lie_afterwards() {
    let ending_with = |last| record(Workload::Register, &[(Set(1), ONE), (Set(2), ONE), (Get, ONE), (Get, last)]);
    assert_eq!(
        find_breach(ConsistencyMode::DEFAULT, &fault_timeline(Fault::Partition, 500, 2500), &ending_with(NIL)),
        None
    );
    assert!(
        find_breach(ConsistencyMode::DEFAULT, &fault_timeline(Fault::Partition, 500, 2500), &ending_with(ONE))
            .is_some()
    );
    assert!(
        find_breach(ConsistencyMode::DEFAULT, &fault_timeline(Fault::Partition, 500, 1500), &ending_with(NIL))
            .is_some()
    );
}

#[test]
fn node_that_is_cut_off_must_refuse_writes_under_majority() {
    let writes = record(Workload::Register, &[(Set(1), ONE); 5]);
    let cut = fault_timeline(Fault::Partition, 0, 9000);
    assert_eq!(find_breach(ConsistencyMode::DEFAULT, &cut, &writes), None);
    assert!(find_breach(ConsistencyMode::STRICT, &cut, &writes).is_some());
}

#[test]
fn only_a_cache_without_a_rule_may_stay_stale() {
    for (workload, is_breach) in [(Workload::Aside, false), (Workload::Shielded, true), (Workload::Tracked, true)] {
        let stale = KeyHistory { stale_copies: 1, ..record(workload, &[(Get, ONE)]) };
        assert_eq!(
            find_breach(ConsistencyMode::DEFAULT, &fault_timeline(Fault::Join, 0, 0), &stale).is_some(),
            is_breach
        );
    }
}
