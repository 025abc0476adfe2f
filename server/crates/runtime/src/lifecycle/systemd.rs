//! Reports the node's state to systemd, by the protocol of `sd_notify(3)`.
//!
//! A start and a stop take as long as data moves, so both extend their timeouts meanwhile.

use std::{env, sync::Arc, time::Duration};

use rondache_node::Node;
use rondache_status::ClusterStatus;
use sd_notify::NotifyState;

const NOTIFY_INTERVAL: Duration = Duration::from_millis(250);
/// How far each progress report extends systemd's start or stop timeout.
const TIMEOUT_EXTENSION_US: u32 = 60_000_000;

/// Reports the node's state to systemd until the process ends. Returns at once if the process does not run under
/// systemd.
pub async fn report(node: Arc<Node>) {
    let mut was_ready = false;
    let mut ticks = node.activity.ticks(NOTIFY_INTERVAL);
    while env::var_os("NOTIFY_SOCKET").is_some() {
        ticks.tick().await;

        let _visit = node.memory.meter_current_thread();
        let status = node.cluster.status(&node.settings.load());
        let is_ready = node.is_ready();
        let is_leaving = node.cluster.control.is_leaving();
        let text = systemctl_status_line(&node, &status);
        let is_moving = status.rebalancing.slots_moving > 0;
        let uses_disk = node.snapshots.is_loading() || node.snapshots.is_writing_file() && node.shutdown.is_cancelled();

        let states = [
            (true, NotifyState::Status(&text)),
            (is_ready && !was_ready, NotifyState::Ready),
            (is_leaving, NotifyState::Stopping),
            (
                uses_disk || is_moving && (is_leaving || !was_ready),
                NotifyState::ExtendTimeoutUsec(TIMEOUT_EXTENSION_US),
            ),
            (uses_disk || node.progress.stall_duration().is_none(), NotifyState::Watchdog),
        ];
        let states: Vec<_> = states.into_iter().filter_map(|(applies, state)| applies.then_some(state)).collect();

        match sd_notify::notify(&states) {
            Ok(()) => was_ready |= is_ready,
            Err(error) => tracing::debug!(%error, "cannot report to systemd"),
        }
    }
}

/// One line for `systemctl status`.
fn systemctl_status_line(node: &Node, status: &ClusterStatus) -> String {
    if status.cluster_id.is_empty() {
        return "looking for its cluster; the log says what it has found".to_owned();
    }
    if node.snapshots.lacks_nodes() {
        return "waiting for former members; the log says how to start alone".to_owned();
    }

    let problem = status.problems.first().map(|problem| problem.what.replace('\n', " "));
    let state = status.unhealthy_reason().or(problem).unwrap_or_else(|| "healthy".to_owned());
    format!("live members: {}; {state}", status.live_members)
}
