//! Fits the node to the limits of its machine or container: open files, memory, and disks.

use std::time::Duration;

use rondache_config::{settings::Settings, sizes::human_size};
use rondache_memory::budget::{BUDGET_BYTES_MIN, PROCESS_OVERHEAD_BYTES};
use rondache_node::{Node, report::log_queue};
use rondache_peers::problems;
use rondache_system::{disk, limits, os};

/// A disk write that takes longer than this is reported as a problem.
const DISK_WAIT_MAX: Duration = Duration::from_secs(5);

/// Sets `maxmemory` and `maxmemory-clients` to shares of the container's memory limit, unless they are configured.
/// Only for a node that has the process to itself. Redis has no such defaults.
pub fn default_memory_limits_from_container(settings: &mut Settings) {
    let Some(limit) = os::container_memory_limit_bytes().filter(|_| settings.as_redis.is_none()) else { return };

    let is_set = |name| settings.cluster.configured.contains(&name);
    let has_maxmemory = is_set("maxmemory");
    let has_clients = is_set("maxmemory-clients");

    if !has_maxmemory {
        settings.maxmemory_bytes =
            (limit.saturating_sub(PROCESS_OVERHEAD_BYTES + BUDGET_BYTES_MIN) / 4 * 3).max(limit / 4);
    }
    if !has_clients {
        settings.maxmemory_clients = (limit / 10).cast_signed();
    }

    tracing::info!(
        "the container's memory limit is {}: maxmemory is {}, and maxmemory-clients is {}",
        human_size(limit),
        human_size(settings.maxmemory_bytes),
        human_size(settings.client_buffers_bytes_max())
    );
}

/// Raises the limit of open files as far as the system allows, and lowers `maxclients` to what fits.
pub(super) fn fit_maxclients_to_file_limit(settings: &mut Settings) {
    limits::raise_open_files_limit();
    let files = limits::open_files_max();
    let allowed = limits::open_files_max_for_clients();
    if settings.clients_max > allowed {
        tracing::warn!(
            open_files = files,
            "the system allows too few open files: maxclients is lowered from {} to {allowed}; raise the hard limit \
             ('ulimit -n', LimitNOFILE) to allow all",
            settings.clients_max
        );
        settings.clients_max = allowed;
    }
}

/// Reports problems if the node may run into its resource limits. `members` is the size of the cluster.
pub(super) fn report_resource_problems(node: &Node, members: usize) {
    let settings = node.settings.load();
    let raise = |what, remedy| node.cluster.problems.raise(problems::ONGOING_PROBLEM_TTL, what, remedy);

    // Per peer and direction: a control link and one for counts of subscribers, plus a forward link and a replication
    // stream for each worker.
    let links = members.saturating_sub(1) * (4 * settings.threads + 4);
    let files = limits::open_files_max();
    if links > files.saturating_sub(limits::open_files_max_for_clients().min(settings.clients_max)) {
        raise(
            format!("of {files} open files, clients may leave too few for the links to other nodes"),
            "raise the hard limit ('ulimit -n', LimitNOFILE), or lower maxclients",
        );
    }

    settings.implausible_size_warnings().for_each(|what| raise(what, "give it a unit, such as 512mb"));
    if node.memory.are_kept_keys_full(&settings) {
        raise(
            "kept keys fill half of maxmemory, so writes that would add to them may get OOM".to_owned(),
            "let the queues drain, name fewer keys in 'keep', or raise maxmemory",
        );
    }

    if disk::oldest_active_write_age() > DISK_WAIT_MAX {
        raise(
            "a write to the disk of 'dir' hangs".to_owned(),
            "check that disk: snapshots and a planned stop wait for it, and a restart of all nodes may use outdated keys",
        );
    }
    if log_queue::current_write_duration() > DISK_WAIT_MAX {
        raise("a write to the log hangs".to_owned(), "check its disk, or the program that reads it: lines are dropped");
    }

    if node.memory.is_capped_by_container() {
        node.cluster.problems.raise(
            problems::ONE_TIME_PROBLEM_TTL,
            "this node holds less than maxmemory allows, because its process is near its container's limit".to_owned(),
            "that passes if values have changed their size; otherwise raise the limit, or lower maxmemory-clients",
        );
    }

    let fits = |limit: u64| {
        (1..=limit.saturating_sub(PROCESS_OVERHEAD_BYTES).max(limit / 4)).contains(&settings.maxmemory_bytes)
    };
    if let Some(limit) =
        os::container_memory_limit_bytes().filter(|limit| settings.cluster.has_own_process && !fits(*limit))
    {
        raise(
            format!("maxmemory does not keep this node below its container's memory limit of {}", human_size(limit)),
            "the kernel may kill it when it is full: lower maxmemory, or leave it unset",
        );
    }
}
