//! The process's metrics, and their endpoint for Prometheus.

use std::{
    collections::VecDeque,
    io,
    net::SocketAddr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use axum::{Router, routing::get};
use tokio::net::TcpListener;

use crate::connection::Lsn;

pub(crate) static ACTIVE: Metric = Metric::new("active", "1 while this instance reads the log.");
pub(crate) static CHANGED_ROWS: Metric = Metric::new("rows_total", "Changed rows.");
pub(crate) static DELETIONS: Metric = Metric::new("deletions_total", "Deletions of keys, in all three passes.");
pub(crate) static PREFIX_INVALIDATIONS: Metric = Metric::new("prefix_invalidations_total", "INVALIDATE commands.");
pub(crate) static ERRORS: Metric = Metric::new("errors_total", "Errors after which this instance began anew.");
pub(crate) static RETAINED_WAL_BYTES: Metric = Metric::new("slot_bytes", "The log that the replication slot holds.");
static LAG: Metric = Metric::new("lag_seconds", "The age of the newest log position that is known to be confirmed.");

/// Samples of the WAL's end position with their times, oldest first. The lag metric is the age of the front entry: the
/// newest sample whose position the invalidator has confirmed. Dropping samples can only overstate the lag.
static WAL_SAMPLES: Mutex<VecDeque<(Lsn, Instant)>> = Mutex::new(VecDeque::new());
const WAL_SAMPLES_MAX: usize = 3600;

pub(crate) struct Metric {
    name: &'static str,
    help: &'static str,
    value: AtomicU64,
}

impl Metric {
    const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help, value: AtomicU64::new(0) }
    }

    pub(crate) fn add(&self, count: u64) {
        self.value.fetch_add(count, Relaxed);
    }

    pub(crate) fn set(&self, value: u64) {
        self.value.store(value, Relaxed);
    }

    fn render(&self) -> String {
        let name = format!("rondache_invalidator_{}", self.name);
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        format!("# HELP {name} {}\n# TYPE {name} {kind}\n{name} {}\n", self.help, self.value.load(Relaxed))
    }
}

pub(crate) fn record_wal_positions(written: Lsn, confirmed: Lsn) {
    let mut marks = WAL_SAMPLES.lock().unwrap_or_else(PoisonError::into_inner);
    marks.truncate(WAL_SAMPLES_MAX);
    marks.push_back((written, Instant::now()));
    let newest = marks.iter().rposition(|(position, _)| *position <= confirmed);
    marks.drain(..newest.unwrap_or(0));
}

async fn render_metrics() -> String {
    let marks = WAL_SAMPLES.lock().unwrap_or_else(PoisonError::into_inner);
    LAG.set(marks.front().map_or(0, |(_, at)| at.elapsed().as_secs()));
    [&ACTIVE, &LAG, &RETAINED_WAL_BYTES, &CHANGED_ROWS, &DELETIONS, &PREFIX_INVALIDATIONS, &ERRORS]
        .map(Metric::render)
        .concat()
}

pub(crate) async fn serve(address: SocketAddr) -> io::Result<()> {
    // Take a first sample, so that the lag grows even if PostgreSQL is never reached.
    record_wal_positions(0, 0);
    let listener = TcpListener::bind(address).await?;
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, Router::new().route("/metrics", get(render_metrics))).into_future());
    Ok(())
}
