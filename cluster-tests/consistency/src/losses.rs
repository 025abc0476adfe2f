//! Counts lost writes and stale reads in a key's history. Only provable cases count, so each number is a lower bound.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    history::{Command, Outcome, Request},
    workload::{KeyHistory, Workload},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    MissedRead,
    OldRead,
    ForgottenWrite,
    UndoneWrite,
    LostIncrement,
    DoubledIncrement,
    LostJob,
    DoubledJob,
    LockHeldTwice,
    StaleCopy,
    StaleAside,
    StaleShielded,
}

impl Loss {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::MissedRead => "false misses",
            Self::OldRead => "stale reads",
            Self::ForgottenWrite => "last writes forgotten",
            Self::UndoneWrite => "last writes undone",
            Self::LostIncrement => "increments lost",
            Self::DoubledIncrement => "increments doubled",
            Self::LostJob => "jobs lost",
            Self::DoubledJob => "jobs doubled",
            Self::LockHeldTwice => "locks held twice",
            Self::StaleCopy => "stale client-side copies",
            Self::StaleAside => "stale without a rule",
            Self::StaleShielded => "stale under a rule",
        }
    }
}

/// Returns each anomaly in a key's history, such as a lost write, with the time of the request that reveals it.
pub(crate) fn find_in(record: &KeyHistory) -> Vec<(Loss, Duration)> {
    let history = &record.history[..];
    let last = history.last().expect("each key is read at the end");
    let at_end = |loss, count| vec![(loss, last.sent); count];
    let count = |command, outcome: fn(Outcome) -> bool| {
        history.iter().filter(|request| request.command == command && outcome(request.outcome)).count()
    };
    let unknown = |command| count(command, |outcome| outcome == Outcome::Unknown);

    match record.workload {
        Workload::Register => {
            let reads = history.iter().filter_map(|read| Some((read_anomaly(history, read)?, read.sent)));
            let write = |read| if read == Loss::OldRead { Loss::UndoneWrite } else { Loss::ForgottenWrite };
            reads.chain(read_anomaly(history, last).map(|read| (write(read), last.sent))).collect()
        }
        Workload::Counter => {
            let sum = replied_number(last).unwrap_or(0) as usize;
            let acknowledged = count(Command::Incr, |outcome| matches!(outcome, Outcome::Reply(_)));
            let doubled = sum.saturating_sub(acknowledged + unknown(Command::Incr));
            [at_end(Loss::LostIncrement, acknowledged.saturating_sub(sum)), at_end(Loss::DoubledIncrement, doubled)]
                .concat()
        }
        Workload::Queue => {
            let mut taken = BTreeSet::new();
            let pops = history.iter().filter(|request| request.command == Command::Pop);
            let again = pops.filter(|pop| replied_number(pop).is_some_and(|job| !taken.insert(job)));
            let doubled = again.map(|pop| (Loss::DoubledJob, pop.sent)).collect();

            let is_missing = |push: &&Request| matches!(push.command, Command::Push(job) if !taken.contains(&job));
            let missing = history.iter().filter(|push| push.is_acknowledged()).filter(is_missing).count();
            [doubled, at_end(Loss::LostJob, missing.saturating_sub(unknown(Command::Pop)))].concat()
        }
        Workload::Lock => {
            let holds: Vec<_> = history.iter().filter_map(|lock| lock_hold_interval(history, lock)).collect();
            let is_held = |time| holds.iter().any(|(from, to)| *from < time && time < *to);
            holds.iter().filter(|(from, _)| is_held(*from)).map(|(from, _)| (Loss::LockHeldTwice, *from)).collect()
        }
        Workload::Tracked => at_end(Loss::StaleCopy, record.stale_copies),
        Workload::Aside => at_end(Loss::StaleAside, record.stale_copies),
        Workload::Shielded => at_end(Loss::StaleShielded, record.stale_copies),
    }
}

pub(crate) fn replied_number(request: &Request) -> Option<u64> {
    if let Outcome::Reply(number) = request.outcome { number } else { None }
}

/// A read is wrong if every write that could have produced its value was overwritten before the read was sent.
fn read_anomaly(history: &[Request], read: &Request) -> Option<Loss> {
    if read.command != Command::Get || !read.is_acknowledged() {
        return None;
    }
    let latest = history.iter().rfind(|write| write.command != Command::Get && write.precedes(read))?;
    let is_right = history.iter().any(|write| write.could_be_source_of(read) && !write.precedes(latest));
    (!is_right).then_some(if replied_number(read).is_some() { Loss::OldRead } else { Loss::MissedRead })
}

/// The time in which a client believed that it had the lock.
fn lock_hold_interval(history: &[Request], lock: &Request) -> Option<(Duration, Duration)> {
    let Command::Lock(token) = lock.command else { return None };
    replied_number(lock)?;

    let unlock = history.iter().find(|request| request.command == Command::Unlock(token));
    Some((lock.ended, unlock.map_or(Duration::MAX, |unlock| unlock.sent)))
}
