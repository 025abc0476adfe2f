//! Unmodified clients with the built binary.
//!
//! redis-rs is always available. Other programs may be missing: redis-py in the Python of `TEST_PYTHON`, redis-cli, and
//! redis-benchmark. Their tests are skipped with a message then, or fail with `TEST_REQUIRE_CLIENTS=1`.

mod redis_benchmark;
mod redis_cli;
mod redis_py;
mod redis_rs;
