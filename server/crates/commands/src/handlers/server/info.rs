//! INFO: a report about the node. There is one function for each section.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
    sync::atomic::Ordering::Relaxed,
};

use rondache_config::{parameters, settings::EvictionPolicy, shield::show_prefix, sizes::human_size};
use rondache_connections::{client::ClientFacts, hub::channels::SubscriptionKind};
use rondache_node::{Node, report::stats::WorkerStats, state::waits::WaitCause};
use rondache_protocol::time::UnixTime;
use rondache_request::{REDIS_VERSION, args::Args, error::CommandResult, table};
use rondache_store::databases::DbSize;
use rondache_system::{clock, os};
use tikv_jemalloc_ctl::{epoch, stats};

use crate::handlers::{
    ctx::Ctx,
    shield::rules::named_counters,
    topology::{main_port_addr, replica_members, reported_master_addr},
};

/// Writes one section.
type SectionWriter = fn(&mut InfoText, &mut Ctx<'_, '_>);

/// The sections in order: name, title, whether INFO shows it by default, and the function that writes it.
const SECTIONS: [(&str, &str, bool, SectionWriter); 14] = [
    ("server", "Server", true, server_section),
    ("clients", "Clients", true, clients_section),
    ("memory", "Memory", true, memory_section),
    ("persistence", "Persistence", true, persistence_section),
    ("stats", "Stats", true, stats_section),
    ("shield", "Shield", true, shield_section),
    ("replication", "Replication", true, replication_section),
    ("cpu", "CPU", true, cpu_section),
    ("modules", "Modules", true, modules_section),
    ("commandstats", "Commandstats", false, commandstats_section),
    ("errorstats", "Errorstats", true, errorstats_section),
    ("latencystats", "Latencystats", false, latencystats_section),
    ("cluster", "Cluster", true, cluster_section),
    ("keyspace", "Keyspace", true, keyspace_section),
];

/// The report's text.
#[derive(Debug, Default)]
struct InfoText {
    text: String,
}

impl InfoText {
    fn begin_section(&mut self, title: &str) {
        let gap = if self.text.is_empty() { "" } else { "\r\n" };
        self.line(format_args!("{gap}# {title}"));
    }

    fn field(&mut self, name: &str, value: impl Display) {
        self.line(format_args!("{name}:{value}"));
    }

    /// Adds fields with the value 0 for Valkey features that do not exist here. Dashboards expect them.
    fn add_zero_fields(&mut self, names: &str) {
        names.split(' ').for_each(|name| self.field(name, 0));
    }

    fn line(&mut self, line: impl Display) {
        // Writing to a String cannot fail.
        let _ = write!(self.text, "{line}\r\n");
    }
}

fn is_section_requested(args: &Args<'_>, word: &str) -> bool {
    args.from(1).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// `INFO [section …]`
pub(super) fn info(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let asked = |word: &str| is_section_requested(args, word);
    let is_all = asked("all") || asked("everything");
    let is_default = args.len() == 1 || asked("default");
    let mut report = InfoText::default();
    for (name, title, by_default, write) in SECTIONS {
        if is_all || is_default && by_default || asked(name) {
            report.begin_section(title);
            write(&mut report, ctx);
        }
    }
    ctx.reply.verbatim(*b"txt", report.text.as_bytes());
    Ok(())
}

const SECONDS_PER_DAY: u64 = 86_400;

fn server_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let settings = ctx.node.settings.load();
    let now_us = clock::unix_us();
    let uptime_s = UnixTime::from_ms(now_us / 1000).ms_since(ctx.node.started_at) / 1000;
    let hz = parameters::lookup("hz").map(|parameter| parameter.get(&settings)).unwrap_or_default();
    let executable = std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default();
    let config_file = settings.file.as_ref().map(|path| path.display().to_string()).unwrap_or_default();

    report.field("redis_version", REDIS_VERSION);
    report.field("server_name", "rondache");
    report.field("rondache_version", env!("CARGO_PKG_VERSION"));
    report.field("redis_git_sha1", "00000000");
    report.field("redis_git_dirty", 0);
    report.field("redis_build_id", 0);

    // Clients at the main port need no cluster support. Those at the redirect port do.
    let mode = if ctx.session.caller.is_redirected() { "cluster" } else { "standalone" };
    report.field("redis_mode", mode);
    report.field("server_mode", mode);

    report.field("os", format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH));
    report.field("arch_bits", usize::BITS);
    report.field("monotonic_clock", "POSIX clock_gettime");
    report.field("multiplexing_api", "epoll");
    report.field("process_id", std::process::id());
    report.field("process_supervised", "no");
    report.field("run_id", &ctx.node.run_id);
    report.field("tcp_port", settings.main_addrs().first().map_or(0, std::net::SocketAddr::port));

    report.field("server_time_usec", now_us);
    report.field("uptime_in_seconds", uptime_s);
    report.field("uptime_in_days", uptime_s / SECONDS_PER_DAY);
    report.field("hz", &hz);
    report.field("configured_hz", &hz);
    // Redis's LRU clock: seconds in 24 bits.
    report.field("lru_clock", (now_us / 1_000_000) & 0xff_ffff);

    report.field("executable", executable);
    report.field("config_file", config_file);
    report.field("io_threads_active", u8::from(settings.threads > 1));
    report.field("availability_zone", &settings.cluster.zone);
    report.field("worker_threads", settings.threads);
}

fn clients_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let all = ctx.node.clients.all();
    let count = |of: &dyn Fn(&ClientFacts) -> bool| all.iter().filter(|client| of(&client.facts())).count();
    let watched: usize = all.iter().map(|client| client.facts().watched).sum();
    let waiting = all.iter().map(|client| client.mailbox.waiting_bytes()).max().unwrap_or(0);
    let (blocking_keys, blocking_keys_on_nokey) = ctx.node.blocked.count_keys();

    report.field("connected_clients", all.len());
    report.field("cluster_connections", 0);
    report.field("maxclients", ctx.node.settings.load().clients_max);
    let received = all.iter().map(|client| client.query_buffer_bytes()).max();
    report.field("client_recent_max_input_buffer", received.unwrap_or(0));
    report.field("client_recent_max_output_buffer", waiting);

    report.field("blocked_clients", ctx.node.blocked_clients());
    report.field("tracking_clients", ctx.node.hub.tracking.client_count());
    report.field("pubsub_clients", all.iter().filter(|client| client.is_subscribed()).count());
    report.field("watching_clients", count(&|facts| facts.watched > 0));
    report.field("clients_in_timeout_table", 0);
    report.field("total_watched_keys", watched);
    report.field("total_blocking_keys", blocking_keys);
    report.field("total_blocking_keys_on_nokey", blocking_keys_on_nokey);

    let paused_ms = ctx.node.pause.remaining_ms(ctx.now());
    let actions = if ctx.node.pause.delays_command(false, ctx.now()) { "all" } else { "write" };
    report.field("paused_reason", paused_ms.map_or("none", |_| "client_pause"));
    report.field("paused_actions", paused_ms.map_or("none", |_| actions));
    report.field("paused_timeout_milliseconds", paused_ms.unwrap_or(0));
}

/// Memory figures at one moment, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::handlers::server) struct MemoryUsage {
    /// Allocated by the node's threads. `maxmemory` limits this figure.
    pub(in crate::handlers::server) used: u64,
    pub(in crate::handlers::server) peak: u64,
    /// Allocated according to the allocator.
    pub(in crate::handlers::server) allocated: u64,
    /// Pages that contain allocated memory.
    pub(in crate::handlers::server) active: u64,
    /// Pages that the allocator holds.
    pub(in crate::handlers::server) resident: u64,
    /// The resident memory of the process, according to the system.
    pub(in crate::handlers::server) rss: u64,
}

impl MemoryUsage {
    pub(in crate::handlers::server) fn read(node: &Node) -> Self {
        // Make jemalloc refresh its cached statistics. Without jemalloc they are all 0.
        let _ = epoch::advance();
        let allocated = stats::allocated::read().unwrap_or(0) as u64;
        let used = match node.memory.used_bytes() {
            0 => allocated,
            used => used,
        };
        Self {
            used,
            peak: node.memory.peak_bytes().max(used),
            allocated,
            active: stats::active::read().unwrap_or(0) as u64,
            resident: stats::resident::read().unwrap_or(0) as u64,
            rss: os::resident_bytes().unwrap_or(0),
        }
    }
}

pub(in crate::handlers::server) fn ratio(of: u64, to: u64) -> f64 {
    if to == 0 { 0.0 } else { of as f64 / to as f64 }
}

fn memory_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let settings = ctx.node.settings.load();
    let figures = MemoryUsage::read(ctx.node);
    // Memory of the tables, without keys and values.
    let overhead = ctx.ks.db_sizes().iter().map(|size| size.table_bytes as u64).sum();
    let dataset = figures.used.saturating_sub(overhead);

    let mut sized = |name: &str, bytes: u64| {
        report.field(name, bytes);
        report.field(&format!("{name}_human"), human_size(bytes));
    };
    sized("used_memory", figures.used);
    sized("used_memory_rss", figures.rss);
    sized("used_memory_peak", figures.peak);
    sized("maxmemory", settings.maxmemory_bytes);
    sized("total_system_memory", os::machine_memory_bytes().unwrap_or(0));

    report.field("used_memory_peak_perc", format_args!("{:.2}%", ratio(figures.used, figures.peak) * 100.0));
    report.field("used_memory_startup", ctx.node.startup_bytes());
    report.field("used_memory_overhead", overhead);
    report.field("used_memory_dataset", dataset);
    report.field("used_memory_dataset_perc", format_args!("{:.2}%", ratio(dataset, figures.used) * 100.0));
    report.field("allocator_allocated", figures.allocated);
    report.field("allocator_active", figures.active);
    report.field("allocator_resident", figures.resident);

    let scripts = &ctx.node.scripts;
    let (count, bytes) = scripts.texts.count_and_bytes();
    let libraries = scripts.libraries.all();
    let [of_scripts, of_functions] =
        [rondache_script::Kind::Script, rondache_script::Kind::Function].map(|kind| scripts.interpreter_bytes(kind));
    report.field("used_memory_lua", of_scripts);
    report.field("used_memory_lua_human", human_size(of_scripts));
    report.field("used_memory_vm_total", of_scripts + of_functions);
    report.field("used_memory_vm_total_human", human_size(of_scripts + of_functions));
    report.field("used_memory_vm_eval", of_scripts);
    report.field("used_memory_vm_functions", of_functions);
    report.field("used_memory_scripts_eval", bytes);

    let library_bytes = libraries.code_bytes();
    report.field("used_memory_functions", library_bytes);
    report.field("used_memory_scripts", bytes + library_bytes);
    report.field("used_memory_scripts_human", human_size((bytes + library_bytes) as u64));
    report.field("number_of_cached_scripts", count);
    report.field("number_of_functions", libraries.functions_len());
    report.field("number_of_libraries", libraries.libraries().count());

    // Report `noeviction` if there is no `maxmemory`. Symfony and BullMQ check this field before they trust a server.
    let policy = if settings.maxmemory_bytes == 0 { EvictionPolicy::NoEviction } else { settings.maxmemory_policy };
    report.field("maxmemory_policy", policy.name());

    report.field("allocator_frag_ratio", format_args!("{:.2}", ratio(figures.active, figures.allocated)));
    report.field("allocator_frag_bytes", figures.active.saturating_sub(figures.allocated));
    report.field("allocator_rss_ratio", format_args!("{:.2}", ratio(figures.resident, figures.active)));
    report.field("allocator_rss_bytes", figures.resident.saturating_sub(figures.active));
    report.field("rss_overhead_ratio", format_args!("{:.2}", ratio(figures.rss, figures.resident)));
    report.field("rss_overhead_bytes", figures.rss as i64 - figures.resident as i64);
    report.field("mem_fragmentation_ratio", format_args!("{:.2}", ratio(figures.rss, figures.used)));
    report.field("mem_fragmentation_bytes", figures.rss as i64 - figures.used as i64);

    report.field("mem_not_counted_for_evict", ctx.node.memory.in_flight_bytes());
    report.field("kept_bytes", ctx.node.memory.kept_bytes());
    let waiting: usize = ctx.node.clients.all().iter().map(|client| client.mailbox.waiting_bytes()).sum();
    report.field("mem_clients_normal", waiting);
    report.field("mem_clients_slaves", 0);
    report.field("mem_cluster_links", 0);
    report
        .add_zero_fields("allocator_muzzy mem_replication_backlog mem_aof_buffer mem_overhead_db_hashtable_rehashing");
    report.field("mem_allocator", "jemalloc");

    let compaction = &ctx.node.memory.compaction;
    let savings = ctx.node.store.savings();
    report.field("active_defrag_running", u8::from(compaction.is_defragmenting()));
    report.field("compressed_values", savings.values);
    report.field("compression_saved_bytes", savings.saved_bytes());
    report.field("compression_saved_bytes_human", human_size(savings.saved_bytes()));
    report.field("compression_ratio", format_args!("{:.2}", ratio(savings.plain_bytes, savings.stored_bytes).max(1.0)));
    report.field("compression_dictionaries", savings.dictionaries);
    report.field("compression_behind", u8::from(ctx.node.memory.is_compression_behind(&ctx.node.store)));

    let (pending, freed) = ctx.node.memory.lazy_free_counts();
    report.field("lazyfree_pending_objects", pending);
    report.field("lazyfreed_objects", freed);
}

/// The kilobyte that Redis uses for rates in INFO.
const KIB: f64 = 1024.0;

fn stats_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let node = ctx.node;
    let sum = |of: &dyn Fn(&WorkerStats) -> u64| node.stats.sum(of);
    // Add this batch's counts below, because they are not in the worker's counters yet.
    let batch = ctx.ks.counts();

    report.field("total_connections_received", node.stats.connections());
    report.field("total_commands_processed", sum(&|worker| worker.executed.get()));
    report.field("instantaneous_ops_per_sec", node.rates.commands.load(Relaxed));
    report.field("total_net_input_bytes", sum(&|worker| worker.bytes_in.get()));
    report.field("total_net_output_bytes", sum(&|worker| worker.bytes_out.get()));
    report.field("instantaneous_input_kbps", format_args!("{:.2}", node.rates.bytes_in.load(Relaxed) as f64 / KIB));
    report.field("instantaneous_output_kbps", format_args!("{:.2}", node.rates.bytes_out.load(Relaxed) as f64 / KIB));
    report.field("rejected_connections", node.stats.connections_refused());
    report.field("sync_full", 0);
    report.field("sync_partial_ok", 0);
    report.field("sync_partial_err", 0);

    report.field("expired_keys", sum(&|worker| worker.expired.get()) + batch.expired);
    report.field("expired_fields", sum(&|worker| worker.expired_fields.get()) + batch.expired_fields);
    report.field("expire_cycle_cpu_milliseconds", node.housekeeping.busy_us() / 1000);
    let stale_permille = node.housekeeping.stale_permille();
    report.field("expired_stale_perc", format_args!("{:.2}", stale_permille as f64 / 10.0));
    report.field("expired_time_cap_reached_count", node.housekeeping.long_rounds());

    report.field("evicted_scripts", node.scripts.texts.evicted());
    report.field("evicted_keys", sum(&|worker| worker.evicted.get()) + batch.evicted);
    report.field("evicted_clients", node.stats.clients_evicted());

    report.field("active_defrag_hits", node.memory.compaction.moved_blocks());
    report.field("compaction_cpu_milliseconds", node.memory.compaction.busy_ms());
    report.field("compaction_visited_entries", node.memory.compaction.visited_entries());
    for cause in WaitCause::ALL {
        report.field(&format!("wait_{}_milliseconds", cause.name()), node.wait_time(cause).as_millis());
    }

    report.field("ttls_jittered", sum(&|worker| worker.ttls_jittered.get()) + batch.ttls_jittered);
    report.field("merged_reads", sum(&|worker| worker.merged_reads.get()));
    report.field("keyspace_hits", sum(&|worker| worker.hits.get()) + batch.hits);
    report.field("keyspace_misses", sum(&|worker| worker.misses.get()) + batch.misses);

    report.field("pubsub_channels", node.hub.channels.len(SubscriptionKind::Channel));
    report.field("pubsub_patterns", node.hub.channels.len(SubscriptionKind::Pattern));
    report.field("pubsub_lost_messages", node.hub.broadcasts.lost_message_count());
    report.field("pubsubshard_channels", node.hub.channels.len(SubscriptionKind::Shard));

    report.add_zero_fields(
        "latest_fork_usec total_forks migrate_cached_sockets slave_expires_tracked_keys \
         active_defrag_misses active_defrag_key_hits active_defrag_key_misses total_active_defrag_time \
         current_active_defrag_time io_threaded_reads_processed io_threaded_writes_processed \
         io_threaded_freed_objects io_threaded_accept_processed io_threaded_poll_processed \
         io_threaded_total_prefetch_batches io_threaded_total_prefetch_entries",
    );

    report.field("tracking_total_keys", node.hub.tracking.key_count());
    report.field("tracking_total_items", node.hub.tracking.key_client_pair_count());
    report.field("tracking_total_prefixes", node.hub.tracking.prefix_count());

    report.field("unexpected_error_replies", 0);
    report.field("total_error_replies", total_error_replies(ctx));
    report.field("total_reads_processed", sum(&|worker| worker.reads.get()));
    report.field("total_writes_processed", sum(&|worker| worker.writes.get()));
    for (reason, count) in node.records.log.counts() {
        report.field(reason.info_counter_name(), count);
    }
}

fn total_error_replies(ctx: &Ctx<'_, '_>) -> u64 {
    ctx.node.stats.workers().iter().flat_map(|worker| worker.errors()).map(|(_, count)| count).sum()
}

/// Writes `# Persistence`. The fork and AOF fields are constants, included because clients and dashboards expect them.
fn persistence_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let snapshots = &ctx.node.snapshots;
    let changes = ctx.node.key_change_count();
    report.field("loading", u8::from(snapshots.is_loading()));
    report.field("async_loading", 0);
    if snapshots.is_loading() {
        let (loaded, total) = snapshots.load_progress();
        let seconds = ctx.now().ms_since(ctx.node.started_at) / 1000;
        report.field("loading_start_time", ctx.node.started_at.as_secs());
        report.field("loading_total_bytes", total);
        report.field("loading_loaded_bytes", loaded);
        report.field("loading_loaded_perc", format_args!("{:.2}", loaded as f64 * 100.0 / total.max(1) as f64));
        report.field("loading_eta_seconds", (seconds * total.saturating_sub(loaded) / loaded.max(1)).max(1));
    }

    let state = snapshots.state();
    let seconds = |time: Option<std::time::Duration>| time.map_or(-1, |time| time.as_secs() as i64);
    let (keys_saved, keys_total) = if state.is_saving() { snapshots.save_progress() } else { (0, 0) };
    report.field("rdb_changes_since_last_save", changes.abs_diff(state.saved_changes));
    report.field("rdb_bgsave_in_progress", u8::from(state.is_saving()));
    report.field("rdb_last_save_time", state.saved_at.unwrap_or(ctx.node.started_at).as_secs());
    report.field("rdb_last_bgsave_status", if state.failure.is_some() { "err" } else { "ok" });
    report.field("rdb_saves", state.begun);
    report.field("rdb_last_bgsave_time_sec", seconds(state.took));
    report.field(
        "rdb_current_bgsave_time_sec",
        seconds(state.began.filter(|_| state.is_saving()).map(|at| at.elapsed())),
    );
    report.field("rdb_last_load_keys_expired", state.expired_keys);
    report.field("rdb_last_load_keys_loaded", state.loaded_keys);
    report.field("current_save_keys_processed", keys_saved);
    report.field("current_save_keys_total", keys_total);

    report.field("aof_last_rewrite_time_sec", -1);
    report.field("aof_current_rewrite_time_sec", -1);
    report.add_zero_fields(
        "current_cow_peak current_cow_size current_cow_size_age current_fork_perc rdb_last_cow_size aof_rewrites \
         aof_rewrites_consecutive_failures aof_last_cow_size module_fork_in_progress module_fork_last_cow_size \
         slot_migration_fork_in_progress",
    );
    report.field("aof_enabled", 0);
    report.field("aof_rewrite_in_progress", 0);
    report.field("aof_rewrite_scheduled", 0);
    report.field("aof_last_bgrewrite_status", "ok");
    report.field("aof_last_write_status", "ok");
}

/// Writes the replication section: this node's role and its replicas.
fn replication_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let status = ctx.node.cluster_status();
    let replica_members = replica_members(&status);
    match reported_master_addr(ctx, &status) {
        Some(master) => {
            report.field("role", "slave");
            report.field("master_host", master.host());
            report.field("master_port", master.port());
            report.field("master_link_status", "up");
        }
        None => report.field("role", "master"),
    }

    report.field("connected_slaves", replica_members.len());
    for (index, member) in replica_members.iter().enumerate() {
        let addr = main_port_addr(ctx, member);
        let lag_s = member.lag_ms.unwrap_or(0) / 1000;
        report.line(format_args!(
            "slave{index}:ip={},port={},state=online,offset=0,lag={lag_s},type=replica",
            addr.host(),
            addr.port()
        ));
    }

    report.field("replicas_waiting_psync", 0);
    report.field("master_failover_state", "no-failover");
    report.field("master_replid", &ctx.node.run_id);
    report.field("master_replid2", "0".repeat(40));
    report.field("master_repl_offset", 0);
    report.field("second_repl_offset", -1);
    report.field("repl_backlog_active", 0);
    report.field("repl_backlog_size", 0);
    report.field("repl_backlog_first_byte_offset", 0);
    report.field("repl_backlog_histlen", 0);
    let lag_ms = status.me().and_then(|me| me.lag_ms);
    report.field("replication_lag_ms", lag_ms.unwrap_or(0));
}

fn modules_section(_: &mut InfoText, _: &mut Ctx<'_, '_>) {}

fn cluster_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let status = ctx.node.cluster_status();
    let alive = status.members.iter().filter(|member| !member.state.is_gone()).count();
    let moving = &status.rebalancing;

    report.field("cluster_enabled", u8::from(ctx.session.caller.is_redirected()));
    report.field("cluster_name", &status.cluster_name);
    report.field("cluster_members", status.known_members().count());
    report.field("cluster_members_alive", alive);
    report.field("cluster_has_majority", u8::from(status.has_majority));

    if let Some(me) = status.me() {
        report.field("cluster_slots_owned", me.slots_owned);
        report.field("cluster_slots_copied", me.slots_copied);
    }
    report.field("cluster_slots_moving", moving.slots_moving);
    report.field("cluster_slots_to_move", moving.slots_left);

    report.field("cluster_settled", u8::from(status.is_settled));
    report.field("cluster_is_warm", u8::from(status.is_warm));
    report.field("cluster_takeovers_cold", status.takeovers.cold);
    let may_lack_keys = status.may_be_cut_off_from_keys(ctx.node.cluster.problems.losses());
    report.field("cluster_may_lack_keys", u8::from(may_lack_keys));
}

fn cpu_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let [user, system] = os::user_and_system_cpu_time().map(|time| time.as_secs_f64());
    // A node has no child processes.
    for (name, seconds) in [
        ("used_cpu_sys", system),
        ("used_cpu_user", user),
        ("used_cpu_sys_children", 0.0),
        ("used_cpu_user_children", 0.0),
    ] {
        report.field(name, format_args!("{seconds:.6}"));
    }

    // There is no main thread. Report the busiest worker, which shows best how close the node is to saturation.
    let workers = ctx.node.stats.workers();
    let busy_ns =
        workers.iter().map(|worker| worker.commands.iter().map(|command| command.ns.get()).sum::<u64>()).max();
    report.field("used_active_time_main_thread", format_args!("{:.6}", busy_ns.unwrap_or(0) as f64 / 1e9));
}

fn commandstats_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let workers = ctx.node.stats.workers();
    for (slot, name) in table::counter_names() {
        let mut calls = 0;
        let mut ns = 0;
        let mut rejected = 0;
        let mut failed = 0;
        for counters in workers.iter().filter_map(|worker| worker.commands.get(slot)) {
            calls += counters.calls.get();
            ns += counters.ns.get();
            rejected += counters.rejected.get();
            failed += counters.failed.get();
        }

        if calls == 0 && rejected == 0 && failed == 0 {
            continue;
        }
        let us_per_call = if calls == 0 { 0.0 } else { ns as f64 / 1000.0 / calls as f64 };
        report.line(format_args!(
            "cmdstat_{name}:calls={calls},usec={},usec_per_call={us_per_call:.2},rejected_calls={rejected},\
             failed_calls={failed}",
            ns / 1000
        ));
    }
}

fn errorstats_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let mut sum = BTreeMap::new();
    for (code, count) in ctx.node.stats.workers().iter().flat_map(|worker| worker.errors()) {
        *sum.entry(code).or_insert(0) += count;
    }
    for (code, count) in sum {
        report.line(format_args!("errorstat_{code}:count={count}"));
    }
}

fn latencystats_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let settings = ctx.node.settings.load();
    for (slot, name) in table::counter_names() {
        let Some(times) = ctx.node.stats.latency_of_command(slot) else { continue };
        let percentiles: Vec<_> = settings
            .latency_percentiles
            .iter()
            .map(|percentile| format!("p{percentile}={:.3}", times.percentile_us(*percentile)))
            .collect();
        report.line(format_args!("latency_percentiles_usec_{name}:{}", percentiles.join(",")));
    }
}

// `# Keyspace`: the number of keys in each database.
//
/// At the main port these are the keys of the whole cluster. Those of the other members come from their last reports, so
/// that INFO waits for no other node. At the redirect port they are the keys of this node, as in Redis Cluster.
fn keyspace_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let of_others =
        if ctx.session.caller.is_redirected() { Default::default() } else { *ctx.node.cluster.keys_of_others.lock() };
    for (db, (own, of_others)) in ctx.ks.db_sizes().map(DbSize::key_counts).iter().zip(of_others).enumerate() {
        let [keys, volatile, hashes] = std::array::from_fn(|at| own[at].saturating_add(of_others[at]));
        if keys > 0 {
            // Always report `avg_ttl=0`: computing it would require reading every key.
            report.line(format_args!(
                "db{db}:keys={keys},expires={volatile},avg_ttl=0,keys_with_volatile_items={hashes}"
            ));
        }
    }
}

fn shield_section(report: &mut InfoText, ctx: &mut Ctx<'_, '_>) {
    let now = ctx.now();
    let rules = &ctx.settings.shield;
    let reports: Vec<_> = rules.iter().map(|rule| (rule, rule.report(now))).collect();
    report.field("shield_rules", rules.len());
    report.field("shield_loads", reports.iter().map(|(_, report)| report.loads).sum::<u64>());
    report.field("shield_loads_saved", reports.iter().map(|(_, report)| report.saved).sum::<u64>());
    for (index, (rule, counts)) in reports.iter().enumerate() {
        let counts: Vec<String> =
            named_counters(counts).iter().map(|(name, value)| format!("{name}={value}")).collect();
        let name = format!("shield_rule{index}");
        report.field(&name, format_args!("prefix={},{}", show_prefix(&rule.prefix), counts.join(",")));
    }
}
