//! Batches: parses all complete requests of a read, hashes and prefetches their keys, and then executes them in order.
//!
//! A cache spends most of its time waiting for memory. If requests run one at a time, each lookup waits for its bucket
//! and then for its entry. In a batch, the loads of up to `BATCH_LEN_MAX` requests overlap.
//!
//! A bug in a command does not stop the node: a batch runs under `catch_unwind`, so a panic only closes the client's
//! connection.

use std::{
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use rondache_config::{cluster::ReadFrom, settings::SettingsView};
use rondache_node::{
    Node,
    session::{OriginLoadWait, Session},
    state::blocked::BlockedHandle,
};
use rondache_protocol::{
    bus::forward::{LoadWaitMode, Status},
    command::{CommandSpec, Flags},
    resp::request::{ArgRange, ParseStep, ProtocolError, RequestLimits, RequestParser},
};
use rondache_request::{
    args::{Args, LongArg, OwnedArgs},
    error::CommandError,
    failure::ForwardFailure,
    keys::{HashedKey, HashedKeys, subcommand_or_own_spec},
    table::LastCommand,
};
use rondache_store::{
    SHARDS,
    keyspace::{CommandContext, ExpiryRole, Keyspace, Options},
    replicate::recent::Retention,
};
use rondache_system::{clock, secret::secure_random_u64};

use super::{
    execute::{
        Executor, ForwardedGroupState, ForwardedRequestInfo, Outcome, PreparedCommand, RemoteRoute, ThreadResources,
    },
    foreign,
};
use crate::handlers::{
    ctx::{BlockingContext, Command, PipelineOrder},
    long_replies::LongReplies,
    registry,
};

/// The largest number of requests in a batch.
pub const BATCH_LEN_MAX: usize = 64;

/// The largest number of keys that are prefetched for commands with several keys. More would evict each other from the
/// CPU's cache.
const PREFETCHED_KEYS_MAX: usize = 1024;

/// Commands with more arguments than this get only their first key prefetched. This bounds the list of hashed keys.
const PREFETCH_ARGS_MAX: usize = 4096;

/// A batch stops when its replies exceed this many bytes. They are sent before further requests are executed.
pub const REPLY_FLUSH_THRESHOLD_BYTES: usize = 256 * 1024;

/// A pipeline that has run for longer than this yields to other clients.
pub const YIELD_AFTER_MS: u64 = 1;

/// A longer message is not held, because that would copy it.
const HELD_MESSAGE_LEN_MAX: usize = 64 * 1024;

/// Why a batch ended.
#[derive(Debug)]
pub enum BatchEnd {
    /// All complete requests were executed. More bytes are needed.
    Drained,
    /// The replies so far, including those from other nodes, must be sent before further requests run.
    Flush,
    /// A command is blocked.
    Blocked(BlockedHandle),
    /// The connection must be closed after the replies.
    Close,
    /// The next command was not executed, and runs again after a wait.
    Before(DelayReason),
}

/// What the next command of a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelayReason {
    /// The replies to all earlier requests, because the command must be alone in its batch.
    Replies,
    /// The worker's other connections, which run first so that a long pipeline cannot starve them.
    Turn,
    /// The end of CLIENT PAUSE.
    Pause,
    /// A pause of this length, after which the pending command is retried.
    Pending(Duration),
    /// The process was frozen. The node must first find out whether it still owns its slots.
    Thaw,
}

/// The pause before a pending request is retried: a quarter of the time that it has waited, from 1 to 100 ms.
pub fn retry_backoff(waited_ms: u32) -> Duration {
    Duration::from_millis((waited_ms / 4).clamp(1, 100).into())
}

/// Received requests, and how far they are executed.
pub struct Input<'i> {
    /// The connection's parser, which may be in the middle of a request.
    pub parser: &'i mut RequestParser,
    /// The received bytes.
    pub buf: &'i [u8],
    /// The offset of the first request that was not executed.
    pub from: &'i mut usize,
}

/// A parsed request.
#[derive(Clone, Copy)]
struct ParsedRequest {
    args_from: u32,
    args_to: u32,
    /// Offset after the request.
    end: u32,
    /// Index in the command table, or [`UNKNOWN_COMMAND`].
    command: u16,
    slot: u16,
    /// The first key's argument index. 0 if there is no key.
    key_index: u16,
    hash: u64,
    /// The range of the request's keys in `Batch::keys`, if there are several. Otherwise empty.
    keys_from: u32,
    keys_to: u32,
}

const UNKNOWN_COMMAND: u16 = u16::MAX;

/// The buffers of a batch, which all connections of a worker share.
#[derive(Default)]
pub struct Batch {
    args: Vec<ArgRange>,
    requests: Vec<ParsedRequest>,
    /// The keys of requests with several keys.
    keys: Vec<HashedKey>,
    /// A long argument of the first request, which was received into a buffer of its own. The input buffer has an empty
    /// string in its place.
    pub long: Option<LongArg>,
    /// The offset in the input buffer from which all requests are read commands. `None`: not determined yet.
    trailing_reads_offset: Option<usize>,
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
        executor.node.stay_awake();
        if !session.read_wait.continues {
            session.read_wait = OriginLoadWait::default();
        }

        let end = self.parse_and_execute_all(executor, session, input, out, mode);
        session.read_wait.continues = !matches!(end, BatchEnd::Drained);
        end
    }

    fn parse_and_execute_all(
        &mut self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        Input { parser, buf, from }: Input<'_>,
        out: &mut Vec<u8>,
        mode: &mut BatchMode<'_>,
    ) -> BatchEnd {
        self.trailing_reads_offset = None;
        loop {
            executor.ks.select_db(session.db);
            let stop = self.parse(executor, parser, buf, *from);
            let shields_client = executor.ks.is_shielding() && !executor.conditions.caller.is_node();
            if shields_client && self.trailing_reads_offset.is_none() {
                self.trailing_reads_offset = if session.modes.seems_multiplexed {
                    self.find_start_of_final_read(buf, *from)
                } else {
                    self.find_start_of_trailing_reads(buf, *from, stop.is_none())
                };
            }

            self.prefetch_entries(executor);
            if let Some(end) = self.execute(executor, session, Input { parser, buf, from }, out, mode) {
                return end;
            }

            match stop {
                None if *from < buf.len() && is_client_turn_over(executor) => {
                    return BatchEnd::Before(DelayReason::Turn);
                }
                None | Some(Ok(ParseStep::Request { .. })) => {}
                Some(Ok(ParseStep::Incomplete)) => return BatchEnd::Drained,
                Some(Ok(ParseStep::Inline { args, end })) => {
                    match run_inline_request(
                        executor,
                        session,
                        &OwnedArgs::from_parts(args),
                        end == buf.len(),
                        out,
                        mode,
                    ) {
                        Some(held @ BatchEnd::Before(_)) => {
                            parser.restart();
                            return held;
                        }
                        batch_end => {
                            *from = end;
                            if let Some(batch_end) = batch_end {
                                return batch_end;
                            }
                        }
                    }
                }
                Some(Err(error)) if error.needs_authentication() && session.login.is_authenticated => {
                    // The request was parsed under the limits for unauthenticated clients, but an earlier command of
                    // the batch has logged in. Parse it again.
                    parser.set_limits(session.request_limits(executor.settings));
                    parser.restart();
                }
                Some(Err(error)) => {
                    executor.reply_writer(session, out).error(CommandError::from(error).to_string());
                    return BatchEnd::Close;
                }
            }

            if executor.reply_bytes(out) >= mode.flush_threshold_bytes() {
                return BatchEnd::Flush;
            }
        }
    }

    /// Returns the offset from which `buf` has only read commands, or `None` if the last parsed request is not a read.
    /// Only these reads may wait for another client to load a missing key. An earlier read would hold up the writes
    /// behind it, and on a multiplexed connection one of those writes may store the awaited value.
    fn find_start_of_trailing_reads(&self, buf: &[u8], from: usize, is_full: bool) -> Option<usize> {
        let mut at = self.requests.last().filter(|last| is_read(last.command))?.end as usize;
        let other = self.requests.iter().rfind(|request| !is_read(request.command));
        let mut trailing_reads_offset = other.map_or(from, |other| other.end as usize);

        if is_full {
            let mut parser = RequestParser::new(RequestLimits::for_accepted_requests());
            let mut args = Vec::new();
            while let Ok(ParseStep::Request { end, .. }) = parser.next(buf, at, &mut args) {
                let name = (!args.is_empty()).then(|| Args::new(buf, &args).get(0));
                if !name.and_then(rondache_protocol::command::lookup).is_some_and(is_read) {
                    trailing_reads_offset = end;
                }
                at = end;
                args.clear();
            }
        }

        Some(if at == buf.len() { trailing_reads_offset } else { buf.len() })
    }

    /// Returns the offset of the last parsed request, if that is a read with no input behind it.
    fn find_start_of_final_read(&self, buf: &[u8], from: usize) -> Option<usize> {
        let (last, earlier) = self.requests.split_last()?;
        let is_final_read = last.end as usize == buf.len() && is_read(last.command);

        is_final_read.then(|| earlier.last().map_or(from, |previous| previous.end as usize))
    }

    /// Decides how the request at offset `begin` may wait while another client loads its key from the origin: by
    /// blocking, by retries, or not at all.
    fn load_wait_mode(&self, request: &ParsedRequest, begin: usize, buf_len: usize) -> LoadWaitMode {
        let Some(trailing_reads_offset) =
            self.trailing_reads_offset.filter(|trailing_reads_offset| begin >= *trailing_reads_offset)
        else {
            return LoadWaitMode::None;
        };
        let blocks = |command: &Command| command.spec.single_key && command.spec.flags.contains(Flags::READONLY);
        let is_alone = begin == trailing_reads_offset && request.end as usize == buf_len;
        if is_alone && registry::by_index(request.command).is_some_and(blocks) {
            LoadWaitMode::Blocks
        } else {
            LoadWaitMode::Retries
        }
    }

    /// Whether the last parsed batch was a single request with an argument of at least `len` bytes.
    pub fn is_single_long_request(&self, len: usize) -> bool {
        self.requests.len() == 1 && self.args.iter().any(|arg| arg.end.saturating_sub(arg.start) as usize >= len)
    }

    /// Parses the requests, and prefetches the buckets of their keys. Returns the parser result that ended the batch,
    /// or `None` if the batch is full.
    fn parse(
        &mut self,
        executor: &Executor<'_, '_>,
        parser: &mut RequestParser,
        buf: &[u8],
        from: usize,
    ) -> Option<Result<ParseStep, ProtocolError>> {
        self.args.clear();
        self.requests.clear();
        self.keys.clear();

        let mut at = from;
        while self.requests.len() < BATCH_LEN_MAX {
            let args_from = self.args.len();
            match parser.next(buf, at, &mut self.args) {
                Ok(ParseStep::Request { end, .. }) => {
                    let long = self.long.as_ref().filter(|_| at == 0);
                    if let Some(place) = long.and_then(|long| self.args.get_mut(args_from + long.index)) {
                        *place = LongArg::PLACEHOLDER_RANGE;
                    }

                    at = end;
                    let args = Args::new(buf, &self.args[args_from..]).with_long(long);
                    let mut parsed = ParsedRequest {
                        args_from: args_from as u32,
                        args_to: self.args.len() as u32,
                        end: end as u32,
                        command: UNKNOWN_COMMAND,
                        slot: 0,
                        key_index: 0,
                        hash: 0,
                        keys_from: 0,
                        keys_to: 0,
                    };
                    resolve_and_prefetch(executor, &mut parsed, &args, &mut self.keys);
                    self.requests.push(parsed);
                }
                other => return Some(other),
            }
        }

        None
    }

    fn prefetch_entries(&self, executor: &Executor<'_, '_>) {
        if self.requests.len() < 2 && self.keys.len() < 2 {
            return;
        }
        let pinned = crossbeam_epoch::pin();
        for request in &self.requests {
            if request.key_index != 0 && is_worth_prefetching(executor, request.slot) {
                executor.node.store.prefetch_entry(request.hash, usize::from(request.slot) % SHARDS, &pinned);
            }
        }
        for key in self.keys.iter().take(PREFETCHED_KEYS_MAX).filter(|key| is_worth_prefetching(executor, key.slot)) {
            executor.node.store.prefetch_entry(key.hash, usize::from(key.slot) % SHARDS, &pinned);
        }
    }

    /// Executes the parsed requests. Returns `None` if all of them have run, and the batch may continue.
    fn execute(
        &self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        Input { parser, buf, from }: Input<'_>,
        out: &mut Vec<u8>,
        mode: &mut BatchMode<'_>,
    ) -> Option<BatchEnd> {
        let full_at = mode.flush_threshold_bytes();
        let hashed_in = session.db;
        let mut ran = ExecutedRequests::default();
        for request in &self.requests {
            let begin = std::mem::replace(from, request.end as usize);
            if request.args_from == request.args_to {
                continue;
            }

            let long = self.long.as_ref().filter(|_| begin == 0);
            let mut planned = PreparedCommand {
                args: Args::new(buf, &self.args[request.args_from as usize..request.args_to as usize]).with_long(long),
                index: (request.command != UNKNOWN_COMMAND).then_some(request.command),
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
                // Discard the precomputed hashes and slots: a SELECT in this batch has changed the database.
                planned.hashed = HashedKeys::default();
            }

            let patience = self.load_wait_mode(request, begin, buf.len());
            let raw = if long.is_none() { buf.get(begin..request.end as usize) } else { None };
            let end = run_or_forward_request(executor, session, &planned, (raw, patience), out, mode);
            if matches!(end, Some(BatchEnd::Before(_))) {
                *from = begin;
            } else {
                ran.add(&planned, &end);
                executor.audit_if_flagged(session, &planned);
            }

            if let Some(end) = end.or_else(|| (executor.reply_bytes(out) >= full_at).then_some(BatchEnd::Flush)) {
                ran.record_for_client_list(session);
                // The remaining requests will be parsed again, so the parser must forget its position.
                parser.restart();
                return Some(end);
            }
        }

        ran.record_for_client_list(session);
        None
    }
}

fn is_read(command: u16) -> bool {
    registry::by_index(command).is_some_and(|command| {
        let flags = command.spec.flags;
        flags.intersects(Flags::READONLY | Flags::SHIELDED) && !flags.intersects(Flags::BLOCKING | Flags::RUNS_COMMANDS)
    })
}

/// Executes a request, or queues it for another node. `raw` is its RESP encoding, if that can be forwarded as it is.
/// Returns `None` if the batch continues.
#[inline(always)]
fn run_or_forward_request(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    planned: &PreparedCommand<'_>,
    (raw, patience): (Option<&[u8]>, LoadWaitMode),
    out: &mut Vec<u8>,
    mode: &mut BatchMode<'_>,
) -> Option<BatchEnd> {
    if let BatchMode::Collect(remote) = mode
        && let Some(command) = planned.index.and_then(registry::by_index)
        && command.order != PipelineOrder::BySlot
        && remote.has_requests()
    {
        if needs_next_batch(session, command, &planned.args, &**remote) {
            return Some(BatchEnd::Before(DelayReason::Replies));
        }
        executor.conditions.holds_messages = true;
    }

    let mut command_context = executor.keyspace_context_for(session);
    if let BatchMode::Serve(served) = mode {
        command_context.write_id = Some(served.write_id());
        command_context.reader = served.reader;
        executor.served =
            Some(ForwardedRequestInfo { nth: served.ends.len(), retry: served.is_retry.then_some(served.age_ms) });
    } else if executor.ks.is_shielding() {
        command_context.reader = session.shield_reader(patience, command_context.now);
    }
    executor.ks.begin_command(command_context);

    match (executor.run(session, planned, out), mode) {
        (Outcome::Blocked(blocked), _) => return Some(BatchEnd::Blocked(blocked)),
        (Outcome::Paused, _) => return Some(BatchEnd::Before(DelayReason::Pause)),
        (outcome, BatchMode::Serve(served)) => {
            let has_lease = std::mem::take(&mut session.read_wait.is_over);
            let status = match outcome {
                Outcome::Remote(detour) => {
                    executor.defer_later_requests_for_slot(detour.place);
                    if detour.lacks_replicas { Status::TooFewReplicas } else { Status::NotMine }
                }
                Outcome::Pending => Status::Pending,
                Outcome::Unknown => Status::Unknown,
                _ if has_lease && served.reader.patience == LoadWaitMode::Retries => Status::Leased,
                _ => Status::Done,
            };
            served.ends.push((status, out.len()));
        }
        (Outcome::Pending, _) => {
            if planned.index.is_some_and(is_read) {
                session.read_wait.since.get_or_insert(command_context.now);
            }
            return Some(BatchEnd::Before(DelayReason::Pending(retry_backoff(command_context.reader.waited_ms))));
        }
        (Outcome::Remote(detour), BatchMode::Collect(remote)) => {
            // Copy referenced long strings into `out`, because remote replies are later inserted by their offsets in
            // `out`.
            if let Some(long) = executor.long.take().filter(|long| !long.is_empty()) {
                long.copy_into(out);
            }
            if let end @ Some(_) = remote.add_request(executor, session, planned, detour, raw, out.len()) {
                return end;
            }
        }
        // The batch began on a single node and cannot forward, but a second node has just joined. Reply with an error.
        (Outcome::Remote(_), BatchMode::Alone) => {
            executor.reply_writer(session, out).error(CommandError::from(ForwardFailure::BetweenOwners).to_string());
        }
        (Outcome::Done | Outcome::Unknown, _) => {}
    }

    session.modes.closes.then_some(BatchEnd::Close)
}

/// Whether a command must wait until the batch's remote requests have their replies. A transaction waits already when
/// such a command is queued, so EXEC needs no check.
#[inline(never)]
fn needs_next_batch(
    session: &Session,
    command: &Command,
    args: &Args<'_>,
    remote: &dyn RemoteRequestCollector,
) -> bool {
    let has_local_work = || remote.has_held_messages() || remote.has_split_commands();

    match command.order {
        PipelineOrder::BySlot => false,
        // A transaction may publish at its owner. A cluster client's SPUBLISH may have to be redirected.
        PipelineOrder::Message => {
            session.transaction.is_some() || session.caller.is_redirected() || args.encoded_len() > HELD_MESSAGE_LEN_MAX
        }
        PipelineOrder::AfterMessages => remote.has_held_messages(),
        PipelineOrder::AfterLocal => has_local_work(),
        PipelineOrder::AfterLocalIfAdmin => {
            has_local_work() && subcommand_or_own_spec(command.spec, args).flags.contains(Flags::ADMIN)
        }
        PipelineOrder::AfterAll => true,
    }
}

/// The executed requests of a batch, for CLIENT LIST.
#[derive(Default)]
struct ExecutedRequests<'a> {
    count: u64,
    last: Option<(u16, Args<'a>)>,
}

impl<'a> ExecutedRequests<'a> {
    #[inline]
    fn add(&mut self, planned: &PreparedCommand<'a>, end: &Option<BatchEnd>) {
        // A blocked command is added to the client's command count only when its reply is sent.
        self.count += u64::from(!matches!(end, Some(BatchEnd::Blocked(_))));
        self.last = planned.index.map(|index| (index, planned.args)).or(self.last);
    }

    fn record_for_client_list(&self, session: &Session) {
        if let Some((index, args)) = &self.last {
            session.client.note_commands(self.count, LastCommand::of(*index, args));
        }
    }
}

/// Looks up a request's command, hashes its keys, and prefetches their buckets.
#[inline]
fn resolve_and_prefetch(
    executor: &Executor<'_, '_>,
    parsed: &mut ParsedRequest,
    args: &Args<'_>,
    keys: &mut Vec<HashedKey>,
) {
    let Some(index) = executor.settings.command_index(args.get(0)) else { return };
    parsed.command = index;
    let Some(command) = registry::by_index(index) else { return };

    let key_index = command.spec.first_key;
    if key_index > 0 && args.len() > key_index as usize {
        let key = executor.ks.key(args.get(key_index as usize));
        parsed.key_index = key_index as u16;
        parsed.hash = key.hash;
        parsed.slot = key.slot;
        if is_worth_prefetching(executor, key.slot) {
            executor.node.store.prefetch_bucket(&key);
            if command.spec.flags.contains(Flags::WRITE) {
                executor.node.store.prefetch_slot(key.slot);
            }
        }

        let has_more_keys_to_hash =
            !command.spec.single_key && command.spec.has_fixed_key_positions() && args.len() <= PREFETCH_ARGS_MAX;
        if has_more_keys_to_hash {
            parsed.keys_from = keys.len() as u32;
            let first = HashedKey { index: key_index as usize, hash: key.hash, slot: key.slot };
            hash_and_prefetch_keys(executor, command.spec, args, first, keys);
            parsed.keys_to = keys.len() as u32;
        }
    }
}

/// A prefetch waits for the translation of its address, which is wasted on a request for another node.
#[inline]
fn is_worth_prefetching(executor: &Executor<'_, '_>, slot: u16) -> bool {
    let conditions = &executor.conditions;
    !conditions.is_clustered
        || conditions.caller.is_node()
        || conditions.caller.is_redirected()
        || executor.node.cluster.routing.is_mine(slot)
}

/// Hashes all keys of a command with several consecutive keys, and prefetches their buckets.
fn hash_and_prefetch_keys(
    executor: &Executor<'_, '_>,
    spec: &CommandSpec,
    args: &Args<'_>,
    first: HashedKey,
    keys: &mut Vec<HashedKey>,
) {
    let store = &executor.node.store;
    for index in spec.legacy_keys.indexes(args.len()) {
        if index == first.index {
            keys.push(first);
            continue;
        }

        let key = executor.ks.key(args.get(index));
        if keys.len() < PREFETCHED_KEYS_MAX && is_worth_prefetching(executor, key.slot) {
            store.prefetch_bucket(&key);
        }
        keys.push(HashedKey { index, hash: key.hash, slot: key.slot });
    }
}

/// Whether a client's batch has run so long that it must yield to other connections. Another node's batch never does.
#[inline]
fn is_client_turn_over(executor: &Executor<'_, '_>) -> bool {
    !executor.conditions.caller.is_node() && clock::unix_time() > executor.ks.now() + YIELD_AFTER_MS
}

fn run_inline_request(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    args: &OwnedArgs,
    is_last: bool,
    out: &mut Vec<u8>,
    mode: &mut BatchMode<'_>,
) -> Option<BatchEnd> {
    let args = args.as_args();
    if args.len() == 0 {
        return None;
    }
    if foreign::is_other_protocol_line(&args) {
        executor.close_other_protocol_client(session);
        if foreign::is_binary(&args) {
            out.extend_from_slice(foreign::PLAINTEXT_PORT_ERROR);
        }
        return Some(BatchEnd::Close);
    }

    let index = executor.settings.command_index(args.get(0));
    let planned = PreparedCommand { args, index, hashed: HashedKeys::default() };
    let patience = if is_last && index.is_some_and(is_read) { LoadWaitMode::Retries } else { LoadWaitMode::None };
    let end = run_or_forward_request(executor, session, &planned, (None, patience), out, mode);

    if !matches!(end, Some(BatchEnd::Before(_))) {
        let mut ran = ExecutedRequests::default();
        ran.add(&planned, &end);
        ran.record_for_client_list(session);
        executor.audit_if_flagged(session, &planned);
    }
    end
}

/// Runs the batches of one thread, and keeps the buffers that they share.
pub struct Runner {
    /// Long strings that the replies refer to instead of copying them. `None` if the replies go to no client's socket.
    pub long: Option<LongReplies>,
    /// The parsed requests.
    pub batch: Batch,
    /// The settings, as this thread last saw them.
    pub settings: SettingsView,
    /// Counters and buffers.
    pub tools: ThreadResources,
}

impl Runner {
    /// Creates a runner, and registers its counters with the node.
    pub fn new(node: &Node) -> Self {
        let tools = ThreadResources::with_stats(secure_random_u64(), node.stats.register_worker());
        Self { long: None, batch: Batch::default(), settings: node.settings.view(), tools }
    }

    /// Executes the requests in `buf` from `*from` on, and appends the replies to `out`. If a command
    /// panics, the connection must be closed.
    pub fn run(
        &mut self,
        node: &Node,
        session: &mut Session,
        input: Input<'_>,
        out: &mut Vec<u8>,
        mut mode: BatchMode<'_>,
    ) -> BatchEnd {
        let now = clock::unix_time();
        session.client.note_activity(now);

        let settings = &*self.settings;
        let caller = session.caller;
        let keeps_replies = caller.is_node() || node.cluster.routing.is_clustered();
        let options = Options {
            access_policy: settings.access_policy(),
            retention: if keeps_replies {
                settings.cluster.write_id_retention(clock::boot_time())
            } else {
                Retention::default()
            },
            rules: Some(&settings.shield),
            random: self.tools.scratch.rng.u64(..),
            ..Options::default()
        };
        let mut ks = Keyspace::with_options(&node.store, &node.hub, CommandContext::background_at(now), options);

        let mut executor = Executor::new(node, settings, &mut ks, &mut self.tools);
        let conditions = &mut executor.conditions;
        conditions.caller = caller;
        conditions.is_clustered = mode.is_clustered();
        conditions.guards_writes = super::acks::writes_need_replication_checks(node, settings);
        conditions.reads_replicas = mode.reads_replicas(settings.cluster.read_from);
        if node.pause.delays_writes(now) {
            // Nothing may change during CLIENT PAUSE, so expired keys are only hidden.
            conditions.role = ExpiryRole::Replica;
            conditions.began_paused = true;
        }
        executor.long = self.long.as_mut().filter(|_| !caller.is_node() && !conditions.guards_writes);

        let batch = &mut self.batch;
        let replies_from = out.len();
        // A bug in a command must affect only its own client.
        let end = catch_unwind(AssertUnwindSafe(|| batch.run(&mut executor, session, input, out, &mut mode)));

        executor.timer.finish(executor.stats);
        ks.release();
        node.store.trim_small_queue();
        node.memory.note_reply_buffer_size(out.capacity());
        node.memory.publish_thread_usage_unless_large();
        self.tools.stats.add_keyspace_counts(&ks.take_counts());

        if let BatchMode::Serve(served) = mode
            && served.is_unit
        {
            keep_only_exec_reply(out, replies_from, &mut served.ends, end.as_ref().ok());
        }
        if end.is_err() {
            tracing::error!(client = session.client.id, "a command panicked; its connection is closed");
            out.extend_from_slice(b"-ERR internal error, the connection is closed\r\n");
        }
        end.unwrap_or(BatchEnd::Close)
    }

    /// Runs PUBLISH and SPUBLISH requests that were held. They have passed all checks when they arrived. Returns the
    /// place of each reply in `out`.
    pub fn publish_held<'r>(
        &mut self,
        node: &Node,
        session: &mut Session,
        requests: impl Iterator<Item = &'r [u8]>,
        out: &mut Vec<u8>,
    ) -> Vec<Range<usize>> {
        let mut ks = node.keyspace();
        let mut executor = Executor::new(node, &self.settings, &mut ks, &mut self.tools);
        executor.conditions.caller = session.caller;

        let mut ranges = Vec::new();
        let mut replies = Vec::new();
        for request in requests {
            ranges.clear();
            // Cannot fail: the request was parsed before.
            let _ = RequestParser::new(RequestLimits::for_accepted_requests()).next(request, 0, &mut ranges);
            let args = Args::new(request, &ranges);

            let reply_from = out.len();
            if let Some(command) = executor.settings.command_index(args.get(0)).and_then(registry::by_index) {
                // These handlers neither fail nor block.
                let _ =
                    executor.call_handler(session, command, &args, HashedKeys::default(), BlockingContext::Never, out);
                executor.stats.count_call(command.index);
            }
            replies.push(reply_from..out.len());
        }

        executor.timer.finish(executor.stats);
        replies
    }
}

/// Keeps only EXEC's reply among the replies of a forwarded transaction, which begin at `from` in `out`. If the batch
/// stopped to wait before EXEC, keeps no reply, so the entry node sends the transaction again. `batch_end` is `None`
/// after a panic.
fn keep_only_exec_reply(out: &mut Vec<u8>, from: usize, ends: &mut Vec<(Status, usize)>, batch_end: Option<&BatchEnd>) {
    if let None | Some(BatchEnd::Before(_)) = batch_end {
        out.truncate(from);
        ends.clear();
        ends.extend(batch_end.is_none().then_some((Status::Unknown, from)));
    }
    let Some((status, end)) = ends.pop() else { return };
    let begin = ends.last().map_or(from, |(_, end)| *end);
    out.drain(from..begin);
    ends.clear();
    ends.push((status, from + end - begin));
}

/// Collects the remote requests of a batch.
pub trait RemoteRequestCollector {
    /// Whether any request has been collected.
    fn has_requests(&self) -> bool;

    /// Whether a PUBLISH or an SPUBLISH waits for earlier requests.
    fn has_held_messages(&self) -> bool;

    /// Whether a command or a transaction was split over slots. Its parts for this node have not run yet.
    fn has_split_commands(&self) -> bool;

    /// Queues a request for another node. `raw` is its RESP encoding, if that can be forwarded as it is. `at` is the
    /// offset at which its reply belongs among the local replies. Returns `None` if the batch continues.
    fn add_request(
        &mut self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        planned: &PreparedCommand<'_>,
        detour: RemoteRoute,
        raw: Option<&[u8]>,
        at: usize,
    ) -> Option<BatchEnd>;
}

/// How a batch handles requests for slots that other nodes own.
pub enum BatchMode<'a> {
    /// A client's batch on a single node: all requests run locally.
    Alone,
    /// A client's batch in a cluster: requests for other nodes are collected for forwarding.
    Collect(&'a mut dyn RemoteRequestCollector),
    /// A batch from another node: requests for a third node are refused. The end of each reply is recorded.
    Serve(&'a mut ForwardedGroupState),
}

impl BatchMode<'_> {
    /// Whether the node has ever had other members, so that slots have owners.
    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        !matches!(self, Self::Alone)
    }

    /// Whether the batch may read slots that this node only replicates. For a client's batch `read_from` decides; a
    /// forwarded batch carries its own flag.
    pub(crate) fn reads_replicas(&self, read_from: ReadFrom) -> bool {
        match self {
            Self::Alone => false,
            Self::Collect(_) => read_from != ReadFrom::Owner,
            Self::Serve(served) => served.reads_replica,
        }
    }

    /// The length of replies at which the batch stops. A forwarded transaction has no limit: it cannot stop halfway.
    #[inline]
    pub(crate) fn flush_threshold_bytes(&self) -> usize {
        match self {
            Self::Serve(served) if served.is_unit => usize::MAX,
            Self::Serve(served) => served.full_at,
            _ => super::batch::REPLY_FLUSH_THRESHOLD_BYTES,
        }
    }
}
