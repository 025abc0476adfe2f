//! The subscribers that the other nodes have announced.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use hashbrown::HashMap;
use parking_lot::RwLock;
use rondache_protocol::bus::forward::ForwardError;
use rondache_store::util::glob;

use super::{Count, announced_bytes_max, entry_bytes};
use crate::hub::channels::SubscriptionKind;

/// A table has room for all that this many nodes can announce, however large the cluster is.
pub(super) const FULL_PEERS_MAX: usize = 4;

/// The memory that each node with subscribers adds to a name.
const PEER_BYTES: usize = size_of::<(u16, u32)>();

/// Bound the work that the patterns of other nodes' clients add to a PUBLISH.
const GLOBS_PER_MESSAGE_MAX: usize = 16;
const GLOB_LEN_MAX: usize = 256;

/// The counts of all other nodes. They share one table, so that a PUBLISH needs one lookup.
#[derive(Debug, Default)]
pub struct PeerCounts {
    /// No other lock is taken while this one is held.
    tables: RwLock<[Table; 3]>,
    /// Lets a publisher skip the lock.
    has_any: AtomicBool,
}

/// The counts of one kind.
#[derive(Debug, Default)]
struct Table {
    /// The hash is seeded, but not SipHash: each PUBLISH computes it, and the table's bound limits the harm of
    /// collisions.
    names: HashMap<Box<[u8]>, Entry>,
    /// Bound: [`FULL_PEERS_MAX`] times [`announced_bytes_max`], and one name.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Entry {
    /// Peers' indexes with their counts.
    peers: Vec<(u16, u32)>,
    /// The length of a pattern's text before its first wildcard or escape.
    literal_len: usize,
}

impl PeerCounts {
    /// The subscribers of a channel, and of the patterns that match it.
    #[inline]
    pub fn of_channel(&self, channel: &[u8]) -> usize {
        if !self.has_any.load(Relaxed) {
            return 0;
        }

        let [channels, patterns, _] = &*self.tables.read();
        channels.get(channel) + patterns.sum_of_matching(channel)
    }

    /// The subscribers of a shard channel.
    #[inline]
    pub fn of_shard_channel(&self, channel: &[u8]) -> usize {
        if self.has_any.load(Relaxed) { self.tables.read()[SubscriptionKind::Shard as usize].get(channel) } else { 0 }
    }

    /// Applies the payload of a peer's COUNTS frame.
    ///
    /// # Errors
    /// The payload is malformed. The caller must remove the peer.
    pub fn apply(&self, peer: u16, payload: &[u8]) -> Result<(), ForwardError> {
        let (&is_complete, mut entries) = payload.split_first().ok_or(ForwardError::CutShort)?;

        self.change(|tables| {
            if is_complete != 0 {
                tables.iter_mut().for_each(|table| table.remove_peer(peer));
            }

            while !entries.is_empty() {
                let (count, rest) = Count::decode(entries)?;
                tables[count.kind as usize].set(peer, count);
                entries = rest;
            }
            Ok(())
        })
    }

    /// Drops a peer's counts.
    pub fn remove_peer(&self, peer: u16) {
        self.change(|tables| tables.iter_mut().for_each(|table| table.remove_peer(peer)));
    }

    fn change<R>(&self, change: impl FnOnce(&mut [Table; 3]) -> R) -> R {
        let mut tables = self.tables.write();
        let result = change(&mut tables);
        self.has_any.store(tables.iter().any(|table| table.bytes > 0), Relaxed);
        result
    }
}

impl Table {
    fn get(&self, name: &[u8]) -> usize {
        self.names.get(name).map_or(0, |entry| total(&entry.peers))
    }

    fn sum_of_matching(&self, channel: &[u8]) -> usize {
        let mut globs = 0;
        let mut matches = |pattern: &[u8], literal_len| {
            let (literal, rest) = pattern.split_at(literal_len);
            if channel.is_empty() || !channel.starts_with(literal) {
                return false;
            }
            if rest == b"*" {
                return true;
            }

            globs += 1;
            let is_cheap = globs <= GLOBS_PER_MESSAGE_MAX && pattern.len().max(channel.len()) <= GLOB_LEN_MAX;
            is_cheap && glob::matches(pattern, channel, false)
        };

        let matching = self.names.iter().filter(|(pattern, entry)| matches(pattern, entry.literal_len));
        matching.map(|(_, entry)| total(&entry.peers)).sum()
    }

    fn set(&mut self, peer: u16, Count { kind, subscribers, name }: Count<'_>) {
        let has_room = self.bytes < FULL_PEERS_MAX * announced_bytes_max(kind);
        let mut peers = self.names.remove(name).unwrap_or_default().peers;
        self.bytes -= bytes_of(name, &peers);

        let was_counted = peers.iter().any(|&(other, _)| other == peer);
        peers.retain(|&(other, _)| other != peer);
        if subscribers > 0 && (was_counted || has_room) {
            peers.push((peer, subscribers));
        }

        self.bytes += bytes_of(name, &peers);
        if !peers.is_empty() {
            let literal_len = name.iter().take_while(|byte| !b"*?[\\".contains(byte)).count();
            self.names.insert(name.into(), Entry { peers, literal_len });
        }
    }

    fn remove_peer(&mut self, peer: u16) {
        self.bytes = 0;
        self.names.retain(|name, Entry { peers, .. }| {
            peers.retain(|&(other, _)| other != peer);
            self.bytes += bytes_of(name, peers);
            !peers.is_empty()
        });
    }
}

fn total(peers: &[(u16, u32)]) -> usize {
    peers.iter().map(|&(_, subscribers)| subscribers as usize).sum()
}

fn bytes_of(name: &[u8], peers: &[(u16, u32)]) -> usize {
    if peers.is_empty() { 0 } else { entry_bytes(name) + peers.len() * PEER_BYTES }
}
