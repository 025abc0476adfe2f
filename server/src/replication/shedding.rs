//! Sends the eviction requests of a full replica to the owners. `memory/pressure.rs` decides how much is evicted.

use rondache_commands::executor::blocking;
use rondache_node::{
    Node,
    memory::{pressure, pressure::EvictionDemand},
    peers::problems,
};
use rondache_protocol::bus::replicate::{Ack, SHARE_ALL, put_ack};
use rondache_store::replicate::outgoing::Outgoing;
use tokio::sync::watch;

use super::Replication;

/// The replica's side, for one connection of a stream.
pub(super) struct ShedRequests {
    demand: watch::Receiver<EvictionDemand>,
    /// [`EvictionDemand::shares`] at the last request.
    sent_shares: u64,
    /// Whether the last request has said that compression is behind.
    was_behind: bool,
}

impl ShedRequests {
    pub(super) fn new(node: &Node) -> Self {
        let mut demand = node.memory.demand();
        // Send the current state at once, because the previous connection may have lost it. Earlier shares are not
        // repeated.
        demand.mark_changed();
        let sent_shares = demand.borrow().shares;
        Self { demand, sent_shares, was_behind: false }
    }

    /// Waits until there is a request to send.
    pub(super) async fn due(&mut self) {
        // Cannot fail: the channel's sender lives as long as the node.
        let _ = self.demand.changed().await;
        self.demand.mark_changed();
    }

    /// Makes room if the node is short of memory, and appends a request if one is due.
    /// Returns whether the request asks for evictions.
    pub(super) fn put(&mut self, node: &Node, acks: &mut Vec<u8>) -> bool {
        if node.memory.needs_relief() {
            blocking::with_keyspace(node, |ks, settings, rng| node.memory.relieve_pressure(ks, settings, rng));
        }
        let demand = self.demand.borrow_and_update();
        let is_behind = node.memory.is_compression_behind();
        if std::mem::replace(&mut self.was_behind, is_behind) != is_behind || demand.has_changed() {
            let share = demand.shares - std::mem::replace(&mut self.sent_shares, demand.shares);
            put_ack(acks, &Ack::Shed { share: share.min(SHARE_ALL.into()) as u32, is_full: demand.is_full, is_behind });
            return share > 0;
        }
        false
    }
}

impl Replication {
    /// Evicts keys at a replica's request, and records whether the replica stays full. Every stream to the replica
    /// carries the same request, so each evicts its part of the share.
    pub(super) fn shed(&self, outgoing: &Outgoing, share: u32, is_full: bool) {
        let share = f64::from(share) / f64::from(SHARE_ALL) / f64::from(self.stream_count);
        let stays_full = blocking::with_keyspace(&self.node, |ks, settings, rng| {
            if share > 0.0 && self.node.memory.shed(ks, settings, outgoing.to, share, rng) {
                self.node.cluster.problems.raise(
                    problems::SHOW_EVENT_FOR,
                    "this node has room, but evicts keys because a member that replicates them is full".to_owned(),
                    "give all members a maxmemory, and the smallest one more; 'rondache status' shows which is full",
                );
            }
            is_full && !pressure::can_shed(ks, settings, outgoing.to)
        });
        // `None` means that CLIENT PAUSE forbids eviction. A replica that is still full afterwards repeats its request.
        let stays_full = stays_full.unwrap_or(false);
        outgoing.set_replica_full(stays_full);
        if stays_full {
            self.node.memory.set_has_full_replica(true);
        }
    }
}
