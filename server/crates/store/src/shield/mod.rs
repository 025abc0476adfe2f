//! The shield: protects the origin from cache stampedes, for applications that only know GET and SET.
//!
//! Applications read a key, and if it is missing they load the value from the origin and SET it. Under a rule
//! ([`rules`]) one client loads at a time, and the others wait or get the value that is about to expire:
//!
//! | the key is | the first GET | the others |
//! |---|---|---|
//! | fresh | the value | the value |
//! | due: in the last `EARLY` of its TTL | nil, and the lease: this client loads | the value |
//! | stale: up to `STALE` beyond its TTL | as due | as due |
//! | missing | nil, and the lease | wait for the SET, up to `WAIT`, then nil |
//! | in doubt: its load may have begun before a change, or within `LAG` after it | as due, once all such loads have had their `LEASE` | as due |
//!
//! A key exists for every command until it is removed, also while it is due or stale. Only the nil that gives a lease
//! hides a value, and never just after another reply has shown the key.
//!
//! [`load`] is the state of one key, with all decisions. `records` has the states of a shard's keys, [`tally`] the
//! leases and counters of a rule. `keyspace::shielded` connects them with the keys, and `keyspace::invalidation`
//! deletes the keys of a prefix.
//!
//! EXISTS never hides a due key, and delays its lease instead. Otherwise a client that deletes only what exists would
//! leave the stale value in the cache.

pub mod load;
pub(crate) mod prefixes;
pub(crate) mod records;
#[cfg(test)]
mod simulation;

pub use rondache_common::shield::{rules, symptoms, tally};
