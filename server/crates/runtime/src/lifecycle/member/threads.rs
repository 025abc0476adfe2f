//! The loops that run a [`Coordination`] and its heartbeat on a real node.

use std::{iter::from_fn, sync::Arc, time::Duration};

use rondache_cluster::storage::Event;
use rondache_node::{Node, state::progress::StallWatch};
use rondache_peers::{
    bus::control::Control,
    routing::guard::HEARTBEAT_INTERVAL_MS,
    thread::{QueuedControl, net::ClusterNet},
};
use rondache_system::clock;
use tokio::{sync::mpsc, time::sleep};

use super::{
    coordination::{Coordination, Output, TICK, TICKS_PER_HEARTBEAT},
    status::StatusPublisher,
};
use crate::lifecycle::limits;

/// The largest number of messages or events that are handled in a row before other work.
const INPUTS_PER_TURN: usize = 64;

impl Coordination {
    /// Waits until the node has joined a cluster. Then passes views, messages, storage events and ticks to the
    /// coordinator, until the node shuts down.
    pub(super) async fn run(
        mut self,
        mut net: ClusterNet,
        mut control: mpsc::Receiver<QueuedControl>,
        mut events: mpsc::UnboundedReceiver<(u16, Event)>,
    ) {
        let node = self.node.clone();
        let mut statuses = StatusPublisher::default();

        if !self.has_entered {
            let joined = tokio::select! {
                () = node.shutdown.cancelled() => return,
                // No other node knows this one yet, so it can simply end.
                () = wait_for_leave_request(&node) => return node.shutdown.cancel(),
                joined = net.joined.wait_for(Option::is_some) => joined.ok().and_then(|joined| *joined),
            };
            let Some(joined) = joined else { return };
            self.enter_cluster(joined, net.view());
        }

        let mut tick = node.activity.ticks(TICK);
        loop {
            self.execute_outputs(&net).await;

            // Update the node's memory count with what this thread has allocated and freed. That normally happens when
            // the thread goes idle, but a busy coordinator may not do so for seconds. Meanwhile it frees memory that
            // other threads have allocated, so the count would be too high.
            node.memory.publish_thread_usage();
            if node.shutdown.is_cancelled() {
                return;
            }

            tokio::select! {
                () = node.shutdown.cancelled() => return,
                Ok(()) = net.view.changed() => self.view_changed(net.view()),
                Ok(()) = net.addresses.changed() => self.on_address_survey(net.addresses.borrow().clone()),
                Some(first) = events.recv() => {
                    let batch = [first].into_iter().chain(from_fn(|| events.try_recv().ok()));
                    batch.take(INPUTS_PER_TURN).for_each(|event| self.on_storage_event(event));
                }
                Some(first) = control.recv() => {
                    let batch = [first].into_iter().chain(from_fn(|| control.try_recv().ok()));
                    let mut sent = clock::instant();
                    for (from, message, _charge) in batch.take(INPUTS_PER_TURN) {
                        self.on_control_message(from, message);
                        // In a slow batch, send the pending replies without waiting for the batch's end. A single
                        // message may cover a thousand slots.
                        if clock::since(sent) >= TICK {
                            self.execute_outputs(&net).await;
                            sent = clock::instant();
                        }
                    }
                }
                () = node.cluster.control.wait_for_request_or_settings_change() => self.handle_control_requests(),
                () = node.cluster.catalog.wait_for_news() => self.send_catalog(node.cluster.catalog.take_outgoing()),
                () = tick.tick() => {
                    self.tick();
                    self.publish_report_and_status(&mut statuses, &net);
                }
            }
        }
    }

    async fn execute_outputs(&mut self, net: &ClusterNet) {
        for output in self.finish_input_batch() {
            match output {
                Output::Send(to, message) => _ = net.links.send_all(to, &message),
                Output::Change(change) => net.update_own_info(change).await,
                Output::Forget(member) => net.forget(member).await,
                Output::Job(job) => drop(tokio::task::spawn_blocking(job)),
                Output::Depart => {
                    net.depart().await;
                    tracing::info!("left the cluster");
                    return self.node.shutdown.cancel();
                }
            }
        }
    }

    /// Checks the resource limits, sends the report to the other members, and publishes the status, each if it is due.
    pub(super) fn publish_report_and_status(&mut self, statuses: &mut StatusPublisher, net: &ClusterNet) {
        if self.ticks.is_multiple_of(TICKS_PER_HEARTBEAT) {
            limits::report_resource_problems(&self.node, self.view.live().count());
            self.reports.check_kept_share(&self.node);
        }
        if let Some(report) =
            self.has_entered.then(|| self.reports.build_own_if_due(&self.node, &self.replication, &self.view)).flatten()
        {
            self.send(None, Control::Report(Box::new(report)));
        }
        let cluster_id = net.credentials.facts().map(|facts| facts.id.to_string()).unwrap_or_default();
        statuses.publish(&self.node, &self.view, &self.coordinator, (&self.replication, &self.reports), cluster_id);
    }
}

async fn wait_for_leave_request(node: &Node) {
    while !node.cluster.control.is_leaving() {
        node.cluster.control.wait_for_request_or_settings_change().await;
    }
}

/// Sends the cluster thread's heartbeats to the freeze guard. While a worker is stalled or the node is withdrawn, blocks
/// the cluster thread, so that gossip stops and the other members declare this node dead.
pub(super) async fn run_freeze_guard_heartbeat(node: Arc<Node>) {
    let mut stalls = StallWatch::default();
    let period = Duration::from_millis(HEARTBEAT_INTERVAL_MS);
    let mut ticks = node.activity.ticks(period);
    loop {
        stalls.block_while_stalled(&node);
        if node.cluster.routing.is_clustered() {
            node.block_while_withdrawn();
        }
        node.record_freeze_guard_heartbeat();

        // Heartbeats may be rare on an idle node without other members, because its freeze guard is off. When a member
        // joins, the node is woken before the guard is turned on.
        if node.activity.is_idle() && !node.cluster.routing.is_clustered() {
            ticks.tick().await;
        } else {
            sleep(period).await;
        }
    }
}
