//! The protocols of Rondache, between nodes and with clients, as pure functions over bytes: no runtime, no I/O.
//!
//! | module | holds |
//! |---|---|
//! | `bus` | the protocol between nodes, with the feature `links` |
//! | [`command`] | the command table: arity, flags, keys, group, documentation |
//! | [`resp`] | RESP2 and RESP3: requests and replies, for servers and clients |
//! | [`slot`] | which of the 16,384 slots a key belongs to |
//! | [`tables`] | what a node knows of the Rust client's tables |
//! | [`time`] | points in time, with one type for each clock |

#[cfg(feature = "links")]
pub mod bus;
pub mod command;
pub mod resp;
pub mod slot;
pub mod tables;
pub mod time;
