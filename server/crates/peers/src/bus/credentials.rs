//! This node's identity and secret for handshakes.
//!
//! While the cluster's secret is changed, a node has two. It dials with the first one, and accepts both. A connection
//! ends when the node no longer has the secret of its handshake.

use std::{
    fmt,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rondache_cluster::membership::GossipSettings;
use rondache_protocol::{
    bus::{
        hello::{LocalCredentials, NAME_LEN_MAX, Refusal, VERSIONS},
        identity::{ClusterId, Identity},
        secret::ClusterKey,
    },
    slot::WholeDatabases,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{paths::ConnectOutcomeQueue, traffic::SentBytesCounters};

/// The most that `suspicion-timeout` adds to a timeout. It limits how long a stranger can keep a handshake open.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(30);

/// Checks whether the current settings allow a peer at this IP address.
pub type AddressCheck = Arc<dyn Fn(IpAddr) -> Result<(), Refusal> + Send + Sync>;

/// This node's credentials for every handshake. Shared by all threads that open connections.
pub struct Credentials {
    identity: Identity,
    keys: watch::Sender<ClusterKeyring>,
    admits: AddressCheck,
    /// The cluster's id and fixed parameters. Set once, when the node has joined or started a cluster.
    facts: OnceLock<ClusterFacts>,
    /// The cluster version (0 if unknown), and the range of versions that this binary supports.
    versions: watch::Sender<(u16, (u16, u16))>,
    /// What [`Credentials::extend_timeout`] adds.
    extra_time: Duration,
    /// The results of the attempts to connect with these credentials.
    pub(crate) paths: ConnectOutcomeQueue,
    /// The bytes that the connections with these credentials have sent.
    pub(crate) traffic: SentBytesCounters,
}

/// The keys derived from the node's secrets, starting with the key used for dialing. Each has a token that is cancelled
/// when the key is removed.
#[derive(Debug)]
pub(crate) struct ClusterKeyring(Vec<(ClusterKey, CancellationToken)>);

impl ClusterKeyring {
    /// Returns all keys: one, or two while the secret is being rotated.
    pub(crate) fn all(&self) -> Vec<ClusterKey> {
        self.0.iter().map(|(key, _)| key.clone()).collect()
    }

    fn revocation_token(&self, key: &ClusterKey) -> Option<&CancellationToken> {
        self.0.iter().find(|(known, _)| known == key).map(|(_, token)| token)
    }

    /// Replaces the keys, and ends the connections that use a removed one. Returns whether the keys have changed.
    fn replace(&mut self, keys: &[ClusterKey]) -> bool {
        let has_changed = self.all() != keys;
        self.0.iter().filter(|(key, _)| !keys.contains(key)).for_each(|(_, token)| token.cancel());
        self.0 =
            keys.iter().map(|key| (key.clone(), self.revocation_token(key).cloned().unwrap_or_default())).collect();
        has_changed
    }
}

/// Values that the node which started the cluster chose, and that every member must know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClusterFacts {
    /// The cluster.
    pub id: ClusterId,
    /// The seed of the keys' hash. It is the same on all nodes, so that a SCAN cursor has the same meaning everywhere.
    pub hash_seed: u64,
    /// The databases that live in one slot each.
    pub whole_databases: WholeDatabases,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Credentials {
    /// The credentials of a node that is not in a cluster yet. A name that is too long is truncated.
    pub fn new(identity: Identity, cluster_name: &str, secret: &str, admits: AddressCheck) -> Self {
        let key = ClusterKey::new(truncate_name(cluster_name), secret);
        let keys = watch::Sender::new(ClusterKeyring(vec![(key, CancellationToken::new())]));
        Self {
            identity,
            keys,
            admits,
            facts: OnceLock::new(),
            versions: watch::Sender::new((0, VERSIONS)),
            extra_time: Duration::ZERO,
            paths: ConnectOutcomeQueue::default(),
            traffic: SentBytesCounters::default(),
        }
    }

    /// Sets the node's `suspicion-timeout`, for [`Credentials::extend_timeout`].
    pub(crate) fn with_suspicion_timeout(self, suspicion: Duration) -> Self {
        Self { extra_time: suspicion.saturating_sub(GossipSettings::default().suspicion).min(EXTRA_TIME_MAX), ..self }
    }

    /// Extends the timeout of a handshake with a member by the amount that `suspicion-timeout` is above its default,
    /// because a member whose handshakes time out is declared dead. The timeouts of TCP stay, so that a broken network
    /// is noticed early.
    pub fn extend_timeout(&self, by_default: Duration) -> Duration {
        by_default + self.extra_time
    }

    /// Replaces the secrets, and ends the connections that use a removed one. An empty `second` counts as none.
    pub fn set_secrets(&self, cluster_name: &str, first: &str, second: &str) {
        let secrets = std::iter::once(first).chain((!second.is_empty()).then_some(second));
        let new: Vec<ClusterKey> = secrets.map(|secret| ClusterKey::new(truncate_name(cluster_name), secret)).collect();
        self.keys.send_if_modified(|keys| keys.replace(&new));
    }

    /// Sets the versions that future handshakes announce.
    pub fn set_versions(&self, of_cluster: u16, of_program: (u16, u16)) {
        self.versions.send_replace((of_cluster, of_program));
    }

    /// The cluster version, if it is known.
    pub(crate) fn version(&self) -> Option<u16> {
        Some(self.versions.borrow().0).filter(|version| *version > 0)
    }

    /// Checks that a binary which supports the cluster versions `of_program` may join. If this node does not know the
    /// cluster version yet, waits for the catalog. No wait is needed if every possible version gives the same result:
    /// this node supports only one, or the other binary supports all that this node does.
    ///
    /// # Errors
    /// The binary does not support the cluster version. The text includes the remedy.
    pub(crate) async fn check_version(&self, of_program: (u16, u16)) -> Result<(), String> {
        let mut versions = self.versions.subscribe();
        let known = versions
            .wait_for(|(version, (min, max))| {
                *version > 0 || min == max || of_program.0 <= *min && *max <= of_program.1
            })
            .await;
        let (version, (min, _)) = *known.map_err(|closed| closed.to_string())?;
        crate::version::check_compatible(version.max(min), of_program)
    }

    /// Subscribes to changes of the keys that are derived from the cluster's secrets.
    pub(crate) fn subscribe_to_keyring(&self) -> watch::Receiver<ClusterKeyring> {
        self.keys.subscribe()
    }

    /// A token for a connection with this key. It is cancelled when the key is removed.
    ///
    /// # Errors
    /// The key was removed during the handshake.
    pub(super) fn revocation_token(&self, key: &ClusterKey) -> Result<CancellationToken, Refusal> {
        // Give each connection a child token, so that threads do not contend for the parent token's lock.
        let token = self.keys.borrow().revocation_token(key).map(CancellationToken::child_token);
        token.ok_or(Refusal::WrongSecret { mine: self.facts().map(|facts| facts.id) })
    }

    /// Returns the key of the other cluster secret, if the node has two because the secret is being rotated.
    pub(super) fn key_other_than(&self, key: &ClusterKey) -> Option<ClusterKey> {
        self.keys.borrow().all().into_iter().find(|other| other != key)
    }

    /// The node and its generation.
    pub(crate) fn identity(&self) -> Identity {
        self.identity
    }

    /// Whether this node may communicate with a node at that address. To be checked before anything is sent there, and
    /// for everything that arrives from there.
    ///
    /// # Errors
    /// The address is not allowed. The refusal names the setting that it would need.
    pub(crate) fn check_peer_allowed(&self, addr: IpAddr) -> Result<(), Refusal> {
        (self.admits)(addr)
    }

    /// The cluster that the node is in, if any.
    pub fn facts(&self) -> Option<ClusterFacts> {
        self.facts.get().copied()
    }

    /// Sets the node's cluster. Returns `false`, and changes nothing, if it was already set.
    pub(crate) fn set_cluster_once(&self, facts: ClusterFacts) -> bool {
        self.facts.set(facts).is_ok()
    }

    /// The node's credentials in a handshake.
    pub(crate) fn handshake_params(&self) -> LocalCredentials {
        let (version, (min, max)) = *self.versions.borrow();
        LocalCredentials {
            identity: self.identity,
            cluster: self.facts().map(|facts| facts.id),
            versions: (min.max(version), max),
            key: self.keys.borrow().0[0].0.clone(),
        }
    }
}

/// `name`, truncated to the length that other nodes accept.
pub(crate) fn truncate_name(name: &str) -> &str {
    let mut end = name.len().min(NAME_LEN_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    &name[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_name_is_truncated_between_characters() {
        assert_eq!(truncate_name(&"é".repeat(40)), "é".repeat(32));
        assert_eq!(truncate_name(&format!("a{}", "é".repeat(40))), format!("a{}", "é".repeat(31)));
        assert_eq!(truncate_name("shop"), "shop");
    }
}
