//! Connections between nodes.
//!
//! | module | holds |
//! |---|---|
//! | [`control`] | the messages of the cluster layer |
//! | [`credentials`] | this node's identity and secret |
//! | [`dial`] | the connecting side of the handshake |
//! | [`handshakes`] | the limit of running handshakes |
//! | `links` | sending control messages to members |
//! | [`listener`] | accepting connections and passing them on |
//! | `paths` | what attempts to connect have shown about the other members |
//! | [`relay`] | connections through a third node |
//! | [`stream`] | a connection after its handshake |
//! | `traffic` | the bytes that are sent to each node |
//!
//! **Trust.** `Settings::check_peer_allowed` decides with which addresses a node communicates at all. It is checked
//! before anything is sent, and for everything that arrives. Every connection begins with the handshake of
//! [`hello`](rondache_protocol::bus::hello), in which both sides prove that they know the cluster's secret. Then
//! everything is encrypted. A cluster without a secret must stay on one machine, and is not encrypted. Datagrams have a
//! key of their own: see [`seal`](rondache_cluster::membership::seal).

pub mod control;
pub mod credentials;
pub mod dial;
pub mod forwarding;
pub mod handshakes;
mod link;
pub mod links;
pub mod listener;
pub(crate) mod paths;
pub mod relay;
pub mod stream;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
