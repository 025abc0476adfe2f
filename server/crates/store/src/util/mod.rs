//! Small pure helper functions.

pub mod crc64;
pub mod glob;
pub mod lcs;
pub mod number;
