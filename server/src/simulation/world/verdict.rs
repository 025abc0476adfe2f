//! The invariants of a simulated cluster, and the conditions for a settled one.

use std::collections::{BTreeMap, BTreeSet};

use rondache_cluster::{coordinator::placement::Placement, plane::Row};
use rondache_protocol::bus::identity::Identity;
use rondache_store::replicate::testing::content_of;

use super::{BEGAN_UNIX_MS, World};
use crate::{
    clients::session::Session,
    config::cluster::ReadFrom,
    session::{
        execute::Tools,
        harness::{run_on, show_reply},
    },
    simulation::{
        clients::{SeenError, Timed, tag_of},
        node::SimNode,
    },
};

/// The longest time that a slot may have no executor if only one fault happens at a time: 2 s until the death is
/// confirmed, and then the failover.
const IDLE_MAX_MS: u64 = 3_500;
/// How old the value of a read from a replica may be. A replica whose stream has broken does not know what it lacks
/// until the stream is connected again, or its owner has dropped the replica.
const STALE_MAX_MS: u64 = 3_000;
/// How long a node may keep the data of a replica that no owner knows any more: first as a replica, then as a spare.
const ABANDONED_MAX_MS: u64 = 19_000;
/// How often the slot tables are checked.
const LOOK_MS: u64 = 50;

/// The state of the checks.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// The owner of each slot and epoch, by claims that are not provisional.
    firm: BTreeMap<(u16, u64), Identity>,
    /// The failovers that were recorded: slot, epoch and new owner.
    taken: BTreeSet<(u16, u64, Identity)>,
    /// The slots without an executor, and since when.
    idle_since_ms: BTreeMap<u16, u64>,
    /// The number of errors that were checked.
    errors: usize,
    /// For each slot and value with a TTL: the latest possible deadline on any host's clock.
    deadlines: BTreeMap<(u16, i64), u64>,
}

impl World {
    pub(super) fn check_step(&mut self) {
        self.note_failovers();
        if !self.is_strict {
            self.checks.idle_since_ms.clear();
            return;
        }
        // A frozen node that has lost a slot cannot know what became of the writes that it was executing.
        let was_frozen = |error: &SeenError| {
            error.reply.contains("UNKNOWN") && error.called_ms < self.hosts[error.host].frozen_until_ms
        };
        let mut errors = self.history.errors[self.checks.errors..].iter();
        let unexcused = errors.find(|error| !was_frozen(error));
        self.checks.errors = self.history.errors.len();
        if let Some(error) = unexcused {
            let views: Vec<_> =
                self.nodes().map(|(host, node)| (host, node.others(), node.view.has_quorum())).collect();
            let SeenError { host, called_ms, reply } = error;
            self.fail(&format!("a client of host {host}, from {called_ms} ms on, was answered: {reply}; {views:?}"));
        }
        if self.now_ms.is_multiple_of(LOOK_MS) {
            self.check_owners();
        }
        for slot in 0..self.options.slots {
            self.check_executors(slot);
        }
    }

    /// If `is_strict` is set, later errors and slots without an executor make the run fail.
    pub(in crate::simulation) fn be_strict(&mut self, is_strict: bool) {
        self.is_strict = is_strict;
        self.checks.errors = self.history.errors.len();
    }

    /// Records failovers. Their claims are provisional at first.
    fn note_failovers(&mut self) {
        let mut taken = Vec::new();
        for (_, node) in self.nodes() {
            let table = node.coordinator.table();
            let is_taken = |slot: &u16| {
                table.owner(*slot) == Some(node.identity)
                    && table.claim(*slot).is_some_and(|claim| claim.provisional > 0)
            };
            taken.extend((0..self.options.slots).filter(is_taken).map(|slot| (slot, table.epoch(slot), node.identity)));
        }
        for failover in taken {
            if self.checks.taken.insert(failover) {
                self.history.note_failover(failover.0, self.now());
            }
        }
    }

    fn check_owners(&mut self) {
        let mut owned = Vec::new();
        for node in self.hosts.iter().filter_map(|host| host.node.as_ref()).filter(|node| node.is_joined) {
            let table = node.coordinator.table();
            for slot in 0..self.options.slots {
                let is_firm = table.claim(slot).is_some_and(|claim| claim.provisional == 0);
                if is_firm && let Some(owner) = table.owner(slot) {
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

    fn check_executors(&mut self, slot: u16) {
        let executes = |host: &usize| {
            self.look_at_clocks_of(*host);
            self.is_running(*host) && self.hosts[*host].node.as_ref().is_some_and(|node| node.executes(slot))
        };
        let executors: Vec<usize> = (0..self.hosts.len()).filter(executes).collect();
        if executors.len() > 1 {
            self.fail(&format!("slot {slot} is executed by the hosts {executors:?}"));
        }
        if !executors.is_empty() {
            self.checks.idle_since_ms.remove(&slot);
            return;
        }
        let since_ms = *self.checks.idle_since_ms.entry(slot).or_insert(self.now_ms);
        if self.now_ms - since_ms > IDLE_MAX_MS {
            let rows: Vec<_> = self.nodes().map(|(host, node)| (host, node.coordinator.table().row(slot))).collect();
            self.fail(&format!("nobody executes slot {slot} since {since_ms} ms: {rows:?}"));
        }
    }

    fn nodes(&self) -> impl Iterator<Item = (usize, &SimNode)> {
        self.hosts.iter().enumerate().filter_map(|(host, at)| at.node.as_ref().map(|node| (host, node)))
    }

    /// Why the cluster has not settled yet. `None`: it has.
    pub(super) fn unsettled(&self) -> Option<String> {
        let (_, first) = self.nodes().next()?;
        let identities: Vec<Identity> = {
            let mut identities: Vec<Identity> = self.nodes().map(|(_, node)| node.identity).collect();
            identities.sort_unstable_by_key(|identity| identity.id);
            identities
        };
        for (host, node) in self.nodes() {
            if !node.is_joined || node.is_leaving || !self.is_running(host) {
                return Some(format!("host {host} is not there, or has not left: {:?}", node.coordinator.progress()));
            }
            let live: Vec<Identity> = node.view.live().map(|member| member.info.identity).collect();
            if live != identities {
                return Some(format!("host {host} sees {live:?} of {identities:?}"));
            }
            let (table, others) = (node.coordinator.table(), first.coordinator.table());
            if !table.is_complete() || table.digest() != others.digest() {
                return Some(format!("host {host} has another table than {:?}", first.identity));
            }
            if node.coordinator.placement().map(Placement::rank) != first.coordinator.placement().map(Placement::rank) {
                return Some(format!("host {host} has another plan than {:?}", first.identity));
            }
        }
        let placement = first.coordinator.placement()?;
        (0..self.options.slots)
            .find_map(|slot| self.unsettled_slot(slot, placement, &first.coordinator.table().row(slot)?))
    }

    fn unsettled_slot(&self, slot: u16, placement: &Placement, row: &Row) -> Option<String> {
        let planned: Vec<Identity> = placement.nodes(slot).collect();
        let are: Vec<Identity> = std::iter::once(row.owner).chain(row.replicas.iter().copied()).collect();
        if planned != are || planned.len() != (self.options.replicas + 1).min(self.nodes().count()) {
            return Some(format!("slot {slot} is on {are:?}, planned on {planned:?} ({row:?})"));
        }
        for (host, node) in self.nodes() {
            self.look_at_clocks_of(host);
            let (is_owner, routing) = (node.identity == row.owner, &node.node.cluster.routing);
            if node.executes(slot) != is_owner {
                return Some(format!("slot {slot} of {:?}: host {host} executes it or not", row.owner));
            }
            if routing.is_replica(slot) != row.replicas.contains(&node.identity) {
                return Some(format!("slot {slot}: host {host} holds it as a copy or not: {row:?}"));
            }
        }
        None
    }

    /// Checks that each slot has an owner, and as many replicas in sync as the remaining nodes can hold.
    pub(in crate::simulation) fn check_replicated(&self) {
        let possible = self.options.replicas.min(self.nodes().count() - 1);
        for slot in 0..self.options.slots {
            let executes = |(host, node): &(usize, &SimNode)| {
                self.look_at_clocks_of(*host);
                node.executes(slot)
            };
            let Some((_, owner)) = self.nodes().find(executes) else {
                self.fail(&format!("nobody executes slot {slot}"))
            };
            let row = owner.coordinator.table().row(slot);
            let is_replica = |replica: &&Identity| {
                self.nodes().any(|(_, node)| node.identity == **replica && node.node.cluster.routing.is_replica(slot))
            };
            let replicas = row.as_ref().map_or(0, |row| row.replicas.iter().filter(is_replica).count());
            if replicas < possible {
                let progress = owner.coordinator.progress();
                self.fail(&format!("slot {slot} has {replicas} replicas of {possible}: {row:?}, {progress:?}"));
            }
        }
    }

    /// Checks that replicas have the same data as their owners. The cluster must have settled, and the clients must be
    /// stopped.
    pub(in crate::simulation) fn check_replicas(&mut self) {
        let until_ms = self.now_ms + ABANDONED_MAX_MS;
        while self.leftover().is_some() && self.now_ms < until_ms {
            self.step();
        }
        if let Some((slot, host)) = self.leftover() {
            let held = self.hosts[host].node.as_ref().map(|node| node.standing(slot));
            self.fail(&format!("slot {slot}: host {host} holds something of it and is no copy: {held:?}"));
        }
        // Owners evict even without clients, so the streams must be quiet at the moment of the comparison.
        let until_ms = self.now_ms + 2_000;
        while self.nodes().any(|(_, node)| !node.has_quiet_streams()) && self.now_ms < until_ms {
            self.step();
        }
        if let Some(why) = self.unsettled() {
            self.fail(&format!("it was settled, and is so no more: {why}"));
        }
        for slot in 0..self.options.slots {
            let owner = self.nodes().find(|(_, node)| node.executes(slot)).expect("a settled cluster").1;
            let content = content_of(&owner.node.store, slot);
            for (host, node) in self.nodes() {
                let held = content_of(&node.node.store, slot);
                if node.node.cluster.routing.is_replica(slot) && held != content {
                    self.fail(&format!("slot {slot}: host {host} holds {held:?}, its owner {content:?}"));
                }
            }
        }
        self.check_deadlines();
    }

    /// Finds a slot, and a host that has data of it although it neither executes nor replicates it.
    fn leftover(&self) -> Option<(u16, usize)> {
        let slots = 0..self.options.slots;
        slots.into_iter().find_map(|slot| {
            let holds = |(host, node): (usize, &SimNode)| {
                self.look_at_clocks_of(host);
                let is_its = node.node.cluster.routing.is_replica(slot) || node.executes(slot);
                (!is_its && !content_of(&node.node.store, slot).is_empty()).then_some((slot, host))
            };
            self.nodes().find_map(holds)
        })
    }

    /// Checks that no key expires later than its SET allows, by the clock of the node that executed it.
    fn check_deadlines(&self) {
        for slot in 0..self.options.slots {
            let key = format!("{}ttl", tag_of(slot));
            let (_, owner) = self.nodes().find(|(_, node)| node.executes(slot)).expect("a settled cluster");
            let client =
                owner.node.clients.unlisted(owner.membership.me().addrs.bus, owner.membership.me().addrs.bus, 0);
            let mut session = Session::logged_in(client);
            // A time before all deadlines, so that reading the keys does not expire them.
            let mut run = |words: &[&[u8]]| {
                let mut tools = Tools::new(0);
                let reply = run_on(&owner.node, &mut session, &mut tools, words, |ks| ks.circumstances.now_ms = 0);
                show_reply(&reply)
            };
            let value = run(&[b"GET", key.as_bytes()]);
            let Some(value) = value.strip_suffix('|').and_then(|value| value.rsplit('|').next()?.parse::<i64>().ok())
            else {
                continue;
            };
            let deadline = run(&[b"PEXPIRETIME", key.as_bytes()]);
            let deadline_ms: i64 = deadline.trim_matches([':', '|']).parse().expect("a time");
            if let Some(latest_ms) = self.checks.deadlines.get(&(slot, value))
                && (deadline_ms < 0 || deadline_ms as u64 > *latest_ms)
            {
                self.fail(&format!("{key} = {value} lives until {deadline_ms} instead of {latest_ms} at most"));
            }
        }
    }

    /// Records the latest deadline of a key. Its SET was executed after it was sent, by the clock of some host.
    pub(super) fn note_deadline(&mut self, timed: Timed) {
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

    /// Checks that the clients' histories are linearizable.
    pub(in crate::simulation) fn check_histories(&self) {
        let stale_ms = if self.options.read_from == ReadFrom::Owner { 0 } else { STALE_MAX_MS };
        if let Some((subject, violation, history)) = self.history.violation(stale_ms) {
            for operation in &history {
                eprintln!("{operation:?}");
            }
            self.fail(&format!("nobody can have seen this of {subject:?}: {violation:?}"));
        }
    }
}
