//! The invariants of a simulated cluster, and the conditions for a settled one.

use std::collections::{BTreeMap, BTreeSet};

use rondache_cluster::{coordinator::placement::Placement, simulation::is_trace_enabled, table::Row};
use rondache_peers::status::ReplicationCount;
use rondache_protocol::{
    bus::identity::Identity,
    resp::value::Value,
    time::{ComponentTime, UnixTime},
};
use rondache_store::replicate::testing::slot_key_digests;

use super::{CoveragePoint, Faults, UNIX_TIME_AT_START, World, faults::SlotBits};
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
/// How long a healthy node may be refused as a replica, because it has lagged.
const PROBATION_MAX_MS: u64 = 12_000;
/// How often the nodes' counters are read for coverage points.
const COVERAGE_INTERVAL_MS: u64 = 250;

/// The state of the checks.
#[derive(Debug, Default)]
pub(super) struct InvariantState {
    /// The owner of each slot and epoch.
    firm: BTreeMap<(u16, u64), Identity>,
    /// The failovers that were recorded: slot, epoch and new owner.
    taken: BTreeSet<(u16, u64, Identity)>,
    /// The slots that no node serves at the moment, and since when.
    unserved_since: BTreeMap<u16, ComponentTime>,
    /// The disputed slots, and since when. A slot is disputed while two nodes serve it that both have a quorum and see
    /// each other.
    disputed_since: BTreeMap<u16, ComponentTime>,
    /// The digest of each node's slot table at its last check.
    table_digests: BTreeMap<Identity, u64>,
    /// The last line of the trace for each host and slot.
    printed_slots: BTreeMap<(usize, u16), String>,
    /// For each slot and value with a TTL: the latest possible deadline on any host's clock.
    deadlines: BTreeMap<(u16, i64), UnixTime>,
}

impl World {
    pub(super) fn check_step_invariants(&mut self) {
        (0..self.hosts.len()).for_each(|host| self.check_table_if_changed(host));

        // Tolerate UNKNOWN from a node that was frozen: if it lost the slot, it cannot know its writes' outcome.
        // It also refuses the writes that have arrived before its first heartbeat.
        let was_frozen = |error: &SeenError| {
            let until = self.hosts[error.host].frozen_until;
            let is_unknown = error.reply.contains("UNKNOWN") && error.called_at < until;
            is_unknown || error.is_for_late_write
        };
        if let Some(error) = self.history.errors.iter().find(|error| self.is_strict && !was_frozen(error)) {
            let views: Vec<_> =
                self.nodes().map(|(host, node)| (host, node.other_live_members(), node.view.has_quorum())).collect();
            let SeenError { host, called_at, reply, .. } = error;
            self.fail(&format!("a client of host {host}, from {called_at} ms on, was answered: {reply}; {views:?}"));
        }
        self.history.errors.clear();

        self.print_changed_slots();
        if self.now.as_ms().is_multiple_of(COVERAGE_INTERVAL_MS) {
            self.record_coverage();
        }

        let served: Vec<SlotBits> = (0..self.hosts.len()).map(|host| self.record_served_slots(host)).collect();
        for slot in 0..self.options.slots {
            self.check_slot_served_by_one_node(slot, &served);
        }
    }

    /// Shows in the trace what each node knows of each slot, so that `grep` finds the story of a lost key.
    fn print_changed_slots(&mut self) {
        if !is_trace_enabled() {
            return;
        }

        for (host, node) in self.hosts.iter().enumerate().filter_map(|(host, at)| Some((host, at.node.as_ref()?))) {
            let hosts = |nodes: &[Identity]| Vec::from_iter(nodes.iter().filter_map(|it| self.host_by_node.get(it)));
            for slot in 0..self.options.slots {
                let (role, _, Some(row)) = node.slot_state(slot) else { continue };
                let holders = [hosts(&[row.owner]), hosts(&row.replicas), hosts(&row.learners)];
                let is_named = node
                    .view
                    .get(&row.owner)
                    .is_some_and(|it| it.info.lagging.with(node.identity.id) == it.info.lagging);
                let live = hosts(&node.other_live_members());

                let line = format!("{role:?}, holders {holders:?}, {:?}, sees {live:?}, lags: {is_named}", row.claim);
                if self.checks.printed_slots.insert((host, slot), line.clone()).as_ref() != Some(&line) {
                    eprintln!("{} slot {slot} at host {host}: {line}", self.now);
                }
            }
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

        let mut history = std::mem::take(&mut self.history);
        let promise = self.faults.expected_guarantee(&self.options);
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
        self.history = history;
        self.faults = Faults::with_node_count(self.nodes().count());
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

    /// Checks that no epoch of a slot has two owners. Adds new failovers to the history: they are recognised by the new
    /// owner's provisional claim.
    fn check_table_if_changed(&mut self, host: usize) {
        let Some(node) = &self.hosts[host].node else { return };
        let now = self.now();
        let table = node.coordinator().table();
        if self.checks.table_digests.insert(node.identity, table.digest()) == Some(table.digest()) {
            return;
        }

        let mut failed =
            node.view.members.values().filter(|member| !member.may_serve()).map(|member| member.info.lagging);
        self.faults.has_lagging_survivor |=
            self.faults.has_cut && failed.any(|lagging| lagging.with(node.identity.id) == lagging);

        for slot in 0..self.options.slots {
            let Some(owner) = table.owner(slot) else { continue };
            let epoch = table.epoch(slot);
            let before = *self.checks.firm.entry((slot, epoch)).or_insert(owner);
            if before != owner {
                self.fail(&format!("slot {slot} has two owners in epoch {epoch}: {before:?} and {owner:?}"));
            }
            if owner == node.identity && table.is_provisional(slot) && self.checks.taken.insert((slot, epoch, owner)) {
                self.history.note_failover(slot, now);
            }
        }
    }

    /// Records and returns the slots whose commands the host executes now.
    fn record_served_slots(&mut self, host: usize) -> SlotBits {
        let Some(node) = self.hosts[host].node.as_ref().filter(|_| self.is_running(host)) else { return 0 };
        let slots = (0..self.options.slots).filter(|slot| node.serves_slot(*slot)).map(|slot| 1 << slot).sum();
        self.faults.record_slots_served_by(slots, node.identity, self.now);
        slots
    }

    /// `served` has the slots that each host executes.
    fn check_slot_served_by_one_node(&mut self, slot: u16, served: &[SlotBits]) {
        let executors = served.iter().filter(|slots| *slots >> slot & 1 == 1).count();
        let mut rivals = Vec::new();
        if executors > 1 {
            self.reached.insert(CoveragePoint::TwoOwners);
            let nodes = || self.nodes().filter(|(host, _)| served[*host] >> slot & 1 == 1);
            let is_rival = |(host, node): &(usize, &SimNode)| {
                // Rows travel by TCP. A lossy node's connections can be down for seconds while its gossip arrives.
                let is_lossy = self.lossy.as_ref().is_some_and(|lossy| lossy.host == *host);
                let gets_rows = !is_lossy && self.host_without_coordinator_messages != Some(*host);
                let is_connected = node.view.has_quorum() && gets_rows;
                is_connected && nodes().any(|(other, rival)| other != *host && node.view.is_alive(&rival.identity))
            };
            rivals.extend(nodes().filter(is_rival).map(|(_, node)| node.identity));
        }

        let disputed_since = self.checks.disputed_since.remove(&slot).unwrap_or(self.now);
        if rivals.len() > 1 {
            self.checks.disputed_since.insert(slot, disputed_since);
        }
        if self.now - disputed_since > TWO_WRITERS_MAX_MS || executors > 1 && self.is_strict {
            self.fail(&format!("slot {slot} is executed by {executors} nodes, among them {rivals:?}"));
        }

        if executors > 0 || !self.is_strict {
            self.checks.unserved_since.remove(&slot);
            return;
        }

        let since = *self.checks.unserved_since.entry(slot).or_insert(self.now);
        if self.now - since > SLOT_UNSERVED_MAX_MS {
            let rows: Vec<_> = self.nodes().map(|(host, node)| (host, node.coordinator().table().row(slot))).collect();
            self.fail(&format!("nobody executes slot {slot} since {since} ms: {rows:?}"));
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (usize, &SimNode)> {
        self.hosts.iter().enumerate().filter_map(|(host, at)| at.node.as_deref().map(|node| (host, node)))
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

            let table = node.coordinator().table();
            let others = first.coordinator().table();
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
            let is_owner = node.identity == row.owner;
            let routing = &node.node.cluster.routing;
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
        // A dropped replica keeps its data until its probation is over.
        let is_on_probation =
            |world: &Self| world.nodes().any(|(_, node)| !node.replication.unreachable_peers().is_empty());
        if is_on_probation(self) {
            self.run_while(PROBATION_MAX_MS, is_on_probation);
            self.settle(PROBATION_MAX_MS);
        }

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
            let Some(value) = number_in_read_reply(&run("GET")) else {
                continue;
            };
            let Value::Integer(deadline_ms) = run("PEXPIRETIME") else {
                continue;
            };

            if let Some(latest) = self.checks.deadlines.get(&(slot, value))
                && (deadline_ms < 0 || UnixTime::from_ms(deadline_ms as u64) > *latest)
            {
                self.fail(&format!("{key} = {value} lives until {deadline_ms} instead of {latest} at most"));
            }
        }
    }

    /// Records an upper bound for a key's deadline: the latest time that any host's clock has shown since the SET was
    /// sent, plus the TTL.
    pub(super) fn note_deadline(&mut self, timed: TtlWrite) {
        let latest = self.latest_unix_time(timed.called_at) + timed.ttl_ms;
        self.checks.deadlines.insert((timed.slot, timed.value), latest);
    }

    /// The latest time that any host's clock has shown from `since` on.
    fn latest_unix_time(&self, since: ComponentTime) -> UnixTime {
        let skews = self.hosts.iter().flat_map(|host| {
            let ends = host.skews_ms.iter().skip(1).map(|(from, _)| *from).chain([ComponentTime::MAX]);
            host.skews_ms.iter().zip(ends).filter(move |(_, until)| *until >= since).map(|((_, skew), _)| *skew)
        });
        (UNIX_TIME_AT_START + self.now.as_ms()).saturating_add_signed(skews.max().unwrap_or(0))
    }
}
