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
        settings::{PartitionPolicy, Settings},
    },
    member::{Member, View},
    plane::PlaneEvent,
};
use rondache_protocol::bus::identity::Identity;
use tokio::{
    sync::{mpsc, oneshot},
    time::{MissedTickBehavior, interval, timeout},
};

use super::{reports::Reports, snapshot::Snapshots};
use crate::{
    cluster::{
        bus::control::Control,
        routing::{Peer, guard::BEAT_INTERVAL_MS, read_routes::ChosenBy},
        thread::net::{ClusterNet, Joined, JoinedAs, Standing},
    },
    config::{cluster as config, settings::Settings as NodeSettings},
    node::{Node, progress::StallWatch},
    replication::{Replication, plane::Plane},
    report::audit::Event,
    system::clock,
};

/// Time between two of the coordinator's ticks.
const TICK: Duration = Duration::from_millis(20);
/// Replication streams are checked every this many ticks.
const STREAMS_TICKS: u64 = 5;
/// Idle streams send a heartbeat every this many ticks.
const BEAT_TICKS: u64 = 50;
/// The replicas that serve reads are chosen again every this many ticks.
const READS_TICKS: u64 = 10;
/// The settings are compared with another member's every this many ticks.
const SETTINGS_TICKS: u64 = 100;
/// How many slots of the whole cluster may be in handoff at the same time, if this node is idle.
const HANDOFFS_IDLE_MAX: usize = 64;
/// Each time that this node executes this many more commands per second, the limit is lower by one.
const COMMANDS_PER_HANDOFF: usize = 20;
/// The lowest limit. It is low because all requests of a pipeline wait for the one whose slot is in handoff.
const HANDOFFS_BUSY_MAX: usize = 12;
/// Messages or events that are handled before other work.
const TAKEN_AT_ONCE: usize = 64;

/// The channels to the coordinator.
pub(super) struct Ends {
    pub(super) control: mpsc::Receiver<(Identity, Control)>,
    pub(super) events: mpsc::UnboundedReceiver<PlaneEvent>,
    pub(super) fences: mpsc::Receiver<Fence>,
}

/// The coordinator and everything that it works on.
pub(crate) struct Coordination {
    pub(super) node: Arc<Node>,
    pub(super) net: ClusterNet,
    pub(super) replication: Arc<Replication>,
    pub(super) coordinator: Coordinator,
    pub(super) departure: Option<Departure>,
    snapshots: Snapshots,
    reports: Reports,
    /// The digest of the table, version of the view and setting by which the replicas for reads were last chosen.
    reads_chosen_by: ChosenBy,
    plane: Plane,
    out: Vec<Outgoing>,
    /// The zero of the coordinator's clock.
    started: Instant,
    view: Arc<View>,
    ticks: u64,
    fences: Vec<Fence>,
    /// Whether it has applied the facts of its cluster. The cluster thread can join at any moment before that.
    has_entered: bool,
    weight: u32,
    zone: String,
}

impl Coordination {
    /// A coordinator for the node, which is not in a cluster yet. A node without seeds starts its cluster at once.
    pub(super) fn new(node: Arc<Node>, net: ClusterNet, replication: Arc<Replication>) -> Self {
        let settings = node.settings.load();
        let coordinator = Coordinator::new(
            node.cluster.identity,
            Settings { replicas: settings.cluster.replicas, policy: policy_of(&settings), ..Settings::default() },
            Box::new(BalancedPlacer),
            fastrand::u64(..),
        );
        let mut this = Self {
            weight: settings.cluster.weight,
            zone: settings.cluster.zone.clone(),
            snapshots: Snapshots::default(),
            reports: Reports::default(),
            reads_chosen_by: ChosenBy::default(),
            plane: Plane::new(replication.clone()),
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
        match joined {
            Some(joined) => this.enter(joined),
            None => {
                this.node.cluster.routing.set_clustered(true);
                this.drive(|coordinator, io| coordinator.join(io));
                this.plane.publish_routes();
                this.publish();
            }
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
        self.node.cluster.control.enter(joined.facts.id, joined.role != JoinedAs::Member, &self.node.settings);
        match joined.role {
            JoinedAs::Member => {}
            JoinedAs::Founder => self.drive(|coordinator, io| coordinator.found(io)),
            JoinedAs::FounderAgain => self.drive(|coordinator, io| coordinator.found_again(io)),
        }
        self.view_changed();
        self.plane.publish_routes();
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
                    self.plane_event(event);
                    for _ in 1..TAKEN_AT_ONCE {
                        let Ok(event) = ends.events.try_recv() else { break };
                        self.plane_event(event);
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
                _ = tick.tick() => self.tick().await,
            }
            self.plane.carry_out_late();
            self.plane.publish_routes();
            if self.coordinator.has_new_owner() {
                // Requests wait for this message, so it is sent before the next tick.
                self.drive(|coordinator, io| coordinator.announce(io));
            }
            if !self.fences.is_empty() && self.coordinator.unfenced() == 0 {
                // The requester may have given up.
                self.fences.drain(..).for_each(|fence| _ = fence.send(()));
            }
        }
    }

    /// Calls the coordinator, and sends the messages that it produces.
    pub(super) fn drive(&mut self, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) {
        let now_ms = self.started.elapsed().as_millis() as u64;
        act(&mut self.coordinator, &mut Io { now_ms, plane: &mut self.plane, out: &mut self.out });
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
        let agreed = Control::Settings(self.node.cluster.control.agreed());
        let new = others(&view, &self.node).filter(|identity| !before.is_alive(identity));
        self.net.links.send_all(new, &agreed);
        self.audit(&before, &view);
        self.drive(|coordinator, io| coordinator.view_changed(io, view));
        self.tell_workers();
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

    fn plane_event(&mut self, event: PlaneEvent) {
        self.drive(|coordinator, io| coordinator.plane_event(io, event));
    }

    async fn message(&mut self, from: Identity, message: Control) {
        let control = &self.node.cluster.control;
        match message {
            Control::Coordinator(message) => self.drive(|coordinator, io| coordinator.message(io, from, message)),
            Control::Settings(message) => {
                let users = self.node.settings.load().users.clone();
                if control.merge(message, &self.node.settings) {
                    self.node.enforce_users(&users);
                    self.node.apply_settings();
                    self.apply_settings().await;
                }
            }
            Control::SettingsDigest(theirs) => {
                if control.digest() != theirs {
                    self.net.links.send(from, &Control::Settings(control.agreed()));
                }
            }
            Control::Report(report) => self.reports.note(from, report, &self.view),
            Control::Kill(kind) => self.node.scripts.busy.kill_ahead(kind),
            // The membership's own.
            Control::Members(_) | Control::DatagramKeys(_) => {}
        }
    }

    async fn handle_control_requests(&mut self) {
        for kind in self.node.cluster.control.take_kills() {
            self.net.links.send_all(others(&self.view, &self.node), &Control::Kill(kind));
        }
        if let Some(unsent) = self.node.cluster.control.take_unsent() {
            self.net.links.send_all(others(&self.view, &self.node), &Control::Settings(unsent));
        }
        self.apply_settings().await;
        if self.node.cluster.control.is_leaving() {
            self.begin_departure().await;
        }
    }

    async fn apply_settings(&mut self) {
        let settings = self.node.settings.load();
        let (replicas, policy) = (settings.cluster.replicas, policy_of(&settings));
        self.drive(|coordinator, io| {
            coordinator.set_replicas(io.now_ms, replicas);
            coordinator.set_policy(policy);
        });
        let weight = settings.cluster.weight;
        if weight != self.weight || settings.cluster.zone != self.zone {
            let zone = settings.cluster.zone.clone();
            (self.weight, self.zone) = (weight, zone.clone());
            self.net.change(move |me| (me.weight, me.zone) = (weight, zone)).await;
        }
    }

    async fn tick(&mut self) {
        self.ticks += 1;
        let commands_per_s = usize::try_from(self.node.rates.commands.load(Relaxed)).unwrap_or(usize::MAX);
        let handoffs_max =
            HANDOFFS_IDLE_MAX.saturating_sub(commands_per_s / COMMANDS_PER_HANDOFF).max(HANDOFFS_BUSY_MAX);
        self.coordinator.set_handoffs_max(handoffs_max);
        let awaited = self.node.cluster.awaited.slots();
        self.drive(|coordinator, io| coordinator.replicate_first(io, &awaited));
        self.drive(|coordinator, io| coordinator.tick(io));
        if self.ticks.is_multiple_of(STREAMS_TICKS) {
            self.replication.tick();
        }
        if self.ticks.is_multiple_of(BEAT_TICKS) {
            self.replication.beat(clock::unix_ms());
        }
        if self.ticks.is_multiple_of(SETTINGS_TICKS)
            && let Some(peer) = fastrand::choice(others(&self.view, &self.node).collect::<Vec<_>>())
        {
            self.net.links.send(peer, &Control::SettingsDigest(self.node.cluster.control.digest()));
        }
        if let Some(report) = self.reports.due(&self.node, &self.replication, &self.view) {
            self.net.links.send_all(others(&self.view, &self.node), &Control::Report(report));
        }
        self.tell_workers();
        if self.ticks.is_multiple_of(READS_TICKS) {
            self.choose_reads();
        }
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
        self.snapshots.publish(&self.node, &self.view, &self.coordinator, sources, cluster_id);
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

/// A node that could not hand over any slot for this long ends anyway.
const PATIENCE: Duration = Duration::from_secs(30);

/// A node that is leaving.
#[derive(Debug)]
pub(super) struct Departure {
    /// The time since when no slot was handed over.
    stuck_since: Instant,
    /// Slots that were left at that time.
    left: usize,
}

impl Coordination {
    /// Begins to leave: notifies the others and hands slots over to replicas in sync.
    pub(super) async fn begin_departure(&mut self) {
        if self.departure.is_some() {
            return;
        }
        let left = self.coordinator.owned();
        tracing::info!(slots = left, "leaving: slots are handed to the other nodes first");
        self.departure = Some(Departure { stuck_since: Instant::now(), left });
        self.net.change(|me| me.is_leaving = true).await;
        self.drive(|coordinator, io| coordinator.leave(io));
    }

    /// Ends the node once it has left, or if no other node can take its slots.
    pub(super) async fn tick_departure(&mut self) {
        // Counted only while leaving, because it looks at every slot.
        let Some(departure) = &self.departure else { return };
        let (owned, has_takers) = (self.coordinator.owned(), self.has_takers());
        let is_stuck = departure.stuck_since.elapsed() > PATIENCE;
        if owned < departure.left {
            self.departure = Some(Departure { stuck_since: Instant::now(), left: owned });
        }
        if !self.coordinator.has_left() && has_takers && !is_stuck {
            return;
        }
        if owned > 0 && has_takers {
            tracing::warn!(slots = owned, "leaving although some slots could not be handed over");
        }
        self.coordinator.depart();
        self.net.depart().await;
        tracing::info!("left the cluster");
        self.node.shutdown.cancel();
    }

    /// Whether there is another node that can take slots.
    fn has_takers(&self) -> bool {
        let me = self.node.cluster.identity;
        self.net.view().live().any(|member| member.info.identity != me && !member.info.is_leaving)
    }
}

/// Asks the coordinator to compare slot tables with all members. Resolved when all have replied.
pub(super) type Fence = oneshot::Sender<()>;

/// Limit for the others to report what they own. A slower node is treated like a dead one: its rows arrive later.
const FENCE_DEADLINE: Duration = Duration::from_millis(1_000);

/// Sends a heartbeat while the cluster's thread runs. After a gap, requests wait until another member has confirmed
/// that this node is still a member, and all members have reported the slots that they took over meanwhile.
pub(super) async fn keep_guard(node: Arc<Node>, net: ClusterNet, fences: mpsc::Sender<Fence>) {
    let guard = &node.cluster.guard;
    let mut beats = interval(Duration::from_millis(BEAT_INTERVAL_MS));
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let me = node.cluster.identity;
    let mut stalls = StallWatch::default();
    loop {
        beats.tick().await;
        stalls.stand_still_while_stalled(&node);
        if guard.beat(clock::boot_ms()) {
            continue;
        }
        let is_alone = || net.view().live().all(|member| member.info.identity == me);
        let standing = if is_alone() { Standing::Alone } else { net.confirm_membership().await };
        match standing {
            Standing::Alone => {}
            Standing::Member => {
                let (asked, answered) = oneshot::channel();
                if fences.send(asked).await.is_err() {
                    return;
                }
                // Members that do not reply in time report later, as after any partition.
                let _ = timeout(FENCE_DEADLINE, answered).await;
            }
            // The node comes back by itself, or becomes alone in its own view. The next heartbeat then opens the guard.
            Standing::Dead | Standing::Unknown => continue,
        }
        // If the node freezes between the reply and this line, the next heartbeat detects the gap.
        tracing::warn!(?standing, "the node was frozen; it has checked its slots and continues");
        guard.open();
    }
}

/// Updates the data plane for a new view. Called before the coordinator gets the view, because its orders refer to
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
