//! Several nodes in one process. The tests move the frames between them by hand.

mod clocks;
mod commands;
mod handoff;
mod large;
mod links;
mod random;
mod refusals;
mod rejoin;
mod unconfirmed;
mod writes;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use rondache_cluster::{
    member::Addrs,
    storage::{Data, EpochStartData, Event, Order, Storage},
};
use rondache_commands::executor::{
    execute::ThreadResources,
    harness::{run_on, show_reply},
};
use rondache_config::settings::Settings;
use rondache_node::{Node, session::Session};
use rondache_peers::routing::Peer;
use rondache_protocol::{
    bus::{
        identity::Identity,
        replicate::{Ack, SlotPosition, put_ack},
    },
    slot::slot_of,
    time::{BootTime, UnixTime},
};
use rondache_store::{
    keyspace::{CommandContext, Keyspace, WrittenSlot},
    observer::NoObserver,
    replicate::testing::{KeyDigests, slot_key_digests},
};

use super::{
    Replication, ReplicationReceivers,
    apply::Applier,
    mover::{Mover, Step},
    storage::NodeStorage,
};

/// The time at which the tests begin.
const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

/// A database that by default has all its keys in one slot.
const WHOLE_DB: usize = 8;

struct TestNode {
    node: Arc<Node>,
    replication: Arc<Replication>,
    storage: NodeStorage,
    mover: Mover,
    outlets: ReplicationReceivers,
    session: Session,
    tools: ThreadResources,
    /// The streams that the node receives.
    appliers: BTreeMap<(Identity, u16), Applier>,
    written: Vec<WrittenSlot>,
}

impl TestNode {
    fn new(seed: u64) -> Self {
        let node = Node::new(Settings { ttl_jitter_percent: 0, ..Settings::default() });
        node.cluster.routing.set_clustered(true);
        assert!(node.store.reseed(7, Default::default()));

        let (replication, outlets) = Replication::new(node.clone(), 2);
        let addr = SocketAddr::from(([127, 0, 0, 1], 0));
        let session = Session::logged_in(node.clients.register(addr, addr, -1, NOW));

        Self {
            storage: NodeStorage::with_clock(replication.clone(), || NOW),
            mover: Mover::new(replication.clone(), NOW),
            node,
            replication,
            outlets,
            session,
            tools: ThreadResources::new(seed),
            appliers: BTreeMap::new(),
            written: Vec::new(),
        }
    }

    fn identity(&self) -> Identity {
        self.node.cluster.identity
    }

    /// Runs a command at this time. Its words are separated by spaces.
    fn run_at(&mut self, now: UnixTime, line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let reply = run_on(&self.node, &mut self.session, &mut self.tools, &words, CommandContext::background_at(now));
        show_reply(&reply)
    }

    fn run(&mut self, line: &str) -> String {
        self.run_at(NOW, line)
    }

    /// The digest of each key that the node holds in the slot.
    fn content(&self, slot: u16) -> KeyDigests {
        slot_key_digests(&self.node.store, slot)
    }

    fn position(&self, slot: u16) -> SlotPosition {
        self.storage.local_data_state(slot).expect("no lock is held").at
    }

    fn is_behind(&self, slot: u16) -> bool {
        self.storage.local_data_state(slot).is_some_and(|held| held.data == Data::Behind)
    }

    /// Makes this node route the slot to `owner`, and discard its own data of the slot.
    fn discard_and_route_to(&mut self, slot: u16, epoch: u64, owner: Option<Identity>) {
        self.storage.execute_order(slot, Order::Follow { epoch, owner, is_replica: false });
        self.storage.execute_order(slot, Order::Discard);
    }

    fn drain_events(&mut self) -> Vec<(u16, Event)> {
        self.replication.tick();
        self.replication.check_for_lost_replicas(rondache_protocol::slot::SLOTS);
        std::iter::from_fn(|| self.outlets.events.try_recv().ok()).collect()
    }

    /// Runs all queued slot copies to completion.
    fn finish_slot_copies(&mut self) {
        while self.mover.step(0, NOW) != Step::Idle {}
    }
}

struct World(Vec<TestNode>);

impl World {
    /// Nodes that know each other.
    fn new(count: usize, seed: u64) -> Self {
        let nodes: Vec<TestNode> = (0..count).map(|index| TestNode::new(seed + index as u64)).collect();
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
        let addrs =
            Addrs { client: nowhere, redirect: nowhere, replica: nowhere, bus: nowhere, admin: nowhere, tls: None };
        for node in &nodes {
            for peer in &nodes {
                let peer = Peer { identity: peer.identity(), addrs, hostname: None, is_dead: false };
                node.node.cluster.routing.put_peer(peer);
            }
        }
        Self(nodes)
    }

    fn id(&self, index: usize) -> Identity {
        self.0[index].identity()
    }

    /// Makes the first node the owner of a slot. The other nodes route the slot to it, and are not replicas.
    fn assign_slot_to_first_node(&mut self, slot: u16) {
        let owner = self.id(0);
        self.0[0]
            .storage
            .execute_order(slot, Order::Own { epoch: 1, start: EpochStartData::Continued, replicas: Vec::new() });
        for node in &mut self.0[1..] {
            node.discard_and_route_to(slot, 1, Some(owner));
        }
    }

    /// Moves the waiting frames of the streams between two nodes, and the acknowledgements back. Returns the number of
    /// frames.
    fn deliver_frames_and_acks(&mut self, from: usize, to: usize) -> usize {
        self.deliver_frames(from, to, true)
    }

    /// Like [`Self::deliver_frames_and_acks`]. If `is_answered` is not set, the acknowledgements are lost.
    fn deliver_frames(&mut self, from: usize, to: usize, is_answered: bool) -> usize {
        let owner = self.id(from);
        let replica = self.id(to);
        let mut moved = 0;
        for stream in self.0[from].replication.streams() {
            if stream.to != replica {
                continue;
            }

            let mut frames = Vec::new();
            stream.take_frames(&mut frames, usize::MAX);
            moved += frames.len();

            let mut acks = Vec::new();
            let receiver = &mut self.0[to];
            let applier = receiver
                .appliers
                .entry((owner, stream.stream))
                .or_insert_with(|| Applier::new(&receiver.replication, owner, stream.stream, stream.session));
            for frame in &frames {
                applier.apply(&frame.bytes, &mut acks).expect("a frame");
            }

            put_ack(&mut acks, &Ack::Applied { position: applier.applied_position() });
            if is_answered {
                self.0[from].replication.on_acks(&stream, &acks).expect("answers");
            }
        }
        moved
    }

    /// Moves frames between all nodes until none is left.
    fn deliver_all_frames(&mut self) {
        loop {
            let mut moved = 0;
            for from in 0..self.0.len() {
                for to in (0..self.0.len()).filter(|to| *to != from) {
                    moved += self.deliver_frames_and_acks(from, to);
                }
            }
            if moved == 0 {
                return;
            }
        }
    }

    /// Breaks the connection between two nodes: frames under way are lost. Then the next connection resumes the
    /// streams.
    fn reconnect(&mut self, from: usize, to: usize) {
        let owner = self.id(from);
        let replica = self.id(to);
        for stream in self.0[from].replication.streams() {
            if stream.to == replica {
                // These frames are lost on the way.
                stream.take_frames(&mut Vec::new(), usize::MAX);

                let mut first = Vec::new();
                let applier = self.0[to].appliers.get(&(owner, stream.stream));
                applier.into_iter().for_each(|applier| applier.append_earlier_refusals(&mut first));
                put_ack(&mut first, &Ack::Applied { position: applier.map_or(0, Applier::applied_position) });
                self.0[from].replication.resume_stream_from_acks(&stream, &first).expect("answers");
            }
        }
    }

    /// Makes a complete replica of a slot on node `to`, and lists it as in sync.
    fn replicate(&mut self, slot: u16, from: usize, to: usize) {
        let replica = self.id(to);
        self.0[from].storage.execute_order(slot, Order::Fill(replica));
        self.0[from].finish_slot_copies();
        self.deliver_all_frames();

        let events = self.0[from].drain_events();
        assert!(
            events.iter().any(|event| matches!(event, (_, Event::Synced { to, .. }) if *to == replica)),
            "{events:?}"
        );

        let owner = self.id(from);
        let epoch = self.0[from].position(slot).epoch;
        self.0[from].storage.execute_order(slot, Order::List(replica));
        self.0[to].storage.execute_order(slot, Order::Follow { epoch, owner: Some(owner), is_replica: true });
        self.assert_nothing_to_merge(slot, from, to);
    }

    /// Hands a slot off to a replica. The former owner and the nodes in `others` are its replicas afterwards.
    fn hand_off(&mut self, slot: u16, from: usize, to: usize, others: &[usize]) {
        let epoch = self.0[from].position(slot).epoch;
        self.0[from].storage.execute_order(slot, Order::Park);
        self.deliver_all_frames();

        let taker = self.id(to);
        let events = self.0[from].drain_events();
        assert!(events.contains(&(slot, Event::CaughtUp { epoch, to: taker })), "{events:?}");

        let replicas = std::iter::once(from).chain(others.iter().copied()).map(|at| self.id(at)).collect();
        let epoch = epoch + 1;
        self.0[to].storage.execute_order(slot, Order::Own { epoch, start: EpochStartData::Continued, replicas });
        for at in std::iter::once(from).chain(others.iter().copied()) {
            self.0[at].storage.execute_order(slot, Order::Follow { epoch, owner: Some(taker), is_replica: true });
        }

        self.deliver_all_frames();
        assert_eq!(self.0[to].drain_events(), []);
        self.assert_nothing_to_merge(slot, from, to);
    }

    /// Asserts that neither node's change list would delete a key of the other, if they were merged as after a
    /// partition.
    fn assert_nothing_to_merge(&self, slot: u16, a: usize, b: usize) {
        let [a, b] = [a, b].map(|at| {
            self.0[at].node.store.with_slot_control(slot, |control| control.changes(usize::MAX, BootTime::ZERO))
        });
        assert_eq!(
            a.changes_missing_from(&b)
                .chain(b.changes_missing_from(&a))
                .find(|change| change.kind.outdates_earlier_value()),
            None
        );
    }

    #[track_caller]
    fn assert_same(&self, slot: u16, a: usize, b: usize, context: &str) {
        let a = self.0[a].content(slot);
        let b = self.0[b].content(slot);
        for (key, value) in &a {
            assert_eq!(b.get(key), Some(value), "{context}: {key:?} of the owner differs in the replica");
        }
        assert_eq!(a.len(), b.len(), "{context}: the replica holds keys that the owner does not");
    }

    /// Lowers the encoding limits, so that a collection becomes a hash table at its third member.
    fn lower_encoding_limits(&mut self) {
        for node in &mut self.0 {
            for limit in ["set-max-intset", "set-max-listpack", "zset-max-listpack", "hash-max-listpack"] {
                node.run(&format!("CONFIG SET {limit}-entries 2"));
            }
            assert_eq!(node.node.settings.load().encoding.zset_max_listpack_entries, 2);
        }
    }
}
