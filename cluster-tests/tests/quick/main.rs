//! The tests of this crate that `cargo test` runs. `cargo slow-test` runs the others, against an optimised node.

mod purposes;
mod style;
