//! Problems with their remedies, and those that a cluster's status reveals.

pub use rondache_advice::AdvisedCommand;
use rondache_common::sizes::human_size;
use rondache_protocol::time::UnixTime;
use serde::{Deserialize, Serialize};

use crate::{ClusterStatus, MemberState, MemberStatus};

/// Clock skew and replication lag above these limits are reported as problems.
const CLOCK_SKEW_MS_MAX: u64 = 1_000;
const REPLICATION_LAG_MS_MAX: u64 = 5_000;

/// Something that an operator should change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// What is wrong.
    pub what: String,
    /// What to do.
    pub remedy: String,
    /// The command that `remedy` speaks of.
    pub command: Option<AdvisedCommand>,
}

/// A kind of data loss. The variant's name says what is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLossKind {
    /// Slots that started serving with some or all of their keys missing.
    EmptySlots,
    /// Snapshots that were not loaded, or not completely.
    RefusedSnapshots,
    /// Keys that were deleted as a precaution, because it is unknown which keys another node has changed.
    DoubtfulKeys,
    /// Single-slot databases (`whole-databases`) that continued to serve possibly outdated data.
    OldDatabases,
    /// Writes that a member executed apart from the others, and that were undone when they met again.
    UndoneWrites,
    /// Members that failed while their replicas were behind by more than the usual milliseconds.
    LaggingOwners,
    /// Keys that this node dropped in order to merge into another cluster.
    MergedKeys,
}

/// The data losses since the node's start, by kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct DataLossCounts {
    counts: [u64; 7],
    /// The time of the latest loss. 0: there was none.
    pub last_at: UnixTime,
}

impl DataLossCounts {
    /// Counts a loss at `now`.
    pub fn add(&mut self, kind: DataLossKind, count: u64, now: UnixTime) {
        self.counts[kind as usize] += count;
        self.last_at = now;
    }

    pub(super) fn of(self, kind: DataLossKind) -> u64 {
        self.counts[kind as usize]
    }

    /// The name and the count of each [`DataLossKind`].
    pub fn by_kind(self) -> impl Iterator<Item = (&'static str, u64)> {
        "empty_slots refused_snapshots doubtful_keys old_databases undone_writes lagging_owners merged_keys"
            .split(' ')
            .zip(self.counts)
    }
}

/// Builds a `Problem` from its description and its remedy.
pub fn problem(what: String, remedy: &str) -> Problem {
    Problem { what, remedy: remedy.to_owned(), command: None }
}

/// Returns the problems that the cluster's status shows, such as dead members, missing replicas and clock skew.
pub fn diagnose_cluster(status: &ClusterStatus) -> Vec<Problem> {
    let mut problems = Vec::new();
    if status.is_searching_for_cluster() {
        return vec![problem(
            "this node is not in a cluster yet".to_owned(),
            "its log says what it has found at its seeds",
        )];
    }

    if let Some(trouble) = status.unhealthy_reason() {
        problems.push(match status.has_majority {
            true => Problem {
                command: Some(AdvisedCommand::AwaitHealth),
                ..problem(trouble, "if nothing moves, a member is dead or full. Stop no node, and wait for the end")
            },
            false => problem(trouble, "start the dead members again, or repair the network"),
        });
    }

    let known = || status.known_members().map(|(_, member)| member);
    if known().count() > 1 && known().filter(|member| member.weight > 0).count() <= status.replicas {
        let what = format!("too few members have a weight for replicas {}", status.replicas);
        problems.push(problem(what, "add a node, or lower replicas"));
    }

    let replicas_max = known().filter(|member| !member.state.is_gone() && member.weight > 0).count().saturating_sub(1);
    if status.write_acks > replicas_max {
        problems.push(Problem {
            what: format!("too few live members for write-acks {}, so writes are refused", status.write_acks),
            remedy: "start more nodes; only if a death may lose acknowledged writes, lower write-acks".to_owned(),
            command: status
                .has_majority
                .then(|| AdvisedCommand::call("CONFIG SET write-acks", &replicas_max.to_string(), "")),
        });
    }

    for member @ MemberStatus { state, lag_ms, .. } in known() {
        let name = status.unique_name(member);
        if *state == MemberState::Dead {
            problems.push(Problem {
                what: format!("{name} is dead, frozen or cut off"),
                remedy: "start it again or repair its network; only if it has ended for good, forget it".to_owned(),
                command: Some(AdvisedCommand::Forget { members: vec![name.clone()], is_forced: !status.has_majority }),
            });
        }
        if member.cluster_version_max < status.cluster_version {
            let what = format!("the binary of {name} is too old for cluster version {}", status.cluster_version);
            problems.push(problem(what, "restart it with the release that the other members run"));
        }
        if let Some(lag_ms) = lag_ms.filter(|lag_ms| *lag_ms > REPLICATION_LAG_MS_MAX) {
            let remedy = "give the links or the replicas more capacity, or slow the writers with write-acks 1";
            problems.push(problem(format!("replicas are {} s behind {name}", lag_ms / 1000), remedy));
        }
    }

    let clocks = status.members.iter().filter_map(|member| Some((member.clock_skew_ms?, &member.name)));
    if let (Some((slow_ms, slow)), Some((fast_ms, fast))) = (clocks.clone().min(), clocks.max())
        && fast_ms.abs_diff(slow_ms) > CLOCK_SKEW_MS_MAX
    {
        let what = format!("the clock of {fast} is {} ms ahead of that of {slow}", fast_ms.abs_diff(slow_ms));
        problems
            .push(problem(what, "keys expire early or late by that much after a failover: run NTP on all machines"));
    }

    let limits = || status.members.iter().filter_map(|member| Some((member.memory_bytes_max?, member.name.as_str())));
    let unlimited: Vec<&str> = limits().filter(|(bytes, _)| *bytes == 0).map(|(_, name)| name).collect();
    if !unlimited.is_empty() && unlimited.len() < limits().count() {
        let what = format!("some members have a maxmemory, but not {}", unlimited.join(", "));
        problems.push(problem(what, "set it on all members, so that their shares of the keys follow it"));
    }

    if let Some(bytes) = status.headroom_bytes.filter(|bytes| *bytes < 0 && !status.evicts) {
        let what = format!("the other members lack {} to replace the fullest one", human_size(bytes.unsigned_abs()));
        problems.push(problem(
            what,
            "a failover would refuse writes, or leave slots without replicas: add a node, or memory",
        ));
    }

    problems
}

/// Whether a single node can become a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Growth {
    /// The question with its answer, as a line of text.
    pub answer: String,
    /// Commands in use on this node that a cluster would refuse, or run differently.
    pub obstacles: Vec<Problem>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::three_nodes;

    #[test]
    fn statuses_show_clocks_lag_and_memory() {
        let mut status = three_nodes();
        assert_eq!(diagnose_cluster(&status), []);

        for (member, (skew_ms, limit)) in status.members.iter_mut().zip([(0, 0), (-900, 100), (900, 100)]) {
            member.clock_skew_ms = Some(skew_ms);
            member.memory_bytes_max = Some(limit);
        }
        status.members[0].lag_ms = Some(9_000);
        status.headroom_bytes = Some(-1024);

        assert_eq!(
            Vec::from_iter(diagnose_cluster(&status).into_iter().map(|problem| problem.what)),
            [
                "replicas are 9 s behind a",
                "the clock of c is 1800 ms ahead of that of b",
                "some members have a maxmemory, but not a",
                "the other members lack 1.00K to replace the fullest one",
            ]
        );
    }
}
