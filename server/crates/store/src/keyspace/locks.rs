//! Locks and releases shards.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::*;
use crate::BUSY_CHECK_INTERVAL;

/// How long a command that already holds shards waits for the next one. Then it releases all of them and starts again,
/// because a script may hold the missing shard and wait for one of these.
const NEXT_SHARD_LOCK_TIMEOUT: Duration = Duration::from_millis(2);

#[derive(Default)]
enum HeldShards<'s> {
    #[default]
    None,
    One(usize, ShardGuard<'s>),
    /// Several locked shards, sorted by index.
    Many(Vec<(usize, ShardGuard<'s>)>),
}

/// The index of a shard's guard. Not inlined, so that the search does not lengthen the code of commands on one key.
#[inline(never)]
fn guard_index(guards: &[(usize, ShardGuard<'_>)], shard: usize) -> usize {
    guards
        .binary_search_by_key(&shard, |(held, _)| *held)
        .expect("a command touches only keys that its table entry names")
}

/// The locks of a keyspace.
#[derive(Default)]
pub(super) struct Locks<'s> {
    held: HeldShards<'s>,
    /// A reusable buffer for the next [`HeldShards::Many`].
    buffer: Vec<(usize, ShardGuard<'s>)>,
    /// Values that are expensive to free. They are freed after the locks are released.
    pub(super) garbage: Vec<EntryBox>,
}

/// The shards to lock.
#[derive(Debug)]
pub enum ShardsToLock<'a> {
    /// Exactly this shard.
    One(usize),
    /// Exactly these shards. They need not be sorted or distinct.
    Many(&'a mut Vec<usize>),
    /// All shards.
    All,
}

/// Locking failed because a script has held one of the shards for too long. The caller now holds no shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Busy;

/// How long to wait for a shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LockWait {
    Unlimited,
    UntilBusy,
}

impl<'s> Keyspace<'s> {
    /// Locks shards for a client's command, and releases all others.
    ///
    /// # Errors
    /// A script has held one of the shards for too long. No shard is locked then.
    #[inline(always)]
    pub fn lock(&mut self, shards: ShardsToLock<'_>) -> Result<(), Busy> {
        match shards {
            ShardsToLock::One(shard) => self.lock_one(shard, LockWait::UntilBusy),
            ShardsToLock::Many(shards) => self.lock_many(shards, LockWait::UntilBusy),
            ShardsToLock::All if self.holds_all() => Ok(()),
            ShardsToLock::All => self.lock_many(&mut (0..SHARDS).collect(), LockWait::UntilBusy),
        }
    }

    /// Waits without a timeout to lock `shard`, and releases all others. Does nothing if only `shard` is held already.
    #[inline]
    pub fn hold_shard(&mut self, shard: usize) {
        let _ = self.lock_one(shard, LockWait::Unlimited);
    }

    /// Locks exactly the given shards, however long that takes. They need not be sorted or distinct.
    pub fn hold_shards(&mut self, shards: &mut Vec<usize>) {
        let _ = self.lock_many(shards, LockWait::Unlimited);
    }

    #[inline]
    fn lock_one(&mut self, shard: usize, patience: LockWait) -> Result<(), Busy> {
        if !matches!(self.locks.held, HeldShards::One(held, _) if held == shard) {
            self.release();
            let guard = match self.store.try_lock(shard) {
                Some(guard) => guard,
                None => self.wait_for_shard(shard, patience)?,
            };
            self.locks.held = HeldShards::One(shard, guard);
        }
        Ok(())
    }

    #[cold]
    fn wait_for_shard(&self, shard: usize, patience: LockWait) -> Result<ShardGuard<'s>, Busy> {
        if patience == LockWait::Unlimited {
            return Ok(self.store.lock(shard));
        }
        loop {
            match self.store.lock_for(shard, BUSY_CHECK_INTERVAL) {
                Some(guard) => return Ok(guard),
                None if self.store.is_script_overdue() => return Err(Busy),
                None => _ = self.store.long_shard_waits.fetch_add(1, Relaxed),
            }
        }
    }

    /// Locks exactly one shard if it is free. Returns `false` if it is not, and then no shard is locked.
    pub(crate) fn try_hold_shard(&mut self, shard: usize) -> bool {
        self.release();
        self.locks.held = self.store.try_lock(shard).map_or(HeldShards::None, |guard| HeldShards::One(shard, guard));
        self.holds(shard)
    }

    /// Releases all shards, then waits up to `patience` to lock this one. Returns whether it is locked.
    pub fn try_hold_shard_for(&mut self, shard: usize, patience: Duration) -> bool {
        self.release();
        self.locks.held =
            self.store.lock_for(shard, patience).map_or(HeldShards::None, |guard| HeldShards::One(shard, guard));
        self.holds(shard)
    }

    fn lock_many(&mut self, shards: &mut Vec<usize>, patience: LockWait) -> Result<(), Busy> {
        shards.sort_unstable();
        shards.dedup();
        if let [one] = shards[..] {
            return self.lock_one(one, patience);
        }

        self.release();
        let mut guards = std::mem::take(&mut self.locks.buffer);
        while let Some(&shard) = shards.get(guards.len()) {
            match self.store.try_lock(shard).or_else(|| self.store.lock_for(shard, NEXT_SHARD_LOCK_TIMEOUT)) {
                Some(guard) => guards.push((shard, guard)),
                None => {
                    guards.clear();
                    drop(self.wait_for_shard(shard, patience)?);
                }
            }
        }

        self.locks.held = HeldShards::Many(guards);
        Ok(())
    }

    /// Locks every shard.
    pub(crate) fn hold_all(&mut self) {
        if !self.holds_all() {
            self.hold_shards(&mut (0..SHARDS).collect());
        }
    }

    /// Whether every shard is held.
    pub fn holds_all(&self) -> bool {
        matches!(&self.locks.held, HeldShards::Many(guards) if guards.len() == SHARDS)
    }

    /// Locks one more shard. Returns `false` if it is still locked by another thread at the deadline.
    pub fn try_hold_extra_shard(&mut self, shard: usize, deadline: Instant) -> bool {
        if self.holds(shard) {
            return true;
        }
        let Some(guard) = self.store.lock_until(shard, deadline) else { return false };

        let mut guards = match std::mem::replace(&mut self.locks.held, HeldShards::None) {
            HeldShards::None => Vec::new(),
            HeldShards::One(held, guard) => vec![(held, guard)],
            HeldShards::Many(guards) => guards,
        };
        let at = guards.partition_point(|(held, _)| *held < shard);
        guards.insert(at, (shard, guard));
        self.locks.held = HeldShards::Many(guards);
        true
    }

    /// Appends the pending effects to their streams, releases all shards, and then frees large values.
    #[inline]
    pub fn release(&mut self) {
        // Send the effects that belong to no command (evictions and expiries) while their shards are still locked.
        self.flush_effects(None);
        match std::mem::replace(&mut self.locks.held, HeldShards::None) {
            HeldShards::None => {}
            HeldShards::One(_, guard) => drop(guard),
            HeldShards::Many(mut guards) => {
                guards.clear();
                self.locks.buffer = guards;
            }
        }

        if !self.locks.garbage.is_empty() {
            self.locks.garbage.clear();
        }
    }

    /// Whether the shard is locked by this keyspace.
    pub fn holds(&self, shard: usize) -> bool {
        match &self.locks.held {
            HeldShards::None => false,
            HeldShards::One(held, _) => *held == shard,
            HeldShards::Many(guards) => guards.binary_search_by_key(&shard, |(held, _)| *held).is_ok(),
        }
    }

    /// Calls `visit` with every shard in turn. Shards that are not locked yet are locked one at a time, so this never
    /// blocks the whole node. Inside a transaction all shards are already locked, and the result is atomic.
    pub(crate) fn for_each_shard(&mut self, visit: impl FnMut(usize, &mut Shard)) {
        self.for_each_shard_of_db(None, visit);
    }

    /// Calls `visit` with each shard that may hold keys of `db` (`None`: every shard), and locks it for the call.
    pub(crate) fn for_each_shard_of_db(&mut self, db: Option<usize>, mut visit: impl FnMut(usize, &mut Shard)) {
        for shard in db.map_or(0..SHARDS, |db| self.shards_of(db)) {
            self.with_shard(shard, |guarded| visit(shard, guarded));
        }
    }

    /// Calls `visit` with every slot that this node owns, and its shard.
    pub fn for_each_served_slot(&mut self, mut visit: impl FnMut(&Shard, u16)) {
        self.for_each_shard(|index, shard| {
            let slots = shard.served_slots();
            slots.indexes().for_each(|at| visit(shard, (at * SHARDS + index) as u16));
        });
    }

    /// Calls `visit` with one shard. Locks it during the call if it is not locked yet.
    pub fn with_shard<R>(&mut self, shard: usize, visit: impl FnOnce(&mut Shard) -> R) -> R {
        if self.holds(shard) {
            let guard = self.guard_mut(shard);
            let result = visit(guard);
            guard.publish_table_hint();
            return result;
        }
        assert!(
            matches!(self.locks.held, HeldShards::None),
            "a shard is locked while others are held: locks would cross"
        );
        visit(&mut self.store.lock(shard))
    }

    #[inline]
    pub(crate) fn shard(&self, shard: usize) -> &Shard {
        match &self.locks.held {
            HeldShards::One(held, guard) if *held == shard => guard,
            HeldShards::Many(guards) => &guards[guard_index(guards, shard)].1,
            _ => unreachable!("a command touched a key that its table entry does not name"),
        }
    }

    /// A shard that the command has locked.
    #[inline]
    pub fn shard_mut(&mut self, shard: usize) -> &mut Shard {
        self.guard_mut(shard)
    }

    #[inline]
    pub(crate) fn guard_mut(&mut self, shard: usize) -> &mut ShardGuard<'s> {
        match &mut self.locks.held {
            HeldShards::One(held, guard) if *held == shard => guard,
            HeldShards::Many(guards) => {
                let at = guard_index(guards, shard);
                &mut guards[at].1
            }
            _ => unreachable!("a command touched a key that its table entry does not name"),
        }
    }

    #[inline]
    pub(crate) fn db(&self, key: &Key<'_>) -> Option<&Db> {
        self.shard(key.shard()).db(self.command_context.db)
    }

    #[inline]
    pub(crate) fn db_mut(&mut self, key: &Key<'_>) -> &mut Db {
        let db = self.command_context.db;
        self.shard_mut(key.shard()).db_mut(db)
    }
}
