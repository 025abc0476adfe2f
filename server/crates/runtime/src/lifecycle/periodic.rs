//! Small tasks that the control thread repeats.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rondache_node::{
    Node,
    state::waits::{self, WaitCause, WaitMonitor},
};
use rondache_system::quota;
use tokio::time::Instant;

/// The time between two checks of the certificate files.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reloads the certificates when their files change. Returns if the node needs no certificate.
pub(crate) async fn watch_certificates(node: Arc<Node>) {
    let mut ticks = node.activity.ticks(CERTIFICATE_CHECK_INTERVAL);
    while node.settings.load().needs_certificate() {
        ticks.tick().await;
        node.tls.reload_if_changed(|| node.settings.load());
    }
}

/// Follows changes of the CPU quota, and reports waits from which clients suffer.
pub(super) async fn watch_waits(node: Arc<Node>) {
    quota::refresh();
    let mut monitors = WaitCause::ALL.map(|cause| WaitMonitor::new(&node, cause));

    let mut ticks = node.activity.ticks(waits::CHECK_INTERVAL);
    loop {
        ticks.tick().await;
        quota::refresh();
        monitors.iter_mut().for_each(|monitor| monitor.check(&node));
    }
}

/// The interval between two samples.
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The rates of commands and bytes per second are averages over this many samples.
const RATE_SAMPLE_COUNT: usize = 16;

/// Samples commands and bytes per second until the node shuts down. As in Redis, a rate is an average of samples.
pub(super) async fn sample_rates(node: Arc<Node>) {
    let mut ticks = node.activity.ticks(RATE_SAMPLE_INTERVAL);
    let mut before = (Instant::now(), [0; 3]);
    let mut samples = [[0; 3]; RATE_SAMPLE_COUNT];
    let mut turn = 0;

    loop {
        tokio::select! {
            biased;
            () = node.shutdown.cancelled() => return,
            () = ticks.tick() => {}
        }

        let now = Instant::now();
        let totals = [
            node.stats.sum(|worker| worker.executed.get()),
            node.stats.sum(|worker| worker.bytes_in.get()),
            node.stats.sum(|worker| worker.bytes_out.get()),
        ];

        // Any traffic keeps the node from going idle, not only executed commands: published messages and long arguments
        // fill buffers, too.
        if totals != before.1 {
            node.stay_awake();
        }

        let elapsed_us = now.duration_since(before.0).as_micros().max(1) as u64;
        // After a reset of the counters the difference would be negative. The rate is unknown then, and counts as 0.
        samples[turn % RATE_SAMPLE_COUNT] =
            std::array::from_fn(|index| totals[index].saturating_sub(before.1[index]) * 1_000_000 / elapsed_us);
        before = (now, totals);
        turn += 1;

        for (index, rate) in [&node.rates.commands, &node.rates.bytes_in, &node.rates.bytes_out].iter().enumerate() {
            rate.store(samples.iter().map(|sample| sample[index]).sum::<u64>() / RATE_SAMPLE_COUNT as u64, Relaxed);
        }
    }
}
