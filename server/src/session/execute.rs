//! Executes one command: checks, locks, the handler, and the steps after it.
//!
//! The steps of every command are always inlined, because each call would cost about 1 % of a GET.

use rondache_protocol::{
    bus::{
        forward::{Group, Patience, Status},
        identity::WriteId,
    },
    command::{self, CommandSpec, ConnectionEffect, Flags, KeyAccess, for_each_key},
    resp::writer::ReplyWriter,
};
use rondache_store::{
    SHARDS,
    keyspace::{ExpiryRole, Keyspace, Written, shielded::ReadingClient},
    replicate::recent::Retried,
};

use super::{blocking, checks, foreign, place::Place};
use crate::{
    clients::{
        caller::Caller,
        session::{ReplyMode, Session, take_silence},
    },
    command::{
        ctx::{BlockSpec, Command, Ctx, Waiting, remember_keys},
        long_replies::{LongReplies, StringReplies},
        registry,
        timing::{self, BatchTimer, SharedRuns},
        unknown_command,
    },
    config::settings::Settings,
    node::{Node, blocked::Blocked, withheld::Withheld},
    report::stats::WorkerStats,
    request::{
        args::Args,
        error::{CommandError, CommandResult},
        keys::{HashedKeys, SlotSet, Slots, add_shards, first_slot_of, named_subcommand, uses_all_slots},
        table,
    },
};

/// The result of a command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Its reply is written. The next command may run.
    Done,
    /// It is blocked. No further command of this connection runs until [`blocking::Blocked`] is resolved.
    Blocked(Blocked),
    /// It was not executed, because CLIENT PAUSE delays it.
    Paused,
    /// It has no reply yet, and must run again a little later: another client is loading its value, or it has further
    /// steps.
    Pending,
    /// It was not executed, because it belongs to other nodes.
    Remote(Place),
    /// It is a retry of a write, and it is unknown whether the first attempt was executed.
    Unknown,
}

/// Executes the commands of one batch.
pub(crate) struct Executor<'e, 's> {
    pub(crate) node: &'s Node,
    pub(crate) settings: &'e Settings,
    pub(crate) ks: &'e mut Keyspace<'s>,
    pub(crate) rng: &'e mut fastrand::Rng,
    pub(crate) stats: &'e WorkerStats,
    /// A reusable buffer for the shards of a command with several keys.
    pub(crate) shards: Vec<usize>,
    pub(crate) timer: BatchTimer<'e>,
    /// Whether the node has ever had other members, so that each slot has an owner.
    pub(crate) is_clustered: bool,
    /// Where the requests come from.
    pub(crate) caller: Caller,
    /// Set while a retry runs that an owner may have executed before: the age of the request in ms.
    pub(crate) retry: Option<u32>,
    /// Slots for which an earlier request of the batch waits for another node.
    pub(crate) refused: &'e mut SlotSet,
    /// Whether writes have further conditions: replicas in sync (`write-acks`), or a quorum.
    pub(crate) guards_writes: bool,
    /// Writes that replicas must acknowledge before the replies are sent.
    pub(crate) withheld: &'e mut Vec<Withheld>,
    /// The slots that another node's requests have written to, with their positions.
    pub(crate) written: &'e mut Vec<Written>,
    /// Whether reads may run on this node's replicas (`read-from`).
    pub(crate) reads_copies: bool,
    /// Whether the running command does.
    pub(crate) reads_copy: bool,
    /// Set if the command could run here, except that its slot has too few replicas.
    pub(crate) lacks_copies: bool,
    /// Long strings in the replies. `None`: they are copied into the buffer, because its bytes are processed further.
    pub(crate) long: Option<&'e mut LongReplies>,
    /// The index of the running request among those of another node.
    pub(crate) nth: Option<usize>,
    /// Whether the running command belongs into the audit log.
    pub(crate) is_audited: bool,
    /// See [`observed_bytes_min`].
    pub(crate) observed_bytes_min: u64,
}

/// A command that was looked up, with its hashed keys.
#[derive(Clone, Copy)]
pub(crate) struct Planned<'a> {
    pub(crate) args: Args<'a>,
    pub(crate) index: Option<u16>,
    pub(crate) hashed: HashedKeys<'a>,
}

impl<'e, 's> Executor<'e, 's> {
    /// Executes a command and appends its reply to `out`. Messages for the client may precede and follow it.
    #[inline(always)]
    pub(crate) fn run(&mut self, session: &mut Session, planned: &Planned<'_>, out: &mut Vec<u8>) -> Outcome {
        let outcome = self.run_command(session, planned, out);
        if !session.is_plain && !matches!(outcome, Outcome::Paused | Outcome::Pending) {
            let goes_elsewhere = matches!(outcome, Outcome::Remote(_));
            if goes_elsewhere {
                self.remember_elsewhere(session, planned);
            }
            settle(session, planned, goes_elsewhere, out);
        }
        outcome
    }

    #[inline(always)]
    fn run_command(&mut self, session: &mut Session, planned: &Planned<'_>, out: &mut Vec<u8>) -> Outcome {
        let args = &planned.args;
        self.reads_copy = false;
        self.ks.circumstances.db = session.db;
        let Some((index, command)) = planned.index.and_then(|index| Some((index, registry::by_index(index)?))) else {
            if foreign::is_http_command(args) {
                return self.end_foreign(session);
            }
            return self.fail(session, None, unknown_command(args), out);
        };
        let spec = command.spec;
        if !spec.accepts(args.len()) {
            return self.fail(session, Some(index), CommandError::Arity(spec.name.into()), out);
        }
        if (session.is_restricted && !checks::is_plainly_allowed(session, command, args)
            || spec.flags.contains(Flags::AUDITED))
            && let Err(error) = self.check_access(session, command, args)
        {
            return self.fail(session, Some(index), error, out);
        }
        if !session.is_plain || self.node.watches_commands() {
            match self.check_mode(session, command, index, args, out) {
                Ok(None) => {}
                Ok(Some(outcome)) => return outcome,
                Err(error) => return self.fail(session, Some(index), error, out),
            }
        }
        let role = self.ks.expiry_role;
        match self.admit(session, spec, planned, out) {
            Ok(None) => {}
            Ok(Some(outcome)) => return outcome,
            // The error would mean that nothing was executed. But the first attempt may have been, by this node or
            // another.
            Err(_) if self.retry.is_some() && spec.flags.contains(Flags::WRITE) => return Outcome::Unknown,
            Err(error) => return self.fail(session, Some(index), error, out),
        }
        let reply_from = out.len();
        self.ks.forget_written();
        let (result, blocked) = self.call(session, command, args, planned.hashed, Waiting::Arriving, out);
        self.ks.expiry_role = role;
        if self.ks.needs_owner {
            self.ks.needs_owner = false;
            return self.send_to_owner(session, index, planned, reply_from, out);
        }
        if matches!(result, Err(CommandError::Pending)) {
            return self.put_off(spec, planned, reply_from, out);
        }
        // A blocked command is counted when its wait ends.
        if blocked.is_none() {
            self.stats.count_call(table::counter_of(index, spec, args));
        }
        let outcome = match (result, blocked) {
            (Err(error), _) => {
                self.take_back(reply_from, out);
                let outcome = self.fail_executed(session, index, error, out);
                self.remember_if_unchanged(spec, planned, reply_from, out);
                return outcome;
            }
            (Ok(()), Some(spec)) => Outcome::Blocked(blocking::enroll(self, session, args, index, spec)),
            (Ok(()), None) => {
                self.remember_if_unchanged(spec, planned, reply_from, out);
                Outcome::Done
            }
        };
        let answered = matches!(outcome, Outcome::Done).then_some(args);
        self.follow_up(session, spec, answered, reply_from, out);
        outcome
    }

    /// Checks that a command may run here and now, and locks the shards of its keys. Returns `Some` if it may not. If
    /// the command reads a replica, the keyspace has the role of a replica afterwards, and the caller must reset it.
    #[inline(always)]
    fn admit(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        planned: &Planned<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        let is_redirected = session.is_redirected(&self.node.store);
        self.reads_copy = self.reads_copies && reads_only(spec) && !is_redirected && may_read_copies(session);
        // On the redirect port only WAIT is forwarded. Commands inside an open transaction never are.
        let is_routed = !is_redirected || spec.waits_for_replicas();
        if self.is_clustered && is_routed && session.transaction.is_none() {
            match self.place(spec, planned)? {
                Place::Here => {}
                place => return Ok(Some(Outcome::Remote(place))),
            }
        }
        // For a script, only make room here. Each of its commands is checked when the script calls it.
        if spec.flags.intersects(Flags::DENYOOM | Flags::RUNS_COMMANDS)
            && self.node.memory.is_limited()
            && !self.make_room()
            && spec.flags.contains(Flags::DENYOOM)
        {
            return Err(CommandError::OutOfMemory);
        }
        if !session.is_plain && !session.caller.is_node() && session.client.mailbox.is_filled() {
            // Invalidations of keys that were evicted for this command must precede its reply.
            session.client.mailbox.take(out);
        }
        self.ks.gives_up = true;
        self.hold_keys(spec, planned);
        self.ks.gives_up = false;
        if self.ks.has_given_up && self.ks.take_given_up() {
            return Err(self.node.scripts.busy.refusal_of_shard());
        }
        if is_redirected {
            if let Some(slot) = self.check_redirect(session, spec, planned)? {
                return Ok(Some(Outcome::Remote(Place::Owner(slot))));
            }
        } else if self.is_clustered && session.transaction.is_none() {
            // Routes change only while their shards are locked, so the result stays valid from here on.
            match self.place(spec, planned)? {
                Place::Here if self.reads_copy => self.ks.expiry_role = ExpiryRole::Copy,
                Place::Here => {}
                place => return Ok(Some(Outcome::Remote(place))),
            }
            if self.retry.is_some()
                && spec.flags.contains(Flags::WRITE)
                && let Some(slot) = first_slot_of(self.ks.database(), spec, &planned.args, &planned.hashed)
                && let Some(outcome) = self.recall(session, slot, out)
            {
                return Ok(Some(outcome));
            }
        }
        if self.guards_writes && spec.flags.contains(Flags::WRITE) {
            let waits_at = self.check_write(self.ks.database(), spec, &planned.args)?;
            self.lacks_copies = waits_at.is_some();
            return Ok(waits_at.map(Outcome::Remote));
        }
        Ok(None)
    }

    /// See [`Keyspace::remember_unchanged`].
    #[inline(always)]
    fn remember_if_unchanged(
        &mut self,
        spec: &'static CommandSpec,
        planned: &Planned<'_>,
        reply_from: usize,
        out: &[u8],
    ) {
        if self.caller.is_node()
            && spec.flags.contains(Flags::WRITE)
            && self.ks.written().is_empty()
            && let Some(slot) = first_slot_of(self.ks.database(), spec, &planned.args, &planned.hashed)
        {
            self.ks.remember_unchanged(slot, &out[reply_from..]);
        }
    }

    /// Discards the beginning of the reply of a command that will run again.
    #[cold]
    fn put_off(
        &mut self,
        spec: &'static CommandSpec,
        planned: &Planned<'_>,
        from: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.take_back(from, out);
        if self.caller.is_node()
            && let Some(slot) = first_slot_of(self.ks.database(), spec, &planned.args, &planned.hashed)
        {
            self.refuse(Place::Owner(slot));
        }
        if self.ks.has_ready() {
            blocking::serve_ready(self);
        }
        Outcome::Pending
    }

    /// Discards what a read has found at this node's replica, and lets the owner execute it.
    #[cold]
    fn send_to_owner(
        &mut self,
        session: &mut Session,
        index: u16,
        planned: &Planned<'_>,
        reply_from: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.take_back(reply_from, out);
        self.reads_copy = false;
        let place = match registry::by_index(index).map(|command| self.place(command.spec, planned)) {
            Some(Ok(place)) => place,
            Some(Err(error)) => return self.fail(session, Some(index), error, out),
            None => Place::Here,
        };
        Outcome::Remote(place)
    }

    /// The steps after a command that was executed. Its reply starts at `reply_from`. `answered`: its arguments, unless it
    /// is blocked.
    #[inline(always)]
    fn follow_up(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        answered: Option<&Args<'_>>,
        reply_from: usize,
        out: &mut Vec<u8>,
    ) {
        if session.reply_mode != ReplyMode::On {
            self.apply_reply_mode(session, reply_from, out);
        }
        if spec.flags.contains(Flags::WRITE) {
            if self.is_clustered {
                self.note_written(session);
            }
            let invalidates = self.invalidates(out);
            if self.guards_writes || invalidates {
                if let Some(args) = answered.filter(|_| !spec.single_key || self.ks.written().is_empty()) {
                    self.confirm_unchanged([(self.ks.database(), spec, args)], invalidates);
                }
                match self.empties_all_slots(spec) {
                    true => self.withhold_flush(reply_from..out.len(), invalidates),
                    false => self.withhold(reply_from..out.len(), invalidates),
                }
            }
        }
        if self.ks.has_ready() {
            blocking::serve_ready(self);
        }
    }

    /// Calls the handler, and records what it has changed.
    #[inline(always)]
    pub(crate) fn call(
        &mut self,
        session: &mut Session,
        command: &Command,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        waiting: Waiting,
        out: &mut Vec<u8>,
    ) -> (CommandResult, Option<BlockSpec>) {
        self.ks.circumstances.db = session.db;
        let changes_before = self.ks.counts.changes;
        let (reply_from, bytes_before) = (out.len(), self.reply_bytes(out));
        let mut ctx = Ctx {
            reply: self.node.memory.reply_writer(out, session.resp),
            strings: StringReplies(if waiting == Waiting::Arriving { self.long.as_deref_mut() } else { None }),
            ks: self.ks,
            session,
            node: self.node,
            settings: self.settings,
            rng: self.rng,
            stats: self.stats,
            spec: command.spec,
            hashed,
            blocked: None,
            waiting,
        };
        let began = self.timer.begin(command.spec);
        let result = (command.handler)(&mut ctx, args);
        let blocked = ctx.blocked.take();
        // Keys that a read has found expired do not count here. Their deletion is a separate effect.
        let is_write = command.spec.flags.contains(Flags::WRITE);
        let changed = is_write && result.is_ok() && ctx.ks.counts.changes != changes_before;
        let slot = table::counter_of(command.index, command.spec, args);
        // A blocked command has no reply yet. So a retry of it must not find the id of what it has changed already.
        let forwarded = if blocked.is_some() { ctx.ks.forwarded.take() } else { None };
        match began {
            // A blocked command has not been executed yet. It is reported when it is served.
            _ if blocked.is_some() => {}
            Some(began) => {
                let ns = self.timer.end(self.stats, slot, began);
                timing::tell(self.node, self.settings, ctx.session, command.spec, args, ns);
            }
            None => self.timer.share(slot),
        }
        ctx.conclude(args, changed, reply_from);
        self.ks.forwarded = forwarded.or(self.ks.forwarded);
        let reply_len = self.reply_bytes(out).saturating_sub(bytes_before);
        if reply_len.max(args.encoded_len_bound()) as u64 >= self.observed_bytes_min && blocked.is_none() {
            self.observe(session, command.spec, args, reply_len);
        }
        (result, blocked)
    }

    /// Remembers the positions of the slots that were just written to, for WAIT. For another node's request, that
    /// node's connection remembers them.
    #[inline]
    pub(super) fn note_written(&mut self, session: &mut Session) {
        match self.caller.is_node() {
            true => self.written.extend_from_slice(self.ks.written()),
            false => session.note_written(self.ks.written()),
        }
    }

    /// Sets the id of the next request of another node.
    #[inline]
    pub(super) fn serve(&mut self, served: &Served) {
        self.ks.forwarded = Some(served.write_id());
        self.nth = Some(served.ends.len());
        self.retry = served.is_retry.then_some(served.age_ms);
        self.ks.reader = served.reader;
    }

    /// Says who reads, for the shield.
    pub(super) fn note_reader(&mut self, session: &Session, patience: Patience) {
        let wait = session.read_wait;
        self.ks.reader = ReadingClient {
            id: session.client.id,
            patience: if wait.is_over || session.is_shared { Patience::None } else { patience },
            waited_ms: wait.since_ms.map_or(0, |since_ms| self.ks.now_ms().saturating_sub(since_ms).max(1) as u32),
        };
    }

    /// Records that a request belongs to another node. Later requests for its slots must wait, too.
    #[cold]
    pub(super) fn refuse(&mut self, place: Place) {
        if let Place::Owner(slot) | Place::Unit(slot) = place {
            self.refused.insert(slot);
        }
    }

    /// Executes a queued command of a transaction. Its shards are already locked.
    pub(super) fn run_queued(
        &mut self,
        session: &mut Session,
        command: &Command,
        index: u16,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let reply_from = out.len();
        if self.node.watches_commands() {
            self.node.observe_command(session, command.spec, args);
        }
        let result = self.node.check_growth(self.ks, command.spec.flags);
        let result =
            result.and_then(|()| self.call(session, command, args, HashedKeys::default(), Waiting::Never, out).0);
        self.stats.count_call(table::counter_of(index, command.spec, args));
        if let Err(error) = result {
            out.truncate(reply_from);
            self.stats.count_failure(index, &error);
            self.reply(session, out).error(error.to_string());
        }
    }

    pub(super) fn reply<'o>(&self, session: &Session, out: &'o mut Vec<u8>) -> ReplyWriter<'o> {
        ReplyWriter::new(out, session.resp)
    }

    /// Evicts keys until there is room. Returns `false` if that is impossible.
    pub(super) fn make_room(&mut self) -> bool {
        if self.node.memory.has_room() {
            return true;
        }
        self.ks.release();
        self.node.memory.make_room(self.ks, self.settings, self.rng)
    }

    /// Closes the connection of a client that uses another protocol, without a reply: see
    /// [`foreign`](super::foreign).
    #[cold]
    pub(crate) fn end_foreign(&mut self, session: &mut Session) -> Outcome {
        self.node.incidents.foreign_request(session.client.addr);
        session.closes = true;
        Outcome::Done
    }

    /// Writes an error from before the handler ran.
    #[cold]
    fn fail(&mut self, session: &mut Session, index: Option<u16>, error: CommandError, out: &mut Vec<u8>) -> Outcome {
        if let Some(transaction) = &mut session.transaction {
            transaction.is_broken = true;
        }
        self.stats.count_rejection(index, &error);
        self.write_error(session, &error, out)
    }

    /// Writes an error of the handler.
    #[cold]
    fn fail_executed(&mut self, session: &mut Session, index: u16, error: CommandError, out: &mut Vec<u8>) -> Outcome {
        if let Some(transaction) = &mut session.transaction {
            // MULTI or WATCH inside of MULTI is a bug of the client, so EXEC must fail.
            transaction.is_broken = true;
        }
        self.stats.count_failure(index, &error);
        self.write_error(session, &error, out)
    }

    fn write_error(&mut self, session: &mut Session, error: &CommandError, out: &mut Vec<u8>) -> Outcome {
        let reply_from = out.len();
        self.reply(session, out).error(error.to_string());
        self.apply_reply_mode(session, reply_from, out);
        Outcome::Done
    }

    /// Removes everything from `reply_from` on.
    #[cold]
    fn take_back(&mut self, reply_from: usize, out: &mut Vec<u8>) {
        out.truncate(reply_from);
        if let Some(long) = &mut self.long {
            long.truncate(reply_from);
        }
    }

    /// The length of the replies in `out`, including the long strings that they refer to.
    #[inline]
    pub(crate) fn reply_bytes(&self, out: &[u8]) -> usize {
        out.len() + self.long.as_ref().map_or(0, |long| long.bytes())
    }

    /// Removes the reply from `reply_from` on, if the client does not want it (CLIENT REPLY).
    pub(super) fn apply_reply_mode(&mut self, session: &mut Session, reply_from: usize, out: &mut Vec<u8>) {
        if take_silence(session) {
            self.take_back(reply_from, out);
            // Such a reply is empty while it waits for replicas, and no error may replace it.
            let of_it = self.withheld.iter_mut().rev().take_while(|write| write.reply.end > reply_from);
            of_it.for_each(|write| write.reply = reply_from..reply_from);
        }
    }

    /// Looks up a retried write among the executed ones, and appends its first reply. Its shard must be locked. Returns
    /// `None` if the write was never executed.
    #[cold]
    pub(super) fn recall(&mut self, session: &mut Session, slot: u16, out: &mut Vec<u8>) -> Option<Outcome> {
        let (id, age_ms) = (self.ks.forwarded?, self.retry?);
        match self.ks.retried(slot, id, age_ms) {
            Retried::NotExecuted => None,
            Retried::Done(reply) => {
                self.recalled(session, slot, &reply, out);
                Some(Outcome::Done)
            }
            Retried::ReplyTooLarge | Retried::Forgotten => Some(Outcome::Unknown),
        }
    }

    /// Records the keys that the client is going to read at other nodes, before the request is sent.
    #[cold]
    fn remember_elsewhere(&self, session: &Session, planned: &Planned<'_>) {
        let Some(command) = planned.index.and_then(registry::by_index) else { return };
        remember_keys(self.node, session, command.spec, &planned.args);
        for (spec, args) in session.transaction.iter().flat_map(|transaction| transaction.specs()) {
            remember_keys(self.node, session, spec, &args);
        }
    }

    /// An executor that runs every command here, and does not wait for replicas.
    pub(crate) fn alone(
        node: &'s Node,
        settings: &'e Settings,
        ks: &'e mut Keyspace<'s>,
        tools: &'e mut Tools,
    ) -> Self {
        tools.refused.clear();
        tools.withheld.clear();
        tools.written.clear();
        Self {
            node,
            settings,
            ks,
            rng: &mut tools.rng,
            stats: &tools.stats,
            shards: Vec::new(),
            timer: BatchTimer::start(settings, &mut tools.shared_runs),
            is_clustered: false,
            caller: Caller::Replication,
            retry: None,
            refused: &mut tools.refused,
            guards_writes: false,
            withheld: &mut tools.withheld,
            reads_copies: false,
            reads_copy: false,
            lacks_copies: false,
            written: &mut tools.written,
            long: None,
            nth: None,
            is_audited: false,
            observed_bytes_min: observed_bytes_min(settings),
        }
    }

    /// Locks the shards of the command's keys, if it has any.
    #[inline(always)]
    pub(crate) fn hold_keys(&mut self, spec: &'static CommandSpec, planned: &Planned<'_>) {
        if spec.single_key
            && let Some(first) = &planned.hashed.first
        {
            self.ks.hold_one(usize::from(first.slot) % SHARDS);
            return;
        }
        self.shards.clear();
        if !planned.hashed.all.is_empty() {
            self.shards.extend(planned.hashed.all.iter().map(|key| usize::from(key.slot) % SHARDS));
            self.ks.hold_many(&mut self.shards);
            return;
        }
        let db = self.ks.database();
        add_shards(db, spec, &planned.args, &mut self.shards);
        if self.shards.is_empty() {
            // SCAN and similar commands name no key, and lock one shard at a time.
            self.ks.release();
        } else if uses_all_slots(db, spec, &planned.args) {
            self.ks.hold_all();
        } else {
            self.ks.hold_many(&mut self.shards);
        }
    }

    /// Reports an executed command to the logs of large commands, and to the detection of hot keys.
    #[cold]
    fn observe(&mut self, session: &Session, spec: &CommandSpec, args: &Args<'_>, reply_len: usize) {
        if self.caller == Caller::Replication {
            return;
        }
        let (logs, settings) = (&self.node.command_logs, self.settings);
        if args.encoded_len_bound() as u64 >= settings.request_log.amount_min() {
            logs.large_requests.offer(spec, args, &session.client, args.encoded_len() as u64, settings.request_log);
        }
        logs.large_replies.offer(spec, args, &session.client, reply_len as u64, settings.reply_log);
        if settings.hot_keys.top_k > 0 && self.rng.u64(..100) < settings.hot_keys.sampling_percent {
            let arg = |index| args.get(index);
            let _ = for_each_key(spec, args.len(), arg, |key| {
                if !key.access.contains(KeyAccess::NOT_KEY) {
                    self.node.hot_keys.add(session.db, arg(key.index), settings.hot_keys, self.ks.now_ms());
                }
            });
        }
    }
}

/// Whether a command only reads keys that it names. Commands that visit all keys do not include replicas, and only
/// owners wake clients that wait for a key.
fn reads_only(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::READONLY) && !spec.flags.intersects(Flags::WHOLE_KEYSPACE | Flags::BLOCKING)
}

/// Whether the client may read slightly outdated data. It may not if it uses client-side caching or WATCH:
/// invalidations and watches are only correct for values that were read from the owner.
fn may_read_copies(session: &Session) -> bool {
    session.tracking.is_none() && session.watch.is_none() && session.watched_elsewhere == Slots::None
}

/// The steps after a command of a connection with special state.
#[cold]
fn settle(session: &mut Session, planned: &Planned<'_>, goes_elsewhere: bool, out: &mut Vec<u8>) {
    let configures =
        |index| named_subcommand(command::spec(index), &planned.args).connection == ConnectionEffect::Configures;
    // CLIENT CACHING applies to one command or transaction. A remote request uses it up when it is collected.
    if session.transaction.is_none()
        && !goes_elsewhere
        && let Some(tracking) = &mut session.tracking
        && !planned.index.is_some_and(configures)
    {
        tracking.caching = false;
    }
    // Sends messages that the command has caused, or that arrived before the next one. An order to close the connection
    // is handled later. If the command runs at another node, invalidations must wait until its reply has arrived.
    if !goes_elsewhere && !session.caller.is_node() && session.client.mailbox.is_filled() {
        session.client.mailbox.take(out);
    }
}

/// The buffers of an [`Executor`] outside of a batch.
pub(crate) struct Tools {
    rng: fastrand::Rng,
    /// These commands do not count in the node's statistics.
    stats: WorkerStats,
    shared_runs: SharedRuns,
    refused: SlotSet,
    withheld: Vec<Withheld>,
    written: Vec<Written>,
}

impl Tools {
    /// `seed` determines the commands' random choices.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed),
            stats: WorkerStats::default(),
            shared_runs: SharedRuns::new(),
            refused: SlotSet::default(),
            withheld: Vec::new(),
            written: Vec::new(),
        }
    }
}

/// The size of request or reply from which [`Executor::observe`] must be called. It is 0 while hot keys are detected,
/// so that one comparison guards both tasks.
pub(crate) fn observed_bytes_min(settings: &Settings) -> u64 {
    if settings.hot_keys.top_k > 0 { 0 } else { settings.request_log.amount_min().min(settings.reply_log.amount_min()) }
}

/// Requests from another node, while they are executed.
#[derive(Debug)]
pub(crate) struct Served {
    /// The outcome of each request, and the end of its reply.
    pub(crate) ends: Vec<(Status, usize)>,
    /// The id of the first request. The others have consecutive ids, except in a transaction, where all share it.
    pub(crate) first: WriteId,
    pub(crate) is_unit: bool,
    /// Whether the requests may have been executed before, by this node or by an earlier owner.
    pub(crate) is_retry: bool,
    pub(crate) age_ms: u32,
    /// Whether this node may execute them on its replica.
    pub(crate) reads_copy: bool,
    /// The client that reads, for the shield.
    pub(crate) reader: ReadingClient,
    /// If the replies become longer than this, the remaining requests are not executed, and the entry node sends them
    /// again.
    pub(crate) full_at: usize,
}

impl Served {
    /// `link` is the id of the client that stands for the other node.
    pub(crate) fn new(ends: Vec<(Status, usize)>, group: &Group<'_>, link: u64, full_at: usize) -> Self {
        let manner = &group.manner;
        let id = reader_id(link, manner.client | manner.reader);
        Self {
            ends,
            first: group.first,
            is_unit: manner.is_unit,
            is_retry: manner.is_retry,
            age_ms: manner.age_ms,
            reads_copy: manner.reads_copy,
            reader: ReadingClient { id, patience: manner.patience, waited_ms: manner.age_ms },
            full_at,
        }
    }

    /// The id of the next request.
    #[inline]
    pub(crate) fn write_id(&self) -> WriteId {
        let behind = if self.is_unit { 0 } else { self.ends.len() as u64 };
        WriteId { origin: self.first.origin, number: self.first.number.wrapping_add(behind) }
    }
}

/// Names a client of another node at this one. It differs from the ids of this node's own clients, which are small.
pub(crate) fn reader_id(link: u64, client: u64) -> u64 {
    1 << 63 | link << 32 ^ client
}
