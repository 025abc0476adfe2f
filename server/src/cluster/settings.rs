//! The settings and the users that belong to the cluster: the last change wins on all nodes.
//!
//! `CONFIG SET` on one node creates a [`Change`]. Every node that receives it applies it if its version is higher than
//! the known one. A node that has not joined yet has its own values with version 0, which any cluster's values replace.
//! The node that starts a cluster raises its own versions to 1. This module has no I/O: the caller sends the changes
//! and applies the values.
//!
//! A user is an entry, too: its name is `user NAME`, and its value contains the user's rules. So changes of different
//! users never replace each other. A deleted user leaves an entry behind, by which other nodes learn of the deletion.
//!
//! Bound: one entry per name, and [`ENTRIES_MAX`] names. So a node also keeps and passes on settings that only newer
//! versions know, without unlimited growth. Of the deleted users the latest `DELETED_MAX` are kept.

use std::{collections::BTreeMap, fmt, sync::Arc};

use rondache_protocol::bus::identity::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use crate::{
    acl::{
        rules,
        user::{DEFAULT_USER, User},
        users::{self, USERS_MAX},
    },
    config::{
        parameters::{self, Parameter},
        settings::{Settings, SettingsCell},
    },
};

/// The largest number of names: as many as there can be users, and room for parameters.
pub const ENTRIES_MAX: usize = USERS_MAX + DELETED_MAX + 1024;
/// Longest name.
const NAME_LEN_MAX: usize = USER.len() + users::NAME_LEN_MAX;
/// Longest value. The rules of the TTL jitter can be long.
const VALUE_LEN_MAX: usize = 256 * 1024;
/// The largest number of deleted users that are remembered. A node that was away for longer than it took to delete so
/// many brings some of them back.
const DELETED_MAX: usize = 1024;

/// The names of users' entries begin with this. No parameter's name contains a blank.
const USER: &str = "user ";
/// The value of a deleted user, before the time of the deletion (Unix time in ms).
const DELETED: &str = "deleted ";

/// Decides which of two changes wins: the later one. If neither node knew the other change, the one of the node with
/// the greater id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// One more than that of the replaced change. 0: a node's own value, which the cluster has not agreed on.
    pub counter: u64,
    /// The node on which it was changed.
    pub node: NodeId,
}

/// A setting's value and its version.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The parameter's name.
    pub name: String,
    /// Its value, as `CONFIG GET` shows it.
    pub value: String,
    /// Decides which of several changes wins.
    pub version: Version,
}

impl fmt::Debug for Change {
    /// Does not show the value, which may be a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.name, self.version)
    }
}

/// A message between nodes: a change, or all settings that a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsMessage {
    /// The changes. Each name occurs once.
    pub changes: Vec<Change>,
}

/// A value of this node that was replaced by another node's. Secret values are hidden.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// The parameter's name.
    pub name: String,
    /// The old value.
    pub own: String,
    /// The new value.
    pub value: String,
    /// Whether the old value had been set on this node: it is neither the default nor an earlier value of the cluster.
    pub is_clash: bool,
}

/// The users of the cluster that a node was in before its start.
#[derive(Clone)]
pub(crate) struct Remembered {
    pub(crate) cluster: ClusterId,
    pub(crate) users: Vec<Change>,
    /// Users that have changed in the node's configuration since, with their rules. `None`: it was removed.
    pub(crate) edits: BTreeMap<String, Option<String>>,
    /// When the node started (Unix time in ms).
    pub(crate) now_ms: u64,
}

/// The cluster's settings as a node knows them.
pub struct SharedSettings {
    node: NodeId,
    entries: BTreeMap<String, (String, Version)>,
    /// Kept aside until the node knows the present users, because these may be out of date.
    remembered: Option<Remembered>,
}

impl fmt::Debug for SharedSettings {
    /// Does not show the values, because one is a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedSettings").field("node", &self.node).finish_non_exhaustive()
    }
}

/// The name of a user's entry.
fn entry_of(user: &str) -> String {
    format!("{USER}{user}")
}

/// When a user was deleted, if it was.
fn deleted_at_ms(value: &str) -> Option<u64> {
    value.strip_prefix(DELETED)?.parse().ok()
}

/// The parameters that belong to the cluster.
pub fn shared_parameters() -> impl Iterator<Item = &'static Parameter> {
    parameters::all().filter(|parameter| parameter.is_of_cluster)
}

impl SharedSettings {
    /// The settings of a node before it joins: its own values, which any cluster's values replace.
    #[must_use]
    pub fn new(node: NodeId, settings: &Settings) -> Self {
        let version = Version { counter: 0, node };
        let own = shared_parameters().map(|parameter| (parameter.name.to_owned(), parameter.get(settings)));
        let users = settings.users.iter().map(|user| (entry_of(user.name()), rules::describe(user)));
        Self {
            node,
            entries: own.chain(users).map(|(name, value)| (name, (value, version))).collect(),
            remembered: None,
        }
    }

    /// Notes that the node was in a cluster before. Its own values count only if it has to start that cluster again.
    pub(super) fn remember(&mut self, remembered: Remembered) {
        self.entries.values_mut().for_each(|(_, version)| version.counter = 0);
        self.remembered = Some(remembered);
    }

    /// Notes that the node has joined or started a cluster. Returns the changes that have to be applied.
    pub(super) fn enter(&mut self, cluster: ClusterId, is_founder: bool) -> Vec<Change> {
        self.remembered.take_if(|remembered| remembered.cluster != cluster);
        let mut changes = Vec::new();
        if is_founder {
            if let Some(Remembered { users, edits, now_ms, .. }) = self.remembered.take() {
                changes = self.merge(SettingsMessage { changes: users });
                changes.extend(edits.into_iter().map(|(name, rules)| self.set_user(&name, rules, now_ms)));
            }
            self.found();
        }
        changes
    }

    /// Merges the remembered users, once the present ones are known. Returns the changes that the cluster has missed.
    pub(super) fn merge_remembered(&mut self) -> Vec<Change> {
        let knows_users = self.knows_users();
        let remembered = self.remembered.take_if(|_| knows_users);
        remembered.map(|remembered| self.merge(SettingsMessage { changes: remembered.users })).unwrap_or_default()
    }

    /// The users among [`message`](Self::message). Empty until the node knows them all.
    pub(super) fn users(&self) -> Vec<Change> {
        let mut changes = if self.knows_users() { self.message().changes } else { Vec::new() };
        changes.retain(|change| change.name.starts_with(USER));
        changes
    }

    /// Makes this node's values those of a new cluster.
    pub fn found(&mut self) {
        for (_, version) in self.entries.values_mut() {
            version.counter = version.counter.max(1);
        }
    }

    /// Records a change made on this node. Returns it for the other nodes.
    pub fn set(&mut self, name: &str, value: String) -> Change {
        let counter = self.entries.get(name).map_or(0, |(_, version)| version.counter) + 1;
        let version = Version { counter, node: self.node };
        self.entries.insert(name.to_owned(), (value.clone(), version));
        self.limit_deleted();
        Change { name: name.to_owned(), value, version }
    }

    /// Records that a user was changed on this node. `rules` are its new ones, or `None` if it was deleted. Returns the
    /// change for the other nodes.
    pub fn set_user(&mut self, name: &str, rules: Option<String>, now_ms: u64) -> Change {
        self.set(&entry_of(name), rules.unwrap_or_else(|| format!("{DELETED}{now_ms}")))
    }

    /// Forgets the users that were deleted first. All nodes forget the same ones, so that they do not send them to each
    /// other again.
    fn limit_deleted(&mut self) {
        let users = self.entries.iter().filter(|(name, _)| name.starts_with(USER));
        let deleted = users.filter_map(|(name, (value, _))| Some((deleted_at_ms(value)?, name)));
        let mut deleted: Vec<(u64, &String)> = deleted.collect();
        if let Some(excess) = deleted.len().checked_sub(DELETED_MAX).filter(|excess| *excess > 0) {
            deleted.sort_unstable();
            let forgotten: Vec<String> = deleted.into_iter().take(excess).map(|(_, name)| name.clone()).collect();
            forgotten.iter().for_each(|name| drop(self.entries.remove(name)));
        }
    }

    /// Merges the settings of another node. Returns the changes that have to be applied.
    pub fn merge(&mut self, message: SettingsMessage) -> Vec<Change> {
        let mut won = Vec::new();
        for change in message.changes {
            let known = self.entries.get(&change.name);
            let is_newer = known.is_none_or(|(_, version)| change.version > *version);
            let fits = change.name.len() <= NAME_LEN_MAX
                && change.value.len() <= VALUE_LEN_MAX
                && (known.is_some() || self.entries.len() < ENTRIES_MAX);
            // A value that the cluster has not agreed on does not apply to other nodes.
            if is_newer && fits && change.version.counter > 0 {
                let is_change = known.is_none_or(|(value, _)| *value != change.value);
                self.entries.insert(change.name.clone(), (change.value.clone(), change.version));
                if is_change {
                    won.push(change);
                }
            }
        }
        self.limit_deleted();
        self.leave_own_users(&mut won);
        won
    }

    /// Removes this node's own users once it knows those of its cluster.
    fn leave_own_users(&mut self, won: &mut Vec<Change>) {
        if !self.knows_users() {
            return;
        }
        let is_own =
            |(name, (_, version)): &(&String, &(String, Version))| version.counter == 0 && name.starts_with(USER);
        let own: Vec<String> = self.entries.iter().filter(is_own).map(|(name, _)| name.clone()).collect();
        for name in own {
            if let Some((_, version)) = self.entries.remove(&name) {
                won.push(Change { name, value: format!("{DELETED}0"), version });
            }
        }
    }

    /// Whether this node knows the cluster's users, and so whether clients need a password.
    #[must_use]
    pub fn knows_users(&self) -> bool {
        self.entries.get(&entry_of(DEFAULT_USER)).is_some_and(|(_, version)| version.counter > 0)
    }

    /// All settings that the cluster has agreed on, as this node knows them.
    #[must_use]
    pub fn message(&self) -> SettingsMessage {
        let agreed = self.entries.iter().filter(|(_, (_, version))| version.counter > 0);
        let changes = agreed
            .map(|(name, (value, version))| Change { name: name.clone(), value: value.clone(), version: *version })
            .collect();
        SettingsMessage { changes }
    }

    /// A digest of these settings. Nodes with the same digest need not send each other anything.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        for (name, (value, version)) in self.entries.iter().filter(|(_, (_, version))| version.counter > 0) {
            hash.update(name.as_bytes());
            hash.update(&[0]);
            hash.update(value.as_bytes());
            hash.update(&version.counter.to_le_bytes());
            hash.update(&version.node.0.to_le_bytes());
        }
        hash.digest()
    }
}

/// Applies changes of other nodes to the node's settings. Returns the replaced values, without those of users. A value
/// that this version of the program cannot read is skipped with a warning.
pub fn put_into_force(cell: &SettingsCell, changes: &[Change]) -> Vec<Replaced> {
    let defaults = Settings::default();
    let mut replaced = Vec::new();
    let changed = cell.update(|settings| {
        for change in changes {
            if let Some(user) = change.name.strip_prefix(USER) {
                put_user(settings, user, &change.value);
                continue;
            }
            let Some(parameter) = parameters::lookup(&change.name).filter(|parameter| parameter.is_of_cluster) else {
                continue;
            };
            let own = parameter.get(settings);
            if let Err(refusal) = parameter.set(settings, &change.value) {
                tracing::warn!(setting = change.name, refusal, "this version cannot read a setting of the cluster");
                continue;
            }
            if own != change.value {
                let is_clash = own != parameter.get(&defaults);
                let shown = |value| if parameter.is_secret { "(hidden)".to_owned() } else { value };
                let (own, value) = (shown(own), shown(change.value.clone()));
                replaced.push(Replaced { name: change.name.clone(), own, value, is_clash });
            }
        }
        Ok::<(), std::convert::Infallible>(())
    });
    let Ok(()) = changed;
    replaced
}

/// Applies the changes of users to the settings of a node that does not run yet.
pub(crate) fn put_users(settings: &mut Settings, changes: &[Change]) {
    for change in changes {
        if let Some(user) = change.name.strip_prefix(USER) {
            put_user(settings, user, &change.value);
        }
    }
}

/// Applies the change of a user.
fn put_user(settings: &mut Settings, name: &str, value: &str) {
    let users = Arc::make_mut(&mut settings.users);
    let changed = match deleted_at_ms(value) {
        Some(_) => users.remove(name).map(drop),
        None => rules::read(name, value, false).map_err(Into::into).and_then(|user| users.put(user)),
    };
    if let Err(refusal) = changed {
        // It could have lost permissions, so its old ones must not stay.
        tracing::warn!(name, %refusal, "this version cannot read a user of the cluster, which cannot log in here");
        let _ = users.put(User::new(name, false));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node(id: u128) -> SharedSettings {
        SharedSettings::new(NodeId(id), &Settings::default())
    }

    fn value<'a>(node: &'a SharedSettings, name: &str) -> &'a str {
        &node.entries[name].0
    }

    #[test]
    fn change_is_applied_by_another_node() {
        let (mut a, mut b) = (node(1), node(2));
        let change = a.set("replicas", "2".to_owned());
        assert_eq!(b.merge(SettingsMessage { changes: vec![change.clone()] }), [change]);
        assert_eq!(value(&b, "replicas"), "2");
        assert_eq!(a.digest(), b.digest());
    }

    #[test]
    fn joiner_takes_the_clusters_values() {
        let (mut founder, mut joiner) = (node(1), node(u128::MAX));
        founder.found();
        joiner.entries.get_mut("replicas").unwrap().0 = "3".to_owned();
        assert_eq!(founder.merge(joiner.message()), []);
        let won = joiner.merge(founder.message());
        assert_eq!(won.iter().map(|change| change.name.as_str()).collect::<Vec<_>>(), ["replicas"]);
        assert_eq!((value(&joiner, "replicas"), value(&founder, "replicas")), ("1", "1"));
    }

    #[test]
    fn later_change_wins_over_an_earlier_one_of_a_greater_node() {
        let (mut a, mut b) = (node(1), node(2));
        let early = b.set("replicas", "5".to_owned());
        a.merge(SettingsMessage { changes: vec![early.clone()] });
        let late = a.set("replicas", "6".to_owned());
        b.merge(SettingsMessage { changes: vec![late, early] });
        assert_eq!(value(&b, "replicas"), "6");
    }

    #[test]
    fn applied_changes_return_the_replaced_values() {
        let mut settings = Settings::default();
        settings.cluster.replicas = 3;
        let cell = SettingsCell::new(settings);
        let version = Version { counter: 1, node: NodeId(1) };
        let change = |name: &str, value: &str| Change { name: name.to_owned(), value: value.to_owned(), version };
        let changes = [
            change("replicas", "2"),
            change("ttl-jitter", "5"),
            change("replicas", "x"),
            change("maxmemory", "1"),
            change("new", "1"),
        ];
        let replaced = put_into_force(&cell, &changes);
        let told: Vec<_> =
            replaced.iter().map(|r| (r.name.as_str(), r.own.as_str(), r.value.as_str(), r.is_clash)).collect();
        assert_eq!(told, [("replicas", "3", "2", true), ("ttl-jitter", "10", "5", false)]);
        let settings = cell.load();
        assert_eq!((settings.cluster.replicas, settings.ttl_jitter_percent, settings.maxmemory_bytes), (2, 5, 0));
    }

    /// A node whose configuration names a user.
    fn node_with_user(id: u128, user: &str) -> (SharedSettings, SettingsCell) {
        let mut settings = Settings::default();
        Arc::make_mut(&mut settings.users).set(user.as_bytes(), &[], false).unwrap();
        (SharedSettings::new(NodeId(id), &settings), SettingsCell::new(settings))
    }

    fn users(cell: &SettingsCell) -> Vec<String> {
        let described = rules::describe;
        cell.load().users.iter().map(|user| format!("{} {}", user.name(), described(user))).collect()
    }

    #[test]
    fn joiner_has_the_clusters_users_and_no_others() {
        let (mut founder, _) = node_with_user(1, "ours");
        founder.found();
        founder.set_user("new", Some("on nopass ~* resetchannels -@all +get".to_owned()), 0);
        let (mut joiner, cell) = node_with_user(2, "mine");
        assert!(founder.knows_users() && !joiner.knows_users());
        let won = joiner.merge(founder.message());
        assert_eq!(put_into_force(&cell, &won), []);
        assert!(joiner.knows_users());
        assert_eq!(
            users(&cell),
            [
                "default on nopass ~* &* +@all",
                "new on nopass ~* resetchannels -@all +get",
                "ours off resetchannels -@all",
            ]
        );
        assert_eq!(joiner.digest(), founder.digest());
    }

    #[test]
    fn deleted_user_does_not_come_back() {
        let (mut a, _) = node_with_user(1, "u");
        a.found();
        let (mut b, cell) = node_with_user(2, "x");
        put_into_force(&cell, &b.merge(a.message()));
        let earlier = a.message();
        let deletion = b.set_user("u", None, 5);
        a.merge(SettingsMessage { changes: vec![deletion] });
        a.merge(earlier.clone());
        b.merge(earlier);
        assert_eq!(a.message(), b.message());
        put_into_force(&cell, &a.message().changes);
        assert_eq!(users(&cell), ["default on nopass ~* &* +@all"]);
    }

    #[test]
    fn nodes_forget_the_same_deleted_users() {
        let (mut a, mut b) = (node(1), node(2));
        a.found();
        b.merge(a.message());
        for number in 0..DELETED_MAX as u64 + 10 {
            let node = if number % 2 == 0 { &mut a } else { &mut b };
            node.set_user(&number.to_string(), None, number);
        }
        for _ in 0..2 {
            b.merge(a.message());
            a.merge(b.message());
        }
        assert_eq!(a.message(), b.message());
        let deleted = a.entries.values().filter_map(|(value, _)| deleted_at_ms(value));
        assert_eq!((deleted.clone().count(), deleted.min()), (DELETED_MAX, Some(10)));
    }

    #[test]
    fn user_that_cannot_be_read_loses_its_permissions() {
        let (_, cell) = node_with_user(1, "u");
        let version = Version { counter: 1, node: NodeId(2) };
        let change = Change { name: "user u".to_owned(), value: "on nopass +newer".to_owned(), version };
        put_into_force(&cell, &[change]);
        assert_eq!(users(&cell)[1], "u off resetchannels -@all");
    }

    #[test]
    fn passwords_are_never_shown() {
        let mut founder = node(1);
        founder.found();
        founder.set_user("u", Some(format!("on #{}", "a".repeat(64))), 0);
        let (message, cell) = (founder.message(), SettingsCell::new(Settings::default()));
        let won = node(2).merge(message.clone());
        let replaced = put_into_force(&cell, &won);
        assert!(!format!("{message:?} {won:?} {replaced:?} {founder:?} {cell:?}").contains("aaaa"));
    }

    #[test]
    fn too_long_names_and_too_many_settings_are_ignored() {
        let mut a = node(1);
        let version = Version { counter: 1, node: NodeId(2) };
        let named = |name: String| Change { name, value: String::new(), version };
        let mut changes = vec![named("x".repeat(NAME_LEN_MAX + 1))];
        changes.extend((0..2 * ENTRIES_MAX).map(|index| named(format!("new-{index}"))));
        a.merge(SettingsMessage { changes });
        assert_eq!(a.entries.len(), ENTRIES_MAX);
    }

    proptest! {
        #[test]
        fn nodes_agree_for_any_order_of_messages(
            sets in prop::collection::vec((0_usize..3, 0_usize..3, 0_u8..9), 1..20),
            deliveries in prop::collection::vec((0_usize..3, 0_usize..3), 0..30),
        ) {
            let names = ["replicas", "write-acks", "ttl-jitter"];
            let mut nodes = [node(1), node(2), node(3)];
            nodes[0].found();
            let mut deliveries = deliveries.into_iter();
            for (at, name, value) in sets {
                nodes[at].set(names[name], value.to_string());
                if let Some((from, to)) = deliveries.next() {
                    let message = nodes[from].message();
                    nodes[to].merge(message);
                }
            }
            for _ in 0..2 {
                for (from, to) in [(0, 1), (1, 2), (2, 0), (2, 1), (1, 0), (0, 2)] {
                    let message = nodes[from].message();
                    nodes[to].merge(message);
                }
            }
            prop_assert_eq!(nodes[0].message(), nodes[1].message());
            prop_assert_eq!(nodes[1].message(), nodes[2].message());
        }
    }
}
