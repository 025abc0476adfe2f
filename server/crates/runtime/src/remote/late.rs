//! Frames that an owner sends later than its immediate replies: invalidations, and replies to requests that were
//! blocked or waited for replicas.

use std::sync::Arc;

use rondache_connections::hub::late::DeferredFrameQueue;
use rondache_node::{
    Node,
    state::{
        blocked::{BlockedHandle, Unblocked},
        timer,
        unacked::{self, UnackedWrite},
    },
};
use rondache_protocol::bus::{
    forward::{self, Status, kind},
    frame,
};
use rondache_request::encode::FRAME_LEN_MAX;
use rondache_store::keyspace::WrittenSlot;
use tokio_util::sync::CancellationToken;

/// Appends a frame with the replication position of each slot that request frame `id` has written to, for a later WAIT.
/// Appends nothing if there were no writes.
pub(super) fn append_write_positions_frame(id: u64, written: &[WrittenSlot], out: &mut Vec<u8>) {
    if written.is_empty() {
        return;
    }
    let begun = frame::begin(out, kind::WRITTEN, 0);
    forward::encode_written(id, written.iter().map(|written| (written.slot, written.at)), out);
    // Cannot fail: this frame has only a few bytes per request, and the requests fitted into one frame.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

/// Appends what the entry node needs to send a blocked request to the next owner: its position among blocked clients,
/// and its rewritten arguments, if any.
pub(super) fn append_blocked_state_frames(id: u64, blocked: &BlockedHandle, out: &mut Vec<u8>) {
    if !blocked.ends_on_client_input() {
        let begun = frame::begin(out, kind::TURN, 0);
        forward::encode_turn(id, blocked.queue_position(), out);
        let _ = frame::finish(out, begun, FRAME_LEN_MAX);
    }

    if !blocked.has_rewritten_args() {
        return;
    }
    let begun = frame::begin(out, kind::REWRITTEN, 0);
    forward::encode_rewritten(id, &blocked.encode_request(blocked.timeout_ms), out);
    // Ignore the error: the original request fitted into a frame, and rewriting adds only a few bytes per key. If it
    // does not fit, the next owner gets the original arguments.
    let _ = frame::finish(out, begun, FRAME_LEN_MAX);
}

/// Waits until the replicas confirm the writes in `unacked`, and then sends the reply frame `payload`. Marks the writes
/// that stay unconfirmed in that frame. A write's `nth` is its index among the frame's requests.
///
/// Invalidations may overtake the frame's reads. The entry node holds them back until the client has these replies.
pub(super) async fn reply_after_replica_acks(
    node: Arc<Node>,
    mut payload: Vec<u8>,
    mut unacked: Vec<UnackedWrite>,
    late: Arc<DeferredFrameQueue>,
) {
    unacked::wait_for_replica_acks(&node, &mut unacked, unacked::replica_ack_timeout(&node)).await;
    for write in &unacked {
        let status = if write.is_lost { Status::Lost } else { Status::Unconfirmed };
        forward::set_reply_status(&mut payload, write.nth.unwrap_or(0), status);
    }

    late.push_frame(|frames| {
        // Cannot fail: the payload's length was checked after the requests ran.
        let _ = frame::encode(frames, kind::REPLY, 0, &payload, FRAME_LEN_MAX);
    });
}

/// Waits until a blocked command has its reply, times out, or its slot moves. Then queues the reply to the frame `id`.
/// Sends nothing if `ended` is cancelled, because the client is gone.
pub(super) async fn reply_when_unblocked(
    node: Arc<Node>,
    id: u64,
    mut blocked: BlockedHandle,
    ended: CancellationToken,
    late: Arc<DeferredFrameQueue>,
) {
    let unblocked = tokio::select! {
        biased;
        unblocked = blocked.wait(&node, timer::now()) => unblocked,
        () = ended.cancelled() => return blocked.abandon(&node),
    };
    let mut answer = match unblocked {
        Unblocked::Answered(answer) => answer,
        Unblocked::Moved => return late.push_reply(id, Status::Moved, &[]),
        Unblocked::Lost => return late.push_reply(id, Status::Later, &[]),
    };

    unacked::wait_for_replica_acks(&node, &mut answer.unacked, unacked::replica_ack_timeout(&node)).await;
    let status = match answer.unacked.first() {
        None => Status::Done,
        Some(write) if write.is_lost => Status::Lost,
        Some(_) => Status::Unconfirmed,
    };

    late.push_frame(|frames| append_write_positions_frame(id, &answer.written, frames));
    late.push_reply(id, status, &answer.reply);
}
