//! Writes all keys of a cluster to one RDB file.
//!
//! A backup must succeed while clients write. So the finished file is checked against a digest of the keys as they were
//! read. Only `--verify` also compares it with the live cluster. An earlier file stays until all checks have passed.

use std::{
    collections::HashSet,
    fs::{self, File},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::Instant,
};

use bytes::Bytes;
use rondache_protocol::time::UnixTime;
use rondache_request::REDIS_VERSION;
use rondache_store::{
    rdb::{
        self, Format, RestoredValue,
        file::{self, Record, RecordBuffer, Writer, quote_key},
    },
    types::limits::EncodingLimits,
};
use rondache_system::{clock, disk};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Result, TransferError,
    copier::{Copier, Job, decode_dump_payload},
    file_error, open_with_progress,
    peer::ServerConnection,
};

/// A digest of keys with their values and deadlines.
#[derive(Default, PartialEq, Eq)]
struct ContentDigest {
    /// When the export began. Hash fields that had expired by then are left out of the digest.
    began_at: UnixTime,
    keys: u64,
    digest: u128,
}

impl ContentDigest {
    fn add(&mut self, db: usize, key: &[u8], deadline: UnixTime, value: &RestoredValue<'_>) {
        let parts = [self.digest, db as u128, xxh3_128(key), deadline.as_ms().into(), value.digest(self.began_at)];
        self.digest = xxh3_128(parts.map(u128::to_le_bytes).as_flattened());
        self.keys += 1;
    }
}

/// The fields of INFO that change if a node loses or moves many keys at once, which a SCAN does not notice.
struct LossIndicators {
    read_at: Instant,
    run_id: Option<String>,
    /// How many slots have begun empty at the node.
    empty_slots: u64,
    /// How many SWAPDB commands have succeeded since the statistics were reset.
    swaps: u64,
}

impl LossIndicators {
    fn read(source: &mut ServerConnection) -> Result<Self> {
        let stats = source.info_field("commandstats", "cmdstat_swapdb")?.unwrap_or_default();
        let count = |name| stats.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok()).unwrap_or(0u64);
        Ok(Self {
            read_at: Instant::now(),
            run_id: source.info_field("server", "run_id")?,
            empty_slots: source.info_number("cluster", "cluster_takeovers_cold")?,
            swaps: count("calls=").saturating_sub(count("failed_calls=")),
        })
    }

    /// Fails if the export may have missed keys that existed when these fields were read.
    fn check_unchanged(&self, source: &mut ServerConnection) -> Result<()> {
        let now = Self::read(source)?;
        // After a broken connection, `source` may be connected to another member. That member's counters at the start
        // of the export are unknown, so any slot that has ever begun empty there counts as a loss.
        let is_same_node = now.run_id == self.run_id;
        let is_young = source.info_number("server", "uptime_in_seconds")? <= self.read_at.elapsed().as_secs();
        let event = match () {
            () if !is_same_node && is_young => "the node has restarted",
            () if now.empty_slots > if is_same_node { self.empty_slots } else { 0 } => "slots have lost their keys",
            () if is_same_node && now.swaps > 0 && now.swaps != self.swaps => "a client has sent SWAPDB",
            () => return Ok(()),
        };
        Err(TransferError::Other(format!("{event}, so the export may lack keys. No file was written or replaced")))
    }
}

/// Exports all keys to a temporary file, checks that file, and only then renames it to `path`.
pub(super) fn to_file(job: &Job<'_>, path: &Path) -> Result<()> {
    check_may_write(job, path)?;
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)
        .map_err(|error| file_error(path, error))?;

    let written = write_and_check(job, (&file, &temporary), path)
        .and_then(|()| check_may_write(job, path))
        .and_then(|()| disk::rename(&temporary, path).map_err(|error| file_error(path, error)));
    if written.is_err() {
        // Ignore a failed cleanup, so that the original error is reported.
        let _ = fs::remove_file(&temporary);
    }
    written
}

fn check_may_write(job: &Job<'_>, path: &Path) -> Result<()> {
    match path.metadata() {
        Ok(file) if !file.is_file() => Err(file_error(path, "it is no regular file")),
        Ok(_) if !job.transfer.replaces => Err(file_error(path, "it exists already; --replace writes over it")),
        _ => Ok(()),
    }
}

/// Writes the temporary file, and checks it. `path` is only for error messages.
fn write_and_check(job: &Job<'_>, (file, temporary): (&File, &Path), path: &Path) -> Result<()> {
    let mut source = ServerConnection::connect(&job.transfer.node)?;
    let before = LossIndicators::read(&mut source)?;
    let content = write_rdb(job, &mut source, file, path)?;
    file.sync_all().map_err(|error| file_error(path, error))?;

    verify_written_file(job, temporary, &content)?;
    source.confirm_no_slot_was_cut_off()?;
    before.check_unchanged(&mut source)?;

    if !job.transfer.verifies {
        job.report.count_compared(content.keys);
        return Ok(());
    }

    let mut written = open_with_progress(temporary, &job.report, "verifying")?;
    Copier::new(job, None, &job.transfer.node, None)?.compare_rdb(&mut written)?;
    if job.report.has_differences() {
        return Err(file_error(path, "it was not written or replaced. Leave out --verify while clients write"));
    }
    Ok(())
}

fn verify_written_file(job: &Job<'_>, path: &Path, wanted: &ContentDigest) -> Result<()> {
    let mut found = ContentDigest { began_at: wanted.began_at, ..ContentDigest::default() };
    file::read(&mut open_with_progress(path, &job.report, "checking")?, &EncodingLimits::default(), |record| {
        if let Record::Key { db, key, deadline, value } = record {
            found.add(db, key, deadline.unwrap_or(UnixTime::ZERO), &value);
        }
        job.check_not_aborted()
    })
    .map_err(|error| file_error(path, error))?;
    if found == *wanted { Ok(()) } else { Err(file_error(path, "it differs from the keys that were read")) }
}

fn write_rdb(job: &Job<'_>, source: &mut ServerConnection, file: &File, path: &Path) -> Result<ContentDigest> {
    let mut content = ContentDigest { began_at: clock::unix_time(), ..ContentDigest::default() };
    let format = job.transfer.format;
    let failed = |error| file_error(path, error);
    let mut writer = Writer::begin(file, format).map_err(failed)?;

    let mut records = RecordBuffer::default();
    records.push_aux("redis-ver", REDIS_VERSION.as_bytes());
    records.push_aux("ctime", clock::unix_time().as_secs().to_string().as_bytes());
    for text in source.libraries()? {
        job.report.count_library(&text);
        records.push_library(&text);
    }

    let databases = source.key_counts_by_db()?;
    job.report.begin_step("copying", databases.iter().map(|(_, keys)| keys).sum());
    for (db, count) in databases {
        records.push_db_size(db, count as usize);

        // Skip keys that SCAN returns twice, because Redis refuses a file with duplicate keys.
        let mut next = Some(Bytes::from_static(b"0"));
        let mut seen = HashSet::new();
        while let Some(cursor) = next {
            job.check_not_aborted()?;
            let mut keys;
            (keys, next) = source.scan(db, &cursor)?;
            keys.retain(|key| seen.insert(xxh3_128(key)));

            for dumped in source.dump(db, &keys)? {
                let Some(payload) = &dumped.payload else { continue };
                let value = decode_dump_payload(payload)
                    .ok_or_else(|| file_error(path, format!("{} cannot be read", quote_key(&dumped.key))))?;
                if format.is_none() && rdb::has_field_deadlines(payload) {
                    return Err(TransferError::Other(format!(
                        "the fields of {} have TTLs, which Redis and Valkey store differently: choose --format redis or \
                         --format valkey. Rondache reads both",
                        quote_key(&dumped.key)
                    )));
                }
                if rdb::has_field_deadlines(payload) && rdb::dump(value.as_value(), content.began_at).is_none() {
                    continue;
                }

                content.add(db, &dumped.key, dumped.deadline, &value);
                let how = (format.unwrap_or(Format::Redis), content.began_at);
                records.push_key(
                    db,
                    &dumped.key,
                    Some(dumped.deadline).filter(|deadline| *deadline > UnixTime::ZERO),
                    value.as_value(),
                    how,
                );
            }

            let before = writer.key_count();
            writer.write(&mut records).map_err(failed)?;
            job.report.count_copied(writer.key_count() - before, keys.len() as u64);
        }
    }

    writer.write(&mut records).and_then(|()| writer.finish()).map(|_| content).map_err(failed)
}
