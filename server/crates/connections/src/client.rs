//! The part of a connection that the rest of the node can access, and the registry of all connections.

use std::{
    fmt::Write as _,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU8, AtomicU64, AtomicUsize,
            Ordering::{self, Relaxed},
        },
    },
};

use dashmap::DashMap;
use parking_lot::{Mutex, MutexGuard};
use rondache_acl::user::DEFAULT_USER;
use rondache_config::settings::{OutputLimit, OutputLimits};
use rondache_protocol::time::{AtomicUnixTime, UnixTime};
use rondache_request::table::LastCommand;
use tokio_util::sync::DropGuard;

use super::mailbox::Mailbox;

/// A client's connection.
#[derive(Debug)]
pub struct Client {
    /// Unique in the cluster, and never 0: see [`Clients::new`].
    pub id: u64,
    /// The client's address. Loopback for the Unix socket.
    pub addr: SocketAddr,
    /// The node's address. Loopback for the Unix socket.
    pub local_addr: SocketAddr,
    /// The socket's file descriptor, for CLIENT LIST.
    pub(crate) fd: i32,
    /// When the client connected.
    pub created_at: UnixTime,
    /// Messages to the client.
    pub mailbox: Mailbox,
    /// When the client last sent something.
    active_at: AtomicUnixTime,
    /// Facts for CLIENT LIST. The connection updates them when they change.
    facts: Mutex<ClientFacts>,
    /// Bytes received.
    bytes_in: AtomicU64,
    /// Bytes sent.
    bytes_out: AtomicU64,
    /// Commands executed.
    commands: AtomicU64,
    /// The last command, packed: see [`LastCommand`]. `u64::MAX`: none yet.
    pub(crate) last_command: AtomicU64,
    /// Whether the protocol version is RESP3. Other threads need it to encode messages.
    is_resp3: AtomicBool,
    /// Whether the client wants a message when slots get other owners: see
    /// `lifecycle/topology_push.rs`.
    wants_topology: AtomicBool,
    /// Whether the client is connected to the redirect port.
    pub(crate) is_redirecting: AtomicBool,
    /// Whether the node addresses that this client gets must be those of the TLS ports.
    uses_tls: AtomicBool,
    /// Whether the client is logged in, gets all replies, and has neither subscriptions nor tracking.
    pub(crate) is_plain: AtomicBool,
    /// Whether earlier requests of the client still wait for their replies, for example from other nodes.
    awaits_replies: AtomicBool,
    /// While a script blocks the client's worker, `net/standin.rs` replies to the client without access to its session.
    /// These bits record whether the commands handled there have ended, opened or failed the client's transaction
    /// (MULTI), and whether its input had to wait. `standin.rs` defines the bits, and applies them to the session
    /// afterwards.
    missed_steps: AtomicU8,
    /// Whether the client has any subscriptions.
    pub(crate) is_subscribed: AtomicBool,
    /// Whether the client's invalidations were redirected to a connection that has ended.
    pub(crate) has_broken_redirect: AtomicBool,
    /// A [`RemoteWait`] as a number: whether the client's command is blocked at another node, and whether CLIENT
    /// UNBLOCK has asked to end that wait.
    pub(crate) remote_wait: AtomicU8,
    /// The guard given to `hold_during_remote_wait`, dropped when the client's command is no longer blocked at another
    /// node. No other lock is taken while this one is held.
    wait_guard: Mutex<Option<Arc<DropGuard>>>,
    /// The number of received bytes that were not executed yet, and the size of their buffer.
    query: (AtomicUsize, AtomicUsize),
}

/// The values of [`Client::remote_wait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoteWait {
    /// The client's command is not blocked at another node.
    None = 0,
    /// The command is blocked at another node.
    Waiting = 1,
    /// The command is still blocked, and the request to unblock it has been sent.
    Ending = 2,
    /// CLIENT UNBLOCK has asked to end the wait as if it had timed out.
    EndAsTimeout = 3,
    /// CLIENT UNBLOCK has asked to end the wait with an error.
    EndAsError = 4,
}

/// Classes of clients, as in CLIENT LIST TYPE and `client-output-buffer-limit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientClass {
    /// Clients that are in no other class.
    Normal,
    /// Clients with subscriptions.
    PubSub,
    /// Accepted for compatibility with Redis. It matches no client, because replicas do not use client connections.
    Replica,
    /// Accepted for compatibility with Redis. It matches no client, because owners do not use client connections.
    Primary,
}

impl ClientClass {
    /// The class with this name, ignoring case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        const NAMES: [(&[u8], ClientClass); 6] = [
            (b"normal", ClientClass::Normal),
            (b"pubsub", ClientClass::PubSub),
            (b"replica", ClientClass::Replica),
            (b"slave", ClientClass::Replica),
            (b"primary", ClientClass::Primary),
            (b"master", ClientClass::Primary),
        ];
        NAMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, class)| *class)
    }
}

/// Facts about a connection for CLIENT LIST.
#[derive(Clone, Debug, Default)]
pub struct ClientFacts {
    /// The path of the Unix socket, if the client is connected to that.
    pub unix_socket: Option<Arc<str>>,
    /// The name of the client's user. `None` if it has none, because it represents another node.
    pub user: Option<Arc<str>>,
    /// CLIENT SETNAME
    pub name: String,
    /// CLIENT SETINFO LIB-NAME
    pub lib_name: String,
    /// CLIENT SETINFO LIB-VER
    pub lib_ver: String,
    /// CLIENT CAPA, with one letter for each capability that Valkey knows.
    pub capabilities: &'static str,
    /// The selected database.
    pub db: usize,
    /// The client's RESP version: 2 or 3.
    pub resp: u8,
    /// Channels subscribed to.
    pub channels: usize,
    /// Patterns subscribed to.
    pub patterns: usize,
    /// Shard channels subscribed to.
    pub shard_channels: usize,
    /// The number of commands queued in MULTI. `None` outside of a transaction.
    pub queued: Option<usize>,
    /// The size of the queued commands in bytes.
    pub queued_bytes: usize,
    /// The number of watched keys.
    pub watched: usize,
    /// Whether the client is blocked by a command.
    pub is_blocked: bool,
    /// Whether the client uses MONITOR.
    pub is_monitor: bool,
    /// Whether the client uses client-side caching (CLIENT TRACKING).
    pub(crate) is_tracking: bool,
    /// Whether the client tracks keys in broadcast mode (BCAST).
    pub(crate) is_broadcast: bool,
    /// READONLY
    pub is_readonly: bool,
    /// CLIENT NO-EVICT
    pub no_evict: bool,
    /// CLIENT NO-TOUCH
    pub no_touch: bool,
    /// The target of CLIENT TRACKING's REDIRECT. 0: none.
    pub redirect: u64,
}

/// All connections.
#[derive(Debug, Default)]
pub struct Clients {
    next_id: AtomicU64,
    by_id: DashMap<u64, Arc<Client>>,
    /// Held while choosing which clients to close for `maxmemory-clients`. Lock order: before any client's locks.
    evicting: Mutex<()>,
}

impl Clients {
    /// An empty registry. Its ids begin at a random number, so that those of different nodes do not meet. They stay
    /// below 2^53, which JavaScript and Lua can represent.
    pub fn new(random: u64) -> Self {
        Self { next_id: AtomicU64::new(random >> 12), ..Self::default() }
    }

    /// Registers a new connection.
    pub fn register(&self, addr: SocketAddr, local_addr: SocketAddr, fd: i32, now: UnixTime) -> Arc<Client> {
        let client = self.create(addr, local_addr, fd, now);
        self.by_id.insert(client.id, client.clone());
        client
    }

    /// Creates a client that CLIENT LIST does not show: another node, or the embedding service.
    pub fn create_unregistered(&self, addr: SocketAddr, local_addr: SocketAddr, now: UnixTime) -> Arc<Client> {
        self.create(addr, local_addr, -1, now)
    }

    /// Creates an unregistered `Client` for the client `id` of another node. `link` is the connection from that node.
    pub fn of_other_node(id: u64, link: &Client) -> Arc<Client> {
        Self::with_id(id, link.addr, link.local_addr, -1, link.created_at)
    }

    fn create(&self, addr: SocketAddr, local_addr: SocketAddr, fd: i32, now: UnixTime) -> Arc<Client> {
        Self::with_id(self.next_id.fetch_add(1, Ordering::Relaxed) + 1, addr, local_addr, fd, now)
    }

    fn with_id(id: u64, addr: SocketAddr, local_addr: SocketAddr, fd: i32, now: UnixTime) -> Arc<Client> {
        Arc::new(Client {
            id,
            addr,
            local_addr,
            fd,
            created_at: now,
            mailbox: Mailbox::default(),
            active_at: AtomicUnixTime::new(now),
            facts: Mutex::new(ClientFacts { resp: 2, ..ClientFacts::default() }),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            last_command: AtomicU64::new(u64::MAX),
            is_resp3: AtomicBool::new(false),
            wants_topology: AtomicBool::new(false),
            is_redirecting: AtomicBool::new(false),
            uses_tls: AtomicBool::new(false),
            is_plain: AtomicBool::new(false),
            awaits_replies: AtomicBool::new(false),
            missed_steps: AtomicU8::new(0),
            is_subscribed: AtomicBool::new(false),
            has_broken_redirect: AtomicBool::new(false),
            remote_wait: AtomicU8::new(0),
            wait_guard: Mutex::default(),
            query: (AtomicUsize::new(0), AtomicUsize::new(0)),
        })
    }

    /// Removes a connection that has ended.
    pub fn remove(&self, id: u64) {
        self.by_id.remove(&id);
    }

    /// The connection with this id.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id.get(&id).map(|entry| entry.value().clone())
    }

    /// Every connection, by ascending id.
    pub fn all(&self) -> Vec<Arc<Client>> {
        let mut all: Vec<_> = self.by_id.iter().map(|entry| entry.value().clone()).collect();
        all.sort_unstable_by_key(|client| client.id);
        all
    }

    /// The number of connections.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no connections.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Admits one thread at a time to choosing clients to close. Lock order: before any client's locks.
    pub fn lock_for_eviction(&self) -> MutexGuard<'_, ()> {
        self.evicting.lock()
    }
}

impl Client {
    /// Publishes whether the client is logged in, gets all replies, and has neither subscriptions nor tracking.
    #[inline]
    pub fn publish_is_plain(&self, is_plain: bool) {
        self.is_plain.store(is_plain, Ordering::Relaxed);
    }

    /// Publishes whether the client has any subscriptions.
    pub fn publish_is_subscribed(&self, is_subscribed: bool) {
        self.is_subscribed.store(is_subscribed, Ordering::Relaxed);
    }

    /// Records that the client's command is blocked at another node.
    pub fn begin_remote_wait(&self) {
        self.facts().is_blocked = true;
        self.remote_wait.store(RemoteWait::Waiting as u8, Ordering::Release);
    }

    /// Records that the reply from another node has arrived, and drops the guard of `hold_during_remote_wait`. Does
    /// nothing if the command was not blocked.
    pub fn end_remote_wait(&self) {
        if self.remote_wait.load(Ordering::Relaxed) != RemoteWait::None as u8 {
            self.remote_wait.store(RemoteWait::None as u8, Ordering::Release);
            self.facts().is_blocked = false;
            let _guard = self.wait_guard.lock().take();
        }
    }

    /// Keeps a clone of `guard` until the client's command is no longer blocked at another node. The guard's token is
    /// cancelled when the last clone is dropped. So a task can wait on the token until several clients are unblocked.
    pub fn hold_during_remote_wait(&self, guard: &Arc<DropGuard>) {
        let mut held = self.wait_guard.lock();
        if self.remote_wait.load(Ordering::Acquire) != RemoteWait::None as u8 {
            *held = Some(guard.clone());
        }
    }

    /// Asks the connection to end its wait at another node (CLIENT UNBLOCK). Returns `false` if there is no such wait,
    /// or if its end was already requested.
    pub fn request_remote_unblock(&self, with_error: bool) -> bool {
        let wanted = if with_error { RemoteWait::EndAsError } else { RemoteWait::EndAsTimeout };
        let waiting = RemoteWait::Waiting as u8;
        let wanted = wanted as u8;
        let is_told = self.remote_wait.compare_exchange(waiting, wanted, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        if is_told {
            self.mailbox.wake_without_message();
        }
        is_told
    }

    /// Takes a pending CLIENT UNBLOCK for a command that is blocked at another node. `Some(true)`: unblock with an
    /// error. `Some(false)`: unblock as if by timeout. `None`: nothing is pending.
    pub fn take_unblock_request(&self) -> Option<bool> {
        let found = self.remote_wait.load(Ordering::Acquire);
        if found <= RemoteWait::Ending as u8 {
            return None;
        }
        self.remote_wait.store(RemoteWait::Ending as u8, Ordering::Release);
        Some(found == RemoteWait::EndAsError as u8)
    }

    /// Whether the client is logged in, gets all replies, and has no subscriptions, tracking, or unfinished requests or
    /// replies.
    pub fn is_idle(&self) -> bool {
        self.is_plain.load(Ordering::Relaxed)
            && !self.awaits_replies.load(Ordering::Relaxed)
            && self.query.0.load(Ordering::Relaxed) == 0
            && self.mailbox.waiting_bytes() == 0
            && !self.facts().is_blocked
    }

    /// The client's address and the node's, as users see them. For the Unix socket both are its path, as in Redis.
    pub fn display_addrs(&self) -> (String, String) {
        match &self.facts().unix_socket {
            Some(path) => (format!("{path}:0"), format!("{path}:0")),
            None => (self.addr.to_string(), self.local_addr.to_string()),
        }
    }

    /// Whether replies and messages are encoded in RESP3.
    #[inline]
    pub fn is_resp3(&self) -> bool {
        self.is_resp3.load(Ordering::Relaxed)
    }

    /// Whether the node addresses that this client gets must be those of the TLS ports.
    pub fn uses_tls(&self) -> bool {
        self.uses_tls.load(Ordering::Relaxed)
    }

    /// Whether the client has any subscriptions.
    #[inline]
    pub fn is_subscribed(&self) -> bool {
        self.is_subscribed.load(Ordering::Relaxed)
    }

    /// The client's class.
    pub fn class(&self) -> ClientClass {
        if self.is_subscribed() { ClientClass::PubSub } else { ClientClass::Normal }
    }

    /// The limit for bytes that wait to be sent. Subscribers, monitors and tracking clients get the `pubsub` limit,
    /// because nothing else bounds their messages. Other clients get the `normal` limit, which is off by default: their
    /// requests do not run while their socket is full.
    pub fn output_limit<'a>(&self, limits: &'a OutputLimits) -> &'a OutputLimit {
        let is_sent_to = self.is_subscribed() || {
            let facts = self.facts();
            facts.is_monitor || facts.is_tracking
        };
        if is_sent_to { &limits.pubsub } else { &limits.normal }
    }

    /// The client's last command. `None`: it has sent none yet.
    pub(crate) fn last_command(&self) -> Option<LastCommand> {
        LastCommand::unpack(self.last_command.load(Ordering::Relaxed))
    }

    /// Records the last command, and adds `count` to the number of executed commands. Only the connection's own task
    /// may call it.
    pub fn note_commands(&self, count: u64, last: LastCommand) {
        Self::add_to_counter(&self.commands, count);
        self.last_command.store(last.pack(), Ordering::Relaxed);
    }

    /// Increments a counter that only the connection's own task writes.
    #[inline]
    fn add_to_counter(counter: &AtomicU64, by: u64) {
        counter.store(counter.load(Ordering::Relaxed) + by, Ordering::Relaxed);
    }

    /// Restarts the client's idle time.
    #[inline]
    pub fn note_activity(&self, now: UnixTime) {
        self.active_at.store(now, Ordering::Relaxed);
    }

    /// The time since the client's last activity.
    pub fn idle_ms(&self, now: UnixTime) -> u64 {
        now.ms_since(self.active_at.load(Ordering::Relaxed))
    }

    /// Counts received bytes. Only the connection's own task may call it.
    #[inline]
    pub fn count_received(&self, bytes: u64) {
        Self::add_to_counter(&self.bytes_in, bytes);
    }

    /// Counts sent bytes. Only the connection's own task may call it.
    #[inline]
    pub fn count_sent(&self, bytes: u64) {
        Self::add_to_counter(&self.bytes_out, bytes);
    }

    /// Counts a command that ran outside a batch. Only the connection's own task may call it.
    #[inline]
    pub fn count_command(&self) {
        Self::add_to_counter(&self.commands, 1);
    }

    /// All bytes that the client has sent.
    #[inline]
    pub fn received_bytes(&self) -> u64 {
        self.bytes_in.load(Ordering::Relaxed)
    }

    /// Records the received bytes that were not executed yet, and the size of their buffer.
    #[inline]
    pub fn note_query_buffer(&self, len: usize, capacity: usize) {
        for (known, now) in [(&self.query.0, len), (&self.query.1, capacity)] {
            if known.load(Ordering::Relaxed) != now {
                known.store(now, Ordering::Relaxed);
            }
        }
    }

    /// The size of the buffer for received bytes.
    pub fn query_buffer_bytes(&self) -> usize {
        self.query.1.load(Ordering::Relaxed)
    }

    /// Publishes whether earlier requests still wait for their replies.
    #[inline]
    pub fn publish_awaits_replies(&self, awaits_replies: bool) {
        self.awaits_replies.store(awaits_replies, Ordering::Relaxed);
    }

    /// Publishes the protocol version in which other threads encode messages.
    pub fn publish_is_resp3(&self, is_resp3: bool) {
        self.is_resp3.store(is_resp3, Ordering::Relaxed);
    }

    /// Publishes whether the client gets the addresses of the TLS ports.
    pub fn publish_uses_tls(&self, uses_tls: bool) {
        self.uses_tls.store(uses_tls, Ordering::Relaxed);
    }

    /// Publishes whether the client is connected to the redirect port.
    pub fn publish_is_redirecting(&self, is_redirecting: bool) {
        self.is_redirecting.store(is_redirecting, Ordering::Relaxed);
    }

    /// Asks for a message whenever slots get other owners.
    pub fn subscribe_to_topology(&self) {
        self.wants_topology.store(true, Ordering::Relaxed);
    }

    /// Whether the client has asked for messages about new owners, and can receive them.
    pub fn takes_topology_pushes(&self) -> bool {
        self.wants_topology.load(Ordering::Relaxed) && self.is_resp3()
    }

    /// Whether the client's invalidations were redirected to a connection that has ended.
    pub fn has_broken_redirect(&self) -> bool {
        self.has_broken_redirect.load(Ordering::Relaxed)
    }

    /// What happened to the client's connection while a script held up its worker.
    #[inline]
    pub fn missed_steps(&self) -> u8 {
        self.missed_steps.load(Ordering::Relaxed)
    }

    /// Replaces [`Self::missed_steps`].
    pub fn note_missed_steps(&self, bits: u8) {
        self.missed_steps.store(bits, Ordering::Relaxed);
    }

    /// Returns [`Self::missed_steps`], and clears them.
    pub fn take_missed_steps(&self) -> u8 {
        self.missed_steps.swap(0, Ordering::Relaxed)
    }

    /// Locks the facts for CLIENT LIST, to read or update them.
    #[inline]
    pub fn facts(&self) -> MutexGuard<'_, ClientFacts> {
        self.facts.lock()
    }
}

/// Appends the CLIENT LIST line for `client` to `out`, without a line end. `running` is the current command, if
/// `client` is the calling client.
pub fn write_client_list_line(out: &mut String, client: &Client, now: UnixTime, running: Option<LastCommand>) {
    let (addr, local_addr) = client.display_addrs();
    let facts = client.facts().clone();
    let queued_bytes = facts.queued_bytes;
    let query_bytes = client.query.0.load(Relaxed);
    let query_capacity = client.query.1.load(Relaxed);
    let messages = client.mailbox.len();
    let waiting_bytes = client.mailbox.waiting_bytes();
    let memory_bytes = memory_usage(client, &facts);

    let age_s = now.ms_since(client.created_at) / 1000;
    let idle_s = now.ms_since(client.active_at.load(Relaxed)) / 1000;
    let events = if waiting_bytes > 0 { "rw" } else { "r" };
    let command = running.or(client.last_command()).map_or_else(|| "NULL".to_owned(), LastCommand::name);
    let multi = facts.queued.map_or(-1, |queued| i64::try_from(queued).unwrap_or(i64::MAX));
    let redirect = if facts.is_tracking { i64::try_from(facts.redirect).unwrap_or(0) } else { -1 };
    let user = facts.user.as_deref().unwrap_or(DEFAULT_USER);

    // Writing to a string never fails.
    let _ = write!(
        out,
        "id={} addr={addr} laddr={local_addr} fd={} name={} age={age_s} idle={idle_s} flags={} capa={} db={} \
         sub={} psub={} ssub={} \
         multi={multi} watch={} qbuf={query_bytes} qbuf-free={} argv-mem=0 multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 \
         oll={messages} omem={waiting_bytes} tot-mem={memory_bytes} events={events} cmd={command} user={user} \
         redir={redirect} resp={} lib-name={} lib-ver={} tot-net-in={} tot-net-out={} tot-cmds={}",
        client.id,
        client.fd,
        facts.name,
        client_list_flags(client, &facts),
        facts.capabilities,
        facts.db,
        facts.channels,
        facts.patterns,
        facts.shard_channels,
        facts.watched,
        query_capacity.saturating_sub(query_bytes),
        facts.resp,
        facts.lib_name,
        facts.lib_ver,
        client.bytes_in.load(Relaxed),
        client.bytes_out.load(Relaxed),
        client.commands.load(Relaxed),
    );
}

/// Bytes of memory that a connection uses: its structures, received data, and waiting messages.
pub fn memory_usage(client: &Client, facts: &ClientFacts) -> usize {
    size_of::<Client>()
        + facts.name.len()
        + facts.lib_name.len()
        + facts.lib_ver.len()
        + facts.queued_bytes
        + client.query.1.load(Relaxed)
        + client.mailbox.waiting_bytes()
}

/// The `flags` field of CLIENT LIST: one letter per flag, or `N` if none is set.
pub fn client_list_flags(client: &Client, facts: &ClientFacts) -> String {
    let flags: String = [
        ('O', facts.is_monitor),
        ('P', client.is_subscribed()),
        ('U', facts.unix_socket.is_some()),
        ('x', facts.queued.is_some()),
        ('b', facts.is_blocked),
        ('t', facts.is_tracking),
        ('R', facts.is_tracking && client.has_broken_redirect.load(Relaxed)),
        ('B', facts.is_broadcast),
        ('A', client.mailbox.is_closing()),
        ('r', facts.is_readonly),
        ('e', facts.no_evict),
        ('T', facts.no_touch),
    ]
    .into_iter()
    .filter_map(|(letter, applies)| applies.then_some(letter))
    .collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}

/// The name of the `CLIENT CAPA` capability for topology pushes, and of the push message.
pub const TOPOLOGY_CAPABILITY: &str = "topology";
