//! The requests for one key, and the model of a single server with which Porcupine compares them.

use std::{collections::VecDeque, time::Duration};

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

/// The time that Porcupine gets for one history.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A command on one key. No two requests write the same value, job or token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Get,
    Set(u64),
    Del,
    Incr,
    Push(u64),
    Pop,
    Lock(u64),
    /// Releases the lock: deletes the key if its value is this token.
    Unlock(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// A number or nil. `OK` is 1.
    Reply(Option<u64>),
    /// An error which says that nothing was executed.
    Refused,
    /// Any other error, or no reply. The command may take effect at any later time, or never.
    Unknown,
}

/// One recorded request. All times count from the start of the cluster, on the monotonic clock of this process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    /// The machine of the entry node.
    pub(crate) machine: usize,
    pub(crate) command: Command,
    pub(crate) outcome: Outcome,
    pub(crate) sent: Duration,
    pub(crate) ended: Duration,
}

impl Request {
    pub(crate) fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Reply(_))
    }

    /// Whether this request had its reply before the other one was sent.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        self.is_acknowledged() && self.ended < other.sent
    }

    /// Whether this write could have produced the value that `read` returned.
    pub(crate) fn could_be_source_of(&self, read: &Self) -> bool {
        let value = match self.command {
            Command::Set(value) => Some(value),
            Command::Del => None,
            _ => return false,
        };
        self.outcome != Outcome::Refused && self.sent <= read.ended && read.outcome == Outcome::Reply(value)
    }
}

/// The reference model for the linearizability check: one key on one server. A string is modelled as a one-element
/// list.
#[derive(Clone, Debug)]
struct SingleServerModel;

impl Model for SingleServerModel {
    type State = VecDeque<u64>;
    type Op = (Command, Outcome);
    type Metadata = ();

    fn init() -> Self::State {
        VecDeque::new()
    }

    fn step(before: &Self::State, &(command, outcome): &Self::Op) -> (bool, Self::State) {
        let value = before.front().copied();
        let (reply, after) = match command {
            Command::Get => (value, before.clone()),
            Command::Set(new) => (Some(1), [new].into()),
            Command::Del => (Some(before.len() as u64), [].into()),
            Command::Incr => (Some(value.unwrap_or(0) + 1), [value.unwrap_or(0) + 1].into()),
            Command::Push(job) => (Some(before.len() as u64 + 1), before.iter().copied().chain([job]).collect()),
            Command::Pop => (value, before.iter().copied().skip(1).collect()),
            Command::Lock(token) if value.is_none() => (Some(1), [token].into()),
            Command::Lock(_) => (None, before.clone()),
            Command::Unlock(token) if value == Some(token) => (Some(1), [].into()),
            Command::Unlock(_) => (Some(0), before.clone()),
        };
        (outcome == Outcome::Unknown || outcome == Outcome::Reply(reply), after)
    }
}

/// Checks a history with the linearizability checker Porcupine. Returns `Unknown` after `CHECK_TIMEOUT`.
pub(crate) fn check_linearizable(history: &[Request]) -> CheckResult {
    let matters = |request: &&Request| match request.outcome {
        Outcome::Reply(_) => true,
        Outcome::Refused => false,
        Outcome::Unknown => request.command != Command::Get,
    };
    let operation = |request: &Request| Operation::<SingleServerModel> {
        client_id: None,
        call_time: request.sent.as_nanos() as i64,
        // Give unanswered requests no end. The checker can then order them last, which equals not executing them.
        return_time: if request.is_acknowledged() { request.ended.as_nanos() as i64 } else { i64::MAX },
        op: (request.command, request.outcome),
        metadata: None,
    };
    check_operations_timeout(&history.iter().filter(matters).map(operation).collect::<Vec<_>>(), CHECK_TIMEOUT)
}
