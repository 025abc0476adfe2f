//! Where a cache keeps its encoded values: in the nodes, or for tests in a map.
//!
//! A store gives the *token* for loading a key to one process at a time. The token becomes void when the key is
//! written or deleted, so a value that was loaded before a change is never stored after it.

mod in_memory;
mod leases;
mod remote;
mod reply;
mod tracking;

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use rondache_protocol::time::UnixTime;

pub(super) use self::{
    in_memory::InMemory,
    remote::RemoteStore,
    reply::{Failure, Fetched, Release, Target, Token},
    tracking::{InvalidationListener, Listeners, TrackingGuarantee},
};
use crate::ClientError;

pub(super) enum Store {
    Remote(RemoteStore),
    InMemory(InMemory),
}

impl Store {
    /// Returns the current time on the clock by which values expire.
    pub(super) fn now(&self) -> UnixTime {
        match self {
            Self::Remote(_) => {
                UnixTime::from_duration(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
            }
            Self::InMemory(map) => map.now(),
        }
    }

    /// Reads a key. If the result has a [`TrackingGuarantee`], `listeners` will be notified of the key's next change.
    pub(super) async fn get(
        &self,
        name: &Bytes,
        listeners: Option<&Arc<Listeners>>,
    ) -> Result<(Option<Bytes>, Option<TrackingGuarantee>), Failure> {
        match self {
            Self::Remote(remote) => remote.get(name, listeners).await,
            Self::InMemory(map) => Ok((map.get(name), None)),
        }
    }

    /// Reads a key. Also asks for the key's lease if the key is missing or near expiry, or if `renews` is set. Takes
    /// over a lease that another process has held for longer than the duration `lease`.
    pub(super) async fn fetch(&self, name: &Bytes, renews: bool, lease: Duration) -> Result<Fetched, Failure> {
        match self {
            Self::Remote(remote) => remote.fetch(name, renews, lease).await,
            Self::InMemory(map) => Ok(map.fetch(name, renews, lease)),
        }
    }

    /// Stores a value. Returns `false` if the lease is no longer valid, for example because the key has changed.
    /// After [`Failure::Unreachable`] the store ends the lease itself. After a refusal the caller has to release it.
    pub(super) async fn fill(&self, name: &Bytes, token: &Token, value: Bytes, ttl_ms: u64) -> Result<bool, Failure> {
        match self {
            Self::Remote(remote) => remote.fill(name, token, &value, ttl_ms).await,
            Self::InMemory(map) => Ok(map.fill(name, token, value, ttl_ms)),
        }
    }

    /// Gives up a lease, so that another process can load at once.
    pub(super) async fn release(&self, name: &Bytes, token: &Token, why: Release) {
        match self {
            Self::Remote(remote) => remote.release(name, token, why).await,
            Self::InMemory(map) => map.release(name, token),
        }
    }

    /// Raises a key's TTL. A failure only lets the key expire earlier.
    pub(super) async fn extend(&self, name: &Bytes, ttl_ms: u64) {
        match self {
            Self::Remote(remote) => remote.extend(name, ttl_ms).await,
            Self::InMemory(map) => map.extend(name, ttl_ms),
        }
    }

    pub(super) async fn delete(&self, target: &Target) -> Result<(), ClientError> {
        match (self, target) {
            (Self::Remote(remote), Target::Key(name)) => remote.delete(name).await?,
            // Boxed to keep the future of a key's deletion small.
            (Self::Remote(remote), Target::Prefix(prefix)) => Box::pin(remote.delete_prefix(prefix)).await?,
            (Self::InMemory(map), Target::Key(name)) => map.delete(name),
            (Self::InMemory(map), Target::Prefix(prefix)) => map.delete_prefix(prefix),
        }
        Ok(())
    }
}
