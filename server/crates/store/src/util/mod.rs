//! Small pure helper functions.

pub mod crc64;
pub mod lcs;

pub use rondache_common::{glob, number};
