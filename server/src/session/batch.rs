//! Batches: parses all complete requests of a read, hashes and prefetches their keys, and then executes them in order.
//!
//! A cache spends most of its time waiting for memory. If requests run one at a time, each lookup waits for its bucket
//! and then for its entry. In a batch, the loads of up to [`BATCH_LEN_MAX`] requests overlap.
//!
//! A bug in a command does not stop the node: a batch runs under `catch_unwind`, so a panic only closes the client's
//! connection.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use crossbeam_utils::CachePadded;
use rondache_protocol::{
    bus::forward::{Patience, Status},
    command::{CommandSpec, Flags},
    resp::request::{ArgRange, ProtocolError, RequestLimits, RequestParser, Step},
};
use rondache_store::{
    SHARDS,
    keyspace::{Circumstances, ExpiryRole, Keyspace, Written},
};

use super::{
    execute::{Executor, Outcome, Planned, Served},
    foreign,
    place::Place,
};
use crate::{
    clients::session::{ReadWait, Session},
    command::{
        ctx::Command,
        long_replies::LongReplies,
        registry,
        timing::{BatchTimer, SharedRuns},
    },
    config::{cluster::ReadFrom, settings::SettingsView},
    node::{Node, blocked::Blocked, withheld::Withheld},
    report::stats::WorkerStats,
    request::{
        args::{Args, LongArg, OwnedArgs},
        error::CommandError,
        failure::ForwardFailure,
        keys::{HashedKey, HashedKeys, SlotSet},
        table::LastCommand,
    },
    system::{clock, secret::secret_u64},
};

/// The largest number of requests in a batch.
pub const BATCH_LEN_MAX: usize = 64;

/// The largest number of keys that are prefetched for commands with several keys. More would evict each other from the
/// processor's cache.
const PREFETCHED_KEYS_MAX: usize = 1024;

/// The keys of a command with more arguments are not prefetched, which limits the memory for keys.
const PLANNED_ARGS_MAX: usize = 4096;

/// A batch stops when its replies exceed this many bytes. They are sent before further requests are executed.
pub const REPLY_BYTES_MAX: usize = 256 * 1024;

/// Why a batch ended.
#[derive(Debug)]
pub enum BatchEnd {
    /// All complete requests were executed. More bytes are needed.
    Drained,
    /// The replies, also those of other nodes, must be sent before the next requests.
    Flush,
    /// A command is blocked.
    Blocked(Blocked),
    /// CLIENT PAUSE delays the next command.
    Paused,
    /// The next command has no reply yet, and must run again after this time.
    Pending(Duration),
    /// The connection must be closed after the replies.
    Close,
}

/// The pause before a pending request runs again, if it has waited for this time. A read is late by a quarter at most.
pub(crate) fn pause_after(waited_ms: u32) -> Duration {
    Duration::from_millis((waited_ms / 4).clamp(1, 100).into())
}

/// Received requests, and how far they are executed.
pub(crate) struct Input<'i> {
    pub(crate) parser: &'i mut RequestParser,
    pub(crate) buf: &'i [u8],
    /// The offset of the first request that was not executed.
    pub(crate) from: &'i mut usize,
}

/// A parsed request.
#[derive(Clone, Copy)]
struct Parsed {
    args_from: u32,
    args_to: u32,
    /// Offset after the request.
    end: u32,
    /// Index in the command table, or [`UNKNOWN`].
    command: u16,
    slot: u16,
    /// The first key's argument index. 0 if there is no key.
    key_index: u16,
    hash: u64,
    /// The range of its keys, if there are several. Otherwise empty.
    keys_from: u32,
    keys_to: u32,
}

const UNKNOWN: u16 = u16::MAX;

/// The buffers of a batch, which all connections of a worker share.
#[derive(Default)]
pub struct Batch {
    args: Vec<ArgRange>,
    requests: Vec<Parsed>,
    /// The keys of requests with several keys.
    keys: Vec<HashedKey>,
    /// A long argument of the first request in the buffer. The buffer contains an empty string in its place.
    pub(crate) long: Option<LongArg>,
    /// The offset in the buffer from which there are only reads. `None`: not determined yet.
    reads_from: Option<usize>,
}

impl Batch {
    /// Executes the requests in `buf` from `*from` on, and appends the replies to `out`. Moves `*from` after the last
    /// executed request.
    pub(crate) fn run(
        &mut self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        input: Input<'_>,
        out: &mut Vec<u8>,
        mode: &mut BatchMode<'_>,
    ) -> BatchEnd {
        if !session.read_wait.continues {
            session.read_wait = ReadWait::default();
        }
        let end = self.run_all(executor, session, input, out, mode);
        session.read_wait.continues = !matches!(end, BatchEnd::Drained);
        end
    }

    fn run_all(
        &mut self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        Input { parser, buf, from }: Input<'_>,
        out: &mut Vec<u8>,
        mode: &mut BatchMode<'_>,
    ) -> BatchEnd {
        self.reads_from = None;
        loop {
            executor.ks.circumstances.db = session.db;
            let stop = self.parse(executor, parser, buf, *from);
            if executor.ks.is_shielding() && !executor.caller.is_node() && self.reads_from.is_none() {
                self.reads_from = self.find_last_reads(buf, *from, &stop);
            }
            self.prefetch_entries(executor);
            if let Some(end) = self.execute(executor, session, Input { parser, buf, from }, out, mode) {
                return end;
            }
            match stop {
                Stop::Full => {}
                Stop::Incomplete => return BatchEnd::Drained,
                Stop::Inline(args, end) => match run_inline(executor, session, &args, out, mode) {
                    Some(held @ (BatchEnd::Paused | BatchEnd::Pending(_) | BatchEnd::Flush)) => {
                        parser.restart();
                        return held;
                    }
                    batch_end => {
                        *from = end;
                        if let Some(batch_end) = batch_end {
                            return batch_end;
                        }
                    }
                },
                Stop::Malformed(error) if error.needs_authentication() && session.is_authenticated => {
                    // The client has authenticated in this batch, after the request was parsed.
                    parser.set_limits(session.request_limits(executor.settings));
                    parser.restart();
                }
                Stop::Malformed(error) => {
                    executor.reply(session, out).error(CommandError::from(error).to_string());
                    return BatchEnd::Close;
                }
            }
            if executor.reply_bytes(out) >= mode.full_at() {
                return BatchEnd::Flush;
            }
        }
    }

    /// Finds the reads at the end of the buffer, which may wait for other clients' loads: they hold up nothing else.
    /// `None`: none of the parsed requests is among them.
    fn find_last_reads(&self, buf: &[u8], from: usize, stop: &Stop) -> Option<usize> {
        let mut at = self.requests.last().filter(|last| is_read(last.command))?.end as usize;
        let other = self.requests.iter().rfind(|request| !is_read(request.command));
        let mut reads_from = other.map_or(from, |other| other.end as usize);
        if matches!(stop, Stop::Full) {
            let (mut parser, mut args) = (RequestParser::new(RequestLimits::default()), Vec::new());
            while let Ok(Step::Request { end, .. }) = parser.next(buf, at, &mut args) {
                let name = (!args.is_empty()).then(|| Args::new(buf, &args).get(0));
                if !name.and_then(rondache_protocol::command::lookup).is_some_and(is_read) {
                    reads_from = end;
                }
                at = end;
                args.clear();
            }
        }
        Some(if at == buf.len() { reads_from } else { buf.len() })
    }

    /// How a request that has these bytes of the buffer can wait.
    fn patience(&self, request: &Parsed, begin: usize, buf_len: usize) -> Patience {
        let Some(reads_from) = self.reads_from.filter(|reads_from| begin >= *reads_from) else { return Patience::None };
        let blocks = |command: &Command| command.spec.single_key && command.spec.flags.contains(Flags::READONLY);
        let is_alone = begin == reads_from && request.end as usize == buf_len;
        if is_alone && registry::by_index(request.command).is_some_and(blocks) {
            Patience::Blocks
        } else {
            Patience::Retries
        }
    }

    /// Whether the last parsed batch was a single request with an argument of at least `len` bytes.
    pub(crate) fn is_one_long(&self, len: usize) -> bool {
        self.requests.len() == 1 && self.args.iter().any(|arg| arg.end.saturating_sub(arg.start) as usize >= len)
    }

    /// Parses the requests, and starts to load the buckets of their keys.
    fn parse(&mut self, executor: &Executor<'_, '_>, parser: &mut RequestParser, buf: &[u8], from: usize) -> Stop {
        self.args.clear();
        self.requests.clear();
        self.keys.clear();
        let mut at = from;
        while self.requests.len() < BATCH_LEN_MAX {
            let args_from = self.args.len();
            match parser.next(buf, at, &mut self.args) {
                Ok(Step::Request { end, .. }) => {
                    let long = self.long.as_ref().filter(|_| at == 0);
                    if let Some(place) = long.and_then(|long| self.args.get_mut(args_from + long.index)) {
                        *place = LongArg::RANGE;
                    }
                    at = end;
                    let args = Args::new(buf, &self.args[args_from..]).with_long(long);
                    let mut parsed = Parsed {
                        args_from: args_from as u32,
                        args_to: self.args.len() as u32,
                        end: end as u32,
                        command: UNKNOWN,
                        slot: 0,
                        key_index: 0,
                        hash: 0,
                        keys_from: 0,
                        keys_to: 0,
                    };
                    plan(executor, &mut parsed, &args, &mut self.keys);
                    self.requests.push(parsed);
                }
                Ok(Step::Inline { args, end }) => return Stop::Inline(OwnedArgs::from_parts(args), end),
                Ok(Step::Incomplete) => return Stop::Incomplete,
                Err(error) => return Stop::Malformed(error),
            }
        }
        Stop::Full
    }

    fn prefetch_entries(&self, executor: &Executor<'_, '_>) {
        if self.requests.len() < 2 && self.keys.len() < 2 {
            return;
        }
        let pinned = crossbeam_epoch::pin();
        for request in &self.requests {
            if request.key_index != 0 {
                executor.node.store.prefetch_entry(request.hash, usize::from(request.slot) % SHARDS, &pinned);
            }
        }
        for key in self.keys.iter().take(PREFETCHED_KEYS_MAX) {
            executor.node.store.prefetch_entry(key.hash, usize::from(key.slot) % SHARDS, &pinned);
        }
    }

    fn execute(
        &self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        Input { parser, buf, from }: Input<'_>,
        out: &mut Vec<u8>,
        mode: &mut BatchMode<'_>,
    ) -> Option<BatchEnd> {
        let full_at = mode.full_at();
        let hashed_in = session.db;
        let mut ran = Ran::default();
        for request in &self.requests {
            let begin = std::mem::replace(from, request.end as usize);
            if request.args_from == request.args_to {
                continue;
            }
            let long = self.long.as_ref().filter(|_| begin == 0);
            let mut planned = Planned {
                args: Args::new(buf, &self.args[request.args_from as usize..request.args_to as usize]).with_long(long),
                index: (request.command != UNKNOWN).then_some(request.command),
                hashed: HashedKeys {
                    first: (request.key_index != 0).then_some(HashedKey {
                        index: usize::from(request.key_index),
                        hash: request.hash,
                        slot: request.slot,
                    }),
                    all: &self.keys[request.keys_from as usize..request.keys_to as usize],
                },
            };
            if session.db != hashed_in {
                // The slots of the keys may differ after a SELECT.
                planned.hashed = HashedKeys::default();
            }
            if executor.ks.is_shielding() && !executor.caller.is_node() {
                executor.note_reader(session, self.patience(request, begin, buf.len()));
            }
            let raw = if long.is_none() { buf.get(begin..request.end as usize) } else { None };
            let outcome = run_one(executor, session, &planned, raw, out, mode);
            let end = match outcome {
                Ended::Next if session.closes => Some(BatchEnd::Close),
                Ended::Next if executor.reply_bytes(out) >= full_at => Some(BatchEnd::Flush),
                Ended::Next => None,
                Ended::Batch(end) => Some(end),
                Ended::Before(end) => {
                    *from = begin;
                    Some(end)
                }
            };
            if *from != begin {
                ran.add(&planned);
                executor.audit(session, &planned);
            }
            if end.is_some() {
                // A blocked command is counted when its reply is sent.
                ran.count -= u64::from(matches!(end, Some(BatchEnd::Blocked(_))));
                ran.note(session);
                // The remaining requests will be parsed again, so the parser must forget its position.
                parser.restart();
                return end;
            }
        }
        ran.note(session);
        None
    }
}

fn is_read(command: u16) -> bool {
    registry::by_index(command).is_some_and(|command| {
        let flags = command.spec.flags;
        flags.intersects(Flags::READONLY | Flags::SHIELDED) && !flags.intersects(Flags::BLOCKING | Flags::RUNS_COMMANDS)
    })
}

/// How a batch continues after a request.
pub(crate) enum Ended {
    /// With the next request.
    Next,
    /// It ends after the request.
    Batch(BatchEnd),
    /// It ends before the request, which was not executed.
    Before(BatchEnd),
}

/// Executes a request, or adds it to those for other nodes.
#[inline(always)]
fn run_one(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    planned: &Planned<'_>,
    raw: Option<&[u8]>,
    out: &mut Vec<u8>,
    mode: &mut BatchMode<'_>,
) -> Ended {
    if let BatchMode::Serve(served) = mode {
        executor.serve(served);
    }
    match executor.run(session, planned, out) {
        Outcome::Done => {
            if let BatchMode::Serve(served) = mode {
                let has_lease = std::mem::take(&mut session.read_wait.is_over);
                let is_told = has_lease && served.reader.patience == Patience::Retries;
                served.ends.push((if is_told { Status::Leased } else { Status::Done }, out.len()));
            }
            Ended::Next
        }
        Outcome::Blocked(blocked) => Ended::Batch(BatchEnd::Blocked(blocked)),
        Outcome::Paused => Ended::Before(BatchEnd::Paused),
        Outcome::Pending => match mode {
            BatchMode::Serve(served) => {
                served.ends.push((Status::Pending, out.len()));
                Ended::Next
            }
            _ if !planned.index.is_some_and(is_read) => Ended::Before(BatchEnd::Pending(pause_after(0))),
            _ => {
                session.read_wait.since_ms.get_or_insert(executor.ks.now_ms());
                Ended::Before(BatchEnd::Pending(pause_after(executor.ks.reader.waited_ms)))
            }
        },
        Outcome::Remote(place) => match mode {
            BatchMode::Collect(remote) => join(executor, session, planned, place, raw, out, *remote),
            BatchMode::Serve(served) => {
                executor.refuse(place);
                let lacks_copies = std::mem::take(&mut executor.lacks_copies);
                let status = if lacks_copies { Status::TooFewCopies } else { Status::NotMine };
                served.ends.push((status, out.len()));
                Ended::Next
            }
            // A single node owns every slot. This happens only at the moment when another node joins.
            BatchMode::Alone => {
                let failure = CommandError::from(ForwardFailure::BetweenOwners);
                executor.reply(session, out).error(failure.to_string());
                Ended::Next
            }
        },
        Outcome::Unknown => {
            if let BatchMode::Serve(served) = mode {
                served.ends.push((Status::Unknown, out.len()));
            }
            Ended::Next
        }
    }
}

/// Adds a request to those for other nodes. The replies of all nodes are later combined by their offsets in `out`.
fn join(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    planned: &Planned<'_>,
    place: Place,
    raw: Option<&[u8]>,
    out: &mut Vec<u8>,
    remote: &mut dyn Collector,
) -> Ended {
    if let Some(long) = executor.long.take().filter(|long| !long.is_empty()) {
        long.copy_into(out);
    }
    remote.join(executor, session, planned, place, raw, out.len())
}

/// The executed requests of a batch, for CLIENT LIST.
#[derive(Default)]
struct Ran<'a> {
    count: u64,
    last: Option<(u16, Args<'a>)>,
}

impl<'a> Ran<'a> {
    #[inline]
    fn add(&mut self, planned: &Planned<'a>) {
        self.count += 1;
        self.last = planned.index.map(|index| (index, planned.args)).or(self.last);
    }

    fn note(&self, session: &Session) {
        if let Some((index, args)) = &self.last {
            session.client.note_commands(self.count, LastCommand::of(*index, args));
        }
    }
}

/// Why parsing stopped.
enum Stop {
    Full,
    Incomplete,
    Inline(OwnedArgs, usize),
    Malformed(ProtocolError),
}

#[inline]
fn plan(executor: &Executor<'_, '_>, parsed: &mut Parsed, args: &Args<'_>, keys: &mut Vec<HashedKey>) {
    let Some(index) = rondache_protocol::command::lookup(args.get(0)) else { return };
    parsed.command = index;
    let Some(command) = registry::by_index(index) else { return };
    let key_index = command.spec.first_key;
    if key_index > 0 && args.len() > key_index as usize {
        let key = executor.ks.key(args.get(key_index as usize));
        (parsed.key_index, parsed.hash, parsed.slot) = (key_index as u16, key.hash, key.slot);
        executor.node.store.prefetch_bucket(&key);
        if command.spec.flags.contains(Flags::WRITE) {
            executor.node.store.prefetch_slot(key.slot);
        }
        if !command.spec.single_key && command.spec.has_plain_keys() && args.len() <= PLANNED_ARGS_MAX {
            parsed.keys_from = keys.len() as u32;
            plan_keys(executor, command.spec, args, keys);
            parsed.keys_to = keys.len() as u32;
        }
    }
}

/// Hashes all keys of a command with several consecutive keys, and starts to load their buckets.
fn plan_keys(executor: &Executor<'_, '_>, spec: &CommandSpec, args: &Args<'_>, keys: &mut Vec<HashedKey>) {
    let store = &executor.node.store;
    for index in spec.legacy_keys.indexes(args.len()) {
        let key = executor.ks.key(args.get(index));
        if keys.len() < PREFETCHED_KEYS_MAX {
            store.prefetch_bucket(&key);
        }
        keys.push(HashedKey { index, hash: key.hash, slot: key.slot });
    }
}

fn run_inline(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    args: &OwnedArgs,
    out: &mut Vec<u8>,
    mode: &mut BatchMode<'_>,
) -> Option<BatchEnd> {
    let args = args.as_args();
    if args.len() == 0 {
        return None;
    }
    if foreign::is_foreign_line(&args) {
        executor.end_foreign(session);
        if foreign::is_binary(&args) {
            out.extend_from_slice(foreign::NO_TLS);
        }
        return Some(BatchEnd::Close);
    }
    let index = rondache_protocol::command::lookup(args.get(0));
    let planned = Planned { args, index, hashed: HashedKeys::default() };
    if !executor.caller.is_node() {
        executor.note_reader(session, Patience::None);
    }
    let ended = run_one(executor, session, &planned, None, out, mode);
    if !matches!(ended, Ended::Before(_)) {
        let mut ran = Ran::default();
        ran.add(&planned);
        ran.count -= u64::from(matches!(ended, Ended::Batch(BatchEnd::Blocked(_))));
        ran.note(session);
        executor.audit(session, &planned);
    }
    match ended {
        Ended::Batch(end) | Ended::Before(end) => Some(end),
        Ended::Next => session.closes.then_some(BatchEnd::Close),
    }
}

/// Runs the batches of one thread, and keeps the buffers that they share.
pub(crate) struct Runner {
    /// The long strings that the replies refer to. `None` if the replies are not sent by a client's connection.
    pub(crate) long: Option<LongReplies>,
    pub(crate) batch: Batch,
    rng: fastrand::Rng,
    pub(crate) settings: SettingsView,
    shared_runs: SharedRuns,
    pub(crate) stats: Arc<CachePadded<WorkerStats>>,
    /// Slots for which a request of the running batch waits for another node. Later requests for them must wait, too.
    pub(crate) refused: SlotSet,
    /// Writes of the running batch that replicas must acknowledge before the replies are sent.
    pub(crate) withheld: Vec<Withheld>,
    /// The positions of slots after the writes of another node's batch.
    pub(crate) written: Vec<Written>,
}

impl Runner {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            long: None,
            batch: Batch::default(),
            rng: fastrand::Rng::with_seed(secret_u64()),
            settings: node.settings.view(),
            shared_runs: SharedRuns::new(),
            stats: node.stats.register(),
            refused: SlotSet::default(),
            withheld: Vec::new(),
            written: Vec::new(),
        }
    }

    /// Executes the requests in `buf` from `*from` on, and appends the replies to `out`. `None`: a command has
    /// panicked, and its connection must be closed.
    pub(crate) fn run(
        &mut self,
        node: &Node,
        session: &mut Session,
        input: Input<'_>,
        out: &mut Vec<u8>,
        mut mode: BatchMode<'_>,
    ) -> Option<BatchEnd> {
        let now_ms = clock::unix_ms();
        let circumstances =
            Circumstances { db: session.db, now_ms, client_id: session.client.id, touch: !session.no_touch };
        let mut ks = Keyspace::new(&node.store, &node.hub, circumstances);
        ks.random.set(self.rng.u64(..));
        ks.access_policy = self.settings.access_policy();
        ks.set_rules(&self.settings.shield);
        if session.caller.is_node() || node.cluster.routing.is_clustered() {
            ks.retention = self.settings.cluster.retention(clock::boot_ms());
        }
        if node.pause.holds_writes(now_ms) {
            // Nothing may change during CLIENT PAUSE, so expired keys are only hidden.
            ks.expiry_role = ExpiryRole::Copy;
        }
        let guards_writes = super::acks::must_guard_writes(node, &self.settings);
        let mut executor = Executor {
            shards: Vec::new(),
            node,
            settings: &self.settings,
            ks: &mut ks,
            rng: &mut self.rng,
            stats: &self.stats,
            timer: BatchTimer::start(&self.settings, &mut self.shared_runs),
            is_clustered: mode.is_clustered(),
            caller: session.caller,
            retry: None,
            refused: &mut self.refused,
            guards_writes,
            withheld: &mut self.withheld,
            written: &mut self.written,
            reads_copies: mode.reads_copies(self.settings.cluster.read_from),
            reads_copy: false,
            lacks_copies: false,
            long: if session.caller.is_node() || guards_writes { None } else { self.long.as_mut() },
            nth: None,
            is_audited: false,
            observed_bytes_min: super::execute::observed_bytes_min(&self.settings),
        };
        let batch = &mut self.batch;
        // A bug in a command must affect only its own client.
        let end = catch_unwind(AssertUnwindSafe(|| batch.run(&mut executor, session, input, out, &mut mode)));
        executor.timer.finish(&self.stats);
        ks.release();
        node.store.age_newcomers();
        node.memory.count_reply_buffer(out.capacity());
        node.memory.publish();
        self.stats.add_keyspace(&ks.take_counts());
        if end.is_err() {
            tracing::error!(client = session.client.id, "a command panicked; its connection is closed");
            out.extend_from_slice(b"-ERR internal error, the connection is closed\r\n");
        }
        end.ok()
    }
}

/// Keeps only the last of a transaction's replies after `from`: that of EXEC.
pub(crate) fn keep_last_reply(out: &mut Vec<u8>, from: usize, ends: &mut Vec<(Status, usize)>) {
    let Some((status, end)) = ends.pop() else { return };
    let begin = ends.last().map_or(from, |(_, end)| *end);
    out.drain(from..begin);
    ends.clear();
    ends.push((status, from + end - begin));
}

/// Collects the remote requests of a batch.
pub(crate) trait Collector {
    /// Adds a request. `raw` contains its bytes if it came as an array. `at` is the offset of its reply among the
    /// batch's local replies.
    fn join(
        &mut self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        planned: &Planned<'_>,
        place: Place,
        raw: Option<&[u8]>,
        at: usize,
    ) -> Ended;
}

/// The treatment of a batch's requests for other nodes.
pub(crate) enum BatchMode<'a> {
    /// A client's, on a single node: it executes all of them.
    Alone,
    /// A client's: requests for other nodes are collected.
    Collect(&'a mut dyn Collector),
    /// Another node's: requests for a third node are refused. The end of each reply is recorded.
    Serve(&'a mut Served),
}

impl BatchMode<'_> {
    /// Whether the node has ever had other members, so that slots have owners.
    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        !matches!(self, Self::Alone)
    }

    /// Whether this node may execute the batch's reads on its replicas. For clients `read_from` decides, for another
    /// node its request.
    pub(crate) fn reads_copies(&self, read_from: ReadFrom) -> bool {
        match self {
            Self::Alone => false,
            Self::Collect(_) => read_from != ReadFrom::Owner,
            Self::Serve(served) => served.reads_copy,
        }
    }

    /// The length of replies at which the batch stops.
    #[inline]
    pub(crate) fn full_at(&self) -> usize {
        match self {
            Self::Serve(served) => served.full_at,
            _ => super::batch::REPLY_BYTES_MAX,
        }
    }
}
