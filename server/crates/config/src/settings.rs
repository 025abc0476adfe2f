//! The settings in force. Most can change while the node runs. `config::parameters` holds their names, and which of
//! them are fixed.

use std::{
    collections::BTreeMap,
    fmt,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use rondache_acl::users::{Users, UsersError};
use rondache_common::{
    limits::EncodingLimits,
    options::{AccessPolicy, EventClass, EvictionExemptions, Format, RestoreChecks},
    shield::rules::Rules,
};
use rondache_protocol::command;

use crate::{cluster::ClusterSettings, secret_file::SecretFile, tls::TlsSettings};

/// Which keys are evicted when memory is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// Scan-resistant eviction over all keys (after S3-FIFO, SOSP 2023): the default.
    AllKeysS3Fifo,
    /// S3-FIFO over the keys with a TTL only.
    VolatileS3Fifo,
    /// Least recently used of all keys.
    AllKeysLru,
    /// Least recently used of the keys with a TTL.
    VolatileLru,
    /// Least frequently used of all keys.
    AllKeysLfu,
    /// Least frequently used of the keys with a TTL.
    VolatileLfu,
    /// A random key.
    AllKeysRandom,
    /// A random key with a TTL.
    VolatileRandom,
    /// The key with the nearest deadline.
    VolatileTtl,
    /// None: writes that need memory fail.
    NoEviction,
}

impl EvictionPolicy {
    /// Whether keys without a TTL are evicted, too.
    pub const fn is_allkeys(self) -> bool {
        matches!(self, Self::AllKeysS3Fifo | Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom)
    }

    /// Every policy with its name, as `maxmemory-policy` has it.
    pub(crate) const ALL_WITH_NAMES: [(Self, &'static str); 10] = [
        (Self::AllKeysS3Fifo, "allkeys-s3fifo"),
        (Self::VolatileS3Fifo, "volatile-s3fifo"),
        (Self::AllKeysLru, "allkeys-lru"),
        (Self::VolatileLru, "volatile-lru"),
        (Self::AllKeysLfu, "allkeys-lfu"),
        (Self::VolatileLfu, "volatile-lfu"),
        (Self::AllKeysRandom, "allkeys-random"),
        (Self::VolatileRandom, "volatile-random"),
        (Self::VolatileTtl, "volatile-ttl"),
        (Self::NoEviction, "noeviction"),
    ];

    /// The name, as `maxmemory-policy` has it.
    pub fn name(self) -> &'static str {
        Self::ALL_WITH_NAMES.iter().find(|(policy, _)| *policy == self).map_or("", |(_, name)| name)
    }

    /// Whether the policy uses the frequency of accesses.
    pub(crate) fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }
}

/// How many bytes of replies may wait for a client of some class before the client is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    /// The client is disconnected at once beyond this many bytes; 0: no limit.
    pub hard_bytes: u64,
    /// The client is disconnected if more bytes than this wait for `soft_s` seconds. 0: no limit.
    pub soft_bytes: u64,
    /// See `soft_bytes`.
    pub soft_s: u64,
}

/// `client-output-buffer-limit`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    /// Ordinary clients.
    pub normal: OutputLimit,
    /// Replicas. Stored, but no client of Rondache has this class.
    pub replica: OutputLimit,
    /// Clients that receive pushed data: pub/sub messages, invalidations, the output of MONITOR.
    pub pubsub: OutputLimit,
}

impl Default for OutputLimits {
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        Self {
            normal: OutputLimit::default(),
            replica: OutputLimit { hard_bytes: 256 * MIB, soft_bytes: 64 * MIB, soft_s: 60 },
            pubsub: OutputLimit { hard_bytes: 32 * MIB, soft_bytes: 8 * MIB, soft_s: 60 },
        }
    }
}

/// Which clients may use DEBUG, whose subcommands can harm the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DebugCommandAccess {
    /// No client.
    #[default]
    No,
    /// Every client.
    Yes,
    /// Clients on the node's own machine.
    Local,
}

/// How log lines are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// All settings. A worker uses one snapshot for a whole batch. A change replaces the snapshot.
#[derive(Clone)]
pub struct Settings {
    /// `listen`: where clients connect without TLS, if `has_plain_port`. The node's other ports take their IP addresses
    /// from this list.
    pub listen: Vec<SocketAddr>,
    /// Whether clients can connect without TLS. `port 0` turns that off.
    pub has_plain_port: bool,
    /// `unixsocket`: the path of the socket for clients on this machine; empty: none.
    pub unix_socket: String,
    /// `unixsocketperm`: the socket's mode; 0: as the process's umask has it.
    pub unix_socket_mode: u32,
    /// The settings of TLS.
    pub tls: TlsSettings,
    /// `threads`: the number of workers.
    pub threads: usize,
    /// The file that settings were read from, if any.
    pub file: Option<PathBuf>,
    /// `dir`: the directory for files.
    pub dir: String,
    /// `log-format`
    pub log_format: LogFormat,
    /// `loglevel`: an index into `LOG_LEVELS`.
    pub log_level: usize,
    /// `tcp-backlog`: connections that the kernel queues before they are accepted.
    pub tcp_backlog: i32,
    /// `tcp-keepalive` in seconds; 0: off.
    pub tcp_keepalive_s: u64,
    /// `shutdown-timeout`: how long a shutdown waits for clients to read their replies, in seconds.
    pub shutdown_timeout_s: u64,
    /// `client-output-buffer-limit`
    pub output_limits: OutputLimits,
    /// `tracking-table-max-keys`; 0: no limit.
    pub tracking_keys_max: usize,
    /// `latency-tracking`: whether execution times are recorded for percentiles.
    pub latency_tracking: bool,
    /// `latency-tracking-info-percentiles`
    pub latency_percentiles: Vec<f64>,
    /// Values of Redis parameters without an effect here, if they were set: see `config::parameters::accepted`.
    pub accepted: BTreeMap<&'static str, String>,
    /// `ttl-jitter`: the largest share, in percent, by which a relative TTL is shortened.
    pub ttl_jitter_percent: u8,
    /// `ttl-jitter-min`: shorter TTLs are not changed (ms).
    pub ttl_jitter_min_ms: u64,
    /// `ttl-jitter-keys`, as rules with `LEASE 0`. `JITTER 0` exempts a prefix, and any other stands for `ttl-jitter`.
    pub ttl_jitter_keys: Rules,
    /// `rename-prefixes`: the keys that RENAME may move to another slot.
    pub rename_prefixes: Vec<Box<[u8]>>,
    /// `shield-rules`: the key prefixes that are protected against stampedes, with their options.
    pub shield: Rules,
    /// `maxmemory` in bytes; 0: no limit.
    pub maxmemory_bytes: u64,
    /// `maxmemory-clients`: bytes, or the negative of a percentage of `maxmemory`; 0: no limit.
    pub maxmemory_clients: i64,
    /// `maxmemory-policy`
    pub maxmemory_policy: EvictionPolicy,
    /// `lfu-log-factor`: the higher it is, the more accesses a key needs to raise its LFU counter.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`: the minutes without an access that lower a key's LFU counter by one.
    pub lfu_decay_minutes: u32,
    /// `maxclients`
    pub clients_max: usize,
    /// `timeout`: seconds after which an idle client is closed; 0: never.
    pub idle_timeout_s: u64,
    /// `requirepass-file`: where the password was read from, if it was.
    pub password_file: SecretFile,
    /// The users. `requirepass` and `user` set them.
    pub users: Arc<Users>,
    /// `aclfile`: the file with all users; empty: none.
    pub acl_file: String,
    /// `acl-pubsub-default`: whether new users may use all channels.
    pub new_users_get_channels: bool,
    /// `acllog-max-len`
    pub acl_log_len_max: usize,
    /// `audit-log`: a path, or `stdout`; empty: none.
    pub audit_log: String,
    /// `audit-log-keys`: whether the audit log names the key, channel or database of a denied command.
    pub audits_keys: bool,
    /// `protected-mode`
    pub protected_mode: bool,
    /// `enable-debug-command`
    pub debug_command: DebugCommandAccess,
    /// `admin-hosts`: glob patterns of further names that the admin port accepts in a `Host` header.
    pub admin_hosts: Vec<String>,
    /// `proto-max-bulk-len` in bytes.
    pub bulk_len_max: usize,
    /// `client-query-buffer-limit` in bytes.
    pub query_buffer_len_max: usize,
    /// `notify-keyspace-events`
    pub notify_events: EventClass,
    /// `slowlog-log-slower-than` in µs, and `slowlog-max-len`.
    pub slow_log: CommandLogLimits,
    /// `commandlog-request-larger-than` in bytes, and `commandlog-large-request-max-len`.
    pub request_log: CommandLogLimits,
    /// `commandlog-reply-larger-than` in bytes, and `commandlog-large-reply-max-len`.
    pub reply_log: CommandLogLimits,
    /// `busy-reply-threshold`: after this many ms a script can be killed, and causes BUSY errors; 0: off.
    pub busy_reply_ms: u64,
    /// `latency-monitor-threshold` in ms; 0: off.
    pub latency_threshold_ms: u64,
    /// `compression`: whether strings are compressed when memory is nearly full.
    pub compresses: bool,
    /// The keys that are never evicted.
    pub keep: EvictionExemptions,
    /// `lazyfree-lazy-expire`: whether large expired keys are freed in the background.
    pub frees_expired_lazily: bool,
    /// The checks of RESTORE payloads, set by `rdb-version-check` and DEBUG SET-SKIP-CHECKSUM-VALIDATION.
    pub payload_checks: RestoreChecks,
    /// `hll-sparse-max-bytes`
    pub hll_sparse_bytes_max: usize,
    /// Thresholds of the compact encodings.
    pub encoding: EncodingLimits,
    /// The settings as a member of a cluster.
    pub cluster: ClusterSettings,
    /// The settings of snapshots.
    pub snapshots: SnapshotSettings,
    /// `daemonize`, `pidfile` and `logfile`. Only the `rondache` binary uses them, not an embedded node.
    pub process: ProcessSettings,
    /// Set if the node was started as `redis-server`, as `valkey-server`, or with a redis.conf.
    pub as_redis: Option<RedisCompat>,
}

/// The settings of snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSettings {
    /// `save`: pairs of seconds and changes. A snapshot is due when both numbers of a pair are reached.
    pub points: Vec<(u64, u64)>,
    /// `appendonly`: asks for a snapshot about every ten seconds. There is no append-only file.
    pub is_append_only: bool,
    /// `dbfilename`
    pub file_name: String,
    /// `restore-wait`: how long a restarting cluster waits for members that may have snapshots, in ms.
    pub restore_wait_ms: u64,
    /// `restore-max-age`: the snapshot of a planned stop is not loaded if it is older than this many ms. 0: a planned
    /// stop writes no snapshot.
    pub restore_age_ms_max: u64,
    /// `restore-prefixes`: keys with these prefixes are loaded even from a snapshot that may be outdated. So are all
    /// keys of whole databases.
    pub restore_prefixes: Vec<String>,
}

/// How the program runs. An empty path means no file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessSettings {
    /// `daemonize`
    pub is_daemon: bool,
    /// `pidfile`
    pub pid_file: String,
    /// `logfile`
    pub log_file: String,
}

/// The extra settings of a node that was started as `redis-server`, as `valkey-server`, or with a redis.conf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisCompat {
    /// Whether snapshots encode hashes with field TTLs in the format of Redis or of Valkey.
    pub format: Format,
    /// The directives that have no meaning here.
    pub ignored: Vec<String>,
    /// `rename-command`: the index of each command, and its new name. An empty name disables the command.
    pub renamed: Vec<(u16, String)>,
}

impl RedisCompat {
    /// Whether `rename-command` names the command. For a name such as `config|set` its container counts.
    pub fn has_renamed(&self, name: &str) -> bool {
        let container = name.split_once('|').map_or(name, |(container, _)| container);
        self.renamed.iter().any(|(index, _)| command::spec(*index).name == container)
    }

    #[inline(never)]
    pub(crate) fn command_index(&self, name: &[u8]) -> Option<u16> {
        let renamed = self.renamed.iter().find(|(_, new)| !new.is_empty() && new.as_bytes().eq_ignore_ascii_case(name));
        let is_kept = |index: &u16| self.renamed.iter().all(|(old, _)| old != index);
        renamed.map(|(index, _)| *index).or_else(|| command::lookup(name).filter(is_kept))
    }
}

impl fmt::Debug for Settings {
    /// Prints no values, because some are secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}

/// The values of `loglevel`, from the most to the least output, with Redis's names.
pub(crate) const LOG_LEVELS: [&str; 5] = ["debug", "verbose", "notice", "warning", "nothing"];

impl Settings {
    /// The jitter in percent that a rule, `ttl-jitter-keys` or `keep` gives a key. `None`: none of them names the key.
    ///
    /// The longer prefix counts, and of two equal ones the rule's. Only a rule with a prefix can override `keep`.
    #[inline]
    pub fn named_jitter_percent(&self, db: usize, key: &[u8]) -> Option<u8> {
        if self.shield.is_empty() && self.ttl_jitter_keys.is_empty() && self.keep.is_empty() {
            return None;
        }
        let rule = self.shield.applying_rule(db, key);
        let outranks_rule = |len: usize| rule.is_none_or(|rule| rule.prefix.len() < len);
        if rule.is_none() && self.keep.has(db, key) {
            return Some(0);
        }
        match self.ttl_jitter_keys.matching_rule(key).filter(|named| outranks_rule(named.prefix.len())) {
            Some(named) => Some(if named.options.jitter_percent == 0 { 0 } else { self.ttl_jitter_percent }),
            None => rule.map(|rule| rule.options.jitter_percent),
        }
    }

    /// The table index of the command that clients call by this name, after `rename-command`. `None`: there is none.
    #[inline]
    pub fn command_index(&self, name: &[u8]) -> Option<u16> {
        match &self.as_redis {
            None => command::lookup(name),
            Some(redis) => redis.command_index(name),
        }
    }

    /// Whether the node replaces a single Redis, and has neither seeds nor a cluster secret.
    pub fn is_standalone_redis(&self) -> bool {
        self.as_redis.is_some() && self.cluster.join.is_empty() && self.cluster.secret.is_empty()
    }

    /// The memory limit of all clients' buffers, in bytes. 0: no limit.
    pub fn client_buffers_bytes_max(&self) -> u64 {
        /// The floor of `maxmemory-clients`. With less, no client could even connect to raise the limit again.
        const CLIENT_BUFFERS_BYTES_MIN: u64 = 128 * 1024;
        let bytes = match u64::try_from(self.maxmemory_clients) {
            Ok(bytes) => bytes,
            Err(_) => (self.maxmemory_bytes / 100).saturating_mul(self.maxmemory_clients.unsigned_abs()),
        };
        if bytes == 0 { 0 } else { bytes.max(CLIENT_BUFFERS_BYTES_MIN) }
    }

    /// One sentence for each size that is so small that its unit was probably forgotten.
    pub fn implausible_size_warnings(&self) -> impl Iterator<Item = String> {
        let sizes = [
            ("maxmemory", self.maxmemory_bytes, 1 << 20),
            ("maxmemory-clients", self.maxmemory_clients.try_into().unwrap_or(0), 10_000),
            ("rebalance-bandwidth", self.cluster.rebalance_bytes_per_s, 10_000),
        ];
        let too_small = sizes.into_iter().filter(|(_, bytes, plausible)| (1..*plausible).contains(bytes));
        too_small.map(|(name, bytes, _)| format!("{name} is only {bytes} bytes"))
    }

    /// Sets the password of the default user, which clients without a user name log in with. Empty: none is needed.
    ///
    /// # Errors
    /// The users' ACL rules would exceed their length limit.
    pub fn set_password(&mut self, password: &str) -> Result<(), UsersError> {
        Arc::make_mut(&mut self.users).set_default_password(password)
    }

    /// What the store records for each access to a key, under the current eviction policy.
    pub fn access_policy(&self) -> AccessPolicy {
        if self.maxmemory_policy.is_lfu() {
            AccessPolicy::Lfu { log_factor: self.lfu_log_factor, decay_minutes: self.lfu_decay_minutes }
        } else {
            AccessPolicy::Clock
        }
    }
}

/// The limits of a log of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandLogLimits {
    /// The duration or size from which a command is logged. Negative: none is.
    pub threshold: i64,
    /// The largest number of entries.
    pub len_max: usize,
}

impl CommandLogLimits {
    /// The threshold, or `u64::MAX` if the log is off.
    #[inline]
    pub fn effective_threshold(self) -> u64 {
        u64::try_from(self.threshold).unwrap_or(u64::MAX)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 6379))],
            has_plain_port: true,
            unix_socket: String::new(),
            unix_socket_mode: 0,
            tls: TlsSettings::default(),
            threads: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            file: None,
            dir: std::env::current_dir().map_or_else(|_| ".".to_owned(), |dir| dir.to_string_lossy().into_owned()),
            log_format: LogFormat::Text,
            log_level: 2,
            tcp_backlog: 511,
            tcp_keepalive_s: 300,
            shutdown_timeout_s: 10,
            output_limits: OutputLimits::default(),
            tracking_keys_max: 1_000_000,
            latency_tracking: true,
            latency_percentiles: vec![50.0, 99.0, 99.9],
            accepted: BTreeMap::new(),
            ttl_jitter_percent: 10,
            ttl_jitter_min_ms: 10_000,
            ttl_jitter_keys: Rules::default(),
            rename_prefixes: vec![Box::from(&b"spring:session:"[..])],
            shield: Rules::default(),
            maxmemory_bytes: 0,
            maxmemory_clients: 0,
            maxmemory_policy: EvictionPolicy::AllKeysS3Fifo,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
            clients_max: 10_000,
            idle_timeout_s: 0,
            password_file: SecretFile::default(),
            users: Arc::default(),
            acl_file: String::new(),
            new_users_get_channels: false,
            acl_log_len_max: 128,
            audit_log: String::new(),
            audits_keys: false,
            protected_mode: true,
            debug_command: DebugCommandAccess::No,
            admin_hosts: Vec::new(),
            bulk_len_max: 512 * 1024 * 1024,
            query_buffer_len_max: 1024 * 1024 * 1024,
            notify_events: EventClass::empty(),
            slow_log: CommandLogLimits { threshold: 10_000, len_max: 128 },
            request_log: CommandLogLimits { threshold: 1 << 20, len_max: 128 },
            reply_log: CommandLogLimits { threshold: 1 << 20, len_max: 128 },
            busy_reply_ms: 5000,
            latency_threshold_ms: 0,
            compresses: true,
            keep: EvictionExemptions::default(),
            frees_expired_lazily: true,
            payload_checks: RestoreChecks::ALL,
            hll_sparse_bytes_max: 3000,
            encoding: EncodingLimits::default(),
            cluster: ClusterSettings::default(),
            snapshots: SnapshotSettings {
                points: Vec::new(),
                is_append_only: false,
                file_name: "dump.rdb".to_owned(),
                restore_wait_ms: 30_000,
                restore_age_ms_max: 3_600_000,
                restore_prefixes: Vec::new(),
            },
            process: ProcessSettings::default(),
            as_redis: None,
        }
    }
}

/// The current settings, shared by all threads. `load` takes a lock, so workers cache a `SettingsView`, and compare its
/// version to notice changes.
#[derive(Debug)]
pub struct SettingsCell {
    version: AtomicU64,
    /// Guards the snapshot. Held only to clone or replace the `Arc`, and while listeners are called after a change.
    current: Mutex<Arc<Settings>>,
    listeners: Mutex<ChangeListeners>,
}

/// Callbacks of components that keep their own copy of some settings, because they need them very often.
#[derive(Default)]
struct ChangeListeners(Vec<ChangeListener>);

type ChangeListener = Box<dyn Fn(&Settings) + Send>;

impl std::fmt::Debug for ChangeListeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} listeners", self.0.len())
    }
}

/// A worker's snapshot of the settings.
#[derive(Clone, Debug)]
pub struct SettingsView {
    version: u64,
    settings: Arc<Settings>,
}

impl SettingsCell {
    /// A cell that holds `settings`.
    pub fn new(settings: Settings) -> Self {
        Self { version: AtomicU64::new(0), current: Mutex::new(Arc::new(settings)), listeners: Mutex::default() }
    }

    /// Calls `listener` now, and after every change. It must be fast, and must not access the settings.
    pub fn on_change(&self, listener: impl Fn(&Settings) + Send + 'static) {
        let current = self.current.lock();
        listener(&current);
        self.listeners.lock().0.push(Box::new(listener));
    }

    /// The settings in force.
    pub fn load(&self) -> Arc<Settings> {
        self.current.lock().clone()
    }

    /// A snapshot that [`SettingsView::refresh`] updates cheaply.
    pub fn view(&self) -> SettingsView {
        let current = self.current.lock();
        SettingsView { version: self.version.load(Ordering::Acquire), settings: current.clone() }
    }

    /// Changes several settings at once. `change` works on a copy, which takes effect only if it returns `Ok`.
    ///
    /// # Errors
    /// The error of `change`.
    pub fn update<T, E>(&self, change: impl FnOnce(&mut Settings) -> Result<T, E>) -> Result<T, E> {
        let mut current = self.current.lock();
        let mut settings = Settings::clone(&current);
        let changed = change(&mut settings)?;
        *current = Arc::new(settings);
        self.listeners.lock().0.iter().for_each(|listener| listener(&current));
        self.version.fetch_add(1, Ordering::Release);
        Ok(changed)
    }
}

impl SettingsView {
    /// Takes a new snapshot if the settings have changed.
    #[inline]
    pub fn refresh(&mut self, cell: &SettingsCell) {
        if cell.version.load(Ordering::Relaxed) != self.version {
            *self = cell.view();
        }
    }
}

impl std::ops::Deref for SettingsView {
    type Target = Settings;
    #[inline]
    fn deref(&self) -> &Settings {
        &self.settings
    }
}
