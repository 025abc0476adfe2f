//! Frames that are sent over a link apart from immediate replies: replies to requests that waited, for their keys or
//! for the replicas' acknowledgement, and invalidations.

use std::{
    sync::Arc,
    task::{Context, Waker},
};

use parking_lot::{Mutex, MutexGuard};
use rondache_protocol::bus::{
    forward::{self, Invalidation, ReplyEncoder, Status, kind},
    frame,
};
use rondache_store::{keyspace::Written, observer::Observer};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::FRAME_LEN_MAX;
use crate::{
    cluster::replication::withheld::{self, Withheld},
    node::Node,
    session::blocking::{Blocked, Unblocked},
};

/// Bytes of invalidations that wait for a link's socket. Beyond that, one invalidation of all keys replaces them.
const INVALIDATIONS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Frames for a link's socket from other tasks than the one that serves it.
///
/// Bound: one reply per waiting client, one frame per waiting batch of the other node, and [`INVALIDATIONS_BYTES_MAX`].
/// No other lock is taken while this one is held; shards may be locked already.
#[derive(Debug, Default)]
pub(crate) struct Late(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    frames: Vec<u8>,
    invalidations: Vec<u8>,
    waker: Option<Waker>,
}

impl Late {
    /// Moves the waiting frames to `out`, and registers the task to be woken for more.
    pub(crate) fn take(&self, cx: &Context<'_>, out: &mut Vec<u8>) {
        let mut queue = self.0.lock();
        out.append(&mut queue.frames);
        out.append(&mut queue.invalidations);
        queue.invalidations.shrink_to(INVALIDATIONS_BYTES_MAX / 64);
        match &mut queue.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
    }

    fn push(&self, id: u64, status: Status, reply: &[u8]) {
        self.push_frame(|frames| {
            let begun = frame::begin(frames, kind::REPLY, 0);
            let mut encoder = ReplyEncoder::begin(frames, id, 1);
            frames.extend_from_slice(reply);
            encoder.end_reply(frames, status);
            encoder.finish(frames, status);
            // The reply of a blocked command is one value that arrived in a request, so it fits into a frame.
            let _ = frame::finish(frames, begun, FRAME_LEN_MAX);
        });
    }

    fn push_frame(&self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut queue = self.0.lock();
        write(&mut queue.frames);
        wake(queue);
    }

    /// Queues an invalidation for the peer's clients, which use client-side caching.
    pub(crate) fn invalidate(&self, stale: Invalidation<'_>) {
        let mut queue = self.0.lock();
        let queue_len = queue.invalidations.len();
        let (stale, is_full) = match stale {
            Invalidation::Key(key) | Invalidation::KeyBy(_, key) if queue_len + key.len() > INVALIDATIONS_BYTES_MAX => {
                (Invalidation::All, true)
            }
            stale => (stale, stale == Invalidation::All),
        };
        if is_full {
            // It covers all earlier invalidations.
            queue.invalidations.clear();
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

/// Appends a frame.
pub(super) fn write_invalidation(stale: Invalidation<'_>, out: &mut Vec<u8>) {
    let begun = frame::begin(out, kind::INVALIDATE, 0);
    stale.encode(out);
    // The key was part of a request, so it fits into a frame.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

/// Appends a frame with the slots' positions after the writes of a request frame. Appends nothing if there were no
/// writes.
pub(super) fn write_written(id: u64, written: &[Written], out: &mut Vec<u8>) {
    if written.is_empty() {
        return;
    }
    let begun = frame::begin(out, kind::WRITTEN, 0);
    forward::encode_written(id, written.iter().map(|written| (written.slot, written.at)), out);
    // It has a few bytes for each request of a frame, which fitted itself.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

/// Appends a frame with the form in which the entry node must send a blocked request again, if it is another one.
pub(super) fn write_rewritten(id: u64, blocked: &Blocked, out: &mut Vec<u8>) {
    if !blocked.is_resolved() {
        return;
    }
    let begun = frame::begin(out, kind::REWRITTEN, 0);
    forward::encode_rewritten(id, &blocked.request(blocked.timeout_ms), out);
    // The request has arrived in a frame, and grows by a few bytes for each of its keys. In the rare case that it does
    // not fit any more, the other owner resolves its arguments again.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

/// Sends a reply frame once the replicas have confirmed the writes of its requests. `nth` of each write is the index of
/// its request. `count` is the number of requests.
pub(super) async fn confirm(
    node: Arc<Node>,
    mut payload: Vec<u8>,
    count: usize,
    mut withheld: Vec<Withheld>,
    late: Arc<Late>,
) {
    let mut writes: Vec<usize> = withheld.iter().filter_map(|write| write.nth).collect();
    writes.dedup();
    withheld::wait(&node, &mut withheld, withheld::patience(&node)).await;
    for write in &withheld {
        let status = if write.is_lost { Status::Lost } else { Status::Unconfirmed };
        forward::set_reply_status(&mut payload, write.nth.unwrap_or(0), status);
    }
    late.push_frame(|frames| {
        // Its length was checked when the requests had run.
        let _ = frame::encode(frames, kind::REPLY, 0, &payload, FRAME_LEN_MAX);
    });
    if writes.len() < count && node.hub.interest().tracking() {
        // Keys that the same frame read may have changed since, and their invalidations may have been sent before this
        // reply.
        late.invalidate(Invalidation::All);
    }
}

/// Waits until a blocked command has its reply, its timeout is over, its client is gone, or its slot moves to another
/// node.
pub(super) async fn wait(node: Arc<Node>, id: u64, mut blocked: Blocked, ended: CancellationToken, late: Arc<Late>) {
    let unblocked = tokio::select! {
        biased;
        unblocked = blocked.wait(&node, Instant::now()) => unblocked,
        () = ended.cancelled() => return blocked.abandon(&node),
    };
    let mut answer = match unblocked {
        Unblocked::Answered(answer) => answer,
        Unblocked::Moved => return late.push(id, Status::Moved, &[]),
        Unblocked::Lost => return late.push(id, Status::Later, &[]),
    };
    withheld::wait(&node, &mut answer.withheld, withheld::patience(&node)).await;
    let status = match answer.withheld.first() {
        None => Status::Done,
        // The write of the client that unblocked it has another id, so the next owner could not recognise a retry.
        Some(write) if write.is_lost => Status::Unknown,
        Some(_) => Status::Unconfirmed,
    };
    late.push_frame(|frames| write_written(id, &answer.written, frames));
    late.push(id, status, &answer.reply);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(late: &Late) -> Vec<Vec<u8>> {
        let mut bytes = Vec::new();
        late.take(&Context::from_waker(Waker::noop()), &mut bytes);
        let (mut from, mut payloads) = (0, Vec::new());
        while let Ok(Some((frame, len))) = frame::decode(&bytes[from..], FRAME_LEN_MAX) {
            payloads.push(frame.payload.to_vec());
            from += len;
        }
        payloads
    }

    #[test]
    fn peer_that_is_too_far_behind_is_told_that_all_keys_are_stale() {
        let late = Late::default();
        let key = vec![b'k'; INVALIDATIONS_BYTES_MAX / 4];
        (0..5).for_each(|_| late.invalidate(Invalidation::Key(&key)));
        late.invalidate(Invalidation::Key(b"last"));
        let told = told(&late);
        let told: Vec<_> = told.iter().map(|payload| Invalidation::decode(payload).unwrap()).collect();
        assert_eq!(told[0], Invalidation::All);
        assert_eq!(told.last(), Some(&Invalidation::Key(b"last")));
        assert!(told.len() <= 3, "{}", told.len());
    }
}
