//! Metrics of this node: commands, keys, memory, connections.

use std::{fmt, sync::Arc, time::Duration};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, text::encode_registry},
    metrics::MetricType,
    registry::Registry,
};
use rondache_advice::{Advice, Scenario};
use rondache_config::shield::show_prefix;
use rondache_node::{Node, report::stats::WorkerStats, state::waits::WaitCause};
use rondache_request::table;
use rondache_status::{ClusterStatus, survey::RecentTraffic};
use rondache_store::shield::{rules::Rule, tally::Report};
use rondache_system::{clock, os};

use crate::{cluster_metrics, exposition::MetricsWriter};

/// Upper bounds of the buckets for execution times, in µs: powers of four, from 1 µs to about a second.
const LATENCY_BUCKETS_US: [u64; 11] = [1, 4, 16, 64, 256, 1024, 4096, 16_384, 65_536, 262_144, 1_048_576];
const US_PER_S: f64 = 1e6;
const NS_PER_S: f64 = 1e9;

/// Renders all metrics in the text format of Prometheus.
pub(crate) fn render(node: Arc<Node>) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("rondache");
    registry.register_collector(Box::new(NodeCollector(node)));

    let mut text = String::new();
    encode_registry(&mut text, &registry)?;
    Ok(text)
}

/// Reads counters that the node keeps anyway, so that metrics cost a request nothing.
struct NodeCollector(Arc<Node>);

impl Collector for NodeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let node = &self.0;
        let mut out = MetricsWriter(encoder);

        write_process_metrics(&mut out, node)?;
        write_command_metrics(&mut out, node)?;
        write_traffic_metrics(&mut out, node)?;
        write_memory_metrics(&mut out, node)?;
        write_shield_metrics(&mut out, node)?;

        let keys = write_keyspace_metrics(&mut out, node)?;
        let status = node.cluster_status_with_own_stats(keys);
        write_prediction_metrics(&mut out, node, &status)?;
        cluster_metrics::write(&mut out, &status)?;
        cluster_metrics::write_cluster_counters(&mut out, &node.cluster)
    }
}

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeCollector").finish_non_exhaustive()
    }
}

fn write_process_metrics(out: &mut MetricsWriter<'_>, node: &Node) -> fmt::Result {
    let settings = node.settings.load();
    let name = settings.node_name();
    let labels = [("version", env!("CARGO_PKG_VERSION")), ("node_name", &name), ("node_zone", &settings.cluster.zone)];
    out.family("node_info", "The node's version, name and zone.", MetricType::Gauge, [(labels, 1)])?;
    out.gauge("ready", "Whether the node should get requests.", u32::from(node.is_ready()))?;
    out.gauge("problems", "Problems that `rondache doctor` shows for this node.", node.cluster.problems.list().len())?;

    let losses = node.cluster.problems.losses();
    out.counters(
        "losses",
        "What faults have cost since the start. `rondache doctor` says why.",
        "kind",
        losses.by_kind(),
    )?;
    out.gauge(
        "last_loss_timestamp_seconds",
        "Unix time of the latest loss. 0: there was none.",
        losses.last_at.as_secs(),
    )?;

    let uptime_ms = clock::unix_time().ms_since(node.started_at);
    out.gauge("uptime_seconds", "Time since the node started.", uptime_ms as f64 / 1000.0)?;
    out.counter("cpu_seconds", "CPU time.", os::user_and_system_cpu_time().iter().sum::<Duration>().as_secs_f64())?;
    out.counters(
        "wait_seconds",
        "The time in which requests have waited for background work, or for the container's CPU quota.",
        "cause",
        WaitCause::ALL.map(|cause| (cause.name(), node.wait_time(cause).as_secs_f64())),
    )?;

    node.tls.expiry_s().map_or(Ok(()), |expiry_s| {
        out.gauge("tls_certificate_expiry_timestamp_seconds", "When the first certificate of the chain ends.", expiry_s)
    })
}

fn write_command_metrics(out: &mut MetricsWriter<'_>, node: &Node) -> fmt::Result {
    let names: Vec<(usize, String)> = table::counter_names().collect();
    let workers = node.stats.workers();
    let sum = |slot: usize, of: fn(&rondache_node::report::stats::CommandCounters) -> u64| -> u64 {
        workers.iter().filter_map(|worker| worker.commands.get(slot)).map(of).sum()
    };

    type CounterGetter = fn(&rondache_node::report::stats::CommandCounters) -> u64;
    let families: [(&str, &str, CounterGetter); 3] = [
        ("commands", "Commands that ran.", |counters| counters.calls.get()),
        ("commands_failed", "Commands that ran and failed.", |counters| counters.failed.get()),
        ("commands_rejected", "Commands that were refused before they ran.", |counters| counters.rejected.get()),
    ];
    for (name, help, of) in families {
        let counts = names.iter().map(|(slot, command)| (command.as_str(), sum(*slot, of)));
        out.counters(name, help, "command", counts.filter(|(_, count)| *count > 0))?;
    }

    let mut errors: hashbrown::HashMap<String, u64> = hashbrown::HashMap::new();
    for (code, count) in workers.iter().flat_map(|worker| worker.errors()) {
        *errors.entry(code).or_insert(0) += count;
    }
    out.counters("errors", "Error replies.", "code", errors.iter().map(|(code, count)| (code.as_str(), *count)))?;

    let times = names.iter().filter_map(|(slot, command)| {
        let times = node.stats.latency_of_command(*slot)?;
        let sum_s = sum(*slot, |counters| counters.ns.get()) as f64 / NS_PER_S;
        let counts = times.counts_between_bounds_us(&LATENCY_BUCKETS_US);
        let bounds = LATENCY_BUCKETS_US.iter().map(|us| *us as f64 / US_PER_S).chain([f64::INFINITY]);
        Some((command.as_str(), sum_s, bounds.zip(counts).collect()))
    });
    out.histograms("command_duration_seconds", "How long commands ran.", "command", times)
}

fn write_traffic_metrics(out: &mut MetricsWriter<'_>, node: &Node) -> fmt::Result {
    let sum = |of: fn(&WorkerStats) -> u64| node.stats.sum(of);
    out.counter("received_bytes", "Bytes received from clients.", sum(|worker| worker.bytes_in.get()))?;
    out.counter("sent_bytes", "Bytes sent to clients.", sum(|worker| worker.bytes_out.get()))?;
    out.counter("connections", "Connections accepted.", node.stats.connections())?;
    let refused = node.stats.connections_refused();
    out.counter("connections_refused", "Connections refused.", refused)?;
    out.gauge("clients", "Connections open.", node.clients.len())?;
    out.gauge("clients_blocked", "Clients that wait for keys.", node.blocked_clients())
}

fn write_memory_metrics(out: &mut MetricsWriter<'_>, node: &Node) -> fmt::Result {
    let settings = node.settings.load();
    out.gauge("memory_used_bytes", "The memory that the node has allocated.", node.memory.used_bytes())?;
    out.gauge("memory_peak_bytes", "The highest memory_used_bytes so far.", node.memory.peak_bytes())?;
    out.gauge("memory_resident_bytes", "The resident memory of the process.", os::resident_bytes().unwrap_or(0))?;
    out.gauge("memory_kept_bytes", "The memory of the keys that are never evicted.", node.memory.kept_bytes())?;
    out.counter(
        "pubsub_lost_messages",
        "Published messages that another node did not get.",
        node.hub.broadcasts.lost_message_count(),
    )?;

    let savings = node.store.savings();
    let compaction = &node.memory.compaction;
    out.gauge("compressed_values", "Values that are compressed, those of replicas included.", savings.values)?;
    out.gauge("compression_saved_bytes", "The bytes that those values would need more.", savings.saved_bytes())?;
    out.counter("defrag_moved_blocks", "Blocks moved out of partly empty pages.", compaction.moved_blocks())?;
    out.gauge("memory_max_bytes", "maxmemory; 0: no limit.", settings.maxmemory_bytes)
}

fn write_shield_metrics(out: &mut MetricsWriter<'_>, node: &Node) -> fmt::Result {
    type CounterGetter = fn(&Report) -> u64;
    let counters: [(&str, &str, CounterGetter); 6] = [
        ("shield_hits", "Reads that found a value, estimated from a sample.", |report| report.hits),
        ("shield_loads", "Loads that the shield let through.", |report| report.loads),
        ("shield_loads_saved", "Reads that got a value while one client loaded it.", |report| report.saved),
        ("shield_nils_without_lease", "Loads that the shield could not prevent.", |report| report.unleased),
        ("shield_leases_without_value", "Loads that brought no value.", |report| report.fruitless),
        ("shield_values_in_doubt", "Values that may have been outdated.", |report| report.in_doubt),
    ];

    type GaugeGetter = fn(&Report) -> f64;
    let gauges: [(&str, &str, GaugeGetter); 5] = [
        ("shield_clients_waiting", "Clients that wait for a value.", |report| report.waiting as f64),
        ("shield_loading", "Loads that are under way.", |report| report.loading as f64),
        ("shield_lease_seconds", "LEASE at present.", |report| report.lease_ms as f64 / 1e3),
        ("shield_load_p50_seconds", "The median duration of loads.", |report| report.load_p50_ms as f64 / 1e3),
        ("shield_load_p99_seconds", "The 99th percentile of the duration of loads.", |report| {
            report.load_p99_ms as f64 / 1e3
        }),
    ];

    let settings = node.settings.load();
    let now = clock::unix_time();
    let report = |rule: &Rule| (show_prefix(&rule.prefix), rule.report(now));
    let reports: Vec<(String, Report)> = settings.shield.iter().map(report).collect();

    for (name, help, of) in counters {
        out.counters(name, help, "prefix", reports.iter().map(|(prefix, report)| (prefix.as_str(), of(report))))?;
    }
    for (name, help, of) in gauges {
        let values = reports.iter().map(|(prefix, report)| (prefix.as_str(), of(report)));
        out.gauges(name, help, "prefix", values)?;
    }
    Ok(())
}

/// Writes the coming peak, and the hit ratios at other cluster sizes. Figures by key pattern are left out, because only
/// logged-in users may see names of keys.
fn write_prediction_metrics(out: &mut MetricsWriter<'_>, node: &Node, status: &ClusterStatus) -> fmt::Result {
    let pulses = status
        .recent_traffic_of_members(RecentTraffic { observed: node.collect_advice_stats(), ..node.survey.pulse() });
    let peak: u64 = pulses.iter().map(|pulse| pulse.avalanche_loads_per_s).sum();
    out.gauge(
        "predicted_avalanche_loads_per_second",
        "The cluster's misses at the peak of a coming avalanche, or 0.",
        peak,
    )?;
    let advice = Advice::predict(node.cluster_shape(), &Vec::from_iter(pulses.iter().map(|pulse| pulse.observed)));
    let each = |of: fn(&Scenario) -> f64| advice.scenarios.iter().map(move |it| (it.name.name(), of(it)));
    out.gauges("predicted_hit_ratio", "The cluster's hit ratio at another size.", "size", each(|it| it.hit_ratio))?;
    out.gauges("predicted_loads_per_second", "The cluster's misses at another size.", "size", each(|it| it.loads_per_s))
}

fn write_keyspace_metrics(out: &mut MetricsWriter<'_>, node: &Node) -> Result<u64, fmt::Error> {
    let sum = |of: fn(&WorkerStats) -> u64| node.stats.sum(of);
    out.counter("keyspace_hits", "Lookups that found their key.", sum(|worker| worker.hits.get()))?;
    out.counter(
        "keyspace_misses",
        "Lookups that did not find their key, and reloads with a lease.",
        sum(|worker| worker.misses.get()),
    )?;
    out.counter("merged_reads", "Reads that got the reply to an equal read.", sum(|worker| worker.merged_reads.get()))?;
    out.counter("keys_expired", "Keys that expired.", sum(|worker| worker.expired.get()))?;
    out.counter("keys_evicted", "Keys evicted for memory.", sum(|worker| worker.evicted.get()))?;
    out.counter("ttls_jittered", "TTLs that jitter shortened.", sum(|worker| worker.ttls_jittered.get()))?;
    out.counter("changes", "Changes of keys.", sum(|worker| worker.changes.get()))?;

    let keys = node.count_keys();
    out.gauge("keys", "Keys that the node owns, in all databases.", keys.owned)?;
    out.gauge("keys_copied", "Keys that the node holds as a replica.", keys.copied)?;
    Ok(keys.owned)
}

#[cfg(test)]
mod tests {
    use rondache_config::settings::Settings;
    use rondache_request::error::CommandError;

    use super::*;

    #[test]
    fn the_nodes_counters_are_exposed() {
        let node = Node::new(Settings::default());
        let stats = node.stats.register_worker();
        let get = rondache_protocol::command::lookup(b"get").unwrap();
        stats.count_call(get);
        stats.add_time(get, 3000, 1, true);
        stats.count_failure(get, &CommandError::Syntax);
        stats.hits.add(2);

        let text = render(Arc::clone(&node)).unwrap();
        for line in [
            "rondache_commands_total{command=\"get\"} 1",
            "rondache_errors_total{code=\"ERR\"} 1",
            "# TYPE rondache_keyspace_hits_total counter",
            "rondache_keyspace_hits_total 2",
            "rondache_command_duration_seconds_bucket{le=\"0.000004\",command=\"get\"} 1",
            "rondache_command_duration_seconds_bucket{le=\"+Inf\",command=\"get\"} 1",
            "rondache_command_duration_seconds_count{command=\"get\"} 1",
            "rondache_cluster_members{state=\"active\"} 1",
            "rondache_cluster_slots_owned 16384",
            "rondache_ready 1",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("command=\"set\""), "commands that never ran are left out");
    }

    #[test]
    fn value_of_a_label_cannot_end_its_line() {
        let mut settings = Settings::default();
        settings.cluster.zone = "a\"} 1\n\\".into();

        let text = render(Node::new(settings)).unwrap();
        assert!(text.lines().any(|line| line.ends_with(r#",node_zone="a\"} 1\n\\"} 1"#)), "{text}");
    }
}
