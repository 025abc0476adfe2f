//! The stop of a whole cluster: all members leave, and none can take the slots.
//!
//! ```text
//! handoffs have ended ── Ready ──► all are ready: the coordinator ends, and the slots are parked
//! replicas have all effects ── Parked, with the positions ──► all are parked: the node ends, and saves its slots
//! ```
//! A node saves only if every live member has parked. Otherwise one of them could go on, and outdate the snapshot.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use rondache_cluster::{
    member::{Standing, View},
    proof::{FreshnessEvidence, Verdict, judge_freshness},
    restart::{NodeRun, RestartMessage},
    storage::{Data, Order, Storage},
};
use rondache_node::state::snapshots::{ClusterExit, Stopped};
use rondache_protocol::{
    bus::{identity::Identity, replicate::SlotPosition},
    slot::SLOTS,
};
use rondache_system::clock;

use super::coordination::Coordination;

/// During a stop of the whole cluster, how long a node waits for each step before it goes on anyway.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the current step's message is repeated.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// How long the node keeps running after it has announced that its slots are parked, so that the message gets out.
const LINGER_AFTER_PARKING: Duration = Duration::from_millis(100);

/// This node's progress in a coordinated stop of the whole cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterStop {
    /// The step of the cluster stop that this node is in, and when the step began.
    step: Option<(Step, Instant)>,
    sent: Option<Instant>,
    /// Whether the node lacked a quorum, with members unreachable, when it stopped serving. Recorded at that moment,
    /// because the quorum changes as members exit.
    is_cut_off: bool,
    /// Set if the node had no quorum when it stopped serving: the members whose processes had already ended. They may
    /// have accepted writes that this node lacks.
    ended: Option<Vec<NodeRun>>,
    /// The members that are ready to stop, and whether each has already stopped serving (parked its slots).
    ready_members: BTreeMap<Identity, (Option<NodeRun>, bool)>,
    /// The final replication positions of the other members' slots.
    positions: BTreeMap<u16, SlotPosition>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Settling,
    Ready,
    Draining,
    Parked,
}

impl ClusterStop {
    /// Whether the node has stopped serving. Its coordinator gets no further input then.
    pub(super) fn has_stopped_serving(&self) -> bool {
        self.step.is_some_and(|(step, _)| step >= Step::Draining)
    }

    /// Whether another live member has announced that it is ready to stop.
    pub(super) fn is_another_member_ready(&self, view: &View) -> bool {
        view.live().any(|member| self.ready_members.contains_key(&member.info.identity))
    }

    /// Cancels the stop, because a member that can take slots has appeared.
    pub(super) fn cancel_stop(&mut self) {
        self.step = None;
    }
}

impl Coordination {
    /// Records another member's progress in the cluster stop. `positions` are the final replication positions of its
    /// slots. `None`: the member is ready to stop, but has not reached `Step::Parked` yet.
    pub(super) fn on_member_stopping(&mut self, from: Identity, positions: Option<Vec<(u16, SlotPosition)>>) {
        let run = self.view.get(&from).and_then(|member| NodeRun::of(&member.info));
        self.stop.ready_members.entry(from).or_insert((run, false)).1 |= positions.is_some();
        for (slot, at) in positions.into_iter().flatten().filter(|(slot, _)| *slot < SLOTS) {
            let known = self.stop.positions.entry(slot).or_insert(at);
            *known = if at.epoch > known.epoch { at } else { *known };
        }
    }

    /// Advances the stop of the whole cluster if the current step is done or has timed out. Returns whether the node
    /// may end.
    pub(super) fn tick_stop(&mut self) -> bool {
        let me = self.node.cluster.identity;
        let now = clock::instant();
        let (step, began) = *self.stop.step.get_or_insert((Step::Settling, now));

        let others = || self.view.live().map(|member| member.info.identity).filter(|node| *node != me);
        let have_parked =
            others().all(|node| self.stop.ready_members.get(&node).is_some_and(|(_, is_parked)| *is_parked));
        let (is_done, next) = match step {
            Step::Settling => (!self.coordinator.is_handing_off(), Some(Step::Ready)),
            Step::Ready => (others().all(|node| self.stop.ready_members.contains_key(&node)), Some(Step::Draining)),
            Step::Draining => (self.replication.lag(clock::unix_time()).bytes == 0, Some(Step::Parked)),
            Step::Parked => (have_parked && clock::since(began) >= LINGER_AFTER_PARKING, None),
        };

        if self.stop.sent.is_none_or(|at| clock::since(at) >= RESEND_INTERVAL) && self.broadcast_stop_step(step) {
            self.stop.sent = Some(now);
        }

        // In the last step wait three timeouts: another node may spend one on each earlier step.
        if !is_done && clock::since(began) < STEP_TIMEOUT * if step == Step::Parked { 3 } else { 1 } {
            return false;
        }

        let Some(next) = next else {
            self.record_stop_outcome(have_parked);
            return true;
        };

        self.stop.step = Some((next, now));
        self.stop.sent = None;
        if next == Step::Draining {
            tracing::info!("all members are stopping, so this node serves no more");
            self.node.cluster.routing.set_alone(false);
            self.stop.is_cut_off = self.view.is_cut_off();
            let ended = self.view.standings().filter(|(_, standing)| *standing == Standing::Ended);
            self.stop.ended =
                (!self.view.has_quorum()).then(|| ended.filter_map(|(member, _)| NodeRun::of(&member.info)).collect());
            (0..self.coordinator.table().slots()).for_each(|slot| self.storage.execute_order(slot, Order::Park));
        }
        false
    }

    /// Broadcasts the message for `step`. Returns `false` if it cannot be built yet, because a shard is locked.
    fn broadcast_stop_step(&mut self, step: Step) -> bool {
        match step {
            Step::Settling => {}
            Step::Ready | Step::Draining => self.broadcast(RestartMessage::Ready),
            Step::Parked => {
                let held: Option<Vec<_>> = (0..self.coordinator.table().slots())
                    .map(|slot| Some((slot, self.storage.local_data_state(slot)?)))
                    .collect();
                let Some(held) = held else { return false };

                let is_own = |slot, data| data == Data::Own && !self.coordinator.is_disputed(slot);
                let own = held.into_iter().filter(|(slot, held)| is_own(*slot, held.data));
                self.broadcast(RestartMessage::Parked(own.map(|(slot, held)| (slot, held.at)).collect()));
            }
        }
        true
    }

    /// Records which members have stopped together, so that the node saves a snapshot when it exits. If that snapshot
    /// could be outdated, records nothing and logs a warning.
    fn record_stop_outcome(&mut self, have_all_parked: bool) {
        let is_cut_off = self.stop.is_cut_off;
        let awaits_proof = self.coordinator.awaits_proof();
        if let Verdict::Flush(doubt) =
            judge_freshness(FreshnessEvidence::Stopping { have_all_parked, is_cut_off, awaits_proof })
        {
            return tracing::warn!("this node saves no snapshot, because {doubt}");
        }

        self.node.cluster.routing.mark_cluster_stopped();
        let me = self.view.get(&self.node.cluster.identity).and_then(|me| NodeRun::of(&me.info));
        let ClusterStop { ready_members, ended, positions, .. } = &self.stop;
        let runs = |parked: bool| {
            ready_members.values().filter_map(move |(run, is_parked)| run.filter(|_| *is_parked == parked))
        };

        let stopped = Stopped {
            members: runs(true).chain(me).collect(),
            absent: runs(false).chain(ended.iter().flatten().copied()).collect(),
            is_minority: ended.is_some(),
            positions: positions.clone(),
        };
        self.node.snapshots.state().parting = Some(ClusterExit::Stopped(stopped));
    }
}
