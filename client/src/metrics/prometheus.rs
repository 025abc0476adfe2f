//! Exports the metrics to Prometheus.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet},
    metrics::{MetricType, counter::ConstCounter},
};

use super::{ClientSnapshot, HistogramSnapshot, TableCounts, TableSnapshot};

type SnapshotFn<T> = Box<dyn Fn() -> T + Send + Sync>;

/// Exports the counters of clients and tables. Register it with
/// [`Registry::register_collector`](prometheus_client::registry::Registry::register_collector).
///
/// Commands are exported twice: by family as `rondache_client_…`, and by command as
/// `db_client_operation_duration_seconds`, the name in OpenTelemetry's conventions, which general database dashboards
/// use. Each request counts, including retries and each command of a pipeline.
///
/// Use the library that this crate re-exports. A registry of another version does not accept the collector.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rondache_client::{
///     Client,
///     cache::Cache,
///     metrics::PrometheusCollector,
///     prometheus_client::{encoding::text::encode, registry::Registry},
/// };
///
/// let client = Client::builder().seed("127.0.0.1:6379").build_lazy()?;
/// let cache = Cache::new(client.clone());
/// let collector = PrometheusCollector::default()
///     .client("main", move || client.metrics())
///     .cache("shop", move || cache.metrics());
/// let mut registry = Registry::default();
/// registry.register_collector(Box::new(collector));
///
/// // In the handler of `/metrics`:
/// let mut page = String::new();
/// encode(&mut page, &registry)?;
/// assert!(page.contains("rondache_client_errors"));
/// # Ok(()) }
/// ```
#[derive(Default)]
pub struct PrometheusCollector {
    clients: Vec<(String, SnapshotFn<ClientSnapshot>)>,
    caches: Vec<(String, SnapshotFn<Vec<TableSnapshot>>)>,
}

impl PrometheusCollector {
    /// Adds a client. `name` becomes the label `client`.
    #[must_use]
    pub fn client(
        mut self,
        name: impl Into<String>,
        read: impl Fn() -> ClientSnapshot + Send + Sync + 'static,
    ) -> Self {
        self.clients.push((name.into(), Box::new(read)));
        self
    }

    /// Adds the tables of a cache. `name` becomes the label `cache`, beside the label `table`.
    #[must_use]
    pub fn cache(
        mut self,
        name: impl Into<String>,
        read: impl Fn() -> Vec<TableSnapshot> + Send + Sync + 'static,
    ) -> Self {
        self.caches.push((name.into(), Box::new(read)));
        self
    }

    fn encode_clients(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let clients: Vec<_> = self.clients.iter().map(|(name, read)| (name, read())).collect();
        let rows = || {
            clients.iter().flat_map(|(name, client)| {
                client.nodes.iter().flat_map(move |node| {
                    node.families.iter().map(move |family| {
                        let labels = [("client", name.as_str()), ("node", &*node.node), ("family", family.family)];
                        (labels, family)
                    })
                })
            })
        };

        let mut errors =
            encoder.encode_descriptor("rondache_client_errors", "Requests that failed", None, MetricType::Counter)?;
        for (labels, family) in rows() {
            ConstCounter::new(family.errors).encode(errors.encode_family(&labels)?)?;
        }

        let about = "Reads sent to a node because another copy was slow";
        let mut hedges = encoder.encode_descriptor("rondache_client_hedges", about, None, MetricType::Counter)?;
        for (name, client) in &clients {
            for node in &client.nodes {
                let labels = [("client", name.as_str()), ("node", &*node.node)];
                ConstCounter::new(node.hedges).encode(hedges.encode_family(&labels)?)?;
            }
        }

        let about = "How long requests took, in seconds";
        let mut latency =
            encoder.encode_descriptor("rondache_client_latency_seconds", about, None, MetricType::Histogram)?;
        for (labels, family) in rows() {
            encode_histogram(&family.latency, &mut latency.encode_family(&labels)?)?;
        }

        self.encode_operations(encoder, &clients)
    }

    /// Exports `db.client.operation.duration` from OpenTelemetry's conventions for database clients, under the name
    /// that Prometheus uses for it.
    fn encode_operations(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        clients: &[(&String, ClientSnapshot)],
    ) -> fmt::Result {
        let name = "db_client_operation_duration_seconds";
        let about = "Duration of database client operations";
        let mut duration = encoder.encode_descriptor(name, about, None, MetricType::Histogram)?;

        for (name, client) in clients {
            for node in &client.nodes {
                let (address, port) = node.node.rsplit_once(':').unwrap_or((&node.node, ""));
                let address = address.trim_start_matches('[').trim_end_matches(']');
                for command in &node.commands {
                    let operation = command.command.to_ascii_uppercase();
                    let labels = [
                        ("client", name.as_str()),
                        ("db_system_name", "redis"),
                        ("db_operation_name", operation.as_str()),
                        ("server_address", address),
                        ("server_port", port),
                    ];

                    if command.succeeded.count() > 0 {
                        encode_histogram(&command.succeeded, &mut duration.encode_family(&labels)?)?;
                    }
                    if command.failed.count() > 0 {
                        let [a, b, c, d, e] = labels;
                        let labels = [a, b, c, d, e, ("error_type", "_OTHER")];
                        encode_histogram(&command.failed, &mut duration.encode_family(&labels)?)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn encode_caches(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let tables = self.caches.iter().flat_map(|(cache, read)| read().into_iter().map(move |table| (cache, table)));
        let tables: Vec<_> = tables.collect();
        let rows = || {
            tables.iter().map(|(cache, table)| ([("cache", cache.as_str()), ("table", table.table.as_str())], table))
        };

        for (index, (counter, about, _)) in TableCounts::default().iter().enumerate() {
            let name = format!("rondache_cache_{counter}");
            let mut metric =
                encoder.encode_descriptor(&name, about.trim_end_matches('.'), None, MetricType::Counter)?;
            for (labels, table) in rows() {
                let value = table.counts.iter().nth(index).map_or(0, |(_, _, value)| value);
                ConstCounter::new(value).encode(metric.encode_family(&labels)?)?;
            }
        }

        let about = "How long loaders took, in seconds";
        let mut load_time =
            encoder.encode_descriptor("rondache_cache_load_seconds", about, None, MetricType::Histogram)?;
        rows()
            .try_for_each(|(labels, table)| encode_histogram(&table.load_time, &mut load_time.encode_family(&labels)?))
    }
}

fn encode_histogram(
    histogram: &HistogramSnapshot,
    encoder: &mut prometheus_client::encoding::MetricEncoder<'_>,
) -> fmt::Result {
    let in_seconds = |end_us: Option<u64>| end_us.map_or(f64::INFINITY, |end_us| end_us as f64 / 1e6);
    let buckets: Vec<(f64, u64)> = histogram.buckets().map(|(end_us, count)| (in_seconds(end_us), count)).collect();
    encoder.encode_histogram::<NoLabelSet>(histogram.sum().as_secs_f64(), histogram.count(), &buckets, None)
}

impl Collector for PrometheusCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_clients(&mut encoder)?;
        self.encode_caches(&mut encoder)
    }
}

impl fmt::Debug for PrometheusCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |names: &mut dyn Iterator<Item = &String>| names.cloned().collect::<Vec<_>>();
        f.debug_struct("PrometheusCollector")
            .field("clients", &names(&mut self.clients.iter().map(|(name, _)| name)))
            .field("caches", &names(&mut self.caches.iter().map(|(name, _)| name)))
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{cache::TableMetrics, commands::NodeMetrics};
    use prometheus_client::{encoding::text::encode, registry::Registry};
    use std::{sync::Arc, time::Duration};

    #[test]
    fn what_was_counted_is_exported() {
        let cache = Arc::new(TableMetrics::default());
        let node = NodeMetrics::default();
        cache.counters.hits.add(3);
        cache.load_time.record(Duration::from_millis(40));
        node.record(None, Duration::from_micros(80), false);

        let client = ClientSnapshot { nodes: vec![node.snapshot("a:1".into())] };
        let collector = PrometheusCollector::default()
            .client("main", move || client.clone())
            .cache("shop", move || vec![cache.snapshot("user")]);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(collector));

        let mut text = String::new();
        assert!(encode(&mut text, &registry).is_ok());
        for line in [
            r#"rondache_cache_hits_total{cache="shop",table="user"} 3"#,
            r#"rondache_cache_load_seconds_bucket{le="0.05",cache="shop",table="user"} 1"#,
            r#"rondache_client_errors_total{client="main",node="a:1",family="other"} 1"#,
            concat!(
                r#"db_client_operation_duration_seconds_count{client="main",db_system_name="redis","#,
                r#"db_operation_name="OTHER",server_address="a",server_port="1",error_type="_OTHER"} 1"#
            ),
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
    }
}
