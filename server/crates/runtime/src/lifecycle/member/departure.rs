//! A node that leaves its cluster.
//!
//! 1. The node reports that it is not ready, and hands off its slots.
//! 2. It keeps running while it is still an owner or a needed replica, as long as the transfers make progress.
//! 3. It forwards requests until no new clients arrive: its load balancer has then noticed the leave.
//!
//! If no member stays, the nodes [stop together](super::stop) instead.

use std::time::{Duration, Instant};

use rondache_cluster::{
    member::{Member, Standing},
    restart::{NodeRun, RestartMessage},
};
use rondache_config::sizes::human_size;
use rondache_node::state::snapshots::ClusterExit;
use rondache_system::clock;

use super::coordination::{Coordination, Output};

/// A leaving node stops waiting for its slots to be handed off if no slot and no byte has moved for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The load balancer is assumed to have noticed the leave once no client has connected for this long.
const DRAIN_QUIET_PERIOD: Duration = Duration::from_secs(2);
/// A leaving node whose `/readyz` is polled waits for this many failed checks. By default HAProxy and Kubernetes stop
/// sending clients after that many.
const READYZ_FAILURE_THRESHOLD: u64 = 3;
/// The longest wait for the load balancer, counted from the start of the leave.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A count, and when it last changed.
#[derive(Debug)]
struct ChangeTimer<T>(T, Instant);

impl<T: PartialEq> ChangeTimer<T> {
    fn unchanged_for(&mut self, count: T) -> Duration {
        if self.0 != count {
            *self = Self(count, clock::instant());
        }
        clock::since(self.1)
    }
}

/// The progress of this node's leaving its cluster.
#[derive(Debug)]
pub(super) struct Departure {
    began: Instant,
    /// Two counts that stop changing when the handoffs are stuck: the slots that still need this node, and the bytes
    /// that members have copied to new replicas.
    progress: ChangeTimer<(usize, u64)>,
    /// Two counts that stop changing once the load balancer sends no more clients: the accepted connections, and the
    /// failed `/readyz` checks (capped at `READYZ_FAILURE_THRESHOLD`).
    visits: ChangeTimer<(u64, u64)>,
}

impl Coordination {
    /// Begins a requested leave: notifies the members, and hands off the slots unless all members stop. Does nothing
    /// while the node checks its slots after a freeze, or has to finish a restart.
    pub(super) fn begin_departure(&mut self) {
        let awaits_proof = || self.coordinator.is_thawing() || self.must_finish_restart();
        if self.departure.is_some() || !self.node.cluster.control.is_leaving() || awaits_proof() {
            return;
        }

        let held = self.coordinator.count_slots_blocking_leave();
        let began = clock::instant();
        let stops_all = self.node.cluster.control.stops_all();
        if stops_all {
            self.broadcast(RestartMessage::Stop);
        } else {
            tracing::info!(slots = held, "leaving: the other nodes take over this node's slots and replicas first");
        }

        // With at most `replicas + 1` nodes the others already hold every key, so they need no extra memory.
        let needs_room = self.view.live().count() > self.node.settings.load().cluster.replicas + 1;
        if let Some(bytes) =
            self.reports.memory_shortfall_without(self.node.cluster.identity).filter(|_| needs_room && !stops_all)
        {
            tracing::warn!(
                "the other nodes lack about {} for this node's keys, so keys will be evicted or lost",
                human_size(bytes)
            );
        }

        self.departure =
            Some(Departure { began, progress: ChangeTimer((held, 0), began), visits: ChangeTimer((0, 0), began) });
        self.outputs.push(Output::Change(Box::new(|me| me.is_leaving = true)));
        if !stops_all {
            self.with_coordinator(|coordinator, io| coordinator.begin_leaving(io));
        }
    }

    /// Advances a leave. Ends the node when its slots and clients have moved, or when the transfers are stuck. If no
    /// member stays, runs the stop of the whole cluster instead.
    pub(super) fn tick_departure(&mut self) {
        let goes_on = !self.node.shutdown.is_cancelled() && !self.must_finish_restart();
        // Return early unless the node is leaving, because `count_slots_blocking_leave` scans every slot.
        let Some(departure) = self.departure.as_mut().filter(|_| goes_on) else { return };

        let me = self.node.cluster.identity;
        let held = self.coordinator.count_slots_blocking_leave();
        let stays = |member: &Member| member.info.identity != me && !member.info.is_leaving;
        let stayed: Vec<_> =
            self.view.live().filter(|member| stays(member)).map(|member| NodeRun::of(&member.info)).collect();

        // The last live members must not stop at once while others are frozen or cut off: those may return and need
        // their changes. They end that wait together, because the rest could lose their quorum if one went first.
        let misses_members = self.view.standings().any(|(_, standing)| standing == Standing::Missing);
        let is_stuck = departure.progress.unchanged_for((held, self.reports.copied_bytes())) > STALL_TIMEOUT;
        let awaits_missing_members = misses_members && !is_stuck && !self.stop.is_another_member_ready(&self.view);

        let checks = self.node.cluster.control.readyz_refusals().min(READYZ_FAILURE_THRESHOLD);
        let visits = (self.node.stats.connections(), checks);
        let is_quiet = departure.visits.unchanged_for(visits) >= DRAIN_QUIET_PERIOD
            && [0, READYZ_FAILURE_THRESHOLD].contains(&checks);
        let is_done = if held > 0 { is_stuck } else { is_quiet || clock::since(departure.began) >= DRAIN_TIMEOUT };

        let stops_all = self.node.cluster.control.stops_all();
        // The view must show this node as leaving, too. Then it has every joiner that this node will ever admit.
        let is_last = self.view.has_begun_to_stop();
        let awaits_cluster_stop = (is_last || stops_all) && !is_stuck;

        if is_last && !awaits_missing_members || self.stop.has_stopped_serving() {
            if !self.tick_stop() {
                return;
            }
        } else if !is_done || awaits_cluster_stop {
            if stops_all {
                self.broadcast(RestartMessage::Stop);
            }
            return self.stop.cancel_stop();
        } else if held == 0 {
            self.node.snapshots.state().parting = Some(ClusterExit::Left(stayed.into_iter().flatten().collect()));
        } else {
            let table = self.coordinator.table();
            let is_lost = |slot: &u16| table.owner(*slot) == Some(me) && table.replicas(*slot).next().is_none();
            let lost = (0..table.slots()).filter(is_lost).count();

            let loss = format!(
                "the leave gave up, because nothing moved for {STALL_TIMEOUT:?}: the keys of {lost} slots are lost, and {} more \
                 slots lose a replica. The other nodes may be full or unreachable",
                held - lost
            );
            tracing::error!("{loss}");
            self.node.cluster.control.record_loss(loss);
        }

        self.report_losses(true);
        self.coordinator.stop_accepting_slots();
        self.outputs.push(Output::Depart);
    }
}
