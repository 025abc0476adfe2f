//! Names of nodes, clusters and writes. None of them is an address.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's random 128-bit id, made at its first start. It is not an address, because a node may move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u128);

/// A node and its generation: one run of the node's process.
///
/// The slot table, claims and sessions use this instead of the node's id alone. So a restarted node, which has lost its
/// data, is never mistaken for its earlier run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Identity {
    /// When this run began (Unix time in ms). Always larger than that of the node's earlier runs. The first field, so
    /// that identities sort by age.
    pub generation: u64,
    /// The node.
    pub id: NodeId,
}

impl fmt::Display for NodeId {
    /// 40 hex digits, the length that `CLUSTER NODES` uses: 32 of the id, padded with zeros.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}00000000", self.0)
    }
}

impl fmt::Debug for NodeId {
    /// The first eight digits, enough to distinguish nodes in a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}.{}", self.id, self.generation)
    }
}

/// Names one remote write, so that a retry returns the first reply and does not execute the write twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteId {
    /// Identifies the sender: a random value that each worker of an entry node draws at its start.
    pub origin: u64,
    /// The low 56 bits count that worker's remote requests, from 1. The top byte says how far back retries can still
    /// come: see [`WriteId::number_with_retry_window`].
    pub number: u64,
}

impl WriteId {
    const COUNT_BITS: u32 = 56;

    /// Returns the `number` for the request whose counter is `counts.start`. The other requests in `counts` have the
    /// following numbers.
    ///
    /// The number's top byte, `w`, tells owners and replicas which stored replies they may forget. Suppose the counter
    /// is 100 and `w` is 4. Then requests up to 84 (100 - 2^4) will never be retried. `w` is chosen so that 2^w reaches
    /// back to `settled`, the counter of the oldest request that may still be retried. `w` = 0 turns this off: such an
    /// id lets no reply be forgotten, and no later id lets its reply be forgotten.
    pub fn number_with_retry_window(counts: std::ops::Range<u64>, settled: u64) -> u64 {
        let window = counts.end.saturating_sub(settled).max(1).ilog2() + 1;
        u64::from(window) << Self::COUNT_BITS | counts.start
    }

    /// The sending worker's request count: `number` without its top byte.
    pub fn request_counter(self) -> u64 {
        self.number & ((1 << Self::COUNT_BITS) - 1)
    }

    fn retry_window_log2(self) -> u32 {
        (self.number >> Self::COUNT_BITS) as u32
    }

    /// Whether this id shows that its sender will never retry the write `earlier`, so that its reply may be forgotten.
    #[inline]
    pub fn rules_out_retry_of(self, earlier: Self) -> bool {
        self.origin == earlier.origin
            && self.retry_window_log2() != 0
            && earlier.retry_window_log2() != 0
            && self.request_counter().saturating_sub(earlier.request_counter()).unbounded_shr(self.retry_window_log2())
                != 0
    }
}

/// Names a cluster. The node that started the cluster drew it at random. Clusters with different ids never merge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    /// The first eight digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}
