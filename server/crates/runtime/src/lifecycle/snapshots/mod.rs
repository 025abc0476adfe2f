//! Snapshots: the keys in RDB files.
//!
//! | module | holds |
//! |---|---|
//! | [`files`] | the files in `dir`, and which of them a start uses |
//! | [`saving`] | writes a snapshot: on request, by `save`, and at the end of the node |
//! | `loading` | reads one |
//!
//! [`restart`](rondache_cluster::restart) decides which node of a cluster loads which slots.

pub mod files;
pub(crate) mod loading;
pub mod saving;

/// The auxiliary field with the [`Header`](rondache_cluster::restart::SnapshotHeader) of a member's snapshot, as JSON.
pub(super) const HEADER_AUX_FIELD: &str = "rondache";
