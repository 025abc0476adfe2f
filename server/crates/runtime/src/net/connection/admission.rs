//! Decides whether more of a large request is read: see [`budget`](rondache_memory::budget).

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use rondache_memory::budget::{MEDIUM_REQUEST_BYTES_MAX, OverdraftPermit, SMALL_BUFFER_BYTES_MAX};
use rondache_node::session::take_reply_suppression;
use rondache_protocol::resp::{request::ParseStep, writer::ReplyWriter};
use rondache_request::error::CommandError;
use tokio::time::{sleep, timeout};

use super::{BatchEnd, Connection, READ_BUF_LEN};

/// How often a connection with a large request checks whether the memory budget has room for that request. While the
/// request is read beyond the budget, the client's sending rate is checked at least this often.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A client that is allowed to exceed the memory budget makes other large requests wait. While any are waiting, the
/// client must send at least at this rate. If it falls behind by more than [`STALL_MAX`], it is disconnected.
const RECEIVE_BYTES_PER_MS_MIN: usize = 256;
const STALL_MAX: Duration = Duration::from_secs(2);

/// The rate to which large requests are throttled while earlier requests use up the memory budget.
const CONGESTED_BYTES_PER_MS: usize = 8 * 1024;

/// A connection's right to read one request beyond the memory budget, and its progress in reading that request.
pub(super) struct OverBudgetRead {
    overdraft: OverdraftPermit,
    is_medium: bool,
    received: usize,
    due: Instant,
}

impl Connection {
    /// The bytes of the incomplete request that have arrived, and those that are known to be missing.
    #[inline]
    pub(super) fn received_and_missing_bytes(&self) -> (usize, usize) {
        let received = self.pending.len() + self.long_arg.as_ref().map_or(0, |arg| arg.memory_usage());
        match &self.incoming {
            Some(arg) => (received + arg.string.received_len(), arg.string.missing_len()),
            None => (received, self.parser.bytes_wanted()),
        }
    }

    /// Waits until the incomplete request may be read further. Sets `refusal` if it is too large for this node. Returns
    /// `false` if the connection must be closed, because it was allowed to exceed the memory budget and sends too
    /// slowly.
    pub(super) async fn wait_for_read_budget(&mut self) -> bool {
        let (received, missing) = self.received_and_missing_bytes();
        let memory = &self.node.memory;
        let needs_no_budget = received + missing <= SMALL_BUFFER_BYTES_MAX || self.has_more || self.refusal.is_some();
        if needs_no_budget {
            return true;
        }

        // Skip the check while a long argument is being received: its length was checked before its first byte.
        if let Some(len_max) = self.incoming.is_none().then(|| memory.request_len_max())
            && received + missing > len_max
        {
            self.refusal = Some(CommandError::NoRoom(len_max));
            self.long_arg = None;
            self.over_budget_read = None;
            return true;
        }

        if !self.read_ahead.is_empty() {
            return true;
        }

        // If the client has stopped sending, release its overdraft (its right to exceed the memory budget), so that
        // another client can have it. But keep it if the request already holds much memory. Otherwise several large
        // requests could exceed the budget together.
        let is_medium = received + missing <= MEDIUM_REQUEST_BYTES_MAX;
        let holds_little = is_medium || received <= SMALL_BUFFER_BYTES_MAX;
        self.over_budget_read.take_if(|over_budget_read| {
            over_budget_read.is_medium != is_medium || holds_little && over_budget_read.received == received
        });

        if let Some(OverBudgetRead { overdraft, received: before, due, .. }) = self.over_budget_read.as_deref_mut() {
            let earned_ms = received.saturating_sub(std::mem::replace(before, received)) / RECEIVE_BYTES_PER_MS_MIN;
            let earned = *due + Duration::from_millis(earned_ms as u64);
            let now = Instant::now();
            *due = if overdraft.has_waiters() { earned.min(now + STALL_MAX) } else { now + STALL_MAX };
            if now > *due {
                tracing::warn!(client = self.session.client.id, "closing a client that stalls in a large request");
            }
            return now <= *due;
        }

        Self::wait_for_input_or_message(&self.transport, &self.session, true).await;
        let mut granted = pin!(memory.acquire_overdraft(received + missing));
        while !memory.fits_in_flight_budget(missing) && !self.session.client.mailbox.is_closing() {
            let Ok(overdraft) = timeout(CHECK_INTERVAL, &mut granted).await else { continue };
            for _ in (0..(received + missing) / CONGESTED_BYTES_PER_MS).take_while(|_| memory.queues_exceed_budget()) {
                sleep(Duration::from_millis(1)).await;
            }
            self.over_budget_read =
                Some(Box::new(OverBudgetRead { overdraft, is_medium, received, due: Instant::now() + STALL_MAX }));
            break;
        }
        true
    }

    /// Discards the received bytes of a refused request. At the request's end, writes the error, and makes an open
    /// transaction fail.
    #[cold]
    pub(super) fn discard_refused_request(&mut self, out: &mut Vec<u8>) -> BatchEnd {
        match self.parser.next(&self.pending, 0, &mut Vec::new()) {
            Ok(ParseStep::Incomplete) => self.parser.discard_parsed_part(&mut self.pending),
            Ok(ParseStep::Request { end, .. } | ParseStep::Inline { end, .. }) => {
                self.pending.drain(..end);
                self.has_more = true;
                self.session.transaction.iter_mut().for_each(|open| open.is_broken = true);
                if let Some(error) = self.refusal.take().filter(|_| !take_reply_suppression(&mut self.session)) {
                    ReplyWriter::new(out, self.session.resp).error(error.to_string());
                }
            }
            Err(_) => return BatchEnd::Close,
        }

        self.pending.shrink_to(4 * READ_BUF_LEN);
        BatchEnd::Drained
    }
}
