//! Unmodified clients with a node that is alone. These are the cases that the tests with three nodes do not have.

mod redis_cli;
mod redis_py;
mod redis_rs;
