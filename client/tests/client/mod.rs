//! Tests of the client with real nodes, over real sockets.

mod atomic;
mod calls;
mod commands;
mod embedded;
mod life;
mod streams;
pub(crate) mod support;
