//! The coordinator's durations and limits.

use rondache_protocol::slot::SLOTS;

use crate::ownership::PartitionPolicy;

/// The coordinator's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of slots. Simulations use fewer.
    pub slots: u16,
    /// How many replicas each slot has besides its owner (`replicas`).
    pub replicas: usize,
    /// The slots that hold whole databases.
    pub whole_slots: Vec<u16>,
    /// The behaviour without a quorum.
    pub policy: PartitionPolicy,
    /// How many replicas must confirm a write (`write-acks`).
    pub write_acks: usize,
    /// A placement is made this long after the last change of members, so that several changes cause one placement.
    pub placement_debounce_ms: u64,
    /// After a change of members, a placement that leaves out a living member is ignored for this long.
    pub placement_wait_ms: u64,
    /// How often to check whether rebalancing is stuck. If slots must still move, and their number has not changed
    /// since the last check, a new placement is made.
    pub placement_check_ms: u64,
    /// Survivors without a quorum make replicas this long after the last change of members.
    pub no_quorum_delay_ms: u64,
    /// How often tables are compared with those of a random member.
    pub digest_interval_ms: u64,
    /// A member gets no new replicas or handoffs for this long after it has lost a replica, or was too slow for a
    /// handoff.
    pub peer_pause_ms: u64,
    /// How long handoffs to a member pause after it has handed off a slot that the placement assigns to it. This keeps
    /// the slot from bouncing back.
    pub hand_back_pause_ms: u64,
    /// The largest number of slots that this node copies to one member at a time. A further copy may start anyway if
    /// another slot of the same shard is already being copied to that member.
    pub copying_per_peer_max: usize,
    /// The number of the store's shards. Slots that are equal modulo this number share a shard, and are copied
    /// together.
    pub shards: u16,
    /// The largest number of handoffs that begin in the whole cluster in one tick. The owners share it evenly. A leaving
    /// node may use all of it.
    pub handoffs_max: usize,
    /// The largest number of own slots that are compared with the placement in one tick.
    pub steps_per_tick_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            slots: SLOTS,
            replicas: 1,
            whole_slots: Vec::new(),
            policy: PartitionPolicy::default(),
            write_acks: 0,
            placement_debounce_ms: 400,
            placement_wait_ms: 2_000,
            placement_check_ms: 10_000,
            no_quorum_delay_ms: 5_000,
            digest_interval_ms: 1_000,
            peer_pause_ms: 200,
            hand_back_pause_ms: 1_000,
            copying_per_peer_max: 768,
            shards: SLOTS,
            handoffs_max: 64,
            steps_per_tick_max: 1_024,
        }
    }
}
