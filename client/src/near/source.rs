//! The source that the near cache reads from.

use std::{
    future::Future,
    hash::Hasher,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rondache_protocol::{resp::value::Value, slot::SLOTS};
use xxhash_rust::xxh3::Xxh3Default;

use crate::{
    Client, ClientError, Cmd, FromValue,
    conn::{Outcome, Payload},
    topology::Link,
};

/// A value as the node returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fetched {
    pub(super) value: Option<Bytes>,
    /// The remaining TTL of the key. `None` if the key has no TTL or does not exist.
    pub(super) lives_for: Option<Duration>,
}

/// A connection to the owner of a key.
pub(super) trait Route: Send + Sync {
    /// Returns the name of the node, which is the same in its invalidations.
    fn node(&self) -> Arc<str>;
}

/// The nodes, with connections on which they report changes.
pub(super) trait Source: Send + Sync + 'static {
    /// A connection to a node.
    type Route: Route;

    /// Returns the connection to the owner of a key, if it is known.
    fn route(&self, key: &[u8]) -> Option<Self::Route>;

    /// Reads a key over this connection only. Returns `None` if that fails or the node is not the owner.
    fn fetch(&self, route: &Self::Route, key: &Bytes) -> impl Future<Output = Option<Fetched>> + Send;

    /// Reads a key from any node. The value is not kept, because no node may report its changes.
    fn fetch_anywhere(&self, key: &Bytes) -> impl Future<Output = Result<Option<Bytes>, ClientError>> + Send;

    /// Whether the node replies within this time.
    fn ping(&self, route: &Self::Route, within: Duration) -> impl Future<Output = bool> + Send;

    /// Returns the connections to all nodes that own slots, each with a hash of these slots.
    fn routes(&self) -> Vec<(Self::Route, u64)>;
}

impl Route for Arc<Link> {
    fn node(&self) -> Arc<str> {
        self.name()
    }
}

impl Source for Client {
    type Route = Arc<Link>;

    fn route(&self, key: &[u8]) -> Option<Arc<Link>> {
        self.inner.with_topology(|topology| topology.owner(self.inner.database().slot_of(key)).cloned())
    }

    async fn fetch(&self, route: &Arc<Link>, key: &Bytes) -> Option<Fetched> {
        // PTTL comes after GET, because the node tracks the key from the GET on and reports later changes.
        let get = Cmd::new("GET").arg(&key[..]);
        let pttl = Cmd::new("PTTL").arg(&key[..]);
        let until = Instant::now() + self.deadline.min(self.inner.config.attempt_timeout);
        let sent = self.inner.send(route, Payload::Many(&[&get, &pttl]), until).await;
        let Ok(Outcome::Many(replies)) = sent else {
            return None;
        };
        let [value, ttl_ms] = <[Value; 2]>::try_from(replies).ok()?;
        let value = Option::<Bytes>::from_value(value).ok()?;
        let ttl_ms = i64::from_value(ttl_ms).ok()?;
        // -1 means that the key has no TTL. -2 means that there is no key; the node reports when it is created.
        let lives_for = u64::try_from(ttl_ms).ok().map(Duration::from_millis);
        Some(Fetched { value, lives_for })
    }

    async fn fetch_anywhere(&self, key: &Bytes) -> Result<Option<Bytes>, ClientError> {
        self.query(Cmd::new("GET").arg(&key[..])).await
    }

    async fn ping(&self, route: &Arc<Link>, within: Duration) -> bool {
        let ping = Cmd::new("PING");
        matches!(
            self.inner.send(route, Payload::One(&ping), Instant::now() + within).await,
            Ok(Outcome::One(reply)) if reply.as_error().is_none()
        )
    }

    fn routes(&self) -> Vec<(Arc<Link>, u64)> {
        let topology = self.inner.topology();
        let mut digests: Vec<(Arc<Link>, Xxh3Default)> =
            topology.nodes.iter().map(|node| (Arc::clone(node), Xxh3Default::new())).collect();
        let mut last: Option<&Arc<Link>> = None;
        for slot in 0..SLOTS {
            let owner = topology.owner(slot);
            let is_same = owner.map(Arc::as_ptr) == last.map(Arc::as_ptr);
            if is_same {
                continue;
            }
            // Hashing the borders between the slots of different nodes is enough to detect a change.
            for node in [last, owner].into_iter().flatten() {
                if let Some((_, digest)) = digests.iter_mut().find(|(known, _)| Arc::ptr_eq(known, node)) {
                    digest.write_u16(slot);
                }
            }
            last = owner;
        }
        // Nodes without slots report no changes.
        let empty = Xxh3Default::new().digest();
        digests
            .into_iter()
            .map(|(node, digest)| (node, digest.digest()))
            .filter(|(_, digest)| *digest != empty)
            .collect()
    }
}
