//! `rondache-bench scale`: the processor time of a request in clusters of several sizes, beside Valkey Cluster.
//!
//! All processes run on this machine with one thread each, and their times are added up. Each owner has one replica:
//! Valkey needs a second process for that. A *cluster client* has connections to all owners, and fills the pipeline of
//! each with its keys. A *plain client* sends everything to one node.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::Args;
use rondache_protocol::slot::{SLOTS, slot_of};

use crate::error::{BenchError, Context, Result};
use crate::net::encode::push_request;
use crate::net::{Client, Reply, Value};
use crate::output::svg::{Plot, Series};
use crate::output::{self, Cell, Format, Table, print_note};
use crate::proc::affinity::CorePlacement;
use crate::proc::{Server, ServerSpec};
use crate::stats::median;

const KEYS: usize = 100_000;
const VALUE: &[u8] = &[b'v'; 64];
const PIPELINE_DEPTH: usize = 16;
const CONNECTIONS: usize = 48;
/// Each connection repeats this many different pipelines.
const PIPELINES_PER_CONNECTION: usize = 128;
const CLUSTER_FORM_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait after a round, so that the replicas finish its work.
const REPLICA_DRAIN_TIME: Duration = Duration::from_millis(50);

/// The settings of the hot-key benchmark: the number of nodes, the number of clients, and the percentage of reads that
/// ask for the hot key.
const HOT_KEY_NODES_CLIENTS_PERCENT: (usize, usize, usize) = (6, 200, 90);

/// Arguments of `scale`.
#[derive(Debug, Clone, Args)]
pub struct ScaleArgs {
    /// This project's server
    #[arg(long, default_value = "target/dist/rondache")]
    rondache: PathBuf,
    /// Valkey's server
    #[arg(long, default_value = "valkey-server")]
    valkey: PathBuf,
    /// The numbers of owners
    #[arg(long, value_delimiter = ',', default_value = "3,12,24,48")]
    nodes: Vec<usize>,
    /// Valkey is left out beyond this many owners
    #[arg(long, default_value_t = 24)]
    valkey_max: usize,
    /// Requests a round
    #[arg(long, default_value_t = 300_000)]
    requests: usize,
    /// Send one pipeline at a time, to each owner in turn. Replication can then combine the fewest writes
    #[arg(long)]
    in_turn: bool,
    /// Rounds in which all cases take their turn
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Draw the result into this file
    #[arg(long)]
    svg: Option<PathBuf>,
    /// Report format
    #[arg(long, value_enum, default_value_t)]
    output: Format,
}

struct Cluster {
    servers: Vec<Server>,
    /// For each slot, the address at which a cluster client finds its owner.
    owners: Vec<SocketAddr>,
}

/// Connections, each with the pipelines that it sends in turn.
struct Load {
    connections: Vec<(Client, Vec<Vec<u8>>)>,
    depth: usize,
}

/// Runs the subcommand.
///
/// # Errors
/// A cluster that does not form, or a request that fails.
pub fn run(args: &ScaleArgs) -> Result<()> {
    const CASES: [&str; 6] = [
        "cluster client, SET",
        "cluster client, GET",
        "plain client, SET",
        "plain client, GET",
        "Valkey, SET",
        "Valkey, GET",
    ];
    let columns: Vec<&str> = ["owners"].into_iter().chain(CASES).chain(["idle, % of a core per node"]).collect();
    let mut table =
        Table::new(format!("processor time of all processes, µs a request, pipelines of {PIPELINE_DEPTH}"), &columns);
    let mut series = CASES.map(|label| Series { label: label.to_owned(), points: Vec::new() });
    for &count in &args.nodes {
        print_note(&format!("{count} owners"));
        let ours = start_rondache_cluster(args, count)?;
        let idle = ours
            .cpu_ns_during(|| {
                std::thread::sleep(Duration::from_secs(2));
                Ok(())
            })?
            .iter()
            .sum::<u64>();
        let theirs = (count <= args.valkey_max).then(|| start_valkey_cluster(args, count)).transpose()?;
        let entry = vec![ours.servers[0].addr; SLOTS.into()];
        let routes =
            [(&ours, &ours.owners), (&ours, &entry)].into_iter().chain(theirs.iter().map(|it| (it, &it.owners)));
        let mut cases = Vec::new();
        for ((cluster, routes), is_set) in routes.flat_map(|route| [(route, true), (route, false)]) {
            cases.push((cluster, Load::routed_by_slot(routes, is_set)?, Vec::new()));
        }
        for _ in 0..args.rounds {
            for (cluster, load, times) in &mut cases {
                let mut done = 0;
                let spent =
                    cluster.cpu_ns_during(|| load.run(args.requests, args.in_turn).map(|count| done = count))?;
                times.push(spent.iter().sum::<u64>() as f64 / 1000.0 / done as f64);
            }
        }
        let mut row = vec![(count as u64).into()];
        for (at, series) in series.iter_mut().enumerate() {
            let time = cases.get(at).map(|(_, _, times)| median(times));
            series.points.extend(time.map(|time| (count as f64, time)));
            row.push(time.map_or("".into(), |time| Cell::Number(time, 2)));
        }
        row.push(Cell::Number(idle as f64 / 2e7 / count as f64, 2));
        table.push_row(row);
    }
    if let Some(path) = &args.svg {
        let plot = Plot {
            title: "Processor time of a request, in all processes together".to_owned(),
            subtitle: format!("one replica, one thread per process, pipelines of {PIPELINE_DEPTH}, all on one machine"),
            x_label: "owners".to_owned(),
            y_label: "µs".to_owned(),
            series: series.into_iter().filter(|series| !series.label.starts_with("plain")).collect(),
        };
        std::fs::write(path, plot.to_svg()).context(|| format!("writing {}", path.display()))?;
    }
    output::print(&[table, measure_hot_key(args)?], args.output)
}

fn measure_hot_key(args: &ScaleArgs) -> Result<Table> {
    let (count, clients, percent) = HOT_KEY_NODES_CLIENTS_PERCENT;
    let title = format!("{percent} % of the reads on one key, {clients} plain clients at {count} nodes");
    let mut table = Table::new(title, &["pipeline", "owner, µs a request", "each other node", "ratio"]);
    let (cluster, mut rng) = (start_rondache_cluster(args, count)?, fastrand::Rng::with_seed(1));
    Load::routed_by_slot(&cluster.owners, true)?.run(KEYS, false)?;
    cluster.servers[0].client()?.call_ok(&["SET", "hot", &"v".repeat(1000)])?;
    let port = cluster.owners[usize::from(slot_of(b"hot"))].port().to_string();
    let is_owner = |server: &Server| redirect_addr(server).is_ok_and(|addr| addr.port().to_string() == port);
    let owner = cluster.servers.iter().position(is_owner).unwrap_or(0);
    for depth in [1, PIPELINE_DEPTH] {
        let mut key = || if rng.usize(..100) < percent { "hot".to_owned() } else { key_name(rng.usize(..KEYS)) };
        let connect = |server: &Server| Ok((server.client()?, encode_pipelines(depth, false, &mut key)));
        let connections = cluster.servers.iter().cycle().take(clients).map(connect).collect::<Result<_>>()?;
        let (mut load, mut done) = (Load { connections, depth }, 0);
        let spent =
            cluster.cpu_ns_during(|| load.run(args.requests * depth.isqrt(), false).map(|count| done = count))?;
        let own = spent[owner] as f64 / 1000.0 / done as f64;
        let other = (spent.iter().sum::<u64>() - spent[owner]) as f64 / 1000.0 / done as f64 / (count - 1) as f64;
        table.push_row(vec![
            (depth as u64).into(),
            Cell::Number(own, 2),
            Cell::Number(other, 2),
            Cell::Number(own / other, 2),
        ]);
    }
    Ok(table)
}

fn key_name(number: usize) -> String {
    format!("key:{number:012}")
}

fn encode_pipelines(depth: usize, is_set: bool, mut key: impl FnMut() -> String) -> Vec<Vec<u8>> {
    let batch = |_| {
        let mut out = Vec::new();
        for key in std::iter::repeat_with(&mut key).take(depth) {
            let words: &[&[u8]] = if is_set { &[b"SET", key.as_bytes(), VALUE] } else { &[b"GET", key.as_bytes()] };
            push_request(&mut out, words);
        }
        out
    };
    (0..PIPELINES_PER_CONNECTION).map(batch).collect()
}

impl Load {
    /// Builds a load that sends each key to `routes[slot]`. The random seed is fixed, so a GET load reads the keys that
    /// a SET load with the same `routes` wrote.
    fn routed_by_slot(routes: &[SocketAddr], is_set: bool) -> Result<Self> {
        let mut keys = std::collections::BTreeMap::<SocketAddr, Vec<String>>::new();
        (0..KEYS)
            .map(key_name)
            .for_each(|key| keys.entry(routes[usize::from(slot_of(key.as_bytes()))]).or_default().push(key));
        let mut rng = fastrand::Rng::with_seed(1);
        let connect = |(addr, keys): (&SocketAddr, &Vec<String>)| {
            Ok((
                Client::connect(*addr)?,
                encode_pipelines(PIPELINE_DEPTH, is_set, || keys[rng.usize(..keys.len())].clone()),
            ))
        };
        let connections = keys.iter().cycle().take(CONNECTIONS.next_multiple_of(keys.len())).map(connect);
        Ok(Self { connections: connections.collect::<Result<_>>()?, depth: PIPELINE_DEPTH })
    }

    /// Each connection sends its next pipeline once its previous one is answered. With `in_turn`, only one pipeline is
    /// in flight over all connections. Returns the number of requests sent.
    fn run(&mut self, requests: usize, in_turn: bool) -> Result<usize> {
        let (turns, mut error) = (requests.div_ceil(self.depth * self.connections.len()), None);
        for turn in usize::from(in_turn)..=turns {
            for (client, batches) in &mut self.connections {
                if in_turn {
                    client.send(&batches[turn % PIPELINES_PER_CONNECTION])?;
                }
                client.receive(if turn > 0 { self.depth } else { 0 }, |reply| {
                    if let Reply::Error(line) = reply {
                        error = Some(String::from_utf8_lossy(line).into_owned());
                    }
                })?;
                if !in_turn && turn < turns {
                    client.send(&batches[turn % PIPELINES_PER_CONNECTION])?;
                }
            }
        }
        let failure = |reply| BenchError::Refused { command: "the load".to_owned(), reply };
        error.map(failure).map_or(Ok(turns * self.depth * self.connections.len()), Err)
    }
}

impl Cluster {
    /// The processor time of each process during `work`.
    fn cpu_ns_during(&self, work: impl FnOnce() -> Result<()>) -> Result<Vec<u64>> {
        let before: Vec<u64> = self.servers.iter().map(Server::cpu_ns).collect::<Result<_>>()?;
        work()?;
        std::thread::sleep(REPLICA_DRAIN_TIME);
        self.servers.iter().zip(before).map(|(server, before)| Ok(server.cpu_ns()?.saturating_sub(before))).collect()
    }

    fn new(servers: Vec<Server>, addr: SocketAddr) -> Result<Self> {
        let mut owners = vec![addr; SLOTS.into()];
        let Value::Array(ranges) = Client::connect(addr)?.call_ok(&["CLUSTER", "SLOTS"])? else {
            return Ok(Self { servers, owners });
        };
        for range in ranges {
            if let Value::Array(range) = range
                && let [Value::Integer(first), Value::Integer(last), Value::Array(owner), ..] = &range[..]
                && let [_, Value::Integer(port), ..] = owner[..]
            {
                owners[*first as usize..=*last as usize].fill(SocketAddr::new(addr.ip(), port as u16));
            }
        }
        Ok(Self { servers, owners })
    }
}

/// Waits until the reply of each server to a command contains all of these texts.
fn wait_until_replies_contain(servers: &[Server], command: &[&str], texts: &[&str]) -> Result<()> {
    let began = Instant::now();
    for server in servers {
        let mut client = server.client()?;
        while !client.call(command).map(|reply| texts.iter().all(|text| reply.to_text().contains(text)))? {
            if began.elapsed() > CLUSTER_FORM_TIMEOUT {
                return Err(BenchError::Server {
                    name: server.spec.name.clone(),
                    reason: format!("never said {texts:?}"),
                });
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    Ok(())
}

/// Finds a free port below the ephemeral range. An ephemeral port could be taken by one of the many links between nodes
/// before the server listens.
fn free_address() -> Result<SocketAddr> {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(5000);
    let mut candidates = (0..1000).map(|_| SocketAddr::from((Ipv4Addr::LOCALHOST, NEXT_PORT.fetch_add(1, Relaxed))));
    candidates.find(|addr| TcpListener::bind(addr).is_ok()).ok_or_else(|| BenchError::Usage("no free port".to_owned()))
}

fn start_server(name: &str, program: &std::path::Path, arguments: &str) -> Result<Server> {
    let arguments = arguments.split_whitespace().map(str::to_owned).collect();
    Server::start_at(&ServerSpec::new(name, program.to_owned(), arguments), &CorePlacement::unpinned(), free_address()?)
}

/// Creates a new folder for the files of a cluster. If the cluster found the files of an earlier run, it would wait for
/// that run's members.
fn create_cluster_dir(name: &str) -> Result<PathBuf> {
    let folder = std::env::temp_dir().join(format!("rondache-bench-{}-{name}", std::process::id()));
    std::fs::create_dir_all(&folder).context(|| format!("making {}", folder.display()))?;
    Ok(folder)
}

fn redirect_addr(server: &Server) -> Result<SocketAddr> {
    let Value::Array(reply) = server.client()?.call_ok(&["CONFIG", "GET", "redirect-listen"])? else {
        return Ok(server.addr);
    };
    Ok(reply.last().and_then(|addr| addr.to_text().parse().ok()).unwrap_or(server.addr))
}

fn start_rondache_cluster(args: &ScaleArgs, count: usize) -> Result<Cluster> {
    let bus = free_address()?;
    let folder = create_cluster_dir(&bus.port().to_string())?;
    let mut servers =
        vec![start_server("rondache", &args.rondache, &format!("--bus-listen {bus} --dir {}", folder.display()))?];
    for _ in 1..count {
        servers.push(start_server("rondache", &args.rondache, &format!("--join {}@{}", servers[0].addr, bus.port()))?);
    }
    wait_until_replies_contain(
        &servers,
        &["INFO", "cluster"],
        &["cluster_settled:1", &format!("cluster_members_alive:{count}\r")],
    )?;
    let addr = redirect_addr(&servers[0])?;
    Cluster::new(servers, addr)
}

fn start_valkey_cluster(args: &ScaleArgs, count: usize) -> Result<Cluster> {
    let (mut servers, first_bus) = (Vec::<Server>::new(), free_address()?.port());
    let folder = create_cluster_dir(&format!("valkey-{count}"))?;
    for at in 0..2 * count {
        let (bus, dir) = (if at == 0 { first_bus } else { free_address()?.port() }, folder.display());
        let files = format!("--dir {dir} --cluster-config-file {at}.conf --dbfilename {at}.rdb");
        let line = format!("--cluster-enabled yes --cluster-port {bus} --repl-diskless-sync-delay 0 {files}");
        servers.push(start_server("valkey", &args.valkey, &line)?);
        let (mut client, bound) = (servers[at].client()?, |at: usize| usize::from(SLOTS) * at / count);
        if at < count {
            client.call_ok(&["CLUSTER", "ADDSLOTSRANGE", &bound(at).to_string(), &(bound(at + 1) - 1).to_string()])?;
        }
        client.call_ok(&[
            "CLUSTER",
            "MEET",
            "127.0.0.1",
            &servers[0].addr.port().to_string(),
            &first_bus.to_string(),
        ])?;
    }
    for (owner, replica) in servers[..count].iter().zip(servers[count..].chunks(1)) {
        let id = owner.client()?.call_ok(&["CLUSTER", "MYID"])?.to_text();
        wait_until_replies_contain(replica, &["CLUSTER", "REPLICATE", &id], &["OK"])?;
    }
    wait_until_replies_contain(&servers[count..], &["INFO", "replication"], &["master_link_status:up"])?;
    wait_until_replies_contain(&servers, &["CLUSTER", "INFO"], &["cluster_state:ok"])?;
    let addr = servers[0].addr;
    Cluster::new(servers, addr)
}
