//! Keys of every type in a spread database. Each is written once before the faults of a round. Some are then deleted or
//! overwritten once, by a random command at any node that executes their slot. So a stale value that reappears stays
//! until the check finds it.

use std::collections::BTreeMap;

use rondache_protocol::{
    bus::identity::Identity,
    resp::value::Value,
    time::{ComponentTime, UnixTime},
};

use super::{Guarantee, STEP_MS, World};
use crate::clusters::{clients::hash_tag_of, node::SimNode};

/// The database of the canary keys: keys that are written once and changed at most once, to detect lost keys and stale
/// values. The clients use database 0. If that is a whole database, slot 0 holds their keys and canary keys.
const DB: usize = 1;
const KEYS: usize = 150;
/// The mean time between two commands that delete or overwrite a canary key.
const MEAN_COMMAND_INTERVAL_MS: u64 = 80;

/// The span of a slot's writes that may be lost with its owner, if no partition has hidden them. Writes go on for a
/// second when a replica falls behind, and for less than another while the members confirm its removal.
const LOST_WRITES_SPAN_MS_MAX: u64 = 2_000;

/// The commands that create a key `K` with the value `old`, and that read it.
const WRITE_AND_READ_BY_TYPE: [(&str, &str); 5] = [
    ("SET K old", "GET K"),
    ("HSET K f old", "HGET K f"),
    ("RPUSH K old", "LINDEX K 0"),
    ("SADD K old", "SRANDMEMBER K"),
    ("ZADD K 1 old", "ZRANDMEMBER K"),
];
/// The commands after which the old value must be gone, unless they fail with an error.
const INVALIDATING_COMMANDS: [&str; 8] = [
    "DEL K",
    "UNLINK K",
    "PEXPIRE K 1",
    "EXPIRE K 0",
    "SET K new",
    "SET K new XX",
    "SUNIONSTORE K Knone",
    "DELIFEQ K old",
];

#[derive(Debug)]
struct Key {
    name: String,
    slot: u16,
    read: &'static str,
    /// The command that has deleted or overwritten the key, and when.
    outdated: Option<(&'static str, ComponentTime)>,
}

impl Key {
    /// Whether the node still has the key's old value, without a TTL. After `PEXPIRE K 1` the old value may stay
    /// visible for a while, because the nodes' clocks differ.
    fn has_old_value_at(&self, node: &SimNode) -> bool {
        let run = |line: &str| node.run_now(DB, &line.replace(" K", &format!(" {}", self.name)));
        run(self.read).as_bytes() == Some(b"old") && run("TTL K") == Value::Integer(-1)
    }
}

#[derive(Debug, Default)]
pub(super) struct CanaryKeys {
    keys: Vec<Key>,
    /// Pairs of a host and the index of a key that was deleted or overwritten while the host was frozen. The key is
    /// read at that host as soon as the host serves its slot.
    missed: Vec<(usize, usize)>,
    /// The time of each node's latest reported loss before the round.
    losses_before: Vec<UnixTime>,
    /// For each node, how many slots it had begun empty before the round.
    empty_slots_before: BTreeMap<Identity, u64>,
    /// Whether a node has begun a slot empty in this round, and has ended since.
    has_lost_report: bool,
}

impl CanaryKeys {
    pub(super) fn note_node_end(&mut self, node: &SimNode) {
        let before = self.empty_slots_before.get(&node.identity).copied().unwrap_or(0);
        self.has_lost_report |= node.coordinator().failovers().cold > before;
    }
}

impl World {
    /// Writes the canary keys for a new round. Writes none with `write-acks`, because `run_now` does not wait for
    /// replicas.
    pub(in crate::clusters) fn write_canary_keys(&mut self) {
        self.ledger = CanaryKeys {
            losses_before: self.last_loss_times().collect(),
            empty_slots_before: self
                .nodes()
                .map(|(_, node)| (node.identity, node.coordinator().failovers().cold))
                .collect(),
            ..CanaryKeys::default()
        };

        for number in 0..if self.options.write_acks == 0 { KEYS } else { 0 } {
            let slot = if number % 4 == 0 { 0 } else { self.random.u16(..self.options.slots) };
            let name = format!("{}{}-{number}", hash_tag_of(slot), self.now);
            let (write, read) = WRITE_AND_READ_BY_TYPE[number % WRITE_AND_READ_BY_TYPE.len()];
            let key = Key { name, slot, read, outdated: None };
            if self.owner(slot).run_now(DB, &write.replace(" K", &format!(" {}", key.name))).as_error().is_none() {
                self.ledger.keys.push(key);
            }
        }
    }

    fn last_loss_times(&self) -> impl Iterator<Item = UnixTime> {
        self.nodes().map(|(_, node)| node.node.cluster.problems.losses().last_at).filter(|time| *time > UnixTime::ZERO)
    }

    /// The host's node, if it executes the slot's commands now.
    pub(super) fn node_if_serving(&self, host: usize, slot: u16) -> Option<&SimNode> {
        self.switch_to_host(host);
        self.hosts[host].node.as_deref().filter(|node| self.reads_requests(host) && node.serves_slot(slot))
    }

    fn assert_old_value_gone(&self, key: &Key, node: &SimNode, is_excused: impl Fn(ComponentTime) -> bool) {
        let is_safe = key.outdated.is_some_and(|(_, time)| !is_excused(time));
        if is_safe && key.has_old_value_at(node) {
            self.fail(&format!("{:?} serves a stale value of {key:?}", node.identity));
        }
    }

    pub(super) fn probe_and_outdate_canary_keys(&mut self) {
        // Skip the check after a partition or a second freeze, which both allow stale values. Each side of a partition
        // serves its own values. A second freeze can hide a write until that freeze ends.
        let mut missed = std::mem::take(&mut self.ledger.missed);
        missed.retain(|&(host, at)| {
            let key = &self.ledger.keys[at];
            let may_be_old = self.faults.has_cut || self.faults.freezes.len() > 1;
            !may_be_old
                && self
                    .node_if_serving(host, key.slot)
                    .map(|node| {
                        self.assert_old_value_gone(key, node, |time| {
                            self.faults.may_promote_replica_missing_write(time)
                        })
                    })
                    .is_none()
        });
        self.ledger.missed = missed;

        if self.ledger.keys.is_empty()
            || !self.are_clients_on
            || self.random.u64(..MEAN_COMMAND_INTERVAL_MS / STEP_MS) > 0
        {
            return;
        }

        // The last third of the keys is never changed, so that lost keys can be detected.
        let at = self.random.usize(..=self.ledger.keys.len() * 2 / 3);
        let line = INVALIDATING_COMMANDS[self.random.usize(..INVALIDATING_COMMANDS.len())];
        let mut hosts: Vec<usize> =
            (0..self.hosts.len()).filter(|host| !self.hosts_without_clients.contains(host)).collect();
        self.random.shuffle(&mut hosts);
        let key = &self.ledger.keys[at];
        let node = hosts.into_iter().find_map(|host| self.node_if_serving(host, key.slot));

        // `run_now` does not wait for replicas, so it must not run where a client's write would.
        let is_acknowledged =
            |node: &&SimNode| node.coordinator().may_write() && !node.node.cluster.awaited.has_lagging_replica();
        let Some(node) = node.filter(|node| key.outdated.is_none() && is_acknowledged(node)) else { return };

        if node.run_now(DB, &line.replace(" K", &format!(" {}", key.name))).as_error().is_none() {
            self.add_to_trace(&(node.identity, line, key.name.clone()));
            self.ledger.keys[at].outdated = Some((line, self.now));
            let frozen = self.hosts.iter().enumerate().filter(|(_, host)| self.now < host.frozen_until);
            self.ledger.missed.extend(frozen.map(|(host, _)| (host, at)));
        }
    }

    /// Checks the canary keys after a round. A deleted or overwritten key must not show its stale value again. An
    /// unchanged key may be lost only if the faults allow it, and the loss must have been reported.
    pub(super) fn check_canary_keys(&self) {
        let is_reported = self.last_loss_times().any(|time| !self.ledger.losses_before.contains(&time));
        // A loss may be unreported: evictions are not reported, and a node's reports are gone when it ends.
        let may_be_silent = self.options.lacks_memory || self.faults.ends > 1 || self.ledger.has_lost_report;
        let may_be_lost = self.faults.expected_guarantee(&self.options) == Guarantee::NoOutdatedValue
            && (is_reported || may_be_silent);

        let mut undone: BTreeMap<u16, Vec<ComponentTime>> = BTreeMap::new();
        for key in &self.ledger.keys {
            if let Some((_, time)) = key.outdated.filter(|_| key.has_old_value_at(self.owner(key.slot))) {
                undone.entry(key.slot).or_default().push(time);
            }
            self.assert_old_value_gone(key, self.owner(key.slot), |time| {
                self.faults.may_have_lost_write(key.slot, time..=time)
            });
            if key.outdated.is_none() && !may_be_lost && !key.has_old_value_at(self.owner(key.slot)) {
                self.fail(&format!("{key:?} is lost; reported: {is_reported}"));
            }
        }

        for (slot, times) in undone.iter().filter(|_| !self.faults.has_cut && self.faults.killed.len() == 1) {
            if times.iter().any(|one| times.iter().any(|other| *other + LOST_WRITES_SPAN_MS_MAX < *one)) {
                self.fail(&format!("slot {slot} has lost the writes of {times:?}"));
            }
        }
    }
}
