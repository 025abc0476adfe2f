//! The slots that a connection has written to, for WAIT.

use hashbrown::HashMap;
use rondache_protocol::{bus::replicate::SlotPosition, slot::SLOTS};

/// The maximum number of slots whose write positions are stored. Beyond it, only the set of slots is kept.
const POSITIONS_MAX: usize = 1024;

/// The slots that a connection has written to, with the position of the last write in each.
///
/// Bound: `POSITIONS_MAX` positions. Beyond that, only one bit per slot is kept. WAIT then counts the replicas that
/// have all writes of the slots' current owners. So it does not notice if a failover has lost one of the connection's
/// writes.
#[derive(Debug, Default)]
pub struct WrittenSlots {
    positions: HashMap<u16, SlotPosition>,
    /// The set of written slots. Used once there are too many to store a position for each.
    slots: Option<Box<SlotBitmap>>,
    /// Set between a WAIT and the next write: whether all replicas had the writes.
    pub were_confirmed: Option<bool>,
}

const WORD_BITS: usize = u64::BITS as usize;

/// One bit per slot. A bit is set without testing it first, so that no branch has to wait for a memory read.
#[derive(Debug)]
struct SlotBitmap([u64; SLOTS as usize / WORD_BITS]);

impl Default for SlotBitmap {
    fn default() -> Self {
        Self([0; SLOTS as usize / WORD_BITS])
    }
}

impl SlotBitmap {
    #[inline]
    fn insert(&mut self, slot: u16) {
        let slot = usize::from(slot % SLOTS);
        self.0[slot / WORD_BITS] |= 1 << (slot % WORD_BITS);
    }

    fn iter(&self) -> impl Iterator<Item = u16> {
        (0..SLOTS).filter(|slot| self.0[usize::from(*slot) / WORD_BITS] & 1 << (usize::from(*slot) % WORD_BITS) != 0)
    }
}

impl WrittenSlots {
    /// Records a write to a slot, and the slot's new position.
    #[inline]
    pub(crate) fn record_write(&mut self, slot: u16, at: SlotPosition) {
        if self.were_confirmed.is_some() {
            self.forget_reported();
        }
        match &mut self.slots {
            Some(slots) => slots.insert(slot),
            None if self.positions.len() < POSITIONS_MAX => _ = self.positions.insert(slot, at),
            None => self.record_write_at_capacity(slot, at),
        }
    }

    /// Forgets what WAIT has reported. Otherwise one lost write would fail every later WAIT of a pooled connection.
    #[cold]
    fn forget_reported(&mut self) {
        match self.were_confirmed.take() {
            Some(true) => *self = Self::default(),
            // An owner waits for a position with the epoch 0, but does not check whether the write was lost.
            Some(false) => self.positions.values_mut().for_each(|at| at.epoch = 0),
            None => {}
        }
    }

    #[cold]
    fn record_write_at_capacity(&mut self, slot: u16, at: SlotPosition) {
        match self.positions.get_mut(&slot) {
            Some(known) => *known = at,
            None => {
                let slots = self.slots.get_or_insert_default();
                self.positions.drain().for_each(|(slot, _)| slots.insert(slot));
                slots.insert(slot);
            }
        }
    }

    /// Records a write to every slot.
    pub fn record_write_to_all_slots(&mut self) {
        *self = Self::default();
        self.slots.get_or_insert_default().0.fill(u64::MAX);
    }

    /// Returns the written slots, each with the replication position of its last write, if that is known.
    pub fn iter(&self) -> impl Iterator<Item = (u16, Option<SlotPosition>)> {
        let known = self.positions.iter().map(|(slot, at)| (*slot, Some(*at)));
        known.chain(self.slots.iter().flat_map(|slots| slots.iter()).map(|slot| (slot, None)))
    }
}

/// Encodes slots in the format that [`parse`] reads.
pub fn encode_slot_positions(slots: impl Iterator<Item = (u16, Option<SlotPosition>)>) -> String {
    use std::fmt::Write;
    let mut words = WAIT_SLOTS_PREFIX.to_owned();
    for (slot, at) in slots {
        // Writing to a string can't fail.
        let _ = match at {
            Some(SlotPosition { epoch, seq }) => write!(words, "{slot}@{epoch}.{seq},"),
            None => write!(words, "{slot},"),
        };
    }
    words
}

/// Decodes what follows [`WAIT_SLOTS_PREFIX`]. `None` if it has another format.
pub fn parse(words: &[u8]) -> Option<Vec<(u16, Option<SlotPosition>)>> {
    let words = std::str::from_utf8(words).ok()?;
    let entry = |word: &str| {
        let Some((slot, at)) = word.split_once('@') else { return Some((word.parse().ok()?, None)) };
        let (epoch, seq) = at.split_once('.')?;
        Some((slot.parse().ok()?, Some(SlotPosition { epoch: epoch.parse().ok()?, seq: seq.parse().ok()? })))
    };
    words.split(',').filter(|word| !word.is_empty()).map(entry).collect()
}

/// The prefix of the argument that replaces WAIT's timeout in a remote request. The slots whose replicas are counted
/// follow, in the format of [`encode_slot_positions`].
pub const WAIT_SLOTS_PREFIX: &str = "slots:";

#[cfg(test)]
mod tests {
    use super::*;

    const fn position_at(seq: u64) -> SlotPosition {
        SlotPosition { epoch: 1, seq }
    }

    #[test]
    fn the_last_position_of_each_slot_is_remembered() {
        let mut written = WrittenSlots::default();
        [(1, 5), (2, 6), (1, 7)].into_iter().for_each(|(slot, seq)| written.record_write(slot, position_at(seq)));
        let mut all: Vec<_> = written.iter().collect();
        all.sort_unstable_by_key(|(slot, _)| *slot);
        assert_eq!(all, [(1, Some(position_at(7))), (2, Some(position_at(6)))]);
        assert_eq!(parse(&encode_slot_positions(all.iter().copied()).as_bytes()[WAIT_SLOTS_PREFIX.len()..]), Some(all));
    }

    #[test]
    fn positions_are_dropped_if_there_are_too_many_slots() {
        let mut written = WrittenSlots::default();
        (0..POSITIONS_MAX as u16).for_each(|slot| written.record_write(slot, position_at(1)));
        written.record_write(3, position_at(2));
        assert!(written.iter().all(|(_, at)| at.is_some()));
        written.record_write(9_999, position_at(1));
        assert_eq!(written.iter().filter(|(_, at)| at.is_none()).count(), POSITIONS_MAX + 1);
        assert!(written.positions.is_empty());
    }

    #[test]
    fn invalid_lists_of_slots_are_refused() {
        for words in ["x", "1@", "1@2", "1@2.x", "70000", "1,,@"] {
            assert_eq!(parse(words.as_bytes()), None, "{words}");
        }
        assert_eq!(parse(b""), Some(Vec::new()));
    }
}
