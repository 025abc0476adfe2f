//! The records of a replication stream: effects, copied keys and control messages.

use super::{Reader, ReplicateError, SlotPosition};
use crate::{
    bus::{
        changes::{Change, EpochHistory, HISTORY_EPOCHS_MAX, Kind},
        identity::WriteId,
    },
    resp::request::ArgRange,
    time::UnixTime,
};

/// A larger record is sent in parts of at most this many bytes.
pub const PART_LEN_MAX: usize = 256 * 1024;

mod kind {
    pub(super) const EFFECT: u8 = 1;
    pub(super) const ENTRY: u8 = 2;
    pub(super) const WROTE: u8 = 3;
    pub(super) const FILL_BEGIN: u8 = 4;
    pub(super) const FILL_END: u8 = 5;
    pub(super) const LEAD: u8 = 6;
    pub(super) const DROP: u8 = 8;
    pub(super) const DIGEST: u8 = 9;
    pub(super) const HEARTBEAT: u8 = 10;
    pub(super) const PART: u8 = 11;
    pub(super) const CAUGHT_UP: u8 = 12;
    pub(super) const CHANGES: u8 = 13;
}

/// Flag of an effect: the id of the remote write that caused it follows.
const HAS_WRITE: u8 = 1;
/// Flag of a `KeyRecord`: the key's expiry time is included.
const HAS_DEADLINE: u8 = 1;
/// Flag of a `Record::Part`: it is the last piece of the split record.
const IS_LAST: u8 = 1;

/// A remote write and its reply. Replicas keep both, so that they can answer a retry after a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteWithReply<'a> {
    /// The write's id.
    pub id: WriteId,
    /// The reply in RESP. `None`: it was too large to keep.
    pub reply: Option<&'a [u8]>,
}

/// The metadata of an effect: everything but the command itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EffectHead<'a> {
    /// The slot.
    pub slot: u16,
    /// The owner's epoch, and the slot's number of effects including this one.
    pub at: SlotPosition,
    /// The database.
    pub db: u8,
    /// The owner's time when it executed the command.
    pub now: UnixTime,
    /// The remote write that caused the effect.
    pub write: Option<WriteWithReply<'a>>,
}

/// One deterministic write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effect<'a> {
    /// Slot, position, time and cause.
    pub head: EffectHead<'a>,
    /// The command.
    pub words: EffectWords<'a>,
}

/// A command's name and arguments, each with its length in front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EffectWords<'a> {
    count: u32,
    bytes: &'a [u8],
}

impl<'a> EffectWords<'a> {
    /// Reads words that [`put_words_count`] and [`put_word`] wrote.
    ///
    /// # Errors
    /// `encoded` is too short to hold a count.
    pub fn new(encoded: &'a [u8]) -> Result<Self, ReplicateError> {
        let mut reader = Reader(encoded);
        Ok(Self { count: reader.u32()?, bytes: reader.0 })
    }

    /// The encoded words. The ranges from [`EffectWords::append_word_ranges`] are offsets into this slice.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Appends the range of each word in [`EffectWords::bytes`].
    ///
    /// # Errors
    /// A length is wrong.
    pub fn append_word_ranges(&self, out: &mut Vec<ArgRange>) -> Result<(), ReplicateError> {
        let mut at = 0_usize;
        for _ in 0..self.count {
            let head = self.bytes.get(at..).and_then(|rest| rest.first_chunk::<4>());
            let start = at + 4;
            let end = start + u32::from_le_bytes(*head.ok_or(ReplicateError::CutShort)?) as usize;
            if end > self.bytes.len() {
                return Err(ReplicateError::CutShort);
            }

            let narrow = |offset| u32::try_from(offset).map_err(|_| ReplicateError::CutShort);
            out.push(ArgRange { start: narrow(start)?, end: narrow(end)? });
            at = end;
        }

        if at == self.bytes.len() { Ok(()) } else { Err(ReplicateError::TooLong(kind::EFFECT)) }
    }
}

/// One key with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRecord<'a> {
    /// The slot.
    pub slot: u16,
    /// The owner's epoch.
    pub epoch: u64,
    /// The database.
    pub db: u8,
    /// When the key expires.
    pub deadline: Option<UnixTime>,
    /// The low 24 bits are the key's access time or frequency, for eviction. The next bits are the value's state in the
    /// owner's shield. The two highest bits describe a collection's encoding.
    pub access: u32,
    /// The key.
    pub key: &'a [u8],
    /// The value in the format of DUMP.
    pub payload: &'a [u8],
}

/// The start of a slot's copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotCopyStart<'a> {
    /// The slot.
    pub slot: u16,
    /// The slot's epoch and effect count at the owner.
    pub at: SlotPosition,
    /// The slot's latest epochs at the owner, each with the effect count at which it began.
    pub history: EpochHistory,
    /// The effect count at which an owner last dropped the slot's keys. 0: never.
    pub dropped_at: u64,
    /// Set for a partial copy. `None`: all keys follow, and the receiver drops what it holds of the slot.
    pub rejoin: Option<PartialCopy<'a>>,
}

/// A slot copy that sends only the keys that may differ, to a node that has the slot's other keys already.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialCopy<'a> {
    /// The epoch and effect count that the receiver reported for the slot. It refuses the copy if they have changed
    /// since.
    pub from: SlotPosition,
    /// The keys that may differ, each as its database and the high half of its hash. The receiver drops them, and the
    /// owner then sends the ones that it has.
    pub keys: Vec<(u8, u32)>,
    /// The slot's row of the slot table, encoded.
    pub row: &'a [u8],
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// A write.
    Effect(Effect<'a>),
    /// One key of a slot that is being copied, with its present value.
    Entry(KeyRecord<'a>),
    /// A write's id and reply without its effect, so that the replica can answer a retry after a failover. Sent for a
    /// write that changed nothing. Also sent during a slot copy, for writes whose result arrives as a
    /// [`Record::Entry`].
    Wrote {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
        /// The write.
        write: WriteWithReply<'a>,
    },
    /// The owner starts to copy a slot.
    FillBegin(Box<SlotCopyStart<'a>>),
    /// The slot is copied completely. The replica now holds all that the owner holds.
    FillEnd {
        /// The slot.
        slot: u16,
        /// The slot's epoch and effect count at the owner.
        at: SlotPosition,
    },
    /// The sender has become the slot's owner. A replica with the same data can follow it without a new copy.
    Lead {
        /// The slot.
        slot: u16,
        /// The new owner's epoch.
        epoch: u64,
        /// The epoch and effect count that the sender had before it took over. A replica with other values is out of
        /// sync.
        before: SlotPosition,
    },
    /// Tells the receiver to stop being a replica of the slot.
    Drop {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
    },
    /// A hash of the slot's keys and values at the owner. The replica compares it with its own, to detect divergence.
    Digest {
        /// The slot.
        slot: u16,
        /// The slot's epoch and effect count when the digest was computed.
        at: SlotPosition,
        /// The digest.
        digest: u128,
    },
    /// Sent on an idle stream, to show that the owner is alive.
    Heartbeat {
        /// The owner's time.
        now: UnixTime,
    },
    /// A part of a record that is too large for one frame.
    Part {
        /// Whether this is the last part.
        is_last: bool,
        /// The part's bytes.
        bytes: &'a [u8],
    },
    /// Entries of the owner's change list that the replica may lack: those from before the slot was copied, and
    /// deletions of missing keys. The replica needs them if it takes over and must reconcile with another owner after a
    /// partition.
    Changes {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
        /// The entries, oldest first.
        changes: Vec<Change>,
    },
    /// Sent after a slot's last effect when the owner pauses the slot's commands, as in a handoff. The acknowledgement
    /// of this record shows the owner that the replica has all effects.
    CaughtUp {
        /// The slot.
        slot: u16,
    },
}

/// The records of a frame.
#[derive(Clone, Debug)]
pub struct Records<'a>(Reader<'a>);

impl<'a> Records<'a> {
    /// Reads the records of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(Reader(bytes))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, ReplicateError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let read = self.0.length_prefixed_bytes().and_then(read_record);
        if read.is_err() {
            self.0 = Reader(&[]);
        }
        Some(read)
    }
}

fn read_record(bytes: &[u8]) -> Result<Record<'_>, ReplicateError> {
    let mut reader = Reader(bytes);
    let kind = reader.u8()?;
    let record = match kind {
        kind::EFFECT => Record::Effect(read_effect(&mut reader)?),
        kind::ENTRY => Record::Entry(read_key_record(&mut reader)?),
        kind::WROTE => {
            Record::Wrote { slot: reader.slot()?, epoch: reader.u64()?, write: read_write_with_reply(&mut reader)? }
        }
        kind::FILL_BEGIN => Record::FillBegin(Box::new(read_slot_copy_start(&mut reader)?)),
        kind::FILL_END => Record::FillEnd { slot: reader.slot()?, at: read_position(&mut reader)? },
        kind::LEAD => Record::Lead { slot: reader.slot()?, epoch: reader.u64()?, before: read_position(&mut reader)? },
        kind::DROP => Record::Drop { slot: reader.slot()?, epoch: reader.u64()? },
        kind::DIGEST => {
            Record::Digest { slot: reader.slot()?, at: read_position(&mut reader)?, digest: reader.u128()? }
        }
        kind::HEARTBEAT => Record::Heartbeat { now: UnixTime::from_ms(reader.u64()?) },
        kind::PART => {
            let is_last = reader.u8()? & IS_LAST != 0;
            Record::Part { is_last, bytes: std::mem::take(&mut reader.0) }
        }
        kind::CAUGHT_UP => Record::CaughtUp { slot: reader.slot()? },
        kind::CHANGES => {
            Record::Changes { slot: reader.slot()?, epoch: reader.u64()?, changes: read_changes(&mut reader)? }
        }
        unknown => return Err(ReplicateError::UnknownKind(unknown)),
    };

    if reader.is_empty() { Ok(record) } else { Err(ReplicateError::TooLong(kind)) }
}

fn read_position(reader: &mut Reader<'_>) -> Result<SlotPosition, ReplicateError> {
    Ok(SlotPosition { epoch: reader.u64()?, seq: reader.u64()? })
}

fn read_write_with_reply<'a>(reader: &mut Reader<'a>) -> Result<WriteWithReply<'a>, ReplicateError> {
    let id = WriteId { origin: reader.u64()?, number: reader.u64()? };
    let has_reply = reader.u8()? != 0;
    let reply = reader.length_prefixed_bytes()?;
    Ok(WriteWithReply { id, reply: has_reply.then_some(reply) })
}

fn read_effect<'a>(reader: &mut Reader<'a>) -> Result<Effect<'a>, ReplicateError> {
    let flags = reader.u8()?;
    let slot = reader.slot()?;
    let db = reader.u8()?;
    let at = read_position(reader)?;
    let now = UnixTime::from_ms(reader.u64()?);
    let write = if flags & HAS_WRITE != 0 { Some(read_write_with_reply(reader)?) } else { None };
    let words = EffectWords::new(std::mem::take(&mut reader.0))?;
    Ok(Effect { head: EffectHead { slot, at, db, now, write }, words })
}

fn read_key_record<'a>(reader: &mut Reader<'a>) -> Result<KeyRecord<'a>, ReplicateError> {
    let flags = reader.u8()?;
    let slot = reader.slot()?;
    let db = reader.u8()?;
    let epoch = reader.u64()?;
    let deadline = if flags & HAS_DEADLINE != 0 { Some(UnixTime::from_ms(reader.u64()?)) } else { None };
    let access = reader.u32()?;
    let key = reader.length_prefixed_bytes()?;
    let payload = std::mem::take(&mut reader.0);
    Ok(KeyRecord { slot, epoch, db, deadline, access, key, payload })
}

fn read_slot_copy_start<'a>(reader: &mut Reader<'a>) -> Result<SlotCopyStart<'a>, ReplicateError> {
    let slot = reader.slot()?;
    let at = read_position(reader)?;
    let epochs = reader.u8()?;
    if usize::from(epochs) > HISTORY_EPOCHS_MAX {
        return Err(ReplicateError::Field(kind::FILL_BEGIN));
    }

    let history = EpochHistory((0..epochs).map(|_| read_position(reader)).collect::<Result<_, _>>()?);
    let dropped_at = reader.u64()?;
    if reader.is_empty() {
        return Ok(SlotCopyStart { slot, at, history, dropped_at, rejoin: None });
    }

    let from = read_position(reader)?;
    let row = reader.length_prefixed_bytes()?;
    let mut keys = Vec::new();
    while !reader.is_empty() {
        keys.push((reader.u8()?, reader.u32()?));
    }
    Ok(SlotCopyStart { slot, at, history, dropped_at, rejoin: Some(PartialCopy { from, keys, row }) })
}

fn read_changes(reader: &mut Reader<'_>) -> Result<Vec<Change>, ReplicateError> {
    let mut changes = Vec::new();
    while !reader.is_empty() {
        let hash = reader.u64()?;
        let seq = reader.u64()?;
        let age_ms = reader.u32()?;
        let db = reader.u8()?;
        let number = reader.u8()?;
        let kind =
            [Kind::Absent, Kind::Edit, Kind::Replace, Kind::Flush].into_iter().find(|kind| *kind as u8 == number);
        changes.push(Change { hash, seq, age_ms, db, kind: kind.ok_or(ReplicateError::Field(kind::CHANGES))? });
    }
    Ok(changes)
}

/// Writes a record: its length, its kind, and the fields that `fields` appends.
fn put_record(buf: &mut Vec<u8>, kind: u8, fields: impl FnOnce(&mut Vec<u8>)) {
    let from = buf.len();
    buf.extend_from_slice(&[0, 0, 0, 0, kind]);
    fields(buf);
    let len = (buf.len() - from - 4) as u32;
    buf[from..from + 4].copy_from_slice(&len.to_le_bytes());
}

fn put_position(buf: &mut Vec<u8>, at: SlotPosition) {
    buf.extend_from_slice(&at.epoch.to_le_bytes());
    buf.extend_from_slice(&at.seq.to_le_bytes());
}

fn put_bytes(buf: &mut Vec<u8>, bytes: &[u8]) {
    buf.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    buf.extend_from_slice(bytes);
}

fn put_write_with_reply(buf: &mut Vec<u8>, write: &WriteWithReply<'_>) {
    buf.extend_from_slice(&write.id.origin.to_le_bytes());
    buf.extend_from_slice(&write.id.number.to_le_bytes());
    buf.push(u8::from(write.reply.is_some()));
    put_bytes(buf, write.reply.unwrap_or_default());
}

/// Starts encoding a command for [`put_effect`]. Follow it with `count` calls of [`put_word`], for the name and
/// arguments.
pub fn put_words_count(words: &mut Vec<u8>, count: usize) {
    words.extend_from_slice(&(count as u32).to_le_bytes());
}

/// Appends one word.
#[inline]
pub fn put_word(words: &mut Vec<u8>, word: &[u8]) {
    put_bytes(words, word);
}

/// Appends an effect whose words are already encoded.
#[inline]
pub fn put_effect(buf: &mut Vec<u8>, head: &EffectHead<'_>, words: &[u8]) {
    put_record(buf, kind::EFFECT, |buf| {
        let mut fixed = [0_u8; 28];
        fixed[0] = if head.write.is_some() { HAS_WRITE } else { 0 };
        fixed[1..3].copy_from_slice(&head.slot.to_le_bytes());
        fixed[3] = head.db;
        fixed[4..12].copy_from_slice(&head.at.epoch.to_le_bytes());
        fixed[12..20].copy_from_slice(&head.at.seq.to_le_bytes());
        fixed[20..28].copy_from_slice(&head.now.to_le_bytes());
        buf.extend_from_slice(&fixed);

        if let Some(write) = &head.write {
            put_write_with_reply(buf, write);
        }
        buf.extend_from_slice(words);
    });
}

/// Appends an effect.
pub fn put_effect_words(buf: &mut Vec<u8>, head: &EffectHead<'_>, words: &[&[u8]]) {
    let mut encoded = Vec::new();
    put_words_count(&mut encoded, words.len());
    words.iter().for_each(|word| put_word(&mut encoded, word));
    put_effect(buf, head, &encoded);
}

/// Appends a key with its value.
pub fn put_key_record(buf: &mut Vec<u8>, entry: &KeyRecord<'_>) {
    put_record(buf, kind::ENTRY, |buf| {
        buf.push(if entry.deadline.is_some() { HAS_DEADLINE } else { 0 });
        buf.extend_from_slice(&entry.slot.to_le_bytes());
        buf.push(entry.db);
        buf.extend_from_slice(&entry.epoch.to_le_bytes());
        if let Some(deadline) = entry.deadline {
            buf.extend_from_slice(&deadline.to_le_bytes());
        }
        buf.extend_from_slice(&entry.access.to_le_bytes());
        put_bytes(buf, entry.key);
        buf.extend_from_slice(entry.payload);
    });
}

/// Appends a remote write's id and reply without its effect, so that the replica can reply to a retry.
pub fn put_write_reply(buf: &mut Vec<u8>, slot: u16, epoch: u64, write: &WriteWithReply<'_>) {
    put_record(buf, kind::WROTE, |buf| {
        buf.extend_from_slice(&slot.to_le_bytes());
        buf.extend_from_slice(&epoch.to_le_bytes());
        put_write_with_reply(buf, write);
    });
}

/// Appends the start of a slot's copy.
pub fn put_slot_copy_start(buf: &mut Vec<u8>, fill: &SlotCopyStart<'_>) {
    put_record(buf, kind::FILL_BEGIN, |buf| {
        buf.extend_from_slice(&fill.slot.to_le_bytes());
        put_position(buf, fill.at);
        buf.push(fill.history.0.len() as u8);
        fill.history.0.iter().for_each(|start| put_position(buf, *start));
        buf.extend_from_slice(&fill.dropped_at.to_le_bytes());

        if let Some(PartialCopy { from, keys, row }) = &fill.rejoin {
            put_position(buf, *from);
            put_bytes(buf, row);
            for (db, hash) in keys {
                buf.push(*db);
                buf.extend_from_slice(&hash.to_le_bytes());
            }
        }
    });
}

/// Appends the end of a slot's copy.
pub fn put_slot_copy_end(buf: &mut Vec<u8>, slot: u16, at: SlotPosition) {
    put_record(buf, kind::FILL_END, |buf| {
        buf.extend_from_slice(&slot.to_le_bytes());
        put_position(buf, at);
    });
}

/// Appends the start of a new owner's epoch.
pub fn put_epoch_start(buf: &mut Vec<u8>, slot: u16, epoch: u64, before: SlotPosition) {
    put_record(buf, kind::LEAD, |buf| {
        buf.extend_from_slice(&slot.to_le_bytes());
        buf.extend_from_slice(&epoch.to_le_bytes());
        put_position(buf, before);
    });
}

/// Appends a record that makes the receiver stop being a replica of the slot.
pub fn put_drop_replica(buf: &mut Vec<u8>, slot: u16, epoch: u64) {
    put_record(buf, kind::DROP, |buf| {
        buf.extend_from_slice(&slot.to_le_bytes());
        buf.extend_from_slice(&epoch.to_le_bytes());
    });
}

/// Appends a digest.
pub fn put_digest(buf: &mut Vec<u8>, slot: u16, at: SlotPosition, digest: u128) {
    put_record(buf, kind::DIGEST, |buf| {
        buf.extend_from_slice(&slot.to_le_bytes());
        put_position(buf, at);
        buf.extend_from_slice(&digest.to_le_bytes());
    });
}

/// Appends a heartbeat.
pub fn put_heartbeat(buf: &mut Vec<u8>, now: UnixTime) {
    put_record(buf, kind::HEARTBEAT, |buf| buf.extend_from_slice(&now.to_le_bytes()));
}

/// Appends one piece of a split record. Joined, the pieces form the whole record, including its length and kind.
pub fn put_part(buf: &mut Vec<u8>, bytes: &[u8], is_last: bool) {
    put_record(buf, kind::PART, |buf| {
        buf.push(if is_last { IS_LAST } else { 0 });
        buf.extend_from_slice(bytes);
    });
}

/// Appends a `Record::CaughtUp`. Its acknowledgement means that the replica has applied all of the slot's effects.
pub fn put_caught_up(buf: &mut Vec<u8>, slot: u16) {
    put_record(buf, kind::CAUGHT_UP, |buf| buf.extend_from_slice(&slot.to_le_bytes()));
}

/// Appends a `Record::Changes` with those `changes` that make a key's older value on another node stale. Appends
/// nothing if there are none.
pub fn put_changes(buf: &mut Vec<u8>, slot: u16, epoch: u64, changes: &[Change]) {
    let mut outdating = changes.iter().filter(|change| change.kind.outdates_earlier_value()).peekable();
    if outdating.peek().is_none() {
        return;
    }

    put_record(buf, kind::CHANGES, |buf| {
        buf.extend_from_slice(&slot.to_le_bytes());
        buf.extend_from_slice(&epoch.to_le_bytes());
        for change in outdating {
            buf.extend_from_slice(&change.hash.to_le_bytes());
            buf.extend_from_slice(&change.seq.to_le_bytes());
            buf.extend_from_slice(&change.age_ms.to_le_bytes());
            buf.extend_from_slice(&[change.db, change.kind as u8]);
        }
    });
}
