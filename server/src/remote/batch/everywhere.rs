//! A command for all owners, such as DBSIZE or FLUSHALL. If slots change their owners meanwhile, all are asked again.

use std::time::Instant;

use rondache_node::peers::routing::PeerIndex;
use rondache_request::failure::ForwardFailure;

use super::{Kind, RemoteBatch, RemoteRequest, State, Target};
use crate::remote::merge::Flushed;

/// The state of [`Kind::Everywhere`].
#[derive(Debug, Default)]
pub(crate) struct Everywhere {
    /// Whether a node was skipped that should have been asked.
    has_left_out: bool,
    /// What the earlier rounds of a flush have done.
    pub(crate) flushed: Flushed,
}

impl RemoteBatch {
    /// Skips dead nodes. The new owners of their slots have to be asked instead.
    pub(crate) fn leave_out(&mut self, is_dead: impl Fn(PeerIndex) -> bool) {
        for item in &mut self.items {
            if let (State::Waiting, Target::Node(peer)) = (item.state, item.target)
                && is_dead(peer)
            {
                item.state = State::Failed(ForwardFailure::BetweenOwners);
                self.unresolved -= 1;
                if let Kind::Everywhere(everywhere) = &mut self.kind {
                    everywhere.has_left_out = true;
                }
            }
        }
    }

    /// Called when all nodes have replied. If slots were missed, asks all of `owners` once more and returns `true`.
    pub(crate) fn ask_again(&mut self, now: Instant, owners: impl FnOnce() -> Vec<PeerIndex>) -> bool {
        let (Kind::Everywhere(everywhere), [gather]) = (&self.kind, self.gathers.as_slice()) else { return false };
        let is_late = self.schedule.deadline.is_some_and(|deadline| deadline <= now);
        if is_late || !everywhere.has_left_out && !gather.has_gaps(self, 0) {
            return false;
        }
        self.kind = Kind::Everywhere(Everywhere { has_left_out: false, flushed: gather.flushed(self, 0) });
        self.items.retain(|item| !matches!((item.state, item.target), (State::Failed(_), Target::Node(_))));
        for owner in owners() {
            let is_known = self.items.iter().any(|item| item.target == Target::Node(owner));
            if let Some(item) = self.items.first().filter(|_| !is_known).cloned() {
                self.items.push(RemoteRequest { target: Target::Node(owner), ..item });
            }
        }
        for item in &mut self.items {
            (item.state, item.number, item.may_have_run) = (State::Waiting, 0, false);
        }
        self.replies.clear();
        self.unresolved = self.items.len();
        self.gathers[0].parts = self.items.len();
        true
    }
}
