//! Shared by the server's fuzz targets: a node without sockets, and the division of an input into messages.

use std::{cell::RefCell, sync::Arc};

use rondache_cluster::{
    member::{Addrs, MemberInfo, WEIGHT_ONE},
    storage::{Order, Storage},
};
use rondache_config::settings::Settings;
use rondache_node::Node;
use rondache_peers::routing::Peer;
use rondache_protocol::{
    bus::{
        forward::{ForwardEncoder, RequestOptions, kind},
        identity::{Identity, NodeId},
    },
    slot::SLOTS,
};
use rondache_runtime::{
    remote::owner::SocketlessLink,
    replication::{Replication, ReplicationReceivers, storage::NodeStorage},
};
use tokio::runtime::{Builder, Runtime};

/// After this many inputs the node is replaced, which bounds its memory. Until then each input sees the state that
/// earlier inputs have left.
const INPUTS_PER_NODE: u64 = 10_000;

/// The longest string value. With the default of 512 MiB, a few SETRANGE would take most of the time.
const VALUE_LEN_MAX: usize = 64 * 1024;

/// A key in a slot of the peer.
pub const KEY_OF_PEER: &[u8] = b"foo";

/// A key in a slot of this node.
const OWN_KEY: &[u8] = b"bar";

/// A node in a cluster with one peer, which owns the upper half of the slots.
pub struct World {
    /// Receives the streams of effects from a peer.
    pub replication: Arc<Replication>,
    /// A connection for remote requests.
    pub wire: SocketlessLink,
    /// The peer.
    pub peer: Identity,
    /// Accepts the tasks of blocked commands, and never runs them.
    runtime: Runtime,
    /// Receives the node's reports, which are ignored.
    _outlets: ReplicationReceivers,
    inputs: u64,
}

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

impl World {
    /// Runs an input on this thread's node.
    pub fn with(run: impl FnOnce(&mut Self)) {
        WORLD.with_borrow_mut(|world| {
            if world.as_ref().is_none_or(|world| world.inputs >= INPUTS_PER_NODE) {
                *world = Some(Self::new());
            }
            if let Some(world) = world {
                world.inputs += 1;
                let runtime = world.runtime.handle().clone();
                let _inside = runtime.enter();
                run(world);
            }
        });
    }

    /// The number of inputs that this node has got so far, including the current one.
    pub fn number(&self) -> u64 {
        self.inputs
    }

    fn new() -> Self {
        let node = Node::new(Settings { bulk_len_max: VALUE_LEN_MAX, ..Settings::default() });
        let MemberInfo { identity: peer, addrs, .. } = member(7);
        node.cluster.routing.put_peer(Peer { identity: peer, addrs, hostname: None, is_dead: false });
        node.cluster.routing.set_clustered(true);
        let (replication, outlets) = Replication::new(node.clone(), 1);
        let mut storage = NodeStorage::new(replication.clone());
        for slot in SLOTS / 2..SLOTS {
            storage.execute_order(slot, Order::Follow { epoch: 0, owner: Some(peer), is_replica: false });
            storage.execute_order(slot, Order::Discard);
        }
        let runtime = Builder::new_current_thread().enable_time().build().expect("a timer");
        Self { replication, wire: SocketlessLink::new(&node), peer, runtime, _outlets: outlets, inputs: 0 }
    }
}

/// Runs a script with these arguments. Panics unless it returns `true`.
pub fn assert_script_returns_true(script: &str, arguments: &[&[u8]]) {
    let script = format!("return assert((function() {script} end)()) and 'it holds'");
    let words = [&[b"EVAL_RO".as_slice(), script.as_bytes(), b"1", OWN_KEY], arguments].concat();
    let request = rondache_protocol::resp::client::encode_request(&words);
    World::with(|world| {
        let mut payload = Vec::new();
        let mut encoder = ForwardEncoder::begin(&mut payload, 1, 1);
        encoder.push_request(&mut payload, RequestOptions::default(), world.number(), &request);
        encoder.finish(&mut payload);
        let reply = world.wire.handle_request_frame(kind::FORWARD, &payload).expect("a well-formed frame");
        assert!(reply.ends_with(b"it holds\r\n"), "{}", reply.escape_ascii());
    });
}

/// A member's description of itself.
pub fn member(id: u128) -> MemberInfo {
    let addr = ([127, 0, 0, 1], 7000 + id as u16).into();
    MemberInfo {
        identity: Identity { generation: 1, id: NodeId(id) },
        is_name_configured: false,
        version: 1,
        name: String::new(),
        addrs: Addrs { client: addr, redirect: addr, replica: addr, bus: addr, admin: addr, tls: None },
        weight: WEIGHT_ONE,
        capacity: Default::default(),
        dir_id: None,
        zone: String::new(),
        is_leaving: false,
        is_slow: false,
        hostname: None,
        lagging: Default::default(),
        protocol: (3, 3),
        release: [0; 3],
    }
}

/// Splits a fuzz input into messages, each prefixed by a one-byte length.
pub fn pieces(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = input.split_first()?;
        let (piece, rest) = rest.split_at(usize::from(*len).min(rest.len()));
        input = rest;
        Some(piece)
    })
}

/// A message after an attacker's changes. Each pair of bytes flips bits at one position, or appends a byte if the
/// position is beyond the end. A single last byte is the length to which the message is cut.
pub fn changed(message: &[u8], changes: &[u8]) -> Vec<u8> {
    let mut message = message.to_vec();
    for change in changes.chunks(2) {
        let at = usize::from(change[0]);
        match (change.get(1), message.get_mut(at)) {
            (Some(bits), Some(byte)) => *byte ^= bits,
            (Some(byte), None) => message.push(*byte),
            (None, _) => message.truncate(at),
        }
    }
    message
}
