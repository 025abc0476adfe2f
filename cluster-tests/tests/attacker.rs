//! An attacker on the path between two nodes reads nothing and gets nothing through.
//!
//! Each node runs in a network namespace and advertises the attacker's address. So all its connections and datagrams
//! pass the attacker, which records, repeats, cuts and changes them.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use rondache_cluster_tests::{
    netns::Network,
    wire::{Conn, IO_TIMEOUT},
};
use rondache_protocol::bus::{
    frame,
    hello::{HELLO_LEN_MAX, Refusal},
    identity::ClusterId,
};
use rondache_test_kit::{
    ports::{self, BUS_OFFSET},
    process::{NodeProcess, binary, wait_until_slot_tables_agree},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    time::timeout,
};

/// A marker in the secret, the nodes' names, the key and the value. It must never appear on the wire.
const PLAINTEXT_MARKER: &str = "confidential";
/// The length of a client's write. The attacker recognises writes by their length.
const WRITE_LEN: usize = 100 * PLAINTEXT_MARKER.len();
/// Each side of a bus connection sends a little more than this many bytes as its handshake. The attacker leaves the
/// handshake alone.
const HANDSHAKE_LEN_MIN: usize = 9000;

/// How the attacker tampers with one chunk of bytes that it has read from a connection.
#[derive(Clone, Copy, Debug)]
enum Attack {
    FlipBit,
    Repeat,
    /// Sends the first half and ends the connection.
    Cut,
    /// Sends the bytes back to their sender.
    Reflect,
    /// Sends the bytes of the previous attack instead, which belong to another connection.
    Replace,
}

#[derive(Default)]
struct Attacker {
    next: Option<Attack>,
    last_victim: Vec<u8>,
    /// Attacked connections that a node has closed.
    closed: usize,
    /// All bytes that have passed the attacker.
    recorded: Vec<u8>,
    /// For each closed connection: its target address, and all bytes that the connecting node has sent.
    connections: Vec<(SocketAddr, Vec<u8>)>,
    genuine_datagrams: u64,
}

type SharedAttacker = Arc<Mutex<Attacker>>;

impl Attacker {
    /// Records `bytes`. If they are long enough to be a client's write, applies the pending attack and returns it.
    fn record_and_tamper(&mut self, bytes: &mut Vec<u8>, is_handshake: bool) -> Option<Attack> {
        self.recorded.extend_from_slice(bytes);
        let attack = self.next.take_if(|_| !is_handshake && bytes.len() >= WRITE_LEN)?;
        let earlier = std::mem::replace(&mut self.last_victim, bytes.clone());
        match attack {
            Attack::FlipBit => bytes[WRITE_LEN - 1] ^= 1,
            Attack::Repeat => bytes.extend_from_within(..),
            Attack::Cut => bytes.truncate(WRITE_LEN / 2),
            Attack::Reflect => {}
            Attack::Replace => *bytes = earlier,
        }
        Some(attack)
    }
}

async fn proxy_connection(attacker: SharedAttacker, dialer: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut ends = [dialer, TcpStream::connect(target).await?];
    let mut dialled = Vec::new();
    let mut carried = [0; 2];
    let mut attacks = 0;

    loop {
        let mut read = [0, 1].map(|_| Vec::with_capacity(64 * 1024));
        let [dialer, accepter] = &mut ends;
        let [of_dialer, of_accepter] = &mut read;
        let from = tokio::select! { _ = dialer.read_buf(of_dialer) => 0, _ = accepter.read_buf(of_accepter) => 1 };

        dialled.extend_from_slice(&read[0]);
        let is_handshake = carried[from] < HANDSHAKE_LEN_MIN;
        carried[from] += read[from].len();
        let attack = attacker.lock().record_and_tamper(&mut read[from], is_handshake);
        attacks += usize::from(attack.is_some());

        let to = &mut ends[if matches!(attack, Some(Attack::Reflect)) { from } else { 1 - from }];
        let has_ended = read[from].is_empty() || to.write_all(&read[from]).await.is_err();
        if has_ended || matches!(attack, Some(Attack::Cut)) && to.shutdown().await.is_err() {
            break;
        }
    }

    let mut attacker = attacker.lock();
    attacker.closed += attacks;
    attacker.connections.push((target, dialled));
    Ok(())
}

/// Delivers each datagram four times: corrupted, truncated, intact, and replayed.
async fn proxy_datagrams(attacker: SharedAttacker, socket: UdpSocket, target: SocketAddr) -> io::Result<()> {
    let mut buf = [0; 2048];
    loop {
        let len = socket.recv(&mut buf).await?;
        let genuine = &buf[..len];
        let mut changed = buf[..len].to_vec();
        changed[fastrand::usize(..len)] ^= 1;
        attacker.lock().recorded.extend_from_slice(genuine);
        attacker.lock().genuine_datagrams += 1;
        for datagram in [&changed, &genuine[..fastrand::usize(..len)], genuine, genuine] {
            socket.send_to(datagram, target).await?;
        }
    }
}

/// Starts a TCP and a UDP proxy for the bus address `target`. They listen on the same port at the attacker's IP `own`.
async fn intercept(attacker: SharedAttacker, own: IpAddr, target: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind((own, target.port())).await?;
    tokio::spawn(proxy_datagrams(attacker.clone(), UdpSocket::bind((own, target.port())).await?, target));
    tokio::spawn(async move {
        while let Ok((dialer, _)) = listener.accept().await {
            tokio::spawn(proxy_connection(attacker.clone(), dialer, target));
        }
    });
    Ok(())
}

async fn start_intercepted_cluster(network: &Network, attacker: &SharedAttacker) -> Vec<NodeProcess> {
    let own = network.test_process_addr();
    let mut nodes = Vec::<NodeProcess>::new();
    for machine in 0..2 {
        let addr = SocketAddr::new(network.addr(machine), ports::find_free());
        intercept(attacker.clone(), own, (addr.ip(), addr.port() + BUS_OFFSET).into()).await.expect("a free port");

        let join = nodes.first().map(|first| format!("--join {own}:{}", first.port())).unwrap_or_default();
        let line = format!(
            "--cluster-secret {PLAINTEXT_MARKER}{PLAINTEXT_MARKER} --node-name {PLAINTEXT_MARKER}{machine} --advertise {own} --protected-mode no \
             --write-acks 1 --request-deadline 15s {join}"
        );
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        nodes.push(NodeProcess::start_with(network.command(machine, &binary()), addr, &arguments));
    }

    wait_until_slot_tables_agree(&mut nodes);
    nodes
}

/// Sends the beginning of a recorded connection again. Returns all that the node sends.
async fn replay(target: SocketAddr, recorded: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(target).await.expect("the node listens");
    stream.write_all(recorded).await.expect("the socket has room");
    let mut received = Vec::new();
    // Ignore the read's result: the node may close with a reset.
    let _ = timeout(IO_TIMEOUT, stream.read_to_end(&mut received)).await.expect("the node closes the connection");
    received
}

/// Sums a counter of gossip datagrams over all nodes. `what` is `received` or `refused`.
fn gossip_datagram_count(nodes: &[NodeProcess], what: &str) -> u64 {
    let name = format!("rondache_gossip_datagrams_total{{what=\"{what}\"}}");
    let of_node = |node: &NodeProcess| -> Option<u64> {
        node.admin_get("/metrics").ok()?.1.lines().find_map(|line| line.strip_prefix(&name)?.trim().parse().ok())
    };
    nodes.iter().map(|node| of_node(node).expect("the counter exists")).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn attacker_between_nodes_reads_nothing_and_changes_nothing() {
    let network = match Network::new(2) {
        Ok(network) => network,
        Err(error) => {
            return rondache_test_kit::programs::print_skip_reason(format_args!(
                "no machines with networks of their own: {error}"
            ));
        }
    };

    let attacker = SharedAttacker::default();
    let mut nodes = start_intercepted_cluster(&network, &attacker).await;
    let key = PLAINTEXT_MARKER.as_bytes();
    let piece = PLAINTEXT_MARKER.repeat(WRITE_LEN / PLAINTEXT_MARKER.len());

    let mut writes = 0;
    for attack in [Attack::FlipBit, Attack::Repeat, Attack::Cut, Attack::Reflect, Attack::Replace] {
        // Write through each node. At the key's owner the attack hits the replication stream, otherwise the forwarded
        // request.
        for node in &mut nodes {
            attacker.lock().next = Some(attack);
            let mut client = Conn::open(node.addr()).await.expect("it listens");
            client.call(&[b"APPEND", key, piece.as_bytes()]).await.expect("a new link carries the write");
            writes += 1;
            node.wait_until(&format!("closed its link after {attack:?}"), |_| attacker.lock().closed == writes);
        }
    }

    let connections = attacker.lock().connections.clone();
    let hellos = connections.iter().filter_map(|(target, recorded)| {
        let (_, len) = frame::decode(recorded, HELLO_LEN_MAX).ok()??;
        Some((*target, &recorded[..len]))
    });
    let hellos: Vec<_> = hellos.collect();
    assert!(hellos.len() >= writes);

    let id = nodes[0].cluster_id().and_then(|id| u128::from_str_radix(&id, 16).ok());
    for (target, hello) in hellos {
        assert!(replay(target, hello).await.ends_with(&Refusal::WrongSecret { mine: id.map(ClusterId) }.to_frame()));
    }

    for node in &nodes {
        let value = Conn::open(node.addr()).await.expect("it listens").call(&[b"GET", key]).await.expect("it serves");
        assert!(value.as_bytes() == Some(piece.repeat(writes).as_bytes()), "each write ran once, unchanged");
    }

    let accepted = gossip_datagram_count(&nodes, "received");
    assert!(gossip_datagram_count(&nodes, "refused") > 0);
    let attacker = attacker.lock();
    assert!((1..=attacker.genuine_datagrams).contains(&accepted), "{accepted} of {}", attacker.genuine_datagrams);
    assert!(!attacker.recorded.windows(PLAINTEXT_MARKER.len()).any(|bytes| bytes == key));
}
