//! The small things that the store shares with requests, users, settings and reports, so that those need no store.
//!
//! This crate uses no other crate of Rondache. The store exports the items that its own interface names.

pub mod arguments;
pub mod errors;
pub mod glob;
pub mod hashing;
pub mod limits;
pub mod number;
pub mod options;
pub mod sample;
pub mod shield;
pub mod size_class;
pub mod sizes;
pub mod string;

/// Shards of a store. A power of two that divides the number of slots.
pub const SHARDS: usize = 1024;

/// The number of databases that SELECT accepts.
pub const DATABASES: usize = 16;

/// The value of a member's weight for a weight of 1. Weights are stored in hundredths.
pub const WEIGHT_ONE: u32 = 100;

/// The largest weight.
pub const WEIGHT_MAX: u32 = 100 * WEIGHT_ONE;

/// The largest number of nodes in a row. While a slot moves to other nodes, its row needs room for both the new
/// replicas and the old ones.
pub const HOLDERS_MAX: usize = 8;

/// The largest number of replicas of a slot: all nodes of a full row but the owner.
pub const REPLICAS_MAX: usize = HOLDERS_MAX - 1;
