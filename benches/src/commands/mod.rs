//! One file (or folder) for every subcommand.

pub mod cache_aside;
pub mod client;
pub mod compare;
pub mod hitratio;
pub mod lookaside;
pub mod pipelines;
pub mod run;
pub mod servers;
pub mod shield;
pub mod soak;
