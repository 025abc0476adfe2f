//! Tests of the client over real sockets. They are one binary, because Cargo links each test binary
//! separately, and runs one after another.

mod client;
mod mock;
mod tables;
#[cfg(feature = "tls")]
mod tls;
