//! The interface between the coordinator and the storage. The coordinator decides which node owns and which nodes
//! replicate a slot. The storage holds the slot's keys, runs its commands and streams its effects.

use std::sync::Arc;

use rondache_protocol::bus::{changes::ChangeList, identity::Identity, replicate::SlotPosition};
use serde::{Deserialize, Serialize};

use crate::table::Row;

/// How complete and current a node's data of a slot is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Data {
    /// It has none.
    #[default]
    Nothing,
    /// It has followed an owner, or was one, and gets no effects any more.
    Behind,
    /// It is being filled. Its keys have the owner's values, but some are missing.
    Part,
    /// It has all keys, and gets the owner's effects.
    Whole,
    /// It is the owner's.
    Own,
}

/// A node's data of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Held {
    /// How complete and current the data is.
    pub data: Data,
    /// Its last effect.
    pub at: SlotPosition,
}

/// The data with which an epoch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// That of the epoch before: this node was the owner, or the owner has handed the slot off.
    Continued,
    /// The data that this node had when the owner died.
    Failover,
    /// Only the slot's whole database. The keys of spread databases may be outdated, and are dropped.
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
        /// Its first data.
        start: Start,
        /// The replicas that have the same data. One that has not refuses the stream.
        replicas: Vec<Identity>,
    },
    /// Whether confirmations of the replicas count for nothing, because this node may have to give the slot up.
    Doubt(bool),
    /// Send the slot's commands to another node, and refuse the streams of earlier epochs.
    Follow {
        /// The owner's epoch, or a later one to refuse that owner's stream, too.
        epoch: u64,
        /// `None`: the owner is dead, or no owner is known (epoch 0).
        owner: Option<Identity>,
        /// Whether the row names this node as a replica. An owner is so named by its handoff. Data that was a replica's
        /// or an owner's, and is not so named, is [`Data::Behind`] from now on.
        is_replica: bool,
    },
    /// Drop the keys of a slot that another node owns.
    Discard,
    /// Send the slot's keys to a node, and then every effect. Ends with [`Event::Synced`] or [`Event::Lost`].
    Fill(Identity),
    /// Delete the keys that the changes of another node have outdated, and add these changes to the own list.
    Merge(Arc<ChangeList>),
    /// Like [`Order::Fill`], but send only the keys in which the node differs. It reports [`Event::Admitted`].
    Admit {
        /// The node.
        to: Identity,
        /// Its list. It refuses if its data has changed since.
        theirs: Arc<ChangeList>,
        /// The row that names it as a learner.
        row: Row,
    },
    /// The row names the replica from now on, so it counts for `write-acks`.
    List(Identity),
    /// Send the node no further effects.
    Stop(Identity),
    /// Let the slot's commands wait. [`Event::CaughtUp`] follows for each replica that has applied all effects.
    Park,
    /// Execute the commands of a parked slot again.
    Unpark,
    /// Let the slot's commands wait, and acknowledge no further write: the list of changes is final.
    Yield,
}

/// An event of the storage for one slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A node that was being filled has everything.
    Synced {
        /// The epoch in which the fill began.
        epoch: u64,
        /// The node.
        to: Identity,
    },
    /// A node gets no further effects: it has refused one, or too many waited for it.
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

/// The storage. No call waits for a shard's lock.
pub trait Storage {
    /// Carries out an order. If another thread holds the slot's shard, that happens later, but before any further order
    /// for the slot.
    fn order(&mut self, slot: u16, order: Order);

    /// This node's data of the slot. `None`: another thread holds its shard, or orders wait for it.
    fn held(&self, slot: u16) -> Option<Held>;

    /// This node's latest changes of the slot, at most `len_max`. `None`: as for [`Storage::held`].
    fn changes(&self, slot: u16, len_max: usize) -> Option<ChangeList>;

    /// Members that have acknowledged nothing for some seconds.
    fn unreachable(&self) -> Vec<Identity>;
}
