//! The counters of a table.

use super::{HistogramSnapshot, counters::counters, histogram::Histogram};

counters! {
    /// The counters of a table. Each requested key is one of `local_hits`, `hits` and `misses`.
    TableCounters => TableCounts {
        /// Keys returned from local memory.
        local_hits,
        /// Keys returned without waiting for a load, not counting `local_hits`.
        hits,
        /// Keys that had to wait for a load.
        misses,
        /// Keys that were given to the loader.
        loads,
        /// Keys whose loader failed, panicked or took too long.
        load_failures,
        /// Keys that joined a load of the same process.
        coalesced,
        /// Keys that waited because another client was already loading them.
        lease_waits,
        /// Attempts to refresh a value in the background.
        refreshes,
        /// Keys returned with an expired value instead of an error.
        stale_on_error,
        /// Keys that were not loaded because too many loads ran and waited.
        shed,
        /// Reads that found a stored value which this table cannot decode, for example one of another version.
        undecodable,
        /// Reads from the nodes that failed or timed out.
        read_failures,
        /// Loaded values that could not be encoded or stored, and were kept in this process for a second.
        unstored,
        /// Keys that were invalidated.
        invalidations,
    }
}

#[derive(Debug, Default)]
pub(crate) struct TableMetrics {
    pub(crate) counters: TableCounters,
    pub(crate) load_time: Histogram,
}

/// The counters of a table, and the duration of its loads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableSnapshot {
    /// The name of the table.
    pub table: String,
    /// The counters.
    pub counts: TableCounts,
    /// The duration of the loads.
    pub load_time: HistogramSnapshot,
}

impl TableMetrics {
    pub(crate) fn snapshot(&self, table: &str) -> TableSnapshot {
        TableSnapshot {
            table: table.to_owned(),
            counts: self.counters.snapshot(),
            load_time: self.load_time.snapshot(),
        }
    }
}
