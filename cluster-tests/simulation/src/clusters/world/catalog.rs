//! An operator who changes the catalog through any node at any time. In the end all nodes must have the same entries,
//! each as the latest change has left it.

use std::collections::BTreeMap;

use rondache_config::{parameters, settings::Settings};
use rondache_peers::catalog::{Catalog, ItemKey, Kind, put_user};
use rondache_protocol::{bus::identity::Identity, time::ComponentTime};

use super::World;
use crate::clusters::node::SimNode;

/// The kinds of items that an operator can delete.
const KINDS: [Kind; 4] = [Kind::Rule, Kind::User, Kind::Library, Kind::Script];
const NAMES: [&str; 2] = ["a:", "b:"];
/// The mean time between two changes.
pub(super) const MEAN_CHANGE_INTERVAL_MS: u64 = 700;
/// How long the catalogs of a settled cluster may differ.
const CONVERGENCE_TIMEOUT_MS: u64 = 15_000;
/// How many items are created and deleted to make a catalog drop tombstones. It exceeds the number that a catalog
/// keeps.
const CHURNED_ITEMS: u64 = 1_100;

/// A rule, a user and a setting. A node is configured with them if `Options::configures_extras` is set.
pub(in crate::clusters) const EXTRAS: [(&str, &str); 3] =
    [("shield-rules", "extra: LOADS 5"), ("user", "extra on"), ("upgrade-delay", "7h")];

/// An acknowledged change of an item.
#[derive(Clone, Debug)]
struct Change {
    /// `None`: it was deleted.
    value: Option<String>,
    time: ComponentTime,
    node: Option<Identity>,
}

/// The changes of a round, by item. An item's first entry is its state at the start of the round.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    changes: BTreeMap<ItemKey, Vec<Change>>,
    /// Whether tombstones were dropped. An item that only one side of a partition has may then be lost.
    has_dropped_tombstones: bool,
}

fn value_at(node: &SimNode, item: &ItemKey) -> Option<String> {
    node.node.cluster.catalog.read(|catalog| catalog.changes().find(|change| change.item == *item)?.value.clone())
}

/// Changes an item as its command does. `number` makes the value, and `None` deletes the item.
fn change_at(node: &SimNode, item @ (kind, name): &ItemKey, number: Option<u64>) {
    let catalog = &node.node.cluster.catalog;
    let settings = &node.node.settings;
    match (kind, number) {
        (Kind::Rule, Some(number)) => drop(node.run_in_new_session(&format!("SHIELD SET {name} LOADS {number}"))),
        (Kind::Rule, None) => drop(node.run_in_new_session(&format!("SHIELD DEL {name}"))),
        // ACL SETUSER would block the thread until a quorum has replied.
        (Kind::User, _) => {
            let rules = number.map(|number| format!("on ~{number}"));
            settings.update(|settings| put_user(settings, name, rules.as_deref())).expect("valid rules");
            catalog.record_and_broadcast(std::slice::from_ref(item), settings);
        }
        _ => catalog.record_code_change(item.clone(), number.map(u64::to_le_bytes).as_ref().map(|text| &text[..])),
    }
}

impl World {
    pub(super) fn change_catalog(&mut self) {
        let host = self.random.usize(..self.hosts.len());
        let kind = KINDS[self.random.usize(..KINDS.len())];
        let name = NAMES[self.random.usize(..NAMES.len())];
        let number = self.random.u8(..3) > 0;
        self.change_item(host, (kind, name.to_owned()), number.then_some(self.now.as_ms() / 10));
    }

    fn node_with_catalog(&self, host: usize) -> Option<&SimNode> {
        self.switch_to_host(host);
        self.hosts[host].node.as_deref().filter(|node| {
            self.is_running(host) && node.is_coordinating() && node.node.cluster.catalog.read(Catalog::is_initialized)
        })
    }

    fn change_item(&mut self, host: usize, item: ItemKey, number: Option<u64>) {
        let Some(node) = self.node_with_catalog(host).filter(|node| node.node.cluster.may_write()) else { return };
        // A node cannot delete what it does not know. And code reaches the other nodes only by its command or a sync,
        // so a leaving node may take it along.
        let is_code = matches!(item.0, Kind::Library | Kind::Script);
        if number.is_none() && value_at(node, &item).is_none() || is_code && node.is_leaving {
            return;
        }

        change_at(node, &item, number);
        let change = Change { value: value_at(node, &item), time: self.now, node: Some(node.identity) };
        let reached = (0..self.hosts.len()).filter(|to| *to != host && self.network.is_connected_both_ways(host, *to));
        for to in reached.filter(|_| is_code) {
            self.node_with_catalog(to).into_iter().for_each(|node| change_at(node, &item, number));
        }

        self.add_to_trace(&(host, &item, number));
        self.operator.changes.entry(item).or_default().push(change);
    }

    /// Deletes the items of one kind at a node. Then creates and deletes so many others that the catalog drops the
    /// first tombstones.
    pub(in crate::clusters) fn churn_catalog(&mut self, host: usize) {
        let kind = KINDS[self.random.usize(..KINDS.len())];
        self.add_to_trace(&("churn", host, kind));
        NAMES.into_iter().for_each(|name| self.change_item(host, (kind, name.to_owned()), None));
        let Some(node) = self.node_with_catalog(host) else { return };
        for name in 0..CHURNED_ITEMS {
            [Some(1), None].into_iter().for_each(|number| change_at(node, &(kind, format!("{name}:")), number));
        }
        self.operator.has_dropped_tombstones = true;
        self.run(10_000);
    }

    pub(super) fn check_catalog(&mut self) {
        let differ = |world: &Self| {
            let digests: Vec<u64> =
                world.nodes().map(|(_, at)| at.node.cluster.catalog.read(Catalog::digest)).collect();
            digests.iter().any(|digest| *digest != digests[0])
        };
        self.run_in_rounds_while(CONVERGENCE_TIMEOUT_MS, differ);

        let skews_ms = || self.hosts.iter().flat_map(|host| &host.skews_ms).map(|(_, skew_ms)| *skew_ms);
        let skew_ms = skews_ms().max().unwrap_or(0).abs_diff(skews_ms().min().unwrap_or(0));
        // Allow extra skew after `churn_catalog`: each of its changes advances the catalog's clock by 1 ms, while
        // virtual time stands still.
        let skew_ms = skew_ms + if self.operator.has_dropped_tombstones { 2 * CHURNED_ITEMS } else { 0 };

        // The simulation does not save the catalog, so it is lost if all nodes that have it end.
        let may_be_lost = !self.faults.killed.is_empty() && self.faults.faulty.len() == self.hosts.len()
            || self.options.has_dir && self.faults.ends >= self.faults.nodes;
        let have_differed = differ(self);

        for (item, changes) in std::mem::take(&mut self.operator.changes) {
            let mut values: Vec<Option<String>> = self.nodes().map(|(_, node)| value_at(node, &item)).collect();
            let is_safe = |change: &&Change| change.node.is_none_or(|node| !self.faults.killed.contains(&node));
            let latest = changes.iter().filter(is_safe).map(|change| change.time).max().unwrap_or(ComponentTime::ZERO);
            let is_cause = |change: &Change| change.value == values[0] && change.time + skew_ms >= latest;
            let is_explained = changes.iter().any(is_cause)
                || values[0].is_none() && (latest == ComponentTime::ZERO || self.operator.has_dropped_tombstones)
                || may_be_lost;

            let is_applied = |(_, node): (usize, &SimNode)| match (item.0, node.node.settings.load()) {
                (Kind::Rule, settings) => settings.shield.by_exact_prefix(item.1.as_bytes()).is_some(),
                (Kind::User, settings) => settings.users.get(&item.1).is_some(),
                _ => values[0].is_some(),
            } == values[0].is_some();
            if have_differed || !is_explained || !self.nodes().all(is_applied) {
                self.fail(&format!("the nodes have {values:?} for {item:?} after {changes:?}"));
            }

            let first = Change { value: values.swap_remove(0), time: self.now, node: None };
            self.operator.changes.insert(item, vec![first]);
        }
    }

    /// Checks that all nodes come to have the [`EXTRAS`] if they are configured, and the defaults otherwise.
    pub(in crate::clusters) fn check_configured_extras(&mut self) {
        let delay = parameters::lookup("upgrade-delay").expect("a setting");
        let defaults = Settings::default();
        let differ = |world: &Self| {
            world.nodes().map(|(_, node)| node.node.settings.load()).any(|settings| {
                let has_rule = settings.shield.by_exact_prefix(b"extra:").is_some();
                let has_delay = delay.get_for_catalog(&settings) != delay.get_for_catalog(&defaults);
                [has_rule, settings.users.get("extra").is_some(), has_delay] != [world.options.configures_extras; 3]
            })
        };

        self.run_in_rounds_while(CONVERGENCE_TIMEOUT_MS, differ);
        if differ(self) {
            self.fail("the cluster does not follow the configuration of its members");
        }
    }
}
