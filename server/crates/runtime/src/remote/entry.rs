//! The entry node's side of remote requests, without a socket.
//!
//! [`EntryNode::execute_and_collect_remote`] executes a batch, and gathers the requests for other nodes in a
//! [`RemoteBatch`]. [`EntryNode::make_progress`] drives them until each has a reply: it sends them, retries, and
//! executes those whose slot has become this node's own.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_commands::{
    executor::{
        batch::{
            BATCH_LEN_MAX, BatchEnd, BatchMode, DelayReason, Input, REPLY_FLUSH_THRESHOLD_BYTES,
            RemoteRequestCollector, YIELD_AFTER_MS,
        },
        execute::{Executor, PreparedCommand, RemoteRoute},
        place::ExecutionTarget,
    },
    handlers::{generic, registry, timing},
};
use rondache_config::settings::Settings;
use rondache_connections::hub::broadcasts::take_published_bytes;
use rondache_node::{
    Node,
    session::{
        Session, take_reply_suppression,
        transaction::{discard_queue, forget_watch},
        written::encode_slot_positions,
    },
    state::{blocked::BlockedHandle, unacked::UnackedWrite},
};
use rondache_peers::{
    Cluster, problems,
    routing::{PeerIndex, Route, Routing},
};
use rondache_protocol::{
    bus::{
        forward::{LoadWaitMode, RequestGroup, RequestOptions, Status},
        identity::WriteId,
        replicate::SlotPosition,
    },
    command::{CommandSpec, ConnectionEffect, Flags, Group, Merge, index_of},
    resp::{request::RequestParser, writer::ReplyLimit},
};
use rondache_request::{
    args::Args,
    encode::{write_request, write_subrequest_for_slot},
    failure::ForwardFailure,
    keys::{Slots, Split, keys_by_slot, mark_slots_refused},
    timeout,
};
use rondache_system::clock;
use smallvec::SmallVec;

use super::{
    batch::{
        BUFFERED_REPLY_BYTES_MAX, Kind, NO_SLOT, NewRequest, RemoteBatch, RemoteRequest, RetrySchedule, State, Target,
        WaitingReads,
        all_slots::begin_flush,
        blocking::Blocking,
        first_ready::CrossSlotBlockingPop,
        rename::CrossSlotRename,
        transaction::{CrossSlotTransaction, Transaction},
        wait::WaitCommandState,
    },
    links::RemoteBatchKey,
    merge::SplitCommand,
    worker::Worker,
};

/// The state of a batch's remote requests.
pub enum Progress {
    /// The batch waits for replies, for a change of a route, or for its next retry.
    Waiting,
    /// This node's own writes must first be acknowledged by replicas.
    Written(Vec<UnackedWrite>),
    /// Many reply bytes are buffered. Send the complete replies to the client first: see
    /// `RemoteBatch::take_ready_replies`.
    Partial,
    /// The batch has more to run on this node. Let the worker's other connections run first.
    Yield,
    /// Every request of the batch has a reply or has failed.
    Complete,
}

/// A client's session, on a worker of its entry node.
pub struct EntryNode<'e> {
    node: &'e Arc<Node>,
    session: &'e mut Session,
    worker: &'e mut Worker,
    /// A blocking command whose slot has moved to this node. From now on it waits here, like a local one.
    pub blocked_locally: Option<BlockedHandle>,
    /// The bytes that held messages have queued for other nodes.
    pub(crate) published_bytes: usize,
}

impl<'e> EntryNode<'e> {
    /// Joins a session and its worker for one batch.
    pub fn new(node: &'e Arc<Node>, session: &'e mut Session, worker: &'e mut Worker) -> Self {
        Self { node, session, worker, blocked_locally: None, published_bytes: 0 }
    }

    /// Executes a batch. Returns why it ended, and a handle for its requests that still await remote replies or
    /// replicas' acknowledgements, if any.
    pub fn execute_and_collect_remote(
        &mut self,
        parser: &mut RequestParser,
        buf: &[u8],
        from: &mut usize,
        out: &mut Vec<u8>,
        now: impl FnOnce() -> Instant,
    ) -> (BatchEnd, Option<RemoteBatchKey>) {
        let worker = &mut *self.worker;
        worker.runner.tools.scratch.clear();
        let mut remote = worker.links.take_spare_batch();
        let input = Input { parser, buf, from };
        let end = worker.runner.run(self.node, self.session, input, out, BatchMode::Collect(&mut *remote));
        remote.unacked.append(&mut worker.runner.tools.scratch.unacked);
        self.session.remote.preface.take_if(|_| !matches!(end, BatchEnd::Before(_)));

        if remote.is_empty() && remote.unacked.is_empty() {
            worker.links.recycle_batch(remote);
            return (end, None);
        }

        if let Kind::Watch { is_first: true } = remote.kind {
            // The owner may still hold an old watch that this batch has ended. Release it first, or it could stand in for
            // the new one after a slot has moved there.
            worker.links.release_client_state(self.session.client.id);
        }

        let client = &self.session.client;
        let name = self.session.client.facts().name.clone();
        // Send the client's address and name for the owner's slow log. To decide whether a request may enter that log,
        // this node can only use its own settings. The owner may log more, so always send them if the client has a
        // name.
        remote.client = (remote.may_enter_slow_log || !name.is_empty()).then_some((client.addr, name));

        if self.session.read_wait.is_over {
            remote.end_read_wait();
        }

        let now = now();
        let patience = Duration::from_millis(worker.runner.settings.cluster.request_deadline_ms);
        let deadline = if let Kind::Wait(wait) = remote.kind { wait.deadline(now, patience) } else { now + patience };
        remote.schedule = RetrySchedule::new(now, Some(deadline));
        (end, Some(worker.links.insert(remote)))
    }

    /// Sends, retries or locally executes a batch's waiting requests, and fails them at the deadline. Returns what the
    /// caller has to do next.
    pub fn make_progress(&mut self, key: RemoteBatchKey, now: Instant) -> Progress {
        let node = self.node;
        let routing = &node.cluster.routing;
        let patience = Duration::from_millis(self.worker.runner.settings.cluster.request_deadline_ms);

        loop {
            let Some(remote) = self.worker.links.batch_mut(key) else { return Progress::Complete };
            if remote.schedule.pause.is_some() {
                self.worker.links.schedule_pending_retry(key, now, patience);
                continue;
            }

            note_load_wait(self.session, remote);
            let is_due = remote.schedule.retry_at.is_none_or(|at| at <= now);
            drop_parts_for_dead_nodes(routing, remote, is_due, now);

            if remote.has_ready_message() {
                take_published_bytes();
                remote.publish_ready_messages(node, self.session, &mut self.worker.runner);
                self.published_bytes += take_published_bytes();

                if remote.has_ready_message() && end_turn_if_over(remote, now) {
                    return Progress::Yield;
                }
                continue;
            }

            if remote.unresolved == 0 && !remote.unacked.is_empty() {
                return Progress::Written(std::mem::take(&mut remote.unacked));
            }
            if remote.unresolved == 0 {
                if self.begin_next_round(key, now, patience) {
                    continue;
                }
                return Progress::Complete;
            }

            if remote.replies.len() > BUFFERED_REPLY_BYTES_MAX {
                if remote.ready_prefix_len() > 0 {
                    return Progress::Partial;
                }
                fail_unsent_if_replies_too_large(node, remote);
                if remote.unresolved == 0 {
                    continue;
                }
            }

            if let Kind::Blocking(_) = remote.kind {
                remote.update_blocking_deadline(now, patience);
            }
            if routing.should_stop_waiting(remote.schedule.deadline, now) {
                handle_deadline(&node.cluster, remote, now, patience);
                continue;
            }

            let is_backing_off = !is_due && !remote.has_new_route(routing);
            if is_backing_off || !remote.has_unsent_requests() {
                return Progress::Waiting;
            }

            if node.cluster.guard.was_away_since(self.session.input_since, clock::boot_time()) {
                remote.fail_late_writes();
            }
            let must_yield = self.send_or_run_requests(key, routing, now);
            if must_yield {
                return Progress::Yield;
            }
        }
    }

    /// Sends the waiting requests to their nodes, and executes this node's own. Returns whether it has stopped to let
    /// other connections run.
    #[inline]
    fn send_or_run_requests(&mut self, key: RemoteBatchKey, routing: &Routing, now: Instant) -> bool {
        let mut local_indexes = std::mem::take(&mut self.worker.local_indexes);
        self.worker.links.dispatch(key, routing, now, &mut local_indexes);
        let must_yield = !local_indexes.is_empty() && self.run_requests_locally(key, &local_indexes, now);

        local_indexes.clear();
        self.worker.local_indexes = local_indexes;
        must_yield
    }

    /// Once all replies have arrived, adds the next requests of a command that needs several round trips, such as WAIT.
    /// Returns whether there are any.
    fn begin_next_round(&mut self, key: RemoteBatchKey, now: Instant, patience: Duration) -> bool {
        let links = &mut self.worker.links;
        let routing = &self.node.cluster.routing;
        let Some(remote) = links.batch_mut(key) else { return false };
        match remote.kind {
            Kind::Plain(_) | Kind::Blocking(_) | Kind::Watch { .. } | Kind::Everywhere => return false,
            Kind::Transaction(_) => return remote.start_stage(),
            Kind::AllSlots(_) => {
                let Some(has_progress) = remote.next_all_slots_round(routing) else { return false };
                if has_progress {
                    remote.schedule.deadline = Some(now + patience);
                    remote.schedule.tries = 0;
                }
                links.back_off_batch(key, now);
            }
            Kind::Wait(wait) => {
                let replicas = remote.gathers.first().map_or(0, |gather| gather.min_integer_reply(remote, 0));
                if let Some(written) = &mut self.session.remote.written {
                    written.were_confirmed = Some(replicas >= self.worker.runner.settings.cluster.replicas as i64);
                }

                let at = remote.next_wait_poll(now, replicas, !routing.has_live_peers());
                let Some(remote) = at.and_then(|at| links.schedule_next_poll(key, at)) else { return false };
                push_wait_poll(routing, self.session, wait.new_request, remote);
                remote.schedule.deadline = Some(wait.deadline(now, patience));
            }
            Kind::FirstReady(_) => {
                let Some(at) = remote.handle_probe_reply(now) else { return false };
                let Some(remote) = links.schedule_next_poll(key, at) else { return false };
                remote.schedule.began = at;
                remote.schedule.deadline = Some(at + patience);
                remote.push_probe();
            }
            Kind::Rename(_) => {
                let Some(at) = remote.finish_rename_step().map(|pause| now + pause) else { return false };
                let Some(remote) = links.schedule_next_poll(key, at) else { return false };

                // Each step has its own deadline, so that the copy can be discarded after a step has timed out.
                remote.schedule.began = at;
                remote.schedule.deadline = Some(at + patience);
                remote.push_rename_step(routing);
            }
        }
        true
    }

    /// Executes the requests that this node must run itself: its part of split commands, the requests behind them, and
    /// requests for slots that it now owns. Returns whether it has stopped to let other connections run.
    fn run_requests_locally(&mut self, key: RemoteBatchKey, local_indexes: &[usize], now: Instant) -> bool {
        let Some(mut remote) = self.worker.links.check_out_batch(key) else { return false };
        // If the process was frozen while the requests waited, other nodes may have taken over its slots. Run nothing
        // until the node has checked that it still owns them.
        let may_run = self.node.cluster.guard.may_run_requests(clock::boot_time());
        let mut rest = if may_run { local_indexes } else { &[] };
        self.worker.runner.tools.scratch.clear();

        let full_at = BUFFERED_REPLY_BYTES_MAX.max(remote.replies.len() + REPLY_FLUSH_THRESHOLD_BYTES);
        let unresolved_before = remote.unresolved;
        let mut must_yield = false;
        while !rest.is_empty() && !must_yield && remote.replies.len() < full_at {
            let pairs = rest.windows(2).take(BATCH_LEN_MAX - 1);
            let run_len = 1 + pairs.take_while(|pair| can_share_batch(&remote, pair[0], pair[1])).count();
            let (run, behind) = rest.split_at(run_len);
            if !self.run_local_batch(&mut remote, run, full_at, now) {
                break;
            }

            rest = behind;

            // Refused requests do not count. The next turn would begin with them again, and never get further.
            let has_run_many = unresolved_before - remote.unresolved >= BATCH_LEN_MAX;
            must_yield = has_run_many && !rest.is_empty() && end_turn_if_over(&mut remote, now);
        }

        // A full buffer cannot go to the client while earlier replies are under way. Their arrival ends the backoff.
        let continues_at_once =
            if remote.replies.len() >= full_at { !remote.has_requests_in_flight() } else { must_yield };
        let is_waiting = |index: &usize| remote.items.get(*index).is_some_and(|item| item.state == State::Waiting);
        let backs_off = !continues_at_once && remote.schedule.pause.is_none() && local_indexes.iter().any(is_waiting);

        self.worker.links.check_in_batch(key, remote);
        if backs_off {
            self.worker.links.back_off_batch(key, now);
        }
        must_yield
    }

    /// Executes consecutive requests of `remote` on this node, as one batch, until the replies have `full_at` bytes.
    /// Returns `false` if it has stopped early. Later requests must not run then, or they would overtake the rest.
    fn run_local_batch(&mut self, remote: &mut RemoteBatch, indexes: &[usize], full_at: usize, now: Instant) -> bool {
        let Some(first) = indexes.first().and_then(|index| remote.items.get(*index)) else { return false };
        let Some(last) = indexes.last().and_then(|index| remote.items.get(*index)) else { return false };
        let node = self.node;
        let own = &mut *self.session;
        let worker = &mut *self.worker;

        let request_options = remote.options_of_attempt(first, now);
        let group = RequestGroup {
            request_options,
            count: indexes.len() as u16,
            first: WriteId { origin: worker.links.origin(), number: first.number },
            requests: remote.requests.get(first.request.start..last.request.end).unwrap_or_default(),
        };

        let preface = remote.preface(Target::Here).map(Arc::new);
        let mut from = remote.replies.len();
        let out = (&mut remote.replies, full_at);
        let end = if request_options.is_unit && first.target == Target::Here {
            // These commands of a transaction concern the connection itself. The watch has been checked before.
            forget_watch(own, &mut node.keyspace());
            own.lend(|own| worker.run_group(node, (own, &mut None), &group, out))
        } else {
            let mut session = Session::for_request(own.client.clone(), &request_options);
            session.remote.preface = preface;
            if let Kind::Plain(_) = remote.kind {
                // If one of the requests stalls the node, the writes behind it are late.
                session.input_since = own.input_since;
            }
            worker.run_group(node, (&mut session, &mut own.watch), &group, out)
        };

        if matches!((&remote.kind, &worker.ends[..]), (Kind::Watch { is_first: true }, [(Status::Done, _)])) {
            own.remote.watched = Slots::None;
        }

        let is_delayed = matches!(end, BatchEnd::Before(_));
        if let BatchEnd::Blocked(mut blocked) = end {
            blocked.is_silent = remote.items[indexes[0]].is_silent;
            // The command is blocked on this node now, and waits like a local one. It was the only remote request.
            self.blocked_locally = Some(blocked);
            worker.ends.push((Status::Done, remote.replies.len()));
        }

        remote.written.append(&mut worker.runner.tools.scratch.written);
        for mut write in worker.runner.tools.scratch.unacked.drain(..) {
            let nth = if request_options.is_unit { 0 } else { write.nth.unwrap_or(0) };
            write.nth = indexes.get(nth).copied();
            remote.unacked.push(write);
        }

        for (index, (status, end)) in indexes.iter().zip(&worker.ends) {
            match status {
                Status::Done => remote.set_request_state(*index, State::Done { from, len: end - from }),
                Status::Leased => {
                    remote.set_request_state(*index, State::Done { from, len: end - from });
                    remote.end_read_wait();
                }
                Status::Pending | Status::Paused => remote.requeue_pending_request(*index, *status, now),
                Status::Unknown => remote.set_request_state(*index, State::Failed(ForwardFailure::OutcomeUnknown)),
                Status::TooFewReplicas => remote.set_lacks_replicas(*index, true),
                Status::NotMine | Status::Moved => remote.set_lacks_replicas(*index, false),
                // `Later` leaves the request waiting. `Unconfirmed` and `Lost` cannot occur here: they arise only after
                // a wait for replicas.
                Status::Later | Status::Unconfirmed | Status::Lost => {}
            }
            from = *end;
        }

        !is_delayed && worker.ends.len() == indexes.len()
    }
}

/// Records in the session whether the batch's reads have waited for another client's load, and may still do so.
#[inline]
fn note_load_wait(session: &mut Session, remote: &RemoteBatch) {
    if let Some(reads) = remote.waiting_reads() {
        let wait = &mut session.read_wait;
        wait.is_over |= reads.is_over;
        wait.since = wait.since.or_else(|| reads.has_waited.then(clock::unix_time));
    }
}

/// Gives up the parts of a split command that are addressed to dead nodes.
///
/// Does that only after the backoff (`is_due`), and only until the deadline. Otherwise `make_progress` could spin: the
/// next round of a command on all keys may address the same dead node again.
#[inline]
fn drop_parts_for_dead_nodes(routing: &Routing, remote: &mut RemoteBatch, is_due: bool, now: Instant) {
    if !remote.gathers.is_empty() && is_due && !routing.should_stop_waiting(remote.schedule.deadline, now) {
        remote.drop_dead_targets(|peer| routing.peer(peer).is_none_or(|peer| peer.is_dead));
    }
}

/// Fails the unsent requests if the buffered replies exceed their limit or the available memory.
fn fail_unsent_if_replies_too_large(node: &Node, remote: &mut RemoteBatch) {
    // Allow twice the local reply limit, because other nodes may hold more data than this one.
    let len_max = || 2 * node.memory.len_max().min(node.memory.forwarded_len_max());
    let is_over_limit = remote.replies.len() > *remote.replies_len_max.get_or_insert_with(len_max);
    if is_over_limit || !node.memory.has_memory_for(remote.replies.len()) {
        remote.fail_all_unsent(ForwardFailure::ReplyTooLarge);
    }
}

/// Ends a WAIT that has timed out, or fails the unresolved requests. Reads that were queued behind writes without
/// enough replicas first get one extension of the deadline.
fn handle_deadline(cluster: &Cluster, remote: &mut RemoteBatch, now: Instant, patience: Duration) {
    if remote.end_wait_if_timed_out(now) {
        return;
    }

    let has_freed_reads = remote.fail_writes_lacking_replicas();
    if has_freed_reads && !std::mem::replace(&mut remote.schedule.is_extended, true) {
        remote.schedule.deadline = Some(now + patience / 5);
        remote.schedule.retry_at = None;
        return;
    }

    remote.fail_reads_at_busy_peers(&cluster.routing);
    if remote.has_requests_in_flight() {
        cluster.problems.raise(
            problems::ONE_TIME_PROBLEM_TTL,
            "requests have failed because another node did not reply within request-deadline".to_owned(),
            "look for slow commands (SLOWLOG) there, and for large values on a slow link",
        );
    }
    remote.fail_all_unresolved(|item| timeout_failure(cluster, item));
}

/// Returns whether the batch has used up the turn that began at `began`. If so, extends its deadline by that time: the
/// deadline limits the wait for other nodes.
fn end_turn_if_over(remote: &mut RemoteBatch, began: Instant) -> bool {
    let elapsed = clock::instant().saturating_duration_since(began);
    let is_over = elapsed > Duration::from_millis(YIELD_AFTER_MS);

    if is_over && let Some(deadline) = &mut remote.schedule.deadline {
        *deadline += elapsed;
    }
    is_over
}

/// Whether the requests at the indexes `before` and `after` can run in one call of `run_local_batch`.
fn can_share_batch(remote: &RemoteBatch, before: usize, after: usize) -> bool {
    let Some(before) = remote.items.get(before) else { return false };
    let Some(after) = remote.items.get(after) else { return false };
    before.request.end == after.request.start
        && before.request_options == after.request_options
        && before.number + 1 == after.number
        && !before.request_options.is_unit
        && !before.may_have_run
        && !after.may_have_run
}

/// The error for a request that was not executed before its deadline.
fn timeout_failure(cluster: &Cluster, item: &RemoteRequest) -> ForwardFailure {
    match item.target {
        // Report `BetweenOwners` only if a failover is possible. Under `partition-policy majority` without a quorum it
        // is not, so the slot counts as unreachable.
        Target::Owner if cluster.may_write() && !matches!(cluster.routing.route(item.slot), Route::Peer(_)) => {
            ForwardFailure::BetweenOwners
        }
        _ => ForwardFailure::Unreachable,
    }
}

impl RemoteRequestCollector for RemoteBatch {
    fn has_requests(&self) -> bool {
        !self.is_empty()
    }

    fn has_held_messages(&self) -> bool {
        self.held_messages > 0
    }

    fn has_split_commands(&self) -> bool {
        !self.gathers.is_empty() || !self.transactions.is_empty()
    }

    /// Adds a request to the batch. A request that needs a batch of its own waits until the earlier requests have their
    /// replies.
    fn add_request(
        &mut self,
        executor: &mut Executor<'_, '_>,
        session: &mut Session,
        planned: &PreparedCommand<'_>,
        route: RemoteRoute,
        raw: Option<&[u8]>,
        at: usize,
    ) -> Option<BatchEnd> {
        let RemoteRoute { place, reads_replica, .. } = route;
        let facts = RequestFacts::new(session, planned, route);
        let units = if matches!(place, ExecutionTarget::Units) { split_transaction(executor, session) } else { None };
        let is_last = facts.needs_own_batch(units.as_ref());
        if must_finish_earlier_requests(executor, planned, &facts, is_last, at, self) {
            return Some(BatchEnd::Before(DelayReason::Replies));
        }

        let new_request = prepare_request(executor, session, planned, &facts, at);
        let new_request = with_reader(executor, session, facts.spec, planned, new_request, self);
        self.may_enter_slow_log |=
            facts.spec.is_some_and(|spec| timing::is_timed_individually(executor.settings, spec));

        match place {
            ExecutionTarget::Here => {}
            ExecutionTarget::Held => self.hold_message(new_request, &planned.args),
            ExecutionTarget::Owner(slot) => {
                let new_request = NewRequest { slot, ..new_request };
                push_single_slot_command(executor, session, planned, &facts, raw, new_request, self);
            }
            ExecutionTarget::Unit(slot) => {
                if is_last {
                    self.kind = Kind::Transaction(Transaction { new_request, selects: facts.selects });
                }
                push_single_slot_transaction(executor, session, NewRequest { slot, ..new_request }, self);
                discard_queue(session);
            }
            ExecutionTarget::Units => {
                if is_last {
                    self.kind = Kind::Transaction(Transaction { new_request, selects: facts.selects });
                }
                if let Some(units) = units {
                    units.slots().for_each(|slot| executor.scratch.refused.insert(slot));
                    self.push_transaction(units, new_request);
                }
                discard_queue(session);
            }
            ExecutionTarget::FirstReady => {
                let timeout = facts.timeout(planned);
                let waiting = CrossSlotBlockingPop::new(executor.ks.database(), &planned.args, timeout, new_request);
                self.kind = Kind::FirstReady(Box::new(waiting));
                self.push_probe();
            }
            ExecutionTarget::Rename => {
                self.kind = Kind::Rename(Box::new(CrossSlotRename::new(executor, planned, new_request)));
                self.push_rename_step(&executor.node.cluster.routing);
            }
            ExecutionTarget::Split(split) => {
                push_split_command(executor, &planned.args, split, reads_replica, new_request, self);
            }
            ExecutionTarget::Everywhere(Merge::Replicas) => {
                self.kind = WaitCommandState::from_args(&planned.args, new_request, clock::instant())
                    .map(Kind::Wait)
                    .unwrap_or_default();
                push_wait_poll(&executor.node.cluster.routing, session, new_request, self);
            }
            ExecutionTarget::AllSlots(merge) => {
                push_for_all_slots(executor, session, planned, merge, new_request, self);
            }
            ExecutionTarget::Everywhere(merge) => {
                self.kind = Kind::Everywhere;
                let group = facts.spec.map_or(Group::Server, |spec| spec.group);
                push_for_all_nodes(&executor.node.cluster.routing, &planned.args, (group, merge), new_request, self);
            }
        }

        is_last.then_some(BatchEnd::Flush)
    }
}

/// The properties of a request that decide how it joins a batch.
struct RequestFacts {
    route: RemoteRoute,
    spec: Option<&'static CommandSpec>,
    flags: Flags,
    /// Whether this node polls the owners, as for WAIT.
    asks_repeatedly: bool,
    /// Whether the request may block at its owner.
    is_blocking: bool,
    /// Whether the command is WATCH.
    is_watch: bool,
    /// Whether the request is a transaction.
    is_unit: bool,
    /// Whether the request uses a watch that the client already has.
    is_watched: bool,
    /// The database that the open transaction switches to.
    selects: Option<usize>,
}

impl RequestFacts {
    #[inline]
    fn new(session: &Session, planned: &PreparedCommand<'_>, route: RemoteRoute) -> Self {
        let flags = planned.index.and_then(registry::by_index).map_or(Flags::empty(), |command| command.spec.flags);
        let asks_repeatedly =
            matches!(route.place, ExecutionTarget::Everywhere(Merge::Replicas) | ExecutionTarget::FirstReady);
        let spec = planned.index.and_then(registry::by_index).map(|command| command.spec);
        let is_blocking = !asks_repeatedly && spec.is_some_and(|spec| timeout::may_block(spec, &planned.args));
        let is_watch = spec.is_some_and(|spec| spec.connection == ConnectionEffect::Watches);

        let is_unit = matches!(route.place, ExecutionTarget::Unit(_) | ExecutionTarget::Units);
        let is_watched = (is_watch || is_unit) && (session.watch.is_some() || session.remote.watched != Slots::None);
        let selects = session.transaction.as_ref().and_then(|transaction| transaction.selected_db());

        Self { route, spec, flags, asks_repeatedly, is_blocking, is_watch, is_unit, is_watched, selects }
    }

    /// Whether the request must be the only remote one of its batch. `units`: its parts, if it is a split transaction.
    #[inline]
    fn needs_own_batch(&self, units: Option<&CrossSlotTransaction>) -> bool {
        // A request that uses the client's watch is the last of its batch, so that no later one changes the watch.
        self.is_blocking
            || self.is_watch
            || self.is_watched
            || self.selects.is_some()
            || units.is_some_and(|units| !units.can_share_batch())
            || matches!(
                self.route.place,
                ExecutionTarget::Everywhere(_)
                    | ExecutionTarget::AllSlots(_)
                    | ExecutionTarget::FirstReady
                    | ExecutionTarget::Rename
            )
    }

    #[inline]
    fn timeout(&self, planned: &PreparedCommand<'_>) -> Option<Duration> {
        self.spec.and_then(|spec| timeout::timeout(spec, &planned.args))
    }
}

/// Whether the earlier requests must finish first, because this one needs a batch of its own or could delay their
/// replies by blocking. `at`: the length of the local replies so far.
#[inline]
fn must_finish_earlier_requests(
    executor: &Executor<'_, '_>,
    planned: &PreparedCommand<'_>,
    facts: &RequestFacts,
    needs_own_batch: bool,
    at: usize,
    remote: &RemoteBatch,
) -> bool {
    // Local writes are confirmed only at the end of the batch, so a message behind them would wait for the load, too.
    let delays_messages =
        remote.has_held_messages() && facts.spec.is_some_and(|spec| may_wait_for_load(executor, spec, planned));
    let delays_local_replies = || (facts.is_blocking || facts.asks_repeatedly) && at > 0;

    (needs_own_batch || delays_messages) && !remote.is_empty() || delays_local_replies()
}

/// Gives a request the connection's state that its owner needs. Uses up CLIENT CACHING and CLIENT REPLY SKIP, so the
/// request must join the batch afterwards.
#[inline]
fn prepare_request(
    executor: &Executor<'_, '_>,
    session: &mut Session,
    planned: &PreparedCommand<'_>,
    facts: &RequestFacts,
    at: usize,
) -> NewRequest {
    let RequestFacts { route, flags, is_blocking, is_watch, is_unit, is_watched, .. } = *facts;

    // Send the user only if the owner must check ACLs itself: for the commands of scripts, the keys that SORT's
    // patterns name, and leases. A transaction may contain the first two.
    let runs_more = flags.intersects(Flags::RUNS_COMMANDS | Flags::WHOLE_KEYSPACE) || is_unit;
    let is_lease_checked = session.login.is_restricted && may_get_lease(executor.settings, session.db, planned);
    let user = if runs_more || is_lease_checked { session.user_id() } else { 0 };

    let carried = session.request_options();
    let is_noloop = session.pushes.tracking.as_mut().is_some_and(|state| {
        state.caching = false;
        state.tracker.options.noloop
    });
    let is_tracked = carried.is_tracked && ask_for_read_reports(session, flags, is_blocking);
    let names_client = is_blocking || is_watch || is_watched || is_tracked || is_noloop;
    session.remote.is_held |= names_client;
    let client = if names_client { session.client.id } else { 0 };

    NewRequest {
        slot: NO_SLOT,
        target: Target::Owner,
        request_options: RequestOptions { user, client, is_tracked, is_watched, is_unit, ..carried },
        is_write: flags.contains(Flags::WRITE),
        is_blocking,
        is_silent: take_reply_suppression(session),
        lacks_replicas: route.lacks_replicas,
        at,
    }
}

/// Names the client as the request's reader, if the owner needs that for leases.
#[inline]
fn with_reader(
    executor: &Executor<'_, '_>,
    session: &Session,
    spec: Option<&CommandSpec>,
    planned: &PreparedCommand<'_>,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) -> NewRequest {
    match spec {
        Some(spec) if executor.ks.is_shielding() => {
            with_shield_reader(executor, session, spec, planned, new_request, remote)
        }
        // The owner must know the holder of a lease, also if this node has never given one.
        _ if planned.index == Some(const { index_of("fetch") }) && new_request.request_options.client == 0 => {
            let request_options = RequestOptions { reader: session.client.id, ..new_request.request_options };
            NewRequest { request_options, ..new_request }
        }
        _ => new_request,
    }
}

/// Returns whether the owner must report the keys that a tracked request reads, and notes that in the client's tracker.
///
/// Normally this node records the keys before it sends the request. In three cases that is not enough. Only the owner
/// knows a script's keys. A blocking command reads at an unknown time. And with NOLOOP, the client's earlier writes can
/// remove the record of a later read, without an invalidation that would make the client drop its copy.
#[cold]
fn ask_for_read_reports(session: &Session, flags: Flags, is_blocking: bool) -> bool {
    let Some(state) = &session.pushes.tracking else { return false };

    let has_queued = |flag| session.transaction.as_ref().is_some_and(|queued| queued.has_command_with_any_flag(flag));
    let runs_script = flags.contains(Flags::RUNS_COMMANDS) || has_queued(Flags::RUNS_COMMANDS);
    let is_blocking_read = is_blocking && flags.contains(Flags::READONLY);
    let needs_reports = runs_script || is_blocking_read || state.tracker.options.noloop;

    if needs_reports {
        state.tracker.expect_read_reports();
    }

    // A transaction's write can remove the record of its later read, too. A report restores the record, as Redis would
    // have it. If that report is lost, the client still gets the write's invalidation.
    needs_reports || has_queued(Flags::WRITE)
}

/// Whether a read may share one reply with identical queued reads: see `links/merging.rs`.
fn may_merge(settings: &Settings, spec: &CommandSpec, args: &Args<'_>, request_options: &RequestOptions) -> bool {
    spec.can_share_reply()
        && request_options.client == 0
        && request_options.user == 0
        && (request_options.reader == 0
            || settings.shield.protecting_rule(request_options.db.into(), args.get(1)).is_none())
}

/// Whether the owner may reply to a request with a lease.
#[inline(never)]
fn may_get_lease(settings: &Settings, db: usize, planned: &PreparedCommand<'_>) -> bool {
    let Some(command) = planned.index.and_then(registry::by_index) else { return false };
    let is_protected = |key: &[u8]| settings.shield.protecting_rule(db, key).is_some();

    command.index == const { index_of("fetch") }
        || command.spec.flags.contains(Flags::SHIELDED) && planned.args.from(1).any(is_protected)
}

/// Whether the request is a read that waits if another client is loading one of its keys.
#[inline]
fn may_wait_for_load(executor: &Executor<'_, '_>, spec: &CommandSpec, planned: &PreparedCommand<'_>) -> bool {
    let context = executor.ks.command_context();
    let mut keys = planned.args.from(1).take(if spec.single_key { 1 } else { usize::MAX });

    spec.flags.contains(Flags::SHIELDED)
        && context.reader.patience != LoadWaitMode::None
        && keys.any(|key| executor.settings.shield.protecting_rule(context.db, key).is_some())
}

/// Adds the data that the shield needs to a read: the client's id, and whether it can wait for another client's load.
fn with_shield_reader(
    executor: &Executor<'_, '_>,
    session: &Session,
    spec: &CommandSpec,
    planned: &PreparedCommand<'_>,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) -> NewRequest {
    if !spec.flags.contains(Flags::SHIELDED) || new_request.request_options.client != 0 {
        return new_request;
    }

    let reader = executor.ks.command_context().reader;
    let is_alone = || new_request.at == 0 && remote.is_empty();
    let patience = match reader.patience {
        _ if !may_wait_for_load(executor, spec, planned) => LoadWaitMode::None,
        // Let the read block at the owner only if it is alone in its batch. Otherwise this node polls by retrying it.
        LoadWaitMode::Blocks if is_alone() => LoadWaitMode::Blocks,
        // A batch's replies are sent together, so the wait would delay the earlier callers, too.
        _ if session.modes.seems_multiplexed && !is_alone() => LoadWaitMode::None,
        _ => LoadWaitMode::Retries,
    };

    if patience != LoadWaitMode::None
        && let Kind::Plain(plain) = &mut remote.kind
    {
        plain.reads = Some(WaitingReads { waited_before_ms: reader.waited_ms, has_waited: false, is_over: false });
    }
    NewRequest {
        request_options: RequestOptions { reader: reader.id, patience, ..new_request.request_options },
        ..new_request
    }
}

/// Addresses a read to a replica, if there is one. If the batch already has a request for the same slot, the read goes
/// to the same node, so that it sees that request's effects.
fn target_replica_if_possible(
    executor: &Executor<'_, '_>,
    new_request: NewRequest,
    remote: &RemoteBatch,
) -> NewRequest {
    let target = match executor.scratch.refused.contains(new_request.slot) {
        true => remote.items.iter().rfind(|item| item.slot == new_request.slot).map(|item| item.target),
        false => executor.node.cluster.read_routes.peer(new_request.slot).map(Target::Replica),
    };
    match target {
        Some(target @ Target::Replica(_)) => NewRequest {
            target,
            request_options: RequestOptions { reads_replica: true, ..new_request.request_options },
            ..new_request
        },
        _ => new_request,
    }
}

/// Adds a command whose keys are in one slot. `raw`: the request as the client sent it, if it can be copied.
#[inline]
fn push_single_slot_command(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    planned: &PreparedCommand<'_>,
    facts: &RequestFacts,
    raw: Option<&[u8]>,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let slot = new_request.slot;
    let new_request =
        if facts.route.reads_replica { target_replica_if_possible(executor, new_request, remote) } else { new_request };

    if facts.is_blocking {
        remote.kind =
            Kind::Blocking(Blocking::new(facts.timeout(planned), session.previous_queue_position(), clock::instant()));
    }
    executor.scratch.refused.insert(slot);
    if facts.is_watch {
        remote.kind = Kind::Watch { is_first: session.remote.watched == Slots::None };
        session.remote.watched.add(slot);
    }

    match raw {
        Some(raw) => remote.push(new_request, None, |requests| requests.extend_from_slice(raw)),
        None => remote.push(new_request, None, |requests| write_request(planned.args.from(0), requests)),
    }

    if let Some(item) = remote.items.last_mut().filter(|item| item.target == Target::Owner) {
        let may_merge =
            facts.spec.is_some_and(|spec| may_merge(executor.settings, spec, &planned.args, &item.request_options));
        item.mergeable_as = planned.index.filter(|_| may_merge);
    }
}

/// Adds the open transaction as one request.
fn push_single_slot_transaction(
    executor: &mut Executor<'_, '_>,
    session: &mut Session,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let Some(queued) = session.transaction.take() else { return };
    executor.scratch.refused.insert(new_request.slot);

    let new_request = NewRequest { is_write: queued.has_command_with_any_flag(Flags::WRITE), ..new_request };
    remote.push(new_request, None, |requests| {
        write_request([&b"MULTI"[..]].into_iter(), requests);
        queued.specs().for_each(|(spec, args)| encode_queued_command(session, spec, &args, requests));
        write_request([&b"EXEC"[..]].into_iter(), requests);
    });
}

/// Splits the open transaction into one unit per slot. It stays open.
#[inline(never)]
fn split_transaction(executor: &Executor<'_, '_>, session: &Session) -> Option<CrossSlotTransaction> {
    let queued = session.transaction.as_ref()?;
    let watched = if let Slots::One(slot) = session.watched_slots(&executor.node.store) { Some(slot) } else { None };

    let mut units = CrossSlotTransaction::new(session.request_options(), watched);
    units.group_commands_by_slot(executor.ks.database(), queued.specs(), |spec, args, requests| {
        encode_queued_command(session, spec, args, requests)
    });
    Some(units)
}

/// Encodes a queued command for the node that runs its transaction.
fn encode_queued_command(session: &Session, spec: &CommandSpec, args: &Args<'_>, requests: &mut Vec<u8>) {
    if spec.waits_for_replicas() && generic::wait::validate_args(args).is_ok() {
        // Send the connection's written slots with WAIT, because the other node does not know them.
        let written = encode_slot_positions(session.remote.written.iter().flat_map(|written| written.iter()));
        return write_request([args.get(0), args.get(1), written.as_bytes()].into_iter(), requests);
    }
    write_request(args.from(0), requests);
}

/// Splits a multi-key command into one request per slot, each with that slot's keys.
fn push_split_command(
    executor: &mut Executor<'_, '_>,
    args: &Args<'_>,
    split: Split,
    reads_replica: bool,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let keys = keys_by_slot(executor.ks.database(), args, split);
    let gather = remote.gathers.len() as u16;
    // This node's own parts follow each other, so that they run as one batch.
    let (own, others): (SmallVec<[_; 16]>, SmallVec<[_; 16]>) =
        keys.chunk_by(|(a, _), (b, _)| a == b).partition(|of_slot| executor.node.cluster.routing.is_mine(of_slot[0].0));

    let mut places = Vec::with_capacity(keys.len());
    for of_slot in own.iter().chain(&others) {
        let new_request = NewRequest { slot: of_slot[0].0, ..new_request };
        let new_request =
            if reads_replica { target_replica_if_possible(executor, new_request, remote) } else { new_request };
        remote.push(new_request, Some(gather), |requests| write_subrequest_for_slot(args, split, of_slot, requests));
        places.extend(of_slot.iter().map(|(_, key)| key));
    }

    mark_slots_refused(&mut executor.scratch.refused, &keys);
    remote.gathers.push(SplitCommand {
        merge: split.merge,
        parts: own.len() + others.len(),
        places,
        is_resp3: new_request.request_options.is_resp3,
    });
}

/// Adds a command on all keys, such as KEYS or FLUSHALL.
fn push_for_all_slots(
    executor: &Executor<'_, '_>,
    session: &mut Session,
    planned: &PreparedCommand<'_>,
    merge: Merge,
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    if merge == Merge::Flushed {
        session.remote.written.get_or_insert_default().record_write_to_all_slots();
    }

    remote.push(new_request, Some(0), |requests| write_request(planned.args.from(0), requests));
    remote.gathers.push(SplitCommand {
        merge,
        parts: 1,
        places: Vec::new(),
        is_resp3: new_request.request_options.is_resp3,
    });

    let flush = (merge == Merge::Flushed).then(|| begin_flush(executor, session.db, planned));
    remote.start_all_slots_fanout(&executor.node.cluster.routing, flush);
}

/// Adds a copy of the request for this node, and for each peer that owns slots. Commands on channels, scripts and
/// clients go to all live peers.
fn push_for_all_nodes(
    routing: &Routing,
    args: &Args<'_>,
    (group, merge): (Group, Merge),
    new_request: NewRequest,
    remote: &mut RemoteBatch,
) {
    let owners = slot_owning_peers(routing);
    let peers = routing.peers();
    let live = (0..).map(PeerIndex).zip(&*peers).filter(|(_, peer)| !peer.is_dead).map(|(at, _)| at);
    // Include nodes without slots: they may have clients, and need all scripts before they get a slot. Ignore their
    // replies to scripting commands: such a node may not have received the cluster's scripts (the catalog) yet.
    let others =
        live.filter(|at| matches!(group, Group::PubSub | Group::Scripting | Group::Connection) && !owners.contains(at));
    let targets = std::iter::once((Target::Here, new_request.is_silent))
        .chain(owners.iter().map(|at| (Target::Node(*at), false)))
        .chain(others.map(|at| (Target::Node(at), group == Group::Scripting)));

    let gather = remote.gathers.len() as u16;
    let mut parts = 0;
    for (target, is_silent) in targets {
        remote.push(NewRequest { target, is_silent, ..new_request }, Some(gather), |requests| {
            write_request(args.from(0), requests)
        });
        parts += 1;
    }

    remote.gathers.push(SplitCommand {
        merge,
        parts,
        places: Vec::new(),
        is_resp3: new_request.request_options.is_resp3,
    });
}

/// Adds the requests for one poll of WAIT. They go to the owners of the slots that the connection has written to, and
/// ask how many replicas have all of these writes.
pub(crate) fn push_wait_poll(routing: &Routing, session: &Session, new_request: NewRequest, remote: &mut RemoteBatch) {
    type SlotPositions = Vec<(u16, Option<SlotPosition>)>;
    let mut asked: Vec<(Target, SlotPositions)> = vec![(Target::Here, Vec::new())];
    for (slot, at) in session.remote.written.iter().flat_map(|written| written.iter()) {
        let target = match routing.route(slot) {
            Route::Peer(peer) => Target::Node(peer),
            // If the slot has no owner, this node replies that no replica has the writes.
            Route::Mine | Route::Parked | Route::Down => Target::Here,
        };
        match asked.iter_mut().find(|(of, _)| *of == target) {
            Some((_, slots)) => slots.push((slot, at)),
            None => asked.push((target, vec![(slot, at)])),
        }
    }

    let gather = remote.gathers.len() as u16;
    let parts = asked.len();
    for (target, slots) in asked {
        let slots = encode_slot_positions(slots.into_iter());
        remote.push(NewRequest { target, ..new_request }, Some(gather), |requests| {
            write_request([&b"WAIT"[..], b"0", slots.as_bytes()].into_iter(), requests);
        });
    }

    remote.gathers.push(SplitCommand {
        merge: Merge::Replicas,
        parts,
        places: Vec::new(),
        is_resp3: new_request.request_options.is_resp3,
    });
}

/// The peers that own slots.
fn slot_owning_peers(routing: &Routing) -> Vec<PeerIndex> {
    let mut owners = Vec::new();
    for slot in 0..rondache_protocol::slot::SLOTS {
        if let Route::Peer(peer) = routing.route(slot)
            && owners.last() != Some(&peer)
            && !owners.contains(&peer)
        {
            owners.push(peer);
        }
    }
    owners
}
