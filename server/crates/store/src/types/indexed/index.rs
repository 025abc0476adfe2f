//! The index of a table, which maps hash fragments (the upper 32 bits) to entry positions, called slots. It has one
//! segment at first, and many once it is large, so that growing never delays a request for long.

/// The index is split into segments at this many members. Rebuilding it takes about 0.1 ms then.
const SPLIT_THRESHOLD: usize = 32 * 1024;

/// The number of segments in a large index. The top byte of a member's hash selects its segment. Each segment grows
/// independently.
const SEGMENT_COUNT: u32 = 256;
const SEGMENT_BITS: u32 = SEGMENT_COUNT.ilog2();

/// Maps the upper 32 bits of a member's hash (its *fragment*) to its position in the entry array (its *slot*).
#[derive(Clone, Debug)]
pub(super) enum HashIndex {
    One(IndexSegment),
    Many(Vec<IndexSegment>),
}

/// The segment of a fragment in a large index, and the fragment's remaining bits.
#[inline]
fn segment_and_remaining_bits(fragment: u32) -> (usize, u32) {
    ((fragment >> (u32::BITS - SEGMENT_BITS)) as usize, fragment << SEGMENT_BITS)
}

impl HashIndex {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self::One(IndexSegment::with_capacity(capacity.min(SPLIT_THRESHOLD)))
    }

    /// Among the entry positions with this hash fragment, returns the one for which `is_sought_entry` returns true.
    #[inline]
    pub(super) fn find(&self, fragment: u32, is_sought_entry: impl FnMut(usize) -> bool) -> Option<usize> {
        match self {
            Self::One(run) => run.find(fragment, is_sought_entry),
            Self::Many(runs) => {
                let (run, fragment) = segment_and_remaining_bits(fragment);
                runs.get(run)?.find(fragment, is_sought_entry)
            }
        }
    }

    #[inline]
    fn segment_mut(&mut self, fragment: u32) -> Option<(&mut IndexSegment, u32)> {
        match self {
            Self::One(run) => Some((run, fragment)),
            Self::Many(runs) => {
                let (run, fragment) = segment_and_remaining_bits(fragment);
                Some((runs.get_mut(run)?, fragment))
            }
        }
    }

    /// Inserts a member, and returns its probe distance.
    pub(super) fn insert(&mut self, fragment: u32, slot: u32) -> usize {
        if let Self::One(run) = self
            && run.len() >= SPLIT_THRESHOLD
        {
            *self = Self::Many(run.split(SEGMENT_COUNT));
        }
        self.segment_mut(fragment).map_or(0, |(run, fragment)| run.insert(fragment, slot))
    }

    pub(super) fn remove(&mut self, fragment: u32, slot: u32) {
        if let Some((run, fragment)) = self.segment_mut(fragment) {
            run.remove(fragment, slot);
        }
    }

    /// Records that the entry with this hash fragment has moved in the entry array.
    pub(super) fn update_slot(&mut self, fragment: u32, from: u32, to: u32) {
        if let Some((run, fragment)) = self.segment_mut(fragment) {
            run.update_slot(fragment, from, to);
        }
    }

    pub(super) fn memory_usage(&self) -> usize {
        match self {
            Self::One(run) => run.memory_usage(),
            Self::Many(runs) => {
                let inside: usize = runs.iter().map(IndexSegment::memory_usage).sum();
                runs.capacity() * size_of::<IndexSegment>() + inside
            }
        }
    }
}

/// The marker of an unused position. No member has this fragment.
const FREE_WORD: u64 = u64::MAX;

/// The maximum load factor in 64ths. Beyond it the index grows.
const LOAD_MAX_64THS: usize = 51;

/// The number of home positions in the smallest index.
const HOME_POSITIONS_MIN: usize = 16;

/// Extra positions reserved after the last home position, so that probing past the end seldom reallocates the array.
const OVERFLOW_ROOM: usize = 16;

/// Maps hash fragments to slots, with open addressing in one sorted array of words.
///
/// A word is (fragment, slot). Its home, the place where probing starts, is proportional to its fragment. All words are
/// in ascending order of fragments, with free places between them. This has three effects. A search reads one
/// contiguous piece of memory. A search ends at the first larger fragment, or at a free place, which counts as the
/// largest of all. Growing is one sequential pass that reads no keys.
#[derive(Clone, Debug)]
pub(super) struct IndexSegment {
    /// The sorted array. Probing starts in one of the first `homes` words. It does not wrap around, so the array is
    /// longer if probing has run past those.
    words: Vec<u64>,
    homes: usize,
    len: usize,
}

#[inline]
fn hash_fragment_of(word: u64) -> u32 {
    (word >> 32) as u32
}

#[inline]
fn pack_word(fragment: u32, slot: u32) -> u64 {
    u64::from(fragment) << 32 | u64::from(slot)
}

fn home_positions_for(len: usize) -> usize {
    (len * 64 / LOAD_MAX_64THS + 1).max(HOME_POSITIONS_MIN)
}

impl IndexSegment {
    fn with_capacity(capacity: usize) -> Self {
        let homes = if capacity == 0 { 0 } else { home_positions_for(capacity) };
        Self { words: vec![FREE_WORD; homes], homes, len: 0 }
    }

    fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn home_position(&self, fragment: u32) -> usize {
        ((u64::from(fragment) * self.homes as u64) >> 32) as usize
    }

    /// Among the entry positions with this hash fragment, returns the one for which `is_sought_entry` returns true.
    #[inline]
    fn find(&self, wanted: u32, mut is_sought_entry: impl FnMut(usize) -> bool) -> Option<usize> {
        for &word in self.words.get(self.home_position(wanted)..)? {
            let found = hash_fragment_of(word);
            if found >= wanted {
                if found > wanted {
                    return None;
                }
                let slot = word as u32 as usize;
                if is_sought_entry(slot) {
                    return Some(slot);
                }
            }
        }
        None
    }

    /// Inserts a member, and returns its probe distance.
    fn insert(&mut self, new: u32, slot: u32) -> usize {
        if (self.len + 1) * 64 > self.homes * LOAD_MAX_64THS {
            self.rebuild(home_positions_for((self.len + 1) * 3 / 2));
        }
        self.len += 1;

        let mut at = self.home_position(new);
        while self.words.get(at).is_some_and(|&word| hash_fragment_of(word) <= new) {
            at += 1;
        }
        let passed = at - self.home_position(new);

        let mut carried = pack_word(new, slot);
        while let Some(place) = self.words.get_mut(at) {
            std::mem::swap(place, &mut carried);
            if carried == FREE_WORD {
                return passed;
            }
            at += 1;
        }
        self.words.push(carried);
        passed
    }

    fn position(&self, wanted: u32, slot: u32) -> Option<usize> {
        let wanted = pack_word(wanted, slot);
        let mut at = self.home_position(hash_fragment_of(wanted));
        loop {
            match *self.words.get(at)? {
                found if found == wanted => return Some(at),
                found if hash_fragment_of(found) > hash_fragment_of(wanted) => return None,
                _ => at += 1,
            }
        }
    }

    fn remove(&mut self, gone: u32, slot: u32) {
        let Some(mut at) = self.position(gone, slot) else {
            return;
        };

        self.len -= 1;
        loop {
            let next = self.words.get(at + 1).copied().unwrap_or(FREE_WORD);
            if next == FREE_WORD || self.home_position(hash_fragment_of(next)) > at {
                self.words[at] = FREE_WORD;
                break;
            }
            self.words[at] = next;
            at += 1;
        }

        if self.homes > HOME_POSITIONS_MIN * 4 && self.len < self.homes / 5 {
            self.rebuild(home_positions_for(self.len * 3 / 2));
        }
    }

    /// Records that the entry with this hash fragment has moved in the entry array.
    fn update_slot(&mut self, fragment: u32, from: u32, to: u32) {
        if let Some(at) = self.position(fragment, from) {
            self.words[at] = pack_word(fragment, to);
        }
    }

    #[cold]
    fn rebuild(&mut self, homes: usize) {
        *self = Self::from_sorted(self.members(), self.len, homes);
    }

    /// Each member's hash fragment and position in the entry array, in ascending order of fragments.
    fn members(&self) -> impl Iterator<Item = (u32, u32)> {
        let words = self.words.iter().filter(|&&word| word != FREE_WORD);
        words.map(|&word| (hash_fragment_of(word), word as u32))
    }

    /// Splits the segment into `ways` segments (a power of two) by the top bits of the fragments. The new segments
    /// store the remaining bits.
    fn split(&self, ways: u32) -> Vec<Self> {
        let bits = ways.ilog2();
        let mut members = self.members().peekable();
        let parts = (0..ways).map(|part| {
            let mut of_part = Vec::new();
            while let Some((fragment, slot)) = members.next_if(|(fragment, _)| fragment >> (u32::BITS - bits) == part) {
                of_part.push((fragment << bits, slot));
            }
            let len = of_part.len();
            Self::from_sorted(of_part.into_iter(), len, home_positions_for(len * 3 / 2))
        });
        parts.collect()
    }

    fn from_sorted(members: impl Iterator<Item = (u32, u32)>, len: usize, homes: usize) -> Self {
        let mut words = Vec::with_capacity(homes + OVERFLOW_ROOM);
        words.resize(homes, FREE_WORD);
        let mut run = Self { words, homes, len };

        let mut next = 0;
        for (fragment, slot) in members {
            let at = next.max(run.home_position(fragment));
            match run.words.get_mut(at) {
                Some(place) => *place = pack_word(fragment, slot),
                None => run.words.push(pack_word(fragment, slot)),
            }
            next = at + 1;
        }
        run
    }

    fn memory_usage(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_survive_the_split_and_their_removal_after_it() {
        let mut index = HashIndex::with_capacity(0);
        let fragment = |slot: u32| slot.wrapping_mul(2_654_435_761).min(u32::MAX - 1);
        let total = 3 * SPLIT_THRESHOLD as u32;
        for slot in 0..total {
            index.insert(fragment(slot), slot);
        }
        assert!(matches!(index, HashIndex::Many(_)));

        let find = |index: &HashIndex, slot: u32| index.find(fragment(slot), |found| found == slot as usize);
        assert!((0..total).all(|slot| find(&index, slot) == Some(slot as usize)));

        for slot in (0..total).filter(|slot| slot % 10 != 0) {
            index.remove(fragment(slot), slot);
        }
        assert!((0..total).all(|slot| find(&index, slot).is_some() == (slot % 10 == 0)));
    }

    #[test]
    fn equal_fragments_are_told_apart() {
        let mut index = HashIndex::with_capacity(4);
        for slot in 0..100 {
            index.insert(7, slot);
        }
        index.remove(7, 50);
        index.update_slot(7, 99, 50);
        assert_eq!(index.find(7, |slot| slot == 50), Some(50));
        assert_eq!(index.find(7, |slot| slot == 99), None);
    }
}
