//! Starts the processes that together are one cache: a server, a cluster, or replicated servers behind a proxy.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::error::{BenchError, Context, Result};
use crate::net::relay::{RELAY_IP, Relay};
use crate::proc::affinity::CorePlacement;
use crate::proc::cgroup::{Cgroup, Limits};
use crate::proc::server::{Dialect, free_address};
use crate::proc::{Server, ServerSpec, guard};

const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the processes work together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Topology {
    /// One server of any kind.
    Single,
    /// This many nodes of Rondache.
    Cluster(usize),
    /// A primary of Redis or Valkey with one replica.
    Replicated,
    /// twemproxy before several primaries, each with one replica.
    Proxied {
        /// The binary of twemproxy.
        proxy: PathBuf,
        /// The number of primaries.
        shards: usize,
    },
}

impl Topology {
    /// The number of processes that store keys.
    pub fn stores(&self) -> usize {
        match self {
            Self::Single => 1,
            Self::Cluster(nodes) => *nodes,
            Self::Replicated => 2,
            Self::Proxied { shards, .. } => 2 * shards,
        }
    }
}

/// The conditions under which the processes run.
#[derive(Debug, Clone, Default)]
pub struct Conditions {
    /// The cores.
    pub placement: CorePlacement,
    /// The limits of each process.
    pub limits: Limits,
    /// Added between any two processes, and between clients and the cache.
    pub round_trip: Option<Duration>,
    /// A folder in which the logs are kept.
    pub logs: Option<PathBuf>,
}

/// One process. The fields are dropped in this order, so it ends before its cgroup and its folder are removed.
#[derive(Debug)]
struct Member {
    server: Server,
    cgroup: Cgroup,
    _folder: TempDir,
}

/// A running cache. Dropping it ends its processes.
#[derive(Debug)]
pub struct Deployment {
    spec: ServerSpec,
    conditions: Conditions,
    members: Vec<Member>,
    relay: Option<Relay>,
    /// Where clients connect.
    entries: Vec<SocketAddr>,
    /// The servers whose DBSIZE adds up to the number of keys.
    primaries: Vec<SocketAddr>,
    /// The `join` addresses of a cluster's nodes.
    seeds: Vec<String>,
}

impl Deployment {
    /// Starts the processes, and waits until all keys would have their replicas.
    ///
    /// # Errors
    /// A process does not start, or the processes do not find each other.
    pub fn start(spec: &ServerSpec, topology: &Topology, conditions: &Conditions) -> Result<Self> {
        let mut deployment = Self {
            spec: spec.clone(),
            conditions: conditions.clone(),
            members: Vec::new(),
            relay: conditions.round_trip.map(Relay::start).transpose()?,
            entries: Vec::new(),
            primaries: Vec::new(),
            seeds: Vec::new(),
        };

        let entry = match topology {
            Topology::Single => deployment.add_primary()?,
            Topology::Replicated => deployment.add_replicated_primary()?,
            Topology::Proxied { proxy, shards } => deployment.add_proxy(proxy, *shards)?,
            Topology::Cluster(nodes) => {
                deployment.join(*nodes)?;
                return Ok(deployment);
            }
        };

        deployment.entries.push(entry);
        Ok(deployment)
    }

    /// The addresses for clients.
    pub fn entries(&self) -> &[SocketAddr] {
        &self.entries
    }

    /// The servers whose DBSIZE adds up to the number of keys, without replicas.
    pub fn primaries(&self) -> &[SocketAddr] {
        &self.primaries
    }

    /// All processes, in the order of their first start.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.members.iter().map(|member| &member.server)
    }

    /// The periods of 100 ms in which a CPU quota ran out, summed over the processes.
    pub fn throttled_periods(&self) -> u64 {
        self.members.iter().map(|member| member.cgroup.throttled_periods()).sum()
    }

    /// Lifts the CPU quota while `work` runs.
    ///
    /// # Errors
    /// `work` fails, or the kernel refuses the change.
    pub fn without_quota(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let set_quota = |cores| self.members.iter().try_for_each(|member| member.cgroup.set_quota(cores));

        set_quota(None)?;
        work()?;
        set_quota(self.conditions.limits.cpu_cores)
    }

    /// Succeeds if all processes still run.
    ///
    /// # Errors
    /// [`BenchError::OomKill`], or [`BenchError::Server`] if a process has ended for another reason.
    pub fn check_alive(&self) -> Result<()> {
        for member in &self.members {
            let is_running = guard::is_running(member.server.pid);
            member.check_not_killed()?;

            if !is_running {
                return Err(member.failure("it has ended"));
            }
        }

        Ok(())
    }

    /// Adds nodes to a cluster, and waits until it has settled.
    ///
    /// # Errors
    /// As [`Deployment::start`].
    pub fn join(&mut self, nodes: usize) -> Result<()> {
        for _ in 0..nodes {
            let bus = free_address()?;
            self.expose(bus)?;

            let mut arguments = vec![format!("--bus-listen={bus}")];
            arguments.extend(self.seeds.first().map(|seed| format!("--join={seed}")));
            arguments.extend(self.relay.as_ref().map(|_| format!("--advertise={RELAY_IP}")));

            let entry = self.add(self.spec.with_arguments(&arguments), free_address()?)?;
            self.seeds.push(format!("{entry}@{}", bus.port()));
            self.entries.push(entry);
        }

        self.primaries = self.entries.iter().copied().take(1).collect();
        self.wait_until_settled()
    }

    /// Stops the newest node of a cluster with SIGTERM, and waits until the others have settled.
    ///
    /// # Errors
    /// The node does not stop in good order, or the cluster does not settle.
    pub fn leave(&mut self) -> Result<()> {
        self.entries.pop();
        self.seeds.pop();
        if let Some(member) = self.members.pop() {
            member.stop()?;
        }

        self.wait_until_settled()
    }

    /// Restarts the nodes of a cluster one after the other.
    ///
    /// # Errors
    /// As [`Deployment::leave`].
    pub fn roll(&mut self) -> Result<()> {
        for index in 0..self.members.len() {
            self.members[index].stop()?;
            self.start_again(index)?;
            self.wait_until_settled()?;
        }

        Ok(())
    }

    /// Kills all processes, and starts them again. The first node of a cluster does not wait for its former members.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn restart_empty(&mut self) -> Result<()> {
        self.servers().for_each(|server| guard::kill(server.pid));

        let usual = self.members[0].server.spec.clone();
        if usual.dialect == Dialect::Rondache {
            self.members[0].server.spec.arguments.push("--new-cluster".to_owned());
        }

        let restarted = (0..self.members.len()).try_for_each(|index| self.start_again(index));
        self.members[0].server.spec = usual;
        restarted
    }

    /// Starts a process again at its address. Kills it first if it still runs.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_again(&mut self, index: usize) -> Result<()> {
        let server = &mut self.members[index].server;
        guard::kill(server.pid);
        *server = Server::start_at(&server.spec, &self.conditions.placement, server.addr)?;

        Ok(())
    }

    /// Waits until the INFO of every process has all these lines.
    ///
    /// # Errors
    /// A process ends, or three minutes pass.
    pub fn wait_for_info(&self, section: &str, lines: &[&str]) -> Result<()> {
        self.members.iter().try_for_each(|member| member.wait_for_info(section, lines))
    }

    fn wait_until_settled(&self) -> Result<()> {
        self.wait_for_info("cluster", &["cluster_settled:1", &format!("cluster_members_alive:{}", self.members.len())])
    }

    fn add_primary(&mut self) -> Result<SocketAddr> {
        let mut spec = self.spec.clone();
        if spec.dialect == Dialect::Redis {
            spec.arguments.extend(["--repl-diskless-sync-delay", "0"].map(str::to_owned));
        }

        let primary = self.add(spec, free_address()?)?;
        self.primaries.push(primary);
        Ok(primary)
    }

    fn add_replicated_primary(&mut self) -> Result<SocketAddr> {
        let primary = self.add_primary()?;

        let arguments = ["--replicaof".to_owned(), primary.ip().to_string(), primary.port().to_string()];
        self.add(self.spec.with_arguments(&arguments), free_address()?)?;
        self.members[self.members.len() - 1].wait_for_info("replication", &["master_link_status:up"])?;

        Ok(primary)
    }

    fn add_proxy(&mut self, proxy: &Path, shards: usize) -> Result<SocketAddr> {
        let addr = free_address()?;
        let mut settings = format!("cache:\n  listen: {addr}\n  redis: true\n  hash: murmur\n  distribution: modula\n");
        settings.push_str("  servers:\n");
        for _ in 0..shards {
            settings.push_str(&format!("    - {}:1\n", self.add_replicated_primary()?));
        }

        let step = || "writing the settings of twemproxy".to_owned();
        let file = tempfile::NamedTempFile::new().context(step)?;
        fs::write(&file, settings).context(step)?;

        let arguments = vec![
            format!("--conf-file={}", file.path().display()),
            format!("--stats-addr={}", addr.ip()),
            format!("--stats-port={}", free_address()?.port()),
        ];
        let spec = ServerSpec::new(&self.spec.name, proxy.to_owned(), arguments);
        self.add(ServerSpec { dialect: Dialect::Verbatim, ..spec }, addr)
    }

    /// Starts a process at `addr`, and returns the address at which others reach it.
    fn add(&mut self, mut spec: ServerSpec, addr: SocketAddr) -> Result<SocketAddr> {
        let folder = TempDir::new().context(|| "creating a temporary folder".into())?;
        let cgroup =
            Cgroup::create(&format!("rondache-bench-{}-{}", std::process::id(), addr.port()), self.conditions.limits)?;

        spec.name = format!("{}-{}", spec.name, self.members.len() + 1);
        spec.launcher = cgroup.launcher();
        spec.folder = Some(folder.path().to_owned());
        if let Some(logs) = &self.conditions.logs {
            fs::create_dir_all(logs).context(|| format!("creating {}", logs.display()))?;
            spec.log = Some(logs.join(format!("{}.log", spec.name)));
        }

        let exposed = self.expose(addr)?;
        let server = Server::start_at(&spec, &self.conditions.placement, addr)?;
        self.members.push(Member { server, cgroup, _folder: folder });
        Ok(exposed)
    }

    fn expose(&self, addr: SocketAddr) -> Result<SocketAddr> {
        self.relay.as_ref().map_or(Ok(addr), |relay| relay.expose(addr))
    }
}

impl Member {
    fn failure(&self, reason: &str) -> BenchError {
        BenchError::Server { name: self.server.spec.name.clone(), reason: reason.to_owned() }
    }

    fn check_not_killed(&self) -> Result<()> {
        match self.cgroup.oom_kills() {
            0 => Ok(()),
            _ => Err(BenchError::OomKill { name: self.server.spec.name.clone() }),
        }
    }

    fn stop(&self) -> Result<()> {
        guard::send_sigterm(self.server.pid);
        self.wait_for("its end", || Ok(!guard::is_running(self.server.pid)))?;

        match guard::exit_status(self.server.pid) {
            Some(status) if !status.success() => Err(self.failure(&format!("it has stopped with {status}"))),
            _ => Ok(()),
        }
    }

    fn wait_for_info(&self, section: &str, lines: &[&str]) -> Result<()> {
        self.wait_for(&lines.join(" and "), || {
            let info = self.server.client()?.call(&["INFO", section])?.to_text();
            Ok(lines.iter().all(|wanted| info.lines().any(|line| line == *wanted)))
        })
    }

    fn wait_for(&self, what: &str, is_reached: impl Fn() -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while Instant::now() < deadline {
            let is_reached = is_reached();
            self.check_not_killed()?;
            if is_reached? {
                return Ok(());
            }

            std::thread::sleep(POLL_INTERVAL);
        }

        Err(self.failure(&format!("timed out waiting for {what}")))
    }
}
