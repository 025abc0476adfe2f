//! The key that the nodes of a cluster share, derived from the cluster's secret and its name.

use std::fmt;

/// The shortest secret in bytes. 128 random bits take 22 characters in base64. A shorter text is easier to guess than
/// the ciphers are to break.
pub const SECRET_LEN_MIN: usize = 22;

/// The key that both sides of a handshake must know. Without a secret the key depends on the cluster's name only, and merely
/// keeps clusters of different names apart.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    bytes: [u8; blake3::KEY_LEN],
    is_secret: bool,
}

impl fmt::Debug for ClusterKey {
    /// Never prints the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey")
    }
}

impl ClusterKey {
    /// Derives the key. An empty secret counts as none.
    #[must_use]
    pub fn new(cluster_name: &str, secret: &str) -> Self {
        let mut material = (cluster_name.len() as u64).to_le_bytes().to_vec();
        material.extend_from_slice(cluster_name.as_bytes());
        material.extend_from_slice(secret.as_bytes());
        Self { bytes: blake3::derive_key("rondache v1 bus handshake", &material), is_secret: !secret.is_empty() }
    }

    /// Whether there is a secret. If so, connections are encrypted after the handshake.
    #[must_use]
    pub fn has_secret(&self) -> bool {
        self.is_secret
    }

    /// A key that cannot be computed without both this key and `other`.
    #[must_use]
    pub fn derive_combined_key(&self, other: &[u8; blake3::KEY_LEN]) -> [u8; blake3::KEY_LEN] {
        blake3::derive_key("rondache v1 combined key", [self.bytes, *other].as_flattened())
    }

    pub(crate) fn bytes(&self) -> &[u8; blake3::KEY_LEN] {
        &self.bytes
    }
}
