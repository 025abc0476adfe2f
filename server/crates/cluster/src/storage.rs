//! The interface between the coordinator and the storage. The coordinator decides which node owns and which nodes
//! replicate a slot. The storage holds the slot's keys, runs its commands and streams its effects.

use std::sync::Arc;

use rondache_protocol::bus::{changes::ChangeList, identity::Identity, replicate::SlotPosition};
use serde::{Deserialize, Serialize};

use crate::table::Row;

/// How complete and current a node's data of a slot is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Data {
    /// The node has no data of the slot.
    #[default]
    Nothing,
    /// The node was a replica or the owner, and no longer receives effects.
    Behind,
    /// The slot is being copied to the node. The keys that have arrived are current, but some are missing.
    Part,
    /// The node has all keys, and gets the owner's effects.
    Whole,
    /// The node owns the slot.
    Own,
}

/// A node's data of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldData {
    /// How complete and current the data is.
    pub data: Data,
    /// The position of the last effect in the data.
    pub at: SlotPosition,
}

/// Which of its local keys a node keeps when it becomes a slot's owner in a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochStartData {
    /// The data of the previous epoch: this node was the owner, or the owner has handed the slot off.
    Continued,
    /// The data that this node had when the owner died.
    Failover,
    /// Only the keys of the database that has all its keys in this slot (see `whole-databases`). The slot's keys in
    /// other databases may be outdated, and are dropped.
    WholeDatabase,
    /// Nothing. Present keys are dropped.
    Empty,
}

/// An order of the coordinator for one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Execute the slot's commands in a new epoch.
    Own {
        /// The epoch.
        epoch: u64,
        /// The data with which the epoch begins.
        start: EpochStartData,
        /// The replicas that should have the same data. A replica whose data differs refuses the stream.
        replicas: Vec<Identity>,
    },
    /// With `true`, ignore the replicas' acknowledgements, because this node may have to give the slot up. With
    /// `false`, count them again.
    Doubt(bool),
    /// Send the slot's commands to another node, and refuse the streams of earlier epochs.
    Follow {
        /// Streams of epochs before this one are refused. It is the owner's epoch, or a later one if the owner's stream
        /// must be refused, too.
        epoch: u64,
        /// `None`: the owner is dead, or no owner is known (epoch 0).
        owner: Option<Identity>,
        /// Whether the row names this node as a replica, as it does after this node's handoff. If not, the data of a
        /// former replica or owner is [`Data::Behind`] from now on.
        is_replica: bool,
    },
    /// Drop the keys of a slot that another node owns.
    Discard,
    /// Send the slot's keys to a node, and then every effect. Ends with [`Event::Synced`] or [`Event::Lost`].
    Fill(Identity),
    /// Delete the keys that another node's changes have outdated, and add these changes to this node's change list.
    Merge(Arc<ChangeList>),
    /// Like [`Order::Fill`], but send only the keys in which the node differs. The receiving node reports
    /// [`Event::Admitted`].
    Admit {
        /// The node.
        to: Identity,
        /// The node's change list. The node refuses the stream if its data has changed since it sent the list.
        theirs: Arc<ChangeList>,
        /// The slot's row, which lists the node as a learner (catching up, not yet a replica).
        row: Row,
    },
    /// Count this replica's acknowledgements for `write-acks` from now on, because the slot table now lists it.
    List(Identity),
    /// Send the node no further effects.
    Stop(Identity),
    /// Let the slot's commands wait. [`Event::CaughtUp`] follows for each replica that has applied all effects.
    Park,
    /// Execute the commands of a parked slot again.
    Unpark,
    /// Another node claims the slot. Make the slot's commands wait, and acknowledge no further write, so that this
    /// node's change list is final.
    Yield,
}

/// An event of the storage for one slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A node that was being filled now has all keys of the slot.
    Synced {
        /// The epoch in which the fill began.
        epoch: u64,
        /// The node.
        to: Identity,
    },
    /// Replication to a node has stopped: the node refused an effect, or its backlog grew too large.
    Lost {
        /// The owner's epoch.
        epoch: u64,
        /// The node.
        to: Identity,
    },
    /// A replica of a parked slot has applied all effects.
    CaughtUp {
        /// The owner's epoch.
        epoch: u64,
        /// The replica.
        to: Identity,
    },
    /// The owner of this row has begun to bring this node's data up to date.
    Admitted(Row),
}

/// The coordinator's interface to this node's keys and replication streams. No call waits for a shard's lock.
pub trait Storage {
    /// Carries out the orders, with no command between them. If another thread holds the slot's shard, that happens
    /// later, but before any further order for the slot.
    fn execute_orders(&mut self, slot: u16, orders: Vec<Order>);

    /// As [`Self::execute_orders`], for one order.
    fn execute_order(&mut self, slot: u16, order: Order) {
        self.execute_orders(slot, vec![order]);
    }

    /// Sets whether the slot's row is a handoff that the new owner has yet to accept. Called before the orders that
    /// follow from the row. Only a storage that redirects clients needs to know.
    fn set_handoff_pending(&mut self, _slot: u16, _is_pending: bool) {}

    /// This node's data of the slot. `None`: another thread holds its shard, or orders for the slot are still queued.
    fn local_data_state(&self, slot: u16) -> Option<HeldData>;

    /// This node's latest changes of the slot, at most about `len_max`. `None`: another thread holds its shard, or
    /// orders for the slot are still queued.
    fn change_list(&self, slot: u16, len_max: usize) -> Option<ChangeList>;

    /// Members that have lately acknowledged nothing for some seconds, or have held writes up for that long.
    fn unreachable_members(&self) -> Vec<Identity>;
}
