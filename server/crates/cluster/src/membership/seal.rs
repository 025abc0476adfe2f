//! Datagrams between members: encrypted, and each accepted once.
//!
//! ```text
//! 0       4        20       28
//! | magic | sender | number | payload and tag, encrypted …
//! ```
//! The cipher is XChaCha20-Poly1305. Its nonce of 24 bytes has room for the sender's id and for a number that the
//! sender uses only once. The receiver is named in the payload.
//!
//! **Why not Noise**, as on the connections: a Noise session needs a handshake for each pair of nodes. Gossip must reach
//! a member at the first try, also one whose connections are stuck, because that is what it has to detect. memberlist
//! encrypts its datagrams with a key of the cluster for the same reason.
//!
//! **The key** is random. The node that starts the cluster makes it, and only the members have it, in memory: a joining
//! node receives it over an encrypted connection. So the cluster's secret alone does not decrypt recorded datagrams,
//! and a datagram that opens comes from an admitted node. The key is never written to disk. A node that was cut off
//! still has it; a restarted node joins through a member and receives it again. Only a node that finds no member starts
//! the cluster again, with a new key. If parts of a cluster were started again separately, there are several keys. Each
//! node then encrypts with its first key, decrypts with every key that it knows, and sends the keys that it knows to
//! the other members.
//!
//! **The secret** of the cluster is combined with that key. So a former member, which still has the key, is locked out
//! when the secret is changed.
//!
//! **Replays.** For each sender the receiver keeps the highest sequence number that has arrived, and which of the last
//! `REPLAY_WINDOW_LEN` numbers have arrived, as IPsec and DTLS do. A restarted node begins above all its earlier
//! numbers, so its old datagrams are rejected from then on.

use std::{collections::HashMap, fmt};

use chacha20poly1305::{
    XChaCha20Poly1305, XNonce,
    aead::{Aead, KeyInit},
};
use rondache_protocol::bus::{
    identity::{Identity, NodeId},
    secret::ClusterKey,
};
use serde::{Deserialize, Serialize};

/// The longest datagram. It fits through any network without fragmentation.
pub const DATAGRAM_LEN_MAX: usize = 1400;
/// The bytes that encryption adds to a payload: header and authentication tag.
pub(crate) const SEAL_OVERHEAD_LEN: usize = HEAD_LEN + TAG_LEN;

/// Identifies the format and its version.
const MAGIC: [u8; 4] = *b"RG\x02\x00";
const NONCE_LEN: usize = 24;
const HEAD_LEN: usize = MAGIC.len() + NONCE_LEN;
const TAG_LEN: usize = 16;
/// A node's first sequence number is its generation (Unix time in ms) times this factor. No node sends that many
/// datagrams per millisecond, so a restart never reuses a number.
const SEQUENCE_NUMBERS_PER_MS: u64 = 1 << 20;
/// The size of the replay window: by how many sequence numbers datagrams may be reordered.
const REPLAY_WINDOW_LEN: u64 = 128;
/// The largest number of datagram keys that a node keeps. There are several keys if parts of a cluster have restarted
/// separately, because each part creates its own.
const KEYS_MAX: usize = 128;
/// The largest number of senders with a replay window. Datagrams of further senders are rejected as replays.
const SENDERS_MAX: usize = 1 << 16;

/// The key of a cluster's datagrams.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatagramKey([u8; 32]);

impl fmt::Debug for DatagramKey {
    /// Shows nothing of the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DatagramKey")
    }
}

impl DatagramKey {
    /// The key with these bytes, which must be random.
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// A new key, from the system's randomness.
    ///
    /// # Panics
    /// The system gives no random numbers.
    pub fn random() -> Self {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).expect("the system gives random numbers");
        Self(bytes)
    }

    fn derive_ciphers(&self, secrets: &[ClusterKey]) -> Vec<XChaCha20Poly1305> {
        secrets.iter().map(|secret| XChaCha20Poly1305::new(&secret.derive_combined_key(&self.0).into())).collect()
    }
}

/// Why a datagram is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SealError {
    /// The datagram is too long or too short, or the magic number is missing.
    #[error("it is no gossip of Rondache, or gossip of another version")]
    NotGossip,
    /// The sender does not have the key.
    #[error("it is forged, or gossip of another cluster")]
    Forged,
    /// The datagram is a replay, or is older than the replay window.
    #[error("it has come before")]
    Repeated,
}

/// Encrypts and decrypts the datagrams of one member.
pub struct Sealer {
    /// Each datagram key with its ciphers, one for each of `secrets`. The first cipher of the first key encrypts. All
    /// ciphers decrypt.
    keys: Vec<(DatagramKey, Vec<XChaCha20Poly1305>)>,
    secrets: Vec<ClusterKey>,
    me: NodeId,
    /// The sequence number of the next datagram.
    number: u64,
    received: HashMap<NodeId, ReplayWindow>,
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("me", &self.me).field("number", &self.number).finish_non_exhaustive()
    }
}

impl Sealer {
    /// A sealer for the datagrams of member `me`, in a cluster without a secret.
    pub fn new(key: &DatagramKey, me: Identity) -> Self {
        let secrets = vec![ClusterKey::new("", "")];
        Self {
            keys: vec![(*key, key.derive_ciphers(&secrets))],
            secrets,
            me: me.id,
            number: me.generation.saturating_mul(SEQUENCE_NUMBERS_PER_MS),
            received: HashMap::new(),
        }
    }

    /// Replaces the cluster's secrets. The first one encrypts; all of them decrypt.
    pub fn set_secrets(&mut self, secrets: Vec<ClusterKey>) {
        self.keys.iter_mut().for_each(|(key, ciphers)| *ciphers = key.derive_ciphers(&secrets));
        self.secrets = secrets;
    }

    /// The keys that this node knows, its own first.
    pub fn keys(&self) -> impl Iterator<Item = DatagramKey> {
        self.keys.iter().map(|(key, _)| *key)
    }

    /// Adds a key for decryption and returns whether it is new. At `KEYS_MAX`, drops the oldest decryption-only key.
    pub fn add_decryption_key(&mut self, key: &DatagramKey) -> bool {
        if self.keys().any(|known| known == *key) {
            return false;
        }
        if self.keys.len() >= KEYS_MAX {
            self.keys.remove(1);
        }
        self.keys.push((*key, key.derive_ciphers(&self.secrets)));
        true
    }

    /// Encrypts the payload into a datagram. `None` if all sequence numbers are used up, which takes longer than any
    /// node runs.
    pub fn seal(&mut self, payload: &[u8]) -> Option<Vec<u8>> {
        let number = self.number;
        self.number = number.checked_add(1)?;
        let mut nonce = [0; NONCE_LEN];
        nonce[..16].copy_from_slice(&self.me.0.to_be_bytes());
        nonce[16..].copy_from_slice(&number.to_be_bytes());
        let cipher = self.keys.first()?.1.first()?;
        let sealed = cipher.encrypt(&XNonce::from(nonce), payload).ok()?;
        Some([&MAGIC[..], &nonce, &sealed].concat())
    }

    /// The sender in a datagram's header. It is authentic only if the datagram can be decrypted.
    pub fn claimed_sender(datagram: &[u8]) -> Option<NodeId> {
        Some(NodeId(u128::from_be_bytes(*datagram.strip_prefix(&MAGIC)?.first_chunk()?)))
    }

    /// Decrypts a datagram, and returns its payload.
    ///
    /// # Errors
    /// The datagram does not come from a member, or has arrived before.
    pub fn open(&mut self, datagram: &[u8]) -> Result<Vec<u8>, SealError> {
        let rest = datagram.strip_prefix(&MAGIC).ok_or(SealError::NotGossip)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>().ok_or(SealError::NotGossip)?;
        if datagram.len() > DATAGRAM_LEN_MAX || sealed.len() < TAG_LEN {
            return Err(SealError::NotGossip);
        }

        let number = u64::from_be_bytes(*nonce.last_chunk().ok_or(SealError::NotGossip)?);
        let from = Self::claimed_sender(datagram).ok_or(SealError::NotGossip)?;
        // Check for a replay first, which is cheaper than decryption. Only authentic datagrams advance the window.
        if self.received.get(&from).is_some_and(|received| received.is_seen_or_too_old(number)) {
            return Err(SealError::Repeated);
        }

        let nonce = XNonce::from(*nonce);
        let opened =
            self.keys.iter().flat_map(|(_, ciphers)| ciphers).find_map(|cipher| cipher.decrypt(&nonce, sealed).ok());
        let payload = opened.ok_or(SealError::Forged)?;

        if self.received.len() >= SENDERS_MAX && !self.received.contains_key(&from) {
            return Err(SealError::Repeated);
        }
        self.received.entry(from).or_default().mark_seen(number);
        Ok(payload)
    }
}

/// The replay window of one sender: which of its sequence numbers have arrived.
#[derive(Debug, Default)]
struct ReplayWindow {
    highest: u64,
    /// Bit *n*: whether `highest - n` has arrived.
    window: u128,
}

impl ReplayWindow {
    /// Whether the sequence number has arrived before, or is older than the window.
    fn is_seen_or_too_old(&self, number: u64) -> bool {
        match self.highest.checked_sub(number) {
            Some(age) if age >= REPLAY_WINDOW_LEN => true,
            Some(age) => (self.window >> age) & 1 == 1,
            None => false,
        }
    }

    fn mark_seen(&mut self, number: u64) {
        match number.checked_sub(self.highest) {
            Some(ahead) if ahead > 0 => {
                let shift = u32::try_from(ahead).unwrap_or(u32::MAX);
                self.window = self.window.checked_shl(shift).unwrap_or(0) | 1;
                self.highest = number;
            }
            _ => self.window |= 1_u128 << (self.highest - number).min(REPLAY_WINDOW_LEN - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sealer(key: u8, id: u128, generation: u64) -> Sealer {
        Sealer::new(&DatagramKey::new([key; 32]), Identity { generation, id: NodeId(id) })
    }

    #[test]
    fn only_datagrams_of_members_are_opened_and_each_once() {
        let mut receiver = sealer(1, 9, 5);
        let datagram = sealer(1, 7, 5).seal(b"news").unwrap();
        assert_eq!(datagram.len(), 4 + SEAL_OVERHEAD_LEN);
        assert_eq!(receiver.open(&datagram).as_deref(), Ok(&b"news"[..]));
        assert_eq!(receiver.open(&datagram), Err(SealError::Repeated));
        assert_eq!(
            receiver.open(&sealer(2, 7, 5).seal(b"news").unwrap()),
            Err(SealError::Repeated),
            "before it is opened"
        );
        assert_eq!(receiver.open(&sealer(2, 8, 5).seal(b"news").unwrap()), Err(SealError::Forged));
    }

    #[test]
    fn datagrams_of_every_known_key_are_opened() {
        let mut receiver = sealer(1, 9, 5);
        assert!(receiver.add_decryption_key(&DatagramKey::new([2; 32])));
        assert!(!receiver.add_decryption_key(&DatagramKey::new([2; 32])), "it is known");
        assert!(receiver.open(&sealer(2, 8, 5).seal(b"news").unwrap()).is_ok());
        assert!(sealer(1, 7, 5).open(&receiver.seal(b"news").unwrap()).is_ok(), "it seals with its own key");
        for other in 3..=200 {
            receiver.add_decryption_key(&DatagramKey::new([other; 32]));
        }
        assert_eq!(receiver.keys().count(), KEYS_MAX);
        assert!(receiver.open(&sealer(1, 7, 5).seal(b"news").unwrap()).is_ok(), "its own key stays");
    }

    #[test]
    fn forged_number_does_not_block_genuine_datagrams() {
        let mut receiver = sealer(1, 9, 5);
        let mut sender = sealer(1, 7, 5);
        let mut forged = sender.seal(b"news").unwrap();
        forged[MAGIC.len() + 16] = 0xff;
        assert_eq!(receiver.open(&forged), Err(SealError::Forged));
        assert!(receiver.open(&sender.seal(b"news").unwrap()).is_ok());
    }

    #[test]
    fn datagram_of_an_earlier_run_is_rejected_after_one_of_a_later_run() {
        let mut receiver = sealer(1, 9, 5);
        let mut earlier = sealer(1, 7, 5);
        let mut later = sealer(1, 7, 6);
        assert!(receiver.open(&earlier.seal(b"a").unwrap()).is_ok());
        assert!(receiver.open(&later.seal(b"b").unwrap()).is_ok());
        assert_eq!(receiver.open(&earlier.seal(b"c").unwrap()), Err(SealError::Repeated));
    }

    proptest! {
        #[test]
        #[ignore = ".ci/ignored long"]
        fn reordered_datagrams_are_each_opened_once(
            order in Just((0..100_usize).collect::<Vec<_>>()).prop_shuffle(),
        ) {
            let mut receiver = sealer(1, 9, 5);
            let mut sender = sealer(1, 7, 5);
            let datagrams: Vec<_> = (0..100).map(|_| sender.seal(b"news").unwrap()).collect();
            for at in &order {
                prop_assert!(receiver.open(&datagrams[*at]).is_ok());
            }
            for datagram in &datagrams {
                prop_assert_eq!(receiver.open(datagram), Err(SealError::Repeated));
            }
        }

        #[test]
        fn modified_datagram_is_rejected(payload: Vec<u8>, at: prop::sample::Index, bit in 0..8_u32) {
            let mut datagram = sealer(1, 7, 5).seal(&payload).unwrap();
            let at = at.index(datagram.len());
            datagram[at] ^= 1_u8 << bit;
            prop_assert!(sealer(1, 9, 5).open(&datagram).is_err());
        }

        #[test]
        fn arbitrary_bytes_are_rejected_without_panic(datagram: Vec<u8>) {
            prop_assert!(sealer(1, 9, 5).open(&datagram).is_err());
            prop_assert!(sealer(1, 9, 5).open(&[&MAGIC[..], &datagram].concat()).is_err());
        }
    }
}
