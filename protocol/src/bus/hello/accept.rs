//! The handshake's accepting side.

use snow::{HandshakeState, TransportState};

use super::{
    AnswerBody, HELLO_LEN_MAX, HelloBody, HelloError, LocalCredentials, MAGIC, PSK_POSITION, Peer, Refusal,
    check_same_cluster, cipher_if_secret, encode_handshake_frame, kind, padding, start_noise_handshake,
};
use crate::bus::{codec, frame::Frame, record::RecordCipher, secret::ClusterKey};

/// The accepting side, while it waits for the dialer's hello.
#[derive(Debug)]
pub struct Accepter {
    local: LocalCredentials,
    second_key: Option<ClusterKey>,
    noise: HandshakeState,
}

/// The accepting side after the dialer has proven that it knows the cluster's key. The caller decides whether that node
/// may connect (a dead member may not), and calls [`PendingAdmission::admit`] or [`PendingAdmission::refuse`].
#[derive(Debug)]
pub struct PendingAdmission {
    peer: Peer,
    local: LocalCredentials,
    noise: TransportState,
}

impl Accepter {
    /// Starts a handshake. Send the returned bytes, then wait for a frame.
    ///
    /// # Errors
    /// The system provides no randomness.
    pub fn start(local: LocalCredentials) -> Result<(Self, Vec<u8>), HelloError> {
        let mut greeting = MAGIC.to_vec();
        greeting.extend_from_slice(&local.versions.0.to_le_bytes());
        greeting.extend_from_slice(&local.versions.1.to_le_bytes());
        let mut noise = start_noise_handshake(&local.key, &greeting, true)?;
        let mut ephemeral = [0; HELLO_LEN_MAX];
        let len = noise.write_message(&[], &mut ephemeral)?;
        greeting.extend_from_slice(&ephemeral[..len]);
        Ok((Self { local, second_key: None, noise }, encode_handshake_frame(kind::GREETING, &greeting)))
    }

    /// Accepts a dialer with this key, too. There are two keys while the cluster's secret is changed.
    #[must_use]
    pub fn with_second_key(self, second_key: Option<ClusterKey>) -> Self {
        Self { second_key, ..self }
    }

    /// Handles the dialer's hello.
    ///
    /// # Errors
    /// One side refuses the other.
    pub fn on_frame(mut self, frame: Frame<'_>) -> Result<PendingAdmission, HelloError> {
        match frame.kind {
            kind::HELLO => {}
            kind::REFUSE => return Err(HelloError::Refused(Refusal::from_unencrypted(frame))),
            _ => return Err(HelloError::Refusing(Refusal::NotRondache)),
        }

        let mut said = [0; HELLO_LEN_MAX];
        let mut read = self.noise.read_message(frame.payload, &mut said);
        if let (Err(_), Some(key)) = (&read, self.second_key) {
            // Retry with the second key. That is safe: the greeting does not depend on the key, and a failed read
            // leaves the Noise state unchanged.
            self.noise.set_psk(PSK_POSITION.into(), key.bytes())?;
            read = self.noise.read_message(frame.payload, &mut said);
            self.local.key = key;
        }
        let len = read.map_err(|_| HelloError::Refusing(Refusal::WrongSecret { mine: self.local.cluster }))?;

        let HelloBody { version, purpose, cluster, from, .. } =
            codec::decode(&said[..len]).map_err(|_| HelloError::Refusing(Refusal::NotRondache))?;
        let peer = Peer { identity: from, cluster, version, purpose };
        Ok(PendingAdmission { peer, local: self.local, noise: self.noise.into_transport_mode()? })
    }
}

impl PendingAdmission {
    /// The node that has dialled.
    #[must_use]
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The key that the dialer knows.
    #[must_use]
    pub fn key(&self) -> &ClusterKey {
        &self.local.key
    }

    /// Checks that both nodes are in the same cluster, if the connection's purpose requires it.
    ///
    /// # Errors
    /// The nodes are not in the same cluster.
    pub fn check_same_cluster(&self) -> Result<(), Refusal> {
        check_same_cluster(self.local.cluster, self.peer.cluster, self.peer.purpose)
    }

    /// Admits the peer. Send the returned bytes. The connection then carries the protocol of its `Purpose`, encrypted
    /// with the returned [`RecordCipher`]. That is `None` if the cluster has no secret.
    ///
    /// # Errors
    /// Encryption failed, which is not expected.
    pub fn admit(mut self) -> Result<(Peer, Vec<u8>, Option<RecordCipher>), HelloError> {
        let body = AnswerBody { cluster: self.local.cluster, from: self.local.identity, padding: padding() };
        let answer = self.seal_answer(&Ok(body))?;
        Ok((self.peer, answer, cipher_if_secret(self.noise, &self.local.key)))
    }

    /// Refuses the peer. Send the returned bytes, then close the connection.
    ///
    /// # Errors
    /// Encryption failed, which is not expected.
    pub fn refuse(mut self, refusal: Refusal) -> Result<Vec<u8>, HelloError> {
        self.seal_answer(&Err(refusal))
    }

    fn seal_answer(&mut self, body: &Result<AnswerBody, Refusal>) -> Result<Vec<u8>, HelloError> {
        let mut sealed = [0; HELLO_LEN_MAX];
        // Encoding `body` cannot fail: it is far shorter than `MESSAGE_LEN_MAX`.
        let len = self.noise.write_message(&codec::encode(body).unwrap_or_default(), &mut sealed)?;
        Ok(encode_handshake_frame(kind::ANSWER, &sealed[..len]))
    }
}
