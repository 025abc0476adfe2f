//! Writes all keys of a cluster to one RDB file.
//!
//! A backup must succeed while clients write. So the file is compared with the keys as they were read, and only with
//! `--verify` with the cluster as it is afterwards.

use std::{
    collections::HashSet,
    fs::{self, File},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use bytes::Bytes;
use rondache_request::REDIS_VERSION;
use rondache_store::{
    rdb::{
        self, Format, Restored,
        file::{self, Record, Records, Writer, shown},
    },
    types::limits::EncodingLimits,
};
use rondache_system::{clock, disk};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Result, TransferError, about,
    copier::{Copier, Job, decode},
    open,
    peer::Peer,
};

/// A digest of keys with their values and deadlines.
#[derive(Default, PartialEq, Eq)]
struct Content {
    /// Fields that have expired by this time do not count.
    began_ms: u64,
    keys: u64,
    digest: u128,
}

impl Content {
    fn add(&mut self, db: usize, key: &[u8], deadline_ms: u64, value: &Restored<'_>) {
        let parts = [self.digest, db as u128, xxh3_128(key), deadline_ms.into(), value.digest(self.began_ms)];
        self.digest = xxh3_128(parts.map(u128::to_le_bytes).as_flattened());
        self.keys += 1;
    }
}

/// Replaces the file only when the new one is complete, and was read back.
pub(super) fn to_file(job: &Job<'_>, path: &Path) -> Result<()> {
    if path.metadata().is_ok_and(|file| !file.is_file()) {
        return Err(about(path, "it is no regular file"));
    }
    if path.exists() && !job.transfer.replaces {
        return Err(about(path, "it exists already; --replace writes over it"));
    }
    let mut source = Peer::connect(&job.transfer.node)?;
    let temporary = path.with_added_extension(format!("{}.tmp", std::process::id()));
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)
        .map_err(|error| about(path, error))?;
    let written = write(job, &mut source, &file, path).and_then(|content| {
        file.sync_all().map_err(|error| about(path, error))?;
        read_back(job, &temporary, &content)?;
        disk::rename(&temporary, path).map(|()| content.keys).map_err(|error| about(path, error))
    });
    if written.is_err() {
        // Ignore a failed cleanup, so that the original error is reported.
        let _ = fs::remove_file(&temporary);
    }
    let keys = written?;
    if job.transfer.verifies {
        Copier::new(job, None, &job.transfer.node, None)?.compare_rdb(&mut open(path, &job.report, "verifying")?)?;
    } else {
        job.report.count_compared(keys);
    }
    Ok(())
}

fn read_back(job: &Job<'_>, path: &Path, wanted: &Content) -> Result<()> {
    let mut found = Content { began_ms: wanted.began_ms, ..Content::default() };
    file::read(&mut open(path, &job.report, "checking")?, &EncodingLimits::default(), |record| {
        if let Record::Key { db, key, deadline_ms, value } = record {
            found.add(db, key, deadline_ms.unwrap_or(0), &value);
        }
        job.check()
    })
    .map_err(|error| about(path, error))?;
    if found == *wanted { Ok(()) } else { Err(about(path, "it differs from the keys that were read")) }
}

fn write(job: &Job<'_>, source: &mut Peer, file: &File, path: &Path) -> Result<Content> {
    let mut content = Content { began_ms: clock::unix_ms(), ..Content::default() };
    let (format, failed) = (job.transfer.format, |error| about(path, error));
    let (mut writer, mut records) = (Writer::begin(file, format).map_err(failed)?, Records::default());
    records.aux("redis-ver", REDIS_VERSION.as_bytes());
    records.aux("ctime", (clock::unix_ms() / 1000).to_string().as_bytes());
    for text in source.libraries()? {
        job.report.count_library(&text);
        records.library(&text);
    }
    let databases = source.databases()?;
    job.report.begin("copying", databases.iter().map(|(_, keys)| keys).sum());
    for (db, count) in databases {
        records.size(db, count as usize);
        // SCAN may return a key twice, and Redis refuses such a file.
        let (mut next, mut seen) = (Some(Bytes::from_static(b"0")), HashSet::new());
        while let Some(cursor) = next {
            job.check()?;
            let mut keys;
            (keys, next) = source.scan(db, &cursor)?;
            keys.retain(|key| seen.insert(xxh3_128(key)));
            for dumped in source.dump(db, &keys)? {
                let Some(payload) = &dumped.payload else { continue };
                let value =
                    decode(payload).ok_or_else(|| about(path, format!("{} cannot be read", shown(&dumped.key))))?;
                if format.is_none() && rdb::has_field_deadlines(payload) {
                    return Err(TransferError::Other(format!(
                        "the fields of {} have TTLs, which Redis and Valkey store differently: choose --format redis or \
                         --format valkey. Rondache reads both",
                        shown(&dumped.key)
                    )));
                }
                if rdb::has_field_deadlines(payload) && rdb::dump(value.as_value(), content.began_ms).is_none() {
                    continue;
                }
                content.add(db, &dumped.key, dumped.deadline_ms, &value);
                let how = (format.unwrap_or(Format::Redis), content.began_ms);
                records.key(db, &dumped.key, Some(dumped.deadline_ms).filter(|ms| *ms > 0), value.as_value(), how);
            }
            let before = writer.keys();
            writer.write(&mut records).map_err(failed)?;
            job.report.count_copied(writer.keys() - before, keys.len() as u64);
        }
    }
    writer.write(&mut records).and_then(|()| writer.finish()).map(|_| content).map_err(failed)
}
