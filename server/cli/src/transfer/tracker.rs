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
    peer::{PAUSE, REPLY_TIMEOUT},
};
use crate::{
    Target,
    client::{Client, Requests},
};

/// How long to wait for the invalidations of all nodes of a cluster.
const SETTLING: Duration = Duration::from_millis(200);
/// Dirty keys are copied again after this many times the duration of the last round, which leaves the source time for
/// its clients.
const REST_FACTOR: u32 = 2;

/// The connection for invalidations, and what it has reported.
struct Tracker {
    link: Client,
    /// The changed keys, without their databases, which invalidations do not name. Bound: the source's keys.
    dirty: BTreeSet<Bytes>,
    /// Whether any key may have changed.
    is_flushed: bool,
}

impl Tracker {
    fn connect(source: &Target) -> Result<Self> {
        let mut link = Client::connect(source)?.with_timeout(REPLY_TIMEOUT / 2);
        link.ask(&["HELLO", "3"])?;
        link.ask(&["CLIENT", "TRACKING", "ON", "BCAST"])?;
        Ok(Self { link, dirty: BTreeSet::new(), is_flushed: false })
    }

    /// Takes all invalidations that the server has made so far.
    fn catch_up(&mut self) -> Result<()> {
        self.link.send(&Requests::of(&[b"PING"]))?;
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

    fn copy_dirty(&mut self, copier: &mut Copier<'_>) -> Result<()> {
        let keys = Vec::from_iter(std::mem::take(&mut self.dirty));
        if keys.is_empty() {
            return Ok(());
        }
        let databases = copier.source()?.databases()?.into_iter().chain(copier.destination.databases()?);
        for db in databases.map(|(db, _)| db).collect::<BTreeSet<_>>() {
            for keys in keys.chunks(BATCH_KEYS) {
                let dumped = copier.source()?.dump(db, keys)?;
                copier.store(db, &dumped)?;
            }
        }
        copier.job.report.count_writes(keys.len() as u64);
        Ok(())
    }
}

/// Copies all keys, and follows the source until a signal has come. After a flush or a broken link it begins again.
pub(super) fn follow(copier: &mut Copier<'_>, source: &Target) -> Result<()> {
    let (job, mut broken) = (copier.job, None::<Instant>);
    loop {
        let reason = match Tracker::connect(source)
            .and_then(|mut tracker| run(copier, &mut tracker, source, broken.take().is_some()))
        {
            Err(TransferError::Client(error)) if error.is_transient() => error.to_string(),
            ended => return ended,
        };
        job.report.note(&format!("{} is copied again ({reason}).", source.node));
        if broken.get_or_insert_with(Instant::now).elapsed() > REPLY_TIMEOUT {
            return Err(TransferError::Other(reason));
        }
        job.check()?;
        thread::sleep(PAUSE);
    }
}

/// Uses one connection until it breaks, or the copy is complete. `has_old`: the destination has an earlier copy.
fn run(copier: &mut Copier<'_>, tracker: &mut Tracker, source: &Target, mut has_old: bool) -> Result<()> {
    let job = copier.job;
    if has_old {
        copier.check_source_has_keys()?;
    }
    // A cluster invalidates all keys once, when its nodes have begun to report to each other.
    thread::sleep(SETTLING);
    tracker.catch_up()?;
    tracker.is_flushed = true;
    loop {
        if std::mem::take(&mut tracker.is_flushed) {
            if std::mem::replace(&mut has_old, true) {
                copier.clear(None)?;
            }
            copier.copy_all(|_| tracker.catch_up())?;
            job.report.begin_following(&source.node);
        }
        job.check_others()?;
        let (is_last, began) = (job.is_stopped.load(Relaxed), Instant::now());
        if is_last {
            thread::sleep(SETTLING);
        }
        tracker.catch_up()?;
        if tracker.is_flushed {
            job.report.note(&format!("{} is copied again, because any key may have changed.", source.node));
            continue;
        }
        if is_last {
            // Copy all streams again, because changes of consumer groups cause no invalidation.
            tracker.dirty.append(&mut copier.streams);
        }
        tracker.copy_dirty(copier)?;
        if is_last {
            return copier.copy_libraries();
        }
        thread::sleep((began.elapsed() * REST_FACTOR).clamp(SETTLING / 10, SETTLING));
    }
}
