//! The value types as plain containers. They use no store, no protocol, no clock and no randomness of their own.

pub mod bytestr;
pub(crate) mod flat;
pub mod geo;
pub mod hash;
pub mod hashing;
pub mod hyperloglog;
pub(crate) mod indexed;
pub mod item;
pub mod list;
pub(crate) mod packed;
pub(crate) mod sample;
pub mod set;
pub mod stream;
pub mod zset;

pub use rondache_common::limits;
