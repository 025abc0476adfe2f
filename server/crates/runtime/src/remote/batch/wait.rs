//! WAIT: asks the owners repeatedly how many replicas have the connection's writes.

use std::time::{Duration, Instant};

use rondache_node::state::blocked::UNBLOCKED_ERROR;
use rondache_protocol::resp::writer::{ReplyWriter, RespVersion};
use rondache_request::args::Args;

use super::{Kind, NewRequest, RemoteBatch};

/// The pause before the owners are asked again. It doubles each time, up to [`POLL_PAUSE_MAX`].
const POLL_PAUSE_MIN: Duration = Duration::from_millis(1);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(16);

/// A running WAIT.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitCommandState {
    /// How many replicas the client wants.
    wanted: i64,
    /// The end of the wait. `None`: no limit.
    until: Option<Instant>,
    /// The properties of the requests to the owners.
    pub(crate) new_request: NewRequest,
    /// The number of replicas that had the writes at the last poll.
    replicas_at_last_poll: i64,
    /// How many times the owners were asked.
    completed_polls: u32,
}

impl WaitCommandState {
    /// Reads the command's arguments, which were validated before.
    pub(crate) fn from_args(args: &Args<'_>, new_request: NewRequest, now: Instant) -> Option<Self> {
        let wanted = args.integer(1).ok()?;
        let timeout_ms = u64::try_from(args.integer(2).ok()?).ok()?;
        // A timeout beyond the clock's range is no limit.
        let until = if timeout_ms == 0 { None } else { now.checked_add(Duration::from_millis(timeout_ms)) };
        Some(Self { wanted, until, new_request, replicas_at_last_poll: 0, completed_polls: 0 })
    }

    fn has_timed_out(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// The deadline for the owners' replies to the current poll.
    pub(crate) fn deadline(&self, now: Instant, patience: Duration) -> Instant {
        self.until.map_or(now + patience, |until| until.min(now + patience))
    }
}

impl RemoteBatch {
    /// Called when all owners have replied to a WAIT. Returns when to ask them again. `None` if the WAIT is complete,
    /// or this is no WAIT. `is_alone`: there is no other node that could be a replica.
    pub(crate) fn next_wait_poll(&mut self, now: Instant, replicas: i64, is_alone: bool) -> Option<Instant> {
        let Kind::Wait(mut wait) = self.kind else { return None };
        wait.replicas_at_last_poll = replicas;
        let is_complete = wait.replicas_at_last_poll >= wait.wanted || is_alone || wait.has_timed_out(now);
        if is_complete {
            self.kind = Kind::Wait(wait);
            self.end_wait(false);
            return None;
        }
        let pause = POLL_PAUSE_MIN * 2_u32.saturating_pow(wait.completed_polls.min(8));
        wait.completed_polls += 1;
        self.kind = Kind::Wait(wait);
        let at = now + pause.min(POLL_PAUSE_MAX);
        Some(wait.until.map_or(at, |until| until.min(at)))
    }

    /// Ends a WAIT whose time is over although an owner has not replied yet. Returns whether it did.
    pub(crate) fn end_wait_if_timed_out(&mut self, now: Instant) -> bool {
        let is_late = matches!(self.kind, Kind::Wait(wait) if wait.has_timed_out(now));
        if is_late {
            self.end_wait(false);
        }
        is_late
    }

    /// Ends a WAIT. Its reply is the number of replicas from the last poll, or the error of CLIENT UNBLOCK.
    pub(crate) fn end_wait(&mut self, with_error: bool) {
        let Kind::Wait(wait) = self.kind else { return };
        self.kind = Kind::default();
        self.items.clear();
        self.gathers.clear();
        self.unresolved = 0;

        if wait.new_request.is_silent {
            return;
        }

        let mut reply = ReplyWriter::new(&mut self.local, RespVersion::V2);
        match with_error {
            true => reply.raw(UNBLOCKED_ERROR),
            false => reply.integer(wait.replicas_at_last_poll),
        }
    }
}
