//! The atomics and epochs that the read without the lock relies on. With `--cfg loom`, loom simulates them.

#[cfg(loom)]
mod model;

#[cfg(loom)]
pub(crate) use self::model::{AtomicU8, AtomicU16, AtomicU32, AtomicU64, Guard, pin};
#[cfg(not(loom))]
pub(crate) use {
    crossbeam_epoch::{Guard, pin},
    std::sync::atomic::{AtomicU8, AtomicU16, AtomicU32, AtomicU64},
};
