//! A command that may block at its owner, such as BLPOP.
//!
//! While the command is blocked, the owner handles its timeout. The request deadline applies to reaching an owner, and
//! restarts whenever an owner is lost.

use std::time::{Duration, Instant};

use rondache_config::cluster::FAILURE_DETECTION_MAX_MS;
use rondache_peers::routing::PeerIndex;
use rondache_request::encode::reencode_with_timeout;

use super::{Kind, RemoteBatch, State};

/// The state of [`Kind::Blocking`].
#[derive(Debug)]
pub(crate) struct Blocking {
    /// The end of the command's timeout. `None`: it has none.
    times_out_at: Option<Instant>,
    is_at_owner: bool,
    /// The command's position among blocked clients, as assigned by its first owner. 0: none yet.
    pub(crate) turn: u64,
}

impl Blocking {
    /// The state of a command that is not sent yet. `timeout` is its timeout argument, not the request deadline.
    pub(crate) fn new(timeout: Option<Duration>, turn: u64, now: Instant) -> Self {
        Self { times_out_at: timeout.and_then(|timeout| now.checked_add(timeout)), is_at_owner: false, turn }
    }
}

impl RemoteBatch {
    /// Updates the deadline when a blocking command reaches an owner, or loses its owner. After a loss, also rewrites
    /// the request with its remaining timeout.
    pub(crate) fn update_blocking_deadline(&mut self, now: Instant, patience: Duration) {
        let is_at_owner = !self.has_unsent_requests();
        let Kind::Blocking(blocking) = &mut self.kind else { return };
        let times_out_at = blocking.times_out_at;
        let was_at_owner = std::mem::replace(&mut blocking.is_at_owner, is_at_owner);

        if is_at_owner {
            self.schedule.deadline = times_out_at.map(|at| at + patience);
        } else if was_at_owner {
            self.schedule.deadline = Some(times_out_at.map_or(now, |at| at.min(now)) + patience);

            // Owners remember write ids only for a limited time, so a retry that looks old could fail with `UNKNOWN`. A
            // command may have been blocked for long. But if the old owner ran it and the reply was lost, that happened
            // only moments ago. So count the request's age from the loss of the owner.
            let lost_at = now.checked_sub(Duration::from_millis(FAILURE_DETECTION_MAX_MS)).unwrap_or(now);
            self.schedule.began = self.schedule.began.max(lost_at);

            // Send only the remaining timeout to the next owner.
            let rest_ms = times_out_at.map(|at| at.saturating_duration_since(now).as_millis() as u64);
            if let Some(request) = rest_ms.and_then(|rest_ms| reencode_with_timeout(&self.requests, rest_ms)) {
                self.replace_request_bytes(&request);
            }
        }
    }

    /// Whether the batch is a blocking command that was sent to a peer in this frame.
    pub(crate) fn is_blocked_at_peer(&self, peer: PeerIndex, frame: u16) -> bool {
        matches!(self.items.as_slice(), [item] if item.is_blocking && item.state == State::Sent { peer, frame })
    }

    /// Replaces the bytes of the batch's only request, for a possible retry.
    pub(crate) fn replace_request_bytes(&mut self, request: &[u8]) {
        self.requests.clear();
        self.requests.extend_from_slice(request);
        if let [item] = self.items.as_mut_slice() {
            item.request = 0..request.len();
        }
    }
}
