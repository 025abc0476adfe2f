//! The queue of messages for the subscribers of other nodes. `remote/broadcast.rs` sends them.
//!
//! Publishing never waits, because shards may be locked. Instead a connection that has published much waits afterwards,
//! until the slowest peer has caught up.

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use parking_lot::Mutex;
use rondache_protocol::bus::{
    forward::{ChannelKind, Publish, kind},
    frame,
};
use rondache_request::encode::FRAME_LEN_MAX;
use tokio::sync::Notify;

/// Publishers wait while more bytes than this are unsent.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

/// Once this many bytes are queued for a peer, further messages to it are dropped. Only messages without backpressure
/// reach this limit, such as expiry events.
pub const QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;

thread_local! {
    static PUBLISHED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Returns and resets the number of pub/sub bytes that this thread has queued for other nodes.
#[inline]
pub fn take_published_bytes() -> usize {
    PUBLISHED_BYTES.take()
}

/// Pub/sub messages for other nodes, encoded as frames.
#[derive(Debug, Default)]
pub struct EncodedMessages {
    /// One frame per message.
    pub frames: Vec<u8>,
    /// The number of messages in `frames`.
    pub count: u64,
    /// The number of messages that were dropped because the queue was full.
    pub dropped: u64,
}

/// Messages that wait to be sent to other nodes.
///
/// Bound: [`QUEUE_BYTES_MAX`] and one message.
#[derive(Debug, Default)]
pub struct BroadcastQueue {
    /// Whether there are other nodes.
    is_on: AtomicBool,
    /// No other lock is taken while this one is held.
    queue: Mutex<EncodedMessages>,
    filled: Notify,
    /// The bytes in the queue, and those that were taken and have not been sent to every peer.
    unsent_bytes: AtomicUsize,
    sent: Notify,
    lost: AtomicU64,
}

impl BroadcastQueue {
    /// Whether there are other nodes.
    #[inline]
    pub fn has_peers(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Queues a message for the subscribers of all other nodes. If the queue is full, drops the message and counts it.
    /// Returns whether the message was queued.
    #[inline]
    pub fn publish(&self, kind: ChannelKind, channel: &[u8], message: &[u8]) -> bool {
        self.has_peers() && self.push(kind, channel, message)
    }

    fn push(&self, kind: ChannelKind, channel: &[u8], message: &[u8]) -> bool {
        let EncodedMessages { frames, count, dropped } = &mut *self.queue.lock();
        let before = frames.len();
        if before > QUEUE_BYTES_MAX {
            *dropped += 1;
            return false;
        }

        let begun = frame::begin(frames, kind::PUBLISH, 0);
        Publish { kind, channel, message }.encode(frames);
        // Cannot fail: the size limit of a request is below the size limit of a frame.
        let _ = frame::finish(frames, begun, FRAME_LEN_MAX);

        *count += 1;
        self.unsent_bytes.fetch_add(frames.len() - before, Ordering::Relaxed);
        PUBLISHED_BYTES.set(PUBLISHED_BYTES.get() + frames.len() - before);
        if before == 0 {
            self.filled.notify_one();
        }
        true
    }

    /// Sets whether there are other nodes.
    pub fn set_has_peers(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }

    /// Waits for a message.
    pub async fn wait_for_message(&self) {
        self.filled.notified().await;
    }

    /// Takes all queued messages. The caller must pass them to [`BroadcastQueue::note_sent`] after sending them.
    pub fn take(&self) -> EncodedMessages {
        std::mem::take(&mut *self.queue.lock())
    }

    /// Records that these messages were sent to every peer or dropped, and wakes the publishers that wait.
    pub fn note_sent(&self, messages: &EncodedMessages) {
        self.unsent_bytes.fetch_sub(messages.frames.len(), Ordering::Relaxed);
        self.sent.notify_waiters();
    }

    /// Waits until at most `UNSENT_BYTES_MAX` bytes remain to be sent to peers.
    pub async fn wait_for_backlog_to_drain(&self) {
        loop {
            let sent = self.sent.notified();
            if self.unsent_bytes.load(Ordering::Relaxed) <= UNSENT_BYTES_MAX {
                return;
            }
            sent.await;
        }
    }

    /// Counts messages that a peer will not get.
    pub fn count_lost(&self, count: u64) {
        self.lost.fetch_add(count, Ordering::Relaxed);
    }

    /// How many messages were lost because a queue was full or a peer could not be reached.
    pub fn lost_message_count(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}
