//! An operator who changes the shield's rules through any node at any time. In the end all nodes must have the same
//! rules, each as the latest change has left it.

use std::collections::BTreeMap;

use rondache_peers::catalog::Catalog;
use rondache_protocol::{bus::identity::Identity, resp::value::Value};

use super::World;
use crate::clusters::node::SimNode;

const PREFIXES: [&str; 3] = ["a:", "b:", "c:"];
/// The mean time between two changes of a shield rule.
pub(super) const MEAN_CHANGE_INTERVAL_MS: u64 = 1_500;
/// How long the catalogs of a settled cluster may differ.
const CONVERGENCE_TIMEOUT_MS: u64 = 15_000;
/// How many rules are created and deleted to make a catalog drop tombstones. It exceeds the number that a catalog
/// keeps.
const CHURNED_RULES: u64 = 1_100;

/// An acknowledged change of a rule.
#[derive(Clone, Copy, Debug)]
struct Change {
    /// The rule's `LOADS`. `None`: it was deleted.
    loads: Option<u64>,
    at_ms: u64,
    node: Option<Identity>,
}

/// The changes of the shield rules in a round, by the rule's prefix. The first entry for a prefix is the rule's state
/// at the start of the round.
#[derive(Debug, Default)]
pub(super) struct RuleChangeLog {
    changes: BTreeMap<&'static str, Vec<Change>>,
    /// Whether tombstones were dropped. A rule that only one side of a partition has may then be lost.
    has_dropped_tombstones: bool,
}

fn rule_loads_limit(node: &SimNode, prefix: &str) -> Option<u64> {
    node.node.settings.load().shield.by_exact_prefix(prefix.as_bytes()).map(|rule| rule.options.loads_max.into())
}

impl World {
    pub(super) fn change_catalog(&mut self) {
        let (host, prefix) = (self.random.usize(..self.hosts.len()), PREFIXES[self.random.usize(..PREFIXES.len())]);
        let loads = (self.random.u8(..3) > 0).then_some(self.now_ms / 10);
        self.change_rule(host, prefix, loads);
    }

    fn change_rule(&mut self, host: usize, prefix: &'static str, loads: Option<u64>) {
        self.switch_to_host(host);
        let is_ready = |node: &&SimNode| {
            self.is_running(host) && node.is_coordinating() && node.node.cluster.catalog.read(Catalog::is_initialized)
        };
        let Some(node) = self.hosts[host].node.as_ref().filter(is_ready) else { return };
        let line = loads.map_or(format!("SHIELD DEL {prefix}"), |loads| format!("SHIELD SET {prefix} LOADS {loads}"));
        if matches!(node.run_in_new_session(&line), Value::Simple(_) | Value::Integer(1)) {
            let change = Change { loads, at_ms: self.now_ms, node: Some(node.identity) };
            self.operator.changes.entry(prefix).or_default().push(change);
            self.add_to_trace(&(host, line));
        }
    }

    /// Deletes the test's shield rules at a node. Then creates and deletes so many other rules that the catalog drops
    /// the tombstones of the test's rules.
    pub(in crate::clusters) fn churn_catalog(&mut self, host: usize) {
        self.add_to_trace(&("churn", host));
        PREFIXES.into_iter().for_each(|prefix| self.change_rule(host, prefix, None));
        let node = self.hosts[host].node.as_ref().expect("a member");
        for number in 0..CHURNED_RULES {
            node.run_in_new_session(&format!("SHIELD SET {number}: LOADS 1"));
            node.run_in_new_session(&format!("SHIELD DEL {number}:"));
        }
        self.operator.has_dropped_tombstones = true;
    }

    pub(super) fn check_catalog(&mut self) {
        let differ = |world: &Self| {
            let digests: Vec<u64> =
                world.nodes().map(|(_, at)| at.node.cluster.catalog.read(Catalog::digest)).collect();
            digests.iter().any(|digest| *digest != digests[0])
        };
        self.run_while(CONVERGENCE_TIMEOUT_MS, differ);
        let skews_ms = || self.hosts.iter().flat_map(|host| &host.skews_ms).map(|(_, skew_ms)| *skew_ms);
        let skew_ms = skews_ms().max().unwrap_or(0).abs_diff(skews_ms().min().unwrap_or(0));
        // Allow extra skew after `churn_catalog`: each of its changes advances the catalog's clock by 1 ms, while
        // virtual time stands still.
        let skew_ms = skew_ms + if self.operator.has_dropped_tombstones { 2 * CHURNED_RULES } else { 0 };
        // The simulation does not save the catalog, so it is lost if all nodes that have it end.
        let may_be_lost = !self.faults.killed.is_empty() && self.faults.faulty.len() == self.hosts.len()
            || self.options.has_dir && self.faults.ends >= self.hosts.len();
        for prefix in PREFIXES {
            let rules: Vec<Option<u64>> = self.nodes().map(|(_, node)| rule_loads_limit(node, prefix)).collect();
            let changes = self.operator.changes.remove(prefix).unwrap_or_default();
            let is_safe = |change: &&Change| change.node.is_none_or(|node| !self.faults.killed.contains(&node));
            let latest_ms = changes.iter().filter(is_safe).map(|change| change.at_ms).max().unwrap_or(0);
            let is_cause = |change: &Change| change.loads == rules[0] && change.at_ms + skew_ms >= latest_ms;
            let is_explained = changes.iter().any(is_cause)
                || rules[0].is_none() && (latest_ms == 0 || self.operator.has_dropped_tombstones)
                || may_be_lost;
            if differ(self) || rules.iter().any(|rule| *rule != rules[0]) || !is_explained {
                self.fail(&format!("the nodes have {rules:?} for {prefix} after {changes:?}"));
            }
            self.operator.changes.insert(prefix, vec![Change { loads: rules[0], at_ms: self.now_ms, node: None }]);
        }
    }
}
