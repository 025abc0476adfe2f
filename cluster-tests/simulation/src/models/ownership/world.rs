//! The nodes of the model, the network between them, and what clients were told.

use std::collections::{BTreeMap, VecDeque};

use rondache_protocol::{
    bus::{
        identity::{Identity, NodeId},
        replicate::SlotPosition,
    },
    time::ComponentTime,
};

use super::{
    Config, InjectedBug,
    storage::{ModelStorage, OutgoingRecords, Record, StorageAtTime, Value},
};
use rondache_cluster::{
    member::Standing,
    ownership::{Context, Input, Message, Output, PartitionPolicy, Slot, step},
    proof::Witnesses,
    storage::{Data, EpochStartData, Event, Order, Storage},
    table::{Claim, Row, supersedes},
};

/// A set of nodes, one bit each.
pub(super) type NodeSet = u8;

/// The elapsed time that a timer reports: long enough to exceed every timeout.
const FOR_EVER_MS: u32 = u32::MAX;

fn identity(node: usize) -> Identity {
    Identity { generation: node as u64 + 1, id: NodeId(2 * node as u128) }
}

fn index(identity: Identity) -> usize {
    (identity.id.0 / 2) as usize
}

pub(super) const fn contains_node(nodes: NodeSet, node: usize) -> bool {
    nodes >> node & 1 == 1
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) slot: Slot,
    pub(super) row: Row,
    pub(super) storage: ModelStorage,
    /// The nodes that this node considers alive.
    sees: NodeSet,
    witnesses: Witnesses,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Packet {
    Row(Row),
    Message(Message),
    Record(Record),
}

/// A connection: whether it carries control messages (which may be lost), its sender, and its receiver.
pub(super) type Link = (bool, usize, usize);

/// A client's SET or DEL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub(super) value: Value,
    executor: usize,
    at: SlotPosition,
    /// The executing node's `Claim::firm` (its count of quorum confirmations) at the time of the write.
    firm: u64,
    /// The nodes that may go on serving the slot without this write, if all nodes that have the write crash. These are
    /// the row's holders, and the nodes whose `Claim::firm` is at least `firm`: no quorum has declared them to be
    /// behind.
    heirs: NodeSet,
    /// The nodes that were frozen during the write. They still saw `executor` alive, but `executor` saw them dead.
    pub(super) sleepers: NodeSet,
    /// The nodes that have the write: the executor, and the replica that has acknowledged it.
    witnesses: NodeSet,
    /// How many writes had been executed when this write's client got the reply.
    pub(super) acknowledged: Option<u8>,
    /// Whether losing this write is allowed, because all nodes that had it have crashed.
    pub(super) is_excused: bool,
}

/// A state transition of the model that is neither a fault nor a client's write, such as the delivery of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Move {
    Event(usize),
    Deliver(Link),
    /// The first node notices that the second is dead, or alive.
    Notice(usize, usize),
    /// After a freeze, the first node asks whether its data is still current. The second node replies with its row.
    Witness(usize, usize),
    Reconcile(usize),
    Depart(usize),
    Timer(usize),
    /// The first node sends its row to the second, as in an exchange of tables.
    Gossip(usize, usize),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    links: BTreeMap<Link, VecDeque<Packet>>,
    pub(super) crashed: NodeSet,
    /// The crashed nodes that an operator has forgotten.
    pub(super) forgotten: NodeSet,
    pub(super) frozen: NodeSet,
    pub(super) leaving: NodeSet,
    /// One side of a partition.
    pub(super) cut: NodeSet,
    /// The nodes that have had a fault, or were too slow for a timer.
    pub(super) faulty: NodeSet,
    pub(super) writes: Vec<Write>,
}

impl World {
    /// A settled cluster.
    pub(super) fn new(config: &Config) -> Self {
        let row = Row::first(0, identity(0), Claim::firm(1));
        let storage = ModelStorage::new(config.write_acks);
        let node = Node {
            slot: Slot::default(),
            row: row.clone(),
            storage,
            sees: (1 << config.nodes) - 1,
            witnesses: Witnesses::default(),
        };

        let nodes = vec![node; config.nodes];
        let links = BTreeMap::new();
        let mut world = Self {
            nodes,
            links,
            crashed: 0,
            forgotten: 0,
            frozen: 0,
            leaving: 0,
            cut: 0,
            faulty: 0,
            writes: Vec::new(),
        };

        let first = &mut world.nodes[0];
        first.storage.execute_order(first.slot.become_first_owner(&row), 0, &mut Vec::new());
        first.storage.value = Some(0);
        first.storage.has_old = true;
        world.run_until_stable(&Config { planted: None, ..*config });
        world
    }

    fn now(&self) -> u32 {
        self.writes.len() as u32
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> + use<> {
        let stopped = self.crashed | self.frozen;
        (0..self.nodes.len()).filter(move |node| !contains_node(stopped, *node))
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        !contains_node(self.crashed | self.frozen, to) && contains_node(self.cut, from) == contains_node(self.cut, to)
    }

    fn quorum(&self) -> usize {
        (self.nodes.len() - self.forgotten.count_ones() as usize) / 2 + 1
    }

    pub(super) fn has_quorum(&self, node: usize) -> bool {
        self.nodes[node].sees.count_ones() as usize >= self.quorum()
    }

    /// The placement: the first live nodes. Leaving nodes are skipped, unless all nodes are leaving.
    fn planned_holders(&self, config: &Config, node: usize) -> Vec<Identity> {
        let sees = self.nodes[node].sees;
        let sees = if sees & !self.leaving == 0 { sees } else { sees & !self.leaving };
        (0..self.nodes.len())
            .filter(|other| contains_node(sees, *other))
            .take(config.replicas + 1)
            .map(identity)
            .collect()
    }

    fn send(&mut self, from: usize, to: Identity, packet: Packet) {
        let to = index(to);
        let is_control = !matches!(packet, Packet::Record(_));
        let is_lost = is_control && contains_node(self.cut, from) != contains_node(self.cut, to);
        if contains_node(self.nodes[from].sees, to) && !contains_node(self.crashed, to) && !is_lost {
            let queue = self.links.entry((is_control, from, to)).or_default();
            if !is_control || queue.back() != Some(&packet) {
                queue.push_back(packet);
            }
        }
    }

    fn send_records(&mut self, from: usize, sent: OutgoingRecords) {
        sent.into_iter().for_each(|(to, record)| self.send(from, to, Packet::Record(record)));
        (0..self.nodes.len()).for_each(|to| self.drop_refusals_of_earlier_copy(from, to));
    }

    /// If a new copy of the slot is on its way to `replica`, drops that replica's queued refusals. They concern the
    /// earlier copy, so the real store ignores them too.
    fn drop_refusals_of_earlier_copy(&mut self, owner: usize, replica: usize) {
        let mut sent = self.links.get(&(false, owner, replica)).into_iter().flatten();
        if sent.any(|packet| matches!(packet, Packet::Record(Record::FillBegin { .. })))
            && let Some(replies) = self.links.get_mut(&(false, replica, owner))
        {
            replies.retain(|reply| !matches!(reply, Packet::Record(Record::Refused { .. })));
            self.links.retain(|_, queue| !queue.is_empty());
        }
    }

    /// Runs the real [`step`] on a node, and carries out its outputs.
    pub(super) fn step_node(&mut self, config: &Config, at: usize, input: Input) {
        let now = self.now();
        let sees = self.nodes[at].sees;
        let forgotten = self.forgotten;
        let me = identity(at);
        let all = 0..self.nodes.len();
        let others = self.peers_seen_alive(at);

        let context = Context {
            me,
            now: ComponentTime::from_ms(now.into()),
            standing: &|node| match index(*node) {
                known if node.generation == 0 || contains_node(forgotten, known) => Standing::Gone,
                known if contains_node(sees, known) => Standing::Alive,
                _ => Standing::Missing,
            },
            others: &others,
            quorum: self.quorum(),
            misses_members: all.clone().any(|node| !contains_node(sees | forgotten, node)),
            policy: config.policy,
            replicas: config.replicas,
            write_acks: config.write_acks,
            has_departed: false,
            witnesses: &self.nodes[at].witnesses.clone(),
            is_lagging: false,
            is_planned_owner: self.planned_holders(config, at)[0] == me,
            is_whole_database: config.is_whole_database,
            held: StorageAtTime(&self.nodes[at].storage, now).local_data_state(0),
        };

        let node = &mut self.nodes[at];
        let is_timer = matches!(input, Input::Timer(_));
        let before = node.row.clone();
        let mut outputs = step(&mut node.slot, &mut node.row, input, &context);
        // Orders come first and broadcasts last, as in the `Coordinator`.
        outputs.sort_by_key(|output| (!matches!(output, Output::Order(_)), *output == Output::Broadcast));

        if !node.slot.is_unproven_after_freeze() {
            node.witnesses = Witnesses::default();
        }
        assert!(
            node.row.is_well_formed() && (node.row == before || supersedes(&node.row, &before)),
            "{before:?} {node:?}"
        );

        if is_timer && before.owner != node.row.owner {
            // The failover has timed out, and has demoted to learners the replicas that replied too slowly. Count those
            // replicas as faulty.
            self.faulty |= node.row.learners.iter().fold(0, |nodes, learner| nodes | 1 << index(*learner));
        }

        for output in outputs {
            let Node { slot, row, storage, .. } = &mut self.nodes[at];
            let mut report = |to| {
                slot.report(row, to, &StorageAtTime(storage, now), ComponentTime::from_ms(now.into()), |node| {
                    contains_node(sees, index(*node))
                })
                .expect("no lock")
            };

            let (to, message) = match output {
                Output::Ask(to) => (to, Message::Ask(report(to))),
                Output::Answer(to) => (to, Message::Answer(report(to))),
                Output::Send(to, message) => (to, message),
                Output::Order(order) => {
                    let mut sent = Vec::new();
                    config
                        .planted
                        .map_or(vec![order.clone()], |planted| planted.corrupt_order(order))
                        .into_iter()
                        .for_each(|order| storage.execute_order(order, now, &mut sent));
                    self.send_records(at, sent);
                    continue;
                }
                Output::Broadcast => {
                    let row = row.clone();
                    others.iter().for_each(|to| self.send(at, *to, Packet::Row(row.clone())));
                    continue;
                }
                Output::Avoid(slow) => {
                    self.faulty |= NodeSet::from(is_timer) << index(slow);
                    continue;
                }
                Output::Wake(_) | Output::Undone(_) => continue,
            };
            self.send(at, to, Packet::Message(message));
        }
    }

    /// The next input by which an owner works towards the placement, as `coordinator::reconcile` does.
    fn next_reconcile_input(&self, config: &Config, at: usize) -> Option<Input> {
        let Node { slot, row, .. } = &self.nodes[at];
        let planned = self.planned_holders(config, at);
        let may_move = self.has_quorum(at) && slot.is_settled(row);
        let is_survivor = !self.has_quorum(at) && config.policy == PartitionPolicy::Available;
        let is_here = planned[0] == row.owner;
        let wanted = if is_here || is_survivor { &planned[..] } else { &planned[..1] };
        let missing = wanted.iter().find(|node| **node != row.owner && !row.replicas.contains(node));

        match missing {
            _ if !slot.is_serving() || slot.is_unproven_after_freeze() || !may_move && !is_survivor => None,
            Some(to) => (!row.has_holder(to) && !slot.copy_targets().contains(to)).then_some(Input::Replicate(*to)),
            None if is_survivor => None,
            None if is_here => (row.replicas != planned[1..] || !slot.copy_targets().is_empty())
                .then(|| Input::Keep(planned[1..].to_vec())),
            None => row.learners.is_empty().then_some(Input::HandOff(planned[0])),
        }
    }

    /// The possible moves that need no timer, in their normal order.
    pub(super) fn immediate_moves(&self, config: &Config) -> Vec<Move> {
        let mut moves: Vec<Move> =
            self.running().filter(|at| !self.nodes[*at].storage.events.is_empty()).map(Move::Event).collect();
        moves.extend(self.links.keys().filter(|(_, from, to)| self.can_reach(*from, *to)).copied().map(Move::Deliver));

        for (at, other) in self.running().flat_map(|at| (0..self.nodes.len()).map(move |other| (at, other))) {
            moves.extend(
                (contains_node(self.nodes[at].sees, other) != self.can_reach(at, other))
                    .then_some(Move::Notice(at, other)),
            );

            let Node { slot, witnesses, sees, .. } = &self.nodes[at];
            let sees_back = contains_node(self.nodes[other].sees, at);
            let is_asked =
                slot.is_unproven_after_freeze() && at != other && !witnesses.answered.contains(&identity(other));
            moves.extend(
                (is_asked && contains_node(*sees, other) && sees_back && self.can_reach(at, other))
                    .then_some(Move::Witness(at, other)),
            );
        }

        moves.extend(self.running().filter(|at| self.next_reconcile_input(config, *at).is_some()).map(Move::Reconcile));
        moves.extend(self.running().filter(|at| self.may_depart(*at)).map(Move::Depart));
        moves
    }

    /// The possible moves that need time to pass: a timer fires, or a node gossips its row.
    pub(super) fn timed_moves(&self, config: &Config) -> Vec<Move> {
        let has_timer = |at: &usize| {
            let Node { slot, row, storage, .. } = &self.nodes[*at];
            let is_stray = storage.data != Data::Nothing && !row.has_holder(&identity(*at));
            config.planted != Some(InjectedBug::NoTimers)
                && (slot.awaits_other_nodes() || is_stray || storage.data == Data::Behind)
        };
        let mut moves: Vec<Move> = self.running().filter(has_timer).map(Move::Timer).collect();
        for (from, to) in self.running().flat_map(|from| self.running().map(move |to| (from, to))) {
            let is_news = supersedes(&self.nodes[from].row, &self.nodes[to].row);
            moves.extend((is_news && self.can_reach(from, to)).then_some(Move::Gossip(from, to)));
        }
        moves
    }

    pub(super) fn make_move(&mut self, config: &Config, next: &Move) {
        match *next {
            Move::Event(at) => {
                let event = self.nodes[at].storage.events.remove(0);
                self.step_node(config, at, Input::Event(event));
            }
            Move::Deliver(link) => self.deliver(config, link),
            Move::Notice(at, other) => {
                self.nodes[at].sees ^= 1 << other;
                // Drop the records that are queued for a peer now seen as dead. Keep the replies to that peer, because
                // a real node repeats them after a reconnect.
                if let Some(queue) =
                    self.links.get_mut(&(false, at, other)).filter(|_| !contains_node(self.nodes[at].sees, other))
                {
                    queue
                        .retain(|sent| matches!(sent, Packet::Record(Record::Applied { .. } | Record::Refused { .. })));
                }
                self.links.retain(|_, queue| !queue.is_empty());
                self.step_node(config, at, Input::Members);
            }
            Move::Witness(at, other) => {
                self.step_node(config, at, Input::Row(identity(other), self.nodes[other].row.clone()));
                self.nodes[at].witnesses.answered.push(identity(other));
                self.step_node(config, at, Input::Timer(0));
            }
            Move::Depart(at) => {
                self.crash(at);
                self.forgotten |= 1 << at;
                self.running().for_each(|other| self.nodes[other].sees &= !(1 << at));
                self.running().for_each(|other| self.step_node(config, other, Input::Members));
            }
            Move::Reconcile(at) => {
                self.step_node(config, at, self.next_reconcile_input(config, at).expect("it was possible"))
            }
            Move::Timer(at) if self.nodes[at].slot.awaits_other_nodes() => {
                self.step_node(config, at, Input::Timer(FOR_EVER_MS))
            }
            Move::Timer(at) => self.step_node(config, at, Input::Timer(0)),
            Move::Gossip(from, to) => self.send(from, identity(to), Packet::Row(self.nodes[from].row.clone())),
        }
    }

    /// Removes the next packet of a link.
    pub(super) fn drop_next_packet(&mut self, link: Link) {
        self.pop_packet(link);
    }

    fn pop_packet(&mut self, link: Link) -> Packet {
        let queue = self.links.get_mut(&link).expect("it has a packet");
        let packet = queue.pop_front().expect("empty queues are removed");
        self.links.retain(|_, queue| !queue.is_empty());
        packet
    }

    fn deliver(&mut self, config: &Config, link: Link) {
        let (_, from, to) = link;
        let now = self.now();
        let sender = identity(from);
        let packet = self.pop_packet(link);
        let Node { slot, row, storage, sees, .. } = &mut self.nodes[to];
        let is_fed = |epoch| storage.position().epoch == epoch && storage.links.iter().any(|link| link.0 == sender);

        match packet {
            Packet::Row(_) | Packet::Message(_)
                if config.planted == Some(InjectedBug::OwnersAreDeaf) && slot.is_owner() && self.faulty != 0 => {}
            Packet::Row(row) => self.step_node(config, to, Input::Row(sender, row)),
            Packet::Message(message) => {
                let mine = message.changes().and_then(|_| StorageAtTime(storage, now).change_list(0, usize::MAX));
                self.step_node(config, to, Input::Message(sender, message, mine));
            }
            Packet::Record(Record::Applied { at, event }) if is_fed(at.epoch) => {
                let counts = storage.links.contains(&(sender, true)) && !storage.is_in_doubt && !storage.is_sealed;
                storage.events.extend(event);
                if let Some(confirmed) = storage.confirmed.as_mut().filter(|_| counts) {
                    *confirmed = at.seq.max(*confirmed);
                    for write in self.writes.iter_mut().filter(|write| write.executor == to && write.at == at) {
                        write.acknowledged = Some(now as u8);
                        write.witnesses |= 1 << from;
                    }
                }
            }
            Packet::Record(Record::Refused { epoch }) if is_fed(epoch) => {
                storage.links.retain(|link| link.0 != sender);
                storage.events.push(Event::Lost { epoch, to: sender });
                self.send(to, sender, Packet::Record(Record::Drop { epoch }));
            }
            Packet::Record(Record::Applied { .. } | Record::Refused { .. }) => {}
            Packet::Record(record) => {
                let is_owners = row.owner == sender && contains_node(*sees, from);
                if let Some(reply) = storage.apply(record, identity(to), is_owners, now) {
                    self.links.entry((false, to, from)).or_default().push_back(Packet::Record(reply));
                    self.drop_refusals_of_earlier_copy(from, to);
                }
            }
        }
    }

    pub(super) fn may_write(&self, config: &Config, at: usize) -> bool {
        let storage = &self.nodes[at].storage;
        let has_replica = !storage.is_in_doubt && storage.links.iter().any(|link| link.1);
        let is_allowed = config.policy == PartitionPolicy::Available || self.has_quorum(at);
        self.executes_commands(at) && is_allowed && (config.write_acks == 0 || has_replica)
    }

    pub(super) fn write(&mut self, config: &Config, executor: usize, is_set: bool) {
        let number = self.now() as u8 + 1;
        let mut sent = Vec::new();
        let value = is_set.then_some(number);
        let row = self.nodes[executor].row.clone();
        self.nodes[executor].storage.write(value, number.into(), &mut sent);

        let is_planned_owner =
            |node: &usize| row.has_holder(&identity(*node)) || self.nodes[*node].row.claim.firm >= row.claim.firm;
        let knowing = (0..self.nodes.len()).filter(|node| contains_node(self.nodes[*node].sees, executor));
        self.writes.push(Write {
            value,
            executor,
            at: self.nodes[executor].storage.position(),
            firm: row.claim.firm,
            heirs: (0..self.nodes.len()).filter(is_planned_owner).fold(0, |nodes, node| nodes | 1 << node),
            sleepers: self.frozen & !self.nodes[executor].sees & knowing.fold(0, |nodes, node| nodes | 1 << node),
            witnesses: 1 << executor,
            acknowledged: (config.write_acks == 0).then_some(number),
            is_excused: false,
        });

        self.send_records(executor, sent);
    }

    /// Crashes a node. Its messages in flight may still arrive.
    pub(super) fn crash(&mut self, node: usize) {
        self.crashed |= 1 << node;
        self.links.retain(|(_, _, to), _| *to != node);
        let left = || (0..self.nodes.len()).filter(|node| !contains_node(self.crashed, *node));
        for write in self.writes.iter_mut().filter(|write| write.witnesses & !self.crashed == 0) {
            let is_known = left().any(|node| self.nodes[node].row.claim.firm >= write.firm);
            let may_go_on =
                |node: usize| contains_node(write.heirs, node) && self.nodes[node].storage.data != Data::Nothing;
            // Never excuse the loss of the write if all survivors were frozen when it ran. A node that was frozen knows
            // that its data may be old, so it must not serve a stale value.
            write.is_excused |=
                (!is_known || left().any(may_go_on)) && !left().all(|node| contains_node(write.sleepers, node));
        }
    }

    /// Ends the network partition, and resumes the frozen nodes.
    pub(super) fn heal(&mut self, config: &Config) {
        let frozen = std::mem::take(&mut self.frozen);
        self.cut = 0;
        for at in (0..self.nodes.len()).filter(|at| contains_node(frozen, *at)) {
            if self.nodes.iter().any(|node| !contains_node(node.sees, at)) {
                let others = self.peers_seen_alive(at);
                let node = &mut self.nodes[at];
                let known_before =
                    if node.slot.is_unproven_after_freeze() { node.witnesses.known_before.clone() } else { others };
                node.witnesses = Witnesses { known_before, ..Witnesses::default() };
                self.step_node(config, at, Input::Thaw);
            }
        }
    }

    /// The other nodes that a node takes for alive.
    fn peers_seen_alive(&self, at: usize) -> Vec<Identity> {
        (0..self.nodes.len())
            .filter(|node| *node != at && contains_node(self.nodes[at].sees, *node))
            .map(identity)
            .collect()
    }

    /// Whether a node executes the slot's commands.
    pub(super) fn executes_commands(&self, at: usize) -> bool {
        let Node { slot, storage, witnesses, .. } = &self.nodes[at];
        storage.is_serving()
            && !(slot.is_unproven_after_freeze() && witnesses.has_pending_answers(&self.peers_seen_alive(at)))
    }

    /// Whether the slot no longer needs this leaving node.
    fn may_depart(&self, at: usize) -> bool {
        let Node { slot, row, .. } = &self.nodes[at];
        contains_node(self.leaving, at) && !slot.awaits_other_nodes() && !row.has_holder(&identity(at))
    }

    /// Runs without further faults until nothing changes any more.
    pub(super) fn run_until_stable(&mut self, config: &Config) {
        for _ in 0..20 {
            let before = self.clone();
            for timed in [None].into_iter().chain(self.timed_moves(config).into_iter().map(Some)) {
                timed.iter().for_each(|timed| self.make_move(config, timed));
                for _ in 0..200 {
                    let Some(next) = self.immediate_moves(config).into_iter().next() else { break };
                    self.make_move(config, &next);
                }
            }

            if *self == before {
                return;
            }
        }
    }

    /// Whether the slot has one owner and its replicas, all with the same row and data.
    pub(super) fn is_settled(&self, config: &Config) -> bool {
        let Some(first) = self.running().next() else { return true };
        let owner = &self.nodes[first];
        let planned = self.planned_holders(config, first);

        let is_right = |at: usize| {
            let Node { slot, row, storage, .. } = &self.nodes[at];
            let has_same = (storage.value, storage.has_old) == (owner.storage.value, owner.storage.has_old);
            let holds_right = match planned.contains(&identity(at)) {
                true => has_same && storage.data == if at == first { Data::Own } else { Data::Whole },
                false => storage.data == Data::Nothing,
            };
            *row == owner.row && !slot.awaits_other_nodes() && holds_right
        };

        owner.storage.is_serving() && owner.row.holders().eq(&planned) && self.running().all(is_right)
    }
}

impl InjectedBug {
    fn corrupt_order(self, order: Order) -> Vec<Order> {
        match (self, &order) {
            (Self::NoMerge, Order::Merge(_)) => Vec::new(),
            (Self::LoserDropsAll, Order::Follow { is_replica: false, .. }) => vec![order, Order::Discard],
            (Self::WholeSlotStays, &Order::Own { epoch, start: EpochStartData::WholeDatabase, .. }) => {
                vec![Order::Own { epoch, start: EpochStartData::Failover, replicas: Vec::new() }]
            }
            _ => vec![order],
        }
    }
}
