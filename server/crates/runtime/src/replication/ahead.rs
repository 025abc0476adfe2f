//! Prefetching for a replica: before effects run, the keys of the next ones are hashed and their memory is loaded. A
//! client's batch does the same.

use rondache_commands::handlers::{ctx::Command, registry};
use rondache_protocol::{
    bus::replicate::{Effect, Record, Records, ReplicateError},
    command,
    resp::request::ArgRange,
};
use rondache_request::{
    args::Args,
    keys::{HashedKey, HashedKeys},
};
use rondache_store::{SHARDS, Store};

/// How many replication records are parsed, and have their keys prefetched, before the first of them is applied.
const PREFETCHED_RECORDS_MAX: usize = 64;

/// A record of the replication stream that is ready to be applied.
pub(super) enum PreparedRecord<'f> {
    /// An effect whose command was parsed.
    Effect(ParsedEffect<'f>),
    /// Any other record.
    Other(Record<'f>),
}

/// A parsed effect.
pub(super) struct ParsedEffect<'f> {
    pub(super) effect: Effect<'f>,
    /// `None`: this command is unknown.
    pub(super) command: Option<&'static Command>,
    /// The range of its words in [`PrefetchWindow::words`].
    words: (usize, usize),
    /// The first key, if the command has one at a fixed position.
    pub(super) key: Option<HashedKey>,
}

/// The next replication records to apply, and the byte ranges of their commands' arguments.
pub(super) struct PrefetchWindow<'f> {
    pub(super) records: Vec<PreparedRecord<'f>>,
    pub(super) words: Vec<ArgRange>,
}

impl<'f> PrefetchWindow<'f> {
    /// Preallocates room for `PREFETCHED_RECORDS_MAX` SET commands. Growing the vectors would take longer than applying
    /// a small frame.
    pub(super) fn new() -> Self {
        Self {
            records: Vec::with_capacity(PREFETCHED_RECORDS_MAX),
            words: Vec::with_capacity(5 * PREFETCHED_RECORDS_MAX),
        }
    }

    /// Parses the next replication records, and prefetches their keys. Returns `false` if there are none.
    ///
    /// # Errors
    /// The input is no valid record.
    pub(super) fn fill(&mut self, coming: &mut Records<'f>, store: &Store) -> Result<bool, ReplicateError> {
        self.records.clear();
        self.words.clear();
        for record in coming.take(PREFETCHED_RECORDS_MAX) {
            let ahead = self.prepare_record(record?, store);
            self.records.push(ahead);
        }
        if self.records.len() > 1 {
            self.prefetch_entries(store);
        }
        Ok(!self.records.is_empty())
    }

    fn prepare_record(&mut self, record: Record<'f>, store: &Store) -> PreparedRecord<'f> {
        let Record::Effect(effect) = record else { return PreparedRecord::Other(record) };
        let from = self.words.len();
        if effect.words.append_word_ranges(&mut self.words).is_err() || self.words.len() == from {
            return PreparedRecord::Other(record);
        }

        let args = Args::new(effect.words.bytes(), &self.words[from..]);
        let command = command::lookup(args.get(0)).and_then(registry::by_index);
        let first_key = command.map_or(0, |command| command.spec.first_key as usize);
        let key = (first_key > 0 && args.len() > first_key).then(|| {
            let key = store.key(usize::from(effect.head.db), args.get(first_key));
            store.prefetch_bucket(&key);
            store.prefetch_slot(key.slot);
            HashedKey { index: first_key, hash: key.hash, slot: key.slot }
        });

        PreparedRecord::Effect(ParsedEffect { effect, command, words: (from, self.words.len()), key })
    }

    /// Prefetches the keys' entries. Their hash buckets were prefetched earlier, and should be in the CPU cache by now.
    fn prefetch_entries(&self, store: &Store) {
        let pinned = crossbeam_epoch::pin();
        for ahead in &self.records {
            if let PreparedRecord::Effect(ParsedEffect { key: Some(key), .. }) = ahead {
                store.prefetch_entry(key.hash, usize::from(key.slot) % SHARDS, &pinned);
            }
        }
    }
}

impl<'f> ParsedEffect<'f> {
    /// The effect's arguments. `words` must come from the `PrefetchWindow` that parsed it.
    pub(super) fn args<'w>(&self, words: &'w [ArgRange]) -> Args<'w>
    where
        'f: 'w,
    {
        Args::new(self.effect.words.bytes(), &words[self.words.0..self.words.1])
    }

    pub(super) fn hashed_keys(&self) -> HashedKeys<'static> {
        HashedKeys { first: self.key, all: &[] }
    }
}
