//! SCAN, KEYS, RANDOMKEY: commands that visit the whole keyspace.

use rondache_protocol::slot::SLOTS;

use super::{
    SHARDS,
    entry::EntryRef,
    keyspace::{ExpiryRole, Keyspace},
    replicate::ShardSlots,
};

/// The number of buckets that are read before a shard is unlocked. That takes a few µs.
const BUCKETS_PER_CHUNK: usize = 64;

/// A position of [`Keyspace::scan`], which visits shard by shard, and within a shard in hash order.
///
/// As with Redis's cursors, the number 0 starts a scan and marks its end. No position in between is encoded as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ShardCursor {
    shard: usize,
    position: u32,
}

impl ShardCursor {
    fn unpack(number: u64) -> Option<Self> {
        let shard = usize::try_from(number >> 32).ok().filter(|&shard| shard < SHARDS)?;
        Some(Self { shard, position: number as u32 })
    }

    fn pack(self) -> u64 {
        if self.shard < SHARDS { (self.shard as u64) << 32 | u64::from(self.position) } else { 0 }
    }
}

/// A position of [`Keyspace::scan_slots`], which visits slot by slot, and within a slot in hash order. That order is
/// the same on every node.
///
/// As a number it has `MARKER_BIT` set, which distinguishes it from the cursor of a standalone node. It is below 2⁵³,
/// so every client can represent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotCursor {
    /// The slot.
    pub slot: u16,
    /// The position within the slot.
    pub position: u32,
}

impl SlotCursor {
    const MARKER_BIT: u64 = 1 << 46;

    /// Parses a client's cursor. A cursor from before the node joined a cluster means the start: it is better to return
    /// keys twice than to miss any.
    pub fn parse(cursor: &[u8]) -> Self {
        Self::unpack(crate::util::number::parse_u64(cursor).unwrap_or(0))
    }

    /// Decodes a cursor that [`Keyspace::scan_slots`] returned. Any other number means the start.
    pub fn unpack(number: u64) -> Self {
        if number & Self::MARKER_BIT == 0 || number >> 47 != 0 {
            return Self { slot: 0, position: 0 };
        }
        Self { slot: (number >> 32) as u16 & (SLOTS - 1), position: number as u32 }
    }

    fn pack(self) -> u64 {
        if self.slot < SLOTS { Self::MARKER_BIT | u64::from(self.slot) << 32 | u64::from(self.position) } else { 0 }
    }
}

/// The behaviour of a scan at a slot of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnForeignSlot {
    /// Stop. The slot's owner continues.
    Stop,
    /// Skip the slot.
    Skip,
}

/// How much a scan may still visit.
struct ScanBudget {
    entries: usize,
    buckets: usize,
}

impl Keyspace<'_> {
    /// Visits about `count` entries of the selected database, in slots that this node owns. Starts at `cursor` (0: at
    /// the beginning), and returns the cursor for the next call (0: all entries were visited). Skips expired keys, and
    /// deletes them if this node decides on expiry.
    ///
    /// A key that exists from the first call to the last is visited. Keys that are added or removed in between may be
    /// visited. Shards that are not locked yet are locked one at a time, for a few µs.
    pub fn scan(&mut self, cursor: u64, count: usize, mut visit: impl FnMut(EntryRef<'_>)) -> u64 {
        // An invalid cursor counts as the end.
        let Some(mut at) = ShardCursor::unpack(cursor) else { return 0 };
        // Limits the number of buckets, so that one call does not read many sparse tables. With few keys one call
        // visits everything.
        let mut budget = ScanBudget { entries: count, buckets: count.saturating_mul(10).max(2 * SHARDS) };
        let shards = self.shards_of(self.command_context.db);
        at.shard = at.shard.max(shards.start);
        while at.shard < shards.end && budget.entries > 0 && budget.buckets > 0 {
            at = self.scan_chunk(at, ShardSlots::ALL, &mut budget, &mut visit);
        }
        if at.shard < shards.end { at.pack() } else { 0 }
    }

    /// As [`Keyspace::scan`], but slot by slot. `foreign` says whether the scan stops at another node's slot or skips
    /// it. A slot that is not `wanted` is treated in the same way.
    pub fn scan_slots(
        &mut self,
        from: SlotCursor,
        count: usize,
        foreign: OnForeignSlot,
        wanted: impl Fn(u16) -> bool,
        mut visit: impl FnMut(EntryRef<'_>),
    ) -> u64 {
        let db = self.command_context.db;
        let mut at = from;
        let mut is_stopped = false;
        let mut budget = ScanBudget { entries: count, buckets: count.saturating_mul(10).max(2 * SHARDS) };

        while at.slot < SLOTS && budget.entries > 0 && budget.buckets > 0 && !is_stopped {
            let slot = at.slot;
            let shard = usize::from(at.slot) % SHARDS;
            let after = SlotCursor { slot: slot + 1, position: 0 };

            let is_held = self.holds(shard);
            // Hold the lock across the ownership check and the scan. A slot that moved away in between would look
            // empty.
            if !is_held {
                self.hold_shard(shard);
            }

            let locked = self.shard(shard);
            let own = if foreign == OnForeignSlot::Stop { locked.owned_slots() } else { locked.served_slots() };
            if !own.has(slot) || !wanted(slot) {
                match foreign {
                    OnForeignSlot::Stop => is_stopped = true,
                    OnForeignSlot::Skip => at = after,
                }
            } else if locked.db(db).is_none_or(|db| db.slot_key_count(slot) == 0) {
                at = after;
                budget.buckets -= 1;
            } else {
                let from = ShardCursor { shard, position: at.position };
                let next = self.scan_chunk(from, ShardSlots::single(slot), &mut budget, &mut visit);
                at = if next.shard == shard { SlotCursor { slot, position: next.position } } else { after };
            }

            if !is_held {
                self.release();
            }
        }

        at.pack()
    }

    /// Visits every entry of the selected database, except expired ones.
    pub fn for_each_entry(&mut self, mut visit: impl FnMut(EntryRef<'_>)) {
        for shard in self.shards_of(self.command_context.db) {
            self.visit_entries_of_shard(shard, ShardSlots::ALL, usize::MAX, &mut visit);
        }
    }

    /// Visits the entries of the selected database in some slots of one shard, except expired ones. Stops after the
    /// bucket in which it reaches `count` entries.
    pub(super) fn visit_entries_of_shard(
        &mut self,
        shard: usize,
        slots: ShardSlots,
        count: usize,
        mut visit: impl FnMut(EntryRef<'_>),
    ) {
        let mut at = ShardCursor { shard, position: 0 };
        let mut budget = ScanBudget { entries: count, buckets: usize::MAX };
        while at.shard == shard && budget.entries > 0 {
            at = self.scan_chunk(at, slots, &mut budget, &mut visit);
        }
    }

    /// Visits entries of one shard. Limited by the budget, and by a number of buckets so that the lock is held for a
    /// few µs.
    fn scan_chunk(
        &mut self,
        at: ShardCursor,
        slots: ShardSlots,
        budget: &mut ScanBudget,
        visit: &mut impl FnMut(EntryRef<'_>),
    ) -> ShardCursor {
        let mut due: Vec<Box<[u8]>> = Vec::new();
        let is_held = self.holds(at.shard);
        if !is_held {
            self.hold_shard(at.shard);
        }

        let mut next = Some(at.position);
        // Charge one bucket up front, so that empty shards also use up the budget.
        budget.buckets = budget.buckets.saturating_sub(1);
        let served = self.shard(at.shard).served_slots().intersection(slots);
        match self.shard(at.shard).db(self.command_context.db) {
            Some(db) if db.table.len() > 0 && !served.is_empty() => {
                for _ in 0..BUCKETS_PER_CHUNK {
                    let Some(position) = next else { break };
                    next = db.table.scan(position, |entry| {
                        if !served.has_key(db.database, entry.key()) {
                            return;
                        }
                        if self.has_expired(entry) {
                            due.push(entry.key().into());
                        } else {
                            budget.entries = budget.entries.saturating_sub(1);
                            visit(entry);
                        }
                    });
                    budget.buckets = budget.buckets.saturating_sub(1);
                    if budget.entries == 0 || budget.buckets == 0 {
                        break;
                    }
                }
            }
            _ => next = None,
        }

        self.expire_keys(&due);
        if !is_held {
            self.release();
        }

        match next {
            Some(position) => ShardCursor { shard: at.shard, position },
            None => ShardCursor { shard: at.shard + 1, position: 0 },
        }
    }

    /// Deletes expired keys. Their shard must be locked.
    fn expire_keys(&mut self, due: &[Box<[u8]>]) {
        if self.command_context.role == ExpiryRole::Owner {
            for bytes in due {
                let key = self.key(bytes);
                if self.may_expire(&key) {
                    self.locate_for_write(&key);
                }
            }
        }
    }

    /// A random key of the selected database. All keys have nearly the same probability. `None` if there is none.
    pub fn random_key(&mut self, rng: &mut fastrand::Rng) -> Option<Vec<u8>> {
        /// After this many tries the keyspace is scanned instead, because it is nearly empty, or nearly all keys have
        /// expired.
        const RANDOM_PICKS_MAX: usize = 64;

        let shards = self.shards_of(self.command_context.db);
        for _ in 0..RANDOM_PICKS_MAX {
            if let Some(key) = self.random_key_in_shard(rng.usize(shards.clone()), rng.u64(..)) {
                return Some(key);
            }
        }

        let first = rng.usize(shards.clone());
        for shard in (first..shards.end).chain(shards.start..first) {
            let mut found = None;
            let mut at = ShardCursor { shard, position: 0 };
            while at.shard == shard && found.is_none() {
                let mut budget = ScanBudget { entries: 1, buckets: usize::MAX };
                at = self.scan_chunk(at, ShardSlots::ALL, &mut budget, &mut |entry| found = Some(entry.key().to_vec()));
            }
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// `None` if the shard is empty, or the picked key has expired or belongs to another node's slot.
    fn random_key_in_shard(&mut self, shard: usize, random: u64) -> Option<Vec<u8>> {
        let is_held = self.holds(shard);
        if !is_held {
            self.hold_shard(shard);
        }

        let served = self.shard(shard).served_slots();
        let drawn = self.shard(shard).db(self.command_context.db).and_then(|db| {
            let entry = db.table.entry(db.table.random_location(random)?);
            if !served.has_key(db.database, entry.key()) {
                return None;
            }
            Some((entry.key().to_vec(), self.has_expired(entry)))
        });

        let key = match drawn {
            Some((key, true)) => {
                self.expire_keys(&[key.into()]);
                None
            }
            Some((key, false)) => Some(key),
            None => None,
        };

        if !is_held {
            self.release();
        }
        key
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use rondache_protocol::time::UnixTime;

    use super::*;
    use crate::{
        Store,
        keyspace::{CommandContext, Ttl},
        observer::NoObserver,
    };

    fn keyspace(store: &Store) -> Keyspace<'_> {
        Keyspace::new(
            store,
            &NoObserver,
            CommandContext { touch: true, ..CommandContext::background_at(UnixTime::from_ms(1000)) },
        )
    }

    fn put(ks: &mut Keyspace<'_>, name: &str, ttl: Ttl) {
        let key = ks.key(name.as_bytes());
        ks.hold_shard(key.shard());
        ks.put_string(&key, b"v", ttl);
        ks.release();
    }

    fn delete(ks: &mut Keyspace<'_>, name: &str) {
        let key = ks.key(name.as_bytes());
        ks.hold_shard(key.shard());
        ks.remove(&key);
        ks.release();
    }

    /// Gives every second key the same hash tag. That puts enough keys into one shard to make its table grow and
    /// shrink.
    fn key_name(index: u16) -> String {
        if index.is_multiple_of(2) { format!("{{tag}}{index}") } else { format!("key{index}") }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn scan_returns_every_key_that_stays(
            stays in prop::collection::btree_set(0_u16..800, 1..300),
            steps in prop::collection::vec((1_usize..60, prop::collection::vec((any::<bool>(), 800_u16..4000), 0..400)), 1..6),
            seed: u64,
        ) {
            let store = Store::new(seed);
            let mut ks = keyspace(&store);
            stays.iter().for_each(|&index| put(&mut ks, &key_name(index), Ttl::Clear));

            let mut seen = BTreeSet::new();
            let mut cursor = 0;
            let mut steps = steps.iter().cycle();
            loop {
                let (count, changes) = steps.next().unwrap();
                cursor = ks.scan(cursor, *count, |entry| {
                    seen.insert(entry.key().to_vec());
                });
                if cursor == 0 {
                    break;
                }

                for &(comes, index) in changes {
                    if comes { put(&mut ks, &key_name(index), Ttl::Clear) } else { delete(&mut ks, &key_name(index)) }
                }
            }

            for index in stays {
                prop_assert!(seen.contains(key_name(index).as_bytes()), "{} is missing", key_name(index));
            }
        }
    }

    #[test]
    fn without_writes_every_key_is_returned_once() {
        let store = Store::new(7);
        let mut ks = keyspace(&store);
        (0..2000).for_each(|index| put(&mut ks, &key_name(index), Ttl::Clear));

        let mut seen = Vec::new();
        let mut cursor = 0;
        loop {
            cursor = ks.scan(cursor, 10, |entry| seen.push(entry.key().to_vec()));
            if cursor == 0 {
                break;
            }
        }

        assert_eq!(seen.len(), 2000);
        assert_eq!(seen.iter().collect::<BTreeSet<_>>().len(), 2000);
    }

    #[test]
    fn scan_of_few_keys_takes_one_call() {
        let store = Store::new(7);
        let mut ks = keyspace(&store);
        (0..9).for_each(|index| put(&mut ks, &key_name(index), Ttl::Clear));
        let mut seen = 0;
        assert_eq!(ks.scan(0, 10, |_| seen += 1), 0);
        assert_eq!(seen, 9);
    }

    #[test]
    fn scan_skips_and_deletes_expired_keys() {
        let store = Store::new(7);
        let mut ks = keyspace(&store);
        put(&mut ks, "stays", Ttl::At(UnixTime::from_ms(1001)));
        ks.command_context.now = UnixTime::from_ms(10);
        put(&mut ks, "goes", Ttl::At(UnixTime::from_ms(1000)));
        ks.command_context.now = UnixTime::from_ms(1000);
        let mut seen = Vec::new();
        ks.for_each_entry(|entry| seen.push(entry.key().to_vec()));
        assert_eq!((seen, ks.len()), (vec![b"stays".to_vec()], 1));
    }

    #[test]
    fn random_key_is_found_among_few_and_expired_keys() {
        let store = Store::new(7);
        let mut ks = keyspace(&store);
        let mut rng = fastrand::Rng::with_seed(1);
        assert_eq!(ks.random_key(&mut rng), None);
        ks.command_context.now = UnixTime::from_ms(10);
        (0..500).for_each(|index| put(&mut ks, &key_name(index), Ttl::At(UnixTime::from_ms(1000))));
        put(&mut ks, "one", Ttl::Clear);
        ks.command_context.now = UnixTime::from_ms(1000);
        assert_eq!(ks.random_key(&mut rng), Some(b"one".to_vec()));
    }

    #[test]
    fn invalid_cursor_ends_the_scan() {
        let store = Store::new(7);
        let mut ks = keyspace(&store);
        assert_eq!(ks.scan(u64::MAX, 10, |_| ()), 0);
        assert_eq!(ks.scan((SHARDS as u64) << 32, 10, |_| ()), 0);
    }
}
