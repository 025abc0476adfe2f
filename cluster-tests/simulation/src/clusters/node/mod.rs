//! A simulated node: the parts of a real one, and the loops in which its threads would run them.

mod streams;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
    time::Instant,
};

use rondache_cluster::{
    absence::AddressSurvey,
    coordinator::Coordinator,
    member::{Addrs, MemberInfo, View},
    membership::{GossipSettings, Membership, Output as Gossip, exchange::MemberRecord},
    simulation::{RendezvousPlacer, info, is_trace_enabled},
    table::Row,
};
use rondache_commands::executor::{execute::ThreadResources, harness::run_on};
use rondache_config::{
    cluster::{ClusterSettings, PartitionPolicy},
    parameters,
    settings::Settings,
};
use rondache_node::{Node, session::Session, state::activity::IDLE_ROUND_MS};
use rondache_peers::{
    bus::{control::Control, credentials::ClusterFacts},
    routing::{PeerIndex, guard::HEARTBEAT_INTERVAL_MS},
    saved::{self, ClusterFile, SavedCluster},
    thread::{
        net::{JoinedAs, JoinedCluster},
        seeds::BootstrapDecider,
    },
};
use rondache_protocol::{
    bus::{
        identity::{ClusterId, Identity},
        replicate::SlotPosition,
    },
    resp::value::Value,
    slot::{SLOTS, WholeDatabases},
    time::{AtomicBootTime, ComponentTime, UnixTime},
};
use rondache_runtime::{
    lifecycle::{
        expiring::ExpiryRounds,
        member::coordination::{Coordination, Output, TICK},
        snapshots::files::LastRunFiles,
    },
    remote::{
        owner::LinkServer,
        socket::{self, for_each_complete_frame},
        worker::Worker,
    },
    replication::{Replication, ReplicationReceivers, mover::Mover},
};
use rondache_store::{
    evict::Scope,
    keyspace::CommandContext,
    replicate::Role,
    shield::rules::{self, Rules},
};
use rondache_system::clock;

use self::streams::Streams;
use super::{
    clients::parse_replies,
    world::{BlockedWorkers, EXTRAS, Options},
};

/// The seed of the cluster's key hashes, which its first node would choose at random.
const HASH_SEED: u64 = 7;
/// The number of streams to each peer: one per worker.
const STREAMS_PER_PEER: u16 = 2;
/// The longest simulated duration of a disk job, such as loading or deleting a snapshot.
const DISK_JOB_MS_MAX: u64 = 3_000;
const BUS_PORT: u16 = 16379;
/// How long a node keeps running after it has announced its departure, as in `thread/driver.rs`.
const DEPARTURE_LINGER_MS: u64 = 500;
/// How often a restarted node that is in a cluster asks its seeds again.
const SEED_RECHECK_INTERVAL_MS: u64 = 30_000;
/// The pause between two attempts to join, and to reach a member whose address refuses connections.
const JOIN_PAUSE_MS: u64 = 300;
/// The interval of the sweep for expired keys, as in `lifecycle/expiring.rs`.
const SWEEP_INTERVAL_MS: u64 = 100;

/// A message to another node that does not use a simulated TCP connection (`Wire`).
#[derive(Debug)]
pub(super) enum OutgoingMessage {
    Datagram(SocketAddr, Vec<u8>),
    Control(Identity, Control),
    /// Checks whether that member's address accepts connections.
    Probe(Identity),
    /// A request to join, to any member.
    Join(Box<MemberInfo>),
}

/// The current time on all clocks that a node reads.
#[derive(Clone, Copy)]
pub(super) struct Now {
    /// The time since the start of the simulation.
    pub(super) time: ComponentTime,
    pub(super) instant: Instant,
}

pub(super) struct SimNode {
    pub(super) identity: Identity,
    pub(super) node: Arc<Node>,
    pub(super) replication: Arc<Replication>,
    coordination: Coordination,
    pub(super) membership: Membership,
    pub(super) worker: Worker,
    pub(super) blocked_workers: BlockedWorkers,
    /// When the first worker last ran.
    worker_beat_at: Arc<AtomicBootTime>,
    /// A client that has subscribed to `expired` events, if the scenario has such clients.
    subscriber: Option<Session>,
    sweep: ExpiryRounds,
    sweep_due_at: ComponentTime,
    pub(super) streams: Streams,
    pub(super) forwards: ForwardingLinks,
    pub(super) outbox: Vec<OutgoingMessage>,
    pub(super) view: Arc<View>,
    pub(super) is_joined: bool,
    pub(super) is_leaving: bool,
    /// When its process ends, after it has notified the others that it leaves.
    pub(super) ends_at: Option<ComponentTime>,
    /// Decides when this node stops looking for its cluster, and starts one itself.
    pub(super) founding: BootstrapDecider,
    /// Whether the node has former members.
    pub(super) was_member: bool,
    lacks_memory: bool,
    /// The content of its `.cluster` file.
    pub(super) saved: SavedCluster,
    /// Background jobs, each with the simulated time at which it completes.
    jobs: Vec<(ComponentTime, Box<dyn FnOnce() + Send>)>,
    mover: Mover,
    outlets: ReplicationReceivers,
    /// When the node started. Its regular work is due at fixed times after that.
    born_at: ComponentTime,
    heartbeat_due_at: ComponentTime,
    pub(super) slots: u16,
}

/// The bus address of a host's node.
pub(super) fn bus_addr(host: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1 + host as u8], BUS_PORT))
}

/// The host of an address.
pub(super) fn host_at(addr: &SocketAddr) -> usize {
    match addr {
        SocketAddr::V4(addr) => usize::from(addr.ip().octets()[3]) - 1,
        SocketAddr::V6(_) => unreachable!("simulated hosts have IPv4 addresses"),
    }
}

impl SimNode {
    /// Creates a node that is not in a cluster yet. The thread's clocks and disk must already be those of its host.
    pub(super) fn new(options: &Options, host: usize, now: Now) -> Self {
        let whole_databases = WholeDatabases::from_bits(options.is_whole.into());
        let cluster = ClusterSettings {
            whole_databases,
            has_own_process: options.has_dir,
            configured: if options.may_start_alone { vec!["dir", "expect-nodes"] } else { vec!["dir"] },
            join: vec!["any".to_owned()],
            replicas: options.replicas,
            write_acks: options.write_acks,
            partition_policy: options.policy,
            read_from: options.read_from,
            versions: options.versions,
            ..ClusterSettings::default()
        };

        let fixed = rules::Options { wait_ms: Some(500), lease_ms: Some(3000), ..rules::Options::default() };
        let rule = options.is_shielded.then(|| (Box::default(), fixed));
        let shield = Rules::new(rule, &Rules::default());
        let mut settings = Settings { ttl_jitter_percent: 0, cluster, shield, ..Settings::default() };
        for (name, value) in EXTRAS.into_iter().filter(|_| options.configures_extras) {
            parameters::lookup(name).expect("a setting").set(&mut settings, value).expect("a valid value");
        }
        if options.has_subscribers {
            parameters::lookup("notify-keyspace-events")
                .expect("a setting")
                .set(&mut settings, "Ex")
                .expect("a valid value");
        }

        let path = saved::file_name(BUS_PORT);
        let mut file = ClusterFile { before: SavedCluster::read(&path).expect("a whole file"), path };
        let last_run_files = LastRunFiles::find(&settings, Some(&mut file)).expect("there is no dump.rdb");
        let saved = file.before.unwrap_or_else(|| SavedCluster {
            obstacles: Vec::new(),
            name: String::new(),
            facts: ClusterFacts { id: ClusterId(1), hash_seed: HASH_SEED, whole_databases },
            dir_id: options.has_dir.then(|| fastrand::u64(..)),
            members: Vec::new(),
        });

        let node = Node::new(settings);
        let worker_beat_at = Arc::new(AtomicBootTime::new(clock::boot_time()));
        node.progress.register_worker(Arc::default(), worker_beat_at.clone());
        let identity = node.cluster.identity;
        let (replication, outlets) = Replication::new(node.clone(), STREAMS_PER_PEER);
        if options.has_sessions {
            // A flush would wait for replicas of the slots that are not simulated.
            (options.slots..SLOTS).for_each(|slot| {
                node.store.with_slot_control(slot, |control| _ = control.follow_new_owner(1, false, UnixTime::ZERO))
            });
        }

        let addr = |port| SocketAddr::new(bus_addr(host).ip(), port);
        let me = MemberInfo {
            identity,
            version: 0,
            name: format!("host-{host}"),
            is_name_configured: false,
            addrs: Addrs {
                client: addr(6379),
                redirect: addr(7379),
                replica: addr(9379),
                bus: bus_addr(host),
                admin: addr(8379),
                tls: None,
            },
            dir_id: saved.dir_id,
            zone: String::new(),
            protocol: options.versions,
            ..info(0, 0)
        };

        let tuning = GossipSettings { forget_after: options.forget_after, ..GossipSettings::default() };
        Self {
            identity,
            coordination: Coordination::new(
                replication.clone(),
                (options.slots, Box::new(RendezvousPlacer)),
                last_run_files,
                &me,
                None,
            ),
            membership: Membership::new(me, tuning, fastrand::u64(..), now.time),
            worker: Worker::without_sockets(&node),
            blocked_workers: BlockedWorkers::None,
            worker_beat_at,
            subscriber: None,
            sweep: ExpiryRounds::new(&node),
            sweep_due_at: now.time,
            streams: Streams::default(),
            forwards: ForwardingLinks::default(),
            outbox: Vec::new(),
            view: Arc::default(),
            is_joined: false,
            is_leaving: false,
            ends_at: None,
            founding: BootstrapDecider::new(!saved.members.is_empty(), Some(1)),
            was_member: !saved.members.is_empty(),
            lacks_memory: options.lacks_memory,
            saved,
            jobs: Vec::new(),
            mover: Mover::new(replication.clone(), clock::unix_time()),
            outlets,
            born_at: now.time,
            heartbeat_due_at: now.time,
            slots: options.slots,
            replication,
            node,
        }
    }

    pub(super) fn coordinator(&self) -> &Coordinator {
        self.coordination.coordinator()
    }

    /// Makes the node a member of the cluster with `members`. `role` says whether it has started or joined the cluster.
    pub(super) fn enter_cluster(&mut self, now: Now, members: Vec<MemberRecord>, role: JoinedAs) {
        if self.is_joined && !self.was_member {
            return;
        }
        self.membership.on_seed_member_list(now.time, members);
        if !std::mem::replace(&mut self.is_joined, true) {
            self.coordination.enter_cluster(JoinedCluster { facts: self.saved.facts, role }, self.membership.view());
        }
        self.apply_gossip_outputs();
    }

    pub(super) fn on_address_survey(&mut self, survey: AddressSurvey) {
        if self.is_coordinating() {
            self.coordination.on_address_survey(survey);
        }
    }

    pub(super) fn on_joiner(&mut self, now: Now, info: MemberInfo) -> Option<Vec<MemberRecord>> {
        let needs_quorum = self.node.settings.load().cluster.partition_policy == PartitionPolicy::Majority;
        if needs_quorum && self.membership.view().could_make_second_quorum(&info) {
            return None;
        }

        let is_admitted = self.membership.on_joiner(now.time, info);
        self.apply_gossip_outputs();
        is_admitted.then(|| self.membership.member_records())
    }

    pub(super) fn on_datagram(&mut self, now: Now, payload: &[u8]) {
        if self.is_joined {
            // Ignore errors: the node may get its own datagram, sent to a dead member that had the same address.
            let _ = self.membership.on_gossip_payload(now.time, payload);
            self.apply_gossip_outputs();
        }
    }

    pub(super) fn on_probe_refused(&mut self, now: Now, of: Identity) {
        self.membership.on_connection_refused(now.time, of);
        self.apply_gossip_outputs();
    }

    pub(super) fn on_control(&mut self, now: Now, from: Identity, message: Control) {
        assert!(
            message.is_supported_by_version(self.membership.me().protocol.1),
            "{message:?} has reached an older binary"
        );
        match message {
            Control::Members(exchange) => {
                self.membership.on_exchange(now.time, from, exchange);
                self.apply_gossip_outputs();
            }
            message if self.is_coordinating() => self.coordination.on_control_message(from, message),
            _ => {}
        }
    }

    /// Whether the node has joined, and has not departed.
    pub(super) fn is_coordinating(&self) -> bool {
        self.is_joined && self.ends_at.is_none()
    }

    /// The node gets SIGTERM.
    pub(super) fn leave(&mut self) {
        self.is_leaving = true;
        self.node.stop();
    }

    /// Takes the messages that the membership wants to send, and applies a new view if there is one.
    fn apply_gossip_outputs(&mut self) {
        self.outbox.extend(self.membership.take_outputs().into_iter().map(|output| match output {
            Gossip::Datagram { to, payload } => OutgoingMessage::Datagram(to, payload),
            Gossip::Control { to, message } => OutgoingMessage::Control(to, Control::Members(message)),
            Gossip::Probe(of) => OutgoingMessage::Probe(of),
        }));

        let view = self.membership.view();
        if self.is_coordinating() && !Arc::ptr_eq(&view, &self.view) {
            self.view = view.clone();
            self.coordination.view_changed(view);
            if self.saved.dir_id.is_some() {
                self.saved.update_members(&self.view, self.membership.me(), clock::unix_time());
                // Ignore errors: the simulated disk may be full.
                let _ = self.saved.write(&saved::file_name(BUS_PORT));
            }
        }
    }

    /// The live members without this node.
    pub(super) fn other_live_members(&self) -> Vec<Identity> {
        let me = self.identity;
        self.view.live().map(|member| member.info.identity).filter(|identity| *identity != me).collect()
    }

    /// Sends a heartbeat if one is due, as `run_freeze_guard_heartbeat` does.
    pub(super) fn beat(&mut self, now: Now) {
        if now.time >= self.heartbeat_due_at {
            self.heartbeat_due_at = now.time + HEARTBEAT_INTERVAL_MS;
            if self.blocked_workers == BlockedWorkers::None {
                self.worker_beat_at.store(clock::boot_time(), Relaxed);
            }
            self.node.progress.record_pace(clock::boot_time());
            if !self.node.is_withdrawn() {
                self.node.record_freeze_guard_heartbeat();
            }
        }
    }

    pub(super) fn subscribe_to_expired_keys(&mut self) {
        let addr = self.membership.me().addrs.bus;
        let mut session = Session::logged_in(self.node.clients.register(addr, addr, -1, clock::unix_time()));
        self.run_in_session(&mut session, "PSUBSCRIBE __keyevent@*__:expired");
        self.subscriber = Some(session);
    }

    /// The keys of the events that the subscriber has got since the last call.
    pub(super) fn take_expired_keys(&self) -> Vec<String> {
        let mut mail = Vec::new();
        assert!(self.subscriber.as_ref().and_then(|session| session.client.mailbox.take(&mut mail)).is_none());

        let key_of = |event: Value| match event {
            Value::Array(parts) => parts[3].to_text(),
            other => panic!("{other:?} is no event"),
        };
        parse_replies(&mail).into_iter().map(key_of).collect()
    }

    /// Removes expired keys. A round visits all 1024 shards, so only scenarios with subscribers pay for it.
    pub(super) fn sweep_if_due(&mut self, now: Now) {
        if self.subscriber.is_some() && now.time >= self.sweep_due_at {
            self.sweep_due_at = now.time + SWEEP_INTERVAL_MS;
            self.sweep.run_without_pauses(&self.node);
        }
    }

    /// Runs the node's periodic work that is due at `now`, such as gossip, join attempts and coordinator ticks.
    pub(super) fn tick(&mut self, now: Now, random: &mut fastrand::Rng) {
        let age_ms = now.time - self.born_at;
        self.beat(now);
        if now.time >= self.membership.next_due() {
            self.membership.tick(now.time);
            self.apply_gossip_outputs();
        }

        if self.node.shutdown.is_cancelled() || self.is_leaving && !self.is_joined {
            self.ends_at = Some(now.time);
        }
        let pause_ms = if self.is_joined { SEED_RECHECK_INTERVAL_MS } else { JOIN_PAUSE_MS };
        if age_ms.is_multiple_of(pause_ms) && (self.was_member || !self.is_joined) {
            self.outbox.push(OutgoingMessage::Join(Box::new(self.membership.me().clone())));
        }

        let is_round = age_ms.is_multiple_of(IDLE_ROUND_MS);
        if is_round {
            self.node.activity.begin_round();
            (0..self.slots)
                .for_each(|slot| rondache_store::replicate::testing::trim_change_list(&self.node.store, slot));
        }
        let has_ticks = is_round || !self.node.activity.is_idle();
        if !self.is_coordinating() {
            return;
        }

        if has_ticks && age_ms.is_multiple_of(TICK.as_millis() as u64) {
            self.coordination.tick();
        }
        self.coordination.send_catalog(self.node.cluster.catalog.take_outgoing());
        self.jobs.extract_if(.., |(done_at, _)| now.time >= *done_at).for_each(|(_, job)| job());

        if age_ms.is_multiple_of(JOIN_PAUSE_MS) {
            // Probe all members regularly. Real nodes detect a dead process when their control links try to reconnect.
            self.outbox.extend(self.other_live_members().into_iter().map(OutgoingMessage::Probe));
            // Turn eviction on again if the scenario needs it: without `maxmemory`, each change of the settings turns
            // it off.
            self.node.store.set_evicting(self.lacks_memory, Scope::All);
        }

        if has_ticks {
            self.mover.maintain(self.slots, clock::boot_time(), clock::unix_time());
        }
        for _ in 0..random.u8(..4) {
            self.mover.step(0, clock::unix_time());
        }
        self.process_events_and_outputs(now);
    }

    /// Passes the storage's events to the coordinator, and carries out its outputs.
    pub(super) fn process_events_and_outputs(&mut self, now: Now) {
        while let (true, Ok(event)) = (self.is_coordinating(), self.outlets.events.try_recv()) {
            if is_trace_enabled() {
                eprintln!("{} {:?} {event:?}", now.time, self.identity);
            }
            self.coordination.on_storage_event(event);
        }

        for output in self.coordination.finish_input_batch() {
            match output {
                Output::Send(_, message)
                    if !message.is_supported_by_version(self.node.settings.load().cluster.version) => {}
                Output::Send(to, message) => {
                    self.outbox.extend(to.into_iter().map(|to| OutgoingMessage::Control(to, message.clone())))
                }
                Output::Change(change) => self.membership.update_own_info(now.time, change),
                Output::Forget(member) => _ = self.membership.forget(now.time, member),
                Output::Job(job) => self.jobs.push((now.time + fastrand::u64(..DISK_JOB_MS_MAX), job)),
                Output::Depart => {
                    self.membership.depart(now.time);
                    self.ends_at = Some(now.time + DEPARTURE_LINGER_MS);
                }
            }
        }

        self.apply_gossip_outputs();
    }

    /// The work that the node has not finished.
    pub(super) fn work_left(&self) -> impl std::fmt::Debug + use<> {
        let lags: Vec<_> = self
            .replication
            .streams()
            .iter()
            .map(|stream| (stream.to, stream.stream, stream.lag(UnixTime::ZERO).records))
            .collect();
        (self.coordinator().progress(), self.replication.queued_slot_copy_count(), lags)
    }

    /// The node's role in a slot, its position, and the slot's row in its table.
    pub(super) fn slot_state(&self, slot: u16) -> (Role, SlotPosition, Option<Row>) {
        let (role, at) = self.node.store.with_slot_control(slot, |control| (control.role(), control.position()));
        (role, at, self.coordinator().table().row(slot))
    }

    /// Runs a command on this node's own data, with the clock at 0 so that no key has expired.
    pub(super) fn run_in_session(&self, session: &mut Session, line: &str) -> Value {
        self.run_at(UnixTime::ZERO, session, line)
    }

    /// Runs a command on a database of this node, at the current simulated time.
    pub(super) fn run_now(&self, db: usize, line: &str) -> Value {
        let mut session = self.session();
        self.run_in_session(&mut session, &format!("SELECT {db}"));
        self.run_at(clock::unix_time(), &mut session, line)
    }

    fn session(&self) -> Session {
        let addr = self.membership.me().addrs.bus;
        Session::logged_in(self.node.clients.create_unregistered(addr, addr, UnixTime::ZERO))
    }

    fn run_at(&self, unix_time: UnixTime, session: &mut Session, line: &str) -> Value {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply =
            run_on(&self.node, session, &mut ThreadResources::new(0), &words, CommandContext::background_at(unix_time));
        parse_replies(&reply).remove(0)
    }

    /// Runs a command in a new session on this node's own data, with the clock at 0 so that no key has expired.
    pub(super) fn run_in_new_session(&self, line: &str) -> Value {
        self.run_in_session(&mut self.session(), line)
    }

    /// Whether the node executes the slot's commands at this moment.
    pub(super) fn serves_slot(&self, slot: u16) -> bool {
        self.is_joined
            && self.node.cluster.routing.is_mine(slot)
            && self.node.cluster.guard.may_run_requests(clock::boot_time())
    }
}

#[derive(Default)]
pub(in crate::clusters) struct ForwardingLinks {
    /// The peers that this node sends remote requests to, by the id of the simulated connection (wire).
    dialled: BTreeMap<u64, PeerIndex>,
    /// The connections in `dialled` that the peer has accepted.
    open: Vec<u64>,
    /// The state for serving other nodes' requests, by the id of their simulated connection.
    serving: BTreeMap<u64, LinkServer>,
}

impl SimNode {
    /// Returns the peers that a link must connect to now.
    pub(in crate::clusters) fn links_to_dial(&mut self, now: Now) -> Vec<(PeerIndex, Identity)> {
        let routing = &self.node.cluster.routing;
        self.worker.links.tick(routing, now.instant);
        self.node.stats.count_outside_batch(|stats| self.worker.links.flush_merged_read_stats(&self.node.store, stats));
        // Subscribe to the peers' invalidations, as `remote/broadcast.rs` does.
        for (index, _) in (0..).zip(routing.peers().iter()).filter(|(_, peer)| !peer.is_dead) {
            self.worker
                .links
                .set_invalidation_subscription(PeerIndex(index), self.node.hub.tracking.client_count() > 0);
        }
        let started = self.worker.links.take_peers_needing_task().into_iter();
        started.filter_map(|peer| routing.peer(peer).map(|known| (peer, known.identity))).collect()
    }

    pub(in crate::clusters) fn register_dialled_link(&mut self, peer: PeerIndex, wire: u64) {
        self.forwards.dialled.insert(wire, peer);
    }

    pub(in crate::clusters) fn on_link_open(&mut self, wire: u64) {
        if self.forwards.dialled.contains_key(&wire) {
            self.forwards.open.push(wire);
        }
    }

    /// Accepts a simulated connection (`wire`) over which another node will send requests.
    pub(in crate::clusters) fn accept_link(&mut self, host: usize, wire: u64) {
        let client = self.node.clients.create_unregistered(bus_addr(host), bus_addr(host), UnixTime::ZERO);
        self.forwards.serving.insert(wire, LinkServer::new(&self.node, client));
    }

    /// Handles bytes that have arrived on the simulated connection `wire`, and returns the bytes to send back. `None`:
    /// that connection does not carry remote requests.
    pub(in crate::clusters) fn on_link_bytes(&mut self, now: Now, wire: u64, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        if let Some(serving) = self.forwards.serving.get_mut(&wire) {
            let worker = &mut self.worker;
            for_each_complete_frame(bytes, |frame| serving.handle_frame(worker, frame, &mut out))
                .expect("members make sense");
            return Some(out);
        }

        let peer = *self.forwards.dialled.get(&wire)?;
        let node = &self.node;
        let links = &mut self.worker.links;
        for_each_complete_frame(bytes, |frame| socket::handle_owner_frame(node, links, peer, frame, now.instant))
            .expect("members make sense");
        Some(out)
    }

    /// Call it when the node has handled all bytes that have arrived.
    pub(in crate::clusters) fn note_links_drained(&mut self) {
        self.forwards.serving.values_mut().for_each(LinkServer::note_drained);
    }

    pub(in crate::clusters) fn on_link_broken(&mut self, now: Now, wire: u64) {
        if let Some(serving) = self.forwards.serving.remove(&wire) {
            self.node.hub.tracking.remove_subscribed_node(&serving.late);
        }
        self.forwards.open.retain(|open| *open != wire);
        if self.forwards.dialled.remove(&wire).is_some_and(|peer| self.worker.links.on_link_lost(peer, now.instant)) {
            self.node.hub.tracking.invalidate_after_missed_changes();
        }
    }

    /// Returns the queued remote requests and replies by connection id, and the ids of connections to dead peers.
    pub(in crate::clusters) fn take_link_frames(&mut self) -> (Vec<(u64, Vec<u8>)>, Vec<u64>) {
        let mut out = Vec::new();
        let mut ended = Vec::new();
        for wire in &self.forwards.open {
            let peer = self.forwards.dialled[wire];
            let queued = self.worker.links.queued(peer).to_vec();
            if !queued.is_empty() {
                self.worker.links.consume_sent_bytes(peer, queued.len());
                out.push((*wire, queued));
            }
            if !self.worker.links.register_link_waker(peer, Waker::noop()) {
                ended.push(*wire);
            }
        }

        let cx = Context::from_waker(Waker::noop());
        for (wire, serving) in &self.forwards.serving {
            let mut late = Vec::new();
            serving.late.drain_and_register_waker(&cx, &mut late);
            if !late.is_empty() {
                out.push((*wire, late));
            }
        }
        (out, ended)
    }
}
