//! Executes requests on a node: bytes in, replies out. This crate knows no sockets.
//!
//! The [`executor`] parses and checks a request, finds the node that has to run it, and locks its keys. Then it calls one of
//! the [`handlers`]. Both are in one crate, so that the compiler optimises the path of a request as a whole.

pub mod executor;
pub mod handlers;
