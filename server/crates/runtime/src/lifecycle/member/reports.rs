//! Keys, memory, lag and clocks that members report to each other, so that every member can show the status of all.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use rondache_cluster::member::View;
use rondache_node::Node;
use rondache_peers::{problems::ONGOING_PROBLEM_TTL, status::ReplicationCount};
use rondache_protocol::bus::identity::Identity;
use rondache_status::{KeysByDatabase, MemberReport, MemberStatus};
use rondache_system::clock;

use crate::replication::Replication;

/// How often members report in clusters of up to [`FULL_REPORT_RATE_MEMBERS_MAX`]. Each report goes to all members, so
/// in larger clusters the interval grows with the square root of the size: to 2 s with 32 members, and 11 s with 1,000.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const FULL_REPORT_RATE_MEMBERS_MAX: usize = 8;

fn own_report(node: &Node, replication: &Replication) -> MemberReport {
    let now = clock::unix_time();
    MemberReport {
        keys: node.count_keys().by_database,
        reads: node.hits_and_misses(),
        memory_bytes: node.memory.used_bytes(),
        memory_bytes_max: node.settings.load().maxmemory_bytes,
        saved_bytes: node.store.savings().saved_bytes(),
        kept_bytes: node.memory.kept_bytes(),
        lag_ms: replication.lag(now).ms,
        copied_bytes: replication.stats.get(ReplicationCount::CopiedBytes),
        has_dropped_changes: node.store.changes().has_dropped_changes(),
        now,
        pulse: node.survey.pulse(),
    }
}

/// The latest reports. Bound: one per live member.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// Each report, and by how many ms the member's clock was ahead of this node's when it arrived.
    latest: HashMap<Identity, (MemberReport, i64)>,
    built_at: Option<Instant>,
}

impl Reports {
    /// Builds and stores this node's own report, if one is due. Also drops the reports of dead members then.
    pub(super) fn build_own_if_due(
        &mut self,
        node: &Node,
        replication: &Replication,
        view: &View,
    ) -> Option<MemberReport> {
        let interval =
            REPORT_INTERVAL.mul_f64((view.live().count() as f64 / FULL_REPORT_RATE_MEMBERS_MAX as f64).sqrt().max(1.0));
        if self.built_at.is_some_and(|built_at| built_at.elapsed() < interval) {
            return None;
        }

        self.built_at = Some(Instant::now());
        for (_, (report, _)) in self.latest.extract_if(|identity, _| !view.is_alive(identity)) {
            if report.has_dropped_changes {
                node.store.changes().note_dropped_remotely();
            }
        }

        let report = own_report(node, replication);
        self.latest.insert(node.cluster.identity, (report, 0));
        self.publish_keys_of_others(node, view);
        Some(report)
    }

    /// Stores another member's report, unless that member counts as dead.
    pub(super) fn store_peer_report(&mut self, node: &Node, from: Identity, report: MemberReport, view: &View) {
        if view.is_alive(&from) {
            let skew_ms = report.now.as_ms().cast_signed().saturating_sub(clock::unix_time().as_ms().cast_signed());
            self.latest.insert(from, (report, skew_ms));
            self.publish_keys_of_others(node, view);
        }
    }

    fn publish_keys_of_others(&self, node: &Node, view: &View) {
        let mut sum = KeysByDatabase::default();
        for (_, (report, _)) in self.latest.iter().filter(|(of, _)| **of != node.cluster.identity && view.is_alive(of))
        {
            let pairs = sum.as_flattened_mut().iter_mut().zip(report.keys.as_flattened());
            pairs.for_each(|(sum, count)| *sum = sum.saturating_add(*count));
        }
        *node.cluster.keys_of_others.lock() = sum;
    }

    /// How far the replicas of a member's slots were behind, by its last report.
    pub(super) fn lag_ms_of(&self, member: &Identity) -> u64 {
        self.latest.get(member).map_or(0, |(report, _)| report.lag_ms)
    }

    /// The bytes that the live members have sent to fill replicas.
    pub(super) fn copied_bytes(&self) -> u64 {
        self.latest.values().fold(0, |sum, (report, _)| sum.wrapping_add(report.copied_bytes))
    }

    /// Adds the reported values to a member's status.
    pub(super) fn fill_member_status(&self, identity: &Identity, member: &mut MemberStatus) {
        if let Some((report, skew_ms)) = self.latest.get(identity) {
            member.keys = Some(report.keys.iter().map(|[all, ..]| all).sum());
            member.reads = Some(report.reads);
            member.memory_bytes = Some(report.memory_bytes);
            member.memory_bytes_max = Some(report.memory_bytes_max);
            member.saved_bytes = Some(report.saved_bytes);
            member.pulse = Some(report.pulse);
            member.lag_ms = Some(report.lag_ms);
            member.clock_skew_ms = Some(*skew_ms);
        }
    }

    /// How much memory the other members lack to take over all data of `me`. `None`: they have enough, or have no
    /// limit.
    pub(super) fn memory_shortfall_without(&self, me: Identity) -> Option<u64> {
        let others = self.latest.iter().filter(|(identity, _)| **identity != me).map(|(_, (report, _))| report);
        let free = |report: &MemberReport| {
            Some(report.memory_bytes_max).filter(|max| *max > 0).map(|max| max.saturating_sub(report.memory_bytes))
        };
        self.latest.get(&me)?.0.memory_bytes.checked_sub(others.map(free).sum::<Option<u64>>()?)
    }

    /// Reports a problem if the kept keys would exceed their share while the largest member is away.
    pub(super) fn check_kept_share(&self, node: &Node) {
        let reports = || self.latest.values().map(|(report, _)| report);
        let limits = || reports().map(|report| u128::from(report.memory_bytes_max));
        if self.latest.len() < 2 || !node.memory.evicts() || limits().any(|bytes| bytes == 0) {
            return;
        }

        let holders = |members: usize| members.min(node.settings.load().cluster.replicas + 1) as u128;
        let kept: u128 = reports().map(|report| u128::from(report.kept_bytes)).sum();
        let needed = kept * holders(self.latest.len() - 1) / holders(self.latest.len());
        if needed * 2 > limits().sum::<u128>() - limits().max().unwrap_or(0) {
            node.cluster.problems.raise(
                ONGOING_PROBLEM_TTL,
                "with the largest node away, kept keys would fill more than half of the others' maxmemory".to_owned(),
                "new kept keys could get OOM in a rolling restart or after a failover: add a node, or raise maxmemory",
            );
        }
    }

    /// Free bytes that the other members would have left if the fullest member died. Negative if they lack memory.
    /// `None` if the node is alone, a member has no limit, or a report is missing.
    pub(super) fn headroom_bytes(&self, view: &View) -> Option<i64> {
        let mut free: i64 = 0;
        let mut fullest: Option<(u64, u64)> = None;
        for member in view.live() {
            let (report, _) = self.latest.get(&member.info.identity)?;
            if report.memory_bytes_max == 0 {
                return None;
            }

            let left = report.memory_bytes_max.saturating_sub(report.memory_bytes);
            free = free.saturating_add_unsigned(left);
            fullest = fullest.max(Some((report.memory_bytes, left)));
        }

        fullest
            .filter(|_| view.live().count() > 1)
            .map(|(used, left)| free.saturating_sub_unsigned(left.saturating_add(used)))
    }
}
