//! After this node was frozen, asks the other members ([`Witnesses`]) whether its slots' data is
//! [current](crate::proof).
//!
//! ```text
//! this node                                 each live member
//!     ── Fence, until it is answered ─────► answers once it sees this node alive
//!     ── Digest, and a second Fence ──────► sends the rows that differ, and then answers
//! ```
//! The reply to the first fence shows that the links work again. Rows that were requested earlier could be lost on a
//! connection from before the freeze.

use std::collections::BTreeMap;

use rondache_protocol::{bus::identity::Identity, time::ComponentTime};

use super::{Coordinator, Io, message::CoordinatorMessage};
use crate::{ownership::Input, proof::Witnesses};

/// How long to wait for a live member's reply. The member may be slow because it is taking over this node's slots.
const WITNESS_TIMEOUT_MS: u64 = 7_000;
/// A member is asked for its rows at most once in this time.
const ROW_REQUEST_INTERVAL_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct FreezeRecovery {
    pub(super) witnesses: Witnesses,
    /// A recovery sends each member two `Fence` messages. This is the first one's number. The second has `round + 1`.
    round: u64,
    /// When the wait for the members' replies began. `None`: the wait has ended.
    began_at: Option<ComponentTime>,
    /// When to send the first `Fence` (again) to the members that have not replied.
    due_at: ComponentTime,
    /// When each member was last asked for its rows.
    asked_at: BTreeMap<Identity, ComponentTime>,
    holds_requests: bool,
}

impl FreezeRecovery {
    /// Restarts the wait for the members' replies after a freeze. A member that has just come back may be able to
    /// confirm that this node's data is current.
    pub(super) fn restart_witness_wait(&mut self, now: ComponentTime) {
        self.began_at = Some(now);
        self.due_at = now;
        self.witnesses.is_overdue = false;
    }
}

impl Coordinator {
    /// Call this first when the node continues after a freeze. `is_long`: the freeze was long enough for members to
    /// declare this node dead.
    pub fn begin_freeze_recovery(&mut self, io: &mut Io<'_>, is_long: bool) {
        let known_before =
            if self.slots.unproven == 0 { &self.members.others } else { &self.thaw.witnesses.known_before };
        let witnesses = Witnesses { known_before: known_before.clone(), ..Witnesses::default() };
        self.thaw =
            FreezeRecovery { witnesses, round: self.thaw.round + 2, holds_requests: true, ..FreezeRecovery::default() };
        self.thaw.restart_witness_wait(io.now);
        if is_long {
            (0..self.settings.slots).for_each(|slot| self.apply_slot_input(io, slot, Input::Thaw));
        }
    }

    /// Whether requests must wait, because this node was frozen and does not know yet which slots it has lost.
    pub fn is_thawing(&self) -> bool {
        self.thaw.holds_requests
    }

    /// Whether this node owns a slot whose data may be outdated, because another node may have served the slot while
    /// this node was frozen.
    pub fn awaits_proof(&self) -> bool {
        (0..self.settings.slots).any(|slot| self.owns(slot) && self.slots.get(slot).is_unproven_after_freeze())
    }

    /// Whether an own slot stays parked after a freeze, because too few members have confirmed its data as current.
    pub fn lacks_witnesses(&self) -> bool {
        self.slots.unproven > 0 && (0..self.settings.slots).any(|slot| self.slots.get(slot).lacks_witnesses())
    }

    pub(super) fn tick_thaw(&mut self, io: &mut Io<'_>) {
        let thaw = &mut self.thaw;
        if !thaw.holds_requests && self.slots.unproven == 0 {
            return;
        }

        let waited_ms = thaw.began_at.map_or(WITNESS_TIMEOUT_MS, |began_at| io.now - began_at);
        // Send nothing if the wait began just now. As long as the cluster thread's heartbeat is overdue, every call
        // into the coordinator counts as a new freeze and restarts the wait. Each would resend all `Fence` messages.
        if waited_ms == 0 {
            return;
        }

        if io.now >= thaw.due_at {
            thaw.due_at = io.now + waited_ms / 8;
            let silent = self.members.others.iter().filter(|node| !thaw.witnesses.answered.contains(node));
            silent.for_each(|node| io.send(*node, CoordinatorMessage::Fence { round: thaw.round }));
        }

        thaw.witnesses.is_overdue = waited_ms >= WITNESS_TIMEOUT_MS;
        if !thaw.witnesses.has_pending_answers(&self.members.others) && thaw.began_at.take().is_some() {
            thaw.holds_requests = false;
            for slot in 0..self.settings.slots {
                if self.slots.get(slot).is_unproven_after_freeze() {
                    self.apply_slot_input(io, slot, Input::Timer(0));
                }
            }
        }
    }

    /// Replies to the `Fence` (a barrier) of a node that was frozen, but only if this node sees the sender as alive. So
    /// the reply also shows that this node is not about to take over the sender's slots.
    pub(super) fn on_fence(&mut self, io: &mut Io<'_>, from: Identity, round: u64) {
        let thaw = &mut self.thaw;
        if !self.view.is_alive(&from) {
            return;
        }
        if thaw.holds_requests && !thaw.witnesses.also_frozen.contains(&from) {
            thaw.witnesses.also_frozen.push(from);
            // Send this node's own `Fence` before the reply, so that `from` knows that the reply comes from a node that
            // was frozen too.
            io.send(from, CoordinatorMessage::Fence { round: thaw.round });
        }
        io.send(from, CoordinatorMessage::Fenced { round });
    }

    pub(super) fn on_fence_reply(&mut self, io: &mut Io<'_>, from: Identity, round: u64) {
        let thaw = &mut self.thaw;
        if round == thaw.round
            && thaw.asked_at.get(&from).is_none_or(|&asked_at| io.now >= asked_at + ROW_REQUEST_INTERVAL_MS)
        {
            thaw.asked_at.insert(from, io.now);
            self.send_digest(io, from);
            io.send(from, CoordinatorMessage::Fence { round: round + 1 });
        } else if round == thaw.round + 1 && !thaw.witnesses.answered.contains(&from) {
            thaw.witnesses.answered.push(from);
        }
    }
}
