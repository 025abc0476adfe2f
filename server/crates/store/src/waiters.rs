//! Clients that wait for a key to change.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use hashbrown::Equivalent;

use crate::types::hashing::KeyedMap;

/// Raised when a key that a transaction WATCHes changes. All watched keys of one client share the flag.
#[derive(Clone, Debug, Default)]
pub struct WatchFlag(Arc<AtomicBool>);

impl WatchFlag {
    /// Marks the transaction to be aborted.
    pub fn raise(&self) {
        self.0.store(true, Ordering::Release);
    }

    /// Whether a watched key has changed.
    pub fn is_raised(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Whether the shard holds the last reference to the flag, which means that its client has stopped watching.
    pub fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// A key with its database, for map lookups without a copy.
#[derive(Clone, Copy, Hash)]
pub struct DbKeyRef<'k>(pub usize, pub &'k [u8]);

impl Equivalent<(usize, Box<[u8]>)> for DbKeyRef<'_> {
    fn equivalent(&self, (db, key): &(usize, Box<[u8]>)) -> bool {
        self.0 == *db && *self.1 == **key
    }
}

/// Identifies a blocked command on its node.
pub type Ticket = u64;

/// A client in the queue of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The id of the client's blocked command.
    pub ticket: Ticket,
    /// The client's place in the queue. Lower turns are served first. A client keeps its turn when the key moves to
    /// another node.
    pub turn: u64,
    /// Whether the command consumes what it finds, as BLPOP does and XREAD does not.
    pub takes: bool,
}

/// The clients that are blocked on keys of one shard. They are served in order of arrival.
///
/// Bound: one entry per blocked client and key. `maxclients` limits the clients.
#[derive(Debug, Default)]
pub struct Waiters {
    lines: KeyedMap<(usize, Box<[u8]>), VecDeque<Waiter>>,
}

impl Waiters {
    /// Adds a client to the queue of a key.
    pub fn enqueue(&mut self, db: usize, key: &[u8], waiter: Waiter) {
        let line = self.lines.entry((db, key.into())).or_default();
        if !line.contains(&waiter) {
            line.insert(line.partition_point(|other| other.turn <= waiter.turn), waiter);
        }
    }

    /// Removes a client from the queue of a key.
    pub fn remove_waiter(&mut self, db: usize, key: &[u8], ticket: Ticket) {
        if let Some(line) = self.lines.get_mut(&DbKeyRef(db, key)) {
            line.retain(|other| other.ticket != ticket);
            if line.is_empty() {
                self.lines.remove(&DbKeyRef(db, key));
            }
        }
    }

    /// The clients in the queue of a key, in order.
    pub fn queued_tickets(&self, db: usize, key: &[u8]) -> Vec<Ticket> {
        self.lines
            .get(&DbKeyRef(db, key))
            .map(|line| line.iter().map(|waiter| waiter.ticket).collect())
            .unwrap_or_default()
    }

    /// The number of clients that wait for the key.
    pub fn queue_len(&self, db: usize, key: &[u8]) -> usize {
        self.lines.get(&DbKeyRef(db, key)).map_or(0, |line| line.len())
    }

    /// Whether any client waits for the key.
    pub fn has_waiters(&self, db: usize, key: &[u8]) -> bool {
        self.lines.contains_key(&DbKeyRef(db, key))
    }

    /// Whether any client waits for the key to take something from it.
    pub(crate) fn has_consuming_waiters(&self, db: usize, key: &[u8]) -> bool {
        self.lines.get(&DbKeyRef(db, key)).is_some_and(|line| line.iter().any(|waiter| waiter.takes))
    }

    /// The keys of a database that clients wait for.
    pub(crate) fn awaited_keys(&self, db: usize) -> Vec<Box<[u8]>> {
        self.lines.keys().filter(|(of, _)| *of == db).map(|(_, key)| key.clone()).collect()
    }

    /// The number of keys that clients wait for.
    pub fn len(&self) -> usize {
        self.lines.len()
    }

    /// Whether no client waits.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_keeps_its_order_when_clients_leave() {
        let mut waiters = Waiters::default();
        for (ticket, turn) in [(9, 30), (5, 10), (3, 20), (3, 20)] {
            waiters.enqueue(0, b"k", Waiter { ticket, turn, takes: ticket == 9 });
        }
        waiters.enqueue(1, b"k", Waiter { ticket: 7, turn: 1, takes: false });
        assert!(waiters.has_consuming_waiters(0, b"k") && !waiters.has_consuming_waiters(1, b"k"));
        assert_eq!(waiters.queued_tickets(0, b"k"), [5, 3, 9]);

        waiters.remove_waiter(0, b"k", 3);
        waiters.remove_waiter(0, b"k", 4);
        assert_eq!(waiters.queued_tickets(0, b"k"), [5, 9]);
        assert!(waiters.has_waiters(1, b"k") && !waiters.has_waiters(2, b"k"));

        [5, 9].into_iter().for_each(|ticket| waiters.remove_waiter(0, b"k", ticket));
        waiters.remove_waiter(1, b"k", 7);
        assert!(waiters.is_empty());
    }
}
