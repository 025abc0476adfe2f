//! The process's metrics, and their endpoint for Prometheus.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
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

use crate::{config::Config, connection::Lsn};

pub(crate) static ACTIVE: Metric = Metric::new("active", "1 while this instance reads the WAL.");
pub(crate) static CHANGED_ROWS: Metric = Metric::new("rows_total", "Changed rows.");
pub(crate) static DELETIONS: Metric = Metric::new("deletions_total", "Deletions of keys, in all three passes.");
pub(crate) static PREFIX_INVALIDATIONS: Metric = Metric::new("prefix_invalidations_total", "INVALIDATE commands.");
pub(crate) static ERRORS: Metric = Metric::new("errors_total", "Errors after which this instance began anew.");
pub(crate) static RETAINED_WAL_BYTES: Metric = Metric::new("slot_bytes", "The WAL that the replication slot holds.");
static PROBLEMS: Metric = Metric::new("problems", "Problems of tables and servers, which the log names.");
static LAG: Metric = Metric::new("lag_seconds", "The age of the newest WAL position that is known to be confirmed.");

/// Samples of the WAL's end position with their times, oldest first. The lag metric is the age of the front entry: the
/// newest sample whose position the invalidator has confirmed. Dropping samples can only overstate the lag.
static WAL_SAMPLES: Mutex<VecDeque<(Lsn, Instant)>> = Mutex::new(VecDeque::new());
const WAL_SAMPLES_MAX: usize = 3600;

/// A template is named in the report if this many of its deletions have found no key.
const DELETIONS_BEFORE_DOUBT: u64 = 300;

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

fn lag_seconds() -> u64 {
    WAL_SAMPLES.lock().unwrap_or_else(PoisonError::into_inner).front().map_or(0, |(_, at)| at.elapsed().as_secs())
}

/// Problems that do not stop replication, by source. Each source has an SQL script that explains and fixes them.
#[derive(Default)]
pub(crate) struct Problems(RefCell<BTreeMap<&'static str, Vec<String>>>);

impl Problems {
    pub(crate) fn replace(&self, source: &'static str, script: Vec<String>) {
        if self.0.borrow_mut().insert(source, script.clone()).as_ref() != Some(&script) && !script.is_empty() {
            tracing::error!("some keys may stay old, or are deleted too often:\n{}", script.join("\n"));
        }
        PROBLEMS.set(self.sentences().len() as u64);
    }

    fn sentences(&self) -> Vec<String> {
        self.0.borrow().values().flatten().filter_map(|line| Some(line.strip_prefix("-- ")?.to_owned())).collect()
    }

    /// The two lines for `rondache doctor`: what is wrong, and how the invalidator is doing.
    pub(crate) fn report(&self, config: &Config) -> String {
        let behind = "-- It is more than a minute behind. Look for a very large transaction, or a standby that lags.";
        self.replace("lag", Vec::from_iter((lag_seconds() > 60).then(|| behind.to_owned())));
        let counts = || config.templates().map(|(_, it)| (&it.source, it.sent.load(Relaxed), it.found.load(Relaxed)));
        let (sent, found) = counts().fold((0, 0), |sum, (_, sent, found)| (sum.0 + sent, sum.1 + found));
        let idle = counts().filter(|(_, sent, found)| *sent >= DELETIONS_BEFORE_DOUBT && *found == 0);
        let idle = String::from_iter(idle.map(|(source, sent, _)| format!("; none of the {sent} for {source:?} has")));
        format!(
            "{}\n{} s behind; {found} of {sent} deletions have found a key{idle}",
            self.sentences().join(" "),
            lag_seconds()
        )
    }
}

fn render_metrics(config: &Config) -> String {
    LAG.set(lag_seconds());
    let all =
        [&ACTIVE, &LAG, &RETAINED_WAL_BYTES, &PROBLEMS, &CHANGED_ROWS, &DELETIONS, &PREFIX_INVALIDATIONS, &ERRORS];
    let mut text = all.map(Metric::render).concat();

    for (at, name) in ["deletions", "keys_found"].into_iter().enumerate() {
        let name = format!("rondache_invalidator_template_{name}_total");
        text += &format!("# TYPE {name} counter\n");
        for (table, it) in config.templates() {
            text += &format!(
                "{name}{{table={table:?},template={:?}}} {}\n",
                it.source,
                [&it.sent, &it.found][at].load(Relaxed)
            );
        }
    }
    text
}

pub(crate) async fn serve(address: SocketAddr, config: &'static Config) -> io::Result<()> {
    // Take a first sample, so that the lag grows even if PostgreSQL is never reached.
    record_wal_positions(0, 0);
    let listener = TcpListener::bind(address).await?;
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr()?);
    tokio::spawn(
        axum::serve(listener, Router::new().route("/metrics", get(move || async move { render_metrics(config) })))
            .into_future(),
    );
    Ok(())
}
