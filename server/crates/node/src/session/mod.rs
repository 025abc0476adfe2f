//! The state of a client's connection, without its socket. Only the connection's own task uses it.
//!
//! | module | holds |
//! |---|---|
//! | [`caller`] | where the requests come from |
//! | `login` | the user |
//! | [`transaction`] | queued commands and watched keys |
//! | [`written`] | the writes, for WAIT |

pub mod caller;
mod login;
pub mod transaction;
pub mod written;

use std::sync::Arc;

use rondache_acl::user::User;
use rondache_config::settings::Settings;
use rondache_connections::{
    client::Client,
    hub::{
        PushHub,
        channels::{Channels, SubscriptionKind, Subscriptions},
        tracking::{Options, Tracker, TrackingState},
    },
};
use rondache_peers::routing::guard::ALWAYS_LATE;
use rondache_protocol::{
    bus::forward::{LoadWaitMode, Preface, RequestOptions},
    resp::{request::RequestLimits, writer::RespVersion},
    time::{BootTime, UnixTime},
};
use rondache_request::keys::Slots;
use rondache_store::{
    Store,
    keyspace::{WrittenSlot, shielded::ReadingClient},
    types::hashing::KeyedMap,
    waiters::WatchFlag,
};

use self::{caller::Caller, transaction::Transaction, written::WrittenSlots};

/// A connection's state. Only its own task accesses it.
#[derive(Debug)]
pub struct Session {
    /// The part of the connection's state that other threads can access.
    pub client: Arc<Client>,
    /// Where the requests come from.
    pub caller: Caller,
    /// The selected database.
    pub db: usize,
    /// The protocol version for replies.
    pub resp: RespVersion,
    /// The client's user.
    pub login: Login,
    /// The open transaction.
    pub transaction: Option<Box<Transaction>>,
    /// The keys that are watched at this node. `None` if there are none.
    pub watch: Option<Watch>,
    /// The options that the client has chosen.
    pub modes: ConnectionModes,
    /// Subscriptions and tracking.
    pub pushes: PushState,
    /// The state of the client's remote requests.
    pub remote: RemoteState,
    /// The state of reads that wait for other clients to load their keys from the origin.
    pub read_wait: OriginLoadWait,
    /// No request that is running or waiting has arrived before this time. If the node was away
    /// since, their writes are [late](rondache_peers::routing::guard). `BootTime::MAX`: the requests cannot have waited.
    pub input_since: BootTime,
    /// Whether the client has closed the connection behind its late requests.
    pub has_hung_up: bool,
    /// Rate-limits `Node::record_cluster_incompatibility`, so that it records each command of this client at most once
    /// a second. Holds the second of the latest call (boot clock), the hashes of the commands recorded in it, and
    /// the number of all calls.
    pub(crate) obstacles: (u64, Vec<u64>, u8),
    /// Whether commands can skip the special checks: the client is logged in, gets all replies, is not at the sentinel
    /// port, and has no transaction, subscriptions or tracking. [`Session::update_is_plain`] updates it.
    pub is_plain: bool,
}

/// The client's authentication state.
#[derive(Debug, Default)]
pub struct Login {
    /// Whether the connection may run commands.
    pub is_authenticated: bool,
    /// The client's user. `None` if its calls need no check: they come from another node, or from this program itself.
    pub user: Option<Arc<User>>,
    /// Whether the user has ACL restrictions, so that each call must be checked.
    pub is_restricted: bool,
    /// The version of the ACL user list in which `user` was looked up.
    pub users_version: u64,
    /// Whether the last allowed call still has to be written to the audit log.
    pub needs_audit_line: bool,
}

/// The connection options that the client has set.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionModes {
    /// Which replies are sent.
    pub reply_mode: ReplyMode,
    /// CLIENT NO-TOUCH
    pub no_touch: bool,
    /// READONLY: this node may answer reads from its own copy of another node's slot. That applies only at the
    /// redirect port and the replica port.
    pub reads_replicas: bool,
    /// CLIENT CAPA shared: many callers share the connection, so a read must not block it while another client loads
    /// the key from the origin.
    pub is_shared: bool,
    /// Whether further input has ever ended a read's wait for a load. Requests that arrive together then probably have
    /// different callers, so a read waits only if that delays no other reply.
    pub seems_multiplexed: bool,
    /// Whether the connection closes after the current reply (QUIT, protocol errors).
    pub closes: bool,
}

/// The messages that the client gets apart from replies.
#[derive(Debug, Default)]
pub struct PushState {
    /// The subscriptions. `None` if there are none.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// Whether other nodes may still count a subscription that has ended. The connection's output waits for them.
    pub is_withdrawing: bool,
    /// CLIENT TRACKING
    pub tracking: Option<Box<TrackingState>>,
    /// Whether the running remote request has asked to track the keys that it reads.
    is_tracked: bool,
}

/// The client's state at other nodes.
#[derive(Debug, Default)]
pub struct RemoteState {
    /// The slots of keys that are watched at other nodes.
    pub watched: Slots,
    /// The slots that the connection has written to, for WAIT. `None`: none, or the node never had other members.
    pub written: Option<Box<WrittenSlots>>,
    /// The reply for a WAIT inside the running transaction: a number of replicas. It is computed before the transaction
    /// locks its shards.
    pub acknowledged: i64,
    /// Whether other nodes have state for this client. They must be notified when it ends.
    pub is_held: bool,
    /// Data that is sent along with a remote request: the client's address, and a blocked command's queue position at
    /// the slot's previous owner.
    pub preface: Option<Arc<Preface>>,
}

/// The state of a wait for other clients to load missing keys from the origin. All keys of an MGET, or all reads at the
/// end of a pipeline, share one such wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct OriginLoadWait {
    /// When the first read began to wait.
    pub since: Option<UnixTime>,
    /// Whether reads must stop waiting for other clients' loads. Set when this client gets a lease, because it needs
    /// its replies to start its own load. Also set when the client sends more requests.
    pub is_over: bool,
    /// Whether the last batch left received requests unexecuted. The next batch then continues this wait, instead of
    /// starting a new one.
    pub continues: bool,
}

/// The watched keys of a client.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// Raised when a watched key changes.
    pub flag: WatchFlag,
    /// The keys with their databases, and whether each existed when the watch started.
    pub keys: KeyedMap<(usize, Box<[u8]>), bool>,
}

impl Watch {
    /// A watch that has already failed, for keys that may have changed unnoticed. Its transaction will abort.
    pub fn broken() -> Self {
        let watch = Self::default();
        watch.flag.raise();
        watch
    }
}

/// CLIENT REPLY
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    /// Every reply is sent.
    #[default]
    On,
    /// No reply is sent.
    Off,
    /// The next command's reply is not sent (CLIENT REPLY SKIP).
    SkipNext,
    /// The current command's reply is not sent.
    Skipping,
}

impl Session {
    /// Ends the connection's subscriptions, tracking and MONITOR. Called at its end and for RESET.
    pub fn unregister(&mut self, hub: &PushHub) {
        if let Some(subscriptions) = self.pushes.subscriptions.take() {
            self.pushes.is_withdrawing |= self.channels(hub).unsubscribe_all(self.client.id, *subscriptions);
        }
        self.stop_tracking(hub);
        hub.monitors.remove(&self.client);
        self.on_subscriptions_changed();
    }

    /// Returns the Pub/Sub channels to which this client can subscribe. The sentinel port has a separate set.
    pub fn channels<'h>(&self, hub: &'h PushHub) -> &'h Channels {
        if self.caller.is_on_sentinel_port() { &hub.sentinel_channels } else { &hub.channels }
    }

    /// Starts tracking, or changes its options. `prefixes` are added to the existing ones.
    pub fn start_tracking<'a>(
        &mut self,
        hub: &PushHub,
        options: Options,
        redirect: Option<Arc<Client>>,
        prefixes: impl Iterator<Item = &'a [u8]>,
    ) {
        let gets_local_changes_only =
            options.broadcast && self.caller.is_redirected() && !self.caller.is_on_replica_port();
        let tracker = Tracker::new(self.client.clone(), redirect, options, gets_local_changes_only);
        self.pushes.tracking = Some(hub.tracking.enable(tracker, self.pushes.tracking.take(), prefixes));
        self.update_is_plain();
    }

    /// Ends tracking, if it is on.
    pub fn stop_tracking(&mut self, hub: &PushHub) {
        if let Some(state) = self.pushes.tracking.take() {
            hub.tracking.disable(&state);
            self.update_is_plain();
        }
    }

    /// A new session. A client's session needs a user, too: see [`Session::for_new_connection`].
    pub fn new(client: Arc<Client>, caller: Caller) -> Self {
        let is_authenticated = !matches!(caller, Caller::Client(_));
        Self {
            client,
            caller,
            db: 0,
            resp: RespVersion::V2,
            login: Login { is_authenticated, ..Login::default() },
            transaction: None,
            watch: None,
            modes: ConnectionModes::default(),
            pushes: PushState::default(),
            remote: RemoteState::default(),
            read_wait: OriginLoadWait::default(),
            input_since: BootTime::MAX,
            has_hung_up: false,
            obstacles: Default::default(),
            is_plain: is_authenticated,
        }
    }

    /// The slots of all keys that the client watches, at this node and at others.
    pub fn watched_slots(&self, store: &Store) -> Slots {
        let mut slots = self.remote.watched;
        for (db, key) in self.watch.iter().flat_map(|watch| watch.keys.keys()) {
            slots.add(store.database(*db).slot_of(key));
        }
        slots
    }

    /// Whether the rules of Redis Cluster, such as `MOVED`, apply. They never do in a database that keeps all its keys
    /// in one slot, because cluster clients would compute the wrong slots for those keys.
    #[inline]
    pub fn is_redirected(&self, store: &Store) -> bool {
        self.caller.is_redirected() && store.database(self.db).whole_slot().is_none()
    }

    /// The database of the next command, after a SELECT that the open transaction may have queued.
    pub fn db_for_next_command(&self) -> usize {
        self.transaction.as_ref().and_then(|transaction| transaction.selected_db()).unwrap_or(self.db)
    }

    /// Updates `is_plain`. Must be called after every change of the fields that it depends on.
    pub fn update_is_plain(&mut self) {
        let is_plain = self.login.is_authenticated
            && !self.caller.is_on_sentinel_port()
            && self.modes.reply_mode == ReplyMode::On
            && self.pushes.subscriptions.is_none()
            && self.pushes.tracking.is_none()
            && !self.pushes.is_tracked;
        self.is_plain = is_plain && self.transaction.is_none();
        // Only the client's own session updates `Client::is_plain`. A session that runs the client's remote requests
        // may share the same `Client`, and must not overwrite the flag.
        if !self.caller.is_node() {
            self.client.publish_is_plain(is_plain);
        }
    }

    /// The address and the name of the client, also if it is connected to another node.
    pub fn client_addr_and_name(&self) -> (String, String) {
        match self.remote.preface.as_ref().and_then(|preface| preface.client.as_ref()) {
            Some((addr, name)) => (addr.to_string(), name.clone()),
            None => (self.client.display_addrs().0, self.client.facts().name.clone()),
        }
    }

    /// The running command's position among blocked clients at the slot's previous owner. 0: none.
    pub fn previous_queue_position(&self) -> u64 {
        self.remote.preface.as_ref().map_or(0, |preface| preface.turn)
    }

    /// Makes the requests that are waiting late. A session without a socket has none, and would stay late for ever.
    pub fn mark_input_as_late(&mut self) {
        if self.input_since != BootTime::MAX {
            self.input_since = ALWAYS_LATE;
        }
    }

    /// The limits on the client's requests.
    pub fn request_limits(&self, settings: &Settings) -> RequestLimits {
        if !self.login.is_authenticated {
            return RequestLimits::unauthenticated();
        }
        RequestLimits { bulk_len_max: settings.bulk_len_max, ..RequestLimits::default() }
    }

    /// Describes the client to the shield. `patience` says how its next read may wait while another client loads the
    /// key from the origin.
    pub fn shield_reader(&self, patience: LoadWaitMode, now: UnixTime) -> ReadingClient {
        let wait = self.read_wait;
        ReadingClient {
            id: self.client.id,
            patience: if wait.is_over || self.modes.is_shared { LoadWaitMode::None } else { patience },
            waited_ms: wait.since.map_or(0, |since| now.ms_since(since).max(1) as u32),
        }
    }

    /// Remembers the slots that the connection has written to.
    #[inline]
    pub fn note_written(&mut self, written: &[WrittenSlot]) {
        for WrittenSlot { slot, at } in written {
            self.remote.written.get_or_insert_default().record_write(*slot, *at);
        }
    }

    /// Whether only commands about subscriptions are allowed. In RESP2 a client cannot distinguish messages from other
    /// replies.
    pub fn is_resp2_subscriber(&self) -> bool {
        self.pushes.subscriptions.is_some() && self.resp == RespVersion::V2
    }

    /// Publishes the numbers of subscriptions to other threads, and updates `is_plain`. Must be called after every
    /// change of the subscriptions.
    pub fn on_subscriptions_changed(&mut self) {
        self.pushes.subscriptions.take_if(|subscriptions| subscriptions.is_empty());
        let len_of = |kind| self.pushes.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.len_of(kind));
        {
            let mut facts = self.client.facts();
            facts.channels = len_of(SubscriptionKind::Channel);
            facts.patterns = len_of(SubscriptionKind::Pattern);
            facts.shard_channels = len_of(SubscriptionKind::Shard);
        }
        self.client.publish_is_subscribed(self.pushes.subscriptions.is_some());
        self.update_is_plain();
    }

    /// Whether the keys that the running command reads must be tracked for the client.
    pub fn tracks_reads(&self) -> bool {
        self.pushes.is_tracked || self.pushes.tracking.as_ref().is_some_and(|state| state.records_reads())
    }

    /// The state that the running command takes along if it continues later, or at another node.
    #[inline]
    pub fn request_options(&self) -> RequestOptions {
        RequestOptions {
            db: self.db as u8,
            is_resp3: self.resp == RespVersion::V3,
            no_touch: self.modes.no_touch,
            is_tracked: self.tracks_reads(),
            ..RequestOptions::default()
        }
    }

    /// The session in which a request of `client` continues. It has only the state that the request carries: the
    /// client's own session is at another node, or has gone on to later requests.
    pub fn for_request(client: Arc<Client>, request_options: &RequestOptions) -> Self {
        let mut session = Self::new(client, Caller::Node);
        session.adopt_request_options(request_options);
        session
    }

    /// Lets `run` use the client's own session like that of a remote request, which always gets its reply.
    pub fn lend<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> R {
        let own = (std::mem::replace(&mut self.caller, Caller::Node), std::mem::take(&mut self.modes.reply_mode));
        let result = run(self);
        (self.caller, self.modes.reply_mode) = own;
        self.update_is_plain();
        result
    }

    /// Takes over the state from [`Session::request_options`].
    pub fn adopt_request_options(&mut self, request_options: &RequestOptions) {
        self.pushes.is_tracked = request_options.is_tracked;
        self.db = usize::from(request_options.db).min(rondache_store::DATABASES - 1);
        self.resp = if request_options.is_resp3 { RespVersion::V3 } else { RespVersion::V2 };
        self.modes.no_touch = request_options.no_touch;
        self.update_is_plain();
    }

    /// Sets the protocol version for further replies.
    pub fn set_resp(&mut self, version: RespVersion) {
        self.resp = version;
        let is_resp3 = version == RespVersion::V3;
        self.client.publish_is_resp3(is_resp3);
        self.client.facts().resp = if is_resp3 { 3 } else { 2 };
    }
}

/// Returns whether the client wants no reply to the current command, and advances CLIENT REPLY SKIP. Call it exactly
/// once per command.
pub fn take_reply_suppression(session: &mut Session) -> bool {
    let (is_silent, next) = match session.modes.reply_mode {
        ReplyMode::On => return false,
        ReplyMode::Off => (true, ReplyMode::Off),
        ReplyMode::SkipNext => (true, ReplyMode::Skipping),
        ReplyMode::Skipping => (true, ReplyMode::On),
    };
    session.modes.reply_mode = next;
    session.update_is_plain();
    is_silent
}
