//! The state that all threads of a node share.

mod access;
pub mod activity;
pub mod blocked;
pub(crate) mod cluster_status;
mod invalidators;
pub mod meter;
mod obstacles;
pub mod progress;
mod shield_hints;
pub mod snapshots;
pub mod survey;
pub(crate) mod sweep;
pub mod timer;
pub mod unacked;
mod users;
pub mod waits;

use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use dashmap::DashMap;
use parking_lot::Mutex;
use rondache_config::settings::{Settings, SettingsCell};
use rondache_connections::{client::Clients, hub, pause};
use rondache_peers::Cluster;
use rondache_protocol::{
    bus::identity::NodeId,
    command::{CommandSpec, ConnectionEffect, Flags},
    time::UnixTime,
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
    keys::subcommand_or_own_spec,
};
use rondache_script::Scripts;
use rondache_store::{
    Store,
    keyspace::{CommandContext, Keyspace, invalidation::PrefixInvalidation},
    types::hashing::{self, HashSeeds},
};
use rondache_system::{clock, secret::secure_random_u64};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::{access::AccessRecords, blocked::BlockedCommands};
use crate::{
    report::{command_log, latency, logging, redact, stats},
    session::Session,
    tls::current::CurrentTls,
};

/// The progress of an unfinished INVALIDATE is forgotten if its next scan step does not run within this time (ms).
const ABANDONED_AFTER_MS: u64 = 60_000;

/// Two limits for one transaction or script: the bytes by which it may exceed `maxmemory`, and, in a cluster, the bytes
/// that it may write to one slot.
const TRANSACTION_BYTES_MAX: usize = 256 * 1024 * 1024;

const TRANSACTION_TOO_LARGE: CommandError =
    CommandError::coded("OOM command not allowed: this transaction or script has already written too much");

/// The state that all connections of a node share.
pub struct Node {
    /// The keys.
    pub store: Store,
    /// The node's state as a member of a cluster.
    pub cluster: Cluster,
    /// The settings in force.
    pub settings: SettingsCell,
    /// The TLS configuration for new connections.
    pub tls: CurrentTls,
    /// All connections.
    pub clients: Clients,
    /// All blocked commands.
    pub blocked: BlockedCommands,
    /// The running INVALIDATE commands, keyed by their request's id, each with the time of its last step.
    ///
    /// Bound: one for each connection of the cluster, plus the INVALIDATEs that were abandoned in the last minute.
    invalidations: DashMap<(u64, u64), (PrefixInvalidation, UnixTime)>,
    /// Pub/sub, keyspace events and invalidations.
    pub hub: hub::PushHub,
    /// CLIENT PAUSE
    pub pause: pause::Pause,
    /// Counters.
    pub stats: stats::Stats,
    /// Memory usage and its limit.
    pub memory: Arc<rondache_memory::Memory>,
    /// The state of saving and loading.
    pub snapshots: snapshots::Snapshots,
    /// Whether the node is idle.
    pub activity: CachePadded<activity::Activity>,
    /// The state of the background sweep for expired keys.
    pub housekeeping: sweep::ExpirySweepState,
    /// Whether the workers make progress.
    pub progress: progress::WorkerProgress,
    /// The result of the last count of keys.
    key_counts: Mutex<cluster_status::KeyCounts>,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// Commands and bytes per second.
    pub rates: stats::Rates,
    /// Slow and large commands.
    pub command_logs: command_log::CommandLogs,
    /// Collects the data for the console and for `rondache advise`.
    pub survey: survey::Survey,
    /// Slow events.
    pub latency: latency::LatencyMonitor,
    /// Rate-limited log lines about misbehaving clients.
    pub incidents: logging::IncidentLogger,
    /// ACL LOG, and the audit log.
    pub records: AccessRecords,
    /// Notified after every change of the settings. A task then calls `Node::apply_settings`, which must run with no
    /// shard locked.
    settings_changed: Notify,
    /// Cancelled when the node must stop.
    pub shutdown: CancellationToken,
    /// When the node started.
    pub started_at: UnixTime,
    /// The memory that was in use when the node became ready.
    startup_bytes: OnceLock<u64>,
    /// 40 random hex digits, new at every start.
    pub run_id: String,
}

impl Node {
    /// Returns access to the keys for background work, outside any client's command.
    pub fn keyspace(&self) -> Keyspace<'_> {
        Keyspace::new(&self.store, &self.hub, CommandContext::background_at(clock::unix_time()))
    }

    /// A node with an empty store, and without threads and sockets.
    pub fn new(settings: Settings) -> Arc<Self> {
        let memory = Arc::new(rondache_memory::Memory::default());
        let _visit = memory.meter_current_thread();
        let settings = SettingsCell::new(settings);
        let hub = hub::PushHub::new(&settings, Box::new(meter::MemoryMeter(memory.clone())));

        // Fails harmlessly if another node in this process has already set the hash keys. They must not change while
        // its collections exist.
        let _ = hashing::init_hash_seeds(HashSeeds {
            fast: secure_random_u64(),
            strong: [secure_random_u64(), secure_random_u64()],
        });

        let started_at = clock::unix_time();
        let records = AccessRecords::new(&settings);
        let cluster = Cluster::new(NodeId(fastrand::u128(..)), started_at, &settings.load());

        let store = Store::new(secure_random_u64());
        let whole = settings.load().cluster.whole_databases;
        if store.database(0) != whole.database(0) {
            store.reseed(store.seed(), whole);
        }
        let freeing = memory.clone();
        store.set_disposer(Box::new(move |keys| freeing.free_in_background(keys)));

        Arc::new(Self {
            store,
            clients: Clients::new(cluster.identity.id.0 as u64),
            cluster,
            settings,
            tls: CurrentTls::default(),
            blocked: BlockedCommands::default(),
            invalidations: DashMap::new(),
            hub,
            pause: pause::Pause::default(),
            stats: stats::Stats::default(),
            memory: memory.clone(),
            snapshots: snapshots::Snapshots::default(),
            activity: CachePadded::default(),
            housekeeping: sweep::ExpirySweepState::default(),
            progress: progress::WorkerProgress::default(),
            key_counts: Mutex::default(),
            scripts: Scripts::default(),
            rates: stats::Rates::default(),
            command_logs: command_log::CommandLogs::default(),
            survey: survey::Survey::default(),
            latency: latency::LatencyMonitor::default(),
            incidents: logging::IncidentLogger::default(),
            records,
            settings_changed: Notify::new(),
            shutdown: CancellationToken::new(),
            started_at,
            startup_bytes: OnceLock::new(),
            run_id: (0..40).map(|_| char::from_digit(fastrand::u32(..16), 16).unwrap_or('0')).collect(),
        })
    }

    /// Propagates the memory limit and the log level from the settings. The caller must not have locked any shard.
    pub fn apply_settings(&self) {
        self.stay_awake();
        let settings = self.settings.load();
        self.memory.apply_settings(&self.store, &settings);
        logging::set_level(settings.log_level);
    }

    /// Checks whether the next command of a transaction or script may use more memory. Nothing is evicted or sent to
    /// replicas until the transaction or script ends, so its memory needs a bound of its own.
    ///
    /// # Errors
    /// The command would write, and the earlier ones have used up `TRANSACTION_BYTES_MAX`.
    #[inline]
    pub fn check_transaction_memory(&self, ks: &Keyspace<'_>, flags: Flags) -> CommandResult {
        let is_exceeded = flags.contains(Flags::WRITE) && ks.pending_effect_bytes() > TRANSACTION_BYTES_MAX
            || flags.contains(Flags::DENYOOM) && self.memory.has_batch_overrun_limit(TRANSACTION_BYTES_MAX as u64);
        if is_exceeded { Err(TRANSACTION_TOO_LARGE) } else { Ok(()) }
    }

    /// Stops the node. In a cluster it first hands its slots to the other members.
    pub fn stop(&self) {
        if self.cluster.routing.is_clustered() {
            self.cluster.control.request_leave();
        } else {
            self.shutdown.cancel();
        }
    }

    /// Whether commands need special checks: for MONITOR, for CLIENT PAUSE, because a script has run for too long, or
    /// while a snapshot is loaded.
    #[inline]
    pub fn needs_command_checks(&self) -> bool {
        self.hub.has_monitors()
            || self.pause.may_be_active()
            || self.scripts.busy.is_busy()
            || self.snapshots.is_loading()
    }

    /// Sends a command to MONITOR before it runs, unless it is an admin command or flagged to be skipped. RESET first
    /// ends the client's own MONITOR.
    #[cold]
    pub fn monitor_command(&self, session: &Session, spec: &'static CommandSpec, args: &Args<'_>) {
        if spec.connection == ConnectionEffect::Resets {
            // End the client's MONITOR now. Otherwise it would get the line for its own RESET after RESET's reply.
            self.hub.monitors.remove(&session.client);
        }
        let flags = subcommand_or_own_spec(spec, args).flags;
        if !self.hub.has_monitors() || flags.intersects(Flags::SKIP_MONITOR | Flags::ADMIN) {
            return;
        }
        self.send_to_monitors(session, &session.client.display_addrs().0, spec, args);
    }

    /// Sends to MONITOR a command that a script calls, or the command that starts a script.
    #[cold]
    pub fn monitor_script_command(&self, session: &Session, spec: &'static CommandSpec, args: &Args<'_>) {
        match spec.flags.contains(Flags::RUNS_COMMANDS) {
            true => self.send_to_monitors(session, &session.client.display_addrs().0, spec, args),
            false => self.send_to_monitors(session, &"lua", spec, args),
        }
    }

    fn send_to_monitors(
        &self,
        session: &Session,
        source: &dyn std::fmt::Display,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) {
        let words = args.from(0).enumerate().map(|(index, arg)| {
            // Do not show users' names and passwords.
            if redact::is_secret_arg(spec, args, index) { redact::REDACTED_PLACEHOLDER } else { arg }
        });
        self.hub.monitors.feed_command(clock::unix_us(), session.db, source, words);
    }

    /// Refuses a save while the node restarts or leaves, because an incomplete snapshot would replace a good one.
    pub fn check_may_save(&self) -> CommandResult {
        if self.snapshots.is_restarting() {
            return Err(CommandError::coded("LOADING The node has not got its keys back yet"));
        }
        if self.cluster.control.is_leaving() {
            Err(CommandError::err("the node is leaving its cluster"))
        } else {
            Ok(())
        }
    }

    /// The number of changes to keys by commands.
    pub fn key_change_count(&self) -> u64 {
        self.stats.sum(|worker| worker.changes.get())
    }

    /// The number of clients that are blocked, or delayed by CLIENT PAUSE.
    pub fn blocked_clients(&self) -> usize {
        self.blocked.len() + self.pause.paused_client_count()
    }

    /// Wakes the task that applies changed settings.
    pub fn notify_settings_changed(&self) {
        self.settings_changed.notify_one();
    }

    /// Waits until the settings have changed.
    pub async fn wait_for_settings_change(&self) {
        self.settings_changed.notified().await;
    }

    /// Records the present memory as that of the empty node. The first call counts.
    pub fn measure_startup_bytes(&self) {
        self.startup_bytes.get_or_init(|| self.memory.used_bytes());
    }

    /// The memory of the empty node. 0 during the start.
    pub fn startup_bytes(&self) -> u64 {
        self.startup_bytes.get().copied().unwrap_or(0)
    }

    /// Keeps an unfinished invalidation of a prefix until its next step.
    pub fn suspend_invalidation(&self, id: (u64, u64), walk: PrefixInvalidation, now: UnixTime) {
        self.invalidations.insert(id, (walk, now));
    }

    /// Takes a suspended invalidation, and forgets the abandoned ones.
    pub fn resume_invalidation(&self, id: (u64, u64), now: UnixTime) -> Option<PrefixInvalidation> {
        self.invalidations.retain(|_, (_, stepped_at)| now < *stepped_at + ABANDONED_AFTER_MS);
        self.invalidations.remove(&id).map(|(_, (walk, _))| walk)
    }
}
