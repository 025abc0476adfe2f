//! A network of members in virtual time. Each seed produces exactly one run.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    collections::HashMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use rondache_protocol::{
    bus::{
        codec,
        identity::{Identity, NodeId},
    },
    time::ComponentTime,
};

use rondache_cluster::membership::{
    GossipSettings, Membership, Output,
    exchange::{Exchange, MemberRecord},
    seal::{DATAGRAM_LEN_MAX, DatagramKey, Sealer},
};
use rondache_cluster::{
    member::{MemberInfo, View},
    simulation::info,
};

/// Bytes that IP and UDP add to a datagram.
const UDP_OVERHEAD_BYTES: u64 = 28;
/// Upper bound of what a control message costs beside its payload: frame, TCP, IP, acknowledgement.
const TCP_OVERHEAD_BYTES: u64 = 12 + 2 * 52;
const FORGET_DEAD_AFTER: Duration = Duration::from_secs(60);
/// The first id of a simulated node is this base plus the node's index.
const ID_BASE: u128 = 1 << 64;
/// Each restart adds this step to a node's id.
const ID_STEP_PER_RESTART: u128 = 1 << 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProcessState {
    Running,
    Frozen,
    Crashed,
}

struct Node {
    membership: Membership,
    sealer: Sealer,
    condition: ProcessState,
    /// Which side of a partition the node is on.
    side: u8,
    /// Datagrams that arrived while the node was frozen.
    backlog: Vec<NetworkDelivery>,
    bytes_sent: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum NetworkDelivery {
    Datagram(Vec<u8>),
    Control(u128, u64, Vec<u8>),
    Absent(u128, u64),
    Tick,
}

pub(super) struct Network {
    nodes: Vec<Node>,
    by_ip: HashMap<IpAddr, usize>,
    events: BinaryHeap<Reverse<(ComponentTime, u64, usize, NetworkDelivery)>>,
    events_made: u64,
    now: ComponentTime,
    rng: fastrand::Rng,
    /// The share of datagrams that get lost.
    pub(super) loss: f64,
    /// The longest delay of a message (ms).
    pub(super) delay_ms_max: u64,
    /// Every datagram with its receiver, if recording is on.
    pub(super) recorded: Option<Vec<(usize, Vec<u8>)>>,
}

impl Network {
    /// `count` nodes that know each other.
    pub(super) fn new(seed: u64, count: usize) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let infos: Vec<MemberInfo> = (0..count).map(|at| info(ID_BASE + at as u128, 1000 + at as u64)).collect();
        let entries: Vec<MemberRecord> =
            infos.iter().map(|info| MemberRecord { info: info.clone(), renewal: 0, dead_for_ms: None }).collect();
        let mut net = Self {
            nodes: Vec::new(),
            by_ip: infos.iter().enumerate().map(|(at, info)| (info.addrs.bus.ip(), at)).collect(),
            events: BinaryHeap::new(),
            events_made: 0,
            now: ComponentTime::ZERO,
            rng: rng.fork(),
            loss: 0.0,
            delay_ms_max: 2,
            recorded: None,
        };

        for (at, info) in infos.into_iter().enumerate() {
            let sealer = new_sealer(&info);
            let mut membership = new_membership(info, rng.u64(..), ComponentTime::ZERO);
            membership.on_seed_member_list(ComponentTime::ZERO, entries.clone());
            // Discard the initial gossip: all nodes already know each other.
            membership.take_outputs();

            let condition = ProcessState::Running;
            net.nodes.push(Node { membership, sealer, condition, side: 0, backlog: vec![], bytes_sent: 0 });
            let due_at = ComponentTime::from_ms(rng.u64(..100));
            net.schedule(due_at, at, NetworkDelivery::Tick);
        }
        net
    }

    pub(super) fn now(&self) -> ComponentTime {
        self.now
    }

    pub(super) fn identity(&self, at: usize) -> Identity {
        self.nodes[at].membership.me().identity
    }

    pub(super) fn view(&mut self, at: usize) -> Arc<View> {
        self.nodes[at].membership.view()
    }

    pub(super) fn refuted_deaths(&self, at: usize) -> u64 {
        self.nodes[at].membership.refuted_deaths()
    }

    /// Bytes that each node has sent, headers included.
    pub(super) fn bytes_sent(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.bytes_sent).collect()
    }

    /// The process ends without a message. From now on its address refuses connections.
    pub(super) fn crash(&mut self, at: usize) {
        self.nodes[at].condition = ProcessState::Crashed;
    }

    /// Starts a new process at the address of a crashed one. It is another member and joins through `via`.
    pub(super) fn restart(&mut self, at: usize, via: usize) {
        let before = self.identity(at);
        let info = info(before.id.0 + ID_STEP_PER_RESTART, before.generation + 1);
        self.nodes[via].membership.on_joiner(self.now, info.clone());
        self.nodes[at].sealer = new_sealer(&info);
        let mut membership = new_membership(info, self.rng.u64(..), self.now);
        membership.on_seed_member_list(self.now, self.nodes[via].membership.member_records());
        self.nodes[at].membership = membership;
        self.nodes[at].condition = ProcessState::Running;
        self.dispatch_outputs(via);
        self.dispatch_outputs(at);
        self.schedule(self.now, at, NetworkDelivery::Tick);
    }

    /// The process stops (SIGSTOP). Messages to it wait.
    pub(super) fn freeze(&mut self, at: usize) {
        self.nodes[at].condition = ProcessState::Frozen;
    }

    /// The process continues.
    pub(super) fn thaw(&mut self, at: usize) {
        self.nodes[at].condition = ProcessState::Running;
        for parcel in std::mem::take(&mut self.nodes[at].backlog) {
            self.deliver(at, parcel);
        }
        self.schedule(self.now, at, NetworkDelivery::Tick);
    }

    /// Cuts these nodes off from the others.
    pub(super) fn partition(&mut self, side: &[usize]) {
        for at in side {
            self.nodes[*at].side = 1;
        }
    }

    /// Sends all recorded datagrams again.
    pub(super) fn replay_recorded_datagrams(&mut self) {
        for (to, datagram) in self.recorded.take().unwrap_or_default() {
            self.schedule(self.now, to, NetworkDelivery::Datagram(datagram));
        }
    }

    pub(super) fn heal(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.side = 0);
    }

    pub(super) fn update_member_info(&mut self, at: usize, change: impl FnOnce(&mut MemberInfo)) {
        self.nodes[at].membership.update_own_info(self.now, change);
        self.dispatch_outputs(at);
    }

    pub(super) fn change_address(&mut self, at: usize, ip: Ipv4Addr) {
        self.by_ip.retain(|_, known| *known != at);
        self.by_ip.insert(IpAddr::V4(ip), at);
        self.update_member_info(at, |info| info.addrs.bus.set_ip(IpAddr::V4(ip)));
    }

    pub(super) fn forget(&mut self, at: usize, id: NodeId) -> bool {
        let now = self.now();
        self.nodes[at].membership.forget(now, id)
    }

    pub(super) fn depart(&mut self, at: usize) {
        self.nodes[at].membership.depart(self.now);
        self.dispatch_outputs(at);
    }

    /// Node `at` finds the address of `of` refusing connections.
    pub(super) fn report_refused_connection(&mut self, at: usize, of: usize) {
        let of = self.identity(of);
        self.deliver(at, NetworkDelivery::Absent(of.id.0, of.generation));
    }

    pub(super) fn run_ms(&mut self, for_ms: u64) {
        let until = self.now + for_ms;
        while self.events.peek().is_some_and(|Reverse((time, ..))| *time <= until) {
            let Some(Reverse((time, _, to, parcel))) = self.events.pop() else { break };
            self.now = time;
            match self.nodes[to].condition {
                ProcessState::Running => self.deliver(to, parcel),
                ProcessState::Frozen if parcel != NetworkDelivery::Tick => self.nodes[to].backlog.push(parcel),
                ProcessState::Frozen | ProcessState::Crashed => {}
            }
        }
        self.now = until;
    }

    fn deliver(&mut self, to: usize, parcel: NetworkDelivery) {
        let now = self.now;
        let Node { membership, sealer, .. } = &mut self.nodes[to];
        match parcel {
            NetworkDelivery::Datagram(datagram) => {
                if let Ok(payload) = sealer.open(&datagram) {
                    membership.on_gossip_payload(now, &payload).expect("members make sense");
                }
            }
            NetworkDelivery::Control(id, generation, bytes) => {
                let message: Exchange = codec::decode(&bytes).expect("members make sense");
                membership.on_exchange(now, Identity { generation, id: NodeId(id) }, message);
            }
            NetworkDelivery::Absent(id, generation) => {
                membership.on_connection_refused(now, Identity { generation, id: NodeId(id) })
            }
            NetworkDelivery::Tick => {
                membership.tick(now);
                let due_at = membership.next_due().max(now + 1);
                self.schedule(due_at, to, NetworkDelivery::Tick);
            }
        }

        self.dispatch_outputs(to);
    }

    /// Carries out the outputs of a node.
    fn dispatch_outputs(&mut self, from: usize) {
        for output in self.nodes[from].membership.take_outputs() {
            match output {
                Output::Datagram { to, payload } => {
                    let datagram = self.nodes[from].sealer.seal(&payload).expect("there are numbers left");
                    assert!(datagram.len() <= DATAGRAM_LEN_MAX, "a datagram of {} bytes", datagram.len());
                    self.nodes[from].bytes_sent += datagram.len() as u64 + UDP_OVERHEAD_BYTES;

                    let is_lost = self.rng.f64() < self.loss;
                    // Drop datagrams to the sender itself. They occur when it has taken over a dead member's address.
                    let to = self.by_ip.get(&to.ip()).copied().filter(|to| *to != from);
                    if let (Some(to), false) = (to, is_lost) {
                        if let Some(recorded) = &mut self.recorded {
                            recorded.push((to, datagram.clone()));
                        }
                        self.send_unless_partitioned(from, to, NetworkDelivery::Datagram(datagram));
                    }
                }
                Output::Control { to, message } => {
                    let bytes = codec::encode(&message).expect("a short message");
                    self.nodes[from].bytes_sent += bytes.len() as u64 + TCP_OVERHEAD_BYTES;
                    let me = self.identity(from);
                    self.send_unless_partitioned(
                        from,
                        node_index(&to),
                        NetworkDelivery::Control(me.id.0, me.generation, bytes),
                    );
                }
                Output::Probe(of) => {
                    if self.nodes[node_index(&of)].condition == ProcessState::Crashed {
                        self.schedule(self.now + 1, from, NetworkDelivery::Absent(of.id.0, of.generation));
                    }
                }
            }
        }
    }

    fn send_unless_partitioned(&mut self, from: usize, to: usize, parcel: NetworkDelivery) {
        if self.nodes[from].side == self.nodes[to].side {
            let delay_ms = self.rng.u64(..=self.delay_ms_max);
            self.schedule(self.now + delay_ms, to, parcel);
        }
    }

    fn schedule(&mut self, time: ComponentTime, to: usize, parcel: NetworkDelivery) {
        self.events_made += 1;
        self.events.push(Reverse((time, self.events_made, to, parcel)));
    }
}

fn new_membership(info: MemberInfo, seed: u64, now: ComponentTime) -> Membership {
    Membership::new(info, GossipSettings { forget_after: FORGET_DEAD_AFTER, ..GossipSettings::default() }, seed, now)
}

fn new_sealer(info: &MemberInfo) -> Sealer {
    Sealer::new(&DatagramKey::new([1; 32]), info.identity)
}

fn node_index(identity: &Identity) -> usize {
    ((identity.id.0 - ID_BASE) % ID_STEP_PER_RESTART) as usize
}
