//! Tests of the client over real sockets. They are one program, because Cargo links each test program
//! separately, and runs one after another.

mod client;
mod mock;
mod tables;
#[cfg(feature = "tls")]
mod tls;
