//! Tests of nodes over real sockets. They are one binary, because Cargo links each test binary
//! separately, and runs one after another.

mod node;
mod robustness;
