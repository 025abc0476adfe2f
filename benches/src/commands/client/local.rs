//! Measures a client table's in-process cache: the cost of a hit against moka's `get`, and the invalidation delay.

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rondache_client::cache::{self, BoxError, Cache};

use super::cluster::Cluster;
use super::{ClientArgs, client_error};
use crate::error::Result;
use crate::output::{Cell, Table};
use crate::stats::median;

/// Enough keys to exceed the processor's first cache levels.
const KEYS: u64 = 10_000;
const ROUNDS: u64 = 200;
const TTL: Duration = Duration::from_secs(3600);

/// The value that the loader returns for every key.
static ORIGIN_VALUE: AtomicU64 = AtomicU64::new(0);

pub(super) fn measure(args: &ClientArgs) -> Result<Table> {
    let cluster = Cluster::start(&args.rondache)?;
    super::block_on(1, async { compare_with_moka(&cluster).await.map_err(|error| client_error("table", error)) })
}

async fn table_with_new_client(cluster: &Cluster) -> std::result::Result<cache::Table<u64, u64>, BoxError> {
    let cache = Cache::new(cluster.client_builder().build().await?);
    Ok(cache.table("user", TTL).local(2 * KEYS).loader(|_| async { Ok(ORIGIN_VALUE.load(Relaxed)) }))
}

async fn compare_with_moka(cluster: &Cluster) -> std::result::Result<Table, BoxError> {
    let (users, elsewhere, moka) = (
        table_with_new_client(cluster).await?,
        table_with_new_client(cluster).await?,
        moka::sync::Cache::new(2 * KEYS),
    );
    let mut keys: Vec<u64> = (0..KEYS).collect();
    keys.iter().for_each(|key| moka.insert(*key, 0u64));
    let (mut ours_ns, mut moka_ns, mut delays_us) = (Vec::new(), Vec::new(), Vec::new());
    for version in 1..=ROUNDS {
        users.get_many(&keys).await?;
        fastrand::shuffle(&mut keys);
        let began = Instant::now();
        keys.iter().for_each(|key| _ = black_box(moka.get(key)));
        moka_ns.push(began.elapsed().as_nanos() as f64 / KEYS as f64);
        let began = Instant::now();
        for key in &keys {
            black_box(users.get(key).await?);
        }
        ours_ns.push(began.elapsed().as_nanos() as f64 / KEYS as f64);

        ORIGIN_VALUE.store(version, Relaxed);
        elsewhere.invalidate(&0).await?;
        let began = Instant::now();
        while users.get(&0).await? != version {
            tokio::task::yield_now().await;
        }
        delays_us.push(began.elapsed().as_micros() as f64);
    }
    let mut table = Table::new("local memory, one core, medians", &["what", "figure"]);
    for (what, figure, digits) in [
        ("a table's hit, ns", median(&ours_ns), 0),
        ("moka's get, ns", median(&moka_ns), 0),
        ("ratio", median(&ours_ns) / median(&moka_ns), 2),
        ("from an invalidation elsewhere until the new value is loaded, µs", median(&delays_us), 0),
    ] {
        table.push_row(vec![what.into(), Cell::Number(figure, digits)]);
    }
    Ok(table)
}
