//! Regular work for all connections: closes clients that are idle, read too slowly or use too much memory, and removes
//! the tracking data of clients that have left.

use std::{sync::Arc, time::Duration};

use rondache_config::settings::Settings;
use rondache_connections::{
    client::{self, Client},
    mailbox::CloseReason,
};
use rondache_memory::budget::SMALL_BUFFER_BYTES_MAX;
use rondache_node::Node;
use rondache_protocol::time::UnixTime;
use rondache_system::clock;

/// How often tracking data is cleaned up, and the memory of clients is checked.
const TICK: Duration = Duration::from_millis(100);

/// The interval, in ticks, at which all clients are checked for idleness and slow reading.
const TICKS_PER_SWEEP: u32 = 5;

/// Regularly closes clients that exceed a limit, and cleans up tracking data, until the node shuts down.
pub(crate) async fn run(node: Arc<Node>) {
    let mut ticks = node.activity.ticks(TICK);
    let mut count = 0_u32;
    loop {
        tokio::select! {
            biased;
            () = node.shutdown.cancelled() => return,
            () = ticks.tick() => {}
        }

        enforce_client_memory_limit(&node, None);
        node.hub.tracking.run_housekeeping();

        count = count.wrapping_add(1);
        if count.is_multiple_of(TICKS_PER_SWEEP) || node.activity.is_idle() {
            close_idle_and_slow_clients(&node, clock::unix_time());
        }
    }
}

/// Sends the invalidations that missed changes call for, until the node shuts down.
pub(crate) async fn sweep_tracked_keys(node: Arc<Node>) {
    node.shutdown.run_until_cancelled(node.hub.tracking.run_sweeps()).await;
}

/// Closes clients that have been idle for longer than `timeout`, or over their soft output limit for too long.
fn close_idle_and_slow_clients(node: &Node, now: UnixTime) {
    let settings = node.settings.load();
    for client in node.clients.all() {
        if client.mailbox.waiting_bytes() > 0
            && client.mailbox.close_if_over_limit(client.output_limit(&settings.output_limits))
        {
            tracing::warn!(client = client.id, "closing a client that fell too far behind with its output");
        }
        if exceeds_idle_timeout(&client, &settings, now) {
            client.mailbox.close(CloseReason::Idle);
        }
    }
}

fn exceeds_idle_timeout(client: &Client, settings: &Settings, now: UnixTime) -> bool {
    let idle_ms = client.idle_ms(now);
    if settings.idle_timeout_s == 0 || idle_ms <= settings.idle_timeout_s.saturating_mul(1000) {
        return false;
    }
    // Clients that wait for messages or for a blocked command are not idle.
    let facts = client.facts();
    !client.is_subscribed() && !facts.is_blocked && !facts.is_monitor
}

/// Closes the clients with the largest buffers, until the remaining clients use less than `maxmemory-clients`.
///
/// Slow readers go first, as long as unread output fills more than half of the limit. Otherwise they could fill all of
/// it, and any request that is larger than one of their replies would cost its sender the connection.
///
/// `grown` is the client whose task calls this function. Near the container's memory limit, `grown` is also closed if
/// it has much unsent output. Closing `grown` frees memory at once, because its task is running. Any other closed
/// client frees its memory only when its task runs, possibly after hundreds of other tasks.
pub(crate) fn enforce_client_memory_limit(node: &Node, grown: Option<&Client>) {
    let bytes_max = node.settings.load().client_buffers_bytes_max();
    if bytes_max == 0 {
        return;
    }

    // The node's count also has the workers' buffers, in which the same reply was built.
    let all_bytes = || node.clients.all().iter().map(|it| client::memory_usage(it, &it.facts())).sum::<usize>();
    if let Some(client) = grown.filter(|client| client.mailbox.waiting_bytes() > SMALL_BUFFER_BYTES_MAX)
        && node.memory.in_flight_bytes() as usize / 3 > node.memory.buffer_len_max() / 2
        && all_bytes() as u64 > bytes_max
        && !client.facts().no_evict
    {
        close_for_memory(node, client, client.mailbox.waiting_bytes() as u64);
    }

    // Two threads at once would choose the same client, and count it twice.
    let _alone = node.clients.lock_for_eviction();
    let mut clients = Vec::new();
    let mut sum = 0;
    for client in node.clients.all() {
        // Skip clients that are already closing: they will free their memory soon.
        if client.mailbox.is_closing() {
            continue;
        }

        let facts = client.facts();
        let bytes = client::memory_usage(&client, &facts) as u64;
        let may_go = !facts.no_evict;
        drop(facts);

        sum += bytes;
        if may_go {
            clients.push((bytes, client.mailbox.waiting_bytes() as u64, client));
        }
    }

    if sum <= bytes_max {
        return;
    }

    let mut all_unread: u64 = clients.iter().map(|(_, unread, _)| unread).sum();
    clients.sort_unstable_by_key(|(_, unread, _)| *unread);
    while let Some((bytes, unread, client)) = clients.pop_if(|_| sum > bytes_max && all_unread > bytes_max / 2) {
        close_for_memory(node, &client, bytes);
        sum -= bytes;
        all_unread -= unread;
    }

    clients.sort_unstable_by_key(|(bytes, ..)| *bytes);
    while let Some((bytes, _, client)) = clients.pop_if(|_| sum > bytes_max) {
        close_for_memory(node, &client, bytes);
        sum -= bytes;
    }
}

fn close_for_memory(node: &Node, client: &Client, bytes: u64) {
    tracing::warn!(client = client.id, bytes, "closing a client with large buffers: see maxmemory-clients");
    client.mailbox.close(CloseReason::OutputLimit);
    node.stats.count_evicted_client();
}
