//! Kills a node while client tasks send requests, and reports their errors and delays.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rondache_client::Client;
use tokio::task::JoinSet;

use super::cluster::Cluster;
use super::{ClientArgs, client_error};
use crate::error::Result;
use crate::output::{Cell, Table};

const TIME_BEFORE_KILL: Duration = Duration::from_secs(2);
const TIME_AFTER_KILL: Duration = Duration::from_secs(5);

/// The measurements of the tasks.
#[derive(Default)]
struct CallStats {
    calls: u64,
    errors: u64,
    slowest: Duration,
    first_error: Option<String>,
}

pub(super) fn measure(args: &ClientArgs) -> Result<Table> {
    let title = format!("kill -9 of the first seed while {} tasks call GET and SET", args.tasks);
    let mut table = Table::new(&title, &["round", "calls", "errors", "slowest ms", "the first error"]);
    for round in 0..u64::from(args.rounds) {
        let cluster = Cluster::start(&args.rondache)?;
        let seen = super::block_on(args.threads, kill_node_under_load(args, &cluster))?;
        table.push_row(vec![
            (round + 1).into(),
            seen.calls.into(),
            seen.errors.into(),
            Cell::Number(seen.slowest.as_secs_f64() * 1e3, 0),
            seen.first_error.map_or(Cell::Empty, Cell::Text),
        ]);
    }
    Ok(table)
}

async fn kill_node_under_load(args: &ClientArgs, cluster: &Cluster) -> Result<CallStats> {
    let client = cluster.client_builder().build().await.map_err(|error| client_error("rondache", error))?;
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for seed in 0..args.tasks {
        let rng = fastrand::Rng::with_seed(u64::from(seed));
        tasks.spawn(call_until_stopped(client.clone(), rng, args.keys, stop.clone()));
    }
    tokio::time::sleep(TIME_BEFORE_KILL).await;
    cluster.kill_first();
    tokio::time::sleep(TIME_AFTER_KILL).await;
    stop.store(true, Ordering::Relaxed);
    let mut all = CallStats::default();
    while let Some(seen) = tasks.join_next().await {
        let seen = seen.map_err(|error| client_error("rondache", error))?;
        all.calls += seen.calls;
        all.errors += seen.errors;
        all.slowest = all.slowest.max(seen.slowest);
        all.first_error = all.first_error.or(seen.first_error);
    }
    Ok(all)
}

/// GET and SET: both are idempotent, so the client may repeat them.
async fn call_until_stopped(client: Client, mut rng: fastrand::Rng, keys: u64, stop: Arc<AtomicBool>) -> CallStats {
    let mut seen = CallStats::default();
    while !stop.load(Ordering::Relaxed) {
        let key = format!("key:{:012}", rng.u64(..keys));
        let began = Instant::now();
        let outcome = match rng.bool() {
            true => client.get::<Option<bytes::Bytes>>(&key).await.map(drop),
            false => client.set(&key, "value").await,
        };
        seen.slowest = seen.slowest.max(began.elapsed());
        seen.calls += 1;
        if let Err(error) = outcome {
            seen.errors += 1;
            seen.first_error.get_or_insert_with(|| error.to_string());
        }
    }
    seen
}
