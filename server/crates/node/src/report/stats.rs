//! Counters. Each worker writes to its own, on its own cache lines, and a reader adds them up. So no command writes to
//! a cache line that several threads use.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;
use rondache_request::{error::CommandError, table};
use rondache_store::keyspace::KeyspaceCounts;

use super::histogram::{Distribution, Histogram};

/// A counter with a single writer. It uses a plain load and store, and no locked instruction.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `by`. Only the owning thread may call it.
    #[inline]
    pub fn add(&self, by: u64) {
        self.0.store(self.0.load(Relaxed) + by, Relaxed);
    }

    /// The count.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Resets the counter. If its writer adds to it at the same moment, either the addition or the reset may be lost.
    pub fn reset(&self) {
        self.0.store(0, Relaxed);
    }
}

/// The counters of one command.
#[derive(Debug, Default)]
pub struct CommandCounters {
    /// How many times the command was executed.
    pub calls: Counter,
    /// The total execution time in ns.
    pub ns: Counter,
    /// How many times the command was refused before its execution.
    pub rejected: Counter,
    /// How many times the command's execution failed.
    pub failed: Counter,
    /// The distribution of its execution times. Created when the first time is recorded.
    pub(crate) times: OnceLock<Histogram>,
}

/// The counters of one worker.
#[derive(Debug)]
pub struct WorkerStats {
    /// The counters of the commands, by index in the command table. The counters of subcommands follow them: see
    /// `table::subcommand_counter_index`.
    pub commands: Box<[CommandCounters]>,
    /// Executed commands.
    pub executed: Counter,
    /// A liveness counter. It grows while the worker's runtime runs tasks, even without commands.
    pub(crate) beats: Counter,
    /// Reads that found their key.
    pub hits: Counter,
    /// Reads that did not find their key.
    pub misses: Counter,
    /// Changes to keys.
    pub changes: Counter,
    /// Expired keys that were removed.
    pub expired: Counter,
    /// Fields of hashes that expired.
    pub expired_fields: Counter,
    /// Evicted keys.
    pub evicted: Counter,
    /// Relative TTLs that were shortened by jitter.
    pub ttls_jittered: Counter,
    /// Remote reads that were coalesced with an identical read, and shared its reply.
    pub merged_reads: Counter,
    /// Received bytes.
    pub bytes_in: Counter,
    /// Sent bytes.
    pub bytes_out: Counter,
    /// Reads from sockets that returned data.
    pub reads: Counter,
    /// Writes to sockets.
    pub writes: Counter,
    /// Errors by code.
    errors: Mutex<hashbrown::HashMap<String, u64>>,
}

impl Default for WorkerStats {
    fn default() -> Self {
        Self {
            commands: (0..table::command_counter_count()).map(|_| CommandCounters::default()).collect(),
            executed: Counter::default(),
            beats: Counter::default(),
            hits: Counter::default(),
            misses: Counter::default(),
            changes: Counter::default(),
            expired: Counter::default(),
            expired_fields: Counter::default(),
            evicted: Counter::default(),
            ttls_jittered: Counter::default(),
            merged_reads: Counter::default(),
            bytes_in: Counter::default(),
            bytes_out: Counter::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            errors: Mutex::default(),
        }
    }
}

impl WorkerStats {
    /// Counts an executed command.
    #[inline]
    pub fn count_call(&self, index: u16) {
        self.count_calls(index, 1);
    }

    /// Counts several calls of the command with this index.
    #[inline]
    pub fn count_calls(&self, index: u16, count: u64) {
        self.executed.add(count);
        if let Some(counters) = self.commands.get(usize::from(index)) {
            counters.calls.add(count);
        }
    }

    /// Adds `times` executions of `ns` each to a command's time. `slot` is an index into `commands`, not a hash slot.
    #[inline]
    pub fn add_time(&self, slot: u16, ns: u64, times: u64, to_histogram: bool) {
        let Some(counters) = self.commands.get(usize::from(slot)) else { return };
        counters.ns.add(ns * times);
        if to_histogram {
            counters.times.get_or_init(Histogram::default).record(ns, times);
        }
    }

    /// Counts a command that has failed.
    pub fn count_failure(&self, index: u16, error: &CommandError) {
        if let Some(counters) = self.commands.get(usize::from(index)) {
            counters.failed.add(1);
        }
        self.count_error(error);
    }

    /// Counts a script whose reply is an error. `error` is `None` if its code was already counted for the command that
    /// failed inside the script.
    pub fn count_failed_script(&self, index: u16, error: Option<&CommandError>) {
        if let Some(counters) = self.commands.get(usize::from(index)) {
            counters.failed.add(1);
        }
        if let Some(error) = error {
            self.count_error(error);
        }
    }

    /// Counts a command that was refused before its execution.
    pub fn count_rejection(&self, index: Option<u16>, error: &CommandError) {
        if let Some(counters) = index.and_then(|index| self.commands.get(usize::from(index))) {
            counters.rejected.add(1);
        }
        self.count_error(error);
    }

    fn count_error(&self, error: &CommandError) {
        /// The most distinct error codes that are counted, as in Redis. Clients could otherwise create any number.
        const ERROR_CODES_MAX: usize = 128;
        let mut errors = self.errors.lock();
        let code = error.code();
        if errors.len() < ERROR_CODES_MAX || errors.contains_key(code.as_ref()) {
            *errors.entry_ref(code.as_ref()).or_insert(0) += 1;
        }
    }

    /// Adds the hits, misses, changes and other events that a `Keyspace` has counted.
    #[inline]
    pub fn add_keyspace_counts(&self, counts: &KeyspaceCounts) {
        self.hits.add(counts.hits);
        self.misses.add(counts.misses);
        self.changes.add(counts.changes);
        self.expired.add(counts.expired);
        self.expired_fields.add(counts.expired_fields);
        self.evicted.add(counts.evicted);
        self.ttls_jittered.add(counts.ttls_jittered);
    }

    fn reset(&self) {
        for command in &self.commands {
            for counter in [&command.calls, &command.ns, &command.rejected, &command.failed] {
                counter.reset();
            }
            if let Some(times) = command.times.get() {
                times.reset();
            }
        }

        // `changes` is not reset, because it decides when the next snapshot is due.
        let plain = [
            &self.executed,
            &self.hits,
            &self.misses,
            &self.expired,
            &self.expired_fields,
            &self.evicted,
            &self.ttls_jittered,
            &self.merged_reads,
            &self.bytes_in,
            &self.bytes_out,
            &self.reads,
            &self.writes,
        ];
        for counter in plain {
            counter.reset();
        }
        self.errors.lock().clear();
    }

    /// Errors by code.
    pub fn errors(&self) -> Vec<(String, u64)> {
        self.errors.lock().iter().map(|(code, count)| (code.clone(), *count)).collect()
    }
}

/// The counters of all workers.
#[derive(Debug, Default)]
pub struct Stats {
    workers: Mutex<Vec<Arc<CachePadded<WorkerStats>>>>,
    /// The counters of events outside of a batch. The lock admits one writer at a time.
    background: Mutex<Option<Arc<CachePadded<WorkerStats>>>>,
    /// Accepted connections.
    connections: AtomicU64,
    /// Refused connections.
    connections_refused: AtomicU64,
    /// Clients that were closed because of the size of their buffers.
    clients_evicted: AtomicU64,
}

impl Stats {
    /// Creates and registers the counters of a new worker.
    pub fn register_worker(&self) -> Arc<CachePadded<WorkerStats>> {
        let stats = Arc::new(CachePadded::new(WorkerStats::default()));
        self.workers.lock().push(stats.clone());
        stats
    }

    /// Counts an event outside a worker's batch of commands, in counters that any thread may update.
    pub fn count_outside_batch(&self, count: impl FnOnce(&WorkerStats)) {
        count(self.background.lock().get_or_insert_with(|| self.register_worker()));
    }

    /// The sum over all workers.
    pub fn sum(&self, of: impl Fn(&WorkerStats) -> u64) -> u64 {
        self.workers.lock().iter().map(|worker| of(worker)).sum()
    }

    /// The distribution of one command's execution times, over all workers. `slot` is an index into
    /// `WorkerStats::commands`. `None`: no time was recorded.
    pub fn latency_of_command(&self, slot: usize) -> Option<Distribution> {
        Some(self.latency_of_commands(slot..slot + 1)).filter(|sum| sum.count() > 0)
    }

    /// The distribution of execution times for a range of indexes into `WorkerStats::commands`, over all workers.
    pub fn latency_of_commands(&self, slots: std::ops::Range<usize>) -> Distribution {
        let mut sum = Distribution::default();
        for worker in self.workers() {
            let commands = worker.commands.get(slots.clone()).unwrap_or_default();
            commands.iter().filter_map(|counters| counters.times.get()).for_each(|times| times.add_to(&mut sum));
        }
        sum
    }

    /// Resets the counters (`CONFIG RESETSTAT`), except those that trigger snapshots or detect stalled workers. Events
    /// that are counted during the reset may be lost.
    pub fn reset(&self) {
        for worker in self.workers() {
            worker.reset();
        }
        self.connections.store(0, Relaxed);
        self.connections_refused.store(0, Relaxed);
        self.clients_evicted.store(0, Relaxed);
    }

    /// The counters of each worker.
    pub fn workers(&self) -> Vec<Arc<CachePadded<WorkerStats>>> {
        self.workers.lock().clone()
    }

    /// Counts an accepted connection.
    pub fn count_connection(&self) {
        self.connections.fetch_add(1, Relaxed);
    }

    /// Counts a refused connection.
    pub fn count_refused_connection(&self) {
        self.connections_refused.fetch_add(1, Relaxed);
    }

    /// Counts a client that was closed because of the size of its buffers.
    pub fn count_evicted_client(&self) {
        self.clients_evicted.fetch_add(1, Relaxed);
    }

    /// The accepted connections.
    pub fn connections(&self) -> u64 {
        self.connections.load(Relaxed)
    }

    /// The refused connections.
    pub fn connections_refused(&self) -> u64 {
        self.connections_refused.load(Relaxed)
    }

    /// The clients that were closed because of the size of their buffers.
    pub fn clients_evicted(&self) -> u64 {
        self.clients_evicted.load(Relaxed)
    }
}

/// Average rates over the last 1.6 s.
#[derive(Debug, Default)]
pub struct Rates {
    /// Commands per second.
    pub commands: AtomicU64,
    /// Received bytes per second.
    pub bytes_in: AtomicU64,
    /// Sent bytes per second.
    pub bytes_out: AtomicU64,
}
