//! Acknowledgements from a replica to the owner.

use super::{Reader, ReplicateError, SlotPosition};

mod kind {
    pub(super) const APPLIED: u8 = 1;
    pub(super) const REFUSED: u8 = 2;
    pub(super) const SHED: u8 = 3;
}

/// The value of `share` in [`Ack::Shed`] that means 100 %. So shares are in billionths.
pub const EVICTION_SHARE_ALL: u32 = 1_000_000_000;

/// Why a replica refused a record and dropped its data of the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Refusal {
    /// An effect is missing before this one.
    Gap = 1,
    /// The record has an older epoch, or one whose beginning the replica has not seen.
    Epoch = 2,
    /// The node is not a replica of the slot.
    NoReplica = 3,
    /// An effect failed, or the digests differ: the replica's data differs from the owner's.
    Diverged = 4,
}

impl Refusal {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Gap, Self::Epoch, Self::NoReplica, Self::Diverged].into_iter().find(|refusal| *refusal as u8 == byte)
    }
}

/// One acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// All frames up to this position are applied.
    Applied {
        /// The number of the last applied frame in the replication stream.
        position: u64,
    },
    /// The replica refused a record, and dropped its data of the slot.
    Refused {
        /// The slot.
        slot: u16,
        /// The position of the frame that held the record.
        position: u64,
        /// The epoch and effect count that the replica had reached in the slot.
        at: SlotPosition,
        /// The reason.
        reason: Refusal,
    },
    /// The replica is short of memory, and asks the owner to evict.
    Shed {
        /// The share of the replicated keys to evict, in parts of [`EVICTION_SHARE_ALL`].
        share: u32,
        /// Whether the replica has no room for further writes. It repeats the request while this holds.
        is_full: bool,
        /// Whether the replica needs time to free memory by compression, so that the owner should pause copying slots
        /// to it.
        is_behind: bool,
    },
}

/// Appends an acknowledgement.
pub fn put_ack(buf: &mut Vec<u8>, ack: &Ack) {
    match ack {
        Ack::Applied { position } => {
            buf.push(kind::APPLIED);
            buf.extend_from_slice(&position.to_le_bytes());
        }
        Ack::Refused { slot, position, at, reason } => {
            buf.push(kind::REFUSED);
            buf.extend_from_slice(&slot.to_le_bytes());
            buf.extend_from_slice(&position.to_le_bytes());
            buf.extend_from_slice(&at.epoch.to_le_bytes());
            buf.extend_from_slice(&at.seq.to_le_bytes());
            buf.push(*reason as u8);
        }
        Ack::Shed { share, is_full, is_behind } => {
            buf.push(kind::SHED);
            buf.extend_from_slice(&share.to_le_bytes());
            buf.extend([*is_full, *is_behind].map(u8::from));
        }
    }
}

/// The acknowledgements in a frame.
#[derive(Clone, Debug)]
pub struct Acks<'a>(Reader<'a>);

impl<'a> Acks<'a> {
    /// Reads the acknowledgements of `frame`.
    #[must_use]
    pub const fn new(frame: &'a [u8]) -> Self {
        Self(Reader(frame))
    }

    fn read(&mut self) -> Result<Ack, ReplicateError> {
        let reader = &mut self.0;
        Ok(match reader.u8()? {
            kind::APPLIED => Ack::Applied { position: reader.u64()? },
            kind::REFUSED => Ack::Refused {
                slot: reader.slot()?,
                position: reader.u64()?,
                at: SlotPosition { epoch: reader.u64()?, seq: reader.u64()? },
                reason: Refusal::from_byte(reader.u8()?).ok_or(ReplicateError::Field(kind::REFUSED))?,
            },
            kind::SHED => Ack::Shed { share: reader.u32()?, is_full: reader.u8()? != 0, is_behind: reader.u8()? != 0 },
            unknown => return Err(ReplicateError::UnknownKind(unknown)),
        })
    }
}

impl Iterator for Acks<'_> {
    type Item = Result<Ack, ReplicateError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let read = self.read();
        if read.is_err() {
            self.0 = Reader(&[]);
        }
        Some(read)
    }
}
