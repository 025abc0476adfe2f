//! RESP over sockets: encoding requests, skipping replies, and a small blocking client for housekeeping.

pub mod client;
pub mod encode;
pub(crate) mod poller;
pub mod relay;
pub mod skipper;
pub(crate) mod stream;

pub use client::Client;
pub use rondache_protocol::resp::value::Value;
pub use skipper::{Reply, ReplySkipper};

/// Waits for one whole reply.
pub(crate) fn read_value(stream: &mut impl std::io::BufRead) -> std::io::Result<Value> {
    rondache_protocol::resp::client::ReplyReader::default().read(stream)
}
