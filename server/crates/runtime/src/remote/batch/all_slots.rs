//! A command on all keys, such as KEYS or FLUSHALL. It covers each slot exactly once, also while slots move.
//!
//! ```text
//!    ┌─► give each missing slot to the one node that its route names
//!    │   each node covers those of its slots that it owns, and says which
//!    └── some were parked, or had moved on
//! ```
//! The parts of all rounds stay in the batch, and are merged at the end.

use std::sync::Arc;

use rondache_commands::{
    executor::execute::{Executor, PreparedCommand},
    handlers::all_slots::split_covered_slots_from_reply,
};
use rondache_peers::{
    flushes::Flush,
    routing::{Route, Routing},
};
use rondache_protocol::command::{Merge, index_of};
use rondache_request::failure::ForwardFailure;
use rondache_store::slots::SlotMask;

use super::{Kind, RemoteBatch, RemoteRequest, State, Target};

/// The state of [`Kind::AllSlots`].
#[derive(Debug)]
pub(crate) struct AllSlots {
    /// The original request. Each node gets a copy of it.
    request: RemoteRequest,
    missing: SlotMask,
    /// How many of the batch's requests belong to earlier rounds of asking the nodes, and are already handled.
    earlier_parts: usize,
    /// The slots assigned to each node in this round.
    pub(super) shares: Vec<(Target, SlotMask)>,
    /// Keeps a flush in the node's list until all slots are covered.
    _flush: Option<Arc<Flush>>,
}

/// Adds a FLUSHALL, FLUSHDB or INVALIDATE to the node's list of running flushes.
pub(crate) fn begin_flush(executor: &Executor<'_, '_>, db: usize, planned: &PreparedCommand<'_>) -> Arc<Flush> {
    let has_all_databases = planned.index == Some(const { index_of("flushall") });
    let has_prefix = planned.index == Some(const { index_of("invalidate") });

    executor.node.cluster.flushes.begin(Flush {
        db: (!has_all_databases).then_some(db),
        prefix: if has_prefix { planned.args.get(1).into() } else { Box::default() },
    })
}

impl RemoteBatch {
    /// Replaces the batch's only request with one request per node, for the first round.
    pub(crate) fn start_all_slots_fanout(&mut self, routing: &Routing, flush: Option<Arc<Flush>>) {
        let Some(request) = self.items.pop() else { return };
        self.kind = Kind::AllSlots(Box::new(AllSlots {
            request,
            missing: SlotMask::all(),
            earlier_parts: 0,
            shares: Vec::new(),
            _flush: flush,
        }));
        self.request_missing_slots(routing);
    }

    /// Lets a command on all keys end once it has covered the first `count` slots. A simulated cluster has no others.
    #[cfg(feature = "testing")]
    pub fn limit_to_first_slots(&mut self, count: u16) {
        if let Kind::AllSlots(walk) = &mut self.kind {
            walk.missing = SlotMask::none();
            (0..count).for_each(|slot| walk.missing.insert(slot));
        }
    }

    /// Records which slots the nodes' replies cover, and asks again for the rest. Returns whether the last round
    /// covered any slot or deleted any key. `None`: the command is complete, or has failed.
    pub(crate) fn next_all_slots_round(&mut self, routing: &Routing) -> Option<bool> {
        let Kind::AllSlots(walk) = &mut self.kind else { return None };
        let [gather] = &mut self.gathers[..] else { return None };
        let is_flush = gather.merge == Merge::Flushed;
        let mut is_last = false;
        for mut item in self.items.split_off(walk.earlier_parts) {
            let reply = if let State::Done { from, len } = item.state { from..from + len } else { 0..0 };
            match split_covered_slots_from_reply(&self.replies[reply.clone()], is_flush) {
                // Drop a reply that covers no slot. But keep it if it reports deleted keys, which count toward the
                // total. That happens if INVALIDATE has deleted keys in a slot that moved away before it finished.
                Some((covered, rest))
                    if covered == SlotMask::none() && (!is_flush || rest.iter().all(|byte| *byte == 0)) =>
                {
                    continue;
                }
                Some((covered, rest)) => {
                    walk.missing.remove_all(&covered);
                    item.state = State::Done { from: reply.end - rest.len(), len: rest.len() };
                    if is_flush {
                        let keys = rest.first_chunk().copied().map(u64::from_le_bytes);
                        let reply = keys.map_or("+OK\r\n".to_owned(), |keys| format!(":{keys}\r\n"));
                        item.state = State::Done { from: self.replies.len(), len: reply.len() };
                        self.replies.extend(reply.bytes());
                    }
                }
                // An error does not say which slots it covers. Stop asking.
                None => is_last = true,
            }
            self.items.push(item);
        }

        gather.parts = self.items.len();
        let has_progress = std::mem::replace(&mut walk.earlier_parts, gather.parts) < gather.parts;
        if is_last || walk.missing == SlotMask::none() {
            self.kind = Kind::default();
            return None;
        }

        self.request_missing_slots(routing);
        Some(has_progress)
    }

    /// Adds one request per node for the slots that are not covered yet. Fails these requests if a slot is down.
    fn request_missing_slots(&mut self, routing: &Routing) {
        let Kind::AllSlots(walk) = &mut self.kind else { return };
        let shares = &mut walk.shares;
        let mut at = 0;
        let mut is_down = false;

        shares.clear();
        for slot in walk.missing.iter() {
            let route = routing.route(slot);
            is_down |= route == Route::Down;
            // Assign a slot without an owner to this node, which may own it by the time the request runs.
            let target = if let Route::Peer(peer) = route { Target::Node(peer) } else { Target::Here };
            if shares.get(at).is_none_or(|(last, _)| *last != target) {
                at = shares.iter().position(|(known, _)| *known == target).unwrap_or(shares.len());
                shares.extend((at == shares.len()).then(|| (target, SlotMask::none())));
            }
            shares[at].1.insert(slot);
        }

        // Shuffle the nodes, because RANDOMKEY returns the first node's key.
        fastrand::shuffle(shares);
        self.items.extend(shares.iter().map(|(target, _)| RemoteRequest { target: *target, ..walk.request.clone() }));
        self.unresolved = shares.len();
        self.gathers[0].parts = self.items.len();

        if is_down {
            self.fail_all_unsent(ForwardFailure::Down);
        }
    }
}
