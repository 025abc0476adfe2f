//! The hosts of a simulated cluster, and the order of events.

mod acts;
mod carrying;
mod catalog;
mod faults;
mod ledger;
mod renewals;
mod upgrade;
mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    ops::Range,
    time::Duration,
};

use rondache_cluster::{
    member::MemberInfo,
    membership::{GossipSettings, exchange::MemberRecord},
    simulation::{Network, is_trace_enabled},
};
use rondache_config::cluster::{PartitionPolicy, ReadFrom};
use rondache_peers::bus::control::Control;
use rondache_protocol::{
    bus::{codec, identity::Identity},
    time::{BootTime, ComponentTime, UnixTime},
};
use rondache_system::{
    clock::simulated::{self, Times},
    disk::simulated::{MemoryDisk, mount},
};
use tokio::runtime::Runtime;
use xxhash_rust::xxh3::Xxh3;

use self::{catalog::ChangeLog, ledger::CanaryKeys, verdict::InvariantState};
pub(super) use self::{
    catalog::EXTRAS,
    faults::{Faults, Guarantee},
};
use super::{
    clients::{Application, Client, History, Role, look_aside::LookAside, sessions::Sessions},
    lossy::LossyHost,
    node::{Now, SimNode},
    wires::{WireEvent, Wires},
};
use rondache_runtime::lifecycle::snapshots::saving;

pub(super) const STEP_MS: u64 = 10;
/// The cluster counts as settled once `unsettled_reason` has found nothing for this long. By then, gossip suspects no
/// node any more.
const STABLE_UNTIL_SETTLED_MS: u64 = 1_500;
/// The time for checking a history doubles with each write that is open at once.
const ABANDONED_CALLS_MAX: usize = 6;
/// The Unix time at which a simulation begins.
const UNIX_TIME_AT_START: UnixTime = UnixTime::from_ms(1_700_000_000_000);
/// The machines' uptime when a simulation begins.
const BOOT_TIME_AT_START: BootTime = BootTime::from_ms(5_000_000);

/// The commands that clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// One command on one key at a time.
    One,
    /// Also commands and transactions on several keys, and pipelines.
    Several,
}

/// The workers of a node that a command has blocked. Worker `n` serves the replication streams with the number `n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockedWorkers {
    None,
    /// Another worker goes on serving the clients and the remote requests.
    First,
    All,
}

impl BlockedWorkers {
    pub(super) fn contains(self, worker: u16) -> bool {
        self == Self::All || self == Self::First && worker == 0
    }
}

/// The options of a simulated cluster.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) slots: u16,
    pub(super) replicas: usize,
    pub(super) write_acks: usize,
    pub(super) clients: usize,
    /// After this time without a reply, a plain client gives up and turns to another node. `None`: it waits.
    pub(super) client_timeout_ms: Option<u64>,
    /// Whether the nodes sweep expired keys, and clients subscribe to the events of that.
    pub(super) has_subscribers: bool,
    /// The largest difference of a host's clock from the right time.
    pub(super) skew_ms_max: i64,
    pub(super) policy: PartitionPolicy,
    pub(super) asks: Workload,
    pub(super) read_from: ReadFrom,
    /// Whether a shield rule protects all keys, and the clients run the cache-aside workload of [`LookAside`].
    pub(super) is_shielded: bool,
    /// Whether the clients run the workload of [`Sessions`].
    pub(super) has_sessions: bool,
    /// Whether the nodes keep files.
    pub(super) has_dir: bool,
    /// Whether the nodes have `expect-nodes 1`.
    pub(super) may_start_alone: bool,
    /// Whether replicas are short of memory from time to time, and ask their owners to evict.
    pub(super) lacks_memory: bool,
    /// Whether the clients' database is whole. All keys are in slot 0 then.
    pub(super) is_whole: bool,
    /// Whether the configuration of newly started nodes has the [`EXTRAS`].
    pub(super) configures_extras: bool,
    pub(super) forget_after: Duration,
    /// The lowest and the highest cluster version that newly started nodes support.
    pub(super) versions: (u16, u16),
}

impl Options {
    /// Whether the clients run the usual workload, which [`History`] checks.
    fn has_usual_clients(&self) -> bool {
        !self.is_shielded && !self.has_sessions
    }

    /// The slot that actually holds the keys whose hash tag maps to the slot `tagged`.
    pub(super) fn actual_slot_of_tag(&self, tagged: u16) -> u16 {
        if self.is_whole { 0 } else { tagged }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            slots: 24,
            replicas: 1,
            write_acks: 1,
            clients: 6,
            client_timeout_ms: None,
            has_subscribers: false,
            skew_ms_max: 0,
            policy: PartitionPolicy::Available,
            asks: Workload::One,
            read_from: ReadFrom::Owner,
            is_shielded: false,
            has_sessions: false,
            has_dir: false,
            may_start_alone: false,
            lacks_memory: false,
            is_whole: false,
            configures_extras: false,
            forget_after: GossipSettings::default().forget_after,
            versions: rondache_protocol::bus::hello::VERSIONS,
        }
    }
}

/// An event that a scenario must reach. Otherwise the scenario would test nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CoveragePoint {
    /// A round was checked against this promise.
    Checked(Guarantee),
    Failover,
    EmptyBeginning,
    /// Two nodes executed one slot at the same time.
    TwoOwners,
    /// After a partition, the winning owner deleted keys that the loser had replaced.
    Outdated,
    /// The nodes on one side of a cut forgot the others.
    Forgotten,
    Eviction,
    /// A client gave up a request that its node had not read.
    GivenUp,
    /// A subscriber got an `expired` event.
    ExpiredEvent,
    /// A node loaded keys from a snapshot.
    Restored,
    /// A read shared the reply of an identical read.
    MergedRead,
    /// The cluster version rose after an upgrade.
    VersionRaised,
}

/// A machine with an address, clocks, and at most one node.
#[derive(Default)]
pub(super) struct Host {
    pub(super) node: Option<Box<SimNode>>,
    /// Set while the host is slow: for how long it stops each time, and for how long it runs in between.
    stop_and_run_ms: Option<(u64, u64)>,
    /// Whether the machine has vanished for good.
    is_retired: bool,
    pub(super) frozen_until: ComponentTime,
    /// Events for the node that it has not handled yet.
    inbox: Vec<NodeInput>,
    /// The history of the host's clock skew, oldest first: from when on, and by how much its Unix clock is ahead.
    skews_ms: Vec<(ComponentTime, i64)>,
    pub(super) disk: MemoryDisk,
}

/// An event for a node.
#[derive(Clone, Debug)]
pub(super) enum NodeInput {
    Datagram(Vec<u8>),
    Control(Identity, Control),
    /// Another node asks to join.
    Join(Box<MemberInfo>),
    Welcome(Vec<MemberRecord>),
    /// The address of that member refuses connections.
    Absent(Identity),
    Wire(u64, WireEvent),
}

#[derive(Clone, Debug)]
struct Event {
    host: usize,
    /// The node that the event is for. `None`: any node on the host.
    node_identity: Option<Identity>,
    what: NodeInput,
}

/// A simulated cluster.
pub(super) struct World {
    pub(super) random: fastrand::Rng,
    /// Whether only one fault happens at a time. Then no data may be lost, and no client may see an error.
    pub(super) is_strict: bool,
    /// The faults of the current round.
    faults: Faults,
    operator: ChangeLog,
    ledger: CanaryKeys,
    /// A host that gets no messages of coordinators, although gossip reaches it.
    host_without_coordinator_messages: Option<usize>,
    /// A host whose coordinator's messages do not get through, as the rows of 16,384 slots on a thin link.
    pub(super) host_with_stuck_rows: Option<usize>,
    /// The events, such as a failover, that have occurred at least once in this run.
    pub(super) reached: BTreeSet<CoveragePoint>,
    pub(super) history: History,
    pub(super) look_aside: LookAside,
    pub(super) sessions: Sessions,
    pub(super) network: Network,
    lossy: Option<LossyHost>,
    pub(super) hosts: Vec<Host>,
    pub(super) options: Options,
    pub(super) now: ComponentTime,
    seed: u64,
    runtime: Runtime,
    queue: BTreeMap<(ComponentTime, u64), Event>,
    sent: u64,
    wires: Wires,
    /// The host of each node that runs or has run.
    host_by_node: BTreeMap<Identity, usize>,
    clients: Vec<Client>,
    are_clients_on: bool,
    /// Hosts to which no client connects.
    pub(super) hosts_without_clients: BTreeSet<usize>,
    checks: InvariantState,
    trace: Xxh3,
}

impl World {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        // Code that uses the thread's own random generator must also repeat with the same seed.
        fastrand::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        Self {
            random: fastrand::Rng::with_seed(seed),
            is_strict: false,
            faults: Faults::default(),
            operator: ChangeLog::default(),
            ledger: CanaryKeys::default(),
            host_without_coordinator_messages: None,
            host_with_stuck_rows: None,
            reached: BTreeSet::new(),
            history: History::default(),
            look_aside: LookAside::default(),
            sessions: Sessions::default(),
            network: Network::default(),
            lossy: None,
            hosts: Vec::new(),
            options,
            now: ComponentTime::from_ms(1_000),
            seed,
            runtime: runtime.expect("a runtime"),
            queue: BTreeMap::new(),
            sent: 0,
            wires: Wires::default(),
            host_by_node: BTreeMap::new(),
            clients: Vec::new(),
            are_clients_on: true,
            hosts_without_clients: BTreeSet::new(),
            checks: InvariantState::default(),
            trace: Xxh3::new(),
        }
    }

    /// Starts a cluster and its clients.
    pub(super) fn start(&mut self, nodes: usize) {
        (0..nodes).for_each(|_| self.add_host());
        self.faults = Faults::with_node_count(nodes);
        let now = self.now();
        let special = [Role::Consumer, Role::Consumer, Role::Caching];
        let roles = (0..self.options.clients)
            .map(Role::Plain)
            .chain(special.into_iter().filter(|_| self.options.has_usual_clients()));
        self.clients = roles.map(|role| Client::new(role, now)).collect();
    }

    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now + ms;
        while self.now < until {
            self.step();
        }
    }

    pub(super) fn run_for_random(&mut self, ms: Range<u64>) {
        let ms = self.random.u64(ms);
        self.run(ms);
    }

    /// As [`Self::run_while`], for a condition that is too slow to check at each step.
    fn run_in_rounds_while(&mut self, max_ms: u64, holds: impl Fn(&Self) -> bool) {
        let until = self.now + max_ms;
        while holds(self) && self.now < until {
            self.run(250);
        }
    }

    /// Runs while a condition holds, for `max_ms` at most.
    pub(super) fn run_while(&mut self, max_ms: u64, holds: impl Fn(&Self) -> bool) {
        let until = self.now + max_ms;
        while holds(self) && self.now < until {
            self.step();
        }
    }

    /// Runs until the cluster has settled. Fails if that takes longer than `max_ms`.
    pub(super) fn settle(&mut self, max_ms: u64) {
        let until = self.now + max_ms;
        let mut since = None;
        loop {
            self.run(250);
            match self.unsettled_reason() {
                None if self.now - *since.get_or_insert(self.now) >= STABLE_UNTIL_SETTLED_MS => {
                    return self.add_to_trace(&"settled");
                }
                None => {}
                Some(why) if self.now >= until => self.fail(&format!("{why}; {:?}", self.work_left())),
                Some(_) => since = None,
            }
        }
    }

    /// The work that each node has not finished.
    fn work_left(&self) -> Vec<impl Debug> {
        let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.map(|node| (node.identity, node.work_left())).collect()
    }

    /// Starts the clients again, or stops them after their present commands.
    pub(super) fn set_clients_running(&mut self, make_progress: bool) {
        self.are_clients_on = make_progress;
        let is_waiting = |world: &Self| !make_progress && world.clients.iter().any(|client| !client.is_idle());
        self.run_while(20_000, is_waiting);
        if is_waiting(self) {
            self.fail("a client's command has no end");
        }
    }

    /// In every other run, moves the stopped clients to random nodes. In the rest they all stay at the node that was
    /// ready first, where more of their requests share a link.
    pub(super) fn place_clients(&mut self) {
        if self.seed.is_multiple_of(2) {
            return;
        }

        let now = self.now();
        for client in &mut self.clients {
            client.disconnect(&mut self.history, now);
        }
        self.reconnect_idle_clients();
    }

    pub(super) fn host_of_client(&self, client: usize) -> Option<usize> {
        self.clients[client].host()
    }

    pub(super) fn trace_digest(&self) -> u64 {
        self.trace.digest()
    }

    pub(super) fn fail(&self, why: &str) -> ! {
        panic!("seed {} at {} ms: {why}", self.seed, self.now)
    }

    pub(super) fn add_to_trace(&mut self, what: &impl Debug) {
        let text = format!("{} {what:?}", self.now);
        if is_trace_enabled() {
            eprintln!("{text}");
        }
        self.trace.update(text.as_bytes());
    }

    pub(super) fn now(&self) -> Now {
        Now { time: self.now, instant: simulated::instant_at(BOOT_TIME_AT_START + self.now.as_ms()) }
    }

    pub(super) fn is_running(&self, host: usize) -> bool {
        let Host { node, frozen_until, .. } = &self.hosts[host];
        self.now >= *frozen_until && node.as_ref().is_some_and(|node| !node.node.is_withdrawn())
    }

    fn reads_requests(&self, host: usize) -> bool {
        self.is_running(host)
            && self.hosts[host].node.as_ref().is_some_and(|node| node.blocked_workers != BlockedWorkers::All)
    }

    /// Sets this thread's clocks and disk to those of a host.
    pub(super) fn switch_to_host(&self, host: usize) {
        let skew_ms = self.hosts[host].skews_ms.last().map_or(0, |(_, skew_ms)| *skew_ms);
        let unix_time = (UNIX_TIME_AT_START + self.now.as_ms()).saturating_add_signed(skew_ms);
        mount(Some(self.hosts[host].disk.clone()));
        simulated::set(Some(Times { unix_time, boot_time: BOOT_TIME_AT_START + self.now.as_ms() }));
    }

    fn step(&mut self) {
        self.now += STEP_MS;
        simulated::set(Some(Times {
            unix_time: UNIX_TIME_AT_START + self.now.as_ms(),
            boot_time: BOOT_TIME_AT_START + self.now.as_ms(),
        }));
        simulated::wake_sleepers();
        self.runtime.block_on(tokio::task::yield_now());

        let handle = self.runtime.handle().clone();
        let _in_runtime = handle.enter();
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let event = entry.remove();
            self.deliver_to_inbox(event);
        }

        for host in 0..self.hosts.len() {
            if let Some((stop_ms, run_ms)) = self.hosts[host].stop_and_run_ms
                && self.now >= self.hosts[host].frozen_until + run_ms
            {
                self.freeze(host, stop_ms);
            }
            if self.is_running(host) {
                self.step_node(host);
            } else if self.now >= self.hosts[host].frozen_until {
                // A withdrawn node is like a frozen one, but measures its pace.
                let now = self.now();
                self.hosts[host].node.iter_mut().for_each(|node| node.beat(now));
            }
        }

        self.resume_or_break_stalled_wires();
        self.run_impatient_clients();
        self.reconnect_idle_clients();
        self.renew_keys_and_check_events();
        if self.are_clients_on
            && self.options.has_usual_clients()
            && self.random.u64(..catalog::MEAN_CHANGE_INTERVAL_MS / STEP_MS) == 0
        {
            self.change_catalog();
        }

        self.probe_and_outdate_canary_keys();
        self.check_step_invariants();
    }

    fn deliver_to_inbox(&mut self, event: Event) {
        let Event { host, node_identity, what } = event;
        let is_there = self.hosts[host]
            .node
            .as_ref()
            .is_some_and(|node| node_identity.is_none_or(|node_identity| node.identity == node_identity));
        match what {
            _ if is_there => self.hosts[host].inbox.push(what),
            NodeInput::Wire(wire, WireEvent::Accept(..)) => self.break_wire(wire),
            _ => {}
        }
    }

    /// Lets a node do the work that is due now.
    fn step_node(&mut self, host: usize) {
        let Some(mut node) = self.hosts[host].node.take() else { return };
        self.switch_to_host(host);
        let now = self.now();
        node.sweep_if_due(now);

        // On a real node, clients and background work may run in either order.
        let clients_first = self.random.bool();
        if clients_first {
            self.run_clients_of(host, &mut node);
        }

        for what in std::mem::take(&mut self.hosts[host].inbox) {
            if self.awaits_worker(&node, &what) {
                self.hosts[host].inbox.push(what);
                continue;
            }
            self.trace_node_input(host, &what);
            self.handle(host, &mut node, what);
            node.process_events_and_outputs(now);
        }
        node.tick(now, &mut self.random);
        if !clients_first {
            self.run_clients_of(host, &mut node);
        }

        if node.blocked_workers != BlockedWorkers::All {
            node.note_links_drained();
            self.dial(host, &mut node);
            self.send_frames(host, &mut node);
        }
        node.process_events_and_outputs(now);
        self.flush_outbox(host, &mut node);

        let has_ended = node.ends_at.is_some_and(|ends_at| now.time >= ends_at);
        let saved = (has_ended && self.options.has_dir).then(|| saving::save_at_shutdown(&node.node));
        self.hosts[host].node = Some(node);
        if has_ended {
            self.add_to_trace(&("has left", host, saved));
            self.end_node_process(host);
        }
    }

    fn run_clients_of(&mut self, host: usize, node: &mut SimNode) {
        if !node.is_joined || !node.node.cluster.routing.is_clustered() || node.blocked_workers == BlockedWorkers::All {
            return;
        }

        let now = self.now();
        let application: &mut dyn Application = if self.options.is_shielded {
            &mut self.look_aside
        } else if self.options.has_sessions {
            &mut self.sessions
        } else {
            &mut self.history
        };
        for client in self.clients.iter_mut().filter(|client| client.host() == Some(host)) {
            if self.are_clients_on || !client.is_idle() {
                client.make_progress(node, application, now, &mut self.random, &self.options);
            }
        }

        let own = self.clients.iter_mut().filter(|client| client.host() == Some(host));
        own.for_each(|client| client.process_invalidations(&mut self.history));
        for timed in std::mem::take(&mut self.history.timed) {
            self.note_deadline(timed);
        }
    }

    /// Lets plain clients send to nodes that read nothing, and give up after their timeout.
    fn run_impatient_clients(&mut self) {
        let Some(timeout_ms) = self.options.client_timeout_ms else { return };
        let now = self.now();
        self.clients.retain(|client| !client.is_gone());

        for at in 0..self.clients.len() {
            let Some(host) = self.clients[at].host().filter(|_| self.are_clients_on && self.clients[at].may_give_up())
            else {
                continue;
            };
            let is_unread = !self.reads_requests(host);
            if is_unread && let Some(node) = &self.hosts[host].node {
                self.clients[at].send_unread(node, &mut self.history, now, &mut self.random, &self.options);
            }
            let abandoned = self.clients.iter().filter(|client| client.has_given_up).count();
            if self.clients[at].waited_ms(now) < timeout_ms || abandoned >= ABANDONED_CALLS_MAX {
                continue;
            }

            let others = Vec::from_iter(self.active_hosts().into_iter().filter(|other| *other != host));
            let Some(other) = self.random.choice(others) else { continue };
            self.switch_to_host(other);
            let node = self.hosts[other].node.as_deref().expect("an active host");
            // Only a freeze gives a write without a reply a deadline, so other such writes would pile up.
            let closes = !self.is_running(host) && self.random.bool();
            let successor = self.clients[at].give_up(closes, (other, node), &mut self.history, now);
            self.clients.push(successor);
            self.reached.extend(is_unread.then_some(CoveragePoint::GivenUp));
        }
    }

    /// Connects idle clients that have no node, or whose node is leaving, to other nodes.
    fn reconnect_idle_clients(&mut self) {
        let is_good = |host: &usize| {
            let node = self.hosts[*host].node.as_deref().filter(|_| !self.hosts_without_clients.contains(host));
            node.is_some_and(|node| node.is_joined && !node.is_leaving && node.node.cluster.routing.is_clustered())
        };
        let good: Vec<usize> = (0..self.hosts.len()).filter(is_good).collect();

        for at in 0..self.clients.len() {
            let client = &self.clients[at];
            if !client.is_idle() || client.host().is_some_and(|host| good.contains(&host)) {
                continue;
            }
            if let Some(host) = self.random.choice(&good) {
                self.switch_to_host(*host);
                if let Some(node) = &self.hosts[*host].node {
                    self.clients[at].connect(*host, node, &mut self.history);
                }
            }
        }
    }

    fn trace_node_input(&mut self, host: usize, what: &NodeInput) {
        if is_trace_enabled() && !matches!(what, NodeInput::Datagram(_) | NodeInput::Wire(_, WireEvent::Bytes(_))) {
            eprintln!("{} {host} {what:?}", self.now);
        }

        self.trace.update(&self.now.to_le_bytes());
        self.trace.update(&host.to_le_bytes());
        match what {
            NodeInput::Datagram(bytes) | NodeInput::Wire(_, WireEvent::Bytes(bytes)) => self.trace.update(bytes),
            NodeInput::Control(from, message) => {
                self.trace.update(&from.id.0.to_le_bytes());
                self.trace.update(&codec::encode(message).expect("a message"));
            }
            other => self.trace.update(format!("{other:?}").as_bytes()),
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        simulated::set(None);
        mount(None);
    }
}
