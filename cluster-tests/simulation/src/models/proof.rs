//! Checks [`judge_freshness`] and [`RestoreSources`] for every sequence of starts, leaves, stops and crashes up to a
//! bound.
//!
//! Three nodes hold one key. Clients replace it whenever the cluster serves, so only the latest run of the cluster
//! knows its true value. There are no partitions, and the nodes act in lockstep. The simulation covers the moments in
//! between.

use std::collections::BTreeMap;

use rondache_protocol::{
    bus::identity::{ClusterId, Identity, NodeId},
    time::UnixTime,
};

use rondache_cluster::proof::{FreshnessEvidence, SnapshotFile, Verdict, judge_freshness};
use rondache_cluster::restart::{NodeRun, Offer, RestoreSources, SlotBits, SnapshotHeader};

const NODES: usize = 3;
const CLUSTER: ClusterId = ClusterId(1);

#[derive(Clone, Copy, Debug)]
enum Action {
    Start(usize),
    Crash(usize),
    Leave(usize),
    StopAll,
    CrashAll,
    /// The running nodes begin to serve, after `restore-wait` if a member is missing.
    Open,
}

#[derive(Clone, Default)]
struct Node {
    run: Option<NodeRun>,
    /// The node's `.run` file and snapshot. The model never deletes a snapshot, because a crash can prevent the
    /// deletion.
    disk: Offer,
    /// The value in the node's snapshot.
    saved: Option<u64>,
}

#[derive(Clone, Default)]
struct World {
    nodes: [Node; NODES],
    past: Vec<Action>,
    is_serving: bool,
    /// The cached value. `truth` is the value that clients wrote last.
    value: Option<u64>,
    truth: u64,
    loaded: Option<SnapshotFile>,
    /// Whether losing the key is allowed, because a node has crashed or the cluster restarted with a node missing.
    may_lose: bool,
    /// Injects a bug that the check must find: nodes do not record on disk that they have served clients.
    forgets_runs: bool,
}

fn may_serve_snapshot(file: &SnapshotFile, offers: &[&Offer]) -> bool {
    let facts =
        FreshnessEvidence::Saved { file, cluster: Some(CLUSTER), offers, is_vacant: true, awaits_members: false };
    matches!(judge_freshness(facts), Verdict::Serve(_))
}

impl World {
    fn current_runs(&self) -> Vec<NodeRun> {
        self.nodes.iter().filter_map(|node| node.run).collect()
    }

    fn serves_stale_value(&self) -> bool {
        self.is_serving && self.value.is_some_and(|value| value != self.truth)
    }

    /// The possible next actions. While an outdated snapshot is served (a documented limit), the only action is to
    /// start the missing nodes.
    fn actions(&self) -> Vec<Action> {
        let (up, down): (Vec<usize>, Vec<usize>) = (0..NODES).partition(|at| self.nodes[*at].run.is_some());
        let mut actions = Vec::from_iter(down.into_iter().map(Action::Start));
        if !self.is_serving {
            actions.extend(up.first().map(|_| Action::Open));
        } else if !self.serves_stale_value() {
            actions.extend([Action::StopAll, Action::CrashAll]);
            actions.extend(up.iter().filter(|_| up.len() > 1).flat_map(|at| [Action::Crash(*at), Action::Leave(*at)]));
        }
        actions
    }

    fn act(&mut self, action: Action) {
        self.past.push(action);
        let now = self.past.len() as u64;
        let runs = self.current_runs();

        match action {
            Action::Start(at) => {
                self.nodes[at].run = Some(NodeRun { dir_id: at as u64, generation: now });
                if self.loaded.take_if(|file| !may_serve_snapshot(file, &[&self.nodes[at].disk])).is_some() {
                    self.value = None;
                }
            }
            Action::Crash(at) => {
                self.nodes[at].run = None;
                self.may_lose = true;
            }
            Action::Leave(at) => {
                self.nodes[at].run = None;
                self.nodes[at].disk.stayed = self.current_runs();
            }
            Action::StopAll => {
                let held = SlotBits::from_predicate(|slot| slot == 0);
                let members = runs.clone();
                let header = SnapshotHeader {
                    cluster: CLUSTER,
                    saved_at: UnixTime::from_ms(now),
                    is_of_stop: true,
                    members,
                    absent: Vec::new(),
                    owned: held.clone(),
                    held,
                };

                for node in self.nodes.iter_mut().filter(|node| node.run.is_some()) {
                    node.run = None;
                    node.saved = self.value;
                    node.disk.snapshot = Some(header.clone());
                    node.disk.stayed = runs.clone();
                }
            }
            Action::CrashAll => {
                self.nodes.iter_mut().for_each(|node| node.run = None);
                self.may_lose = true;
            }
            Action::Open => self.restore_and_begin_serving(),
        }

        self.is_serving &= !self.current_runs().is_empty();
        for node in self.nodes.iter_mut().filter(|node| self.is_serving && node.run.is_some() && !self.forgets_runs) {
            node.disk.served = node.run;
            node.disk.stayed = Vec::new();
        }
    }

    fn restore_and_begin_serving(&mut self) {
        let identity = |run: NodeRun| Identity { generation: run.generation, id: NodeId(run.dir_id.into()) };
        let offers: BTreeMap<_, _> =
            self.nodes.iter().filter_map(|node| Some((identity(node.run?), node.disk.clone()))).collect();
        let sources = RestoreSources::of(&offers);
        self.may_lose |= sources.expected_members().iter().any(|run| self.nodes[run.dir_id as usize].run.is_none());
        let claimant = &self.nodes[sources.claimant(0).expect("a node runs").0.id.0 as usize];
        let file = SnapshotFile { header: claimant.disk.snapshot.clone(), ..SnapshotFile::default() };
        self.loaded = may_serve_snapshot(&file, &Vec::from_iter(offers.values())).then_some(file);
        self.value = self.loaded.as_ref().and(claimant.saved);
        self.is_serving = true;
    }

    /// Returns a sequence of actions that ends in an outdated value or a needless loss.
    fn find_violation(mut self, steps: usize) -> Option<(&'static str, Vec<Action>)> {
        if self.serves_stale_value() && self.current_runs().len() == NODES {
            return Some(("a lie", self.past));
        }

        if self.is_serving && !self.serves_stale_value() {
            if self.value.is_none() && !self.may_lose {
                return Some(("a needless loss", self.past));
            }
            self.truth += 1;
            self.value = Some(self.truth);
            self.loaded = None;
        }

        self.actions().into_iter().filter(|_| steps > 0).find_map(|action| {
            let mut next = self.clone();
            next.act(action);
            next.find_violation(steps - 1)
        })
    }
}

fn find_violation(forgets_runs: bool) -> Option<(&'static str, Vec<Action>)> {
    let mut world = World { is_serving: true, value: Some(0), forgets_runs, ..World::default() };
    (0..NODES).for_each(|at| world.act(Action::Start(at)));
    world.find_violation(9)
}

#[test]
fn restarts_neither_lie_nor_lose_without_need() {
    let found = find_violation(false);
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn run_that_is_not_recorded_is_found() {
    assert!(matches!(find_violation(true), Some(("a lie", _))));
}
