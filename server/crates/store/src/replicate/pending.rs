//! The effects of the running command, before they are appended to streams.

use rondache_protocol::{
    bus::replicate::{put_word, put_words_count},
    time::UnixTime,
};
use smallvec::SmallVec;

/// The capacity of the argument buffer that is kept between commands.
const RETAINED_CAPACITY_MAX: usize = 64 * 1024;

/// The free space that each effect reserves in the buffer, so that the buffer does not grow once per argument.
const RESERVED_BYTES_PER_EFFECT: usize = 512;

/// One buffered effect. `from..to` is the range of its encoded command in the shared buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingEffect {
    pub(crate) slot: u16,
    pub(crate) db: u8,
    pub(crate) now: UnixTime,
    from: usize,
    to: usize,
}

/// The effects of a command or transaction in order of execution, with encoded arguments.
///
/// Bound: the effects of one command or transaction. Its shards stay locked until the effects are in their streams.
#[derive(Debug, Default)]
pub(crate) struct PendingEffects {
    words: Vec<u8>,
    items: Vec<PendingEffect>,
    /// Whether the running command's handler records its own effects, so that the command itself is not replicated.
    pub(crate) is_explicit: bool,
}

impl PendingEffects {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(crate) fn push<'a>(
        &mut self,
        (slot, db, now): (u16, usize, UnixTime),
        words: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let from = self.words.len();
        self.words.reserve(RESERVED_BYTES_PER_EFFECT);
        put_words_count(&mut self.words, words.len());
        words.for_each(|word| put_word(&mut self.words, word));
        self.items.push(PendingEffect { slot, db: db as u8, now, from, to: self.words.len() });
    }

    /// The memory of the pending effects in bytes.
    pub(crate) fn memory_usage(&self) -> usize {
        self.words.len() + size_of_val(self.items.as_slice())
    }

    /// Sorts the effects by slot, keeping their order within each slot. Returns one `(offset of the first effect,
    /// slot)` pair per slot, in the order in which the slots were first written.
    #[inline]
    pub(crate) fn sort_by_slot(&mut self) -> SmallVec<[(usize, u16); 1]> {
        if let [only] = self.items[..] {
            return [(only.from, only.slot)].into();
        }
        self.items.sort_by_key(|item| item.slot);
        let runs = self.items.chunk_by(|a, b| a.slot == b.slot);
        let mut slots: SmallVec<[(usize, u16); 1]> = runs.map(|run| (run[0].from, run[0].slot)).collect();
        slots.sort_unstable();
        slots
    }

    /// The effects of one slot. Call `sort_by_slot` first.
    #[inline]
    pub(crate) fn of_slot(&self, slot: u16) -> &[PendingEffect] {
        let rest = &self.items[self.items.partition_point(|item| item.slot < slot)..];
        &rest[..rest.partition_point(|item| item.slot == slot)]
    }

    pub(crate) fn items(&self) -> &[PendingEffect] {
        &self.items
    }

    /// The encoded command and arguments of an effect.
    pub(crate) fn encoded_command(&self, item: &PendingEffect) -> &[u8] {
        &self.words[item.from..item.to]
    }

    pub(crate) fn clear(&mut self) {
        self.items.clear();
        self.words.clear();
        if self.words.capacity() > RETAINED_CAPACITY_MAX {
            self.words = Vec::new();
        }
    }
}
