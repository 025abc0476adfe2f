//! Unmodified clients with real nodes: three of them, except in [`alone`].
//!
//! redis-rs is always available. Other programs may be missing: redis-py and valkey-glide in the Python of
//! `TEST_PYTHON`, ioredis and node-redis in the folder of `TEST_NODE_MODULES`, redis-cli, and redis-benchmark. Their
//! tests are skipped with a message then, or fail with `TEST_REQUIRE_CLIENTS=1`.

mod alone;
mod certificates;
mod cluster_facts;
mod death;
mod glide;
pub(crate) mod javascript;
mod redis_benchmark;
mod redis_cli;
mod redis_py;
mod redis_rs;
mod remember;
mod secured;
mod sentinel;
mod shared;
mod topology;
mod tracking;
