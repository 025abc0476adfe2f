//! Waits for a client that does not take its replies at once.
//!
//! Many libraries write a whole pipeline before they read a reply. If the node stopped reading while its replies wait,
//! both sides would wait for ever. So it reads ahead from a stalled client, but executes nothing: requests are usually
//! far shorter than their replies.

use std::{
    future::poll_fn,
    io,
    task::{Context, Poll},
    time::Duration,
};

use rondache_memory::Memory;
use rondache_system::clock;
use tokio::time::{Instant, interval_at};

use super::{BatchEnd, Connection};
use crate::remote::worker::{READ_BUF_LEN, Worker, with_worker};

/// If a client takes no reply for this long, the node reads its further requests into a buffer. Otherwise a client that
/// writes a whole pipeline before reading would deadlock.
const STALLED_AFTER: Duration = Duration::from_millis(200);

impl Connection {
    /// Waits until everything is sent. Returns `false` if the connection is closed, or must be.
    pub(super) async fn write_unsent(&mut self) -> bool {
        // Once a client knows that it has unsubscribed, no PUBLISH may count it. A whole batch shares this wait.
        if std::mem::take(&mut self.session.pushes.is_withdrawing) {
            Box::pin(self.node.hub.announcements.wait_for_confirmations()).await;
        }

        while !self.unsent.is_empty() {
            if !self.wait_until_writable().await {
                return false;
            }
            match self.unsent.send(&self.transport) {
                Ok(len) => {
                    self.session.client.mailbox.set_unsent_bytes(self.unsent.len());
                    self.session.client.note_activity(clock::unix_time());
                    with_worker(|worker| self.count_sent(worker, len));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return false,
            }
        }
        self.unsent.clear();
        true
    }

    async fn wait_until_writable(&mut self) -> bool {
        let mut ticks = None;
        let mut is_stalled = false;
        poll_fn(|cx| {
            if self.is_draining {
                return self.transport.poll_writable(cx).map(|ready| ready.is_ok());
            }

            // Register first, then check. Otherwise an order to close in between would be missed.
            self.session.client.mailbox.register_waker(cx.waker());
            if self.session.client.mailbox.is_closing() {
                return Poll::Ready(false);
            }
            if let Poll::Ready(ready) = self.transport.poll_writable(cx) {
                return Poll::Ready(ready.is_ok());
            }

            // The first tick marks the client as stalled. Later ticks retry reading ahead, in case memory is free
            // again.
            let ticks = ticks.get_or_insert_with(|| interval_at(Instant::now() + STALLED_AFTER, STALLED_AFTER));
            while ticks.poll_tick(cx).is_ready() {
                is_stalled = true;
            }
            if is_stalled && self.session.login.is_authenticated {
                self.read_ahead_within_budget(cx);
            }
            Poll::Pending
        })
        .await
    }

    fn read_ahead_within_budget(&mut self, cx: &mut Context<'_>) {
        let chunks_max = self.node.settings.load().query_buffer_len_max / READ_BUF_LEN;
        // Read ahead only while the bytes in flight would fit into the memory budget a second time. So half of the
        // budget stays free for other clients' large requests.
        let has_room = |memory: &Memory| memory.fits_in_flight_budget(memory.in_flight_bytes() as usize);

        while self.read_ahead.len() < chunks_max && has_room(&self.node.memory) {
            let unfilled = self.read_ahead.pop_back_if(|last| last.len() < READ_BUF_LEN);
            let mut chunk = unfilled.unwrap_or_else(|| Vec::with_capacity(READ_BUF_LEN));
            let read =
                self.transport.poll_readable(cx).map(|ready| ready.and_then(|()| self.transport.try_read(&mut chunk)));
            self.read_ahead.extend(Some(chunk).filter(|chunk| !chunk.is_empty()));

            match read {
                Poll::Ready(Ok(len @ 1..)) => {
                    self.session.client.note_activity(clock::unix_time());
                    with_worker(|worker| self.count_received(worker, len));
                }
                Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return,
            }
            self.recount_buffer_memory();
        }
    }

    /// Executes the requests in the oldest chunk of `read_ahead`, as if that chunk had just arrived.
    #[cold]
    pub(super) fn execute_read_ahead(&mut self, worker: &mut Worker, out: &mut Vec<u8>) -> BatchEnd {
        let chunk = self.read_ahead.pop_front().unwrap_or_default();
        let of_long_arg = self.incoming.as_mut().map_or(0, |arg| arg.string.append(&chunk));
        self.finish_long_arg_if_complete();
        if self.incoming.is_some() {
            return BatchEnd::Drained;
        }
        self.pending.extend_from_slice(&chunk[of_long_arg..]);
        self.execute_pending(worker, out)
    }
}
