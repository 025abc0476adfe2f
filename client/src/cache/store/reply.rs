//! The replies of a store.

use bytes::Bytes;

/// The right to load a key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Token {
    Lease(Bytes),
    /// Valkey and Redis have no leases. There every process loads, and stores with SET.
    Unchecked,
}

pub(crate) struct Fetched {
    pub(crate) value: Option<Bytes>,
    /// The rest of the key's TTL, if it is known. Without a value and a token: for how long no token is given.
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) token: Option<Token>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// No node has served the request in time.
    Unreachable,
    /// The value cannot be stored although the node works: its memory is full, or the user lacks a permission.
    Refused,
}
