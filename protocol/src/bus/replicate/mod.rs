//! The replication stream: what the owner of slots sends to a replica, and the acknowledgements.
//!
//! ```text
//! frame  = position u64 | record …                  positions count a stream's frames from 1, without gaps
//! record = len u32 (of what follows) | kind u8 | fields
//! ```
//! All numbers are little endian. A record that is too large for a frame is split into [`Record::Part`]s, one per
//! frame. No length is trusted: decoded values are views into the received bytes.

mod ack;
mod record;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::{
    ack::{Ack, Acks, EVICTION_SHARE_ALL, Refusal, put_ack},
    record::{
        Effect, EffectHead, EffectWords, KeyRecord, PART_LEN_MAX, PartialCopy, Record, Records, SlotCopyStart,
        WriteWithReply, put_caught_up, put_changes, put_digest, put_drop_replica, put_effect, put_effect_words,
        put_epoch_start, put_heartbeat, put_key_record, put_part, put_slot_copy_end, put_slot_copy_start, put_word,
        put_words_count, put_write_reply,
    },
};
use crate::slot::SLOTS;

/// Bytes of a frame before its records.
pub const FRAME_HEAD_LEN: usize = 8;

/// Why a frame cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicateError {
    /// A field or record extends beyond the end.
    #[error("a record is cut short")]
    CutShort,
    /// A kind that this version does not know.
    #[error("unknown kind of record {0}")]
    UnknownKind(u8),
    /// A record is longer than its fields.
    #[error("a record of kind {0} is longer than its fields")]
    TooLong(u8),
    /// The slot does not exist.
    #[error("slot {0} is out of range")]
    Slot(u16),
    /// A field has an impossible value.
    #[error("a field of a record of kind {0} is out of range")]
    Field(u8),
}

/// A position in a slot's sequence of writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotPosition {
    /// The owner's epoch.
    pub epoch: u64,
    /// The slot's number of effects so far.
    pub seq: u64,
}

/// Splits a frame into its sequence number in the stream and its encoded records.
///
/// # Errors
/// The frame is shorter than its 8-byte header.
pub fn split_frame(frame: &[u8]) -> Result<(u64, &[u8]), ReplicateError> {
    let (head, records) = frame.split_first_chunk::<FRAME_HEAD_LEN>().ok_or(ReplicateError::CutShort)?;
    Ok((u64::from_le_bytes(*head), records))
}

/// The bytes of a record that were not read yet.
#[derive(Clone, Copy, Debug)]
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], ReplicateError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(ReplicateError::CutShort)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ReplicateError> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or(ReplicateError::CutShort)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<u8, ReplicateError> {
        Ok(self.array::<1>()?[0])
    }

    fn u16(&mut self) -> Result<u16, ReplicateError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, ReplicateError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, ReplicateError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn u128(&mut self) -> Result<u128, ReplicateError> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    fn slot(&mut self) -> Result<u16, ReplicateError> {
        let slot = self.u16()?;
        if slot < SLOTS { Ok(slot) } else { Err(ReplicateError::Slot(slot)) }
    }

    /// Bytes with their length in front.
    fn length_prefixed_bytes(&mut self) -> Result<&'a [u8], ReplicateError> {
        let len = self.u32()?;
        self.take(len as usize)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
