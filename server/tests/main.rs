//! Tests of nodes over real sockets. They are one program, because Cargo links each test program
//! separately, and runs one after another.

mod node;
mod robustness;
