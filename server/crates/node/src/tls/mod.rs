//! TLS for clients and for the admin port, with rustls.
//!
//! | module | holds |
//! |---|---|
//! | [`certificates`] | reads certificates and keys |
//! | `ciphers` | lists of cipher suites in OpenSSL's notation |
//! | [`current`] | the configuration for new connections, which follows changes of the files |
//! | `verifier` | verifies the certificates of clients |
//!
//! Connections between nodes do not use TLS: see [`bus`](rondache_peers::bus).

pub mod certificates;
mod ciphers;
pub mod current;
mod verifier;
