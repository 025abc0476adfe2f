//! Executes one command: checks, locks, the handler, and the steps after it.

use rondache_protocol::{
    command::{self, CommandSpec, ConnectionEffect, Flags, keys_of, lookup},
    resp::writer::{ReplyWriter, RespVersion},
};
use rondache_store::{
    keyspace::{ExpiryRole, Keyspace, Written, shielded::ReadingClient},
    replicate::recent::Retried,
};

use super::{
    ReplyMode, Session, blocking,
    caller::{Caller, Served, take_silence},
    checks, foreign,
    keys::{expire_keys_of, first_slot_of, named_subcommand},
    long_replies::{LongReplies, StringReplies},
    timing::{self, BatchTimer, SharedRuns, observed_bytes_min},
};
use crate::{
    cluster::replication::withheld::Withheld,
    command::{
        CommandError, CommandResult,
        args::Args,
        ctx::{BlockSpec, Ctx, HashedKeys, Waiting},
        registry::{self, Command},
        unknown_command,
    },
    config::settings::Settings,
    node::{Node, stats::WorkerStats},
    remote::place::{Place, SlotSet, Slots},
};

/// The result of a command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Its reply is written. The next command may run.
    Done,
    /// It is blocked. No further command of this connection runs until [`blocking::Blocked`] is resolved.
    Blocked(blocking::Blocked),
    /// It was not executed, because CLIENT PAUSE delays it.
    Paused,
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
    pub(crate) fn run(&mut self, session: &mut Session, planned: &Planned<'_>, out: &mut Vec<u8>) -> Outcome {
        let outcome = self.run_command(session, planned, out);
        if !session.is_plain && !matches!(outcome, Outcome::Paused) {
            let goes_elsewhere = matches!(outcome, Outcome::Remote(_));
            if goes_elsewhere {
                self.remember_elsewhere(session, planned);
            }
            settle(session, planned, goes_elsewhere, out);
        }
        outcome
    }

    #[inline]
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
        self.stats.count_call(timing::slot_of(index, spec, args));
        let outcome = match (result, blocked) {
            (Err(error), _) => {
                self.take_back(reply_from, out);
                return self.fail_executed(session, index, error, out);
            }
            (Ok(()), Some(spec)) => Outcome::Blocked(blocking::enroll(self, session, args, index, spec)),
            (Ok(()), None) => Outcome::Done,
        };
        self.follow_up(session, spec, reply_from, out);
        outcome
    }

    /// Checks that a command may run here and now, and locks the shards of its keys. Returns `Some` if it may not. If
    /// the command reads a replica, the keyspace has the role of a replica afterwards, and the caller must reset it.
    #[inline]
    fn admit(
        &mut self,
        session: &mut Session,
        spec: &'static CommandSpec,
        planned: &Planned<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CommandError> {
        self.reads_copy = self.reads_copies && reads_only(spec) && may_read_copies(session);
        // On the redirect port only WAIT is forwarded. Commands inside an open transaction never are.
        let is_routed = !session.is_redirected() || spec.waits_for_replicas();
        let counts_here = session.adds_up_nodes && session.counts_one_node(spec);
        if self.is_clustered && is_routed && session.transaction.is_none() && !counts_here {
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
        if session.is_redirected() {
            if let Some(slot) = self.check_redirect(session, spec, planned)? {
                return Ok(Some(Outcome::Remote(Place::Owner(slot))));
            }
        } else if self.is_clustered && session.transaction.is_none() && !counts_here {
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

    /// The steps after a command that was executed. Its reply starts at `reply_from`.
    #[inline]
    fn follow_up(&mut self, session: &mut Session, spec: &'static CommandSpec, reply_from: usize, out: &mut Vec<u8>) {
        if session.reply_mode != ReplyMode::On {
            self.apply_reply_mode(session, reply_from, out);
        }
        if spec.flags.contains(Flags::WRITE) {
            if self.is_clustered {
                self.note_written(session);
            }
            let invalidates = self.invalidates(out);
            if self.guards_writes || invalidates {
                match self.empties_all_slots(spec) {
                    true => self.withhold_flush(reply_from..out.len()),
                    false => self.withhold(reply_from..out.len(), invalidates),
                }
            }
        }
        if self.ks.has_ready() {
            blocking::serve_ready(self);
        }
    }

    /// Calls the handler, and records what it has changed.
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
            reply: ReplyWriter::new(out, session.resp),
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
        let slot = timing::slot_of(command.index, command.spec, args);
        // A blocked command has no reply yet. So a retry of it must not find the id of what it has changed already.
        let forwarded = if blocked.is_some() { ctx.ks.forwarded.take() } else { None };
        match began {
            Some(began) => {
                let ns = self.timer.end(self.stats, slot, began);
                // A blocked command has not been executed yet. It is reported when it is served.
                if blocked.is_none() {
                    timing::tell(self.node, self.settings, ctx.session, command.spec, args, ns);
                }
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

    /// Says who reads, for the shield. A client that has sent more requests does not wait.
    pub(super) fn note_reader(&mut self, session: &mut Session, is_last: bool) {
        self.ks.reader = ReadingClient { id: session.client.id, may_wait: is_last };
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
        let (result, _) = self.call(session, command, args, HashedKeys::default(), Waiting::Never, out);
        self.stats.count_call(timing::slot_of(index, command.spec, args));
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
}

impl Ctx<'_, '_> {
    /// The steps after a handler, also for commands of scripts: deletes keys that the handler has found expired,
    /// remembers the keys that a tracking client has read, and records the effects for the replicas.
    #[inline]
    pub(super) fn conclude(&mut self, args: &Args<'_>, changed: bool, reply_from: usize) {
        if self.ks.has_met_expired() {
            expire_keys_of(self.ks, self.spec, args);
        }
        if !self.session.is_plain {
            remember_keys(self.node, self.session, self.spec, args);
        }
        if self.ks.records_effects() {
            let db = self.ks.database();
            let verbatim = || Some((first_slot_of(db, self.spec, args, &self.hashed)?, args.from(0)));
            self.ks.commit_effects(changed, verbatim, self.reply.buf().get(reply_from..).unwrap_or_default());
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
    session.tracking.is_none()
        && session.watch.is_none()
        && session.watched_elsewhere == Slots::None
        && !session.is_redirected()
}

/// The steps after a command of a connection with special state.
#[cold]
fn settle(session: &mut Session, planned: &Planned<'_>, goes_elsewhere: bool, out: &mut Vec<u8>) {
    let configures =
        |index| named_subcommand(command::spec(index), &planned.args).connection == ConnectionEffect::Configures;
    // CLIENT CACHING applies to one command or transaction. A transaction that runs at another node is over here.
    if (session.transaction.is_none() || goes_elsewhere)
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

impl Executor<'_, '_> {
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
}

impl Executor<'_, '_> {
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
}

/// Records the keys that a command reads, if the client uses tracking. Shards of this node must still be locked after
/// the read, so that no change is missed. A script's own keys are not recorded, but those that its commands read.
#[cold]
fn remember_keys(node: &Node, session: &Session, spec: &'static CommandSpec, args: &Args<'_>) {
    let Some(tracking) = &session.tracking else { return };
    let reads = spec.flags.contains(Flags::READONLY) && !spec.flags.contains(Flags::RUNS_COMMANDS);
    if !reads || !tracking.remembers() {
        return;
    }
    let found = keys_of(spec, args.len(), |index| args.get(index)).unwrap_or_default();
    node.hub.tracking.remember(session.client.id, found.iter().map(|key| args.get(key.index)));
}

impl Executor<'_, '_> {
    /// Records the keys that the client is going to read at other nodes, before the request is sent.
    #[cold]
    fn remember_elsewhere(&self, session: &Session, planned: &Planned<'_>) {
        let Some(command) = planned.index.and_then(registry::by_index) else { return };
        remember_keys(self.node, session, command.spec, &planned.args);
        for args in session.transaction.iter().flat_map(|transaction| transaction.commands()) {
            let args = args.as_args();
            if let Some(queued) = lookup(args.get(0)).and_then(registry::by_index) {
                remember_keys(self.node, session, queued.spec, &args);
            }
        }
    }
}

/// Buffers that are reused between such commands.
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

impl<'e, 's> Executor<'e, 's> {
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
}

impl Ctx<'_, '_> {
    /// Runs a command, and appends its reply to `out`. The shards of its keys must be locked. It never blocks.
    pub(crate) fn run_nested(
        &mut self,
        command: &Command,
        args: &Args<'_>,
        hashed: HashedKeys<'_>,
        version: RespVersion,
        out: &mut Vec<u8>,
    ) -> CommandResult {
        let (spec, reply_from) = (command.spec, out.len());
        self.ks.circumstances.db = self.session.db;
        let changes_before = self.ks.counts.changes;
        if self.node.hub.has_monitors() {
            self.node.show_nested(self.session, spec, args);
        }
        let mut nested = Ctx {
            reply: ReplyWriter::new(out, version),
            strings: StringReplies(None),
            ks: self.ks,
            session: self.session,
            node: self.node,
            settings: self.settings,
            rng: self.rng,
            stats: self.stats,
            spec,
            hashed,
            blocked: None,
            waiting: Waiting::Scripted,
        };
        let counted_as = timing::slot_of(command.index, spec, args);
        let began = timing::is_timed_nested(self.settings, spec).then(std::time::Instant::now);
        let result = (command.handler)(&mut nested, args);
        if let Some(began) = began {
            let ns = began.elapsed().as_nanos() as u64;
            self.stats.add_time(counted_as, ns, 1, self.settings.latency_tracking);
            timing::tell(self.node, self.settings, nested.session, spec, args, ns);
        }
        self.stats.count_call(counted_as);
        let changed = spec.flags.contains(Flags::WRITE) && result.is_ok() && nested.ks.counts.changes != changes_before;
        nested.conclude(args, changed, reply_from);
        if let Err(error) = &result {
            out.truncate(reply_from);
            self.stats.count_failure(counted_as, error);
        }
        result
    }
}
