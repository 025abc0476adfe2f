//! Start and end of a node.
//!
//! ```text
//! start: bind ─► workers (storage) ─► admin thread ─► control thread: expiry, eviction, settings ─► listener
//! end:   shutdown ─► the listener stops accepting; the workers' connections send their remaining replies, and end
//! ```

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use rondache_acl::file as acl_file;
use rondache_config::{parameters, ports::ClientPorts, settings::Settings};
use rondache_node::{
    Node,
    report::{audit::Event, logging},
    tls::{certificates::TlsError, current::LoadedTlsConfig},
};
use rondache_peers::{
    saved::{self, ClusterFile, ClusterFileError, SavedCluster},
    thread::seeds::{Seed, SeedError},
};
use rondache_protocol::bus::hello::Refusal;
use rondache_system::secret::secure_random_u64;
use rustix::fs::Access;
use tokio::task::JoinSet;

use super::{
    advertise, compacting, evicting, expiring, limits,
    local::LocalNode,
    member::{self, saved_catalog::CatalogFile},
    observing, periodic,
    snapshots::{
        files::{self, LastRunFiles},
        saving,
    },
    sockets::Sockets,
    topology_push,
};
use crate::net::{housekeeping as net_housekeeping, listener, worker::Workers};

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node cannot listen on the address for clients.
    #[error("cannot listen on {addr}: {source}")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The node cannot listen on a port other than its main client port.
    #[error("cannot listen on {addr} for {purpose}: {source}; --{flag} names another address")]
    BindOtherPort {
        /// The address.
        addr: SocketAddr,
        /// What the address is used for.
        purpose: &'static str,
        /// The parameter that changes the address.
        flag: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The Unix socket cannot be made.
    #[error("cannot listen on {path}: {source}")]
    BindUnix {
        /// The socket's path.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// There is no port for clients.
    #[error("Configured to not listen anywhere, exiting: without --port there must be a --tls-port or a --unixsocket")]
    NoClientPort,
    /// The certificate or the key cannot be used.
    #[error("Failed to configure TLS: {0}")]
    Tls(#[from] TlsError),
    /// A seed in `join` is invalid.
    #[error("cannot join: {0}")]
    Join(#[from] SeedError),
    /// `expect-nodes` is set, and `join` is not.
    #[error("--expect-nodes needs --join, by which the nodes find each other")]
    NoSeeds,
    /// The node could never join: see `Settings::check_peer_allowed`.
    #[error("cannot join: {0} (RONDACHE_CLUSTER_SECRET); 'rondache secret' makes one")]
    JoinWithoutSecret(Refusal),
    /// The host name in `advertise` has no address.
    #[error("--advertise {host}: {source}")]
    Advertise {
        /// The name.
        host: String,
        /// The cause.
        source: io::Error,
    },
    /// The file with the node's cluster cannot be read.
    #[error(
        "cannot read {}, which names the cluster of this node: {source}; --join HOST:PORT leads back to it, and --new-cluster \
         begins another one",
        path.display()
    )]
    Saved {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: ClusterFileError,
    },
    /// The directory `dir` is not writable.
    #[error(
        "cannot write to {dir}: {source}; let the user {user} write there (chown {user} {dir}, or fsGroup in Kubernetes), \
         run as the directory's owner (docker run --user), or set --dir (RONDACHE_DIR) to another directory"
    )]
    Dir {
        /// The directory's path, quoted for a shell.
        dir: String,
        /// The id of the operating system's user that runs the node.
        user: u32,
        /// The cause.
        source: io::Error,
    },
    /// The log or the audit log cannot be written.
    #[error("cannot write {}: {source}; --{setting} names another file", path.display())]
    Log {
        /// The setting that names the file.
        setting: &'static str,
        /// The log file's path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The users in the ACL file, or the saved ones, cannot be used.
    #[error("{0}")]
    Users(String),
    /// The keys on disk cannot be used, or the settings do not fit together.
    #[error("{0}")]
    Refused(String),
    /// The system refuses a thread or a runtime.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// How long a stopping node waits until the audit log and the file with its users are written to disk.
const DISK_WAIT_MAX: Duration = Duration::from_secs(5);

/// The time between two checks of `cluster-secret-file`.
const SECRET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A node that serves clients. It keeps running when this value is dropped: see [`RunningNode::shutdown`].
pub struct RunningNode {
    node: Arc<Node>,
    plain: ClientPorts,
    tls: ClientPorts,
    workers: Workers,
    threads: Vec<thread::JoinHandle<()>>,
    /// Sockets that stay open until the final snapshot is saved: see [`Sockets::ports_held_until_saved`].
    ports_held_until_saved: Vec<OwnedFd>,
    /// The shared lock on `dir`: see [`files::lock_and_adopt_dir`].
    _dir_lock: Option<std::fs::File>,
}

impl RunningNode {
    /// Starts a node with its own threads. Returns as soon as clients can connect.
    ///
    /// # Errors
    /// The settings or the node's files cannot be used, an address cannot be bound, or the system refuses a thread.
    pub fn start(mut settings: Settings) -> Result<Self, StartError> {
        let seeds = load_and_validate_settings(&mut settings)?;
        let dir_lock = files::lock_and_adopt_dir(&settings);
        let mut saved = read_cluster_file(&settings)?;

        let mut former_members = saved.iter().flat_map(|file| &file.before).flat_map(|cluster| &cluster.members);
        let expects_members = former_members.any(|it| !it.info.is_leaving && !it.info.addrs.bus.ip().is_loopback());
        settings.cluster.advertised_ip = advertise::find_advertised_ip(&settings, &seeds, expects_members)
            .map_err(|source| StartError::Advertise { host: settings.cluster.advertise.clone(), source })?;
        if let Some(own) = settings.cluster.advertised_ip.filter(|_| !seeds.is_empty()) {
            settings.check_peer_allowed(own).map_err(StartError::JoinWithoutSecret)?;
        }

        let catalog = saved.as_ref().map(|saved| CatalogFile::open(saved, &settings));
        let mut catalog = catalog.transpose().map_err(StartError::Users)?;

        // `new-cluster` applies to this start only, so CONFIG REWRITE must not store it.
        let is_new = std::mem::take(&mut settings.cluster.is_new);
        let (mut sockets, bus) = Sockets::bind(&mut settings)?;

        // Look for snapshots only after binding. The previous process holds a port until it has saved, so its file is
        // complete now.
        let last_run_files = LastRunFiles::find(&settings, saved.as_mut()).map_err(StartError::Refused)?;
        let is_loading = last_run_files.is_alone && last_run_files.snapshot.is_some();
        let ports_held_until_saved = sockets.ports_held_until_saved(&settings);

        if settings.is_standalone_redis() {
            // Set a random cluster secret, so that no other node can join. Otherwise any local user could start a node,
            // join it to this one, and copy the keys.
            settings.cluster.secret = format!("{:x}{:x}", secure_random_u64(), secure_random_u64());
            settings.cluster.is_secret_random = true;
        }

        // Load the TLS configuration again, now that the settings contain the bound ports. It keeps a copy of the TLS
        // settings to detect changes, and would otherwise see these ports as a change.
        let tls = LoadedTlsConfig::load(&settings)?;
        limits::fit_maxclients_to_file_limit(&mut settings);
        log_differences_from_redis(&settings);

        let node = Node::new(settings);
        node.tls.set(tls);
        catalog.iter_mut().for_each(|file| file.restore(&node));

        let memory = node.memory.clone();
        let _visit = memory.meter_current_thread();
        node.apply_settings();
        let settings = node.settings.load();
        if settings.shield.has_lag() {
            node.store.treat_all_keys_as_changed(rondache_system::clock::unix_time());
        }

        let (workers, mut threads) = Workers::start(&node, settings.threads).map_err(StartError::Thread)?;
        let give_up = |error| {
            // Stop the workers, which are already running.
            node.shutdown.cancel();
            StartError::Thread(error)
        };

        threads.push(compacting::spawn(&node).map_err(give_up)?);
        threads.extend(member::start(&node, &workers, bus, (seeds, is_new), (saved, last_run_files)).map_err(give_up)?);

        node.store.init_slot_states();
        node.memory.record_baseline();
        node.measure_startup_bytes();

        let ports = std::mem::take(&mut sockets.clients);
        threads.push(observing::spawn(&node, sockets.admin).map_err(give_up)?);
        threads.push(start_control_thread(&node, catalog).map_err(give_up)?);
        threads.push(start_listener(&node, ports, workers.clone()).map_err(StartError::Thread)?);

        log_addresses(&settings, is_loading);
        let plain = settings.plain_ports();
        let tls = settings.tls_ports();
        Ok(Self { node, plain, tls, workers, threads, ports_held_until_saved, _dir_lock: dir_lock })
    }

    /// The state that the node's threads share.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Access to the node's keys without a socket, for a service that embeds the node.
    pub fn local(&self) -> LocalNode {
        LocalNode::new(&self.node)
    }

    /// The threads that serve clients and other nodes.
    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// The first address for clients without TLS, with its real port.
    ///
    /// # Panics
    /// If the settings have no such port.
    pub fn addr(&self) -> SocketAddr {
        self.plain.main[0]
    }

    /// All addresses for clients without TLS.
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.plain.main
    }

    /// All addresses for cluster clients without TLS.
    pub fn redirect_addrs(&self) -> &[SocketAddr] {
        &self.plain.redirect
    }

    /// All addresses for clients with TLS.
    pub fn tls_ports(&self) -> &ClientPorts {
        &self.tls
    }

    /// Asks the node to stop, and returns at once. The node first hands its slots to other nodes, if there are any.
    /// Then it accepts no more connections, completes running commands, and sends their replies.
    pub fn shutdown(&self) {
        self.node.stop();
    }

    /// Waits until the node's threads have ended, and then saves its final snapshot. After the slots are handed off,
    /// clients delay this by at most `shutdown-timeout`, unless a command runs longer.
    pub fn wait(self) {
        let join = |thread: thread::JoinHandle<()>| {
            if thread.join().is_err() {
                tracing::error!("a thread of the node had panicked");
            }
        };
        self.threads.into_iter().for_each(join);
        self.workers.take_reserve_threads().into_iter().for_each(join);

        if self.node.settings.load().cluster.has_own_process
            && let Err(failure) = saving::save_at_shutdown(&self.node)
        {
            self.node.cluster.control.record_loss(failure);
        }

        drop(self.ports_held_until_saved);
        tracing::info!("stopped");
    }
}

/// Makes `dir` the working directory of the process. A configured `dir` must be writable. If the default directory is
/// not, the node runs without its files.
///
/// # Errors
/// The directory cannot be entered, or is configured and not writable.
pub fn enter_dir(settings: &Settings) -> Result<(), StartError> {
    let is_chosen = settings.cluster.configured.contains(&"dir");
    let check = |()| if is_chosen { Ok(rustix::fs::access(".", Access::WRITE_OK)?) } else { Ok(()) };
    std::env::set_current_dir(&settings.dir).and_then(check).map_err(|source| StartError::Dir {
        dir: rondache_config::tls::shell_word(&settings.dir),
        user: rustix::process::getuid().as_raw(),
        source,
    })
}

/// Reads the files that the settings name, and checks that the settings fit together. Uses no network. Returns
/// the seeds.
///
/// # Errors
/// The first reason why no node can run with them.
pub fn load_and_validate_settings(settings: &mut Settings) -> Result<Vec<Seed>, StartError> {
    load_users(settings)?;
    let seeds = settings.cluster.join.iter().map(|seed| seed.parse()).collect::<Result<Vec<Seed>, _>>()?;
    if !seeds.is_empty() {
        // Even for seeds on this machine, a node with a password needs a cluster secret. Otherwise anyone could join as
        // a member, and read every key without the password.
        settings.check_peer_allowed(Ipv4Addr::LOCALHOST.into()).map_err(StartError::JoinWithoutSecret)?;
    } else if settings.cluster.nodes_expected > 1 {
        return Err(StartError::NoSeeds);
    }

    check_redis_config_supported(settings).map_err(StartError::Refused)?;
    let logs = [("audit-log", &settings.audit_log), ("logfile", &settings.process.log_file)];
    for (setting, name) in logs.into_iter().filter(|(_, name)| !["", "stdout"].contains(&name.as_str())) {
        let path = Path::new(name);
        let folder = path.parent().filter(|folder| *folder != "").unwrap_or(Path::new("."));
        rustix::fs::access(if path.exists() { path } else { folder }, Access::WRITE_OK)
            .map_err(|errno| StartError::Log { setting, path: path.to_owned(), source: errno.into() })?;
    }

    LoadedTlsConfig::load(settings)?;
    Ok(seeds)
}

/// Refuses a Redis configuration that relies on features that this node lacks.
fn check_redis_config_supported(settings: &Settings) -> Result<(), String> {
    let names = ["appenddirname", "appendfilename"].into_iter().filter_map(parameters::lookup);
    let mut logs = names.map(|parameter| Path::new(&settings.dir).join(parameter.get(settings)));
    let has_content = |path: &PathBuf| path.is_file() || path.read_dir().is_ok_and(|mut files| files.next().is_some());
    if let Some(path) = logs.find(has_content).filter(|_| settings.snapshots.is_append_only) {
        return Err(format!(
            "{} is an append-only file, which cannot be read here, and dump.rdb may be older. Start the old server once more, \
             and copy its keys with 'rondache import redis://HOST:PORT'; or send it SAVE, stop it, and move that file away",
            path.display()
        ));
    }

    // Refuse `rename-command` in a cluster, because nodes send each other commands by their original names.
    if settings.as_redis.as_ref().is_some_and(|redis| !redis.renamed.is_empty()) && !settings.is_standalone_redis() {
        return Err(
            "rename-command does not work in a cluster; deny the commands instead: 'user default … -keys'".into()
        );
    }
    Ok(())
}

/// Loads the users from the ACL file, and the default user's passwords from the password file, if these files are
/// configured. Fails if both `user` and `aclfile` define users.
fn load_users(settings: &mut Settings) -> Result<(), StartError> {
    let is_configured = |name| settings.cluster.configured.contains(&name);
    if !settings.acl_file.is_empty() {
        if is_configured("user") && !settings.users.to_config_lines().is_empty() {
            return Err(StartError::Users(
                "'user' and 'aclfile' are both set, but only one of them can name the users".to_owned(),
            ));
        }
        let users = acl_file::load(&settings.acl_file, settings.new_users_get_channels, &settings.users);
        settings.users = Arc::new(users.map_err(StartError::Users)?);
    }

    // The password file overrides the passwords that ACL SAVE or CONFIG REWRITE have stored, which may be outdated.
    if !settings.password_file.path().is_empty() && !is_configured("requirepass") {
        let set = Arc::make_mut(&mut settings.users).set_default_passwords(settings.password_file.lines());
        set.map_err(|error| StartError::Users(error.to_string()))?;
    }
    Ok(())
}

/// The file in which the node saves its cluster, and its content. `None`: the node keeps no files, or has a random bus
/// port (port 0), at which other members could not find it again.
fn read_cluster_file(settings: &Settings) -> Result<Option<ClusterFile>, StartError> {
    let port = settings.bus_addrs().first().map_or(0, SocketAddr::port);
    if !settings.cluster.has_own_process || port == 0 {
        return Ok(None);
    }

    let path = saved::file_name(port);
    let mut before = match SavedCluster::read(&path) {
        _ if settings.cluster.is_new => None,
        Ok(before) => before.filter(|before| before.name == settings.cluster.name),
        Err(source) if settings.cluster.join.is_empty() => return Err(StartError::Saved { path, source }),
        Err(error) => {
            tracing::warn!("cannot read {}: {error}; looking for the cluster only by --join", path.display());
            None
        }
    };

    // A standalone node may change `whole-databases`: no other node depends on its keys' slots, and loading a snapshot
    // recomputes them.
    if let Some(single) = before.as_mut().filter(|before| before.members.is_empty())
        && settings.cluster.configured.contains(&"whole-databases")
    {
        single.facts.whole_databases = settings.cluster.whole_databases;
    }

    Ok(Some(ClusterFile { path, before }))
}

/// Starts the thread that accepts clients. It locks no shard, so that operators can connect even during a slow command.
fn start_listener(
    node: &Arc<Node>,
    ports: Vec<listener::Port>,
    workers: Workers,
) -> io::Result<thread::JoinHandle<()>> {
    let node = node.clone();
    let memory = node.memory.clone();
    let runtime = memory.build_metered_runtime()?;

    for port in ports {
        let node = node.clone();
        let workers = workers.clone();
        runtime.spawn(async move {
            if let Err(error) = listener::run_accept_loop(port, node.clone(), workers).await {
                tracing::error!(%error, "cannot accept connections any more");
                node.shutdown.cancel();
            }
        });
    }

    runtime.spawn(workers.reassign_stuck_connections(node.clone()));
    memory.spawn_metered_thread("listener", move || runtime.block_on(node.run_idle_timer()))
}

/// Starts the control thread. It has its own runtime, so that load on the workers never delays it.
fn start_control_thread(node: &Arc<Node>, catalog: Option<CatalogFile>) -> io::Result<thread::JoinHandle<()>> {
    let node = node.clone();
    let memory = node.memory.clone();
    let runtime = memory.build_metered_runtime()?;
    memory.spawn_metered_thread("control", move || {
        runtime.block_on(run_control_tasks(node, catalog));
        // End the runtime without waiting for its blocking tasks, which may hang on a disk.
        runtime.shutdown_background();
    })
}

async fn run_control_tasks(node: Arc<Node>, catalog: Option<CatalogFile>) {
    let mut writers = JoinSet::new();
    writers.spawn(node.records.audit.clone().run(node.shutdown.clone()));
    if let Some(catalog) = catalog {
        writers.spawn(catalog.save_on_changes(node.clone()));
    }

    let mut tasks = JoinSet::new();
    tasks.spawn(net_housekeeping::run(node.clone()));
    tasks.spawn(net_housekeeping::sweep_tracked_keys(node.clone()));
    tasks.spawn(apply_settings_on_change(node.clone()));
    tasks.spawn(periodic::watch_certificates(node.clone()));
    tasks.spawn(watch_secret_file(node.clone()));
    tasks.spawn(periodic::sample_rates(node.clone()));
    tasks.spawn(periodic::watch_waits(node.clone()));
    tasks.spawn(topology_push::run(node.clone()));
    tasks.spawn(expiring::run(node.clone()));
    tasks.spawn(evicting::run(node.clone()));
    tasks.spawn(saving::run(node.clone()));

    node.shutdown.cancelled().await;
    tracing::info!("stopping: no more connections are accepted, running commands finish");
    tasks.shutdown().await;

    let unix_socket = &node.settings.load().unix_socket;
    if !unix_socket.is_empty() {
        // Best effort: the next start replaces a leftover socket file.
        let _ = std::fs::remove_file(unix_socket);
    }

    let _ = tokio::time::timeout(DISK_WAIT_MAX, writers.join_all()).await;
}

async fn apply_settings_on_change(node: Arc<Node>) {
    loop {
        node.wait_for_settings_change().await;
        node.apply_settings();
    }
}

/// Applies changes of `cluster-secret-file`. If the file cannot be used, the secrets stay as they are.
async fn watch_secret_file(node: Arc<Node>) {
    let mut seen = node.settings.load().cluster.secret_file.clone();
    let mut ticks = node.activity.ticks(SECRET_CHECK_INTERVAL);
    while !seen.path().is_empty() {
        ticks.tick().await;

        // Ignore a file that is missing or empty: it is probably being replaced.
        let Some(file) = seen.read_again().ok().filter(|file| file.secret() != seen.secret()) else { continue };
        seen = file.clone();

        let changed = node.settings.update(|settings| {
            let before = settings.cluster.clone();
            settings.cluster.set_secrets_from_file(file)?;
            settings.cluster.check_secret_change_from(&before).map_err(str::to_owned)
        });
        match changed {
            Ok(()) => {
                tracing::info!("cluster-secret-file has changed: its secrets are in force");
                node.records.audit.add(&Event::SecretsChanged { file: seen.path() });
            }
            Err(error) => tracing::warn!("the changed cluster-secret-file cannot be used: {error}"),
        }
    }
}

/// Logs the listening addresses. The last line says that the node is ready, unless it loads a snapshot first.
fn log_addresses(settings: &Settings, is_loading: bool) {
    let plain = settings.plain_ports();
    let tls = settings.tls_ports();
    for (ports, with) in [(&plain, ""), (&tls, " with TLS")] {
        for addr in &ports.redirect {
            tracing::info!("cluster clients{with} are redirected on {addr}");
        }
        for addr in &ports.replica {
            tracing::info!("cluster clients{with} read from replicas on {addr}");
        }
    }

    for addr in settings.sentinel_addrs() {
        let name = &settings.cluster.sentinel_name;
        let with = if tls.main.is_empty() { "" } else { " with TLS" };
        tracing::info!("clients of Sentinel{with} find the master '{name}' on {addr}");
    }

    let scheme = if settings.tls.is_for_admin { "https" } else { "http" };
    for addr in settings.admin_addrs() {
        tracing::info!("console on {scheme}://{addr}/ and metrics on {scheme}://{addr}/metrics");
    }

    for addr in &tls.main {
        tracing::info!("clients with TLS are served on {addr}");
    }

    if !is_loading {
        logging::log_ready(settings);
    }
}

/// Logs differences from Redis that may surprise users.
fn log_differences_from_redis(settings: &Settings) {
    if settings.ttl_jitter_percent > 0 && settings.ttl_jitter_keys.is_empty() {
        tracing::info!(
            "SET shortens the TTLs of values from {} bytes at random by up to {} %, so that they do not expire all at \
             once; '--ttl-jitter-keys PREFIX' extends that to short cached values, and '--ttl-jitter 0' turns it off",
            rondache_store::jitter::JITTERED_VALUE_LEN_MIN,
            settings.ttl_jitter_percent
        );
    }

    let ports = [settings.plain_ports().main, settings.tls_ports().main];
    let is_open = ports.iter().flatten().any(|addr| !addr.ip().is_loopback());
    if is_open && settings.is_protected_mode_active() {
        tracing::warn!(
            "protected mode: there is no password, so clients on other machines are refused; set --requirepass \
             (RONDACHE_REQUIREPASS), or --protected-mode no"
        );
    }

    let in_vain = parameters::all().filter(|parameter| parameter.is_set_without_effect(settings)).map(|it| it.name);
    let unknown = settings.as_redis.iter().flat_map(|redis| &redis.ignored).map(String::as_str);
    logging::warn_of_ignored_settings(&Vec::from_iter(in_vain.chain(unknown)));
    logging::warn_of_append_only(settings);
}
