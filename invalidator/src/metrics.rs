//! The process's metrics, and their endpoint for Prometheus.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    fmt, io,
    net::SocketAddr,
    sync::{
        LazyLock, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use axum::{
    Router,
    http::{StatusCode, header},
    routing::get,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, text::encode_registry},
    metrics::{
        MetricType,
        counter::Counter,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use tokio::net::TcpListener;

use crate::{config::Config, connection::Lsn, template::Template};

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) static ACTIVE: LazyLock<Gauge<u64, AtomicU64>> = LazyLock::new(Gauge::default);
pub(crate) static CHANGED_ROWS: LazyLock<Counter> = LazyLock::new(Counter::default);
pub(crate) static DELETIONS: LazyLock<Counter> = LazyLock::new(Counter::default);
pub(crate) static PREFIX_INVALIDATIONS: LazyLock<Counter> = LazyLock::new(Counter::default);
pub(crate) static ERRORS: LazyLock<Counter> = LazyLock::new(Counter::default);
pub(crate) static RETAINED_WAL_BYTES: LazyLock<Gauge<u64, AtomicU64>> = LazyLock::new(Gauge::default);
static PROBLEMS: LazyLock<Gauge<u64, AtomicU64>> = LazyLock::new(Gauge::default);

/// Samples of the WAL's end position with their times, oldest first. The lag metric is the age of the front entry: the
/// newest sample whose position the invalidator has confirmed. Dropping samples can only overstate the lag.
static WAL_SAMPLES: Mutex<VecDeque<(Lsn, Instant)>> = Mutex::new(VecDeque::new());
const WAL_SAMPLES_MAX: usize = 3600;

/// A template is named in the report if this many of its deletions have found no key.
const DELETIONS_BEFORE_DOUBT: u64 = 300;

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

/// A counter whose name ends in `_total` already. The library's own counter has that suffix only in its samples, as
/// OpenMetrics wants it, and older collectors drop it.
#[derive(Debug)]
struct Total(u64);

impl EncodeMetric for Total {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&self.0)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }
}

/// Reads the counters that each template keeps.
struct TemplateCollector(&'static Config);

impl Collector for TemplateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut encode_counters = |name, help, counter_of: fn(&Template) -> &AtomicU64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            self.0.templates().try_for_each(|(table, template)| {
                let labels = [("table", table), ("template", template.source.as_str())];
                Total(counter_of(template).load(Relaxed)).encode(family.encode_family(&labels)?)
            })
        };

        encode_counters("template_deletions_total", "Deletions of a template's keys.", |template| &template.sent)?;
        encode_counters("template_keys_found_total", "Deletions that have found a key.", |template| &template.found)
    }
}

impl fmt::Debug for TemplateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TemplateCollector").finish_non_exhaustive()
    }
}

fn render_metrics(config: &'static Config) -> Result<String, fmt::Error> {
    let lag = ConstGauge::new(lag_seconds());

    // The library appends a period to each help.
    let mut registry = Registry::with_prefix("rondache_invalidator");
    registry.register("active", "1 while this instance reads the WAL", ACTIVE.clone());
    registry.register("lag_seconds", "The age of the newest WAL position that is known to be confirmed", lag);
    registry.register("slot_bytes", "The WAL that the replication slot holds", RETAINED_WAL_BYTES.clone());
    registry.register("problems", "Problems of tables and servers, which the log names", PROBLEMS.clone());
    registry.register("rows_total", "Changed rows", Total(CHANGED_ROWS.get()));
    registry.register("deletions_total", "Deletions of keys, in all three passes", Total(DELETIONS.get()));
    registry.register("prefix_invalidations_total", "INVALIDATE commands", Total(PREFIX_INVALIDATIONS.get()));
    registry.register("errors_total", "Errors after which this instance began anew", Total(ERRORS.get()));
    registry.register_collector(Box::new(TemplateCollector(config)));

    let mut text = String::new();
    encode_registry(&mut text, &registry)?;
    Ok(text)
}

pub(crate) async fn serve(address: SocketAddr, config: &'static Config) -> io::Result<()> {
    // Take a first sample, so that the lag grows even if PostgreSQL is never reached.
    record_wal_positions(0, 0);
    let listener = TcpListener::bind(address).await?;
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr()?);

    let respond = move || async move {
        match render_metrics(config) {
            Ok(text) => Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text)),
            Err(fmt::Error) => Err(StatusCode::INTERNAL_SERVER_ERROR),
        }
    };
    tokio::spawn(axum::serve(listener, Router::new().route("/metrics", get(respond))).into_future());
    Ok(())
}
