//! Reports data lost in failovers and partitions. One fault affects thousands of slots, but gets a single report.

use std::{
    mem::replace,
    time::{Duration, Instant},
};

use rondache_cluster::{
    coordinator::progress::Failovers,
    member::{Member, View},
};
use rondache_peers::{problems::ONGOING_PROBLEM_TTL, status::ReplicationCount};
use rondache_status::problems::DataLossKind;
use rondache_system::clock;

use super::coordination::Coordination;

/// Replicas that keep up are behind by less than this, also on a busy machine.
const USUAL_LAG_MS_MAX: u64 = 200;
/// Within this time, the members have usually decided whether a slot stays empty.
const USUAL_DECISION_TIME: Duration = Duration::from_secs(2);

/// The counters of failovers and lost data, as they were at the last check and at the last report.
#[derive(Debug, Default)]
pub(super) struct LossCounts {
    seen: [u64; 7],
    reported: [u64; 7],
    /// Since when slots have been empty whose keys may still come back.
    undecided_since: Option<Instant>,
}

impl Coordination {
    /// Reports new failovers and data loss once their counters have stopped growing, or at once if `is_last` is set.
    pub(super) fn report_losses(&mut self, is_last: bool) {
        self.review_empty_slots(is_last);

        let Failovers { firm, provisional, emptied, unproven, lost, undone_writes, .. } = self.coordinator.failovers();
        let outdated_keys = self.replication.stats.get(ReplicationCount::OutdatedKeys);
        let counts =
            [firm + provisional, emptied, unproven, lost, outdated_keys, self.storage.doubtful_keys, undone_writes];
        if replace(&mut self.counted.seen, counts) != counts && !is_last || self.counted.reported == counts {
            return;
        }

        let reported = replace(&mut self.counted.reported, counts);
        let [slots, begun_empty, unproven, given_up, deleted_keys, doubtful, undone] =
            std::array::from_fn(|at| counts[at].saturating_sub(reported[at]));

        if slots > 0 {
            tracing::warn!(slots, "this node has taken over slots of members that it cannot reach");
        }
        if given_up + deleted_keys > 0 {
            tracing::warn!(
                given_up,
                deleted_keys,
                "other nodes have served the same slots as this one; the conflicts are settled"
            );
        }

        // Cap the count: a slot is counted twice if its next owner dies as well.
        let begun_empty = begun_empty.min(self.coordinator.table().slots().into());
        let problems = &self.node.cluster.problems;
        problems.raise_loss(
            DataLossKind::EmptySlots,
            begun_empty,
            &format!("{begun_empty} of 16384 slots began empty, because no node with their latest keys could be reached"),
            "expect more loads, unless such a node comes back; raise 'replicas', or spread the nodes over more machines",
        );
        problems.raise_loss(
            DataLossKind::OldDatabases,
            unproven,
            &format!(
                "{unproven} whole databases went on with data that may be old, after a freeze or a lag of this node"
            ),
            "jobs of that time may be lost or run again; check your queues",
        );
        problems.raise_loss(
            DataLossKind::DoubtfulKeys,
            doubtful,
            &format!("{doubtful} keys were deleted, because a node has served apart from this one, and cannot list its changes"),
            "expect more loads; in a partition 'partition-policy majority' avoids that",
        );
        problems.raise_loss(
            DataLossKind::UndoneWrites,
            undone,
            &format!("{undone} writes were undone, which a member had executed apart from this node"),
            "jobs of that time may be lost or run again; 'write-acks 1' with 'partition-policy majority' avoids that",
        );
    }

    /// Shows empty slots as a passing problem while their keys may come back. A node cannot tell whether it is cut off
    /// or the last survivor, so after `forget-after` the keys count as lost.
    fn review_empty_slots(&mut self, is_last: bool) {
        let waited = self.counted.undecided_since.map_or(Duration::ZERO, clock::since);
        let forget_after = Duration::from_millis(self.node.settings.load().cluster.forget_after_ms);
        let is_overdue = !forget_after.is_zero() && waited >= forget_after;
        self.coordinator.decide_empty_slots(is_last || is_overdue);

        if self.coordinator.undecided_empty_slots() == 0 {
            self.counted.undecided_since = None;
            return;
        }

        self.counted.undecided_since.get_or_insert_with(clock::instant);
        if waited >= USUAL_DECISION_TIME {
            self.node.cluster.problems.raise(
                ONGOING_PROBLEM_TTL,
                "slots are served without their keys, which only unreachable members have".to_owned(),
                "expect more loads, and repair the network; the keys are lost if those members have ended",
            );
        }
    }

    /// Reports the members that have just failed while their replicas were behind. `before` is the previous view.
    pub(super) fn report_deaths_with_lag(&self, before: &View) {
        let has_failed = |member: &&Member| !member.info.is_leaving && !self.view.is_alive(&member.info.identity);
        for Member { info, .. } in before.live().filter(has_failed) {
            let lag_ms = self.reports.lag_ms_of(&info.identity);
            self.node.cluster.problems.raise_loss(
                DataLossKind::LaggingOwners,
                u64::from(lag_ms > USUAL_LAG_MS_MAX && self.node.settings.load().cluster.write_acks == 0),
                &format!(
                    "{} failed while its replicas were {lag_ms} ms behind, so its last writes may be lost",
                    info.name
                ),
                "give the links or the replicas more capacity, or use 'write-acks 1'",
            );
        }
    }
}
