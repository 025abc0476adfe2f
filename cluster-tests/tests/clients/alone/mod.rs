//! Unmodified clients with a node that is alone.

mod redis_benchmark;
mod redis_cli;
mod redis_py;
mod redis_rs;
