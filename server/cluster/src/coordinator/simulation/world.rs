//! The nodes of a simulated cluster, and the order of events.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
};

use rondache_protocol::bus::identity::{Identity, NodeId};
use xxhash_rust::xxh3::Xxh3;

use super::{
    members::{Beliefs, Known, Truth},
    plane::{Frame, Plane, distinct},
};
use crate::{
    coordinator::{
        Coordinator, Io,
        message::{CoordinatorMessage, To},
        placement::{BalancedPlacer, Placement, Placer},
        settings::Settings,
    },
    plane::{DataPlane, Held, PlaneEvent},
    simulation::{Favourites, Kind, Network, shows_steps},
};

const STEP_MS: u64 = 10;
/// How long a settled cluster may keep spares. One of its nodes may still be frozen for 8 s.
const SPARES_DROPPED_MS: u64 = 20_000;
/// A peer counts as unreachable after this long without a connection.
const UNREACHABLE_AFTER_MS: u64 = 4_000;

/// The parameters of a simulated cluster.
#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) slots: u16,
    pub(super) replicas: usize,
    /// A node starts fewer replicas than this in one step.
    pub(super) starts_max: usize,
    /// Whether placements are made as on real nodes. Those need 16384 slots.
    pub(super) uses_real_placer: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { slots: 48, replicas: 1, starts_max: 3, uses_real_placer: false }
    }
}

struct Node {
    identity: Identity,
    coordinator: Coordinator,
    plane: Plane,
    beliefs: Beliefs,
    is_up: bool,
    frozen_until_ms: u64,
    /// After a freeze, a node executes nothing until it knows whether it is still a member.
    guarded_until_ms: u64,
    is_leaving: bool,
    has_left: bool,
    backlog: Vec<Event>,
}

#[derive(Clone, Debug)]
enum What {
    Message(CoordinatorMessage),
    Frame(Frame),
}

#[derive(Clone, Debug)]
struct Event {
    from: Identity,
    to: Identity,
    what: What,
}

/// A simulated cluster.
pub(super) struct World {
    pub(super) random: fastrand::Rng,
    /// Whether only one node dies at a time, so that no write may be lost.
    pub(super) is_strict: bool,
    seed: u64,
    options: Options,
    now_ms: u64,
    nodes: Vec<Node>,
    network: Network,
    /// For each pair of hosts that cannot reach each other, since when.
    parted_since_ms: BTreeMap<(usize, usize), u64>,
    queue: BTreeMap<(u64, u64), Event>,
    sent: u64,
    writes: u32,
    are_clients_writing: bool,
    checks: Checks,
    agreed_since_ms: u64,
    trace: Xxh3,
}

impl World {
    pub(super) fn new(seed: u64, options: Options) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            is_strict: false,
            seed,
            options,
            now_ms: 1_000,
            nodes: Vec::new(),
            network: Network::default(),
            parted_since_ms: BTreeMap::new(),
            queue: BTreeMap::new(),
            sent: 0,
            writes: 0,
            are_clients_writing: true,
            checks: Checks::default(),
            agreed_since_ms: 0,
            trace: Xxh3::new(),
        }
    }

    /// Starts a cluster with this many nodes.
    pub(super) fn start(&mut self, nodes: usize) {
        let first = self.new_node(0);
        self.nodes.push(first);
        self.observe(0);
        self.input(0, |coordinator, io| coordinator.found(io));
        (1..nodes).for_each(|_| self.join());
    }

    fn new_node(&mut self, host: usize) -> Node {
        let identity = Identity { generation: self.now_ms, id: NodeId((host as u128 + 1) << 96) };
        let settings = Settings { slots: self.options.slots, replicas: self.options.replicas, ..Settings::default() };
        let placer: Box<dyn Placer> =
            if self.options.uses_real_placer { Box::new(BalancedPlacer) } else { Box::new(Favourites) };
        Node {
            identity,
            coordinator: Coordinator::new(identity, settings, placer, self.random.u64(..)),
            plane: Plane::new(self.options.slots),
            beliefs: Beliefs::default(),
            is_up: true,
            frozen_until_ms: 0,
            guarded_until_ms: 0,
            is_leaving: false,
            has_left: false,
            backlog: Vec::new(),
        }
    }

    pub(super) fn hosts(&self) -> usize {
        self.nodes.len()
    }

    /// A random host whose node is running.
    pub(super) fn some_host(&self) -> usize {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|host| self.nodes[*host].is_up).collect();
        up[self.random.clone().usize(..up.len())]
    }

    pub(super) fn run(&mut self, ms: u64) {
        let until_ms = self.now_ms + ms;
        while self.now_ms < until_ms {
            self.step();
        }
    }

    /// Runs until the cluster has settled. Fails if that takes longer than `max_ms`.
    pub(super) fn settle(&mut self, max_ms: u64) {
        self.run_while(max_ms, Self::unsettled);
    }

    /// Runs until no node has a spare. A settled cluster may still have some, so that the next fault meets them.
    pub(super) fn await_dropped_spares(&mut self) {
        self.run_while(SPARES_DROPPED_MS, |world| {
            world.nodes.iter().filter(|node| node.is_up).find_map(|node| {
                let is_spare = |slot: &u16| matches!(node.plane.held(*slot), Some(Held::Spare(_)));
                (0..world.options.slots).find(is_spare).map(|slot| format!("{:?} keeps slot {slot}", node.identity))
            })
        });
    }

    /// Runs as long as there is a reason to wait. Fails with that reason after `max_ms`.
    fn run_while(&mut self, max_ms: u64, reason: impl Fn(&Self) -> Option<String>) {
        let until_ms = self.now_ms + max_ms;
        loop {
            self.run(500);
            match reason(self) {
                None => return,
                Some(why) if self.now_ms >= until_ms => self.fail(&why),
                Some(_) => {}
            }
        }
    }

    /// How many replicas have been lost so far whose owner and holder are both among these hosts.
    pub(super) fn copies_lost(&self, hosts: &[usize]) -> u64 {
        let among = |pair: &&(usize, usize)| hosts.contains(&pair.0) && hosts.contains(&pair.1);
        self.checks.copies_lost.iter().filter(|(pair, _)| among(pair)).map(|(_, count)| count).sum()
    }

    /// How many slots a host owns.
    pub(super) fn owned(&self, host: usize) -> u64 {
        self.nodes[host].coordinator.owned() as u64
    }

    /// How often slots have changed their owners, according to this host's table.
    pub(super) fn handovers(&self, host: usize) -> u64 {
        let table = self.nodes[host].coordinator.table();
        (0..self.options.slots).map(|slot| table.epoch(slot)).sum()
    }

    pub(super) fn trace(&self) -> u64 {
        self.trace.digest()
    }

    fn fail(&self, why: &str) -> ! {
        panic!("seed {} at {} ms: {why}", self.seed, self.now_ms)
    }

    fn note(&mut self, what: &impl Debug) {
        let text = format!("{} {what:?}", self.now_ms);
        if shows_steps() {
            eprintln!("{text}");
        }
        self.trace.update(text.as_bytes());
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= self.now_ms) {
            let event = entry.remove();
            self.deliver(event);
        }
        for host in 0..self.nodes.len() {
            if !self.is_running(host) {
                continue;
            }
            for event in std::mem::take(&mut self.nodes[host].backlog) {
                self.deliver(event);
            }
            if (self.now_ms / STEP_MS).is_multiple_of(5) {
                self.observe(host);
            }
            let starts_max = self.random.usize(..self.options.starts_max);
            self.nodes[host].plane.tick(self.now_ms, starts_max);
            self.input(host, |coordinator, io| coordinator.tick(io));
            self.write_some(host);
            self.check_left(host);
        }
        self.check_step();
    }

    fn is_running(&self, host: usize) -> bool {
        self.nodes[host].is_up && self.now_ms >= self.nodes[host].frozen_until_ms
    }

    fn host_of(&self, identity: &Identity) -> Option<usize> {
        let host = (identity.id.0 >> 96) as usize - 1;
        (self.nodes[host].identity == *identity && self.nodes[host].is_up).then_some(host)
    }

    fn deliver(&mut self, event: Event) {
        let Some(host) = self.host_of(&event.to) else { return };
        if !self.is_running(host) {
            self.nodes[host].backlog.push(event);
            return;
        }
        if shows_steps() {
            eprintln!("{} {event:?}", self.now_ms);
        }
        // To format every message would take a third of a run's time.
        self.trace.update([self.now_ms, self.sent, host as u64].map(u64::to_le_bytes).as_flattened());
        match event.what {
            What::Message(message) => {
                self.input(host, |coordinator, io| coordinator.message(io, event.from, message));
            }
            What::Frame(frame) => {
                self.nodes[host].plane.receive(event.from, frame);
                self.drain(host);
            }
        }
    }

    /// Gives an input to a node's coordinator, and sends the resulting messages and frames.
    fn input(&mut self, host: usize, act: impl FnOnce(&mut Coordinator, &mut Io<'_>)) {
        let mut out = Vec::new();
        let node = &mut self.nodes[host];
        act(&mut node.coordinator, &mut Io { now_ms: self.now_ms, plane: &mut node.plane, out: &mut out });
        self.drain_owned(host);
        let from = self.nodes[host].identity;
        for outgoing in out {
            let receivers = match outgoing.to {
                To::One(to) => vec![to],
                To::All => self.nodes[host].beliefs.live().into_iter().filter(|to| *to != from).collect(),
            };
            for to in receivers {
                let what = What::Message(outgoing.message.clone());
                self.send(Kind::Control, Event { from, to, what });
            }
        }
        self.drain(host);
    }

    /// Sends the data plane's frames, and passes its events to the coordinator.
    fn drain(&mut self, host: usize) {
        let from = self.nodes[host].identity;
        for (to, frame) in std::mem::take(&mut self.nodes[host].plane.frames) {
            if self.nodes[host].plane.is_broken(&to) {
                self.break_stream(from, to);
            } else {
                self.send(Kind::Stream, Event { from, to, what: What::Frame(frame) });
            }
        }
        let acknowledged = distinct(std::mem::take(&mut self.nodes[host].plane.acknowledged));
        self.checks.acknowledged.extend(acknowledged);
        for event in std::mem::take(&mut self.nodes[host].plane.events) {
            self.note(&event);
            if let PlaneEvent::ReplicaLost { to, .. } = &event {
                *self.checks.copies_lost.entry((host, host_number(to))).or_default() += 1;
            }
            self.input(host, |coordinator, io| coordinator.plane_event(io, event));
        }
        if self.nodes[host].coordinator.has_new_owner() {
            self.input(host, |coordinator, io| coordinator.announce(io));
        }
    }

    fn drain_owned(&mut self, host: usize) {
        let node = &mut self.nodes[host];
        for (slot, epoch) in std::mem::take(&mut node.plane.owned) {
            let is_firm = node.coordinator.table().claim(slot).is_some_and(|claim| claim.provisional == 0);
            let must_agree = self.is_strict || self.now_ms - self.agreed_since_ms >= AGREED_MS;
            if is_firm
                && must_agree
                && let Err(why) = self.checks.owned(slot, epoch, node.identity)
            {
                self.fail(&why);
            }
        }
    }

    fn send(&mut self, kind: Kind, event: Event) {
        let (from, to) = (host_number(&event.from), host_number(&event.to));
        let arrival_ms = self.network.arrival_ms(&mut self.random, kind, (from, to), self.now_ms);
        let is_usable = kind == Kind::Control || self.network.is_joined(from, to);
        match arrival_ms.filter(|_| is_usable) {
            Some(at_ms) => {
                self.sent += 1;
                self.queue.insert((at_ms, self.sent), event);
            }
            None if kind == Kind::Stream => self.break_stream(event.from, event.to),
            None => {}
        }
    }

    /// Breaks the streams between two nodes in both directions, because a frame was lost.
    fn break_stream(&mut self, left: Identity, right: Identity) {
        let sides = [(left, right), (right, left)].map(|(node, peer)| (self.host_of(&node), peer));
        let broken_since_ms =
            |(host, peer): &(Option<usize>, Identity)| self.nodes[(*host)?].plane.broken_since_ms(peer);
        // Both nodes give up their streams at the same time. Otherwise each would end, again and again, what the other
        // has just restarted.
        let since_ms = sides.iter().find_map(broken_since_ms).unwrap_or(self.now_ms);
        for (host, peer) in sides {
            if let Some(host) = host {
                self.nodes[host].plane.broke(peer, since_ms);
            }
        }
    }

    /// Updates the list of peers that a node's streams have not reached for a while.
    fn look_at_streams(&mut self, host: usize) {
        for other in 0..self.nodes.len() {
            if self.network.is_joined(host, other) {
                self.parted_since_ms.remove(&(host, other));
            } else {
                self.parted_since_ms.entry((host, other)).or_insert(self.now_ms);
            }
        }
        let is_silent = |(pair, since_ms): &(&(usize, usize), &u64)| {
            pair.0 == host && self.now_ms >= **since_ms + UNREACHABLE_AFTER_MS
        };
        let silent = self.parted_since_ms.iter().filter(is_silent).map(|((_, other), _)| self.nodes[*other].identity);
        self.nodes[host].plane.unreachable = silent.collect();
    }

    /// Updates a node's view of all members.
    fn observe(&mut self, host: usize) {
        self.look_at_streams(host);
        let mut has_changed = false;
        for other in 0..self.nodes.len() {
            let node = &self.nodes[other];
            let truth = Truth {
                identity: node.identity,
                is_reachable: other == host || self.is_reachable(host, other),
                is_leaving: node.is_leaving,
                has_left: node.has_left,
            };
            let told = self.told_of(host, other).filter(|_| !truth.is_reachable);
            let beliefs = &mut self.nodes[host].beliefs;
            has_changed |= match told {
                Some(theirs) => beliefs.hear(&mut self.random, other, theirs),
                None => beliefs.observe(&mut self.random, self.now_ms, other, truth),
            };
            while other == host && !beliefs.live().contains(&truth.identity) {
                has_changed |= beliefs.observe(&mut self.random, self.now_ms, other, truth);
            }
        }
        if has_changed {
            let view = Arc::new(self.nodes[host].beliefs.view());
            self.note(&(
                "sees",
                host,
                &view.members.values().map(|member| (member.info.identity, member.health)).collect::<Vec<_>>(),
            ));
            self.input(host, |coordinator, io| coordinator.view_changed(io, view));
        }
    }

    /// The description of a node that other members pass on to one that does not know it yet.
    fn told_of(&self, host: usize, other: usize) -> Option<Known> {
        let identity = &self.nodes[other].identity;
        let is_news = self.nodes[host].beliefs.of(other, identity).is_none();
        let in_reach = |via: &usize| self.network.is_joined(host, *via) && self.is_running(*via);
        let tellers = (0..self.nodes.len()).filter(|via| is_news && in_reach(via));
        tellers.into_iter().find_map(|via| self.nodes[via].beliefs.of(other, identity))
    }

    /// Whether a node can reach another one, directly or through a third.
    fn is_reachable(&self, from: usize, to: usize) -> bool {
        let is_joined = |left, right| self.network.is_joined(left, right) && self.is_running(right);
        is_joined(from, to) || (0..self.nodes.len()).any(|via| is_joined(from, via) && is_joined(via, to))
    }

    fn write_some(&mut self, host: usize) {
        let is_guarded = self.now_ms < self.nodes[host].guarded_until_ms;
        if !self.are_clients_writing || is_guarded || !self.nodes[host].coordinator.may_write() {
            return;
        }
        for _ in 0..4 {
            self.writes += 1;
            let slot = self.random.u16(..self.options.slots);
            self.nodes[host].plane.write(slot, self.writes);
        }
        self.drain(host);
    }

    fn check_left(&mut self, host: usize) {
        if self.nodes[host].is_leaving && self.nodes[host].coordinator.has_left() {
            self.note(&("has left", host));
            self.end(host);
            self.nodes[host].has_left = true;
        }
    }

    /// Adds a node, unless there are nine.
    pub(super) fn join(&mut self) {
        self.now_ms += 1;
        if self.nodes.len() < 9 {
            let host = self.nodes.len();
            let node = self.new_node(host);
            self.nodes.push(node);
            self.input(host, |coordinator, io| coordinator.join(io));
        }
    }

    /// Kills a node, unless too few nodes would be left for a quorum.
    pub(super) fn crash(&mut self, host: usize) {
        self.note(&("crash", host));
        let (up, known) = self.staying_and_known();
        if up >= 3 && (up - 1) * 2 > known {
            self.end(host);
        }
    }

    /// Kills a node, even if no quorum is left.
    pub(super) fn kill(&mut self, host: usize) {
        self.note(&("kill", host));
        self.end(host);
    }

    /// Ends a node's process, and with it its streams.
    fn end(&mut self, host: usize) {
        self.nodes[host].is_up = false;
        let (ended, now_ms) = (self.nodes[host].identity, self.now_ms);
        self.nodes.iter_mut().for_each(|node| node.plane.broke(ended, now_ms));
    }

    /// The number of running nodes.
    pub(super) fn up(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_up).count()
    }

    /// Sets whether clients write.
    pub(super) fn let_clients_write(&mut self, are_writing: bool) {
        self.are_clients_writing = are_writing;
    }

    /// Cuts the connection between two nodes.
    pub(super) fn part(&mut self, left: usize, right: usize) {
        self.note(&("part", left, right));
        if left != right {
            self.network.cut.extend([(left, right), (right, left)]);
        }
    }

    /// Returns the number of running nodes that are not leaving, and the number of nodes that count for a quorum. The
    /// second includes a node that has left, as long as another node knows only an earlier generation of it.
    fn staying_and_known(&self) -> (usize, usize) {
        let staying = || self.nodes.iter().filter(|node| node.is_up && !node.is_leaving);
        let counts = |(host, node): &(usize, &Node)| {
            !node.has_left || staying().any(|other| other.beliefs.knows_earlier_generation(*host, &node.identity))
        };
        (staying().count(), self.nodes.iter().enumerate().filter(counts).count())
    }

    pub(super) fn restart(&mut self, host: usize) {
        if !self.nodes[host].is_up && !self.nodes[host].has_left {
            self.note(&("restart", host));
            self.nodes[host] = self.new_node(host);
            self.input(host, |coordinator, io| coordinator.join(io));
        }
    }

    pub(super) fn restart_all(&mut self) {
        (0..self.nodes.len()).for_each(|host| self.restart(host));
    }

    /// Makes a node leave, unless too few nodes or no quorum would be left. Without a quorum, no node would replace the
    /// replicas of the leaving node.
    pub(super) fn leave(&mut self, host: usize) {
        let (staying, known) = self.staying_and_known();
        let is_quorum_left = (staying - 1) * 2 > known - 1;
        if staying > 3 && is_quorum_left && self.nodes[host].is_up && !self.nodes[host].is_leaving {
            self.note(&("leave", host));
            self.nodes[host].is_leaving = true;
            self.input(host, |coordinator, io| coordinator.leave(io));
        }
    }

    pub(super) fn freeze(&mut self, host: usize, ms: u64) {
        self.note(&("freeze", host, ms));
        self.nodes[host].frozen_until_ms = self.now_ms + ms;
        self.nodes[host].guarded_until_ms = self.now_ms + ms + 500;
    }

    pub(super) fn cut_off(&mut self, side: &BTreeSet<usize>, is_one_way: bool) {
        self.note(&("cut off", side, is_one_way));
        self.network.cut_off(side, self.nodes.len(), is_one_way);
    }

    /// Makes some links slow and all of them lossy.
    pub(super) fn spoil_links(&mut self) {
        self.note(&"spoil links");
        self.network.loss = self.random.u8(0..20);
        for from in 0..self.nodes.len() {
            for to in 0..self.nodes.len() {
                if self.random.u8(..4) == 0 {
                    let ms = self.random.u64(10..400);
                    self.network.slow_ms.insert((from, to), ms);
                }
            }
        }
    }

    /// Ends all faults of the network.
    pub(super) fn heal(&mut self) {
        self.note(&"heal");
        self.network.heal();
    }
}

fn host_number(identity: &Identity) -> usize {
    (identity.id.0 >> 96) as usize - 1
}

/// The history of a run.
#[derive(Debug, Default)]
struct Checks {
    /// The owner of each slot in each epoch, for firm claims.
    firm: BTreeMap<(u16, u64), Identity>,
    /// For each slot that no node executes, since when.
    idle_since_ms: BTreeMap<u16, u64>,
    /// The longest time in which no node executed a slot, and that slot.
    longest_idle: (u64, u16),
    /// Replicas that were lost, by owner and replica.
    copies_lost: BTreeMap<(usize, usize), u64>,
    acknowledged: BTreeSet<(u16, u32)>,
    /// The host that executed each slot last.
    executors: BTreeMap<u16, usize>,
}

impl Checks {
    /// Records that a node became the owner of a slot by a firm claim. Fails if the slot had another owner in the same
    /// epoch.
    fn owned(&mut self, slot: u16, epoch: u64, owner: Identity) -> Result<(), String> {
        match self.firm.insert((slot, epoch), owner) {
            Some(other) if other != owner => {
                Err(format!("slot {slot} has two owners in epoch {epoch}: {other:?} and {owner:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Records which host executes a slot. Returns whether it is another one than before.
    fn is_new_executor(&mut self, slot: u16, host: usize) -> bool {
        self.executors.insert(slot, host) != Some(host)
    }

    /// The writes to a slot that a replica has acknowledged.
    fn acknowledged_of(&self, slot: u16) -> impl Iterator<Item = u32> {
        self.acknowledged.range((slot, 0)..=(slot, u32::MAX)).map(|(_, write)| *write)
    }

    /// Records whether any node executes the slot.
    fn executed(&mut self, now_ms: u64, slot: u16, is_executed: bool) {
        if is_executed {
            self.idle_since_ms.remove(&slot);
            return;
        }
        let since_ms = *self.idle_since_ms.entry(slot).or_insert(now_ms);
        self.longest_idle = self.longest_idle.max((now_ms - since_ms, slot));
    }
}

/// The longest time in which a slot may have no owner after a single death: 2 s until the death is believed, and the
/// failover.
const IDLE_MAX_MS: u64 = 3_000;
/// After all views agree, a slot may have two owners for at most this long.
const AGREED_MS: u64 = 4_000;

impl World {
    /// At the end, checks that no acknowledged write is lost.
    pub(in crate::coordinator::simulation) fn check_settled(&self, loses_nothing: bool) {
        if !loses_nothing {
            return;
        }
        let writes: Vec<BTreeSet<u32>> = (0..self.options.slots)
            .map(|slot| self.executor(slot).map(|node| node.plane.writes(slot).iter().copied().collect()))
            .map(Option::unwrap_or_default)
            .collect();
        for (slot, write) in &self.checks.acknowledged {
            if !writes[usize::from(*slot)].contains(write) {
                self.fail(&format!("write {write} to slot {slot} was acknowledged by a copy and is lost"));
            }
        }
        assert!(self.checks.acknowledged.len() > 100, "too little was written to show anything");
    }

    /// Checks that each slot has an owner with all acknowledged writes, and as many replicas in sync as the running
    /// nodes can hold.
    pub(in crate::coordinator::simulation) fn check_replicated(&self) {
        self.check_settled(true);
        let possible = self.options.replicas.min(self.up() - 1);
        for slot in 0..self.options.slots {
            let Some(owner) = self.executor(slot) else { self.fail(&format!("nobody executes slot {slot}")) };
            let row = owner.coordinator.table().row(slot);
            let has_all = |replica: &&Identity| {
                let holder = self.nodes.iter().find(|node| node.is_up && node.identity == **replica);
                holder.is_some_and(|holder| matches!(holder.plane.held(slot), Some(Held::Replica(_))))
            };
            let replicas = row.as_ref().map_or(0, |row| row.replicas.iter().filter(has_all).count());
            if replicas < possible {
                let progress = owner.coordinator.progress();
                self.fail(&format!("slot {slot} has {replicas} replicas of {possible}: {row:?}, {progress:?}"));
            }
        }
    }

    fn check_step(&mut self) {
        let running: Vec<usize> = (0..self.nodes.len()).filter(|host| self.is_running(*host)).collect();
        let mut views: Vec<Vec<Identity>> = running.iter().map(|host| self.nodes[*host].beliefs.live()).collect();
        views.dedup();
        let all_see_all = views.len() == 1 && views[0].len() == running.len();
        if !all_see_all || !self.network.cut.is_empty() || self.network.loss > 0 {
            self.agreed_since_ms = self.now_ms;
        }
        let must_agree = self.is_strict || self.now_ms - self.agreed_since_ms >= AGREED_MS;
        for slot in 0..self.options.slots {
            let mut executors = running.iter().filter(|host| self.nodes[**host].plane.executes(slot));
            let executor = executors.next().copied();
            let others = executors.count();
            if others > 0 && must_agree {
                self.fail(&format!("slot {slot} is executed by {} nodes", 1 + others));
            }
            self.checks.executed(self.now_ms, slot, executor.is_some());
            if self.is_strict
                && let Some(host) = executor
                && self.checks.is_new_executor(slot, host)
            {
                self.check_reads(slot, host);
            }
        }
        let (longest_ms, slot) = self.checks.longest_idle;
        if self.is_strict && longest_ms > IDLE_MAX_MS {
            self.fail(&format!("slot {slot} had no owner for {longest_ms} ms"));
        }
    }

    /// A node that begins to execute a slot must have every write that was acknowledged before. Otherwise a read would
    /// return an older value. A node keeps the writes that it has, so this makes each slot linearizable.
    fn check_reads(&self, slot: u16, host: usize) {
        let known: BTreeSet<u32> = self.nodes[host].plane.writes(slot).iter().copied().collect();
        if let Some(unknown) = self.checks.acknowledged_of(slot).find(|write| !known.contains(write)) {
            self.fail(&format!("host {host} executes slot {slot} without the acknowledged write {unknown}"));
        }
    }

    fn executor(&self, slot: u16) -> Option<&Node> {
        self.nodes.iter().find(|node| node.is_up && node.plane.executes(slot))
    }

    /// The reason why the cluster has not settled yet. `None`: it has settled.
    fn unsettled(&self) -> Option<String> {
        let up: Vec<&Node> = self.nodes.iter().filter(|node| node.is_up).collect();
        let first = up.first()?;
        let identities: Vec<Identity> = up.iter().map(|node| node.identity).collect();
        for node in &up {
            let name = node.identity;
            if node.is_leaving {
                return Some(format!("{name:?} has not left: {:?}", node.coordinator.progress()));
            }
            if node.beliefs.live() != identities {
                return Some(format!("{name:?} sees {:?} of {identities:?}", node.beliefs.live()));
            }
            if !node.coordinator.table().is_complete()
                || node.coordinator.table().digest() != first.coordinator.table().digest()
            {
                return Some(format!("{name:?} has another table than {:?}", first.identity));
            }
            if node.coordinator.placement().map(Placement::rank) != first.coordinator.placement().map(Placement::rank) {
                return Some(format!("{name:?} has another plan than {:?}", first.identity));
            }
        }
        let Some(placement) = first.coordinator.placement() else { return Some("there is no plan".to_owned()) };
        (0..self.options.slots).find_map(|slot| self.unsettled_slot(slot, &up, placement))
    }

    fn unsettled_slot(&self, slot: u16, up: &[&Node], placement: &Placement) -> Option<String> {
        let row = up[0].coordinator.table().row(slot)?;
        let planned: Vec<Identity> = placement.nodes(slot).collect();
        let are: Vec<Identity> = std::iter::once(row.owner).chain(row.replicas.iter().copied()).collect();
        if planned != are || planned.len() != (self.options.replicas + 1).min(up.len()) {
            return Some(format!("slot {slot} is on {are:?}, planned on {planned:?} ({row:?})"));
        }
        for node in up {
            let (name, held) = (node.identity, node.plane.held(slot));
            if node.plane.executes(slot) != (name == row.owner) {
                return Some(format!("slot {slot} of {:?}: {name:?} executes it or not", row.owner));
            }
            if are.contains(&name) != matches!(held, Some(Held::Replica(_))) {
                return Some(format!("slot {slot} of {are:?}: {name:?} holds {held:?}"));
            }
        }
        let owner = up.iter().find(|node| node.identity == row.owner)?;
        let is_behind = |node: &&&Node| !owner.plane.writes(slot).starts_with(node.plane.writes(slot));
        let strayed = up.iter().filter(|node| row.replicas.contains(&node.identity)).find(is_behind);
        strayed.map(|node| format!("slot {slot}: the copy {:?} holds other writes than its owner", node.identity))
    }
}
