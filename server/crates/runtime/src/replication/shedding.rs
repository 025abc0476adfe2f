//! Sends the eviction requests of a full replica to the owners. `memory/src/pressure.rs` decides how much is evicted.

use rondache_commands::executor::blocking;
use rondache_memory::pressure::{self, EvictionDemand};
use rondache_node::Node;
use rondache_peers::problems;
use rondache_protocol::bus::replicate::{Ack, EVICTION_SHARE_ALL, put_ack};
use rondache_store::replicate::outgoing::Outgoing;
use tokio::sync::watch;

use super::Replication;

/// Creates the eviction requests that a replica sends to an owner, over one replication connection.
pub(super) struct EvictionRequester {
    demand: watch::Receiver<EvictionDemand>,
    /// The running total of requested evictions ([`EvictionDemand::shares`]) that was last sent. The next request
    /// carries only the increase.
    sent_shares: u64,
    /// Whether the last request asked the owner to pause slot copies until this node's compression has freed memory.
    was_behind: bool,
}

impl EvictionRequester {
    pub(super) fn new(node: &Node) -> Self {
        let mut demand = node.memory.subscribe_to_eviction_demand();
        // Send the current memory state at once, because the last message may have been lost with the previous
        // connection. Evictions that were requested earlier are not requested again.
        demand.mark_changed();
        let sent_shares = demand.borrow().shares;
        Self { demand, sent_shares, was_behind: false }
    }

    /// Waits until there is a request to send.
    pub(super) async fn wait_until_due(&mut self) {
        // Cannot fail: the channel's sender lives as long as the node.
        let _ = self.demand.changed().await;
        self.demand.mark_changed();
    }

    /// Evicts own keys if memory is short, and appends a message for the owner if this node's memory state has changed.
    /// Returns whether that message asks for evictions.
    pub(super) fn append_request_if_due(&mut self, node: &Node, acks: &mut Vec<u8>) -> bool {
        if node.memory.is_under_pressure() {
            blocking::with_background_keyspace(node, |ks, settings, rng| {
                node.memory.relieve_pressure(ks, settings, rng)
            });
        }

        let demand = self.demand.borrow_and_update();
        let is_behind = node.memory.is_compression_behind(&node.store);
        if std::mem::replace(&mut self.was_behind, is_behind) != is_behind || demand.has_changed() {
            let share = demand.shares - std::mem::replace(&mut self.sent_shares, demand.shares);
            put_ack(
                acks,
                &Ack::Shed { share: share.min(EVICTION_SHARE_ALL.into()) as u32, is_full: demand.is_full, is_behind },
            );
            return share > 0;
        }
        false
    }
}

impl Replication {
    /// Evicts the fraction of keys that a replica has asked for, and records whether the replica stays out of memory.
    /// The replica sends the same request on each of its streams, so each call evicts only its stream's part.
    pub(super) fn evict_for_replica(&self, outgoing: &Outgoing, share: u32, is_full: bool) {
        let share = f64::from(share) / f64::from(EVICTION_SHARE_ALL) / f64::from(self.stream_count);
        let stays_full = blocking::with_background_keyspace(&self.node, |ks, settings, rng| {
            let has_room = share > 0.0 && self.node.memory.evict_for_replica(ks, settings, outgoing.to, share, rng);
            if has_room && self.holds_its_share() {
                self.node.cluster.problems.raise(
                    problems::ONE_TIME_PROBLEM_TTL,
                    "this node has room, but evicts keys because a member that replicates them is full".to_owned(),
                    "give all members a maxmemory, and the smallest one more; 'rondache status' shows which is full",
                );
            }
            is_full && !pressure::can_evict_for_replica(ks, settings, outgoing.to)
        });

        // `None` means that this node may not evict now. A replica that is still full afterwards repeats its request.
        let stays_full = stays_full.unwrap_or(false);
        outgoing.set_replica_full(stays_full);
        if stays_full {
            self.node.memory.set_has_replica_out_of_memory(true);
        }
    }

    /// A node that joins or leaves has room only for the moment, which calls for no change of `maxmemory`.
    fn holds_its_share(&self) -> bool {
        let cluster = &self.node.cluster;
        !cluster.control.is_leaving() && cluster.status.latest().is_none_or(|status| status.is_settled)
    }
}
