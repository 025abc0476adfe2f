//! Runs one client's load in a process of its own, so that its CPU time can be measured alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use super::drivers::{ConnectedClient, Contender};
use super::{block_on, client_error};
use crate::error::Result;
use crate::proc::usage;

/// Arguments of `client-worker`.
#[derive(Debug, Clone, Args)]
pub struct WorkerArgs {
    /// The client
    #[arg(long, value_enum)]
    pub(super) contender: Contender,
    /// The nodes that it connects to first
    #[arg(long, value_delimiter = ',')]
    pub(super) nodes: Vec<String>,
    /// Tasks that share the client
    #[arg(long)]
    pub(super) tasks: u32,
    /// Threads of its runtime
    #[arg(long)]
    pub(super) threads: usize,
    /// Requests in total
    #[arg(long)]
    pub(super) requests: u64,
    /// Keys
    #[arg(long)]
    pub(super) keys: u64,
    /// Bytes of a value
    #[arg(long)]
    pub(super) value_size: usize,
}

/// The measurements of one client in one round.
pub(super) struct ClientRoundResult {
    pub(super) errors: u64,
    pub(super) elapsed_ns: u64,
    pub(super) cpu_ns: u64,
    pub(super) p50_ns: u64,
    pub(super) p99_ns: u64,
}

/// Measures one client for one round, and prints the results for the parent process.
///
/// # Errors
/// The client cannot connect.
pub fn run(args: &WorkerArgs) -> Result<()> {
    let turn = block_on(args.threads, measure_client_round(args))?;
    let line = [turn.errors, turn.elapsed_ns, turn.cpu_ns, turn.p50_ns, turn.p99_ns].map(|figure| figure.to_string());
    crate::output::print_line(&line.join(" "))
}

impl ClientRoundResult {
    /// Reads what [`run`] printed.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let figures: Vec<u64> = text.split_whitespace().map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let [errors, elapsed_ns, cpu_ns, p50_ns, p99_ns] = figures[..] else { return None };
        Some(Self { errors, elapsed_ns, cpu_ns, p50_ns, p99_ns })
    }
}

async fn measure_client_round(args: &WorkerArgs) -> Result<ClientRoundResult> {
    let value = Bytes::from(vec![b'v'; args.value_size]);
    let mut driver = ConnectedClient::connect(args.contender, &args.nodes, value.clone()).await?;
    for key in 0..args.keys {
        driver.set(&format!("key:{key:012}"), &value).await;
    }

    // Opens connections to all nodes and warms up memory before anything is measured.
    run_request_tasks(&driver, args, args.requests / 20 + 1).await?;

    let pid = std::process::id();
    let cpu_before = usage::cpu_ns(pid)?;
    let began = Instant::now();
    let (errors, latencies) = run_request_tasks(&driver, args, args.requests).await?;
    let elapsed = began.elapsed();
    let cpu_after = usage::cpu_ns(pid)?;

    Ok(ClientRoundResult {
        errors,
        elapsed_ns: elapsed.as_nanos() as u64,
        cpu_ns: cpu_after.saturating_sub(cpu_before),
        p50_ns: latencies.value_at_quantile(0.5),
        p99_ns: latencies.value_at_quantile(0.99),
    })
}

/// Lets all tasks together make `requests` requests. Returns the number of errors and the latencies.
async fn run_request_tasks(
    driver: &ConnectedClient,
    args: &WorkerArgs,
    requests: u64,
) -> Result<(u64, Histogram<u64>)> {
    let left = Arc::new(AtomicU64::new(requests));
    let mut tasks = JoinSet::new();
    for seed in 0..args.tasks {
        tasks.spawn(send_requests(driver.clone(), left.clone(), fastrand::Rng::with_seed(u64::from(seed)), args.keys));
    }

    let mut errors = 0;
    let mut latencies = new_histogram()?;
    while let Some(done) = tasks.join_next().await {
        let (failures, seen) = done.map_err(|error| client_error(args.contender.name(), error))??;
        errors += failures;
        latencies.add(seen).map_err(|error| client_error("histogram", error))?;
    }
    Ok((errors, latencies))
}

async fn send_requests(
    mut driver: ConnectedClient,
    left: Arc<AtomicU64>,
    mut rng: fastrand::Rng,
    keys: u64,
) -> Result<(u64, Histogram<u64>)> {
    let mut errors = 0;
    let mut latencies = new_histogram()?;

    let take_one = |left: u64| left.checked_sub(1);
    while left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take_one).is_ok() {
        let key = format!("key:{:012}", rng.u64(..keys));
        let began = Instant::now();
        let is_ok = driver.get(&key).await;
        latencies.saturating_record(began.elapsed().as_nanos() as u64);
        errors += u64::from(!is_ok);
    }
    Ok((errors, latencies))
}

fn new_histogram() -> Result<Histogram<u64>> {
    Histogram::new_with_bounds(100, 60_000_000_000, 3).map_err(|error| client_error("histogram", error))
}

#[cfg(test)]
mod tests {
    use super::ClientRoundResult;

    #[test]
    fn turn_parses_only_five_figures() {
        assert_eq!(ClientRoundResult::parse("0 10 20 30 40\n").map(|turn| (turn.cpu_ns, turn.p99_ns)), Some((20, 40)));
        assert!(ClientRoundResult::parse("0 10 20 30").is_none());
        assert!(ClientRoundResult::parse("error").is_none());
    }
}
