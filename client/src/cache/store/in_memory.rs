//! An in-memory store for unit tests, which needs no nodes.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;
use tokio::time::Instant;

use super::reply::{Fetched, Token};

pub(crate) struct InMemory {
    began: Instant,
    keys: Mutex<HashMap<Bytes, KeyState>>,
}

#[derive(Default)]
struct KeyState {
    value: Option<Bytes>,
    until: UnixTime,
    /// The lease tokens issued since the last write, each with its time of issue.
    leases: Vec<(Token, Instant)>,
}

impl InMemory {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), keys: Mutex::default() }
    }

    /// A simulated Unix time, which begins at zero and follows tokio's clock. No other process sees it.
    pub(super) fn now(&self) -> UnixTime {
        UnixTime::from_duration(self.began.elapsed())
    }

    pub(super) fn get(&self, name: &Bytes) -> Option<Bytes> {
        self.keys.lock().get(name).filter(|key| self.now() < key.until)?.value.clone()
    }

    pub(super) fn fetch(&self, name: &Bytes, renews: bool, lease: Duration) -> Fetched {
        let mut keys = self.keys.lock();
        let key = keys.entry(name.clone()).or_default();
        let value = key.value.clone().filter(|_| self.now() < key.until);
        let is_free = key.leases.last().is_none_or(|(_, given)| given.elapsed() >= lease);
        let token =
            (is_free && (renews || value.is_none())).then(|| Token::Lease(fastrand::u64(..).to_string().into()));
        key.leases.extend(token.clone().map(|token| (token, Instant::now())));
        Fetched { value, ttl_ms: None, token }
    }

    pub(super) fn fill(&self, name: &Bytes, token: &Token, value: Bytes, ttl_ms: u64) -> bool {
        let mut keys = self.keys.lock();
        let key = keys.get_mut(name).filter(|key| key.leases.iter().any(|(given, _)| given == token));
        key.map(|key| *key = KeyState { value: Some(value), until: self.now() + ttl_ms, leases: Vec::new() }).is_some()
    }

    pub(super) fn release(&self, name: &Bytes, token: &Token) {
        if let Some(key) = self.keys.lock().get_mut(name) {
            key.leases.retain(|(given, _)| given != token);
        }
    }

    pub(super) fn extend(&self, name: &Bytes, ttl_ms: u64) {
        self.keys.lock().get_mut(name).into_iter().for_each(|key| key.until = key.until.max(self.now() + ttl_ms));
    }

    pub(super) fn delete(&self, name: &Bytes) {
        self.keys.lock().remove(name);
    }

    pub(super) fn delete_prefix(&self, prefix: &str) {
        self.keys.lock().retain(|name, _| !name.starts_with(prefix.as_bytes()));
    }
}
