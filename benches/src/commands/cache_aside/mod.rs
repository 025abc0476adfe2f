//! `rondache-bench cache-aside`: a cache under production conditions.
//!
//! The application reads keys of Zipf popularity at a fixed rate, and stores a real value after each miss. The caches
//! take turns. Each is started anew for each round, and the order is reversed every other round.

mod measure;
mod report;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use self::measure::Sample;
pub(super) use self::measure::Target;
use crate::commands::servers::{ServerArgs, parse_bytes, with_memory_limit};
use crate::error::{BenchError, Result};
use crate::load::database::Database;
use crate::load::distribution::DistributionKind;
use crate::output::{self, Format, print_note};
use crate::proc::ServerSpec;
use crate::proc::cgroup::Limits;
use crate::proc::deployment::{Conditions, Deployment, Topology};
use crate::proc::server::Dialect;

/// Arguments of `cache-aside`.
#[derive(Debug, Clone, Args)]
pub struct CacheAsideArgs {
    /// A file with a JSON object on each line, as from `benches/scripts/values.py packages`
    #[arg(long, value_name = "FILE")]
    values: PathBuf,
    /// The number of keys in the database
    #[arg(long, default_value_t = 2_000_000)]
    keys: u64,
    /// Their popularity: uniform, zipf[:THETA] or sequential
    #[arg(long, default_value = "zipf:0.9")]
    distribution: DistributionKind,
    /// GETs a second
    #[arg(long, default_value_t = 4000, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// The length of a measurement
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds between two lines of the report over time
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    interval: u64,
    /// Fill the cache first with this many GETs of the same workload, in pipelines
    #[arg(long, default_value_t = 0, value_name = "GETS")]
    warm_up: usize,
    /// Connections, spread over the nodes. They are a pool: each has one request at a time
    #[arg(long, default_value_t = 48, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Send each request at its time, without waiting for the connection's earlier replies
    #[arg(long)]
    multiplexed: bool,
    /// Rounds in which all caches take their turn
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Load the running cache at these addresses, and start none. It gets keys that begin with `record:`
    #[arg(long, value_delimiter = ',', conflicts_with = "SetupArgs")]
    addr: Vec<SocketAddr>,
    /// The processes of the running cache, for its CPU time and memory
    #[arg(long, value_delimiter = ',', requires = "addr")]
    pid: Vec<u32>,
    #[command(flatten)]
    servers: ServerArgs,
    #[command(flatten)]
    setup: SetupArgs,
    /// Report format
    #[arg(long, value_enum, default_value_t)]
    output: Format,
}

/// Options for the caches that the command starts.
#[derive(Debug, Clone, Args)]
struct SetupArgs {
    /// The `maxmemory` of each node. Other caches get the same sum, and `allkeys-lru`
    #[arg(long, default_value = "64mb", value_parser = parse_bytes)]
    maxmemory: u64,
    /// Nodes of Rondache. With several, Valkey and Redis run as a primary with a replica
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    nodes: u16,
    /// Also measure this twemproxy (nutcracker), before a replicated Valkey or Redis for each node
    #[arg(long, value_name = "BINARY")]
    twemproxy: Option<PathBuf>,
    /// The CPU quota of each process. Needs root
    #[arg(long, value_name = "CORES")]
    cpu_quota: Option<f64>,
    /// The limit of each process's memory cgroup. A kill by the kernel fails the run. Needs root
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    memory_limit: Option<u64>,
    /// Add this round trip to all connections, also between servers
    #[arg(long)]
    round_trip_ms: Option<u64>,
    /// Keep the servers' logs in this folder
    #[arg(long, value_name = "FOLDER")]
    logs: Option<PathBuf>,
}

/// The measurements of one cache.
struct Rounds {
    name: String,
    /// For each round, a sample for each interval.
    samples: Vec<Vec<Sample>>,
}

/// Runs the subcommand.
///
/// # Errors
/// A server does not start, ends, stalls, or returns a wrong value.
pub fn run(args: &CacheAsideArgs) -> Result<()> {
    let database = Database::open(&args.values)?;
    let results = if args.addr.is_empty() {
        measure_in_turns(args, &database)?
    } else {
        let target = Target::running(&args.addr, &args.pid);
        let samples = (0..args.rounds).map(|round| target.measure(args, &database, round)).collect::<Result<_>>()?;
        vec![Rounds { name: args.addr[0].to_string(), samples }]
    };

    output::print(&report::tables(&results), args.output)?;

    let samples = results.iter().flat_map(|rounds| rounds.samples.iter().flatten());
    Sample::total(samples).window.check_values()
}

fn measure_in_turns(args: &CacheAsideArgs, database: &Database) -> Result<Vec<Rounds>> {
    let setup = &args.setup;
    let conditions = Conditions {
        placement: args.servers.chosen_cores(),
        limits: Limits { cpu_cores: setup.cpu_quota, memory_bytes: setup.memory_limit },
        round_trip: setup.round_trip_ms.map(Duration::from_millis),
        logs: setup.logs.clone(),
    };

    let caches = setup.caches(args.servers.selected_servers()?)?;
    let mut results: Vec<Rounds> =
        caches.iter().map(|(spec, _)| Rounds { name: spec.name.clone(), samples: Vec::new() }).collect();
    let mut turns: Vec<_> = caches.iter().zip(&mut results).collect();

    for round in 0..args.rounds {
        for ((spec, topology), rounds) in &mut turns {
            let deployment = Deployment::start(spec, topology, &conditions)?;
            print_note(&format!("round {}: {} at {:?}", round + 1, spec.name, deployment.entries()));

            let samples = Target::started(&deployment).measure(args, database, round);
            deployment.check_alive()?;
            rounds.samples.push(samples?);
        }
        turns.reverse();
    }

    Ok(results)
}

impl SetupArgs {
    /// Gives each server its topology, and its share of the memory.
    fn caches(&self, servers: Vec<ServerSpec>) -> Result<Vec<(ServerSpec, Topology)>> {
        let nodes = usize::from(self.nodes);
        let mut caches = Vec::new();

        for spec in servers {
            let topology = match spec.dialect {
                _ if nodes == 1 => Topology::Single,
                Dialect::Rondache => Topology::Cluster(nodes),
                Dialect::Redis => Topology::Replicated,
                Dialect::Verbatim => return Err(BenchError::Usage(format!("{} can only run as one node", spec.name))),
            };
            caches.push((spec, topology));
        }

        if let Some(proxy) = self.twemproxy.clone() {
            let Some((backend, _)) = caches.iter().find(|(spec, _)| spec.dialect == Dialect::Redis) else {
                return Err(BenchError::Usage("--twemproxy needs Valkey or Redis among the servers".to_owned()));
            };
            let spec = ServerSpec { name: "twemproxy".to_owned(), ..backend.clone() };
            caches.push((spec, Topology::Proxied { proxy, shards: nodes }));
        }

        for (spec, topology) in &mut caches {
            let bytes = self.maxmemory * nodes as u64 / topology.stores() as u64;
            let policy = (spec.dialect == Dialect::Redis).then_some("allkeys-lru");
            if let Some(limited) = with_memory_limit(spec, bytes, policy) {
                *spec = limited;
            }
        }

        Ok(caches)
    }
}
