//! Server processes: starting, pinning, measuring and reliably ending them.

pub mod affinity;
pub mod cgroup;
pub mod deployment;
pub mod guard;
pub mod server;
pub mod usage;

pub use server::{Server, ServerSpec};
