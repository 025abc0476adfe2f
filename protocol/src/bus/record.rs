//! Records: the encryption of everything that follows a handshake, if the cluster has a secret.
//!
//! ```text
//! 0        2
//! | length | payload and tag, encrypted …
//! ```
//! Big-endian; `length` counts what follows it. A record is a transport message of the Noise protocol: each has the
//! next number, so none can be left out, repeated or moved. Records and frames are independent: a frame may begin and
//! end anywhere in a record.

use std::fmt;

use snow::TransportState;

/// Bytes before a record's payload.
const HEAD_LEN: usize = 2;
/// Bytes after a record's payload.
const TAG_LEN: usize = 16;
/// The longest record, so that one always fits into a reader's buffer of 64 KiB.
pub const RECORD_LEN_MAX: usize = 64 * 1024;
/// The longest payload of a record.
pub const PAYLOAD_LEN_MAX: usize = RECORD_LEN_MAX - HEAD_LEN - TAG_LEN;
/// Both sides derive a new key from the present one after this many records. A key that leaks does not decrypt earlier
/// records.
const RECORDS_PER_REKEY: u64 = 1 << 16;

/// A record cannot be decrypted, and neither can anything after it on the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record between nodes is damaged or forged")]
pub struct BadRecord;

/// Encrypts what one side of a connection sends, and decrypts what it receives.
pub struct RecordCipher {
    noise: TransportState,
}

impl fmt::Debug for RecordCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Records")
    }
}

impl RecordCipher {
    pub(super) fn new(noise: TransportState) -> Self {
        Self { noise }
    }

    /// Encrypts up to [`PAYLOAD_LEN_MAX`] bytes as one record in `out`, and returns the record's length.
    ///
    /// # Errors
    /// `payload` is longer than `PAYLOAD_LEN_MAX`, or `out` is shorter than [`RECORD_LEN_MAX`].
    pub fn seal(&mut self, payload: &[u8], out: &mut [u8]) -> Result<usize, BadRecord> {
        let (head, sealed) = out.split_first_chunk_mut::<HEAD_LEN>().ok_or(BadRecord)?;
        let len = self.noise.write_message(payload, sealed).map_err(|_| BadRecord)?;
        *head = u16::try_from(len).map_err(|_| BadRecord)?.to_be_bytes();
        if self.noise.sending_nonce().is_multiple_of(RECORDS_PER_REKEY) {
            self.noise.rekey_outgoing();
        }
        Ok(HEAD_LEN + len)
    }

    /// Decrypts a whole record, as [`first_complete_record`] returns it, into `out`, and returns the payload's length.
    /// Fastest if `out` is as long as the record.
    ///
    /// # Errors
    /// `record` is not the next record that the other side has sent, or the payload does not fit.
    pub fn open(&mut self, record: &[u8], out: &mut [u8]) -> Result<usize, BadRecord> {
        let sealed = record.get(HEAD_LEN..).ok_or(BadRecord)?;
        let len = self.noise.read_message(sealed, out).map_err(|_| BadRecord)?;
        if self.noise.receiving_nonce().is_multiple_of(RECORDS_PER_REKEY) {
            self.noise.rekey_incoming();
        }
        Ok(len)
    }
}

/// The first record of `bytes`, or `None` if it is not complete yet.
#[must_use]
pub fn first_complete_record(bytes: &[u8]) -> Option<&[u8]> {
    let (head, _) = bytes.split_first_chunk::<HEAD_LEN>()?;
    bytes.get(..HEAD_LEN + usize::from(u16::from_be_bytes(*head)))
}

/// Returns the length of the decrypted payload of `record`, which must be complete.
#[must_use]
pub fn payload_len(record: &[u8]) -> usize {
    record.len().saturating_sub(HEAD_LEN + TAG_LEN)
}
