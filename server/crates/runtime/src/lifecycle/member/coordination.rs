//! Passes events to the coordinator and carries out its orders, from the node's start to its stop.
//!
//! It uses no socket and no thread, but leaves [`Output`]s to its caller. So the simulation runs it, too.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use rondache_cluster::{
    coordinator::{
        Coordinator, Io,
        message::{CoordinatorMessage, Outgoing, Recipients},
        placement::Placer,
        settings::Settings,
    },
    member::{Health, Member, MemberInfo, MemberMemory, Standing, View, WEIGHT_ONE},
    ownership::PartitionPolicy,
    restart::{NodeRun, RestartMessage},
    storage::Event as StorageEvent,
};
use rondache_config::{cluster as config, settings::Settings as NodeSettings};
use rondache_node::{Node, report::audit::Event, state::progress::Pace};
use rondache_peers::{
    bus::control::Control,
    catalog::Catalog,
    problems,
    routing::{Peer, read_routes::ReadRouteInputs},
    shared_catalog::Outbox,
    thread::net::{JoinedAs, JoinedCluster},
    version,
};
use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::{BootTime, ComponentTime},
};
use rondache_store::DATABASES;
use rondache_system::clock;

use super::{
    departure::Departure,
    fitness::{self, FullSize, LaggingMembers},
    losses::LossCounts,
    reports::Reports,
    restart::Restart,
    stop::ClusterStop,
    whole_sizes::WholeDatabaseSizes,
};
use crate::{
    lifecycle::snapshots::files::LastRunFiles,
    replication::{Replication, storage::NodeStorage},
};

/// Time between two of the coordinator's ticks.
pub const TICK: Duration = Duration::from_millis(20);
/// The interval, in ticks, of the checks of replication streams.
const TICKS_PER_STREAM_CHECK: u64 = 5;
/// The interval, in ticks, of the heartbeats on idle streams, and of other work that is due once a second.
pub(super) const TICKS_PER_HEARTBEAT: u64 = 50;
/// The interval, in ticks, at which the replicas that serve reads are chosen again, and data loss is reported.
const TICKS_PER_READ_ROUTE_UPDATE: u64 = 10;
/// The interval, in ticks, at which the catalog is compared with that of a random member.
const TICKS_PER_CATALOG_SYNC: u64 = 50;
/// After a longer freeze a node needs a proof, whatever `suspicion-timeout` is: an owner drops a silent replica after
/// three seconds, and then writes without it.
const HARMLESS_FREEZE_MS_MAX: u64 = 2_500;
/// How many handoffs may begin in the whole cluster in one tick, if this node is idle.
const HANDOFFS_PER_TICK_WHEN_IDLE: usize = 768;
/// The handoff limit falls with this node's load: to 1/2 at this many commands per second, to 1/3 at twice as many, and
/// so on.
const COMMANDS_PER_S_HALVING_HANDOFFS: usize = 16;
/// The handoff limit per tick on a busy node. It is low because one slot in handoff delays every pipeline that has a
/// request for that slot.
const HANDOFFS_PER_TICK_WHEN_BUSY: usize = 12;

/// An action that `Coordination` leaves to its caller, because it does no I/O. Actions must be carried out in order.
pub enum Output {
    /// Send a message to these members. Delivery may fail: `Coordination` repeats the message if needed.
    Send(Vec<Identity>, Control),
    /// Change what this node gossips about itself.
    Change(Box<dyn FnOnce(&mut MemberInfo) + Send>),
    /// Remove a dead member from the quorum count.
    Forget(NodeId),
    /// Run this on a thread that may wait for the disk.
    Job(Box<dyn FnOnce() + Send>),
    /// Notify the members that this node has left, and shut the node down.
    Depart,
}

/// The coordinator and everything that it works on.
pub struct Coordination {
    pub(super) node: Arc<Node>,
    pub(super) replication: Arc<Replication>,
    pub(super) coordinator: Coordinator,
    pub(super) departure: Option<Departure>,
    pub(super) restart: Restart,
    pub(super) stop: ClusterStop,
    /// This node's directory id and generation. Kept here because the member list does not contain this node at first.
    run: Option<NodeRun>,
    pub(super) counted: LossCounts,
    full_size: FullSize,
    lagging: LaggingMembers,
    /// Whether this node has announced that it is slow.
    is_slow: bool,
    whole_sizes: WholeDatabaseSizes,
    pub(super) reports: Reports,
    /// The inputs of the last choice of replicas for reads: the slot table's digest, the view's version and
    /// `read-from`.
    reads_chosen_by: ReadRouteInputs,
    pub(super) storage: NodeStorage,
    /// The actions that the caller has yet to carry out. Bound: the outputs of one batch of inputs.
    pub(super) outputs: Vec<Output>,
    /// The instant from which the coordinator's clock counts.
    started: Instant,
    pub(super) view: Arc<View>,
    pub(super) ticks: u64,
    /// When the last freeze of this process ended. Keeps the coordinator from handling it twice.
    gap_end: BootTime,
    /// Whether `enter_cluster` has applied the cluster's parameters. The cluster thread may have joined earlier.
    pub(crate) has_entered: bool,
    /// The weight, zone and memory that this node has last announced.
    announced: Option<(u32, String, MemberMemory)>,
}

impl Coordination {
    /// Creates the coordinator. `joined` is set for a node without seeds, which starts its cluster immediately.
    pub fn new(
        replication: Arc<Replication>,
        (slots, placer): (u16, Box<dyn Placer>),
        last_run_files: LastRunFiles,
        me: &MemberInfo,
        joined: Option<(JoinedCluster, Arc<View>)>,
    ) -> Self {
        let node = replication.node.clone();
        let settings = replication.node.settings.load();
        let settings = Settings {
            slots,
            shards: rondache_store::SHARDS as u16,
            replicas: settings.cluster.replicas,
            policy: partition_policy_of(&settings),
            write_acks: settings.cluster.write_acks,
            ..Settings::default()
        };
        let coordinator = Coordinator::new(node.cluster.identity, settings, placer, fastrand::u64(..));

        let mut this = Self {
            announced: None,
            restart: Restart::new(&node, last_run_files),
            stop: ClusterStop::default(),
            run: NodeRun::of(me),
            counted: LossCounts::default(),
            full_size: FullSize::default(),
            lagging: LaggingMembers::default(),
            is_slow: false,
            whole_sizes: WholeDatabaseSizes::default(),
            reports: Reports::default(),
            reads_chosen_by: ReadRouteInputs::default(),
            storage: NodeStorage::new(replication.clone()),
            node,
            replication,
            coordinator,
            departure: None,
            outputs: Vec::new(),
            started: clock::instant(),
            view: Arc::default(),
            ticks: 0,
            gap_end: BootTime::ZERO,
            has_entered: false,
        };

        if joined.is_none() || this.restart.may_restore() {
            this.node.cluster.routing.set_clustered(joined.is_none() || !this.restart.is_alone());
            this.with_coordinator(|coordinator, io| coordinator.start_as_joiner(io));
            this.storage.publish_routes();
        }
        if let Some((joined, view)) = joined {
            this.enter_cluster(joined, view);
        }

        this
    }

    /// Once the node has joined or started a cluster, adopts its hash seed and whole databases, and begins to restore
    /// from snapshots if needed.
    pub fn enter_cluster(&mut self, joined: JoinedCluster, view: Arc<View>) {
        self.has_entered = true;
        let whole = joined.facts.whole_databases;
        if self.node.settings.load().cluster.whole_databases != whole {
            tracing::warn!(
                "the cluster has other whole-databases than this node's settings; those of the cluster apply, until all \
                 nodes start with an empty dir"
            );
            let Ok(()) = self.node.settings.update(|settings| {
                settings.cluster.whole_databases = whole;
                Ok::<(), std::convert::Infallible>(())
            });
        }

        // Reseeding fails only if the store has keys. It has none, because no slot was served or replicated yet.
        let is_seeded = self.node.store.reseed(joined.facts.hash_seed, whole);
        #[cfg(feature = "testing")]
        assert!(is_seeded, "the store had keys before it had the cluster's hash seed");
        if !is_seeded {
            tracing::error!("the node held keys before it was in a cluster, so it may serve stale values; restart it");
        }
        _ = self.replication.is_store_seeded.set(());

        let store = &self.node.store;
        self.coordinator
            .set_whole_database_slots((0..DATABASES).filter_map(|db| store.database(db).whole_slot()).collect());

        self.node.cluster.catalog.on_cluster_entered(
            joined.facts.id,
            joined.role != JoinedAs::Member,
            &self.node.settings,
        );
        self.node.notify_settings_changed();
        self.node.cluster.control.notify_settings_changed();

        self.node.cluster.control.enter_cluster(joined.facts.id, self.run);
        self.begin_restart(joined.facts.id, joined.role, &view);
        self.view_changed(view);
        self.storage.publish_routes();
    }

    /// Ends a batch of inputs: retries the orders that found their shard locked, and publishes new routes. Returns the
    /// actions that the caller must carry out.
    pub fn finish_input_batch(&mut self) -> Vec<Output> {
        self.storage.retry_deferred();
        self.storage.publish_routes();
        if self.coordinator.needs_flush() {
            // Client requests wait for a message that the coordinator has buffered. Send it now, not at the next tick.
            self.with_coordinator(Coordinator::flush);
        }
        if self.node.activity.is_quiet_this_round() && self.has_work() {
            self.node.stay_awake();
        }
        std::mem::take(&mut self.outputs)
    }

    fn has_work(&self) -> bool {
        self.coordinator.has_work()
            || !self.storage.has_no_deferred_orders()
            || !self.restart.is_over()
            || self.node.cluster.control.is_leaving()
            || !self.node.cluster.catalog.read(Catalog::is_initialized)
    }

    /// Calls the coordinator, and sends the messages that it produces.
    pub(super) fn with_coordinator(&mut self, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) {
        if self.stop.has_stopped_serving() {
            return;
        }

        let now = ComponentTime::from_duration(clock::since(self.started));
        let mut out = Vec::new();
        let io = &mut Io { now, storage: &mut self.storage, out: &mut out };

        let guard = &self.node.cluster.guard;
        let boot_time = clock::boot_time();
        let gap_end = guard.gap_end(boot_time);
        let is_long = guard.take_long_gap(boot_time);
        if gap_end > self.gap_end || is_long {
            self.gap_end = gap_end.max(self.gap_end);
            self.node.memory.grant_rebalance_bonus();
            self.coordinator.begin_freeze_recovery(io, is_long);
        }

        act(&mut self.coordinator, io);
        for Outgoing { to, message } in out {
            self.send(if let Recipients::One(to) = to { Some(to) } else { None }, Control::Coordinator(message));
        }
    }

    /// Queues a message for the member `to`. `None`: for all other live members.
    pub(crate) fn send(&mut self, to: Option<Identity>, message: Control) {
        let receivers = to.map_or_else(|| other_live_members(&self.view, &self.node).collect(), |to| vec![to]);
        self.outputs.push(Output::Send(receivers, message));
    }

    /// Applies a new member list. The routing learns the peers before the coordinator does, because the coordinator may
    /// route slots to them at once.
    pub fn view_changed(&mut self, view: Arc<View>) {
        let before = std::mem::replace(&mut self.view, view.clone());
        if Arc::ptr_eq(&before, &view) {
            return;
        }

        // The coordinator first revisits every slot, which can take a busy machine most of a second. Writes that were
        // acknowledged meanwhile would be lost.
        let writes_need_quorum = partition_policy_of(&self.node.settings.load()) == PartitionPolicy::Majority;
        if writes_need_quorum && !view.has_quorum() {
            self.node.cluster.routing.set_refuses_writes(true);
        }

        self.node.stay_awake();
        if has_silent_member(&view) {
            self.node.cluster.guard.record_disruption(clock::boot_time());
        }
        update_peers_from_view(&view, &self.replication);
        self.node.cluster.catalog.on_view_change(&view);
        self.run = view.get(&self.node.cluster.identity).map_or(self.run, |me| NodeRun::of(&me.info));
        let members = view.live().filter_map(|member| NodeRun::of(&member.info)).collect();
        self.node.cluster.control.update_members(self.run, members);
        let question = Control::Catalog(self.node.cluster.catalog.sync_request());
        let new = other_live_members(&view, &self.node).filter(|identity| !before.is_alive(identity));
        self.outputs.push(Output::Send(new.collect(), question));
        if before.live().count().max(1) != view.live().count().max(1) {
            self.node.memory.grant_rebalance_bonus();
        }
        self.full_size.note_view(&view);
        self.report_deaths_with_lag(&before);
        self.audit_membership_changes(&before, &view);
        log_membership_changes(&before, &view, self.node.cluster.identity);
        self.with_coordinator(|coordinator, io| coordinator.view_changed(io, view));
        self.publish_write_conditions();
        self.schedule_run_file_update();
    }

    /// Adds other members that have come or gone to the audit log.
    fn audit_membership_changes(&self, before: &View, view: &View) {
        let audit = &self.node.records.audit;
        if !audit.is_on() {
            return;
        }
        let me = self.node.cluster.identity;
        let is_new = |member: &&Member| member.info.identity != me && !before.is_alive(&member.info.identity);
        for Member { info, .. } in view.live().filter(is_new) {
            audit.add(&Event::MemberJoined { member: &info.name, address: info.addrs.bus.to_string() });
        }
        for Member { info, .. } in before.live().filter(|member| !view.is_alive(&member.info.identity)) {
            audit.add(&Event::MemberLeft { member: &info.name, address: info.addrs.bus.to_string() });
        }
    }

    /// Publishes for the workers whether `partition-policy` allows writes, and whether writes can wait for replicas.
    fn publish_write_conditions(&self) {
        self.node.cluster.routing.set_refuses_writes(!self.coordinator.may_write());
        self.node.cluster.awaited.set_achievable_replica_count(self.coordinator.achievable_replica_count());
    }

    /// The state machine that decides who owns each slot.
    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Passes an event of a slot's storage to the coordinator.
    pub fn on_storage_event(&mut self, (slot, event): (u16, StorageEvent)) {
        self.node.stay_awake();
        self.with_coordinator(|coordinator, io| coordinator.on_storage_event(io, slot, event));
    }

    /// Handles a message of another member.
    pub fn on_control_message(&mut self, from: Identity, message: Control) {
        match message {
            Control::Coordinator(message) => {
                if !matches!(message, CoordinatorMessage::Digest(_)) {
                    self.node.stay_awake();
                }
                self.with_coordinator(|coordinator, io| coordinator.on_message(io, from, message));
            }
            Control::Catalog(message) => {
                let before = self.node.settings.load();
                let replies = self.node.cluster.catalog.on_message(from, message, &self.node.settings);
                self.send_catalog(replies);
                self.apply_catalog_changes(&before);
            }
            Control::Report(report) => self.reports.store_peer_report(&self.node, from, *report, &self.view),
            #[cfg(feature = "testing")]
            Control::Next => tracing::info!("a message of version 4 has arrived"),
            Control::Survey(message) => self.node.survey.receive(from, message),
            Control::Restart(RestartMessage::Stop) => {
                self.node.cluster.control.stop_all();
                self.node.cluster.control.request_leave();
            }
            Control::Restart(RestartMessage::Ready) => self.on_member_stopping(from, None),
            Control::Restart(RestartMessage::Parked(positions)) => self.on_member_stopping(from, Some(positions)),
            Control::Restart(RestartMessage::Offer(offer)) => self.on_snapshot_offer(from, *offer),
            // The cluster thread handles these.
            Control::Members(_) | Control::DatagramKeys(_) | Control::Kill(_) | Control::Busy => {}
            Control::Datagram(_) | Control::Doubt(_) | Control::Yield(_) => {}
        }
    }

    pub(super) fn broadcast(&mut self, message: RestartMessage) {
        self.send(None, Control::Restart(message));
    }

    /// Queues the catalog's messages for their receivers.
    pub fn send_catalog(&mut self, messages: Outbox) {
        messages.into_iter().for_each(|(to, message)| self.send(to, Control::Catalog(message)));
    }

    /// Raises the cluster version if that is due, and applies the settings that have changed since `before`. Shuts the
    /// node down if this binary does not support the cluster version.
    fn apply_catalog_changes(&mut self, before: &Arc<NodeSettings>) {
        self.node.cluster.catalog.raise_version_if_due(&self.view, &self.node.settings);
        let cluster = &self.node.settings.load().cluster;
        // Check compatibility again, because the cluster version may have been raised while this node was joining.
        if let (1.., Err(reason)) = (cluster.version, version::check_compatible(cluster.version, cluster.versions)) {
            tracing::error!("{reason}");
            self.node.cluster.control.record_loss(reason);
            return self.node.shutdown.cancel();
        }

        let differing = self.node.cluster.catalog.apply_agreed_config(&self.view, &self.node.settings);
        if !differing.is_empty() {
            self.node.cluster.problems.raise(
                problems::ONGOING_PROBLEM_TTL,
                format!("this node's configuration differs from that of other members in: {differing}"),
                "the cluster's values apply until all members are alive and have the same: reload or restart the others with it, or use CONFIG \
                 SET, ACL SETUSER or SHIELD SET",
            );
        }

        if cluster.write_acks > cluster.replicas {
            let what = "all writes are refused, because write-acks is above replicas".to_owned();
            self.node.cluster.problems.raise(
                problems::ONGOING_PROBLEM_TTL,
                what,
                "lower write-acks, or raise replicas",
            );
        }

        if !Arc::ptr_eq(before, &self.node.settings.load()) {
            self.node.enforce_acl_on_connections(&before.users);
            self.node.apply_settings();
            self.apply_settings();
        }
    }

    pub(crate) fn handle_control_requests(&mut self) {
        self.outputs.extend(self.node.cluster.control.take_forget_requests().into_iter().map(Output::Forget));
        self.apply_settings();
        self.begin_departure();
    }

    fn apply_settings(&mut self) {
        let settings = self.node.settings.load();
        let replicas = settings.cluster.replicas;
        let policy = partition_policy_of(&settings);
        let write_acks = settings.cluster.write_acks;
        self.with_coordinator(|coordinator, io| {
            coordinator.set_replicas_per_slot(io.now, replicas);
            coordinator.set_write_policy(policy, write_acks);
        });
        self.announce_placement_inputs();
    }

    /// Gossips this node's weight, zone and capacity for the placement, if they have changed.
    fn announce_placement_inputs(&mut self) {
        let settings = self.node.settings.load();
        let capacity = MemberMemory {
            bytes: settings.maxmemory_bytes,
            sets_weight: settings.cluster.weight.is_none(),
            whole_databases: self.whole_sizes.announced_sizes(),
        };
        let own = (settings.cluster.weight.unwrap_or(WEIGHT_ONE), settings.cluster.zone.clone(), capacity);
        if self.announced.replace(own.clone()).as_ref() != Some(&own) {
            self.outputs.push(Output::Change(Box::new(move |me| (me.weight, me.zone, me.capacity) = own)));
        }
    }

    /// Does the regular work. It is due every [`TICK`].
    pub fn tick(&mut self) {
        // An idle node ticks only once a second. Round its counter up to a multiple of `TICKS_PER_HEARTBEAT`, so that
        // all periodic work is due in each such tick.
        self.ticks =
            (self.ticks + 1).next_multiple_of(if self.node.activity.is_idle() { TICKS_PER_HEARTBEAT } else { 1 });

        let commands_per_s = usize::try_from(self.node.rates.commands.load(Relaxed)).unwrap_or(usize::MAX);
        let handoffs_max = (HANDOFFS_PER_TICK_WHEN_IDLE / (1 + commands_per_s / COMMANDS_PER_S_HALVING_HANDOFFS))
            .max(HANDOFFS_PER_TICK_WHEN_BUSY);
        // A node that has joined during CLIENT PAUSE does not know of it, and would accept writes.
        let is_paused = self.node.pause.delays_writes(clock::unix_time());
        self.coordinator.set_handoffs_max(if is_paused { 0 } else { handoffs_max });

        let awaited = self.node.cluster.awaited.slots();
        self.with_coordinator(|coordinator, io| coordinator.prioritize_replication(io, &awaited));
        self.with_coordinator(|coordinator, io| coordinator.tick(io));

        // Do not trim the change lists of a node that has seeds but is alone. It may have failed to reach an existing
        // cluster. If it merges into that cluster later, it must report all keys that it has changed.
        let may_merge = self.view.members.len() == 1 && !self.node.settings.load().cluster.join.is_empty();
        self.storage.maintain_change_lists(self.coordinator.is_stable() && !may_merge);

        if self.ticks.is_multiple_of(TICKS_PER_STREAM_CHECK) {
            self.replication.tick();
            self.announce_lagging_members();
        }

        if self.ticks.is_multiple_of(TICKS_PER_HEARTBEAT) {
            self.replication.send_heartbeats(clock::unix_time());
            self.notice_last_member();
            #[cfg(feature = "testing")]
            if self.node.settings.load().cluster.versions.1 > rondache_protocol::bus::hello::VERSIONS.1 {
                self.send(None, Control::Next);
            }

            self.node.cluster.catalog.maintain(&self.view, self.node.cluster.identity);
            if let Some(dead) = self.full_size.replaced_member(&self.view, &self.coordinator) {
                tracing::info!(
                    member = dead.name,
                    "a new member has taken the place of a dead one, which is forgotten"
                );
                self.outputs.push(Output::Forget(dead.identity.id));
            }

            self.whole_sizes.measure(&self.node);
            self.announce_placement_inputs();
            self.schedule_run_file_update();
        }

        let catalog = &self.node.cluster.catalog;
        if self.ticks.is_multiple_of(if catalog.read(Catalog::is_initialized) {
            TICKS_PER_CATALOG_SYNC
        } else {
            TICKS_PER_STREAM_CHECK
        }) {
            let peer = fastrand::choice(other_live_members(&self.view, &self.node).collect::<Vec<_>>());
            self.outputs.push(Output::Send(Vec::from_iter(peer), Control::Catalog(catalog.sync_request())));
            self.apply_catalog_changes(&self.node.settings.load());
        }

        self.publish_write_conditions();
        if self.ticks.is_multiple_of(TICKS_PER_READ_ROUTE_UPDATE) {
            self.update_read_routes();
            self.report_losses(false);
        }

        if !self.coordinator.is_thawing() && self.storage.has_no_deferred_orders() {
            if !self.node.cluster.guard.may_run_requests(clock::boot_time()) && !self.stop.has_stopped_serving() {
                tracing::warn!("the node was frozen; it has checked its slots and continues");
            }
            self.node.cluster.guard.reopen_after_gap(self.gap_end);
        }

        self.withdraw_if_slow();
        self.tick_restart();
        self.begin_departure();
        self.tick_departure();
    }

    /// Lets this node run every command again, once all other members have left.
    fn notice_last_member(&self) {
        let cluster = &self.node.cluster;
        let routing = &self.node.cluster.routing;
        let have_left = || self.view.quorum_population() == 1 && !routing.peers().is_empty();
        if !routing.is_alone()
            && have_left()
            && !self.has_work()
            && (0..self.coordinator.table().slots()).all(|slot| routing.is_mine(slot))
        {
            tracing::info!("all other members have left, so this node runs every command again");
            cluster.problems.obstacles.on_last_member();
            routing.set_alone(true);
            cluster.guard.disarm();
        }
    }

    /// With `write-acks` no write is acknowledged while a dropped replica can still take over, so none counts as lagging.
    fn announce_lagging_members(&mut self) {
        let me = self.node.cluster.identity;
        let lagging = self.lagging.check(me, &self.replication, &self.coordinator);
        let lagging = if self.node.settings.load().cluster.write_acks == 0 { lagging } else { Default::default() };
        if self.view.get(&me).is_some_and(|me| me.info.lagging != lagging) {
            self.outputs.push(Output::Change(Box::new(move |me| me.lagging = lagging)));
        }
    }

    /// Announces whether this node is slow. Withdraws it if it is too slow, and the others can do without it.
    fn withdraw_if_slow(&mut self) {
        let node = &self.node;
        let pace = self.node.progress.pace();
        let is_slow = pace != Pace::Normal;
        if std::mem::replace(&mut self.is_slow, is_slow) != is_slow {
            self.outputs.push(Output::Change(Box::new(move |me| me.is_slow = is_slow)));
        }

        let me = node.cluster.identity;
        let table = self.coordinator.table();
        if pace == Pace::TooSlow
            && fitness::may_withdraw(me, &self.view, table, node.settings.load().cluster.write_acks)
        {
            node.progress.withdraw();
        }
    }

    /// Recomputes which replicas serve reads, if the slot table, the members or `read-from` have changed.
    fn update_read_routes(&mut self) {
        let read_from = self.node.settings.load().cluster.read_from;
        let sources = (self.coordinator.table(), self.view.as_ref());
        self.reads_chosen_by.recompute_routes_if_changed(&self.node.cluster, sources, read_from);
    }
}

/// Logs the members that have died or are back, and the loss or return of the quorum.
fn log_membership_changes(before: &View, view: &View, me: Identity) {
    for (Member { info, .. }, standing) in view.standings().filter(|(member, _)| member.info.identity != me) {
        let member = &info.name;
        let address = info.addrs.client;
        match (before.is_alive(&info.identity), standing) {
            (true, Standing::Missing) => tracing::warn!(member, %address, "a member is dead, frozen or cut off"),
            (true, Standing::Ended) => tracing::warn!(member, %address, "a member's process has ended"),
            (false, Standing::Alive) => tracing::info!(member, %address, "a member has joined, or is back"),
            _ => {}
        }
    }

    for (Member { info, .. }, standing) in before.standings() {
        if standing != Standing::Gone && !view.members.contains_key(&info.identity.id) {
            tracing::warn!(member = info.name, "a dead member is forgotten: no slot waits for it any more");
        }
    }

    let live = view.live().count();
    let members = view.quorum_population();
    match (before.has_quorum() || before.members.is_empty(), view.has_quorum()) {
        (true, false) => tracing::warn!(live, members, "this node has no quorum; see 'rondache status'"),
        (false, true) => tracing::info!(live, members, "this node has a quorum again"),
        _ => {}
    }
}

/// Whether some member may be frozen or cut off. One whose process has ended sends nothing any more.
fn has_silent_member(view: &View) -> bool {
    view.live().any(|member| member.health != Health::Alive)
        || view.standings().any(|(_, standing)| standing == Standing::Missing)
}

/// The live members without this node.
fn other_live_members<'a>(view: &'a View, node: &Node) -> impl Iterator<Item = Identity> + use<'a> {
    let me = node.cluster.identity;
    view.live().map(|member| member.info.identity).filter(move |identity| *identity != me)
}

fn partition_policy_of(settings: &NodeSettings) -> PartitionPolicy {
    match settings.cluster.partition_policy {
        config::PartitionPolicy::Available => PartitionPolicy::Available,
        config::PartitionPolicy::Majority => PartitionPolicy::Majority,
    }
}

/// Updates the routing's peers from a view, and closes the streams of dead peers. With a second live member, also
/// switches the node to cluster mode, and turns on the `FreezeGuard`, which holds requests back after a freeze.
fn update_peers_from_view(view: &View, replication: &Replication) {
    let node = &replication.node;
    let routing = &node.cluster.routing;
    let known = routing.peers();
    for member in view.members.values().filter(|member| member.info.identity != node.cluster.identity) {
        let hostname = member.info.hostname.as_deref().map(Arc::from);
        let peer =
            Peer { identity: member.info.identity, addrs: member.info.addrs, hostname, is_dead: !member.may_serve() };
        if !known.contains(&peer) && routing.put_peer(peer).is_none() {
            tracing::error!("this node has known too many other nodes: restart it");
        }
    }

    for peer in known.iter().filter(|peer| !peer.is_dead && !view.is_alive(&peer.identity)) {
        routing.put_peer(Peer { is_dead: true, ..peer.clone() });
        replication.close_streams_of_peer(&peer.identity);
    }

    // Wakes requests that wait for an owner's return or death.
    routing.notify_routes_changed();

    if view.live().count() > 1 {
        node.cluster.problems.obstacles.on_other_members();
        routing.set_clustered(true);
        let harmless_ms = node.settings.load().cluster.suspicion_ms.min(HARMLESS_FREEZE_MS_MAX);
        node.cluster.guard.arm(harmless_ms / 2, clock::boot_time());
    }
}
