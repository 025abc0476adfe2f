//! Copies the keys of one source to the destination, and compares them.
//!
//! Other clients may write to the destination. So a copier never flushes it, and deletes only what it has written.
//!
//! The destination may be the last place that has the keys. So a new copy overwrites the earlier one, and the keys that
//! the source no longer has are deleted only when it is complete (mark and sweep).

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    io::Read,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use bytes::Bytes;
use rondache_cluster::restart::SlotBits;
use rondache_protocol::{resp::value::Value, slot::slot_of, time::UnixTime};
use rondache_store::{
    DATABASES,
    rdb::{
        self, Format, RestoreChecks,
        file::{self, Record, quote_key},
    },
    types::limits::EncodingLimits,
};
use rondache_system::clock;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Result, Transfer, TransferError,
    peer::{DumpedKey, ServerConnection},
    report::Report,
};
use crate::{Target, client::Requests};

/// One pipeline to a server has at most this many keys, and about `BATCH_BYTES` bytes of values.
pub(super) const BATCH_KEYS: usize = 512;
const BATCH_BYTES: usize = 1024 * 1024;

/// The comparison accepts missing keys and fields that expire within this time, because the servers' clocks may differ.
const CLOCK_SKEW_TOLERANCE_MS: u64 = 1000;
/// After this many bytes, the copier checks whether the destination's compression keeps up.
const BYTES_PER_COMPRESSION_CHECK: usize = 512 * 1024;
const COMPRESSION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// No server can be configured to refuse requests up to this length.
const REQUEST_LIMIT_MIN: usize = 1024 * 1024;
/// A bound on the length of a RESTORE request without its key and payload.
const RESTORE_OVERHEAD_LEN: usize = 128;

/// The error with which a node refuses one large value. The copy skips that key and goes on, because smaller values
/// still fit. Any other `OOM` error ends the copy.
const VALUE_TOO_LARGE_ERROR: &[u8] = b"OOM command not allowed: this node has no room for a request or value";

/// The state of a transfer that the copiers of all its sources share.
pub(super) struct Job<'a> {
    pub(super) transfer: &'a Transfer,
    pub(super) report: Report,
    pub(super) is_stopped: &'a AtomicBool,
    pub(super) has_failed: AtomicBool,
}

impl Job<'_> {
    /// Fails if a signal has interrupted the transfer, or the copy of another source has failed.
    pub(super) fn check_not_aborted(&self) -> Result<()> {
        if self.is_stopped.load(Relaxed) { Err(TransferError::Interrupted) } else { self.check_no_copier_failed() }
    }

    /// Fails if the copy of another source has failed.
    pub(super) fn check_no_copier_failed(&self) -> Result<()> {
        if self.has_failed.load(Relaxed) { Err(TransferError::Interrupted) } else { Ok(()) }
    }
}

pub(super) struct Copier<'a> {
    pub(super) job: &'a Job<'a>,
    /// `None`: the source is a file.
    source: Option<ServerConnection>,
    pub(super) destination: ServerConnection,
    /// The source's slots, if it is a master of a cluster.
    slots: Option<SlotBits>,
    /// The destination's RDB format. `None` for Rondache, which reads all formats.
    format: Option<Format>,
    /// The number of keys that this copier has reported as copied.
    counted: u64,
    /// Bytes written since the last check of whether the destination's compression keeps up.
    bytes_since_compression_check: usize,
    /// The `name_hash` of each key that this copier has written and not deleted since. Empty if the source is a file.
    written: HashSet<u128>,
    /// The same for the keys of an earlier copy that the present one has not written yet.
    leftovers: HashSet<u128>,
    /// The longest request that the destination accepts. `None`: no value was long enough to ask for that.
    request_len_max: Option<usize>,
    /// The function libraries that were written, as a map from source code to name.
    libraries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The written keys of type stream. The tracker copies them again at the end, because changes of consumer groups
    /// cause no invalidation.
    pub(super) streams: BTreeSet<Bytes>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(job: &'a Job<'a>, from: Option<&Target>, to: &Target, slots: Option<SlotBits>) -> Result<Self> {
        let source = from.map(ServerConnection::connect).transpose()?;
        let mut destination = ServerConnection::connect(to)?;
        let format = match job.transfer.format {
            None if job.transfer.is_export => Some(if destination.info_field("server", "valkey_version")?.is_some() {
                Format::Valkey
            } else {
                Format::Redis
            }),
            format => format,
        };
        Ok(Self {
            job,
            source,
            destination,
            slots,
            format,
            counted: 0,
            bytes_since_compression_check: 0,
            written: HashSet::new(),
            leftovers: HashSet::new(),
            request_len_max: None,
            libraries: BTreeMap::new(),
            streams: BTreeSet::new(),
        })
    }

    pub(super) fn source(&mut self) -> Result<&mut ServerConnection> {
        self.source.as_mut().ok_or_else(|| TransferError::Other("the source is a file".to_owned()))
    }

    pub(super) fn has_written(&self, db: usize, key: &[u8]) -> bool {
        let name = name_hash(db, key);
        self.written.contains(&name) || self.leftovers.contains(&name)
    }

    /// How many keys this copier has written, and not deleted since.
    pub(super) fn written_count(&self) -> usize {
        self.written.len() + self.leftovers.len()
    }

    pub(super) fn set_written(&mut self, db: usize, key: &[u8], is_written: bool) {
        let name = name_hash(db, key);
        self.leftovers.remove(&name);
        if !is_written {
            self.written.remove(&name);
        } else if self.source.is_some() {
            self.written.insert(name);
        }
    }

    /// Whether the destination has database `db`. If not, reports the key as left out.
    fn check_db_or_report_key(&self, db: usize, key: &[u8]) -> bool {
        if db >= DATABASES {
            self.job.report.record_skipped_key(&format!("they are in a database beyond {}", DATABASES - 1), key);
        }
        db < DATABASES
    }

    /// Pauses an import while the destination receives values faster than it compresses them, so that it need not evict
    /// keys. Only the connected node is checked.
    fn throttle_for_compression(&mut self, bytes: usize) {
        self.bytes_since_compression_check += bytes;
        if self.bytes_since_compression_check >= BYTES_PER_COMPRESSION_CHECK && !self.job.transfer.is_export {
            self.bytes_since_compression_check = 0;
            // Ignore errors: the user may lack the permission for INFO. The loop needs no timeout, because the
            // destination compresses its backlog of values within a few seconds.
            while self
                .destination
                .info_field("memory", "compression_behind")
                .is_ok_and(|field| field.as_deref() == Some("1"))
            {
                thread::sleep(COMPRESSION_POLL_INTERVAL);
            }
        }
    }

    /// Writes keys to the destination, and deletes those without a payload. Returns how many it has written.
    pub(super) fn write_keys(&mut self, db: usize, mut keys: &[DumpedKey]) -> Result<u64> {
        let mut written = 0;
        while !keys.is_empty() {
            let mut bytes = 0;
            let fills = |key: &DumpedKey| {
                bytes += key.payload.as_ref().map_or(0, Bytes::len);
                bytes >= BYTES_PER_COMPRESSION_CHECK
            };
            let (some, rest) = keys.split_at(keys.iter().position(fills).map_or(keys.len(), |last| last + 1));
            self.throttle_for_compression(bytes);
            written += self.write_keys_in_one_pipeline(db, some)?;
            keys = rest;
        }
        Ok(written)
    }

    fn write_keys_in_one_pipeline(&mut self, db: usize, keys: &[DumpedKey]) -> Result<u64> {
        let report = &self.job.report;
        let transfer = self.job.transfer;
        let mut requests = Requests::default();
        let mut sent = Vec::new();
        for DumpedKey { key, payload, deadline } in keys {
            if payload.is_some() && !self.check_db_or_report_key(db, key) {
                continue;
            }

            let mut converted = payload.as_ref().and_then(|payload| self.to_destination_format(payload));
            if converted.take_if(|it| !self.accepts_request(key.len() + it.len() + RESTORE_OVERHEAD_LEN)).is_some() {
                let reason = "they exceed the destination's proto-max-bulk-len or client-query-buffer-limit";
                report.record_skipped_key(reason, key);
            }

            match converted {
                Some(payload) => {
                    let deadline = deadline.to_string();
                    let words: [&[u8]; 6] = [b"RESTORE", key, deadline.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
                    requests.push(&words[..if transfer.replaces || transfer.follows { 6 } else { 5 }]);
                }
                None if transfer.follows && self.has_written(db, key) => requests.push(&[b"UNLINK", key]),
                None => continue,
            }
            sent.push(key);
            self.streams.extend(payload.as_deref().is_some_and(rdb::is_stream).then(|| key.clone()));
        }

        let mut written = 0;
        for (key, reply) in sent.into_iter().zip(self.destination.send_with_retries(db.min(DATABASES - 1), &requests)?)
        {
            match reply.as_error() {
                None if matches!(reply, Value::Integer(_)) => self.set_written(db, key, false),
                None => {
                    written += 1;
                    self.set_written(db, key, true);
                }
                Some(error) if error.starts_with(b"BUSYKEY") => report.count_key_already_at_destination(),
                Some(error) if error.starts_with(b"ERR Bad data") || error.starts_with(b"ERR DUMP payload") => {
                    report.record_skipped_key("the destination does not know their type", key);
                }
                Some(error) if error.starts_with(VALUE_TOO_LARGE_ERROR) => {
                    report.record_skipped_key("their values are too large for the destination's memory", key);
                }
                Some(error) => {
                    return Err(self
                        .destination
                        .refusal_error(&[error, b" (for the key ", quote_key(key).as_bytes(), b")"].concat()));
                }
            }
        }

        Ok(written)
    }

    /// Whether the destination accepts a request of about `len` bytes. It would close the connection at a longer one.
    fn accepts_request(&mut self, len: usize) -> bool {
        len <= REQUEST_LIMIT_MIN
            || len <= *self.request_len_max.get_or_insert_with(|| self.destination.request_len_max())
    }

    /// Call this after a broken link. Fails if the source has fewer than half as many keys as the copy: it, or its
    /// master, may have restarted without them. Following it would then destroy the only copy.
    pub(super) fn check_source_has_kept_its_keys(&mut self) -> Result<()> {
        // Some of the written keys may be gone: they have expired, or a pop has emptied them.
        let copied = self.destination.key_count()?.min(self.written_count() as u64);
        let source = self.source()?;
        let keys = source.key_count()?;
        if keys * 2 >= copied {
            return Ok(());
        }
        let node = &source.target.node;
        Err(TransferError::Other(format!("{node} is back with only {keys} of {copied} keys. The copied keys stay")))
    }

    /// With `--follow`, calls `copy`, which must write all keys of the source, and then deletes the keys that only an
    /// earlier copy had. Without it, only calls `copy`.
    fn replace_earlier_copy<T>(&mut self, copy: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if !self.job.transfer.follows {
            return copy(self);
        }
        self.mark_as_leftovers(None);
        let copied = copy(self)?;
        if !self.leftovers.is_empty() {
            self.source()?.confirm_no_slot_was_cut_off()?;
        }
        self.delete_leftovers().map(|()| copied)
    }

    /// Converts a DUMP payload to the destination's format. `None`: it is a hash whose fields have all expired.
    fn to_destination_format(&self, payload: &Bytes) -> Option<Bytes> {
        let decoded = self.format.and_then(|format| Some((format, decode_dump_payload(payload)?)));
        decoded.map_or(Some(payload.clone()), |(format, it)| {
            rdb::dump_in_format(format, it.as_value(), clock::unix_time()).map(Bytes::from)
        })
    }

    fn write_and_count_keys(&mut self, db: usize, keys: &[DumpedKey]) -> Result<()> {
        self.job.check_not_aborted()?;
        let written = self.write_keys(db, keys)?;
        self.counted += written;
        self.job.report.count_copied(written, keys.len() as u64);
        Ok(())
    }

    /// Writes the function libraries, and deletes any other libraries that this copier wrote earlier.
    fn store_libraries(&mut self, texts: Vec<Vec<u8>>) -> Result<()> {
        for (_, name) in std::mem::take(&mut self.libraries).iter().filter(|(text, _)| !texts.contains(text)) {
            match self.destination.query(&[b"FUNCTION", b"DELETE", name]) {
                // The copier of another master has already deleted the library.
                Err(error) if error.to_string().contains("not found") => {}
                reply => drop(reply?),
            }
        }

        for text in texts {
            let loaded = match self.job.transfer.replaces || self.job.transfer.follows {
                true => self.destination.query(&[b"FUNCTION", b"LOAD", b"REPLACE", &text]),
                false => self.destination.query(&[b"FUNCTION", b"LOAD", &text]),
            };
            let name = match loaded {
                // The destination already had this library. Record no name, so that this copier never deletes it.
                Err(_) if self.destination.libraries()?.contains(&text) => Vec::new(),
                loaded => loaded?.as_bytes().unwrap_or_default().to_vec(),
            };

            self.job.report.count_library(&text);
            self.libraries.insert(text, name);
        }
        Ok(())
    }

    /// Copies the source's libraries.
    pub(super) fn copy_libraries(&mut self) -> Result<()> {
        let texts = self.source()?.libraries()?;
        self.store_libraries(texts)
    }

    /// Copies the content of an RDB file. Returns the bytes that were read beyond its end, and the database in which a
    /// replication stream continues.
    pub(super) fn import_rdb(&mut self, rdb: &mut dyn Read) -> Result<(Vec<u8>, usize)> {
        let mut libraries = Vec::new();
        let mut stream_db = None;
        let job = self.job;
        let other = |record: Record<'_>| match record {
            Record::Library(text) => libraries.push(text.to_vec()),
            Record::Module { name, key: Some(key) } => {
                job.report.record_skipped_key(&format!("they have a module's type, '{name}'"), key)
            }
            Record::Module { name, key: None } => {
                job.report.print_unless_repeated(&format!("The module's data of the type '{name}' is left out."))
            }
            Record::Key { .. } => job.report.count_expired(),
            // If the source is a replica, it relays its master's stream without an initial SELECT. This field names the
            // database instead.
            Record::Aux { name: b"repl-stream-db", value } => stream_db = String::from_utf8_lossy(value).parse().ok(),
            Record::Aux { .. } | Record::Size { .. } => {}
        };

        let rest = self.replace_earlier_copy(|this| {
            read_rdb_in_batches(rdb, other, |db, keys| this.write_and_count_keys(db, keys))
        })?;
        self.store_libraries(libraries)?;
        Ok((rest, stream_db.unwrap_or(0)))
    }

    /// Calls `visit` with batches of key names from the source if `of_source`, else from the destination. Skips keys
    /// outside the source's slots. `only` limits the scan to one database.
    fn scan_key_names(
        &mut self,
        of_source: bool,
        only: Option<usize>,
        mut visit: impl FnMut(&mut Self, usize, Vec<Bytes>) -> Result<()>,
    ) -> Result<()> {
        for (db, _) in self
            .source_or_destination(of_source)?
            .key_counts_by_db()?
            .into_iter()
            .filter(|(db, _)| only.is_none_or(|only| only == *db))
        {
            let mut next = Some(Bytes::from_static(b"0"));
            while let Some(cursor) = next {
                let mut keys;
                (keys, next) = self.source_or_destination(of_source)?.scan(db, &cursor)?;
                keys.retain(|key| self.slots.as_ref().is_none_or(|slots| slots.contains(slot_of(key))));
                visit(self, db, keys)?;
            }
        }
        Ok(())
    }

    /// Calls `visit` with all keys of the source. Uses smaller batches after large values, because servers buffer the
    /// replies.
    fn scan_source_values(
        &mut self,
        mut visit: impl FnMut(&mut Self, usize, &[DumpedKey]) -> Result<()>,
    ) -> Result<()> {
        let mut count = 1;
        self.scan_key_names(true, None, |this, db, mut keys| {
            while !keys.is_empty() {
                let dumped = this.source()?.dump(db, &keys.split_off(keys.len().saturating_sub(count)))?;
                let bytes: usize = dumped.iter().filter_map(|it| it.payload.as_ref()).map(Bytes::len).sum();
                count = (dumped.len() * BATCH_BYTES / bytes.max(1)).clamp(1, BATCH_KEYS.min(2 * count));
                visit(this, db, &dumped)?;
            }
            Ok(())
        })
    }

    fn source_or_destination(&mut self, is_source: bool) -> Result<&mut ServerConnection> {
        if is_source { self.source() } else { Ok(&mut self.destination) }
    }

    /// Starts a step of the progress report, with the source's number of keys as its total.
    pub(super) fn begin_progress_step(&mut self, step: &'static str) -> Result<()> {
        let keys = self.source()?.key_count()?;
        self.job.report.begin_step(step, keys);
        Ok(())
    }

    /// Copies all keys by SCAN, and the libraries. Calls `between` after each batch, and once more before leftovers are
    /// deleted. An error of it keeps them, for example if the source has restarted under the scan.
    pub(super) fn copy_all(&mut self, mut between: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.begin_progress_step("copying")?;
        self.replace_earlier_copy(|this| {
            this.scan_source_values(|this, db, dumped| {
                this.write_and_count_keys(db, dumped)?;
                between(this)
            })?;
            between(this)
        })?;
        self.copy_libraries()
    }

    /// Deletes the keys that this copier has written, in one database or in all.
    pub(super) fn delete_written_keys(&mut self, only: Option<usize>) -> Result<()> {
        self.mark_as_leftovers(only);
        self.delete_leftovers()
    }

    /// Moves the written keys of one database, or of all, to `leftovers`.
    fn mark_as_leftovers(&mut self, only: Option<usize>) {
        if only.is_none() {
            self.job.report.uncount_copied(std::mem::take(&mut self.counted));
        }
        self.leftovers.extend(self.written.extract_if(|name| only.is_none_or(|db| db == db_of(*name))));
    }

    fn delete_leftovers(&mut self) -> Result<()> {
        for db in BTreeSet::from_iter(self.leftovers.iter().copied().map(db_of)) {
            self.scan_key_names(false, Some(db), |this, db, mut keys| {
                keys.retain(|key| this.leftovers.contains(&name_hash(db, key)));
                let missing = keys.into_iter().map(|key| DumpedKey { key, payload: None, deadline: UnixTime::ZERO });
                this.write_keys(db, &Vec::from_iter(missing)).map(drop)
            })?;
        }
        // Also forget the keys that the scan did not find: they have expired or were evicted.
        self.leftovers = HashSet::new();
        Ok(())
    }

    /// Compares the keys of an RDB file with the destination's.
    pub(super) fn compare_rdb(&mut self, rdb: &mut dyn Read) -> Result<()> {
        read_rdb_in_batches(
            rdb,
            |_| {},
            |db, keys| self.job.check_not_aborted().and_then(|()| self.compare(db, keys)),
        )?;
        self.compare_libraries()
    }

    /// Compares the source with the destination. Keys that other clients have written to the destination count as
    /// differences only with `--follow`.
    pub(super) fn compare_all(&mut self) -> Result<()> {
        let job = self.job;
        // With `--follow` a signal is the normal end, and must not abort the comparison.
        let check = || if job.transfer.follows { job.check_no_copier_failed() } else { job.check_not_aborted() };

        self.begin_progress_step("verifying")?;
        self.scan_source_values(|this, db, dumped| check().and_then(|()| this.compare(db, dumped)))?;

        let databases = self.source()?.key_counts_by_db()?;
        self.scan_key_names(false, None, |this, db, mut keys| {
            check()?;
            keys.retain(|key| job.transfer.follows || this.has_written(db, key));
            // Query only databases in which the source has keys: the source may refuse SELECT for any other database.
            if databases.iter().any(|(used, _)| *used == db) {
                keys = this.source()?.missing_keys(db, keys)?;
            }

            // Report only keys that the destination still has: a key may have expired on both sides since the SCAN.
            for DumpedKey { key, .. } in
                this.destination.dump(db, &keys)?.iter().filter(|it| exists_and_not_expiring_soon(it))
            {
                let is_own = this.has_written(db, key);
                job.report.record_differing_key(
                    if is_own { "the source lacks them" } else { "another client has written them" },
                    key,
                );
            }
            Ok(())
        })?;

        if !BTreeSet::from_iter(self.source()?.libraries()?).iter().eq(self.libraries.keys()) {
            return Err(TransferError::Other("the source's functions differ from those that were copied".to_owned()));
        }
        self.compare_libraries()
    }

    fn compare_libraries(&mut self) -> Result<()> {
        let found = if self.libraries.is_empty() { Vec::new() } else { self.destination.libraries()? };
        self.libraries.iter().find(|(text, _)| !found.contains(text)).map_or(Ok(()), |(_, name)| {
            Err(TransferError::Other(format!("the library {} differs at the destination", quote_key(name))))
        })
    }

    fn compare(&mut self, db: usize, wanted: &[DumpedKey]) -> Result<()> {
        if db >= DATABASES {
            wanted.iter().for_each(|it| _ = self.check_db_or_report_key(db, &it.key));
            return Ok(());
        }

        let found = self.destination.dump(db, &Vec::from_iter(wanted.iter().map(|dumped| dumped.key.clone())))?;
        let soon = clock::unix_time() + CLOCK_SKEW_TOLERANCE_MS;
        let digest = |dumped: &DumpedKey| decode_dump_payload(dumped.payload.as_ref()?).map(|value| value.digest(soon));

        // Allow deadlines to differ slightly: before Redis 7 they can only be estimated from the TTL.
        let slack_ms = self
            .source
            .as_ref()
            .map_or(0, ServerConnection::deadline_slack_ms)
            .max(self.destination.deadline_slack_ms());
        // An exported file is compared with the cluster that it came from.
        let is_backup = self.job.transfer.is_export && self.source.is_none();

        for (wanted, found) in wanted.iter().zip(&found).filter(|(wanted, _)| wanted.payload.is_some()) {
            let difference = match () {
                () if !exists_and_not_expiring_soon(wanted) && !exists_and_not_expiring_soon(found) => continue,
                () if found.payload.is_none() && is_backup => "the source lacks them",
                () if found.payload.is_none() => "the destination lacks them",
                () if wanted.payload != found.payload && digest(wanted).is_none_or(|it| Some(it) != digest(found)) => {
                    "their values differ"
                }
                () if wanted.deadline.abs_diff(found.deadline) > slack_ms => "their deadlines differ",
                () => continue,
            };
            self.job.report.record_differing_key(difference, &wanted.key);
        }

        self.job.report.count_compared(wanted.len() as u64);
        Ok(())
    }
}

/// A hash of a key's name, with its database in the lowest 32 bits.
fn name_hash(db: usize, key: &[u8]) -> u128 {
    xxh3_128(key) << 32 | db as u128
}

/// The database in a [`name_hash`].
fn db_of(name: u128) -> usize {
    name as u32 as usize
}

/// Whether a key exists, and is not about to expire.
fn exists_and_not_expiring_soon(dumped: &DumpedKey) -> bool {
    let soon = clock::unix_time() + CLOCK_SKEW_TOLERANCE_MS;
    let has_fields = |payload: &Bytes| {
        !rdb::has_field_deadlines(payload)
            || decode_dump_payload(payload).is_some_and(|hash| rdb::dump(hash.as_value(), soon).is_some())
    };
    dumped.payload.as_ref().is_some_and(has_fields) && (dumped.deadline == UnixTime::ZERO || dumped.deadline > soon)
}

pub(super) fn decode_dump_payload(payload: &[u8]) -> Option<rdb::RestoredValue<'static>> {
    rdb::restore(payload, &EncodingLimits::default(), RestoreChecks::ALL).ok()
}

/// Calls `visit` with batches of an RDB file's unexpired keys, and `other` with all other records. Returns the bytes
/// that were read beyond the file's end.
fn read_rdb_in_batches(
    rdb: &mut dyn Read,
    mut other: impl FnMut(Record<'_>),
    mut visit: impl FnMut(usize, &[DumpedKey]) -> Result<()>,
) -> Result<Vec<u8>> {
    let mut batch = Vec::new();
    let mut batch_db = 0;
    let mut bytes = 0;
    let mut now = clock::unix_time();

    let rest = file::read(rdb, &EncodingLimits::default(), |record| {
        let Record::Key { db, key, deadline, value } = &record else {
            other(record);
            return Ok(());
        };
        let is_live = deadline.is_none_or(|deadline| deadline > now);
        let Some(payload) = rdb::dump(value.as_value(), now).filter(|_| is_live) else {
            other(record);
            return Ok(());
        };

        if !batch.is_empty() && (*db != batch_db || batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES) {
            visit(batch_db, &std::mem::take(&mut batch))?;
            bytes = 0;
            now = clock::unix_time();
        }

        batch_db = *db;
        bytes += payload.len();
        let key = Bytes::copy_from_slice(key);
        let deadline = deadline.unwrap_or(UnixTime::ZERO);
        batch.push(DumpedKey { key, payload: Some(payload.into()), deadline });
        Ok::<_, TransferError>(())
    })?;

    visit(batch_db, &batch)?;
    Ok(rest)
}
