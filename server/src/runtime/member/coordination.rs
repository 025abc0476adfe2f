//! The coordinator's thread: passes events to the coordinator and carries out its orders.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use rondache_cluster::{
    coordinator::{
        Coordinator, Io,
        message::{Outgoing, To},
        placement::BalancedPlacer,
        settings::Settings,
    },
    member::{Capacity, Member, MemberInfo, Standing as MemberStanding, View, WEIGHT_ONE},
    ownership::PartitionPolicy,
    storage::Event as PlaneEvent,
};
use rondache_config::{cluster as config, settings::Settings as NodeSettings};
use rondache_node::{
    Node,
    peers::{
        bus::control::Control,
        catalog::Catalog,
        problems,
        restart::{RestartMessage, Run},
        routing::{Peer, guard::BEAT_INTERVAL_MS, read_routes::ChosenBy},
        shared_catalog::Outbox,
        thread::net::{ClusterNet, Joined, JoinedAs, Standing},
        version,
    },
    report::audit::Event,
    state::progress::StallWatch,
};
use rondache_protocol::bus::identity::Identity;
use rondache_store::DATABASES;
use rondache_system::clock;
use tokio::{
    sync::{mpsc, oneshot},
    time::{MissedTickBehavior, interval, timeout},
};

use super::{
    departure::Departure, reports::Reports, restart::Restart, status::Statuses, stop::Stop, whole_sizes::WholeSizes,
};
use crate::{
    replication::{Replication, storage::NodeStorage},
    runtime::{limits, snapshots::files::Remains},
};

/// Time between two of the coordinator's ticks.
const TICK: Duration = Duration::from_millis(20);
/// Replication streams are checked every this many ticks.
const STREAMS_TICKS: u64 = 5;
/// Idle streams send a heartbeat every this many ticks.
const BEAT_TICKS: u64 = 50;
/// The replicas that serve reads are chosen again every this many ticks.
const READS_TICKS: u64 = 10;
/// The catalog is compared with another member's every this many ticks.
const CATALOG_TICKS: u64 = 50;
/// How many slots of the whole cluster may be in handoff at the same time, if this node is idle.
const HANDOFFS_IDLE_MAX: usize = 768;
/// At this many commands per second on this node the limit is a half, at twice as many a third, and so on.
const COMMANDS_PER_STEP: usize = 16;
/// The lowest limit. It is low because all requests of a pipeline wait for the one whose slot is in handoff.
const HANDOFFS_BUSY_MAX: usize = 12;
/// Messages or events that are handled before other work.
const TAKEN_AT_ONCE: usize = 64;

/// The channels to the coordinator.
pub(super) struct Ends {
    pub(super) control: mpsc::Receiver<(Identity, Control)>,
    pub(super) events: mpsc::UnboundedReceiver<(u16, PlaneEvent)>,
    pub(super) fences: mpsc::Receiver<Fence>,
}

/// The coordinator and everything that it works on.
pub(crate) struct Coordination {
    pub(super) node: Arc<Node>,
    pub(super) net: ClusterNet,
    pub(super) replication: Arc<Replication>,
    pub(super) coordinator: Coordinator,
    pub(super) departure: Option<Departure>,
    pub(super) restart: Restart,
    pub(super) stop: Stop,
    /// This node's run, until the view has it.
    run: Option<Run>,
    statuses: Statuses,
    whole_sizes: WholeSizes,
    pub(super) reports: Reports,
    /// The digest of the table, version of the view and setting by which the replicas for reads were last chosen.
    reads_chosen_by: ChosenBy,
    pub(super) storage: NodeStorage,
    out: Vec<Outgoing>,
    /// The zero of the coordinator's clock.
    started: Instant,
    pub(super) view: Arc<View>,
    ticks: u64,
    fences: Vec<Fence>,
    /// Whether it has applied the facts of its cluster. The cluster thread can join at any moment before that.
    has_entered: bool,
    /// The weight, zone and memory that the other members were last told.
    announced: Option<(u32, String, Capacity)>,
}

impl Coordination {
    /// A coordinator for the node, which is not in a cluster yet. A node without seeds starts its cluster at once.
    pub(super) fn new(
        node: Arc<Node>,
        net: ClusterNet,
        replication: Arc<Replication>,
        remains: Remains,
        me: &MemberInfo,
    ) -> Self {
        let settings = node.settings.load();
        let coordinator = Coordinator::new(
            node.cluster.identity,
            Settings { replicas: settings.cluster.replicas, policy: policy_of(&settings), ..Settings::default() },
            Box::new(BalancedPlacer),
            fastrand::u64(..),
        );
        let mut this = Self {
            announced: None,
            restart: Restart::new(&node, remains),
            stop: Stop::default(),
            run: Run::of(me),
            statuses: Statuses::default(),
            whole_sizes: WholeSizes::default(),
            reports: Reports::default(),
            reads_chosen_by: ChosenBy::default(),
            storage: NodeStorage::new(replication.clone()),
            node,
            net,
            replication,
            coordinator,
            departure: None,
            out: Vec::new(),
            started: Instant::now(),
            view: Arc::default(),
            ticks: 0,
            fences: Vec::new(),
            has_entered: false,
        };
        // Copied, because the watch must not stay locked while slots change.
        let joined = *this.net.joined.borrow();
        if joined.is_none() || this.restart.may_restore() {
            this.node.cluster.routing.set_clustered(joined.is_none() || !this.restart.is_alone());
            this.drive(|coordinator, io| coordinator.join(io));
            this.storage.publish_routes();
        }
        match joined {
            Some(joined) => this.enter(joined),
            None => this.publish(),
        }
        this
    }

    /// The node has joined or started a cluster.
    fn enter(&mut self, joined: Joined) {
        self.has_entered = true;
        let whole = joined.facts.whole_databases;
        if self.node.settings.load().cluster.whole_databases != whole {
            tracing::warn!(
                "the cluster has other whole-databases than this node's settings; those of the cluster apply"
            );
            let Ok(()) = self.node.settings.update(|settings| {
                settings.cluster.whole_databases = whole;
                Ok::<(), std::convert::Infallible>(())
            });
        }
        if !self.node.store.reseed(joined.facts.hash_seed, whole) {
            // Until now no slot was served, so the store should be empty.
            tracing::error!("the node held keys before it was in a cluster; a SCAN may miss some of them");
        }
        let store = &self.node.store;
        self.coordinator.set_whole_slots((0..DATABASES).filter_map(|db| store.database(db).whole_slot()).collect());
        self.node.cluster.catalog.enter(joined.facts.id, joined.role != JoinedAs::Member, &self.node.settings);
        self.node.settings_changed.notify_one();
        self.node.cluster.control.note_own_change();
        *self.node.cluster.control.membership.lock() = Some((joined.facts.id, self.run, Vec::new()));
        self.begin_restart(joined.facts.id, joined.role);
        self.view_changed();
        self.storage.publish_routes();
    }

    /// Runs until the node shuts down.
    pub(super) async fn run(mut self, mut ends: Ends) {
        let shutdown = self.node.shutdown.clone();
        if !self.has_entered {
            let mut joined = self.net.joined.clone();
            let node = self.node.clone();
            let joined = tokio::select! {
                () = shutdown.cancelled() => return,
                () = ordered_to_leave(&node) => {
                    // No other node knows this one yet, so it can simply end.
                    shutdown.cancel();
                    return;
                }
                joined = joined.wait_for(Option::is_some) => joined.ok().and_then(|joined| *joined),
            };
            let Some(joined) = joined else { return };
            self.enter(joined);
        }
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let node = self.node.clone();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                Ok(()) = self.net.view.changed() => self.view_changed(),
                Some(event) = ends.events.recv() => {
                    self.storage_event(event);
                    for _ in 1..TAKEN_AT_ONCE {
                        let Ok(event) = ends.events.try_recv() else { break };
                        self.storage_event(event);
                    }
                }
                Some((from, message)) = ends.control.recv() => {
                    self.message(from, message).await;
                    for _ in 1..TAKEN_AT_ONCE {
                        let Ok((from, message)) = ends.control.try_recv() else { break };
                        self.message(from, message).await;
                    }
                }
                Some(fence) = ends.fences.recv() => {
                    self.fences.push(fence);
                    self.drive(|coordinator, io| coordinator.fence(io));
                }
                () = node.cluster.control.changed() => self.handle_control_requests().await,
                () = node.cluster.catalog.has_news.notified() => self.send_catalog(node.cluster.catalog.take_news()),
                _ = tick.tick() => self.tick().await,
            }
            self.storage.carry_out_late();
            self.storage.publish_routes();
            if self.coordinator.has_urgent_news() {
                // Requests wait for this message, so it is sent before the next tick.
                self.drive(|coordinator, io| coordinator.flush(io));
            }
            if !self.fences.is_empty() && self.coordinator.unfenced() == 0 {
                // The requester may have given up.
                self.fences.drain(..).for_each(|fence| _ = fence.send(()));
            }
        }
    }

    /// Calls the coordinator, and sends the messages that it produces.
    pub(super) fn drive(&mut self, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) {
        if self.stop.is_final() {
            return;
        }
        let now_ms = self.started.elapsed().as_millis() as u64;
        let io = &mut Io { now_ms, storage: &mut self.storage, out: &mut self.out };
        if self.node.cluster.guard.take_long_gap(clock::boot_ms()) {
            self.coordinator.thaw(io);
        }
        act(&mut self.coordinator, io);
        for Outgoing { to, message } in self.out.drain(..) {
            let message = Control::Coordinator(message);
            match to {
                // A message that is not queued is sent again later.
                To::One(to) => _ = self.net.links.send(to, &message),
                To::All => _ = self.net.links.send_all(others(&self.view, &self.node), &message),
            }
        }
    }

    /// The routes are updated first, because the coordinator's orders refer to their peers.
    fn view_changed(&mut self) {
        let view = self.net.view.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.view, view.clone());
        take_in(&view, &self.replication);
        self.node.cluster.catalog.see(&view);
        self.run = view.get(&self.node.cluster.identity).map_or(self.run, |me| Run::of(&me.info));
        if let Some((_, me, members)) = &mut *self.node.cluster.control.membership.lock() {
            (*me, *members) = (self.run, view.live().filter_map(|member| Run::of(&member.info)).collect());
        }
        let question = Control::Catalog(self.node.cluster.catalog.question());
        let new = others(&view, &self.node).filter(|identity| !before.is_alive(identity));
        self.net.links.send_all(new, &question);
        self.audit(&before, &view);
        log_members(&before, &view, self.node.cluster.identity);
        self.drive(|coordinator, io| coordinator.view_changed(io, view));
        self.tell_workers();
        self.record_run();
    }

    /// Adds other members that have come or gone to the audit log.
    fn audit(&self, before: &View, view: &View) {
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
    fn tell_workers(&self) {
        self.node.cluster.routing.set_refuses(!self.coordinator.may_write());
        self.node.cluster.awaited.set_possible(self.coordinator.replicas_possible());
    }

    fn storage_event(&mut self, (slot, event): (u16, PlaneEvent)) {
        self.drive(|coordinator, io| coordinator.storage_event(io, slot, event));
    }

    async fn message(&mut self, from: Identity, message: Control) {
        match message {
            Control::Coordinator(message) => self.drive(|coordinator, io| coordinator.message(io, from, message)),
            Control::Catalog(message) => {
                let before = self.node.settings.load();
                let replies = self.node.cluster.catalog.on_message(from, message, &self.node.settings);
                self.send_catalog(replies);
                self.follow_catalog(&before).await;
            }
            Control::Report(report) => self.reports.note(from, *report, &self.view),
            #[cfg(feature = "testing")]
            Control::Next => tracing::info!("a message of version 2 has arrived"),
            Control::Survey(message) => self.node.survey.receive(from, message),
            Control::Restart(RestartMessage::Stop) => {
                self.node.cluster.control.stops_all.store(true, Relaxed);
                self.node.cluster.control.request_leave();
            }
            Control::Restart(RestartMessage::Ready) => self.on_stopping(from, None),
            Control::Restart(RestartMessage::Parked(positions)) => self.on_stopping(from, Some(positions)),
            Control::Restart(RestartMessage::Offer(offer)) => self.on_offer(from, *offer),
            Control::Restart(RestartMessage::Opened(offer)) => self.on_opened(from, &offer),
            Control::Restart(RestartMessage::Outdated) => self.on_outdated(),
            // The cluster thread handles these.
            Control::Members(_) | Control::DatagramKeys(_) | Control::Kill(_) | Control::Busy => {}
            Control::Datagram(_) | Control::Doubt(_) | Control::Yield(_) => {}
        }
    }

    /// Whether other members may be serving without this node, and be more.
    pub(super) fn is_cut_off(&self) -> bool {
        !self.view.has_quorum() && self.view.standings().any(|(_, standing)| standing == MemberStanding::Missing)
    }

    pub(super) fn broadcast(&self, message: RestartMessage) {
        self.net.links.send_all(others(&self.view, &self.node), &Control::Restart(message));
    }

    fn send_catalog(&self, messages: Outbox) {
        for (to, message) in messages {
            let receivers = to.into_iter().chain(others(&self.view, &self.node).filter(|_| to.is_none()));
            self.net.links.send_all(receivers, &Control::Catalog(message));
        }
    }

    /// Lets the node follow what the catalog has changed in the settings.
    async fn follow_catalog(&mut self, before: &Arc<NodeSettings>) {
        self.node.cluster.catalog.raise_version(&self.view, &self.node.settings);
        let cluster = &self.node.settings.load().cluster;
        // The version may have risen just while this node joined.
        if let (1.., Err(reason)) = (cluster.version, version::check(cluster.version, cluster.versions)) {
            tracing::error!("{reason}");
            self.node.cluster.control.loss.get_or_init(|| reason);
            return self.node.shutdown.cancel();
        }
        let differing = self.node.cluster.catalog.agree(&self.view, &self.node.settings);
        if !differing.is_empty() {
            self.node.cluster.problems.raise(
                problems::PRESENT,
                format!("this node's configuration differs from that of other members in: {differing}"),
                "the cluster's values apply until all members are alive and have the same: reload or restart the others with it, or use CONFIG \
                 SET, ACL SETUSER or SHIELD SET",
            );
        }
        if !Arc::ptr_eq(before, &self.node.settings.load()) {
            self.node.enforce_users(&before.users);
            self.node.apply_settings();
            self.apply_settings().await;
        }
    }

    async fn handle_control_requests(&mut self) {
        for member in self.node.cluster.control.take_forgotten() {
            self.net.forget(member).await;
        }
        self.apply_settings().await;
        self.begin_departure().await;
    }

    async fn apply_settings(&mut self) {
        let settings = self.node.settings.load();
        let (replicas, policy) = (settings.cluster.replicas, policy_of(&settings));
        self.drive(|coordinator, io| {
            coordinator.set_replicas(io.now_ms, replicas);
            coordinator.set_policy(policy);
        });
        self.announce().await;
    }

    /// Gossips what the placement needs to know of this node, if it has changed.
    async fn announce(&mut self) {
        let settings = self.node.settings.load();
        let capacity = Capacity {
            bytes: settings.maxmemory_bytes,
            sets_weight: settings.cluster.weight.is_none(),
            whole_databases: self.whole_sizes.announced(),
        };
        let own = (settings.cluster.weight.unwrap_or(WEIGHT_ONE), settings.cluster.zone.clone(), capacity);
        if self.announced.replace(own.clone()).as_ref() != Some(&own) {
            self.net.change(move |me| (me.weight, me.zone, me.capacity) = own).await;
        }
    }

    async fn tick(&mut self) {
        self.ticks += 1;
        let commands_per_s = usize::try_from(self.node.rates.commands.load(Relaxed)).unwrap_or(usize::MAX);
        let handoffs_max = (HANDOFFS_IDLE_MAX / (1 + commands_per_s / COMMANDS_PER_STEP)).max(HANDOFFS_BUSY_MAX);
        self.coordinator.set_handoffs_max(handoffs_max);
        let awaited = self.node.cluster.awaited.slots();
        self.drive(|coordinator, io| coordinator.replicate_first(io, &awaited));
        self.drive(|coordinator, io| coordinator.tick(io));
        // A node that has found nobody at its seeds may be wrong, and another cluster then needs all its changes.
        let may_merge = self.view.members.len() == 1 && !self.node.settings.load().cluster.join.is_empty();
        self.storage.tend_changes(self.coordinator.is_calm() && !may_merge);
        if self.ticks.is_multiple_of(STREAMS_TICKS) {
            self.replication.tick();
        }
        if self.ticks.is_multiple_of(BEAT_TICKS) {
            self.replication.beat(clock::unix_ms());
            #[cfg(feature = "next-version")]
            self.net.links.send_all(others(&self.view, &self.node), &Control::Next);
            self.whole_sizes.measure(&self.node);
            self.announce().await;
            limits::raise_problems(&self.node, self.view.live().count());
        }
        let catalog = &self.node.cluster.catalog;
        if self.ticks.is_multiple_of(if catalog.read(Catalog::is_known) { CATALOG_TICKS } else { STREAMS_TICKS }) {
            let peer = fastrand::choice(others(&self.view, &self.node).collect::<Vec<_>>());
            self.net.links.send_all(peer, &Control::Catalog(catalog.question()));
            self.follow_catalog(&self.node.settings.load()).await;
        }
        if let Some(report) = self.reports.due(&self.node, &self.replication, &self.view) {
            self.net.links.send_all(others(&self.view, &self.node), &Control::Report(Box::new(report)));
        }
        self.tell_workers();
        if self.ticks.is_multiple_of(READS_TICKS) {
            self.choose_reads();
        }
        self.tick_restart();
        self.begin_departure().await;
        self.tick_departure().await;
        self.publish();
    }

    /// Chooses the replicas that serve reads, if anything has changed.
    fn choose_reads(&mut self) {
        let read_from = self.node.settings.load().cluster.read_from;
        let sources = (self.coordinator.table(), self.view.as_ref());
        self.reads_chosen_by.look(&self.node.cluster, sources, read_from);
    }

    fn publish(&mut self) {
        let cluster_id = self.net.credentials.facts().map(|facts| facts.id.to_string()).unwrap_or_default();
        let sources = (self.replication.as_ref(), &self.reports);
        self.statuses.publish(&self.node, &self.view, &self.coordinator, sources, cluster_id);
    }
}

/// Logs the members that have died or are back, and the loss or return of the quorum.
fn log_members(before: &View, view: &View, me: Identity) {
    for (Member { info, .. }, standing) in view.standings().filter(|(member, _)| member.info.identity != me) {
        let (member, address) = (&info.name, info.addrs.client);
        match (before.is_alive(&info.identity), standing) {
            (true, MemberStanding::Missing) => tracing::warn!(member, %address, "a member is dead, frozen or cut off"),
            (true, MemberStanding::Ended) => tracing::warn!(member, %address, "a member's process has ended"),
            (false, MemberStanding::Alive) => tracing::info!(member, %address, "a member has joined, or is back"),
            _ => {}
        }
    }
    for (Member { info, .. }, standing) in before.standings() {
        if standing != MemberStanding::Gone && !view.members.contains_key(&info.identity.id) {
            tracing::warn!(member = info.name, "a dead member is forgotten: no slot waits for it any more");
        }
    }
    let (live, members) = (view.live().count(), view.counted());
    match (before.has_quorum() || before.members.is_empty(), view.has_quorum()) {
        (true, false) => tracing::warn!(live, members, "this node has no quorum; see 'rondache status'"),
        (false, true) => tracing::info!(live, members, "this node has a quorum again"),
        _ => {}
    }
}

/// The live members without this node.
fn others<'a>(view: &'a View, node: &Node) -> impl Iterator<Item = Identity> + use<'a> {
    let me = node.cluster.identity;
    view.live().map(|member| member.info.identity).filter(move |identity| *identity != me)
}

async fn ordered_to_leave(node: &Node) {
    while !node.cluster.control.is_leaving() {
        node.cluster.control.changed().await;
    }
}

pub(crate) fn policy_of(settings: &NodeSettings) -> PartitionPolicy {
    match settings.cluster.partition_policy {
        config::PartitionPolicy::Available => PartitionPolicy::Available,
        config::PartitionPolicy::Majority => PartitionPolicy::Majority,
    }
}

/// Asks the coordinator to compare slot tables with all members. Resolved when all have replied.
pub(super) type Fence = oneshot::Sender<()>;

/// The limits of the attempts in which the others report what they own. A member may be slow just because it is taking
/// over this node's slots. After the last attempt it is treated like a dead one: its rows arrive later.
pub(crate) const FENCE_DEADLINES_MS: [u64; 3] = [1_000, 2_000, 4_000];

/// Sends a heartbeat while the cluster's thread runs. After a gap, requests wait until another member has confirmed
/// that this node is still a member, and all members have reported the slots that they took over meanwhile.
pub(super) async fn keep_guard(node: Arc<Node>, net: ClusterNet, fences: mpsc::Sender<Fence>) {
    let guard = &node.cluster.guard;
    let mut beats = interval(Duration::from_millis(BEAT_INTERVAL_MS));
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stalls = StallWatch::default();
    loop {
        beats.tick().await;
        stalls.stand_still_while_stalled(&node);
        if guard.beat(clock::boot_ms()) {
            continue;
        }
        // Without heartbeats, a slow check would look like another freeze.
        let frozen_again = async {
            while !guard.has_gap(clock::boot_ms()) {
                let _ = guard.beat(clock::boot_ms());
                beats.tick().await;
            }
        };
        let standing = tokio::select! {
            biased;
            () = frozen_again => continue,
            standing = check_standing(&net, &fences) => standing,
        };
        if matches!(standing, Standing::Dead | Standing::Unknown) {
            // The node comes back by itself, or becomes alone in its own view. The next heartbeat then opens the guard.
            continue;
        }
        // If the node freezes between the reply and this line, the next heartbeat detects the gap.
        tracing::warn!(?standing, "the node was frozen; it has checked its slots and continues");
        guard.open();
    }
}

/// Asks whether this node is still a member. If so, waits for the slots that the others have taken over.
async fn check_standing(net: &ClusterNet, fences: &mpsc::Sender<Fence>) -> Standing {
    let standing = net.confirm_membership().await;
    for deadline_ms in FENCE_DEADLINES_MS.into_iter().filter(|_| standing == Standing::Member) {
        let (asked, answered) = oneshot::channel();
        if fences.send(asked).await.is_err() {
            return Standing::Unknown;
        }
        if timeout(Duration::from_millis(deadline_ms), answered).await.is_ok() {
            break;
        }
    }
    standing
}

/// Updates the storage for a new view. Called before the coordinator gets the view, because its orders refer to
/// peers.
pub(crate) fn take_in(view: &View, replication: &Replication) {
    let node = &replication.node;
    let routing = &node.cluster.routing;
    let known = routing.peers();
    for member in view.members.values().filter(|member| member.info.identity != node.cluster.identity) {
        let peer = Peer { identity: member.info.identity, addrs: member.info.addrs, is_dead: !member.may_serve() };
        if !known.contains(&peer) && routing.put_peer(peer).is_none() {
            tracing::error!("this node has known too many other nodes: restart it");
        }
    }
    for peer in known.iter().filter(|peer| !peer.is_dead && !view.is_alive(&peer.identity)) {
        routing.put_peer(Peer { is_dead: true, ..*peer });
        replication.close_peer(&peer.identity);
    }
    // Wakes requests that wait for an owner's return or death.
    routing.publish();
    if view.live().count() > 1 {
        routing.set_clustered(true);
        node.cluster.guard.arm(node.settings.load().cluster.suspicion_ms / 2, clock::boot_ms());
    }
}
