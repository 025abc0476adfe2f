//! The queue of messages for the subscribers of other nodes. `remote/broadcast.rs` sends them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rondache_protocol::bus::{
    forward::{ChannelKind, Publish, kind},
    frame,
};
use rondache_request::encode::FRAME_LEN_MAX;
use tokio::sync::Notify;

/// Bytes of messages that wait to be sent. Further messages are lost for other nodes.
pub(crate) const BROADCAST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Messages that wait to be sent to other nodes.
///
/// Bound: [`BROADCAST_BYTES_MAX`].
#[derive(Debug, Default)]
pub struct Broadcasts {
    /// Whether there are other nodes.
    is_on: AtomicBool,
    /// Encoded frames. No other lock is taken while this one is held.
    frames: Mutex<Vec<u8>>,
    filled: Notify,
    lost: AtomicU64,
}

impl Broadcasts {
    /// Whether there are other nodes.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Sends a message to the subscribers of all other nodes.
    pub fn publish(&self, kind: ChannelKind, channel: &[u8], message: &[u8]) {
        if !self.is_on() {
            return;
        }
        let mut frames = self.frames.lock();
        if frames.len() + channel.len() + message.len() > BROADCAST_BYTES_MAX {
            self.count_lost();
            return;
        }
        let was_empty = frames.is_empty();
        let begun = frame::begin(&mut frames, kind::PUBLISH, 0);
        Publish { kind, channel, message }.encode(&mut frames);
        // The queue's limit is below that of a frame.
        let _ = frame::finish(&mut frames, begun, FRAME_LEN_MAX);
        drop(frames);
        if was_empty {
            self.filled.notify_one();
        }
    }

    pub fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }

    pub async fn wait_filled(&self) {
        self.filled.notified().await;
    }

    /// Empties the queue, and returns its frames.
    pub fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.frames.lock())
    }

    pub fn count_lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// How many messages were lost because the queue was full or a link did not take them.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}
