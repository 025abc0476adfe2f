//! Tests of clusters of real processes. They are one binary, because Cargo links each test binary
//! separately, and runs one after another.

mod advice;
mod ailing;
mod arrival;
mod attacker;
mod client;
mod clients;
mod compaction;
mod console;
mod differential;
mod embedded;
mod faults;
mod frameworks;
mod growing;
mod harmless;
mod leaving;
mod libraries;
mod loads;
mod memory;
mod operators;
mod permissions;
mod rebalancing;
mod recognising;
mod reload;
mod restarts;
mod returning;
mod saturation;
mod support;
mod trust;
mod truthful;
mod upgrade;
