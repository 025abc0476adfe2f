//! A simulated node: the parts of a real one, and what `runtime/` and `thread/` do with them.

mod streams;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Waker},
    time::Instant,
};

use rondache_cluster::{
    coordinator::{
        Coordinator, Io,
        message::{Outgoing, To},
        settings::Settings as CoordinatorSettings,
    },
    member::{Addrs, MemberInfo, View, WEIGHT_ONE},
    membership::{
        Membership, Output, Tuning,
        exchange::{Exchange, MemberRecord},
    },
    simulation::{Favourites, shows_steps},
    storage::Event,
    table::Row,
};
use rondache_commands::executor::{execute::Tools, harness::run_on};
use rondache_config::{cluster::ClusterSettings, settings::Settings};
use rondache_node::{
    Node,
    peers::{
        bus::control::Control,
        routing::{PeerIndex, guard::BEAT_INTERVAL_MS, read_routes::ChosenBy},
        shared_catalog::Outbox,
        thread::seeds::Founding,
    },
    session::Session,
};
use rondache_protocol::{
    bus::{
        identity::{ClusterId, Identity},
        replicate::SlotPosition,
    },
    resp::value::Value,
    slot::WholeDatabases,
};
use rondache_store::{
    evict::Scope,
    keyspace::Circumstances,
    replicate::Role,
    shield::rules::{self, Rules},
};
use rondache_system::clock;

use self::streams::Streams;
use super::{clients::replies_of, world::Options};
use crate::{
    remote::{owner::Serving, socket, socket::take_frames, worker::Worker},
    replication::{Outlets, Replication, mover::Mover, storage::NodeStorage},
    runtime::member::coordination,
};

/// The seed of the cluster's key hashes, which its first node would choose at random.
const HASH_SEED: u64 = 7;
/// The number of streams to each peer: one per worker.
const STREAMS: u16 = 2;
/// As in `runtime/member/coordination.rs` …
const COORDINATOR_TICK_MS: u64 = 20;
const STREAMS_MS: u64 = 100;
const BEAT_MS: u64 = 1_000;
/// … and in `thread/driver.rs`.
const DEPARTURE_MS: u64 = 500;
const LOOK_AGAIN_MS: u64 = 30_000;
/// The pause between two attempts to join, and to reach a member whose address refuses connections.
const JOIN_PAUSE_MS: u64 = 300;

/// A message to another node that does not use a wire.
#[derive(Debug)]
pub(super) enum Parcel {
    Datagram(SocketAddr, Vec<u8>),
    Control(Identity, Control),
    /// Checks whether that member's address accepts connections.
    Probe(Identity),
    /// Asks that member whether it sees this node as a member. The number identifies the round of questions.
    AskAlive(Identity, u64),
    /// A request to join, to any member.
    Join(Box<MemberInfo>),
}

/// The present time on all clocks that a node reads.
#[derive(Clone, Copy)]
pub(super) struct Now {
    /// Since the start of the simulation.
    pub(super) ms: u64,
    pub(super) instant: Instant,
}

pub(super) struct SimNode {
    pub(super) identity: Identity,
    pub(super) node: Arc<Node>,
    pub(super) replication: Arc<Replication>,
    pub(super) coordinator: Coordinator,
    pub(super) membership: Membership,
    pub(super) worker: Worker,
    pub(super) streams: Streams,
    pub(super) forwards: Forwards,
    pub(super) outbox: Vec<Parcel>,
    pub(super) view: Arc<View>,
    pub(super) is_joined: bool,
    pub(super) is_leaving: bool,
    /// When its process ends, after it has notified the others that it leaves.
    pub(super) ends_ms: Option<u64>,
    /// Set if its host has saved a cluster.
    pub(super) founding: Option<Founding>,
    lacks_memory: bool,
    whole: WholeDatabases,
    guarding: Guarding,
    reads_chosen_by: ChosenBy,
    storage: NodeStorage,
    mover: Mover,
    outlets: Outlets,
    /// When it started. Its regular work is due at fixed times after that.
    born_ms: u64,
    slots: u16,
}

/// The bus address of a host's node.
pub(super) fn bus_addr(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1 + host as u8], 16379))
}

/// The host of an address.
pub(super) fn host_at(addr: &SocketAddr) -> usize {
    match addr {
        SocketAddr::V4(addr) => usize::from(addr.ip().octets()[3]) - 1,
        SocketAddr::V6(_) => unreachable!("simulated hosts have IPv4 addresses"),
    }
}

impl SimNode {
    /// Creates a node that is not in a cluster yet. The thread's clocks must already be those of its host.
    pub(super) fn new(options: &Options, host: usize, now: Now) -> Self {
        let cluster = ClusterSettings {
            replicas: options.replicas,
            write_acks: options.write_acks,
            partition_policy: options.policy,
            read_from: options.read_from,
            node_name: format!("host-{host}"),
            versions: options.versions,
            ..ClusterSettings::default()
        };
        let fixed = rules::Options { wait_ms: Some(500), lease_ms: Some(3000), ..rules::Options::default() };
        let rule = options.is_shielded.then(|| (Box::default(), fixed));
        let shield = Rules::new(rule, &Rules::default());
        let settings = Settings { ttl_jitter_percent: 0, cluster, shield, ..Settings::default() };
        let policy = coordination::policy_of(&settings);
        let node = Node::new(settings);
        node.store.set_evicting(options.lacks_memory, Scope::All);
        let identity = node.cluster.identity;
        let (replication, outlets) = Replication::new(node.clone(), STREAMS);
        let addr = |port| SocketAddr::new(bus_addr(host).ip(), port);
        let me = MemberInfo {
            identity,
            version: 0,
            name: format!("host-{host}"),
            is_name_configured: true,
            addrs: Addrs {
                client: addr(6379),
                redirect: addr(7379),
                replica: addr(9379),
                bus: bus_addr(host),
                admin: addr(8379),
                tls: None,
            },
            weight: WEIGHT_ONE,
            capacity: Default::default(),
            dir_id: None,
            zone: String::new(),
            is_leaving: false,
            protocol: options.versions,
            release: [0; 3],
        };
        let (slots, replicas) = (options.slots, options.replicas);
        let whole_slots = options.is_whole.then_some(0).into_iter().collect();
        let tuning = Tuning { forget_after: options.forget_after, ..Tuning::default() };
        let settings = CoordinatorSettings { slots, replicas, policy, whole_slots, ..CoordinatorSettings::default() };
        Self {
            identity,
            coordinator: Coordinator::new(identity, settings, Box::new(Favourites), fastrand::u64(..)),
            membership: Membership::new(me, tuning, fastrand::u64(..), now.ms),
            worker: Worker::without_sockets(&node),
            streams: Streams::default(),
            forwards: Forwards::default(),
            outbox: Vec::new(),
            view: Arc::default(),
            is_joined: false,
            is_leaving: false,
            ends_ms: None,
            founding: None,
            lacks_memory: options.lacks_memory,
            whole: WholeDatabases::from_bits(options.is_whole.into()),
            guarding: Guarding::default(),
            reads_chosen_by: ChosenBy::default(),
            storage: NodeStorage::new(replication.clone()),
            mover: Mover::new(replication.clone(), clock::unix_ms()),
            outlets,
            born_ms: now.ms,
            slots: options.slots,
            replication,
            node,
        }
    }

    /// Starts as the first node of a cluster.
    pub(super) fn found(&mut self, now: Now) {
        self.mark_joined(true);
        self.membership.on_welcome(now.ms, Vec::new());
        self.after_gossip(now);
        self.drive(now, |coordinator, io| coordinator.found(io));
    }

    /// Starts its former cluster again, whose other members count as dead.
    pub(super) fn found_again(&mut self, now: Now, saved: Vec<MemberInfo>) {
        self.mark_joined(true);
        self.drive(now, |coordinator, io| {
            coordinator.found_vacant(io, 0..coordinator.table().slots(), rondache_cluster::coordinator::Founding::Again)
        });
        self.enter(
            now,
            saved.into_iter().map(|info| MemberRecord { info, renewal: 0, dead_for_ms: Some(0) }).collect(),
        );
    }

    /// Starts as a node that looks for its cluster.
    pub(super) fn seek(&mut self, now: Now) {
        self.node.cluster.routing.set_clustered(true);
        self.drive(now, |coordinator, io| coordinator.join(io));
        self.storage.publish_routes();
    }

    /// The node has joined a cluster with these members.
    pub(super) fn enter(&mut self, now: Now, members: Vec<MemberRecord>) {
        if !self.is_joined {
            self.mark_joined(false);
        } else if self.founding.is_none() {
            return;
        }
        self.membership.on_welcome(now.ms, members);
        self.after_gossip(now);
    }

    fn mark_joined(&mut self, is_founder: bool) {
        self.is_joined = true;
        assert!(self.node.store.reseed(HASH_SEED, self.whole), "nothing was served before");
        self.node.cluster.catalog.enter(ClusterId(1), is_founder, &self.node.settings);
    }

    pub(super) fn on_joiner(&mut self, now: Now, info: MemberInfo) -> Vec<MemberRecord> {
        self.membership.on_joiner(now.ms, info);
        self.after_gossip(now);
        self.membership.entries()
    }

    pub(super) fn on_datagram(&mut self, now: Now, payload: &[u8]) {
        if self.is_joined {
            // An error is possible: the datagram may be the node's own, if a dead member had its address.
            let _ = self.membership.on_payload(now.ms, payload);
            self.after_gossip(now);
        }
    }

    pub(super) fn on_absent(&mut self, now: Now, of: Identity) {
        self.membership.on_absent(now.ms, of);
        self.after_gossip(now);
    }

    pub(super) fn on_control(&mut self, now: Now, from: Identity, message: Control) {
        assert!(message.is_known_in(self.membership.me().protocol.1), "{message:?} has reached an older program");
        match message {
            Control::Members(exchange) => self.on_exchange(now, from, exchange),
            Control::Coordinator(message) if self.is_joined => {
                self.drive(now, |coordinator, io| coordinator.message(io, from, message));
            }
            Control::Catalog(message) if self.is_joined => {
                self.send_catalog(self.node.cluster.catalog.on_message(from, message, &self.node.settings));
            }
            _ => {}
        }
    }

    fn send_catalog(&mut self, messages: Outbox) {
        for (to, message) in messages {
            let receivers = to.map_or_else(|| self.others(), |to| vec![to]);
            self.outbox.extend(receivers.into_iter().map(|to| Parcel::Control(to, Control::Catalog(message.clone()))));
        }
    }

    fn on_exchange(&mut self, now: Now, from: Identity, exchange: Exchange) {
        self.membership.on_exchange(now.ms, from, exchange);
        self.after_gossip(now);
    }

    /// Starts to leave the cluster.
    pub(super) fn leave(&mut self, now: Now) {
        self.is_leaving = true;
        self.membership.change(now.ms, |me| me.is_leaving = true);
        self.after_gossip(now);
        self.drive(now, |coordinator, io| coordinator.leave(io));
    }

    /// Takes the messages that the membership wants to send, and applies a new view if there is one.
    fn after_gossip(&mut self, now: Now) {
        self.outbox.extend(self.membership.take_outputs().into_iter().map(|output| match output {
            Output::Datagram { to, payload } => Parcel::Datagram(to, payload),
            Output::Control { to, message } => Parcel::Control(to, Control::Members(message)),
            Output::Probe(of) => Parcel::Probe(of),
        }));
        let view = self.membership.view();
        if self.is_joined && !Arc::ptr_eq(&view, &self.view) {
            self.view = view.clone();
            coordination::take_in(&view, &self.replication);
            self.node.cluster.catalog.see(&view);
            self.drive(now, |coordinator, io| coordinator.view_changed(io, view));
            self.tell_workers();
        }
    }

    fn tell_workers(&self) {
        self.node.cluster.routing.set_refuses(!self.coordinator.may_write());
        self.node.cluster.awaited.set_possible(self.coordinator.replicas_possible());
    }

    /// The live members without this node.
    pub(super) fn others(&self) -> Vec<Identity> {
        let me = self.identity;
        self.view.live().map(|member| member.info.identity).filter(|identity| *identity != me).collect()
    }

    /// Calls the coordinator, and takes the messages that it wants to send.
    fn drive(&mut self, now: Now, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) {
        let mut out = Vec::new();
        let io = &mut Io { now_ms: now.ms, storage: &mut self.storage, out: &mut out };
        if self.node.cluster.guard.take_long_gap(clock::boot_ms()) {
            self.coordinator.thaw(io);
        }
        act(&mut self.coordinator, io);
        for Outgoing { to, message } in out {
            let receivers = match to {
                To::One(to) => vec![to],
                To::All => self.others(),
            };
            let parcel = |to| Parcel::Control(to, Control::Coordinator(message.clone()));
            self.outbox.extend(receivers.into_iter().map(parcel));
        }
    }

    /// Does the work that is due.
    pub(super) fn tick(&mut self, now: Now, random: &mut fastrand::Rng) {
        let age_ms = now.ms - self.born_ms;
        if now.ms >= self.membership.next_due_ms() {
            self.membership.tick(now.ms);
            self.after_gossip(now);
        }
        if !self.is_joined {
            if age_ms.is_multiple_of(JOIN_PAUSE_MS) {
                self.outbox.push(Parcel::Join(Box::new(self.membership.me().clone())));
            }
            return;
        }
        if self.founding.is_some() && age_ms.is_multiple_of(LOOK_AGAIN_MS) {
            self.outbox.push(Parcel::Join(Box::new(self.membership.me().clone())));
        }
        self.tick_guard(now, random);
        if age_ms.is_multiple_of(COORDINATOR_TICK_MS) {
            self.tick_coordinator(now);
        }
        if age_ms.is_multiple_of(STREAMS_MS) {
            self.replication.tick();
        }
        if age_ms.is_multiple_of(BEAT_MS) {
            self.replication.beat(clock::unix_ms());
            self.node.cluster.catalog.raise_version(&self.view, &self.node.settings);
            if Control::Next.is_known_in(self.node.settings.load().cluster.version) {
                self.outbox.extend(self.others().into_iter().map(|to| Parcel::Control(to, Control::Next)));
            }
            let question = |to| (Some(to), self.node.cluster.catalog.question());
            self.send_catalog(random.choice(self.others()).map(question).into_iter().collect());
        }
        self.send_catalog(self.node.cluster.catalog.take_news());
        if age_ms.is_multiple_of(JOIN_PAUSE_MS) {
            // Real control links are connected again and again while they are down.
            self.outbox.extend(self.others().into_iter().map(Parcel::Probe));
        }
        self.mover.care(self.slots, clock::boot_ms(), clock::unix_ms());
        for _ in 0..random.u8(..4) {
            self.mover.step(0, clock::unix_ms());
        }
        self.take_events(now);
    }

    fn tick_coordinator(&mut self, now: Now) {
        let awaited = self.node.cluster.awaited.slots();
        self.drive(now, |coordinator, io| coordinator.replicate_first(io, &awaited));
        self.drive(now, Coordinator::tick);
        self.storage.tend_changes(self.coordinator.is_calm());
        self.tell_workers();
        let read_from = self.node.settings.load().cluster.read_from;
        self.reads_chosen_by.look(&self.node.cluster, (self.coordinator.table(), self.view.as_ref()), read_from);
        let has_takers =
            self.view.live().any(|member| member.info.identity != self.identity && !member.info.is_leaving);
        if self.is_leaving && self.ends_ms.is_none() && (self.coordinator.slots_held() == 0 || !has_takers) {
            self.coordinator.depart();
            self.membership.depart(now.ms);
            self.after_gossip(now);
            self.ends_ms = Some(now.ms + DEPARTURE_MS);
        }
    }

    /// Passes the storage's events to the coordinator, and then updates other nodes and the routes.
    pub(super) fn take_events(&mut self, now: Now) {
        while let Ok((slot, event)) = self.outlets.events.try_recv() {
            self.on_event(now, slot, event);
        }
        if self.coordinator.has_urgent_news() {
            self.drive(now, Coordinator::flush);
        }
        self.storage.publish_routes();
        self.end_fence();
    }

    fn on_event(&mut self, now: Now, slot: u16, event: Event) {
        if shows_steps() {
            eprintln!("{} {:?} {slot} {event:?}", now.ms, self.identity);
        }
        self.drive(now, |coordinator, io| coordinator.storage_event(io, slot, event));
    }

    /// The work that the node has not finished.
    pub(super) fn work_left(&self) -> impl std::fmt::Debug + use<> {
        let lags: Vec<_> =
            self.replication.streams().iter().map(|stream| (stream.to, stream.stream, stream.lag(0).records)).collect();
        (self.coordinator.progress(), self.replication.fills_waiting(), lags)
    }

    /// The node's role in a slot, its position, and the slot's row in its table.
    pub(super) fn standing(&self, slot: u16) -> (Role, SlotPosition, Option<Row>) {
        let (role, at) = self.node.store.control(slot, |control| (control.role(), control.position()));
        (role, at, self.coordinator.table().row(slot))
    }

    /// Runs a command on this node's own data, at a time before all deadlines.
    pub(super) fn run_in(&self, session: &mut Session, line: &str) -> Value {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = run_on(&self.node, session, &mut Tools::new(0), &words, Circumstances::at(0));
        replies_of(&reply).remove(0)
    }

    /// The same, on a connection of its own.
    pub(super) fn run_alone(&self, line: &str) -> Value {
        let addr = self.membership.me().addrs.bus;
        self.run_in(&mut Session::logged_in(self.node.clients.unlisted(addr, addr, 0)), line)
    }

    /// Whether the node executes the slot's commands at this moment.
    pub(super) fn executes(&self, slot: u16) -> bool {
        self.is_joined && self.node.cluster.routing.is_mine(slot) && self.node.cluster.guard.would_run(clock::boot_ms())
    }
}

#[derive(Default)]
pub(in crate::simulation) struct Forwards {
    /// The peers that this node's links have connected to, by wire.
    dialled: BTreeMap<u64, PeerIndex>,
    /// The wires among these that are open.
    open: Vec<u64>,
    /// Connections of other nodes that send requests to this one, by wire.
    serving: BTreeMap<u64, Serving>,
}

impl SimNode {
    /// Returns the peers that a link must connect to now.
    pub(in crate::simulation) fn links_to_dial(&mut self, now: Now) -> Vec<(PeerIndex, Identity)> {
        let routing = &self.node.cluster.routing;
        self.worker.links.tick(routing, now.instant);
        self.node.stats.in_background(|stats| self.worker.links.count_merged(&self.node.store, stats));
        // As in `remote/broadcast.rs`.
        for (index, _) in (0..).zip(routing.peers().iter()).filter(|(_, peer)| !peer.is_dead) {
            self.worker.links.follow(PeerIndex(index), self.node.hub.tracking.clients() > 0);
        }
        let started = self.worker.links.take_to_start().into_iter();
        started.filter_map(|peer| routing.peer(peer).map(|known| (peer, known.identity))).collect()
    }

    pub(in crate::simulation) fn note_link(&mut self, peer: PeerIndex, wire: u64) {
        self.forwards.dialled.insert(wire, peer);
    }

    pub(in crate::simulation) fn on_link_open(&mut self, wire: u64) {
        if self.forwards.dialled.contains_key(&wire) {
            self.forwards.open.push(wire);
        }
    }

    /// Accepts a wire over which another node will send requests.
    pub(in crate::simulation) fn accept_link(&mut self, host: usize, wire: u64) {
        let client = self.node.clients.unlisted(bus_addr(host), bus_addr(host), 0);
        self.forwards.serving.insert(wire, Serving::new(&self.node, client));
    }

    /// Handles bytes that have arrived over a link, and returns the bytes to send back. Returns `None` if the wire is
    /// not a link.
    pub(in crate::simulation) fn on_link_bytes(&mut self, now: Now, wire: u64, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        if let Some(serving) = self.forwards.serving.get_mut(&wire) {
            let worker = &mut self.worker;
            take_frames(bytes, |frame| serving.take_frame(worker, frame, &mut out)).expect("members make sense");
            return Some(out);
        }
        let peer = *self.forwards.dialled.get(&wire)?;
        let (node, links) = (&self.node, &mut self.worker.links);
        take_frames(bytes, |frame| socket::take_frame(node, links, peer, frame, now.instant))
            .expect("members make sense");
        Some(out)
    }

    pub(in crate::simulation) fn on_link_broken(&mut self, now: Now, wire: u64) {
        if let Some(serving) = self.forwards.serving.remove(&wire) {
            self.node.hub.tracking.remove_follower(&serving.late);
        }
        self.forwards.open.retain(|open| *open != wire);
        if self.forwards.dialled.remove(&wire).is_some_and(|peer| self.worker.links.lose(peer, now.instant)) {
            self.node.hub.tracking.invalidate_after_gap();
        }
    }

    /// Returns the bytes that the links have to send, by wire, and the wires to break.
    pub(in crate::simulation) fn take_link_frames(&mut self) -> (Vec<(u64, Vec<u8>)>, Vec<u64>) {
        let (mut out, mut ended) = (Vec::new(), Vec::new());
        for wire in &self.forwards.open {
            let peer = self.forwards.dialled[wire];
            let queued = self.worker.links.queued(peer).to_vec();
            if !queued.is_empty() {
                self.worker.links.sent(peer, queued.len());
                out.push((*wire, queued));
            }
            if !self.worker.links.wait(peer, Waker::noop()) {
                ended.push(*wire);
            }
        }
        let cx = Context::from_waker(Waker::noop());
        for (wire, serving) in &self.forwards.serving {
            let mut late = Vec::new();
            serving.late.take(&cx, &mut late);
            if !late.is_empty() {
                out.push((*wire, late));
            }
        }
        (out, ended)
    }
}

/// As in `thread/net.rs`.
const WITNESSES: usize = 3;
const WITNESS_DEADLINE_MS: u64 = 500;

#[derive(Debug, Default)]
enum Guarding {
    /// It sends heartbeats.
    #[default]
    Beating,
    /// It has asked other nodes whether they see it as a member.
    Asking { round: u64, until_ms: u64, unanswered: usize, is_member: bool },
    /// It waits until all members have reported which slots they own.
    Fencing { until_ms: u64, attempt: usize },
}

impl SimNode {
    fn tick_guard(&mut self, now: Now, random: &mut fastrand::Rng) {
        match self.guarding {
            Guarding::Beating => {
                if now.ms.is_multiple_of(BEAT_INTERVAL_MS) && !self.node.cluster.guard.beat(clock::boot_ms()) {
                    self.ask(now, random);
                }
            }
            Guarding::Asking { until_ms, is_member, .. } if now.ms >= until_ms => self.end_asking(now, is_member),
            Guarding::Fencing { until_ms, attempt } if now.ms >= until_ms => self.fence(now, attempt + 1),
            Guarding::Asking { .. } | Guarding::Fencing { .. } => {}
        }
    }

    fn ask(&mut self, now: Now, random: &mut fastrand::Rng) {
        let asked = random.choose_multiple(self.others(), WITNESSES);
        if asked.is_empty() {
            return self.open();
        }
        let until_ms = now.ms + WITNESS_DEADLINE_MS;
        // The time identifies the round, because no two rounds begin at the same time.
        let round = now.ms;
        self.guarding = Guarding::Asking { round, until_ms, unanswered: asked.len(), is_member: false };
        self.outbox.extend(asked.into_iter().map(|member| Parcel::AskAlive(member, round)));
    }

    /// Whether this node sees another one as a live member.
    pub(in crate::simulation) fn answer_alive(&self, of: &Identity) -> bool {
        self.view.is_alive(of)
    }

    /// Handles a member's reply to the question of a round.
    pub(in crate::simulation) fn on_alive(&mut self, now: Now, of_round: u64, is_alive: bool) {
        let Guarding::Asking { round, unanswered, is_member, .. } = &mut self.guarding else { return };
        if *round != of_round {
            return;
        }
        if !is_alive {
            // The node comes back by itself, or becomes alone in its own view.
            self.guarding = Guarding::Beating;
            return;
        }
        *is_member = true;
        *unanswered -= 1;
        if *unanswered == 0 {
            self.end_asking(now, true);
        }
    }

    fn end_asking(&mut self, now: Now, is_member: bool) {
        if !is_member {
            self.guarding = Guarding::Beating;
            return;
        }
        self.fence(now, 0);
    }

    fn fence(&mut self, now: Now, attempt: usize) {
        let Some(deadline_ms) = coordination::FENCE_DEADLINES_MS.get(attempt) else { return self.open() };
        self.guarding = Guarding::Fencing { until_ms: now.ms + deadline_ms, attempt };
        self.drive(now, |coordinator, io| coordinator.fence(io));
        self.end_fence();
    }

    /// Opens the guard if all members have reported.
    fn end_fence(&mut self) {
        if matches!(self.guarding, Guarding::Fencing { .. }) && self.coordinator.unfenced() == 0 {
            self.open();
        }
    }

    fn open(&mut self) {
        self.guarding = Guarding::Beating;
        self.node.cluster.guard.open();
    }
}
