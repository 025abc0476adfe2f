//! The protocol between nodes.
//!
//! | module | holds |
//! |---|---|
//! | [`changes`] | change lists, by which nodes that were apart find the keys that differ |
//! | [`codec`] | control messages as bytes: the only module that knows the serialization library |
//! | [`forward`] | remote requests and their replies |
//! | [`frame`] | frames with a length and a checksum |
//! | [`hello`] | the handshake that opens every connection between nodes |
//! | [`identity`] | the names of nodes, clusters and writes |
//! | [`record`] | the encryption of what follows a handshake |
//! | [`replicate`] | streams of effects from owners to replicas, and their acknowledgements |
//! | [`secret`] | the key that the nodes of a cluster share |

pub mod changes;
pub mod codec;
pub mod forward;
pub mod frame;
pub mod hello;
pub mod identity;
pub mod record;
pub mod replicate;
pub mod secret;
