//! The faults of a round, and what `docs/guarantees.md` promises in spite of them.
//!
//! The promise depends only on the injected faults, never on how the nodes reacted to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use rondache_config::cluster::PartitionPolicy;
use rondache_protocol::{bus::identity::Identity, time::ComponentTime};

use super::{Options, STEP_MS};

/// The longest time that a write takes to reach a replica while no fault is injected. It allows for two reconnects.
const REPLICATION_LAG_MS_MAX: u64 = 500;
/// A replica that is frozen for this long may still count as in sync.
const UNDETECTED_FREEZE_MS_MAX: u64 = 2_500;
/// How long an owner acknowledges writes while a stream stands still: the first limit of `docs/guarantees.md`. That
/// second begins with the stream's next write, and ends with one of the owner's ticks.
const LAST_SECOND_MS: u64 = 1_500;

/// A set of slots, with one bit for each.
pub(super) type SlotBits = u32;

/// The guarantees for the keys after a round of faults, weakest first. Each variant includes the weaker ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::clusters) enum Guarantee {
    /// No key shows a value that was replaced or deleted.
    NoOutdatedValue,
    /// Keys that no client has written since the first fault are still there.
    OldKeysStay,
    /// Nothing that was acknowledged is lost.
    Linearizable,
}

#[derive(Debug, Default)]
pub(in crate::clusters) struct Faults {
    first_at: Option<ComponentTime>,
    /// How many faults were injected.
    count: usize,
    /// The number of nodes when the round began.
    pub(super) nodes: usize,
    /// The hosts that were dead, frozen, slow, or on the smaller side of a cut.
    pub(super) faulty: BTreeSet<usize>,
    /// The nodes whose process ended while their host was in `faulty`.
    pub(super) killed: BTreeSet<Identity>,
    /// When the last node in `killed` ended.
    pub(super) killed_at: ComponentTime,
    /// How many nodes have ended in any way.
    pub(super) ends: usize,
    /// When nodes were frozen.
    pub(super) freezes: BTreeSet<ComponentTime>,
    /// Whether the network has failed.
    pub(super) has_cut: bool,
    /// Whether a cut with equally many nodes on both sides is in place now.
    pub(super) is_cut_in_halves: bool,
    /// Whether replication streams were too thin for the writes.
    pub(super) has_thin_links: bool,
    /// When workers were blocked, and with them their replication streams.
    pub(super) blocked_at: Option<ComponentTime>,
    /// Whether a node has seen an owner fail that had named it as lagging. Its replicas give no values then.
    pub(super) has_lagging_survivor: bool,
    /// Whether clients could write on both sides of a cut.
    pub(super) is_split: bool,
    /// For each node, the slots whose commands it executed, and when.
    executed: BTreeMap<Identity, Vec<(SlotBits, RangeInclusive<ComponentTime>)>>,
}

impl Faults {
    pub(super) fn with_node_count(nodes: usize) -> Self {
        Self { nodes, ..Self::default() }
    }

    pub(super) fn mark_faulty(&mut self, hosts: impl IntoIterator<Item = usize>, now: ComponentTime) {
        self.first_at.get_or_insert(now);
        self.faulty.extend(hosts);
        self.count += 1;
    }

    /// Whether a request that one node has sent to another may have waited for long on its way.
    pub(in crate::clusters) fn may_delay_remote_requests(&self) -> bool {
        self.has_cut || self.faulty.len() > 1
    }

    /// Whether no node can acknowledge a write while one is frozen. The frozen node then gets its slots back, with the
    /// writes that it had executed before the freeze. They show late, but replace no acknowledged write.
    pub(in crate::clusters) fn freeze_stops_all_writes(&self, options: &Options) -> bool {
        self.nodes == 2 && options.write_acks > 0
    }

    pub(super) fn record_slots_served_by(&mut self, slots: SlotBits, node: Identity, now: ComponentTime) {
        let spans = self.executed.entry(node).or_default();
        let last = spans.pop_if(|(before, span)| *before == slots && *span.end() + STEP_MS >= now);
        spans.push((slots, last.map_or(now - STEP_MS, |(_, span)| *span.start())..=now + STEP_MS));
    }

    pub(in crate::clusters) fn expected_guarantee(&self, options: &Options) -> Guarantee {
        let replicas = options.replicas.min(self.nodes.saturating_sub(1));
        let is_exact = match options.policy {
            PartitionPolicy::Available => self.faulty.len() <= options.write_acks && !self.is_split,
            PartitionPolicy::Majority => {
                self.faulty.len() <= options.write_acks || self.killed.is_empty() && options.write_acks >= replicas
            }
        };
        match self.faulty.len() <= replicas {
            _ if options.lacks_memory => Guarantee::NoOutdatedValue,
            // The replicas behind a thin link may have been dropped.
            _ if self.has_thin_links && self.ends > 0 => Guarantee::NoOutdatedValue,
            // With a single fault, the owner has blamed a healthy replica.
            _ if self.has_lagging_survivor && self.count > 1 => Guarantee::NoOutdatedValue,
            _ if is_exact => Guarantee::Linearizable,
            true => Guarantee::OldKeysStay,
            false if options.policy == PartitionPolicy::Majority && self.killed.is_empty() => Guarantee::OldKeysStay,
            false => Guarantee::NoOutdatedValue,
        }
    }

    /// Whether a partition may have cut off a replica together with its owner. The replica may then have applied a
    /// write that was never confirmed to the client, and cannot tell that write from a confirmed one. When the
    /// partition heals, the replica reports the key as replaced, so the other side may delete the key.
    pub(in crate::clusters) fn may_isolate_replica_with_owner(&self, options: &Options) -> bool {
        options.replicas > 1 && self.has_cut && self.faulty.len() > 1
    }

    /// Whether a write at `time` had reached the replicas before the first fault.
    pub(in crate::clusters) fn was_replicated_before_faults(&self, time: ComponentTime) -> bool {
        self.first_at.is_none_or(|first_at| time + REPLICATION_LAG_MS_MAX < first_at)
    }

    /// Whether a failover may have promoted a replica that lacks the write at `written`. A frozen replica misses
    /// writes, but counts as in sync for a while. It can be promoted if a node is killed during that time.
    pub(super) fn may_promote_replica_missing_write(&self, written: ComponentTime) -> bool {
        !self.killed.is_empty() && self.killed_at <= written + UNDETECTED_FREEZE_MS_MAX
    }

    /// Whether a write may have been lost with the node that executed it. Only then may the value that it replaced or
    /// deleted reappear.
    pub(in crate::clusters) fn may_have_lost_write(&self, slot: u16, written: RangeInclusive<ComponentTime>) -> bool {
        let spans = self.killed.iter().filter_map(|node| self.executed.get(node)).flatten();
        let mut spans = spans.filter(|(slots, _)| slots >> slot & 1 == 1).map(|(_, span)| span);

        let may_be_unsent =
            self.freezes.range(*written.start()..=*written.end() + REPLICATION_LAG_MS_MAX).next().is_some();
        let is_in_last_second = self.blocked_at.is_some_and(|since| *written.start() <= since + LAST_SECOND_MS);
        // A freeze alone does not excuse a stale value: the frozen node knows that it may have missed writes.
        let is_unknown = may_be_unsent
            || self.has_cut
            || self.has_thin_links
            || is_in_last_second
            || self.killed.len() > 1
            || self.may_promote_replica_missing_write(*written.end());

        let overlaps =
            |span: &RangeInclusive<ComponentTime>| span.start() <= written.end() && written.start() <= span.end();
        is_unknown && !self.was_replicated_before_faults(*written.end()) && spans.any(overlaps)
    }
}
