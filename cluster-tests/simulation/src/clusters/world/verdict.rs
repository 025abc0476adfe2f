//! The invariants of a simulated cluster, and the conditions for a settled one.

use std::collections::{BTreeMap, BTreeSet};

use rondache_cluster::{coordinator::placement::Placement, table::Row};
use rondache_peers::status::ReplicationCount;
use rondache_protocol::{bus::identity::Identity, resp::value::Value};
use rondache_store::replicate::testing::slot_key_digests;

use super::{BEGAN_UNIX_MS, CoveragePoint, Faults, World};
use crate::clusters::{
    clients::{CheckedKey, QUEUE_SLOTS, SeenError, TtlWrite, hash_tag_of, list_key_of, number_in_read_reply},
    node::SimNode,
};

/// The longest time that a slot may stay unserved, if only one fault happens at a time: 2 s until the owner's death is
/// confirmed, and then the failover.
const SLOT_UNSERVED_MAX_MS: u64 = 3_500;
/// The longest time for which two nodes that have a quorum, and see each other, may execute one slot.
const TWO_WRITERS_MAX_MS: u64 = 3_500;
/// How long a node may keep a slot's data if the slot table does not list the node for that slot.
const LEFTOVER_DATA_MAX_MS: u64 = 2_000;
/// How often the slot tables are checked.
const SLOT_TABLE_CHECK_INTERVAL_MS: u64 = 50;

/// The state of the checks.
#[derive(Debug, Default)]
pub(super) struct InvariantState {
    /// The owner of each slot and epoch.
    firm: BTreeMap<(u16, u64), Identity>,
    /// The failovers that were recorded: slot, epoch and new owner.
    taken: BTreeSet<(u16, u64, Identity)>,
    /// The slots that no node serves at the moment, and since when.
    unserved_since_ms: BTreeMap<u16, u64>,
    /// When each slot was last undisputed. A slot is disputed while two nodes serve it that both have a quorum and see
    /// each other.
    last_undisputed_ms: BTreeMap<u16, u64>,
    /// For each slot and value with a TTL: the latest possible deadline on any host's clock.
    deadlines: BTreeMap<(u16, i64), u64>,
}

impl World {
    pub(super) fn check_step_invariants(&mut self) {
        self.note_failovers();
        // Tolerate UNKNOWN from a node that was frozen: if it lost the slot, it cannot know its writes' outcome.
        let was_frozen = |error: &SeenError| {
            error.reply.contains("UNKNOWN") && error.called_ms < self.hosts[error.host].frozen_until_ms
        };
        if let Some(error) = self.history.errors.iter().find(|error| self.is_strict && !was_frozen(error)) {
            let views: Vec<_> =
                self.nodes().map(|(host, node)| (host, node.other_live_members(), node.view.has_quorum())).collect();
            let SeenError { host, called_ms, reply } = error;
            self.fail(&format!("a client of host {host}, from {called_ms} ms on, was answered: {reply}; {views:?}"));
        }
        self.history.errors.clear();
        if self.now_ms.is_multiple_of(SLOT_TABLE_CHECK_INTERVAL_MS) {
            self.check_one_owner_per_epoch();
            self.record_coverage();
        }
        for slot in 0..self.options.slots {
            self.check_slot_served_by_one_node(slot);
        }
    }

    fn record_coverage(&mut self) {
        let of_node = |(_, node): (usize, &SimNode)| {
            let failovers = node.coordinator().failovers();
            [
                (CoveragePoint::Failover, failovers.firm + failovers.provisional),
                (CoveragePoint::EmptyBeginning, failovers.cold),
                (CoveragePoint::Outdated, node.replication.stats.get(ReplicationCount::OutdatedKeys)),
                (CoveragePoint::Restored, node.node.snapshots.state().loaded_keys),
                (CoveragePoint::Eviction, node.node.stats.sum(|stats| stats.evicted.get())),
                (CoveragePoint::MergedRead, node.node.stats.sum(|stats| stats.merged_reads.get())),
            ]
        };
        let counts: Vec<(CoveragePoint, u64)> = self.nodes().flat_map(of_node).collect();
        self.reached.extend(counts.into_iter().filter(|(_, count)| *count > 0).map(|(situation, _)| situation));
    }

    /// Ends a round: stops the clients, checks all their replies against the promise for the round's faults, and starts
    /// them again. The faults must be over.
    pub(in crate::clusters) fn end_round(&mut self) {
        self.set_clients_running(false);
        self.run(500);
        self.check_catalog();
        self.check_canary_keys();
        let (mut history, promise) = (std::mem::take(&mut self.history), self.faults.expected_guarantee(&self.options));
        let elements =
            |slot: u16| match self.owner_of_tag(slot).run_in_new_session(&format!("LRANGE {} 0 -1", list_key_of(slot)))
            {
                Value::Array(elements) => elements.iter().filter_map(number_in_read_reply).collect::<Vec<i64>>(),
                other => panic!("LRANGE was answered {other:?}"),
            };
        let left: Vec<i64> = QUEUE_SLOTS.into_iter().flat_map(elements).collect();
        let read = |subject: CheckedKey| {
            number_in_read_reply(&self.owner_of_tag(subject.slot).run_in_new_session(&subject.read_command()))
        };
        if let Err(why) = history.end_round((&self.faults, &self.options), read, &left, self.now()) {
            self.fail(&why);
        }
        self.add_to_trace(&("checked", promise));
        self.reached.insert(CoveragePoint::Checked(promise));
        (self.history, self.faults) = (history, Faults::with_node_count(self.nodes().count()));
        self.write_canary_keys();
        self.set_clients_running(true);
    }

    /// The node that serves the keys whose hash tag maps to the slot `tagged`.
    fn owner_of_tag(&self, tagged: u16) -> &SimNode {
        self.owner(self.options.actual_slot_of_tag(tagged))
    }

    pub(super) fn owner(&self, slot: u16) -> &SimNode {
        let executes = |(host, node): &(usize, &SimNode)| {
            self.switch_to_host(*host);
            node.serves_slot(slot)
        };
        self.nodes()
            .find(executes)
            .map_or_else(|| self.fail(&format!("no node executes slot {slot}")), |(_, node)| node)
    }

    /// Adds new failovers to the history. A failover is recognised by the new owner's provisional claim.
    fn note_failovers(&mut self) {
        let mut taken = Vec::new();
        for (_, node) in self.nodes() {
            let table = node.coordinator().table();
            let is_taken = |slot: &u16| table.owner(*slot) == Some(node.identity) && table.is_provisional(*slot);
            taken.extend((0..self.options.slots).filter(is_taken).map(|slot| (slot, table.epoch(slot), node.identity)));
        }
        for failover in taken {
            if self.checks.taken.insert(failover) {
                self.history.note_failover(failover.0, self.now());
            }
        }
    }

    fn check_one_owner_per_epoch(&mut self) {
        let mut owned = Vec::new();
        for node in self.hosts.iter().filter_map(|host| host.node.as_ref()).filter(|node| node.is_joined) {
            let table = node.coordinator().table();
            for slot in 0..self.options.slots {
                if let Some(owner) = table.owner(slot) {
                    owned.push((slot, table.epoch(slot), owner));
                }
            }
        }
        for (slot, epoch, owner) in owned {
            let before = *self.checks.firm.entry((slot, epoch)).or_insert(owner);
            if before != owner {
                self.fail(&format!("slot {slot} has two owners in epoch {epoch}: {before:?} and {owner:?}"));
            }
        }
    }

    fn check_slot_served_by_one_node(&mut self, slot: u16) {
        let executes = |(host, node): &(usize, &SimNode)| {
            self.switch_to_host(*host);
            self.is_running(*host) && node.serves_slot(slot)
        };
        let nodes: Vec<&SimNode> = self.nodes().filter(executes).map(|(_, node)| node).collect();
        let sees_rival = |node: &&SimNode| {
            nodes.iter().any(|rival| rival.identity != node.identity && node.view.is_alive(&rival.identity))
        };
        let is_connected = |node: &&SimNode| {
            node.view.has_quorum() && self.host_without_coordinator_messages != Some(self.host_by_node[&node.identity])
        };
        let rivals = nodes.iter().copied().filter(sees_rival).filter(is_connected).count();
        let executors: Vec<Identity> = nodes.iter().map(|node| node.identity).collect();
        executors.iter().for_each(|node| self.faults.record_slot_served_by(slot, *node, self.now_ms));
        self.reached.extend((executors.len() > 1).then_some(CoveragePoint::TwoOwners));
        if rivals < 2 {
            self.checks.last_undisputed_ms.insert(slot, self.now_ms);
        }
        let is_lasting = self.now_ms - self.checks.last_undisputed_ms[&slot] > TWO_WRITERS_MAX_MS;
        if is_lasting || executors.len() > 1 && self.is_strict {
            self.fail(&format!("slot {slot} is executed by {executors:?}"));
        }
        if !executors.is_empty() || !self.is_strict {
            self.checks.unserved_since_ms.remove(&slot);
            return;
        }
        let since_ms = *self.checks.unserved_since_ms.entry(slot).or_insert(self.now_ms);
        if self.now_ms - since_ms > SLOT_UNSERVED_MAX_MS {
            let rows: Vec<_> = self.nodes().map(|(host, node)| (host, node.coordinator().table().row(slot))).collect();
            self.fail(&format!("nobody executes slot {slot} since {since_ms} ms: {rows:?}"));
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (usize, &SimNode)> {
        self.hosts.iter().enumerate().filter_map(|(host, at)| at.node.as_ref().map(|node| (host, node)))
    }

    /// Why the cluster has not settled yet. `None`: it has.
    pub(super) fn unsettled_reason(&self) -> Option<String> {
        let (_, first) = self.nodes().next()?;
        let identities: Vec<Identity> = {
            let mut identities: Vec<Identity> = self.nodes().map(|(_, node)| node.identity).collect();
            identities.sort_unstable_by_key(|identity| identity.id);
            identities
        };
        for (host, node) in self.nodes() {
            if !node.is_joined || node.is_leaving || !self.is_running(host) {
                return Some(format!("host {host} is not there, or has not left: {:?}", node.coordinator().progress()));
            }
            let live: Vec<Identity> = node.view.live().map(|member| member.info.identity).collect();
            if live != identities {
                return Some(format!("host {host} sees {live:?} of {identities:?}"));
            }
            let (table, others) = (node.coordinator().table(), first.coordinator().table());
            if !table.is_complete() || table.digest() != others.digest() {
                return Some(format!("host {host} has another table than {:?}", first.identity));
            }
            if node.coordinator().placement().map(Placement::rank)
                != first.coordinator().placement().map(Placement::rank)
            {
                return Some(format!("host {host} has another plan than {:?}", first.identity));
            }
        }
        let Some(placement) = first.coordinator().placement() else { return Some("there is no placement".to_owned()) };
        (0..self.options.slots)
            .find_map(|slot| self.slot_unsettled_reason(slot, placement, &first.coordinator().table().row(slot)?))
    }

    fn slot_unsettled_reason(&self, slot: u16, placement: &Placement, row: &Row) -> Option<String> {
        let planned: Vec<Identity> = placement.nodes(slot).collect();
        let are: Vec<Identity> = std::iter::once(row.owner).chain(row.replicas.iter().copied()).collect();
        if planned != are || planned.len() != (self.options.replicas + 1).min(self.nodes().count()) {
            return Some(format!("slot {slot} is on {are:?}, planned on {planned:?} ({row:?})"));
        }
        for (host, node) in self.nodes() {
            self.switch_to_host(host);
            let (is_owner, routing) = (node.identity == row.owner, &node.node.cluster.routing);
            if node.serves_slot(slot) != is_owner {
                return Some(format!("slot {slot} of {:?}: host {host} executes it or not", row.owner));
            }
            if routing.is_replica(slot) != row.replicas.contains(&node.identity) {
                return Some(format!("slot {slot}: host {host} holds it as a replica or not: {row:?}"));
            }
        }
        None
    }

    /// Checks that each slot has an owner, and as many replicas in sync as the remaining nodes can hold.
    pub(in crate::clusters) fn check_replica_counts(&self) {
        let possible = self.options.replicas.min(self.nodes().count() - 1);
        for slot in 0..self.options.slots {
            let owner = self.owner(slot);
            let row = owner.coordinator().table().row(slot);
            let is_replica = |replica: &&Identity| {
                self.nodes().any(|(_, node)| node.identity == **replica && node.node.cluster.routing.is_replica(slot))
            };
            let replicas = row.as_ref().map_or(0, |row| row.replicas.iter().filter(is_replica).count());
            if replicas < possible {
                let progress = owner.coordinator().progress();
                self.fail(&format!("slot {slot} has {replicas} replicas of {possible}: {row:?}, {progress:?}"));
            }
        }
    }

    /// Checks that replicas have the same data as their owners, that no other node has any, and that no deadline is too
    /// late. The cluster must have settled, and the clients must be stopped.
    pub(in crate::clusters) fn check_replica_contents(&mut self) {
        self.run_while(LEFTOVER_DATA_MAX_MS, |world| world.find_leftover_slot_data().is_some());
        if let Some((slot, host)) = self.find_leftover_slot_data() {
            let held = self.hosts[host].node.as_ref().map(|node| node.slot_state(slot));
            self.fail(&format!("slot {slot}: host {host} holds something of it and is no replica: {held:?}"));
        }
        // Wait until the replicas have acknowledged all effects: owners evict even while no client runs.
        self.run_while(2_000, |world| world.nodes().any(|(_, node)| !node.are_streams_fully_acked()));
        if let Some(why) = self.unsettled_reason() {
            self.fail(&format!("it was settled, and is so no more: {why}"));
        }
        for slot in 0..self.options.slots {
            let content = slot_key_digests(&self.owner(slot).node.store, slot);
            for (host, node) in self.nodes() {
                let held = slot_key_digests(&node.node.store, slot);
                if node.node.cluster.routing.is_replica(slot) && held != content {
                    self.fail(&format!("slot {slot}: host {host} holds {held:?}, its owner {content:?}"));
                }
            }
        }
        self.check_deadlines();
    }

    /// Finds a slot, and a host that has data of it although it neither executes nor replicates it.
    fn find_leftover_slot_data(&self) -> Option<(u16, usize)> {
        let slots = 0..self.options.slots;
        slots.into_iter().find_map(|slot| {
            let holds = |(host, node): (usize, &SimNode)| {
                self.switch_to_host(host);
                let is_its = node.node.cluster.routing.is_replica(slot) || node.serves_slot(slot);
                (!is_its && !slot_key_digests(&node.node.store, slot).is_empty()).then_some((slot, host))
            };
            self.nodes().find_map(holds)
        })
    }

    /// Checks that no key expires later than its SET allows, by the clock of the node that executed it.
    fn check_deadlines(&self) {
        for slot in 0..self.options.slots {
            let key = format!("{}ttl", hash_tag_of(slot));
            let run = |name: &str| self.owner_of_tag(slot).run_in_new_session(&format!("{name} {key}"));
            let (Some(value), Value::Integer(deadline_ms)) = (number_in_read_reply(&run("GET")), run("PEXPIRETIME"))
            else {
                continue;
            };
            if let Some(latest_ms) = self.checks.deadlines.get(&(slot, value))
                && (deadline_ms < 0 || deadline_ms as u64 > *latest_ms)
            {
                self.fail(&format!("{key} = {value} lives until {deadline_ms} instead of {latest_ms} at most"));
            }
        }
    }

    /// Records an upper bound for a key's deadline: the latest time that any host's clock has shown since the SET was
    /// sent, plus the TTL.
    pub(super) fn note_deadline(&mut self, timed: TtlWrite) {
        let latest_ms = self.latest_unix_ms(timed.called_ms) + timed.ttl_ms;
        self.checks.deadlines.insert((timed.slot, timed.value), latest_ms);
    }

    /// The latest time that any host's clock has shown since `since_ms`.
    fn latest_unix_ms(&self, since_ms: u64) -> u64 {
        let skews = self.hosts.iter().flat_map(|host| {
            let ends = host.skews_ms.iter().skip(1).map(|(from_ms, _)| *from_ms).chain([u64::MAX]);
            host.skews_ms
                .iter()
                .zip(ends)
                .filter(move |(_, until_ms)| *until_ms >= since_ms)
                .map(|((_, skew), _)| *skew)
        });
        (BEGAN_UNIX_MS + self.now_ms).saturating_add_signed(skews.max().unwrap_or(0))
    }
}
