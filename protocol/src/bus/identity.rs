//! Names of nodes, clusters and writes. None of them is an address.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's random 128-bit id, made at its first start. It is not an address, because a node may move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u128);

/// A node and its generation: one run of the node's process.
///
/// Slot table, claims and sessions name both. A restarted node has lost its data, and is therefore never mistaken for
/// its earlier run.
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
    /// The source of the numbers: a random value that each worker of an entry node draws at its start.
    pub origin: u64,
    /// The origin's count of remote requests, from 1. The highest byte is the window: see
    /// [`WriteId::number_with_window`].
    pub number: u64,
}

impl WriteId {
    const COUNT_BITS: u32 = 56;

    /// Returns the `number` of the first request in `counts`. The following requests have consecutive numbers.
    ///
    /// Requests with a count below `settled` are never retried. The number's highest byte, the window `w`, encodes
    /// this: every request that is at least 2^w counts older is settled. So owners and replicas learn without an extra
    /// message which replies they may forget. A number without a window settles no request, and is never settled.
    pub fn number_with_window(counts: std::ops::Range<u64>, settled: u64) -> u64 {
        let window = counts.end.saturating_sub(settled).max(1).ilog2() + 1;
        u64::from(window) << Self::COUNT_BITS | counts.start
    }

    /// The origin's count, without the window.
    pub fn request_counter(self) -> u64 {
        self.number & ((1 << Self::COUNT_BITS) - 1)
    }

    fn retry_window_log2(self) -> u32 {
        (self.number >> Self::COUNT_BITS) as u32
    }

    /// Whether this id proves that no client waits for the write `earlier` any more.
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
