//! Follows a server that has no replication stream for this tool. It asks for the invalidations of all keys, as a
//! client-side cache does, and copies each key again that has changed.

use std::{
    collections::BTreeSet,
    sync::atomic::Ordering::Relaxed,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rondache_protocol::resp::value::Value;

use super::{
    Result, TransferError,
    copier::{BATCH_KEYS, Copier},
    peer::{REPLY_TIMEOUT, RETRY_PAUSE},
};
use crate::{
    Target,
    client::{Client, Requests},
};

/// How long to wait for the invalidations of all nodes of a cluster.
const INVALIDATION_WAIT: Duration = Duration::from_millis(200);
/// After copying the changed keys, pause this many times as long as the copying took (within bounds). That leaves the
/// source time for its clients.
const RECOPY_PAUSE_FACTOR: u32 = 2;

/// The connection for invalidations, and what it has reported.
struct Tracker {
    link: Client,
    /// The changed keys, without their databases, which invalidations do not name. Bound: the source's keys.
    dirty: BTreeSet<Bytes>,
    /// Whether the source has invalidated all keys, as after a flush, so that everything must be copied again.
    is_flushed: bool,
}

impl Tracker {
    fn connect(source: &Target) -> Result<Self> {
        let mut link = Client::connect(source)?.with_timeout(REPLY_TIMEOUT / 2);
        link.query(&["HELLO", "3"])?;
        link.query(&["CLIENT", "TRACKING", "ON", "BCAST"])?;
        Ok(Self { link, dirty: BTreeSet::new(), is_flushed: false })
    }

    /// Reads all invalidations that the server has sent so far, and records them in `dirty` and `is_flushed`.
    fn drain_invalidations(&mut self) -> Result<()> {
        self.link.send(&Requests::single(&[b"PING"]))?;
        while let Value::Push(push) = self.link.receive()? {
            match push.last() {
                Some(Value::Array(keys)) => {
                    self.dirty.extend(keys.iter().filter_map(Value::as_bytes).map(Bytes::copy_from_slice))
                }
                _ => self.is_flushed = true,
            }
        }
        Ok(())
    }

    fn recopy_dirty_keys(&mut self, copier: &mut Copier<'_>) -> Result<()> {
        let keys = Vec::from_iter(std::mem::take(&mut self.dirty));
        if keys.is_empty() {
            return Ok(());
        }

        let databases = copier.source()?.key_counts_by_db()?.into_iter().chain(copier.destination.key_counts_by_db()?);
        for db in databases.map(|(db, _)| db).collect::<BTreeSet<_>>() {
            for keys in keys.chunks(BATCH_KEYS) {
                let dumped = copier.source()?.dump(db, keys)?;
                copier.write_keys(db, &dumped)?;
            }
        }

        copier.job.report.count_writes(keys.len() as u64);
        Ok(())
    }
}

/// Copies all keys, and then their changes until a signal stops this tool. Starts over after a flush or a broken link.
pub(super) fn follow(copier: &mut Copier<'_>, source: &Target) -> Result<()> {
    let job = copier.job;
    let mut broken = None::<Instant>;
    loop {
        let tracker = Tracker::connect(source).inspect(|_| broken = None);
        let reason = match tracker.and_then(|mut tracker| copy_and_track_changes(copier, &mut tracker, source)) {
            Err(TransferError::Client(error)) if error.is_transient() => error.to_string(),
            ended => return ended,
        };

        job.report.print_unless_repeated(&format!("{} is copied again ({reason}).", source.node));
        if broken.get_or_insert_with(Instant::now).elapsed() > REPLY_TIMEOUT {
            return Err(TransferError::Other(reason));
        }

        job.check_not_aborted()?;
        thread::sleep(RETRY_PAUSE);
    }
}

/// Copies all keys and then their changes, until the tracker's connection breaks or this tool is stopped.
fn copy_and_track_changes(copier: &mut Copier<'_>, tracker: &mut Tracker, source: &Target) -> Result<()> {
    let job = copier.job;
    copier.check_source_has_kept_its_keys()?;

    // A cluster invalidates all keys when tracking starts. Consume that message now: if it arrived during the copy, all
    // keys would be copied again.
    thread::sleep(INVALIDATION_WAIT);
    tracker.drain_invalidations()?;
    tracker.is_flushed = true;

    loop {
        if std::mem::take(&mut tracker.is_flushed) {
            copier.copy_all(|_| tracker.drain_invalidations())?;
            job.report.begin_following(&source.node);
        }

        job.check_no_copier_failed()?;
        let is_last = job.is_stopped.load(Relaxed);
        let began = Instant::now();
        if is_last {
            thread::sleep(INVALIDATION_WAIT);
        }

        tracker.drain_invalidations()?;
        if tracker.is_flushed {
            job.report
                .print_unless_repeated(&format!("{} is copied again, because any key may have changed.", source.node));
            continue;
        }

        if is_last {
            // Copy all streams again, because changes of consumer groups cause no invalidation.
            tracker.dirty.append(&mut copier.streams);
        }
        tracker.recopy_dirty_keys(copier)?;
        if is_last {
            return copier.copy_libraries();
        }

        thread::sleep((began.elapsed() * RECOPY_PAUSE_FACTOR).clamp(INVALIDATION_WAIT / 10, INVALIDATION_WAIT));
    }
}
