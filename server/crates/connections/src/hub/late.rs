//! The queue of invalidations and delayed replies, such as those of blocked commands, on a connection to another node.

use std::task::{Context, Waker};

use parking_lot::{Mutex, MutexGuard};
use rondache_protocol::bus::{
    forward::{Invalidation, ReplyEncoder, Status, kind},
    frame,
};
use rondache_request::encode::FRAME_LEN_MAX;

/// Tells a peer that it has missed changes. Its reports begin again, and so every release invalidates all earlier reads.
pub(super) const MISSED_CHANGES: Invalidation<'static> = Invalidation::Begun;

/// The most bytes of invalidations queued for one connection. Beyond it, [`MISSED_CHANGES`] replaces them.
const INVALIDATIONS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Frames that other tasks queue for a link. The link's own task writes them to the socket.
///
/// Bound: one reply per waiting client, one frame per waiting batch of the other node, one frame of subscriber counts,
/// and `INVALIDATIONS_BYTES_MAX`. No other lock is taken while this one is held; shards may be locked already.
#[derive(Debug, Default)]
pub struct DeferredFrameQueue(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    frames: Vec<u8>,
    invalidations: Vec<u8>,
    waker: Option<Waker>,
}

impl DeferredFrameQueue {
    /// Moves the waiting frames to `out`, and registers the task to be woken for more.
    pub fn drain_and_register_waker(&self, cx: &Context<'_>, out: &mut Vec<u8>) {
        let mut queue = self.0.lock();
        if !queue.frames.is_empty() || !queue.invalidations.is_empty() {
            out.append(&mut queue.frames);
            out.append(&mut queue.invalidations);
            queue.invalidations.shrink_to(INVALIDATIONS_BYTES_MAX / 64);
        }
        match &mut queue.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
    }

    /// Queues the reply to the remote request `id`.
    pub fn push_reply(&self, id: u64, status: Status, reply: &[u8]) {
        self.push_frame(|frames| {
            let begun = frame::begin(frames, kind::REPLY, 0);
            let mut encoder = ReplyEncoder::begin(frames, id, 1);
            frames.extend_from_slice(reply);
            encoder.end_reply(frames, status);
            encoder.finish(frames, status);
            // Cannot fail: a blocked command replies with a value that once arrived in a request, so it fits into a
            // frame.
            let _ = frame::finish(frames, begun, FRAME_LEN_MAX);
        });
    }

    /// Queues the frames that `write` appends.
    pub fn push_frame(&self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut queue = self.0.lock();
        write(&mut queue.frames);
        wake(queue);
    }

    /// Queues an invalidation for the peer's tracking clients. If the queue is full, the peer learns instead that it has
    /// missed changes.
    pub fn push_invalidation(&self, mut stale: Invalidation<'_>) {
        let key_len = match stale {
            Invalidation::Key(_, key) | Invalidation::ReadBy(_, key) => key.len(),
            Invalidation::Begun | Invalidation::All => 0,
        };

        let mut queue = self.0.lock();
        if queue.invalidations.len() + key_len > INVALIDATIONS_BYTES_MAX {
            queue.invalidations.clear();
            stale = MISSED_CHANGES;
        }

        write_invalidation(stale, &mut queue.invalidations);
        wake(queue);
    }
}

fn wake(mut queue: MutexGuard<'_, Queue>) {
    let waker = queue.waker.take();
    drop(queue);
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Appends an invalidation to `out` as a frame.
pub fn write_invalidation(stale: Invalidation<'_>, out: &mut Vec<u8>) {
    let begun = frame::begin(out, kind::INVALIDATE, 0);
    stale.encode(out);
    // Cannot fail: the key arrived in a request, so it fits into a frame.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_payloads(late: &DeferredFrameQueue) -> Vec<Vec<u8>> {
        let mut bytes = Vec::new();
        late.drain_and_register_waker(&Context::from_waker(Waker::noop()), &mut bytes);
        let mut from = 0;
        let mut payloads = Vec::new();
        while let Ok(Some((frame, len))) = frame::decode(&bytes[from..], FRAME_LEN_MAX) {
            payloads.push(frame.payload.to_vec());
            from += len;
        }
        payloads
    }

    #[test]
    fn peer_that_is_too_far_behind_is_told_that_it_has_missed_changes() {
        let late = DeferredFrameQueue::default();
        let key = vec![b'k'; INVALIDATIONS_BYTES_MAX / 4];
        (0..5).for_each(|_| late.push_invalidation(Invalidation::Key(0, &key)));
        late.push_invalidation(Invalidation::Key(0, b"last"));
        let told = take_payloads(&late);
        let told: Vec<_> = told.iter().map(|payload| Invalidation::decode(payload).unwrap()).collect();
        assert_eq!(told[0], MISSED_CHANGES);
        assert_eq!(told.last(), Some(&Invalidation::Key(0, b"last")));
        assert!(told.len() <= 3, "{}", told.len());
    }
}
