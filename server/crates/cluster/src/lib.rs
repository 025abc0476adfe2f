//! How nodes agree on the members of their cluster, and on which of them owns and replicates each slot.
//!
//! Everything here is a state machine without I/O. It gets messages and the time, and returns messages. So the same code
//! runs on real nodes and in simulations.
//!
//! | module | holds |
//! |---|---|
//! | [`member`] | members, and the view of them that a node has |
//! | [`membership`] | gossip: which nodes are members, and whether they are alive |
//! | `ring` | the order in which each slot prefers the nodes |
//! | [`placement`] | which nodes should own and replicate each slot |
//! | [`table`] | the slot table: rows, which of two wins, and how tables are compared |
//! | [`ownership`] | the protocol for one slot: failover, handoff, and two owners after a partition |
//! | [`proof`] | whether a node may serve the data that it has after a freeze or a restart |
//! | [`restart`] | which snapshot fills which slot when all nodes start again |
//! | [`absence`] | whether former members have ended, or may be serving out of reach |
//! | [`coordinator`] | runs the protocol for all slots, and brings them to where the placement wants them |
//! | [`storage`] | the interface between coordinator and the storage |

pub mod absence;
pub mod coordinator;
mod interned;
pub mod member;
pub mod membership;
pub mod ownership;
pub mod placement;
pub mod proof;
pub mod restart;
mod ring;
#[cfg(any(test, feature = "testing"))]
pub mod simulation;
pub mod storage;
pub mod table;
