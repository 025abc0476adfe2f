//! The handshake's dialling side.

use snow::TransportState;

use super::{
    AnswerBody, HELLO_LEN_MAX, HelloBody, HelloError, LocalCredentials, MAGIC, Peer, Purpose, Refusal,
    check_same_cluster, cipher_if_secret, encode_handshake_frame, kind, padding, start_noise_handshake,
};
use crate::bus::{codec, frame::Frame, identity::Identity, record::RecordCipher};

const MAGIC_AND_VERSIONS_LEN: usize = MAGIC.len() + 4;

/// The dialling side, while it waits for the accepter's greeting.
#[derive(Debug)]
pub struct Dialer {
    local: LocalCredentials,
    purpose: Purpose,
    expected: Option<Identity>,
}

/// The dialling side after it has proven that it knows the key, while it waits for the answer.
#[derive(Debug)]
pub struct DialerAwaitingAnswer {
    dialer: Dialer,
    version: u16,
    noise: TransportState,
}

impl Dialer {
    /// Waits for a greeting. If `expected` is given, any other node at the other end is refused.
    #[must_use]
    pub fn new(local: LocalCredentials, purpose: Purpose, expected: Option<Identity>) -> Self {
        Self { local, purpose, expected }
    }

    /// Handles the greeting. Send the returned bytes, then wait for a frame.
    ///
    /// # Errors
    /// One side refuses the other.
    pub fn on_frame(self, frame: Frame<'_>) -> Result<(DialerAwaitingAnswer, Vec<u8>), HelloError> {
        match frame.kind {
            kind::GREETING => {}
            kind::REFUSE => return Err(HelloError::Refused(Refusal::from_unencrypted(frame))),
            _ => return Err(HelloError::Refusing(Refusal::NotRondache)),
        }

        let not_rondache = HelloError::Refusing(Refusal::NotRondache);
        let Some((opening, ephemeral)) = frame.payload.split_first_chunk::<MAGIC_AND_VERSIONS_LEN>() else {
            return Err(not_rondache);
        };
        let Some([min0, min1, max0, max1]) = opening.strip_prefix(&MAGIC) else { return Err(not_rondache) };
        let theirs = (u16::from_le_bytes([*min0, *min1]), u16::from_le_bytes([*max0, *max1]));
        let version = self.common_version(theirs).map_err(HelloError::Refusing)?;

        let mut noise = start_noise_handshake(&self.local.key, opening, false)?;
        let mut said = [0; HELLO_LEN_MAX];
        noise.read_message(ephemeral, &mut said).map_err(|_| not_rondache)?;

        let purpose = self.purpose;
        let cluster = self.local.cluster;
        let from = self.local.identity;
        let body = codec::encode(&HelloBody { version, purpose, cluster, from, padding: padding() });
        // Encoding `body` cannot have failed: it is far shorter than `MESSAGE_LEN_MAX`.
        let len = noise.write_message(&body.unwrap_or_default(), &mut said)?;
        Ok((
            DialerAwaitingAnswer { dialer: self, version, noise: noise.into_transport_mode()? },
            encode_handshake_frame(kind::HELLO, &said[..len]),
        ))
    }

    /// The highest version that both sides support.
    fn common_version(&self, (their_min, their_max): (u16, u16)) -> Result<u16, Refusal> {
        let (min, max) = self.local.versions;
        let version = max.min(their_max);
        if version < min.max(their_min) {
            Err(Refusal::NoCommonVersion { dialer: (min, max), accepter: (their_min, their_max) })
        } else {
            Ok(version)
        }
    }
}

impl DialerAwaitingAnswer {
    /// Handles the accepter's answer. The connection then carries the protocol of its `Purpose`, encrypted with the
    /// returned [`RecordCipher`]. That is `None` if the cluster has no secret.
    ///
    /// # Errors
    /// One side refuses the other.
    pub fn on_frame(mut self, frame: Frame<'_>) -> Result<(Peer, Option<RecordCipher>), HelloError> {
        match frame.kind {
            kind::ANSWER => {}
            kind::REFUSE => return Err(HelloError::Refused(Refusal::from_unencrypted(frame))),
            _ => return Err(HelloError::Refusing(Refusal::NotRondache)),
        }

        let Dialer { local, purpose, expected } = self.dialer;
        let mut said = [0; HELLO_LEN_MAX];
        let read = self.noise.read_message(frame.payload, &mut said);
        let len = read.map_err(|_| HelloError::Refusing(Refusal::WrongSecret { mine: local.cluster }))?;
        let answer: Result<AnswerBody, Refusal> = codec::decode(&said[..len]).unwrap_or(Err(Refusal::Unclear));
        let AnswerBody { cluster, from, .. } = answer.map_err(HelloError::Refused)?;

        let check = || {
            if from == local.identity {
                return Err(Refusal::Itself);
            }
            if expected.is_some_and(|expected| expected != from) {
                return Err(Refusal::OtherIdentity { found: from });
            }
            check_same_cluster(local.cluster, cluster, purpose)
        };
        check().map_err(HelloError::Refusing)?;

        let peer = Peer { identity: from, cluster, version: self.version, purpose };
        Ok((peer, cipher_if_secret(self.noise, &local.key)))
    }
}
