//! Measures how the failure of a node affects callers: the errors of idempotent calls, and the slowest call.
//!
//! ```text
//! cargo build --release && cargo run --release -p rondache-client --example failover
//! cargo run --release -p rondache-client --example failover -- --nodes host:port,… [--seconds 30]
//! ```
//!
//! Without `--nodes` the example starts three nodes, and kills one of them after a third of the time. It uses the
//! `rondache` binary in the folder above its own, or that of `--server PATH`. With `--nodes` you have to stop a node
//! yourself.
#![allow(clippy::print_stdout, reason = "an example prints its figures")]

mod support;

use std::{
    net::{TcpListener, UdpSocket},
    path::PathBuf,
    process::{Child, Command, ExitCode, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use rondache_client::{Client, Cmd};
use support::{Error, option_value};
use tokio::time::{interval, sleep};

const TASKS: u64 = 64;
const KEYS: u64 = 10_000;
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The counters of all tasks for the current second.
#[derive(Default)]
struct CallStats {
    calls: AtomicU64,
    errors: AtomicU64,
    slowest_us: AtomicU64,
}

#[tokio::main]
async fn main() -> ExitCode {
    support::run(&["--nodes", "--seconds", "--server"], measure_failover()).await
}

async fn measure_failover() -> Result<(), Error> {
    let seconds = parse_seconds_option()?;
    let mut own = Vec::new();
    let seeds = match option_value("--nodes")? {
        Some(nodes) => nodes.split(',').map(str::to_owned).collect(),
        None => start_three_nodes(&mut own)?,
    };
    println!("nodes: {}", seeds.join(", "));

    // Nodes that the example has just started may need some time. Others must be reachable at once.
    let patience = if own.is_empty() { Duration::ZERO } else { JOIN_TIMEOUT };
    let client = connect(&seeds, patience).await?;
    wait_for_owners(&client, own.len()).await?;

    let seen = Arc::new(CallStats::default());
    let tasks: Vec<_> = (0..TASKS).map(|_| tokio::spawn(call_for_ever(client.clone(), Arc::clone(&seen)))).collect();

    let mut every_second = interval(Duration::from_secs(1));
    let mut errors = 0;
    let mut slowest_us = 0;
    every_second.tick().await;
    for second in 1..=seconds {
        every_second.tick().await;
        let [calls, failed, slowest] = seen.take();
        errors += failed;
        slowest_us = slowest.max(slowest_us);
        println!("{second:>3} s: {calls:>8} calls, {failed} errors, slowest {:?}", Duration::from_micros(slowest));

        if second == (seconds / 3).max(1)
            && let Some(mut node) = own.pop()
        {
            node.0.kill()?;
            println!("       killed a node");
        }
    }

    tasks.iter().for_each(tokio::task::JoinHandle::abort);
    println!("in all: {errors} errors, slowest call {:?}", Duration::from_micros(slowest_us));
    Ok(())
}

fn parse_seconds_option() -> Result<u64, Error> {
    let Some(text) = option_value("--seconds")? else { return Ok(15) };
    let seconds = text.parse().ok().filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| format!("--seconds {text}: not a number of seconds above 0").into())
}

impl CallStats {
    fn take(&self) -> [u64; 3] {
        [&self.calls, &self.errors, &self.slowest_us].map(|count| count.swap(0, Ordering::Relaxed))
    }
}

/// Sends GET and SET in turn. Both are idempotent, so the client retries them.
async fn call_for_ever(client: Client, seen: Arc<CallStats>) {
    loop {
        let key = format!("failover:{}", fastrand::u64(..KEYS));
        let cmd = if fastrand::bool() { Cmd::new("GET").arg(key) } else { Cmd::new("SET").arg(key).arg("value") };

        let asked_at = Instant::now();
        let outcome = client.cmd(cmd).await;
        let took_us = u64::try_from(asked_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        seen.slowest_us.fetch_max(took_us, Ordering::Relaxed);
        seen.calls.fetch_add(1, Ordering::Relaxed);

        if let Err(error) = outcome {
            if seen.errors.fetch_add(1, Ordering::Relaxed) == 0 {
                println!("       {error}");
            }
            // Pause after an error. Calls can fail instantly, and this loop would then spin.
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// A node that the example has started. Dropping it kills the node.
struct SpawnedNode(Child);

impl Drop for SpawnedNode {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_three_nodes(own: &mut Vec<SpawnedNode>) -> Result<Vec<String>, Error> {
    let program = match option_value("--server")? {
        Some(path) => PathBuf::from(path),
        // target/release/examples/failover → target/release/rondache
        None => std::env::current_exe()?.with_file_name("../rondache"),
    };
    if !program.exists() {
        return Err(format!("{} is missing: cargo build first, or give --server PATH", program.display()).into());
    }

    let mut seeds: Vec<String> = Vec::new();
    for port in free_ports().take(3) {
        let addr = format!("127.0.0.1:{port}");
        let mut command = Command::new(&program);
        command.args(["--listen", &addr]);
        if !seeds.is_empty() {
            command.args(["--join", &seeds.join(",")]);
        }
        own.push(SpawnedNode(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?));
        seeds.push(addr);
    }

    if seeds.len() < 3 { Err("there are no free ports for three nodes".into()) } else { Ok(seeds) }
}

/// Returns free main ports. The node's other ports have fixed distances from the main port, and must be free too.
fn free_ports() -> impl Iterator<Item = u16> {
    const PORT_OFFSETS: [u16; 4] = [0, 1000, 2000, 10_000];
    (7001..8000).filter(|port| {
        PORT_OFFSETS.iter().all(|distance| TcpListener::bind(("127.0.0.1", port + distance)).is_ok())
            && UdpSocket::bind(("127.0.0.1", port + 10_000)).is_ok()
    })
}

async fn connect(seeds: &[String], patience: Duration) -> Result<Client, Error> {
    let until = Instant::now() + patience;
    loop {
        match Client::builder().seeds(seeds).refresh_interval(Duration::from_secs(1)).build().await {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() >= until => return Err(error.into()),
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Waits until this many nodes own slots.
async fn wait_for_owners(client: &Client, owners: usize) -> Result<(), Error> {
    let until = Instant::now() + JOIN_TIMEOUT;
    while client.nodes().len() < owners {
        if Instant::now() >= until {
            return Err(format!("after {JOIN_TIMEOUT:?} only {:?} own slots", client.nodes()).into());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
