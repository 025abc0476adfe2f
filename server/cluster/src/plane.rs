//! The interface between the coordinator and the data plane. The coordinator decides which node owns and which nodes
//! replicate a slot. The data plane holds the slot's keys, runs its commands and streams its effects. Each is tested
//! without the other.

use rondache_protocol::bus::identity::Identity;
use serde::{Deserialize, Serialize};

/// The strength of a claim to a slot. The greater claim wins. The fields are compared in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The last epoch that began with a handoff from a firm owner, or with a failover that a quorum has confirmed.
    pub firm_epoch: u64,
    /// How many provisional failovers there were since then. 0: the claim is firm.
    pub provisional: u32,
}

/// One row of the slot table: the slot's owner and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The slot.
    pub slot: u16,
    /// Grows each time the slot gets another owner.
    pub epoch: u64,
    /// Counts the owner's changes of the row within the epoch.
    pub version: u32,
    /// The owner's claim.
    pub claim: Claim,
    /// The one node that executes the slot's commands.
    pub owner: Identity,
    /// The nodes with a replica in sync, the most preferred first.
    pub replicas: Vec<Identity>,
}

/// A position in the sequence of a slot's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The owner's epoch.
    pub epoch: u64,
    /// The number of the slot's effects so far. It continues across epochs.
    pub seq: u64,
}

/// The data of a slot on a node. After a failure, the slot continues with the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Held {
    /// No data, or only a part.
    Nothing,
    /// The data from when this node stopped owning or replicating the slot.
    Spare(Position),
    /// All data of the owner, except for effects that are on their way. Also used for an own slot.
    Replica(Position),
}

impl Held {
    /// The position of this data.
    #[must_use]
    pub fn position(self) -> Position {
        match self {
            Self::Nothing => Position::default(),
            Self::Spare(at) | Self::Replica(at) => at,
        }
    }
}

/// The data that a new owner starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Its own replica or spare.
    Warm,
    /// Nothing. Present data is dropped.
    Cold,
}

/// The role of a node in a slot that another node owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Follow {
    /// Applies the owner's effects, and can take the slot over.
    Replica,
    /// Keeps its data as it is: see [`Held::Spare`].
    Spare,
    /// Drops its data.
    Forward,
}

/// The orders of the coordinator. No call waits for a shard's lock. If another thread holds the lock, the order is
/// carried out later, but before any further order for that slot.
pub trait DataPlane {
    /// Sets whether the replicas of an own slot count. They do not count while this node's claim may lose to one whose
    /// owner does not know these replicas. Then no write that needs replicas is executed or confirmed.
    fn set_in_doubt(&mut self, _slot: u16, _is_in_doubt: bool) {}

    /// Executes the slot's commands from now on. `replicas` are in sync and get its effects. They are also sent the
    /// position at which the epoch begins, so that a replica at any other position notices it. If this node owned the
    /// slot already, parked or not, it continues in the later epoch with these replicas only.
    fn own(&mut self, slot: u16, epoch: u64, start: Start, replicas: &[Identity]);

    /// Sends the slot's commands to `owner`. `None`: the owner is dead. Requests then wait, or fail if no failover is
    /// allowed. If this node has not met the owner, requests wait until this is called again. If a later owner has
    /// already started to make a replica here, that replica stays.
    fn follow(&mut self, slot: u16, epoch: u64, owner: Option<Identity>, follow: Follow);

    /// Makes a replica of an own slot on `to`: sends the slot's content, and then every effect. Ends with
    /// [`PlaneEvent::ReplicaSynced`] or [`PlaneEvent::ReplicaLost`]. The start may be delayed by other replicas and by
    /// `rebalance-bandwidth`.
    fn start_replica(&mut self, slot: u16, to: Identity);

    /// Ends the replica of an own slot on `to`, and informs that node. Its data becomes a spare.
    fn stop_replica(&mut self, slot: u16, to: Identity);

    /// The slot table lists the replica from now on, so it counts for `write-acks`.
    fn list_replica(&mut self, _slot: u16, _to: Identity) {}

    /// Parks an own slot: its commands wait. [`PlaneEvent::CaughtUp`] follows for each replica that has applied all
    /// effects.
    fn park(&mut self, slot: u16);

    /// Executes the commands of a parked slot again.
    fn unpark(&mut self, slot: u16);

    /// Hands a parked slot off: appends its new row to the stream to the new owner, after all effects. This cannot be
    /// undone.
    fn hand_off(&mut self, row: &Row);

    /// Members that have acknowledged nothing for some seconds.
    fn unreachable(&self) -> Vec<Identity> {
        Vec::new()
    }

    /// The data that this node holds of the slot. `None`: another thread holds its shard's lock. Ask again at the next
    /// tick.
    fn held(&self, slot: u16) -> Option<Held>;

    /// The earliest epoch whose owner may make a replica of the slot here. `None`: as for [`DataPlane::held`].
    fn epoch_min(&self, slot: u16) -> Option<u64> {
        self.held(slot).map(|held| held.position().epoch)
    }
}

/// Events of the data plane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaneEvent {
    /// A replica that [`DataPlane::start_replica`] began is in sync.
    ReplicaSynced {
        /// The slot.
        slot: u16,
        /// The epoch in which the replica began.
        epoch: u64,
        /// The replica.
        to: Identity,
    },
    /// A replica was lost, in sync or not. It missed an effect, or too much data waited for it.
    ReplicaLost {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
        /// The replica.
        to: Identity,
    },
    /// A replica of a parked slot has applied all effects.
    CaughtUp {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
        /// The replica.
        replica: Identity,
    },
    /// A handoff to this node has arrived, after all effects. This node is the owner by that row.
    HandoffArrived {
        /// The row of the new epoch.
        row: Row,
    },
}
