//! Assembles the other modules: starts a node, runs its background work, and ends it.
//!
//! | module | holds |
//! |---|---|
//! | [`start`] | start and end |
//! | `sockets`, `advertise` | the node's ports, and the address by which others reach it |
//! | [`limits`] | fits the node to its open files and to its container's memory |
//! | [`reload`] | applies a configuration that was read again |
//! | [`systemd`] | reports the node's state to systemd |
//! | [`member`] | connects the cluster's state machines with store and sockets |
//! | [`snapshots`] | saves and loads the keys |
//! | [`expiring`], `evicting` | remove keys in the background |
//! | `compacting` | compresses strings, and defragments memory |
//! | `topology_push` | notifies clients of new routes |
//! | `periodic` | samples rates, and checks the certificates' files |
//! | [`local`] | requests of a service that embeds the node |

mod advertise;
mod compacting;
pub mod evicting;
pub mod expiring;
#[cfg(test)]
mod formats;
pub mod limits;
pub mod local;
pub mod member;
mod observing;
pub(crate) mod periodic;
pub mod reload;
pub mod snapshots;
mod sockets;
pub mod start;
pub mod systemd;
pub(crate) mod topology_push;
