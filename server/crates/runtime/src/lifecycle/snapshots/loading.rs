//! Loads a snapshot into slots that this node does not serve yet.

use std::{
    io::{self, Read},
    path::Path,
    time::{Duration, Instant},
};

use rondache_cluster::restart::{SlotBits, SnapshotHeader};
use rondache_commands::handlers::scripting::run::load_libraries;
use rondache_config::{settings::Settings, sizes::human_size};
use rondache_node::Node;
use rondache_peers::catalog::Kind;
use rondache_protocol::{slot::SLOTS, time::UnixTime};
use rondache_status::problems::DataLossKind;
use rondache_store::{
    DATABASES, SHARDS,
    entry::Marks,
    keyspace::{CommandContext, ExpiryRole, Keyspace, Options, Ttl},
    observer::NoObserver,
    rdb::{
        RestoredValue,
        file::{self, FileError, Record, quote_key},
    },
    replicate::Role,
    snapshot::{MARKS_FIELD, decode_marks},
    types::limits::EncodingLimits,
};
use rondache_system::{
    clock,
    disk::{self, Metadata},
};

use super::{
    HEADER_AUX_FIELD,
    files::{self, FoundSnapshot, LoadScope},
};

/// The time between two lines of progress in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// The memory is measured after this many keys, and before each long string.
const KEYS_PER_MEMORY_CHECK: u64 = 64;
const LONG_STRING_LEN: usize = 4096;
/// Tables are preallocated for at most one key per this many bytes of the file, so that a corrupt key count cannot
/// exhaust the memory. A key also takes about this many bytes in a table.
const BYTES_PER_KEY_MIN: u64 = 8;
/// The TTL given to a restored value that the shield protects and that has none. The shield refreshes only values with
/// a TTL.
const SHIELDED_DEFAULT_TTL_MS: u64 = 3_600_000;

/// Why a snapshot cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("{0}{remedy}", remedy = permission_remedy(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the key {key} has the type '{name}' of a module; 'rondache import' takes the other keys")]
    Module { key: String, name: String },
    #[error(
        "the key {key} is in database {db}, and there are only {DATABASES}; 'rondache import' takes the other keys"
    )]
    Database { key: String, db: usize },
    #[error("a library of functions cannot be loaded: {0}")]
    Library(String),
    #[error("it needs more memory than maxmemory, which was reached at the key {0}, and maxmemory-policy keeps keys")]
    Memory(String),
    /// Not a failure: stops reading, because the rest of the file is not needed.
    #[error("the node is shutting down")]
    Ended,
}

fn permission_remedy(error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return String::new();
    }
    let user = rustix::process::getuid().as_raw();
    format!("; let the user {user} read the file (chown {user} FILE), or run as its owner (docker run --user)")
}

/// The header of a member's snapshot. `None`: a standalone node or another program has written the file.
pub(super) fn read_header(path: &Path) -> Result<Option<SnapshotHeader>, LoadError> {
    let mut header = None;
    let read = file::read(&mut disk::open(path)?, &EncodingLimits::default(), |record| match record {
        Record::Aux { name, value } if name == HEADER_AUX_FIELD.as_bytes() => {
            header = Some(serde_json::from_slice(value).map_err(io::Error::from)?);
            Err(LoadError::Ended)
        }
        Record::Aux { .. } => Ok(()),
        _ => Err(LoadError::Ended),
    });
    match read {
        Ok(_) | Err(LoadError::Ended) => Ok(header),
        Err(error) => Err(error),
    }
}

/// Whether the file is a whole snapshot without any key.
pub(super) fn has_no_keys(path: &Path) -> bool {
    let Ok(mut source) = disk::open(path) else { return false };
    let read = file::read(&mut source, &EncodingLimits::default(), |record| match record {
        Record::Aux { .. } | Record::Library(_) => Ok(()),
        _ => Err(LoadError::Ended),
    });

    read.is_ok()
}

/// Loads the keys of `slots`. Skips the rest of a slot if this node becomes its owner or replica meanwhile. After an
/// error the caller must drop the keys that were loaded.
pub(crate) fn load(node: &Node, found: &FoundSnapshot, slots: &SlotBits) -> Result<(), LoadError> {
    let settings = node.settings.load();
    let path = found.path.display();
    let began = Instant::now();
    let file = disk::open(&found.path)?;
    let Metadata { len, modified_us } = disk::metadata(&found.path)?;
    let age_s = clock::unix_us().saturating_sub(modified_us) / 1_000_000;
    tracing::info!("loading {path}, which has {} and is {age_s} s old", human_size(len));
    node.snapshots.begin_file(len);

    let command_context =
        CommandContext { role: ExpiryRole::Replica, ..CommandContext::background_at(clock::unix_time()) };
    let options = Options { access_policy: settings.access_policy(), ..Options::default() };
    let ks = Keyspace::with_options(&node.store, &NoObserver, command_context, options);
    let room = if node.memory.is_limited() { len.min(settings.maxmemory_bytes / 8) } else { len };
    let mut loader = Loader {
        node,
        settings: &settings,
        ks,
        found,
        slots,
        marks: Marks::empty(),
        room,
        is_compression_helpful: true,
        counts: Counts::default(),
    };

    let mut source = ProgressReader { file, node, path: &found.path, logged_at: began };
    file::read(&mut source, &settings.encoding, |record| loader.load_record(record))?;
    (0..SHARDS).for_each(|shard| node.store.lock(shard).shrink_tables());
    node.memory.raise_limit_for_uncompressed_keys(&node.store);

    let Counts { loaded, expired, left_out, libraries } = loader.counts;
    for text in &libraries {
        let names = load_libraries(node, &[text], None, true).map_err(|error| LoadError::Library(error.to_string()))?;
        names.into_iter().for_each(|name| node.cluster.catalog.record_code_change((Kind::Library, name), Some(text)));
    }

    if left_out > 0 {
        node.cluster.problems.raise_loss(
            DataLossKind::RefusedSnapshots,
            1,
            &format!("{left_out} keys of {path} were left out, because maxmemory was reached"),
            "raise maxmemory, or start more nodes",
        );
        if policy_restricts_eviction(&settings) {
            files::set_stop_snapshot_aside(&settings);
        }
    }

    let state = &mut *node.snapshots.state();
    state.loaded_keys = loaded;
    state.expired_keys = expired;
    tracing::info!(keys = loaded, expired, took_ms = began.elapsed().as_millis() as u64, "{path} is loaded");
    Ok(())
}

/// Whether `maxmemory-policy` forbids evicting some or all keys.
fn policy_restricts_eviction(settings: &Settings) -> bool {
    !settings.maxmemory_policy.name().starts_with("allkeys")
}

/// A reader of the snapshot file that reports its progress.
struct ProgressReader<'a> {
    file: Box<dyn Read>,
    node: &'a Node,
    path: &'a Path,
    logged_at: Instant,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.node.shutdown.is_cancelled() {
            return Err(io::Error::other(LoadError::Ended));
        }
        let len = self.file.read(buf)?;
        let snapshots = &self.node.snapshots;
        let loaded = snapshots.count_loaded(len as u64);
        if self.logged_at.elapsed() >= LOG_INTERVAL {
            self.logged_at = Instant::now();
            let percent = loaded * 100 / snapshots.load_progress().1.max(1);
            tracing::info!("loading {}: {percent} %", self.path.display());
        }
        Ok(len)
    }
}

#[derive(Default)]
struct Counts {
    loaded: u64,
    expired: u64,
    /// Keys for which there was no memory.
    left_out: u64,
    /// Function libraries. They are loaded last, after the checksum has been verified.
    libraries: Vec<Vec<u8>>,
}

struct Loader<'a> {
    node: &'a Node,
    settings: &'a Settings,
    ks: Keyspace<'a>,
    found: &'a FoundSnapshot,
    slots: &'a SlotBits,
    /// The shield's flags for the next key in the file, from the auxiliary field before it.
    marks: Marks,
    /// How many more bytes may be preallocated for hash tables.
    room: u64,
    /// Whether the last wait for the compressor has made room.
    is_compression_helpful: bool,
    counts: Counts,
}

impl Loader<'_> {
    fn load_record(&mut self, record: Record<'_>) -> Result<(), LoadError> {
        match record {
            Record::Key { db, key, .. } if db >= DATABASES => {
                return Err(LoadError::Database { key: quote_key(key), db });
            }
            Record::Key { db, key, deadline, value } => return self.load_key(db, key, deadline, value),
            Record::Aux { name, value } if name == MARKS_FIELD.as_bytes() => self.marks = decode_marks(value),
            Record::Size { db, keys } if db < DATABASES && self.found.load_scope() != LoadScope::InPart => {
                self.reserve(db, keys)
            }
            // Only a standalone node loads function libraries. A cluster member gets them from the catalog.
            Record::Library(text) if self.found.load_scope() == LoadScope::Alone => {
                self.counts.libraries.push(text.to_vec())
            }
            Record::Module { name, key: Some(key) } => return Err(LoadError::Module { key: quote_key(key), name }),
            Record::Module { name, key: None } => {
                tracing::warn!("{}: the module's data of the type '{name}' is left out", self.found.path.display());
            }
            Record::Aux { .. } | Record::Size { .. } | Record::Library(_) => {}
        }
        Ok(())
    }

    fn reserve(&mut self, db: usize, keys: usize) {
        let keys = (keys as u64).min(self.room / BYTES_PER_KEY_MIN);
        self.room -= keys * BYTES_PER_KEY_MIN;
        let held = self.found.file.header.as_ref().map_or(SLOTS.into(), |header| header.held.iter().count().max(1));
        for shard in 0..SHARDS {
            let slots = (shard as u16..SLOTS).step_by(SHARDS).filter(|slot| self.slots.contains(*slot)).count();
            if let len @ 1.. = keys as usize * slots / held {
                self.node.store.lock(shard).reserve(db, len);
            }
        }
    }

    fn load_key(
        &mut self,
        db: usize,
        name: &[u8],
        deadline: Option<UnixTime>,
        value: RestoredValue<'_>,
    ) -> Result<(), LoadError> {
        let mut marks = std::mem::replace(&mut self.marks, Marks::empty());
        let now = self.ks.now();
        self.ks.select_db(db);
        let key = self.ks.key(name);

        let is_named =
            || self.settings.snapshots.restore_prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
        let is_wanted =
            self.found.load_scope() != LoadScope::InPart || self.ks.database().whole_slot().is_some() || is_named();
        if !self.slots.contains(key.slot) || !is_wanted {
            return Ok(());
        }

        if deadline.is_some_and(|deadline| deadline <= now) {
            self.counts.expired += 1;
            return Ok(());
        }

        let is_long = matches!(&value, RestoredValue::String(bytes) if bytes.len() > LONG_STRING_LEN);
        let is_full = self.counts.left_out > 0
            || (is_long || self.counts.loaded.is_multiple_of(KEYS_PER_MEMORY_CHECK)) && !self.has_room(name)?;
        if is_full && !self.settings.keep.has(db, name) {
            self.counts.left_out += 1;
            return Ok(());
        }

        let mut ttl = deadline.map_or(Ttl::Clear, Ttl::At);
        // Mark values that the shield protects as possibly stale, so that their first reader reloads them from the
        // origin. Applications could not invalidate them while the cache was down.
        let may_be_due = matches!(value, RestoredValue::String(_)) && !marks.contains(Marks::NEVER_DUE);
        if may_be_due && self.settings.shield.protecting_rule(db, name).is_some() {
            marks = Marks::IN_DOUBT;
            ttl = Ttl::At(deadline.unwrap_or(now + SHIELDED_DEFAULT_TTL_MS));
        }

        self.ks.hold_shard(key.shard());
        if self.ks.shard_mut(key.shard()).role(key.slot) == Role::Nothing {
            self.ks.shard_mut(key.shard()).make_room_for(db, &key);
            self.ks.put_restored(&key, value, ttl);
            if !marks.is_empty() {
                self.ks.set_marks(&key, marks);
            }
            self.counts.loaded += 1;
        }
        self.ks.release();
        Ok(())
    }

    /// Whether there is memory for another key. May wait for compression. The limit has a margin, so that a node that
    /// was full can load its own snapshot. Fails if a single node is full, and its policy forbids dropping keys.
    fn has_room(&mut self, key: &[u8]) -> Result<bool, LoadError> {
        let memory = &self.node.memory;
        if !memory.is_limited() {
            return Ok(true);
        }

        memory.publish_thread_usage();
        while self.node.store.trim_small_queue() {}
        // Wait for compression: the file has uncompressed values, and may be several times as large as the memory.
        if self.is_compression_helpful || memory.compaction.may_free_memory() {
            self.is_compression_helpful = memory.await_compression();
        }

        match !policy_restricts_eviction(self.settings) {
            true => Ok(!memory.exceeds_limit_by_one_nth(64)),
            false if !memory.exceeds_limit_by_one_nth(8) => Ok(true),
            false if self.found.load_scope() == LoadScope::Alone || !self.node.cluster.routing.is_clustered() => {
                Err(LoadError::Memory(quote_key(key)))
            }
            false => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_permission_suggests_chown() {
        let suggests_chown = |kind: io::ErrorKind| LoadError::Io(kind.into()).to_string().contains("chown");
        assert!(suggests_chown(io::ErrorKind::PermissionDenied) && !suggests_chown(io::ErrorKind::InvalidData));
    }
}
