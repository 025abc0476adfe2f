//! Reads a Redis or a Valkey as its replica does: a snapshot, and then its writes.
//!
//! The destination is not a real replica. It expires keys by its own clock, refuses commands over several slots, and
//! may not know an option. So a write is passed on as it is only if it gives the same result. Otherwise its keys become
//! *dirty*:
//!
//! ```text
//!  in sync ── a write cannot be passed on ──► dirty ── DUMP at offset n, RESTORE ──► ahead ── the stream passes n ──► in sync
//! ```
//! Writes to keys that are dirty or ahead are skipped.

use std::{
    collections::{BTreeSet, HashMap},
    io::Read as _,
    sync::atomic::Ordering::Relaxed,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use rondache_protocol::{
    command::{self, keys_of},
    resp::value::Value,
};
use rondache_store::{
    DATABASES,
    rdb::file::{FileError, FileErrorKind},
};

use super::{
    Result, TransferError,
    copier::{BATCH_KEYS, Copier},
    peer::{REPLY_TIMEOUT, RETRY_PAUSE},
};
use crate::{
    Target,
    client::{Client, ClientError, Requests},
};

/// The length of the mark that ends a snapshot of unknown length.
const EOF_MARK_LEN: usize = 40;
/// The time between two acknowledgements, which keep the link alive.
const ACK_INTERVAL: Duration = Duration::from_millis(250);
/// After copying out-of-sync keys again, pause this many times as long as the copying took. That leaves the source time
/// for its clients even if the keys are large.
const RECOPY_PAUSE_FACTOR: u32 = 4;
/// A PTTL at the destination precedes each replayed update. If it returns less than this, the key is copied again,
/// because it may have expired between the PTTL and the update.
const SAFE_REPLAY_TTL_MS_MIN: i64 = 1000;

/// Commands of the stream that change no key.
const IGNORED_COMMANDS: [&str; 7] = ["ping", "multi", "exec", "replconf", "publish", "spublish", "script"];
/// Commands that could have another result at the destination, so their keys are copied again instead. Some depend on
/// more than the keys that they name. Some depend on the server: hash fields may have expired early, and equal
/// HyperLogLogs may have different bytes. Some set a relative TTL (in replication streams before Redis 7), which would
/// start late at the destination and get jitter there.
const UNREPLAYABLE_COMMANDS: [&str; 17] = [
    "expire",
    "pexpire",
    "setex",
    "psetex",
    "sort",
    "move",
    "copy",
    "pfadd",
    "pfmerge",
    "pfcount",
    "pfdebug",
    "hpexpireat",
    "hpersist",
    "hsetex",
    "hgetex",
    "restore",
    "hexpireat",
];

type DbAndKey = (usize, Bytes);

/// Copies the source by PSYNC, and with `--follow` also its later writes. Returns `false` if the caller must use SCAN.
pub(super) fn copy(copier: &mut Copier<'_>, source: &Target) -> Result<bool> {
    let mut replica = Replica { copier, source, position: None, keys: OutOfSyncKeys::default() };
    let mut heard = Instant::now();
    loop {
        let before = replica.position.clone();
        let reason = match replica.run_psync_session() {
            Ok(None) => return Ok(true),
            Ok(Some(refusal)) => {
                replica.announce_scan(&format!("it refuses PSYNC ({refusal})"));
                return Ok(false);
            }
            Err(TransferError::Client(error)) if error.is_transient() => error.to_string(),
            Err(TransferError::Rdb(error @ FileError { fault: FileErrorKind::Cut | FileErrorKind::Io(_), .. })) => {
                error.to_string()
            }
            Err(TransferError::Rdb(error)) => {
                replica.announce_scan(&format!("its snapshot cannot be read: {error}"));
                return Ok(false);
            }
            Err(error) => return Err(error),
        };

        let job = replica.copier.job;
        if replica.position != before {
            heard = Instant::now();
        }
        job.report
            .print_unless_repeated(&format!("The link to {} is broken, and is made again ({reason}).", source.node));

        if heard.elapsed() > REPLY_TIMEOUT || job.is_stopped.load(Relaxed) && heard.elapsed() > 10 * RETRY_PAUSE {
            return Err(TransferError::Other(format!(
                "the copy may lack the last writes of {}: {reason}",
                source.node
            )));
        }

        job.check_no_copier_failed()?;
        thread::sleep(RETRY_PAUSE);
    }
}

/// How far the stream was read.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ReplicationPosition {
    /// The source's replication id.
    id: String,
    offset: u64,
    /// The database that the stream has selected.
    db: usize,
}

/// The keys that are not in sync.
#[derive(Default)]
struct OutOfSyncKeys {
    /// The keys that must be copied again. Bound: the source's keys.
    dirty: BTreeSet<DbAndKey>,
    /// Keys that were copied again, each with the source's replication offset at its DUMP. The DUMP contains the key's
    /// writes up to that offset, so they are skipped in the stream.
    /// Bound: the keys whose offset this tool has not reached in the stream yet.
    ahead: HashMap<DbAndKey, u64>,
}

/// Writes for one database that wait to be passed on.
#[derive(Default)]
struct Batch {
    requests: Requests,
    writes: Vec<(Vec<DbAndKey>, WriteKind)>,
    db: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Replace,
    Delete,
    /// A write whose result depends on its keys' old values. The destination may have lost such a key, so a PTTL before
    /// the write checks that each key is still there.
    Update,
}

struct Replica<'r, 'a> {
    copier: &'r mut Copier<'a>,
    source: &'r Target,
    /// The position from which the stream resumes. `None`: a snapshot is needed.
    position: Option<ReplicationPosition>,
    keys: OutOfSyncKeys,
}

impl Replica<'_, '_> {
    fn announce_scan(&self, reason: &str) {
        self.copier
            .job
            .report
            .print_unless_repeated(&format!("{} is read by SCAN, because {reason}.", self.source.node));
    }

    /// Replicates until the connection breaks or the copy is complete. Returns `Some(reply)` if the source refuses
    /// PSYNC.
    fn run_psync_session(&mut self) -> Result<Option<String>> {
        let mut link = Client::connect(self.source)?.with_timeout(REPLY_TIMEOUT / 2);

        // Announce version 9.1.0, so that Valkey sends hashes with field TTLs. Other servers' error replies are
        // ignored.
        for words in
            [&[&b"REPLCONF"[..], b"capa", b"eof", b"capa", b"psync2"][..], &[b"REPLCONF", b"version", b"9.1.0"]]
        {
            link.send(&Requests::single(words))?;
            link.receive()?;
        }

        let (id, next) =
            self.position.as_ref().map_or(("?", "-1".to_owned()), |at| (&at.id, (at.offset + 1).to_string()));
        link.send(&Requests::single(&[b"PSYNC", id.as_bytes(), next.as_bytes()]))?;

        let reply = self.read_nonempty_line(&mut link)?;
        match (reply.split(' ').collect::<Vec<_>>().as_slice(), &mut self.position) {
            (["+FULLRESYNC", id, offset], _) => {
                self.position = None;
                let db = self.import_snapshot(&mut link)?;
                self.position =
                    Some(ReplicationPosition { id: (*id).to_owned(), offset: offset.parse().unwrap_or(0), db });
            }
            (["+CONTINUE", id @ ..], Some(position)) => id.iter().for_each(|id| (*id).clone_into(&mut position.id)),
            _ => {
                let refused =
                    ClientError::Refused { node: self.source.node.clone(), refusal: reply.replacen('-', "", 1) };
                let is_first = self.position.is_none() && !refused.is_transient();
                return if is_first { Ok(Some(reply)) } else { Err(refused.into()) };
            }
        }

        if self.copier.job.transfer.follows {
            self.follow(&mut link)?;
        }
        Ok(None)
    }

    /// The next line that is not empty. A source sends empty ones while it prepares its snapshot.
    fn read_nonempty_line(&self, link: &mut Client) -> Result<String> {
        loop {
            match link.read_line()? {
                line if line.is_empty() => self.copier.job.check_not_aborted()?,
                line => return Ok(line),
            }
        }
    }

    /// Copies the source's snapshot. Returns the database in which the replication stream begins.
    fn import_snapshot(&mut self, link: &mut Client) -> Result<usize> {
        if self.copier.written_count() > 0 {
            self.copier.check_source_has_kept_its_keys()?;
            self.copier.job.report.print_unless_repeated(&format!(
                "{} cannot continue its stream, so all is copied again.",
                self.source.node
            ));
        }

        self.keys = OutOfSyncKeys::default();
        self.copier.begin_progress_step("copying")?;
        let has_mark = self.read_nonempty_line(link)?.starts_with("$EOF:");
        let (rest, db) = self.copier.import_rdb(link)?;
        link.put_back(&rest);

        let mut mark = [0; EOF_MARK_LEN];
        link.read_exact(&mut mark[..if has_mark { EOF_MARK_LEN } else { 0 }])
            .map_err(|error| link.unreachable_error(error))?;
        Ok(db)
    }

    /// Forwards the source's writes. After a signal, returns once all writes up to that moment are copied.
    fn follow(&mut self, link: &mut Client) -> Result<()> {
        let job = self.copier.job;
        job.report.begin_following(&self.source.node);

        let mut end = None;
        let mut acked = None::<Instant>;
        let mut heard = Instant::now();
        let mut rests_until = Instant::now();
        loop {
            job.check_no_copier_failed()?;
            if end.is_none() && job.is_stopped.load(Relaxed) {
                end = Some(self.copier.source()?.replication_offset()?);
            }

            let offset = self.position.as_ref().map_or(0, |position| position.offset);
            if acked.is_none_or(|at| at.elapsed() >= ACK_INTERVAL) {
                acked = Some(Instant::now());
                link.send(&Requests::single(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()]))?;
                job.report
                    .set_lag(&self.source.node, self.copier.source()?.replication_offset()?.saturating_sub(offset));
                self.keys.ahead.retain(|_, until| *until > offset);
            }

            if end.is_some_and(|end| offset >= end) {
                return self.recopy_dirty_keys();
            }

            if end.is_none() && Instant::now() >= rests_until {
                let began = Instant::now();
                self.recopy_dirty_keys()?;
                rests_until = Instant::now() + began.elapsed() * RECOPY_PAUSE_FACTOR;
            }

            if self.forward_received_writes(link)? {
                heard = Instant::now();
            } else if heard.elapsed() > REPLY_TIMEOUT / 2 {
                // A live source sends PING every ten seconds, so this silence means a broken link.
                return Err(link.unreachable_error(std::io::ErrorKind::TimedOut.into()).into());
            }
        }
    }

    /// Handles the writes that have arrived. Returns whether there were any.
    fn forward_received_writes(&mut self, link: &mut Client) -> Result<bool> {
        let mut batch = Batch::default();
        let mut count = 0;
        let waited = link.read_available();
        while let Some((Value::Array(words), len)) = link.take_value()? {
            count += 1;
            let words: Vec<Bytes> =
                words.into_iter().filter_map(|it| if let Value::Bulk(it) = it { Some(it) } else { None }).collect();
            self.handle_stream_command(&words, len, &mut batch)?;
        }

        self.flush(&mut batch)?;
        self.copier.job.report.count_writes(count);
        waited?;
        Ok(count > 0)
    }

    fn handle_stream_command(&mut self, words: &[Bytes], len: u64, batch: &mut Batch) -> Result<()> {
        let Some(position) = &mut self.position else { return Ok(()) };
        let Some(name) = words.first() else { return Ok(()) };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let number = |at: usize| words.get(at).and_then(|word| str::from_utf8(word).ok()?.parse::<usize>().ok());

        position.offset += len;
        let db = position.db;
        let offset = position.offset;

        match name.as_str() {
            "select" => position.db = number(1).unwrap_or(db),
            name if IGNORED_COMMANDS.contains(&name) => {}
            "flushall" | "flushdb" => {
                self.flush(batch)?;
                self.copier.delete_written_keys((name == "flushdb").then_some(db))?;
                self.keys.dirty.extend(self.keys.ahead.drain().map(|(key, _)| key));
            }
            "function" => self.copier.copy_libraries()?,
            // Replay the move as a removal from the first key, and copy only the second key again. The first key is
            // often a job queue that is too long to copy after each move.
            "lmove" | "rpoplpush" | "smove" if words.len() >= 3 && words[1] != words[2] => {
                let is_left = words.get(3).is_some_and(|side| side.eq_ignore_ascii_case(b"left"));
                let removal = if name == "smove" {
                    "srem"
                } else if is_left {
                    "lpop"
                } else {
                    "rpop"
                };
                let member = words.get(3).filter(|_| name == "smove");
                let removing = Vec::from_iter([&Bytes::from(removal), &words[1]].into_iter().chain(member).cloned());

                self.queue_write_or_mark_dirty(
                    (removal, &removing),
                    vec![(db, words[1].clone())],
                    db < DATABASES,
                    offset,
                    batch,
                )?;
                self.queue_write_or_mark_dirty((&name, words), vec![(db, words[2].clone())], false, offset, batch)?;
            }
            "restore-asking" | "trimslots" => return Err(self.copier.source()?.refusal_error(b"MOVED")),
            // Force a full resync: it is unknown which keys SWAPDB or a script (replicated before Redis 7) changes.
            "swapdb" | "eval" | "evalsha" => {
                self.position = None;
                return Err(ClientError::Unreachable {
                    node: self.source.node.clone(),
                    source: std::io::Error::other(format!("{name} cannot be followed")),
                }
                .into());
            }
            _ => {
                let (mut keys, is_known) = self.keys_of(db, words)?;
                let has_db = |at: &usize| words[*at].eq_ignore_ascii_case(b"db") && name == "copy";
                let other = if name == "move" {
                    number(2)
                } else {
                    (3..words.len()).find(has_db).and_then(|at| number(at + 1))
                };
                keys.extend(other.zip(keys.last().map(|(_, key)| key.clone())));
                self.queue_write_or_mark_dirty((&name, words), keys, is_known && db < DATABASES, offset, batch)?;
            }
        }
        Ok(())
    }

    /// Returns a command's keys, and whether the destination knows the command.
    fn keys_of(&mut self, db: usize, words: &[Bytes]) -> Result<(Vec<DbAndKey>, bool)> {
        let spec = command::lookup(&words[0]).map(command::spec);
        let word = |at: usize| words.get(at).map_or(&[][..], |word| word);

        if let Some(found) = spec.and_then(|spec| keys_of(spec, words.len(), word).ok()) {
            return Ok((found.iter().filter_map(|key| Some((db, words.get(key.index)?.clone()))).collect(), true));
        }

        let question: Vec<&[u8]> =
            [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(words.iter().map(|it| &it[..])).collect();
        let Some(Value::Array(keys)) = self.copier.source()?.send_with_retries(0, &Requests::single(&question))?.pop()
        else {
            // Do not print the command's name: the new name of a renamed command may be a secret.
            self.copier.job.report.print_unless_repeated(
                "An unknown command without keys is skipped. If it is a renamed flush, the copy will differ.",
            );
            return Ok((Vec::new(), false));
        };
        Ok((keys.iter().filter_map(|key| Some((db, Bytes::copy_from_slice(key.as_bytes()?)))).collect(), false))
    }

    fn queue_write_or_mark_dirty(
        &mut self,
        (name, words): (&str, &[Bytes]),
        keys: Vec<DbAndKey>,
        is_known: bool,
        offset: u64,
        batch: &mut Batch,
    ) -> Result<()> {
        let is_ahead = |key: &DbAndKey| self.keys.ahead.get(key).is_some_and(|until| offset <= *until);
        if keys.iter().all(is_ahead) {
            return Ok(());
        }

        let is_option = |word: &Bytes, option: &str| word.eq_ignore_ascii_case(option.as_bytes());
        let kind = match (name, words) {
            ("mset", _) | ("set", [_, _, _]) => WriteKind::Replace,
            ("set", [_, _, _, option, _]) if is_option(option, "pxat") => WriteKind::Replace,
            ("del" | "unlink", _) => WriteKind::Delete,
            _ => WriteKind::Update,
        };

        let has_relative_ttl =
            name == "set" && words.iter().skip(3).any(|it| is_option(it, "ex") || is_option(it, "px"));
        // Replay updates and deletes only on keys that this copier wrote. Any other key may belong to another client.
        let may_be_foreign = |(db, key): &DbAndKey| kind != WriteKind::Replace && !self.copier.has_written(*db, key);
        let needs_copy = |key| is_ahead(key) || self.keys.dirty.contains(key) || may_be_foreign(key);
        if !is_known || UNREPLAYABLE_COMMANDS.contains(&name) || has_relative_ttl || keys.iter().any(needs_copy) {
            self.keys.dirty.extend(keys);
            return Ok(());
        }

        if batch.db != keys[0].0 {
            self.flush(batch)?;
            batch.db = keys[0].0;
        }

        for (db, key) in &keys {
            self.copier.set_written(*db, key, true);
            if kind == WriteKind::Update {
                batch.requests.push(&[b"PTTL", key]);
            }
        }
        batch.requests.push(&Vec::from_iter(words.iter().map(|word| &word[..])));
        batch.writes.push((keys, kind));
        Ok(())
    }

    /// Sends the batched writes to the destination. Marks a write's keys to be copied again if it fails, or if it
    /// updates a key that is missing or about to expire there.
    fn flush(&mut self, batch: &mut Batch) -> Result<()> {
        let Batch { requests, writes, db } = std::mem::take(batch);
        if writes.is_empty() {
            return Ok(());
        }

        let mut replies = self.copier.destination.send_once(db, &requests).unwrap_or_default().into_iter();
        for (keys, kind) in writes {
            let ttls = replies.by_ref().take(if kind == WriteKind::Update { keys.len() } else { 0 });
            let unsure = ttls.filter(|ttl| !matches!(ttl, Value::Integer(-1 | SAFE_REPLAY_TTL_MS_MIN..))).count();
            let has_failed = replies.next().is_none_or(|reply| reply.as_error().is_some());

            keys.iter()
                .for_each(|(db, key)| self.copier.set_written(*db, key, has_failed || kind != WriteKind::Delete));
            if has_failed || unsure > 0 || keys.iter().any(|key| self.keys.dirty.contains(key)) {
                self.keys.dirty.extend(keys);
            }
        }

        self.copier.job.check_no_copier_failed()
    }

    fn recopy_dirty_keys(&mut self) -> Result<()> {
        while let Some((db, _)) = self.keys.dirty.first().cloned() {
            let of_db = self.keys.dirty.iter().take_while(|(of, _)| *of == db).take(BATCH_KEYS);
            let keys: Vec<Bytes> = of_db.map(|(_, key)| key.clone()).collect();
            let (dumped, offsets): (Vec<_>, Vec<_>) =
                self.copier.source()?.dump_with_offsets(db, &keys)?.into_iter().unzip();
            self.copier.write_keys(db, &dumped)?;
            for (key, offset) in keys.into_iter().zip(offsets) {
                self.keys.dirty.remove(&(db, key.clone()));
                self.keys.ahead.insert((db, key), offset);
            }
        }
        Ok(())
    }
}
