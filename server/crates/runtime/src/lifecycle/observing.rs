//! The admin thread: serves the admin port, updates the key samples, and replies to other members' console queries.
//!
//! Nothing that a client or a member waits for runs here. So no request to the admin port delays eviction, expiry or a failover.

use std::{
    io,
    net::TcpListener,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rondache_admin::History;
use rondache_advice::{Forecast, ScenarioSize};
use rondache_config::settings::EvictionPolicy;
use rondache_node::{Node, report::histogram::Distribution};
use rondache_protocol::time::UnixTime;
use rondache_request::table;
use rondache_status::survey::RecentTraffic;
use rondache_store::sample::{self, Policy, SamplerInputs};
use rondache_system::{
    clock,
    quota::{self, Priority},
};
use tokio::task::JoinSet;

/// The time between two looks at the cluster's status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of the points in the console's charts, and of the calls of `reconcile_sample_with_keys`.
const CHART_INTERVAL: Duration = Duration::from_secs(5);
/// While the CPU quota is used up, the sampled keys are scanned only this often. A scan takes a few milliseconds.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Starts the admin thread. It ends when the node shuts down.
pub(super) fn spawn(node: &Arc<Node>, sockets: Vec<TcpListener>) -> io::Result<thread::JoinHandle<()>> {
    let node = node.clone();
    let memory = node.memory.clone();
    let runtime = memory.build_metered_runtime()?;

    let mut observer = ConsoleStatsCollector {
        size: None,
        counters: Counters::of(&node),
        status_checked_at: Instant::now(),
        scanned_at: Instant::now(),
        history: Arc::default(),
    };
    observer.tick(&node);
    observer.update_console(&node, clock::unix_time());

    let mut inbox = node.survey.open_inbox();
    let run = async move {
        let mut ports = JoinSet::new();
        for socket in sockets {
            let served = rondache_admin::serve(socket, node.clone(), observer.history.clone());
            // If the admin port fails, the node still serves clients.
            ports
                .spawn(async { served.await.inspect_err(|error| tracing::error!(%error, "the admin port is closed")) });
        }

        let mut ticks = node.activity.ticks(sample::TICK);
        loop {
            tokio::select! {
                biased;
                () = node.shutdown.cancelled() => return,
                () = ticks.tick() => observer.tick(&node),
                Some(received) = inbox.recv() => node.on_survey_message(received),
            }
        }
    };

    memory.spawn_metered_thread("admin", move || runtime.block_on(run))
}

struct ConsoleStatsCollector {
    /// `maxmemory`, its policy, and the numbers of nodes and replicas. The statistics for `rondache advise` are reset
    /// when any of them changes.
    size: Option<(u64, EvictionPolicy, rondache_advice::ClusterShape)>,
    counters: Counters,
    status_checked_at: Instant,
    scanned_at: Instant,
    history: Arc<History>,
}

/// The node's counters at a moment.
struct Counters {
    at: Instant,
    /// Commands, hits, misses, loads from the origin that the shield has prevented, and evictions.
    counts: [u64; 5],
    times: Distribution,
}

impl Counters {
    fn of(node: &Node) -> Self {
        let reads = node.hits_and_misses();
        let now = clock::unix_time();
        let saved = node.settings.load().shield.iter().map(|rule| rule.report(now).saved).sum();
        let evictions = node.stats.sum(|worker| worker.evicted.get());
        let counts = [node.stats.sum(|worker| worker.executed.get()), reads.hits, reads.misses, saved, evictions];
        Self { at: Instant::now(), counts, times: node.stats.latency_of_commands(0..table::command_counter_count()) }
    }

    fn traffic_since(&self, before: &Self) -> RecentTraffic {
        let [commands, hits, misses, loads_saved, evictions] =
            std::array::from_fn(|at| self.counts[at].saturating_sub(before.counts[at]));
        let times = self.times.since(&before.times);
        let latency_ns =
            (times.count() > 0).then(|| [50.0, 99.0].map(|rank| (times.percentile_us(rank) * 1000.0) as u64));
        let elapsed_ms = (self.at - before.at).as_millis() as u64;
        RecentTraffic {
            elapsed_ms,
            commands,
            hits,
            misses,
            loads_saved,
            evictions,
            latency_ns,
            ..RecentTraffic::default()
        }
    }
}

impl ConsoleStatsCollector {
    fn tick(&mut self, node: &Node) {
        let settings = node.settings.load();
        let shape = node.cluster_shape();
        let now = clock::unix_time();
        let limit_bytes = settings.maxmemory_bytes;
        let size = Some((limit_bytes, settings.maxmemory_policy, shape));
        if std::mem::replace(&mut self.size, size) != size {
            node.reset_advice_stats();
        }

        let empty_bytes = node.startup_bytes();
        let whole_share = if limit_bytes > 0 { node.store.share_of_whole_databases() } else { 0.0 };
        let rooms = ScenarioSize::ALL.map(|size| {
            node.memory.relative_capacity_if_scaled_by(size.memory_factor(), empty_bytes)
                * shape.relative_room(size, whole_share)
        });
        let policy = sampler_policy_for(settings.maxmemory_policy);
        node.store.sampler().tick(&SamplerInputs { limit_bytes, rooms, policy, now });

        if self.status_checked_at.elapsed() >= STATUS_INTERVAL {
            self.status_checked_at = Instant::now();
            self.update_console(node, now);
        }
    }

    /// Corrects the sample, and returns the coming peak of loads per second. `None`: requests need the CPU time.
    fn scan_sampled_keys(&mut self, node: &Node, now: UnixTime) -> Option<u64> {
        let has_cpu_time = quota::rest_after(Duration::ZERO, Priority::Optional).is_zero();
        if !has_cpu_time && self.scanned_at.elapsed() < SCAN_INTERVAL_MAX {
            return None;
        }

        self.scanned_at = Instant::now();
        node.store.reconcile_sample_with_keys(now);
        Some(Forecast::peak_of_one_node(&node.expirations(), node.cluster_shape().nodes))
    }

    fn update_console(&mut self, node: &Node, now: UnixTime) {
        let is_step = self.counters.at.elapsed() >= CHART_INTERVAL;
        let mut pulse = node.survey.pulse();
        if is_step {
            let before = std::mem::replace(&mut self.counters, Counters::of(node));
            let avalanche_loads_per_s = self.scan_sampled_keys(node, now).unwrap_or(pulse.avalanche_loads_per_s);
            pulse = RecentTraffic { avalanche_loads_per_s, ..self.counters.traffic_since(&before) };
        }

        pulse.observed = node.collect_advice_stats();
        node.survey.publish_pulse(pulse);
        node.survey.drop_expired_details();
        node.check_invalidators();

        let status = node.cluster.status(&node.settings.load());
        self.history.record_status_changes(&status, now);
        if is_step {
            self.history.add_point(&status.recent_traffic_of_members(pulse), now);
        }
    }
}

fn sampler_policy_for(policy: EvictionPolicy) -> Policy {
    use EvictionPolicy as P;
    let is_volatile_only = !policy.is_allkeys();
    let queue = |frequency_max| Policy { has_small_queue: false, frequency_max, is_volatile_only };
    match policy {
        P::AllKeysLru | P::VolatileLru => queue(1),
        P::AllKeysRandom | P::VolatileRandom | P::VolatileTtl => queue(0),
        _ => Policy { is_volatile_only, ..Policy::default() },
    }
}
