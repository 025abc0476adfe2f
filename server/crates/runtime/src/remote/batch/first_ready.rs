//! Blocking pops, such as BLPOP, whose keys are in several slots.
//!
//! The command cannot wait at all owners at once, because two of them could each take an element. So the entry node
//! probes one key after the other, in the order of their priority, and pauses between two rounds. A probe is the
//! command with one key, inside a transaction, where it does not block. It has a write id like any other write.

use std::time::{Duration, Instant};

use rondache_node::state::blocked::UNBLOCKED_ERROR;
use rondache_protocol::{bus::forward::RequestOptions, slot::Database};
use rondache_request::{
    args::{Args, OwnedArgs},
    encode::write_request,
};

use super::{Kind, NewRequest, RemoteBatch, State, write_failure};

/// Bounds of the pause before all keys are polled again. The pause is a quarter of the time waited so far.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(1);
const PROBE_PAUSE_MAX: Duration = Duration::from_millis(50);

/// A command that waits for keys of several slots. It is the only one of its [`RemoteBatch`].
#[derive(Debug)]
pub(crate) struct CrossSlotBlockingPop {
    db: Database,
    args: OwnedArgs,
    /// The argument index of the key that is being polled with a non-blocking pop.
    key: usize,
    /// When the first attempt to pop returned. The timeout counts from then.
    since: Option<Instant>,
    /// The command's timeout. `None`: no limit.
    timeout: Option<Duration>,
    /// Set by CLIENT UNBLOCK: the reply to send, unless the pop that is under way returns an element.
    stopped_with: Option<&'static [u8]>,
    new_request: NewRequest,
}

impl CrossSlotBlockingPop {
    pub(crate) fn new(db: Database, args: &Args<'_>, timeout: Option<Duration>, new_request: NewRequest) -> Self {
        let new_request = NewRequest {
            request_options: RequestOptions { is_unit: true, ..new_request.request_options },
            ..new_request
        };
        Self { db, args: args.to_owned_args(), key: 1, since: None, timeout, stopped_with: None, new_request }
    }

    /// The command as the client has sent it.
    pub(crate) fn args(&self) -> Args<'_> {
        self.args.as_args()
    }

    /// The reply of a pop that found nothing, and of the whole command at its timeout.
    fn null_reply(&self) -> &'static [u8] {
        if self.new_request.request_options.is_resp3 { b"_\r\n" } else { b"*-1\r\n" }
    }

    /// Moves to the next key. Returns when to probe it, or `None` if the time is over.
    fn advance_to_next_key(&mut self, now: Instant) -> Option<Instant> {
        let waited = now - *self.since.get_or_insert(now);
        self.key += 1;
        if self.key < self.args().len() - 1 {
            return Some(now);
        }
        self.key = 1;
        let rest = self.timeout.map_or(PROBE_PAUSE_MAX, |timeout| timeout.saturating_sub(waited));
        (!rest.is_zero()).then(|| now + (waited / 4).clamp(PROBE_PAUSE_MIN, PROBE_PAUSE_MAX).min(rest))
    }
}

impl RemoteBatch {
    /// Adds a request that tries to pop from the current key. It is wrapped in MULTI and EXEC, so that it cannot block.
    pub(crate) fn push_probe(&mut self) {
        let Kind::FirstReady(waiting) = std::mem::take(&mut self.kind) else { return };
        let args = waiting.args();
        let key = args.get(waiting.key);
        self.push(NewRequest { slot: waiting.db.slot_of(key), ..waiting.new_request }, None, |requests| {
            write_request([&b"MULTI"[..]].into_iter(), requests);
            write_request([args.get(0), key, args.get(args.len() - 1)].into_iter(), requests);
            write_request([&b"EXEC"[..]].into_iter(), requests);
        });
        self.kind = Kind::FirstReady(waiting);
    }

    /// Handles the reply to a non-blocking pop. Returns when to try the next key, or `None` if the command is finished.
    pub(crate) fn handle_probe_reply(&mut self, now: Instant) -> Option<Instant> {
        let Kind::FirstReady(mut waiting) = std::mem::take(&mut self.kind) else { return None };
        let mut reply = Vec::new();
        match self.reply(0) {
            Ok(of_exec) => reply.extend_from_slice(of_exec.strip_prefix(b"*1\r\n").unwrap_or(of_exec)),
            Err(failure) => write_failure(failure, false, &mut reply),
        }

        if reply == waiting.null_reply() {
            if let Some(last_reply) = waiting.stopped_with {
                reply = last_reply.to_vec();
            } else if let Some(at) = waiting.advance_to_next_key(now) {
                self.kind = Kind::FirstReady(waiting);
                return Some(at);
            }
        }

        self.items.first_mut()?.state = State::Done { from: 0, len: reply.len() };
        self.replies = reply;
        None
    }

    /// Ends the wait (CLIENT UNBLOCK). A pop that was already sent is awaited, or its element would be lost.
    pub(crate) fn stop_probing(&mut self, with_error: bool) {
        let Kind::FirstReady(waiting) = &mut self.kind else { return };
        waiting.stopped_with = Some(if with_error { UNBLOCKED_ERROR } else { waiting.null_reply() });
        if self.items.first().is_some_and(|probe| probe.state == State::Waiting && !probe.may_have_run) {
            self.replies = waiting.null_reply().to_vec();
            self.set_request_state(0, State::Done { from: 0, len: self.replies.len() });
        }
    }
}
