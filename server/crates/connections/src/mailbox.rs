//! Messages from other threads to a connection: pub/sub, invalidations, the output of MONITOR, orders to close.
//!
//! They are sent between batches, after the replies of the commands that caused them.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    task::Waker,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondache_config::settings::OutputLimit;

/// [`Mailbox::take`] moves at most about this many bytes. The rest stays here, where it counts against the limit.
pub(crate) const TAKE_BYTES_MAX: usize = 256 * 1024;

/// An emptied queue is freed if it has capacity for more messages than this.
const RETAINED_CAPACITY_MAX: usize = 64;

/// The messages for one connection.
///
/// Bound: the client's output buffer limit. A client that exceeds it is closed, and its messages are discarded.
#[derive(Debug, Default)]
pub struct Mailbox {
    /// Whether there are messages or an order to close. Read without the lock.
    has_message_or_close: AtomicBool,
    /// Whether a waker is registered. Written under the lock.
    is_waker_registered: AtomicBool,
    /// Bytes in the queue. Written under the lock.
    queued_bytes: AtomicUsize,
    /// Bytes in the connection's output buffer that the socket has not accepted yet. Written only by the connection.
    unsent_bytes: AtomicUsize,
    /// Guards the queue and the waker. Held only for a push or a swap. No other lock is taken while it is held.
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    messages: VecDeque<Bytes>,
    /// The number of messages that were queued since the connection began.
    received: u64,
    close: Option<CloseReason>,
    waker: Option<Waker>,
    /// Since when the soft limit is exceeded.
    over_since: Option<Instant>,
    /// The connection has ended. No message is accepted any more.
    has_connection_ended: bool,
}

/// Why a connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// CLIENT KILL, or an ACL change that has deleted the client's user or denies one of its subscriptions.
    Killed,
    /// The output buffer has exceeded its limit, or the buffers of all clients have exceeded theirs.
    OutputLimit,
    /// Idle for longer than `timeout`.
    Idle,
    /// The node stops.
    Shutdown,
}

impl Mailbox {
    /// Adds a message, which must be encoded in the client's protocol version, and wakes the connection. If the queued
    /// bytes then exceed `limit`, the client is closed, and its messages are discarded.
    pub fn push(&self, message: Bytes, limit: &OutputLimit) {
        let mut inner = self.inner.lock();
        if inner.close.is_some() || inner.has_connection_ended {
            return;
        }
        self.queued_bytes.fetch_add(message.len(), Ordering::Relaxed);
        inner.messages.push_back(message);
        inner.received += 1;
        if self.exceeds_limit(&mut inner, limit) {
            self.close_with(inner, CloseReason::OutputLimit);
        } else if !self.has_message_or_close.load(Ordering::Relaxed) {
            self.wake(inner);
        }
    }

    /// Orders the connection to close if its waiting bytes exceed `limit`. Returns whether this call gave that order.
    pub fn close_if_over_limit(&self, limit: &OutputLimit) -> bool {
        let mut inner = self.inner.lock();
        let is_over = inner.close.is_none() && !inner.has_connection_ended && self.exceeds_limit(&mut inner, limit);
        if is_over {
            self.close_with(inner, CloseReason::OutputLimit);
        }
        is_over
    }

    /// Whether a message that could wait may be added now. Such messages leave three quarters of `limit` to replies and
    /// other messages.
    pub(crate) fn has_room(&self, limit: &OutputLimit) -> bool {
        let is_far_below = |bytes_max: u64| bytes_max == 0 || self.waiting_bytes() as u64 <= bytes_max / 4;

        self.queued_bytes.load(Ordering::Relaxed) < TAKE_BYTES_MAX
            && is_far_below(limit.hard_bytes)
            && is_far_below(limit.soft_bytes)
    }

    fn exceeds_limit(&self, inner: &mut Inner, limit: &OutputLimit) -> bool {
        let waiting_bytes = self.waiting_bytes() as u64;
        if limit.hard_bytes > 0 && waiting_bytes > limit.hard_bytes {
            return true;
        }
        if limit.soft_bytes == 0 || waiting_bytes <= limit.soft_bytes {
            inner.over_since = None;
            return false;
        }
        let since = *inner.over_since.get_or_insert_with(Instant::now);
        since.elapsed() > Duration::from_secs(limit.soft_s)
    }

    /// Orders the connection to close. Only the first reason is kept. `OutputLimit` also discards the queued messages.
    pub fn close(&self, reason: CloseReason) {
        self.close_with(self.inner.lock(), reason);
    }

    fn close_with(&self, mut inner: MutexGuard<'_, Inner>, reason: CloseReason) {
        inner.close.get_or_insert(reason);
        if reason == CloseReason::OutputLimit {
            inner.messages = VecDeque::new();
            self.queued_bytes.store(0, Ordering::Relaxed);
        }
        self.wake(inner);
    }

    /// Called when the connection has ended. Discards all messages, present and future.
    pub fn mark_disconnected(&self) {
        let mut inner = self.inner.lock();
        *inner = Inner { close: inner.close, has_connection_ended: true, ..Inner::default() };
        self.queued_bytes.store(0, Ordering::Relaxed);
        self.unsent_bytes.store(0, Ordering::Relaxed);
    }

    /// Whether the connection has ended.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.inner.lock().has_connection_ended
    }

    /// Wakes the connection's task without a message, for example so that it notices CLIENT UNBLOCK.
    pub fn wake_without_message(&self) {
        let mut inner = self.inner.lock();
        self.is_waker_registered.store(false, Ordering::Relaxed);
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        self.has_message_or_close.store(true, Ordering::Release);
        self.is_waker_registered.store(false, Ordering::Relaxed);
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Bytes that wait to be sent: messages, and data that the socket has not accepted yet.
    pub fn waiting_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed) + self.unsent_bytes.load(Ordering::Relaxed)
    }

    /// The number of waiting messages.
    pub fn len(&self) -> usize {
        self.inner.lock().messages.len()
    }

    /// Whether no message waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sets the number of output bytes that the socket has not taken yet. Only the connection's task may call it.
    #[inline]
    pub fn set_unsent_bytes(&self, bytes: usize) {
        if self.unsent_bytes.load(Ordering::Relaxed) != bytes {
            self.unsent_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Whether a message or an order to close is waiting.
    #[inline]
    pub fn has_pending(&self) -> bool {
        self.has_message_or_close.load(Ordering::Acquire)
    }

    /// Whether the connection must close.
    pub fn is_closing(&self) -> bool {
        self.has_pending() && self.inner.lock().close.is_some()
    }

    /// Whether the connection must close because it was killed.
    pub fn is_killed(&self) -> bool {
        self.has_pending() && self.inner.lock().close == Some(CloseReason::Killed)
    }

    /// Whether the connection will be woken: it has registered, and nothing has arrived since.
    #[inline]
    pub fn has_waker(&self) -> bool {
        self.is_waker_registered.load(Ordering::Relaxed)
    }

    /// Registers `waker` for the next message or order to close. Returns `true` if either is already pending.
    pub fn register_waker(&self, waker: &Waker) -> bool {
        let mut inner = self.inner.lock();
        match &mut inner.waker {
            Some(current) => current.clone_from(waker),
            empty => *empty = Some(waker.clone()),
        }
        self.is_waker_registered.store(true, Ordering::Relaxed);
        self.has_message_or_close.load(Ordering::Acquire)
    }

    /// Moves messages to the end of `out`, at most about `TAKE_BYTES_MAX`. Returns the reason if the connection must
    /// close.
    pub fn take(&self, out: &mut Vec<u8>) -> Option<CloseReason> {
        self.take_while(out, |_, taken| taken < TAKE_BYTES_MAX)
    }

    /// The number of messages since the connection began.
    pub fn received_count(&self) -> u64 {
        self.inner.lock().received
    }

    /// Moves to `out` the queued messages that had already arrived when `received_count` returned `received`.
    pub fn take_up_to(&self, received: u64, out: &mut Vec<u8>) {
        self.take_while(out, |inner, _| inner.received - (inner.messages.len() as u64) < received);
    }

    /// Moves messages to `out` while `goes_on` returns true. The second argument of `goes_on` is the number of bytes
    /// moved so far. Returns the reason if the connection must close.
    fn take_while(&self, out: &mut Vec<u8>, goes_on: impl Fn(&Inner, usize) -> bool) -> Option<CloseReason> {
        if !self.has_pending() {
            return None;
        }

        let mut inner = self.inner.lock();
        let mut taken = 0;
        while goes_on(&inner, taken)
            && let Some(message) = inner.messages.pop_front()
        {
            taken += message.len();
            out.extend_from_slice(&message);
        }

        if inner.messages.is_empty() && inner.messages.capacity() > RETAINED_CAPACITY_MAX {
            inner.messages = VecDeque::new();
        }

        self.queued_bytes.fetch_sub(taken, Ordering::Relaxed);
        // Keep `has_message_or_close` set if the connection must close, so that every later call also returns the reason.
        self.has_message_or_close.store(inner.close.is_some() || !inner.messages.is_empty(), Ordering::Release);
        inner.close
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_LIMIT: OutputLimit = OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_s: 0 };

    #[test]
    fn client_beyond_the_hard_limit_is_closed() {
        let mailbox = Mailbox::default();
        let limit = OutputLimit { hard_bytes: 10, ..NO_LIMIT };
        mailbox.push(Bytes::from_static(b"0123456789"), &limit);
        assert!(!mailbox.is_closing());
        mailbox.push(Bytes::from_static(b"x"), &limit);
        assert!(mailbox.is_closing());
        assert_eq!(mailbox.waiting_bytes(), 0);
        assert_eq!(mailbox.take(&mut Vec::new()), Some(CloseReason::OutputLimit));
    }

    #[test]
    fn unsent_bytes_count_against_the_limit() {
        let mailbox = Mailbox::default();
        mailbox.set_unsent_bytes(11);
        assert!(mailbox.close_if_over_limit(&OutputLimit { hard_bytes: 10, ..NO_LIMIT }));
        assert!(mailbox.is_closing());
    }

    #[test]
    fn soft_limit_starts_again_when_the_client_catches_up() {
        let mailbox = Mailbox::default();
        let patient = OutputLimit { soft_bytes: 4, soft_s: 3600, ..NO_LIMIT };
        mailbox.push(Bytes::from_static(b"12345"), &patient);
        assert!(!mailbox.close_if_over_limit(&patient));
        assert!(mailbox.inner.lock().over_since.is_some());
        assert_eq!(mailbox.take(&mut Vec::new()), None);
        assert!(!mailbox.close_if_over_limit(&patient));
        assert!(mailbox.inner.lock().over_since.is_none());
    }

    #[test]
    fn many_messages_are_taken_in_parts() {
        let mailbox = Mailbox::default();
        let message = Bytes::from(vec![b'x'; TAKE_BYTES_MAX]);
        mailbox.push(message.clone(), &NO_LIMIT);
        mailbox.push(message, &NO_LIMIT);
        let mut out = Vec::new();
        assert_eq!(mailbox.take(&mut out), None);
        assert_eq!(out.len(), TAKE_BYTES_MAX);
        assert!(mailbox.has_pending());
        mailbox.take(&mut out);
        assert_eq!(out.len(), 2 * TAKE_BYTES_MAX);
        assert!(!mailbox.has_pending());
    }

    #[test]
    fn messages_are_refused_after_the_connection_has_ended() {
        let mailbox = Mailbox::default();
        mailbox.mark_disconnected();
        mailbox.push(Bytes::from_static(b"late"), &NO_LIMIT);
        assert_eq!(mailbox.waiting_bytes(), 0);
    }
}
