//! The arguments and replies of a store.

use bytes::Bytes;

/// A lease token: the right to load a key and store its value.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Token {
    Lease(Bytes),
    /// No real lease, because Valkey and Redis have none. Every process loads, and stores with SET.
    Unchecked,
    /// The same, but the first value stays.
    IfMissing,
}

pub(crate) struct Fetched {
    pub(crate) value: Option<Bytes>,
    /// The key's remaining TTL, if known. If `value` and `token` are both `None`, this is instead how long the node
    /// will refuse leases for the key.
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

/// Why a lease is given up without a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    Unused,
    /// The other processes then load at once, and do not fail one after the other.
    Failed,
    /// The node then grants no lease for one second, so other callers load the value instead of waiting.
    Unstorable,
}

/// The keys that an invalidation deletes.
#[derive(Clone)]
pub(crate) enum Target {
    Key(Bytes),
    /// All keys with the prefix of a table.
    Prefix(String),
}
