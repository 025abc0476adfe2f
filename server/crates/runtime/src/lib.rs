//! Runs a node: its sockets, its threads, and the traffic between nodes.
//!
//! Requests flow in one direction: [`net`] → [`rondache_commands`] → [`rondache_store`]. Each module imports only those
//! below it:
//!
//! | module | holds |
//! |---|---|
//! | [`lifecycle`] | start, background work, snapshots, the coordinator's thread |
//! | [`net`] | clients' sockets, worker threads |
//! | [`replication`] | effects to replicas, copies of slots |
//! | [`remote`] | requests for other nodes: links, retries, merged replies |
//!
//! Public are only the parts that the binary, the simulation and the fuzz targets put together.

pub mod lifecycle;
pub mod net;
pub mod remote;
pub mod replication;
