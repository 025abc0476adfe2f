//! The `cluster` thread: gossip, the bus port and the control links. It has a runtime of its own, so that no load on
//! the storage makes a node look dead.
//!
//! ```text
//!            UDP ─────► driver ◄───── commands (any thread)
//! bus port (TCP) ─► handshake ─┬─ Ask, Control ─► driver ─► View, control messages ─► coordinator
//!                              └─ Forward, Replicate ─► OnStream ─► a worker
//! ```
//!
//! | module | holds |
//! |---|---|
//! | `driver` | drives the membership's state machine |
//! | [`joining`] | finding the cluster, or starting it |
//! | [`net`] | what other threads use |
//! | `reach` | makes failure detection depend on the paths that data takes |
//! | `resolve` | the addresses of seeds |
//! | [`seeds`] | where to look for the cluster, and which node starts it |

mod driver;
pub mod joining;
pub mod net;
mod reach;
mod resolve;
pub mod seeds;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::{SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
    thread,
    time::Instant,
};

use rondache_cluster::{
    member::{MemberInfo, View},
    membership::GossipSettings,
};
use rondache_protocol::bus::identity::Identity;
use rondache_system::socket;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::{
    driver::Driver,
    joining::ClusterSearch,
    net::{ClusterMergeStep, ClusterNet},
};
use super::{
    bus::{
        control::Control,
        credentials::{AddressCheck, Credentials, truncate_name},
        handshakes::HandshakeLimiter,
        links::ControlLinks,
        listener::{BusListener, OnRefusal, OnStream},
    },
    problems::Problems,
    status::GossipStats,
};
use crate::meter::{InFlightCharge, Meter};

/// The capacity of the channel from the bus port to the driver. When it is full, the links wait.
const INBOUND_CHANNEL_CAPACITY: usize = 256;
/// Control messages that may wait for the coordinator. Beyond that, the newest is dropped and counted.
const CONTROL_CHANNEL_CAPACITY: usize = 4096;
/// Commands that may wait for the driver. Beyond that, the sender waits.
const COMMAND_CHANNEL_CAPACITY: usize = 64;
/// The capacity of the channel for reports that a member's address refuses connections. Further reports are dropped,
/// which is harmless because they are repeated.
const ABSENT_MEMBER_CHANNEL_CAPACITY: usize = 64;
/// Bytes of datagrams that the system buffers while the thread is busy.
const UDP_BUFFER_LEN: usize = 1024 * 1024;
/// Connections that the system queues before they are accepted.
const BACKLOG: i32 = 511;

/// The parameters of the cluster thread.
pub struct Options {
    /// This node's own info. Names and zones that are too long are truncated.
    pub me: MemberInfo,
    /// The cluster's name.
    pub cluster_name: String,
    /// The secret that the cluster's members share. May be empty.
    pub secret: String,
    /// Where to look for the cluster. Without any address this node starts one at once.
    pub search: ClusterSearch,
    /// The settings of failure detection.
    pub tuning: GossipSettings,
    /// The bus port's sockets: see [`bind`].
    pub sockets: Sockets,
    /// Which nodes may be members.
    pub admits: AddressCheck,
    /// Receives accepted connections for remote requests, replication and relaying.
    pub on_stream: OnStream,
    /// Called for refused connections.
    pub on_refusal: OnRefusal,
    /// The counters.
    pub stats: Arc<GossipStats>,
    /// Collects network problems for operators.
    pub problems: Arc<Problems>,
    /// Counts the thread's memory.
    pub memory: Arc<dyn Meter>,
    /// Ends the thread when it is cancelled.
    pub shutdown: CancellationToken,
}

/// The bus port: TCP and, on the same port, UDP.
#[derive(Debug)]
pub struct Sockets {
    tcp: TcpListener,
    udp: UdpSocket,
}

impl Sockets {
    /// The address that was bound, with its actual port.
    ///
    /// # Errors
    /// The system's error.
    pub fn addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }
}

/// Binds the bus port, or any free one for port 0.
///
/// # Errors
/// The address is in use or does not belong to this machine.
pub fn bind(addr: SocketAddr) -> io::Result<Sockets> {
    // A free TCP port may be in use for UDP. Then another one is tried.
    let attempts = if addr.port() == 0 { 16 } else { 1 };
    let mut result = Err(io::ErrorKind::AddrInUse.into());
    for _ in 0..attempts {
        let tcp = socket::bind(addr, BACKLOG)?;
        result = bind_udp(tcp.local_addr()?).map(|udp| Sockets { tcp, udp });
        if result.is_ok() {
            break;
        }
    }
    result
}

fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    // Best effort: the kernel may cap the buffer's size.
    let _ = socket.set_recv_buffer_size(UDP_BUFFER_LEN);
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

/// A control message that waits in a queue, with its sender. The `InFlightCharge` counts the message's memory so that
/// no key is evicted for it. Drop the charge only after the message.
pub type QueuedControl = (Identity, Control, InFlightCharge);

/// The thread, and its channels.
#[derive(Debug)]
pub struct ClusterThreadHandles {
    /// The handle through which other threads use the cluster thread.
    pub net: ClusterNet,
    /// Control messages for the coordinator.
    pub control: mpsc::Receiver<QueuedControl>,
    /// Control messages about long-running scripts. They bypass the coordinator, which may be blocked on a shard that
    /// such a script has locked.
    pub scripts: mpsc::Receiver<QueuedControl>,
    /// The steps of a merge with another cluster.
    pub merges: mpsc::Receiver<ClusterMergeStep>,
    /// The thread's runtime, for other tasks of the cluster layer. It ends with the thread.
    pub runtime: tokio::runtime::Handle,
    /// The thread.
    pub thread: thread::JoinHandle<()>,
}

/// Starts the cluster thread.
///
/// # Errors
/// The system's error for a thread, a runtime or a socket.
pub fn start(options: Options) -> io::Result<ClusterThreadHandles> {
    let Options {
        mut me,
        cluster_name,
        secret,
        search,
        tuning,
        sockets,
        admits,
        on_stream,
        on_refusal,
        stats,
        problems,
        memory,
        shutdown,
    } = options;

    me.name = truncate_name(&me.name).to_owned();
    me.zone = truncate_name(&me.zone).to_owned();
    let runtime = memory.build_metered_runtime()?;
    let credentials = Arc::new(
        Credentials::new(me.identity, &cluster_name, &secret, admits).with_suspicion_timeout(tuning.suspicion),
    );

    let (view_sender, view) = watch::channel(Arc::new(View::default()));
    let (joined_sender, joined) = watch::channel(None);
    let (addresses_sender, addresses) = watch::channel(Default::default());
    let (links, keeper) = ControlLinks::new();
    let (inbound_sender, inbound) = mpsc::channel(INBOUND_CHANNEL_CAPACITY);
    let (control_sender, control) = mpsc::channel(CONTROL_CHANNEL_CAPACITY);
    let (scripts_sender, scripts) = mpsc::channel(CONTROL_CHANNEL_CAPACITY);
    let (merges_sender, merges) = mpsc::channel(COMMAND_CHANNEL_CAPACITY);
    let (commands_sender, commands) = mpsc::channel(COMMAND_CHANNEL_CAPACITY);
    let (absent_sender, absent) = mpsc::channel(ABSENT_MEMBER_CHANNEL_CAPACITY);

    let net = ClusterNet {
        view: view.clone(),
        joined,
        addresses,
        links: links.clone(),
        credentials: credentials.clone(),
        commands: commands_sender,
    };

    let bus = Arc::new(BusListener {
        credentials: credentials.clone(),
        handshakes: HandshakeLimiter::default(),
        view: view.clone(),
        on_stream,
        on_refusal,
        inbound: inbound_sender,
        memory: memory.clone(),
        refusal_log_limiter: std::sync::Mutex::default(),
        started: Instant::now(),
    });

    let handle = runtime.handle().clone();
    let (udp, tcp) = {
        let _entered = runtime.enter();
        (tokio::net::UdpSocket::from_std(sockets.udp)?, tokio::net::TcpListener::from_std(sockets.tcp)?)
    };
    let driver = Driver::new(
        driver::DriverChannels {
            udp,
            inbound,
            commands,
            absent,
            absent_sender: absent_sender.clone(),
            view: view_sender,
            joined: joined_sender,
            addresses: addresses_sender,
            control: control_sender,
            scripts: scripts_sender,
            links,
            merges: merges_sender,
            stats,
            problems,
        },
        credentials.clone(),
        me,
        search,
        tuning,
    );

    let thread = memory.spawn_metered_thread(
        "cluster",
        Box::new(move || {
            runtime.block_on(async move {
                tokio::select! {
                    () = shutdown.cancelled() => {}
                    () = driver.run() => {}
                    () = bus.run(tcp) => {}
                    () = keeper.run(credentials, view, absent_sender) => {}
                }
            });
            // Do not wait for blocking tasks that other modules have spawned on this runtime.
            runtime.shutdown_background();
        }),
    )?;

    Ok(ClusterThreadHandles { net, control, scripts, merges, runtime: handle, thread })
}
