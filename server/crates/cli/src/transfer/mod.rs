//! `rondache import` and `rondache export`: copy keys between a cluster and a file or another server. Both are ordinary
//! clients, and copy with DUMP and RESTORE and absolute deadlines. Both end with a comparison, and fail if it finds a
//! difference.
//!
//! | module | holds |
//! |---|---|
//! | `grammar` | their command lines |
//! | `peer` | a connection that is made again if it breaks |
//! | `pieces` | reads a key that is too large for DUMP |
//! | `copier` | copies and compares the keys of one source |
//! | `replica` | reads a Redis as its replica does (PSYNC), and follows its writes |
//! | `tracker` | follows a server that does not allow that |
//! | `export` | writes an RDB file |
//! | `report` | progress, and the summary |
//!
//! This is not part of a node, so that following a Redis cannot interfere with the ownership of slots.

mod copier;
mod export;
pub(crate) mod grammar;
mod peer;
mod pieces;
mod replica;
mod report;
mod tracker;

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use rondache_cluster::restart::SlotBits;
use rondache_protocol::resp::value::Value;
use rondache_store::{
    rdb::{
        Format,
        file::{self, FileError},
    },
    types::limits::EncodingLimits,
};

use self::{
    copier::{Copier, Job},
    peer::ServerConnection,
    report::Report,
};
use crate::{Target, client::ClientError};

/// Where keys come from, or go to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileOrServer {
    /// An RDB file.
    File(PathBuf),
    /// A Redis, a Valkey or a Rondache.
    Server(Target),
}

/// A parsed `import` or `export`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// A node of the cluster.
    pub node: Target,
    /// The source of an import, or the destination of an export.
    pub other: FileOrServer,
    /// `true` for `rondache export`, `false` for `rondache import`.
    pub is_export: bool,
    /// `--follow`: keep copying the source's changes until a signal arrives.
    pub follows: bool,
    /// `--verify`: also compare an exported file with the cluster.
    pub verifies: bool,
    /// `--replace`: overwrite existing keys, or an existing file.
    pub replaces: bool,
    /// `--scan`: read the source by SCAN, not as its replica.
    pub scans: bool,
    /// `--format`: whether to export in the RDB format of Redis or of Valkey.
    pub format: Option<Format>,
}

/// Why a copy is not complete.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// A server cannot be reached, or refuses.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An RDB file or stream cannot be read.
    #[error(transparent)]
    Rdb(#[from] FileError),
    /// Any other reason, as a sentence.
    #[error("{0}")]
    Other(String),
    /// A signal has come, or the copy of another source has failed.
    #[error("interrupted: the copy is not complete")]
    Interrupted,
}

type Result<T> = std::result::Result<T, TransferError>;

fn file_error(path: &Path, error: impl std::fmt::Display) -> TransferError {
    TransferError::Other(format!("{}: {error}", path.display()))
}

/// Runs the import or export, and prints a summary. `is_stopped` is set by a signal.
///
/// # Errors
/// The copy has failed, has left out keys, or differs from its source.
pub fn run(transfer: &Transfer, is_stopped: &AtomicBool) -> std::result::Result<(), TransferError> {
    let job = Job { transfer, report: Report::new(), is_stopped, has_failed: AtomicBool::new(false) };
    let copied = check_is_rondache(&transfer.node).and_then(|()| match (&transfer.other, transfer.is_export) {
        (FileOrServer::File(_), _) if transfer.follows => {
            Err(TransferError::Other("--follow needs a server, not a file".into()))
        }
        (FileOrServer::File(path), false) => import_file(&job, path),
        (FileOrServer::File(path), true) => export::to_file(&job, path),
        (FileOrServer::Server(server), false) => copy_between_servers(&job, server, &transfer.node),
        (FileOrServer::Server(server), true) => copy_between_servers(&job, &transfer.node, server),
    });
    job.report.finish(copied)
}

/// Checks that `--node` is a Rondache node. The flag defaults to Redis's default address. Without this check, a
/// forgotten flag or swapped addresses would make this tool write to Redis.
fn check_is_rondache(node: &Target) -> Result<()> {
    let problem = "is no Rondache node: --node names the Rondache side, and the URL the other server";
    match ServerConnection::connect(node)?.is_rondache() {
        true => Ok(()),
        false => Err(TransferError::Other(format!("{} {problem}", node.node))),
    }
}

fn open_with_progress(path: &Path, report: &Report, step: &'static str) -> Result<impl io::Read> {
    let file = File::open(path).map_err(|error| file_error(path, error))?;
    Ok(report.begin_file_step(step, file.metadata().map_or(0, |file| file.len()), file))
}

fn import_file(job: &Job<'_>, path: &Path) -> Result<()> {
    let mut copier = Copier::new(job, None, &job.transfer.node, None)?;
    let in_file = |error| if let TransferError::Rdb(error) = error { file_error(path, error) } else { error };

    // Read the whole file once before importing: its checksum is at the end, and no damaged value may reach the
    // cluster.
    let mut whole = open_with_progress(path, &job.report, "checking")?;
    let rest = file::read(&mut whole, &EncodingLimits::default(), |_| job.check_not_aborted()).map_err(in_file)?;
    if !rest.is_empty() || whole.read(&mut [0]).is_ok_and(|len| len > 0) {
        return Err(file_error(
            path,
            "commands follow its keys, as in an append-only file. Start its server, and import from that",
        ));
    }

    copier.import_rdb(&mut open_with_progress(path, &job.report, "copying")?).map_err(in_file)?;
    copier.compare_rdb(&mut open_with_progress(path, &job.report, "verifying")?).map_err(in_file)
}

fn copy_between_servers(job: &Job<'_>, from: &Target, to: &Target) -> Result<()> {
    let mut source = ServerConnection::connect(from)?;
    let mut destination = ServerConnection::connect(to)?;

    if source.has_same_keys_as(&mut destination)? {
        let problem = "are the same server, or members of the same cluster";
        return Err(TransferError::Other(format!("{} and {} {problem}", from.node, to.node)));
    }
    if destination.is_cluster() {
        let problem =
            "redirects clients, so it cannot be the destination. Use a single server, or the main port of a node";
        return Err(TransferError::Other(format!("{} {problem}", to.node)));
    }
    if job.transfer.follows && !destination.key_counts_by_db()?.is_empty() {
        let problem = "has keys, but after --follow it must be equal to the source. Send it FLUSHALL first";
        return Err(TransferError::Other(format!("{} {problem}", to.node)));
    }

    let sources = masters_with_slots(&mut source, from)?;
    if sources.is_empty() {
        return Err(TransferError::Other(format!("{} knows no master that has slots", from.node)));
    }
    job.report.set_source_count(sources.len());

    let copy = |(master, slots): &(Target, Option<SlotBits>)| {
        let copied =
            Copier::new(job, Some(master), to, slots.clone()).and_then(|mut copier| copy_server(&mut copier, master));
        job.has_failed.fetch_or(copied.is_err(), Relaxed);
        copied
    };
    let results: Vec<Result<()>> = thread::scope(|scope| {
        let threads: Vec<_> = sources.iter().map(|master| scope.spawn(move || copy(master))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or(Err(TransferError::Interrupted))).collect()
    });

    let errors = results.into_iter().filter_map(std::result::Result::err);
    errors.min_by_key(|error| matches!(error, TransferError::Interrupted)).map_or(Ok(()), Err)?;

    // Fail if slots have moved between the source's masters: each copier compared only its master's initial slots.
    if !masters_with_slots(&mut source, from)?.iter().all(|(_, now)| sources.iter().any(|(_, before)| before == now)) {
        return Err(TransferError::Other(format!("slots of {} have moved, so the copy may lack keys", from.node)));
    }
    source.confirm_no_slot_was_cut_off()
}

fn copy_server(copier: &mut Copier<'_>, source: &Target) -> Result<()> {
    let transfer = copier.job.transfer;
    if transfer.is_export || transfer.scans || !replica::copy(copier, source)? {
        if transfer.follows { tracker::follow(copier, source)? } else { copier.copy_all(|_| Ok(()))? }
    }
    copier.job.report.end_following(&source.node);
    copier.compare_all()
}

/// The masters of a Redis Cluster, each with its slots. For any other server, returns just that server.
fn masters_with_slots(source: &mut ServerConnection, target: &Target) -> Result<Vec<(Target, Option<SlotBits>)>> {
    if !source.is_cluster() {
        return Ok(vec![(target.clone(), None)]);
    }

    let mut masters: Vec<(String, Vec<std::ops::RangeInclusive<i64>>)> = Vec::new();
    let (own_host, _) = target.node.rsplit_once(':').unwrap_or_default();
    let Value::Array(ranges) = source.query(&[b"CLUSTER", b"SLOTS"])? else { return Ok(Vec::new()) };
    for range in ranges {
        let Value::Array(range) = range else { continue };
        let [Value::Integer(first), Value::Integer(last), Value::Array(master), ..] = &range[..] else { continue };
        let [host, Value::Integer(port), ..] = &master[..] else { continue };

        let node = match String::from_utf8_lossy(host.as_bytes().unwrap_or_default()) {
            host if host.is_empty() || host == "?" => format!("{own_host}:{port}"),
            host if host.contains(':') => format!("[{host}]:{port}"),
            host => format!("{host}:{port}"),
        };
        match masters.iter_mut().find(|(known, _)| *known == node) {
            Some((_, slots)) => slots.push(*first..=*last),
            None => masters.push((node, vec![*first..=*last])),
        }
    }

    let masters = masters.into_iter().map(|(node, ranges)| {
        (
            Target { node, ..target.clone() },
            Some(SlotBits::from_predicate(|slot| ranges.iter().any(|it| it.contains(&slot.into())))),
        )
    });
    Ok(masters.collect())
}
