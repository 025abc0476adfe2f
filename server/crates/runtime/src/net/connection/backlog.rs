//! Finds the end of the input that has waited while the node was away. Writes in this backlog are
//! [late](rondache_peers::routing::guard).
//!
//! The connection stays open: after a close, ioredis and Lettuce would send the same writes again.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Connection;
use crate::net::{standin, transport::Transport};

/// A backlog of this size may have filled the socket, so that its rest still waits on the client's machine.
const FULL_SOCKET_BYTES_MIN: u64 = 32 * 1024;
/// The same for a Unix socket, which some hundred small writes fill.
const FULL_UNIX_SOCKET_BYTES_MIN: u64 = 4 * 1024;
/// The time that such a rest gets to arrive.
const REFILL_TIME: Duration = Duration::from_millis(200);
/// A backlog ends at this size. A client that always has further requests on the way could otherwise never write again.
const BACKLOG_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A backlog whose end is not found yet.
pub(super) struct Backlog {
    /// The offset of its first byte in all input of the connection.
    offset: u64,
    /// The end of [`REFILL_TIME`], once that has begun.
    refilled_at: Option<Instant>,
}

impl Connection {
    /// Call it before requests run, so that a late BLPOP takes no element for a client that is gone.
    #[inline]
    pub(super) fn check_for_hang_up_if_late(&mut self) {
        if self.session.input_since < self.node.cluster.guard.away_until() {
            self.session.has_hung_up = self.transport.is_at_end();
        }
    }

    /// Lets writes run again if no input waits. Call it before sending replies, so that the client's reaction to them
    /// does not count as late. No remote request may be under way.
    #[inline]
    pub(super) fn end_backlog_if_drained(&mut self) {
        standin::sync_session(&self.node, &mut self.session);

        let away_until = self.node.cluster.guard.away_until();
        if self.session.input_since < away_until && self.has_backlog_ended() {
            self.session.input_since = away_until;
            self.backlog = None;
        }
    }

    #[cold]
    fn has_backlog_ended(&mut self) -> bool {
        let received = self.session.client.received_bytes();
        let offset = received.saturating_sub(self.pending.len() as u64);
        let backlog = self.backlog.get_or_insert_with(|| Box::new(Backlog { offset, refilled_at: None }));
        let bytes = received - backlog.offset;

        let is_drained = self.pending.is_empty() && self.read_ahead.is_empty() && self.transport.is_drained();
        if !is_drained {
            let is_in_long_request = self.incoming.is_some() || self.long_arg.is_some();
            return !is_in_long_request && offset > backlog.offset + BACKLOG_BYTES_MAX;
        }

        let full_bytes_min = match *self.transport {
            Transport::Unix(_) => FULL_UNIX_SOCKET_BYTES_MIN,
            Transport::Tcp(_) | Transport::Tls(_) => FULL_SOCKET_BYTES_MIN,
        };
        if bytes < full_bytes_min {
            return true;
        }

        let refilled_at = *backlog.refilled_at.get_or_insert_with(|| {
            let at = Instant::now() + REFILL_TIME;
            let client = self.session.client.clone();
            tokio::spawn(async move {
                sleep_until(at).await;
                client.mailbox.wake_without_message();
            });
            at
        });
        Instant::now() >= refilled_at
    }
}
