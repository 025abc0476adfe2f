//! One file (or folder) for every subcommand.

pub mod avalanche;
pub mod client;
pub mod compare;
pub mod hitratio;
pub mod lookaside;
pub mod pairs;
pub mod run;
pub mod scale;
pub mod servers;
pub mod shield;
