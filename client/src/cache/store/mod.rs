//! Where a cache keeps its encoded values: in the nodes, or for tests in a map.
//!
//! A store gives the *token* for loading a key to one process at a time. The token becomes void when the key is
//! written or deleted, so a value that was loaded before a change is never stored after it.

mod in_memory;
mod remote;
mod reply;
mod tracking;

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;

pub(super) use self::{
    in_memory::InMemory,
    remote::RemoteStore,
    reply::{Failure, Fetched, Token},
    tracking::{InvalidationListener, Listeners, TrackingGuarantee},
};
use crate::ClientError;

pub(super) enum Store {
    Remote(RemoteStore),
    InMemory(InMemory),
}

impl Store {
    /// Returns the current time on the clock by which values expire.
    pub(super) fn now_ms(&self) -> u64 {
        match self {
            Self::Remote(_) => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64,
            Self::InMemory(map) => map.now_ms(),
        }
    }

    /// Reads a key. If it returns [`TrackingGuarantee`], `listeners` will learn of the key's next change.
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

    /// Reads a key, and asks for its token if it is missing or due, or if `renews` is set. Another process's lease is
    /// taken over once it is older than `lease`.
    pub(super) async fn fetch(&self, name: &Bytes, renews: bool, lease: Duration) -> Result<Fetched, Failure> {
        match self {
            Self::Remote(remote) => remote.fetch(name, renews, lease).await,
            Self::InMemory(map) => Ok(map.fetch(name, renews, lease)),
        }
    }

    /// Stores a value. Returns `false` if the token is void.
    pub(super) async fn fill(&self, name: &Bytes, token: &Token, value: Bytes, ttl_ms: u64) -> Result<bool, Failure> {
        match self {
            Self::Remote(remote) => remote.fill(name, token, &value, ttl_ms).await,
            Self::InMemory(map) => Ok(map.fill(name, token, value, ttl_ms)),
        }
    }

    /// Gives a token back, so that the next process need not wait for the end of its lease. If the value
    /// `is_unstorable`, all processes load for themselves for a second, instead of one after another.
    pub(super) async fn release(&self, name: &Bytes, token: &Token, is_unstorable: bool) {
        match self {
            Self::Remote(remote) => remote.release(name, token, is_unstorable).await,
            Self::InMemory(map) => map.release(name, token),
        }
    }

    pub(super) async fn delete(&self, name: &Bytes) -> Result<(), ClientError> {
        match self {
            Self::Remote(remote) => remote.delete(name).await?,
            Self::InMemory(map) => map.delete(name),
        }
        Ok(())
    }
}
