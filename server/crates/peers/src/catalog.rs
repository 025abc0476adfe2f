//! The catalog: what a cluster knows besides keys. It is one map that every node has, with an entry for each setting,
//! user, shield rule, library and loaded script. One more entry lists the members that have missed a stop.
//!
//! - Of two changes of an item the later one wins, by a hybrid logical clock (Kulkarni et al., OPODIS 2014). A deletion
//!   leaves a tombstone. Many old tombstones of one kind are replaced by a *range tombstone*, as in RocksDB: it deletes
//!   all older items of that kind, except those that it lists. So no node can bring a deleted item back.
//! - A node's configuration fills the catalog when that node starts a cluster. Later, a configured value takes effect
//!   only if all members have it, and it differs from the previously configured value. An item that no command has set
//!   has its default while no member's configuration names it.
//!
//! This module has no I/O. The caller sends the changes, and applies them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use rondache_acl::{
    rules,
    user::{DEFAULT_USER, User},
    users::USERS_MAX,
};
use rondache_config::{parameters, settings::Settings, shield};
use rondache_protocol::{
    bus::identity::{ClusterId, NodeId},
    time::UnixTime,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The largest number of entries, tombstones included.
const ENTRIES_MAX: usize = 2 * (USERS_MAX + 64 * 1024);
/// The maximum length of a value, and the approximate maximum length of a message.
const VALUE_LEN_MAX: usize = 4 * 1024 * 1024;
/// With more tombstones of one kind than this, the old ones are replaced by a range tombstone.
const TOMBSTONES_MAX: usize = 1024;
/// A tombstone is old after this time. Every item that was created before it has reached all connected members by then.
const TOMBSTONE_AGE_MS_MIN: u64 = 5_000;
/// The kinds of items that can be deleted.
const DELETABLE_KINDS: [Kind; 4] = [Kind::User, Kind::Rule, Kind::Library, Kind::Script];

/// The setting with the shield rules. Each rule is a separate catalog item.
pub const SHIELD_RULES: &str = "shield-rules";

/// The kinds of items. Libraries and scripts are *code*. A separate task applies them, because they must be compiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A parameter that all nodes share, as `CONFIG GET` shows it.
    Setting,
    /// A user's rules, with hashes for its passwords.
    User,
    /// The options of the shield's rule for a prefix.
    Rule,
    /// Bookkeeping, which changes no setting. Most entries are for another item: the hash of the configured value on
    /// which all members last agreed, after "was" if the item has been reset since.
    Configured,
    /// The cluster version: see [`super::version`].
    Version,
    /// A library of functions.
    Library,
    /// A script from SCRIPT LOAD, by its digest.
    Script,
}

impl Kind {
    pub(crate) fn is_code(self) -> bool {
        matches!(self, Self::Library | Self::Script)
    }
}

/// An item's kind and name.
pub type ItemKey = (Kind, String);

/// Decides which of two changes wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Unix time in ms, raised if needed to exceed that of every known change. Values from the configuration of the
    /// cluster's first node have the time 1.
    pub time: u64,
    /// The node on which the change was made.
    pub node: NodeId,
}

/// An item's value and its version.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The item.
    pub item: ItemKey,
    /// The new value. `None`: the item was deleted.
    pub value: Option<String>,
    /// When and on which node the change was made.
    pub version: Version,
}

impl Change {
    /// The change with the higher rank wins. Two nodes whose views differ can make range tombstones of one version:
    /// then the one that spares less.
    fn rank(&self) -> impl Ord {
        (self.version, Reverse(self.value.as_ref().map(String::len)), &self.value)
    }
}

impl fmt::Debug for Change {
    /// Does not show the value, which may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.item, self.version)
    }
}

/// The items that a node's configuration sets explicitly, each with a hash of its value.
pub type ConfiguredHashes = Vec<(ItemKey, u64)>;

/// The catalog of the cluster that a node was in before its start.
#[derive(Clone)]
pub struct SavedCatalog {
    /// The cluster whose catalog this was.
    pub cluster: ClusterId,
    /// The latest change of each entry.
    pub changes: Vec<Change>,
    /// The items that the operator has changed in the node's configuration since the catalog was saved.
    pub edited: Vec<ItemKey>,
}

/// The catalog, as one node knows it.
pub struct Catalog {
    node: NodeId,
    /// The time of the latest change.
    clock: u64,
    entries: BTreeMap<ItemKey, Change>,
    /// The items' values in this node's own configuration, including defaults. `configured` lists the explicit ones.
    own: BTreeMap<ItemKey, String>,
    configured: ConfiguredHashes,
    /// Whether the node's configuration named the default user before the last restart or reload.
    had_password: bool,
    started_at: UnixTime,
    /// The cluster versions that this binary speaks.
    versions: (u16, u16),
    /// The catalog saved by the previous run. It may be outdated, so it is set aside until the node has the current
    /// catalog.
    saved_catalog: Option<SavedCatalog>,
}

impl fmt::Debug for Catalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Catalog").field("entries", &self.entries.len()).finish_non_exhaustive()
    }
}

/// Returns the catalog items that `settings` holds (parameters, users and shield rules), with their values.
fn catalog_items_in_settings(settings: &Settings) -> BTreeMap<ItemKey, String> {
    let shared = parameters::all().filter(|parameter| parameter.is_cluster_wide && parameter.name != SHIELD_RULES);
    let shared =
        shared.map(|parameter| ((Kind::Setting, parameter.name.to_owned()), parameter.get_for_catalog(settings)));
    let users = settings.users.iter().map(|user| ((Kind::User, user.name().to_string()), rules::describe(user)));
    let rules = shield::rules_as_text(&settings.shield).map(|(prefix, options)| ((Kind::Rule, prefix), options));
    shared.chain(users).chain(rules).collect()
}

/// Returns the items that the configuration sets explicitly. For all other items a node adopts the cluster's value.
pub fn explicitly_configured_items(settings: &Settings) -> ConfiguredHashes {
    let defaults = catalog_items_in_settings(&Settings::default());
    let is_named = |(item, value): &(ItemKey, String)| {
        defaults.get(item) != Some(value) || settings.cluster.configured.iter().any(|name| *name == item.1)
    };
    let values = catalog_items_in_settings(settings).into_iter().filter(is_named);
    values.map(|(item, value)| (item, xxh3_64(value.as_bytes()))).collect()
}

fn contains_item(configured: &ConfiguredHashes, item: &ItemKey) -> bool {
    configured.iter().any(|(named, _)| named == item)
}

/// Splits a user's ACL rules into password rules and all other rules.
fn split_passwords(rules: &str) -> (Vec<&str>, Vec<&str>) {
    rules.split(' ').partition(|rule| rule.starts_with('#') || *rule == "nopass")
}

/// The key of the entry that stores the hash of an item's configured value.
fn configured_hash_key((kind, name): &ItemKey) -> ItemKey {
    (Kind::Configured, format!("{kind:?} {name}"))
}

/// The key of a kind's range tombstone. Its value lists the [`name_hash`] of each item that it spares.
fn range_tombstone_key(kind: Kind) -> ItemKey {
    (Kind::Configured, format!("older {kind:?}"))
}

fn name_hash((_, name): &ItemKey) -> String {
    format!("{:x}", xxh3_64(name.as_bytes()))
}

/// Builds the entry for a cluster version. The number also serves as its timestamp, so the highest version wins, and
/// all nodes build identical entries.
pub(super) fn cluster_version_entry(number: u16) -> Change {
    let version = Version { time: number.into(), node: NodeId(0) };
    Change { item: (Kind::Version, String::new()), value: Some(number.to_string()), version }
}

/// Returns the cluster version, if `changes` contains it.
pub fn cluster_version_in<'a>(mut changes: impl Iterator<Item = &'a Change>) -> Option<u16> {
    changes.find(|change| change.item.0 == Kind::Version)?.value.as_ref()?.parse().ok()
}

/// The key of the entry that lists the processes which have missed a stop of the cluster, as JSON.
pub(super) fn missed_stop_key() -> ItemKey {
    (Kind::Configured, "missed stop".to_owned())
}

fn default_user_key() -> ItemKey {
    (Kind::User, DEFAULT_USER.to_owned())
}

impl Catalog {
    /// The empty catalog of a node that is in no cluster yet.
    pub fn new(node: NodeId, settings: &Settings, started_at: UnixTime) -> Self {
        let own = catalog_items_in_settings(settings);
        let configured = explicitly_configured_items(settings);
        Self {
            node,
            clock: 0,
            entries: BTreeMap::new(),
            own,
            configured,
            had_password: false,
            started_at,
            versions: settings.cluster.versions,
            saved_catalog: None,
        }
    }

    /// Records a reloaded configuration as this node's own, as if the node had been started with it now. The shared
    /// entries change only later, in `apply_agreed_config`. Returns the items to apply at once: at most the default
    /// user, if its configuration has changed.
    pub(super) fn reconfigure(&mut self, settings: &Settings, now: UnixTime) -> Vec<ItemKey> {
        let own = catalog_items_in_settings(settings);
        let has_other_password = own.get(&default_user_key()) != self.own.get(&default_user_key());
        self.had_password |= contains_item(&self.configured, &default_user_key());
        self.own = own;
        self.configured = explicitly_configured_items(settings);
        if has_other_password {
            self.started_at = now;
        }
        Vec::from_iter((has_other_password && self.is_initialized()).then(default_user_key))
    }

    /// Whether the node has its cluster's catalog, and so knows whether clients need a password.
    pub fn is_initialized(&self) -> bool {
        self.entries.contains_key(&default_user_key())
    }

    /// An item's value. `None`: the item is unknown or deleted.
    pub(crate) fn get(&self, item: &ItemKey) -> Option<&str> {
        self.entries.get(item)?.value.as_deref()
    }

    /// The items of a kind, without deleted ones.
    pub(crate) fn live_items_of(&self, kind: Kind) -> impl Iterator<Item = &ItemKey> {
        self.entries
            .values()
            .filter(move |change| change.item.0 == kind && change.value.is_some())
            .map(|change| &change.item)
    }

    /// The items that this node's configuration sets explicitly, each with a hash of its value.
    pub fn configured_hashes(&self) -> &ConfiguredHashes {
        &self.configured
    }

    /// Fills the missing entries from this node's settings. Called when the node starts a cluster.
    pub(crate) fn fill_from_own_settings(&mut self) {
        let version = Version { time: 1, node: self.node };
        let markers = self.configured.iter().map(|(item, hash)| (configured_hash_key(item), hash.to_string()));
        for (item, value) in self.own.clone().into_iter().chain(markers) {
            self.entries.entry(item.clone()).or_insert(Change { item, value: Some(value), version });
        }
    }

    /// Clears the entries, and sets the catalog of the node's previous run aside until the node is in a cluster.
    pub(super) fn stash_saved_catalog(&mut self, saved_catalog: SavedCatalog) {
        self.entries.clear();
        self.saved_catalog = Some(saved_catalog);
    }

    /// Called when the node has joined or started a cluster. Drops a saved catalog of another cluster. If this node
    /// started the cluster, fills the catalog from the saved one and from its configuration. Returns the items to
    /// apply.
    pub(super) fn on_cluster_entered(&mut self, cluster: ClusterId, is_founder: bool, now: UnixTime) -> Vec<ItemKey> {
        self.saved_catalog.take_if(|saved_catalog| saved_catalog.cluster != cluster);
        self.had_password |= self.saved_catalog.iter().any(|saved| saved.edited.contains(&default_user_key()));
        let Some(SavedCatalog { changes, edited, .. }) = self.saved_catalog.take_if(|_| is_founder) else {
            if !is_founder {
                return Vec::new();
            }
            self.fill_from_own_settings();
            return self.merge(vec![cluster_version_entry(self.versions.1)]);
        };

        // If the saved catalog names no cluster version, the cluster has the first one. A restart must not make it jump
        // to this binary's newest version.
        let mut items = self.merge(vec![cluster_version_entry(super::version::FIRST_VERSION)]);
        items.extend(self.merge(changes));
        if self.is_initialized() {
            items.extend(edited.iter().flat_map(|item| self.set_from_own_config(item, now)).map(|change| change.item));
        }

        self.fill_from_own_settings();
        items.extend(edited.into_iter().chain(self.apply_range_tombstones()));
        items
    }

    /// Records a change on this node, and returns it for the other nodes. `None` deletes the item. A change that
    /// exceeds the catalog's limits is returned too, but not stored.
    pub fn set(&mut self, item: ItemKey, value: Option<String>, now: UnixTime) -> Change {
        self.clock = now.as_ms().max(self.clock.saturating_add(1)).max(2);
        let change = Change { item, value, version: Version { time: self.clock, node: self.node } };
        if self.is_within_limits(&change) {
            self.entries.insert(change.item.clone(), change.clone());
        } else {
            tracing::warn!(item = ?change.item, "too large or too many: members that join later will not get this item");
        }
        change
    }

    /// Records the current values of these settings and users, and returns the changes. The item `shield-rules` stands
    /// for every rule that has changed.
    pub(crate) fn record_current_values(
        &mut self,
        settings: &Settings,
        items: &[ItemKey],
        now: UnixTime,
    ) -> Vec<Change> {
        let value_of = |(kind, name): &ItemKey| match kind {
            Kind::User => settings.users.get(name).map(|user| rules::describe(user)),
            _ => parameters::lookup(name).map(|parameter| parameter.get_for_catalog(settings)),
        };

        let (rules, items): (Vec<&ItemKey>, Vec<&ItemKey>) =
            items.iter().partition(|item| item.0 == Kind::Setting && item.1 == SHIELD_RULES);
        let mut values: BTreeMap<ItemKey, Option<String>> =
            items.into_iter().map(|item| (item.clone(), value_of(item))).collect();

        if !rules.is_empty() {
            values.extend(self.live_items_of(Kind::Rule).map(|item| (item.clone(), None)));
            values.extend(
                shield::rules_as_text(&settings.shield).map(|(prefix, options)| ((Kind::Rule, prefix), Some(options))),
            );
            values.retain(|item, value| item.0 != Kind::Rule || self.get(item) != value.as_deref());
        }

        values.into_iter().map(|(item, value)| self.set(item, value, now)).collect()
    }

    /// Gives an item the value from this node's configuration, which may be its default.
    fn set_from_own_config(&mut self, item: &ItemKey, now: UnixTime) -> [Change; 2] {
        let hash = self.configured.iter().find(|(named, _)| named == item).map(|(_, hash)| hash.to_string());
        let hash = hash.unwrap_or_else(|| format!("was {}", self.get(&configured_hash_key(item)).unwrap_or_default()));
        [(item.clone(), self.configured_value(item)), (configured_hash_key(item), Some(hash))]
            .map(|(item, value)| self.set(item, value, now))
    }

    /// Returns an item's value in this node's configuration. Exception: if the configuration gives the default user
    /// only a password, the result combines that password with the permissions that ACL SETUSER has set.
    fn configured_value(&self, item: &ItemKey) -> Option<String> {
        let own = self.own.get(item)?;
        let (passwords, permissions) = split_passwords(own);
        let is_only_password = || permissions == split_passwords(&rules::describe(&User::unrestricted(DEFAULT_USER))).1;
        Some(match self.get(item).filter(|_| !self.is_as_configured(item)).map(|rules| split_passwords(rules).1) {
            Some(present) if *item == default_user_key() && present != permissions && is_only_password() => {
                [present, passwords].concat().join(" ")
            }
            _ => own.clone(),
        })
    }

    /// The items whose value in this node's configuration differs from the last configuration that the cluster agreed
    /// on.
    pub fn unagreed_config_items(&self) -> impl Iterator<Item = &(ItemKey, u64)> {
        self.configured.iter().filter(|(item, hash)| self.get(&configured_hash_key(item)) != Some(&hash.to_string()))
    }

    /// Whether an item was configured, and no command has changed it since.
    fn is_as_configured(&self, item: &ItemKey) -> bool {
        self.get(&configured_hash_key(item))
            .is_some_and(|hash| self.get(item).is_none_or(|value| xxh3_64(value.as_bytes()).to_string() == hash))
    }

    /// Whether a command has changed the item since a configuration last did.
    fn is_set_by_command(&self, item: &ItemKey) -> bool {
        let version = |item| self.entries.get(item).map(|change| change.version);
        version(item) > version(&configured_hash_key(item))
    }

    /// Whether a change of this node's configuration has yet to take effect.
    pub fn has_pending_config(&self) -> bool {
        let item = default_user_key();
        self.unagreed_config_items().next().is_some()
            || self.had_password && !contains_item(&self.configured, &item) && self.is_as_configured(&item)
    }

    /// Resets the items that no command has set, and that neither this node nor another member (`others`) configures.
    /// The default user is reset only by a node from whose own configuration it was removed. Otherwise a cluster would
    /// lose its password with the one member that has it.
    pub(crate) fn reset_unconfigured_items(&mut self, others: &[&ConfiguredHashes], now: UnixTime) -> Vec<Change> {
        let named =
            BTreeSet::from_iter(others.iter().copied().chain([&self.configured]).flatten().map(|(item, _)| item));
        let items = [Kind::Setting, Kind::User, Kind::Rule].into_iter().flat_map(|kind| self.live_items_of(kind));
        let items = items.filter(|item| !named.contains(item) && (self.had_password || **item != default_user_key()));
        let items =
            Vec::from_iter(items.filter(|item| self.is_as_configured(item) && !self.is_set_by_command(item)).cloned());
        let reset = |item| {
            tracing::warn!(?item, "no member has this in its configuration any more, so its default applies");
            self.set_from_own_config(item, now)
        };
        items.iter().flat_map(reset).collect()
    }

    /// Applies each newly configured value that all other members (`others`) have configured too, and returns the
    /// changes. A value that was reset, because its member was away, needs no agreement.
    pub(crate) fn apply_agreed_config(&mut self, others: &[&ConfiguredHashes], now: UnixTime) -> Vec<Change> {
        let was_reset = |(item, hash): &(ItemKey, u64)| {
            self.get(&configured_hash_key(item)) == Some(&format!("was {hash}")) && !self.is_set_by_command(item)
        };
        let agreed = self.unagreed_config_items().filter(|mine| {
            self.is_initialized() && (was_reset(mine) || others.iter().all(|theirs| theirs.contains(mine)))
        });
        let agreed: Vec<ItemKey> = agreed.map(|(item, _)| item.clone()).collect();
        agreed.iter().flat_map(|item| self.set_from_own_config(item, now)).collect()
    }

    fn is_within_limits(&self, change: &Change) -> bool {
        let len = change.item.1.len() + change.value.as_ref().map_or(0, String::len);
        // Scripts must leave room for users and settings.
        let entries_max = if change.item.0 == Kind::Script { ENTRIES_MAX / 2 } else { ENTRIES_MAX };
        len <= VALUE_LEN_MAX && (self.entries.len() < entries_max || self.entries.contains_key(&change.item))
    }

    /// Merges the changes of another node. Returns the items that have to be applied.
    pub(crate) fn merge(&mut self, changes: Vec<Change>) -> Vec<ItemKey> {
        let was_known = self.is_initialized();
        let mut items = Vec::new();
        for change in changes {
            let known = self.entries.get(&change.item);
            if known.is_none_or(|known| change.rank() > known.rank()) && self.is_within_limits(&change) {
                self.clock = self.clock.max(change.version.time);
                let is_other = known.is_none_or(|known| known.value != change.value);
                items.extend(is_other.then(|| change.item.clone()));
                self.entries.insert(change.item.clone(), change);
            }
        }

        items.extend(self.apply_range_tombstones());
        if self.is_initialized() && !was_known {
            // Users and rules from this node's configuration are removed unless the cluster has them too.
            items.extend(self.own.keys().filter(|item| item.0 != Kind::Setting && self.get(item).is_none()).cloned());
        }

        // Apply the default user again if its agreed configuration has changed: `with_own_password` depends on it.
        items.extend(
            items
                .contains(&configured_hash_key(&default_user_key()))
                .then(default_user_key)
                .filter(|_| self.is_initialized()),
        );
        items
    }

    /// Removes the entries that range tombstones cover, and returns the items that are deleted by that.
    fn apply_range_tombstones(&mut self) -> Vec<ItemKey> {
        let mut deleted = Vec::new();
        for kind in DELETABLE_KINDS {
            let Some(range) = self.entries.get(&range_tombstone_key(kind)).cloned() else { continue };
            let spared = BTreeSet::from_iter(range.value.as_deref().unwrap_or_default().split(' '));
            let covered = self.entries.extract_if(.., |item, change| {
                item.0 == kind && change.version <= range.version && !spared.contains(&*name_hash(item))
            });
            deleted.extend(covered.filter(|(_, change)| change.value.is_some()).map(|(item, _)| item));
        }
        deleted
    }

    /// Takes the changes saved by the previous run, which the cluster may have missed. Returns nothing until the node
    /// has the current catalog. Leaves out a cluster version above `version_max`.
    pub(super) fn take_saved_changes(&mut self, version_max: u16) -> Vec<Change> {
        let is_known = self.is_initialized();
        let changes =
            self.saved_catalog.take_if(|_| is_known).into_iter().flat_map(|saved_catalog| saved_catalog.changes);
        changes
            .filter(|change| cluster_version_in([change].into_iter()).is_none_or(|version| version <= version_max))
            .collect()
    }

    /// Replaces old tombstones by range tombstones if there are too many, and returns those. Only one node of a cluster
    /// may do that, and it must have all entries: the others delete the old items that it lacks.
    pub(super) fn compact_tombstones(&mut self, now: UnixTime) -> Vec<Change> {
        let range_of = |kind| {
            let tombstones = self.entries.values().filter(|change| change.item.0 == kind && change.value.is_none());
            let old =
                tombstones.map(|change| change.version).filter(|it| it.time + TOMBSTONE_AGE_MS_MIN <= now.as_ms());
            let version = old.clone().nth(TOMBSTONES_MAX).and_then(|_| old.max())?;
            let spared = Vec::from_iter(self.live_items_of(kind).map(name_hash)).join(" ");
            Some(Change { item: range_tombstone_key(kind), value: Some(spared), version })
        };
        let ranges = Vec::from_iter(DELETABLE_KINDS.into_iter().filter_map(range_of));
        if !ranges.is_empty() {
            self.merge(ranges.clone());
        }
        ranges
    }

    /// All entries, with libraries and scripts last.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        self.entries.values()
    }

    /// A hash of the catalog. Nodes with equal digests are in sync. The versions of libraries and scripts are left out,
    /// because each node assigns its own.
    pub fn digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        for Change { item, value, version } in self.entries.values() {
            // Avoid the trait `Hash`, whose output may change with the compiler.
            hash.update(&[item.0 as u8, u8::from(value.is_some())]);
            for text in [&item.1].into_iter().chain(value) {
                hash.update(&(text.len() as u64).to_le_bytes());
                hash.update(text.as_bytes());
            }
            if !item.0.is_code() {
                hash.update(&version.time.to_le_bytes());
                hash.update(&version.node.0.to_le_bytes());
            }
        }
        hash.digest()
    }

    /// Applies items to the settings. A value that this binary cannot read causes a warning: a setting or rule is then
    /// skipped, and a user loses all permissions.
    pub(crate) fn apply(&self, settings: &mut Settings, items: &[ItemKey]) {
        for item @ (kind, name) in items {
            let applied = match (kind, self.get(item)) {
                (Kind::User, rules) => {
                    put_user(settings, name, rules.map(|rules| self.with_own_password(item, rules)).as_deref())
                }
                (Kind::Rule, options) => {
                    shield::with_rule(&settings.shield, name, options).map(|rules| settings.shield = rules)
                }
                (Kind::Version, value) => {
                    settings.cluster.version = value.and_then(|number| number.parse().ok()).unwrap_or(0);
                    Ok(())
                }
                (Kind::Setting, Some(value)) => {
                    match parameters::lookup(name).filter(|parameter| parameter.is_cluster_wide) {
                        Some(parameter) if parameter.get_for_catalog(settings) != value => {
                            let value = parameter.add_missing_duration_unit(value).unwrap_or_else(|| value.to_owned());
                            let shown = if parameter.is_secret { "(hidden)" } else { &value };
                            tracing::info!("the cluster's '{name}' is '{shown}'");
                            parameter.set(settings, &value)
                        }
                        _ => Ok(()),
                    }
                }
                _ => Ok(()),
            };

            if let Err(refusal) = applied {
                tracing::warn!(?item, refusal, "this node cannot apply an item of the cluster's catalog");
            }
        }
    }

    /// Adds this node's configured password to the default user's rules, while the members have not agreed on it yet.
    /// So during a rolling restart a restarted node accepts both the old and the new password. Adds nothing if the
    /// default user was changed after the node's start.
    fn with_own_password(&self, item: &ItemKey, rules: &str) -> String {
        let is_pending =
            *item == default_user_key() && self.unagreed_config_items().any(|(pending, _)| pending == item);
        let is_earlier = self.entries.get(item).is_some_and(|change| change.version.time <= self.started_at.as_ms());
        let own = self.own.get(item).filter(|_| is_pending && is_earlier).map_or("", String::as_str);
        own.split(' ').filter(|rule| rule.starts_with('#')).fold(rules.to_owned(), |rules, hash| rules + " " + hash)
    }
}

/// Divides changes into messages. The first has all entries other than libraries and scripts, so that a node learns its
/// users at once.
pub(crate) fn split_into_messages<'a>(changes: impl Iterator<Item = &'a Change>) -> Vec<Vec<Change>> {
    let mut messages = Vec::<Vec<Change>>::new();
    let mut len = 0;
    for change in changes {
        len += change.item.1.len() + change.value.as_ref().map_or(0, String::len);
        match messages.last_mut() {
            Some(last) if len <= VALUE_LEN_MAX || !change.item.0.is_code() => last.push(change.clone()),
            _ => {
                messages.push(vec![change.clone()]);
                len = 0;
            }
        }
    }
    messages
}

/// Sets or deletes a user. If the rules cannot be parsed, the user gets no permissions, because the change may have
/// revoked some.
pub fn put_user(settings: &mut Settings, name: &str, rules: Option<&str>) -> Result<(), String> {
    let users = Arc::make_mut(&mut settings.users);
    let changed = match rules {
        None => users.remove(name).map(drop),
        Some(rules) => rules::parse_user(name, rules, false).map_err(Into::into).and_then(|user| users.put(user)),
    };
    changed.map_err(|refusal| {
        let _ = users.put(User::new(name, false));
        refusal.to_string()
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STARTED_AT: UnixTime = at_ms(100);

    /// A catalog with the settings that it is applied to.
    struct Member(Catalog, Settings);

    impl Member {
        fn new(id: u128, configured: &[(&str, &str)]) -> Self {
            let mut settings = Settings::default();
            for (name, value) in configured {
                parameters::lookup(name).unwrap().set(&mut settings, value).unwrap();
            }
            Self(Catalog::new(NodeId(id), &settings, STARTED_AT), settings)
        }

        fn founder(configured: &[(&str, &str)]) -> Self {
            let mut founder = Self::new(1, configured);
            founder.0.fill_from_own_settings();
            founder
        }

        fn merge_from(&mut self, other: &Self) {
            let items = self.0.merge(other.0.changes().cloned().collect());
            self.0.apply(&mut self.1, &items);
        }

        fn accepts_password(&self, password: &str) -> bool {
            self.1.users.log_in(b"default", password.as_bytes()).is_some()
        }
    }

    const fn at_ms(ms: u64) -> UnixTime {
        UnixTime::from_ms(ms)
    }

    fn user(name: &str) -> ItemKey {
        (Kind::User, name.to_owned())
    }

    #[test]
    fn joiner_takes_the_clusters_values_users_and_rules_in_place_of_its_own() {
        let founder = Member::founder(&[("user", "ours on"), ("shield-rules", "a: LOADS 5")]);
        let mut joiner = Member::new(2, &[("replicas", "3"), ("user", "mine on"), ("shield-rules", "b:")]);
        joiner.merge_from(&founder);
        assert_eq!(
            (catalog_items_in_settings(&joiner.1), joiner.0.digest()),
            (catalog_items_in_settings(&founder.1), founder.0.digest())
        );
        assert_eq!(joiner.0.unagreed_config_items().count(), 3);
    }

    #[test]
    fn durations_are_shared_as_numbers_of_milliseconds() {
        let founder = Member::founder(&[("forget-after", "2m")]);
        let mut joiner = Member::new(2, &[]);
        assert_eq!(founder.0.get(&(Kind::Setting, "forget-after".to_owned())), Some("120000"));
        joiner.merge_from(&founder);
        assert_eq!(joiner.1.cluster.forget_after_ms, 120_000);
    }

    #[test]
    fn later_deletion_wins_over_any_number_of_earlier_edits() {
        let mut founder = Member::founder(&[("user", "u on")]);
        let mut apart = Member::new(2, &[]);
        apart.merge_from(&founder);
        (200..205).map(at_ms).for_each(|now| drop(apart.0.set(user("u"), Some("on nopass".to_owned()), now)));
        founder.0.set(user("u"), None, at_ms(300));
        founder.merge_from(&apart);
        apart.merge_from(&founder);
        assert!(founder.0.get(&user("u")).is_none() && apart.1.users.get("u").is_none());
    }

    #[test]
    fn change_wins_over_those_that_its_node_knew_although_its_clock_is_behind() {
        let mut ahead = Member::founder(&[]);
        let mut behind = Member::new(2, &[]);
        ahead.0.set(user("u"), Some("on".to_owned()), at_ms(9_000));
        behind.merge_from(&ahead);
        behind.0.set(user("u"), None, at_ms(200));
        ahead.merge_from(&behind);
        assert_eq!(ahead.0.get(&user("u")), None);
    }

    #[test]
    fn configured_password_counts_once_all_members_have_it() {
        let old = Member::founder(&[("requirepass", "old")]);
        let mut new = Member::new(2, &[("requirepass", "new")]);
        new.merge_from(&old);
        assert!(new.accepts_password("old") && new.accepts_password("new") && !new.accepts_password("other"));
        assert!(new.0.apply_agreed_config(&[old.0.configured_hashes()], at_ms(200)).is_empty());
        let agreed = new.0.apply_agreed_config(&[&new.0.configured_hashes().clone()], at_ms(200));
        new.0.apply(&mut new.1, &Vec::from_iter(agreed.into_iter().map(|change| change.item)));
        assert!(!new.accepts_password("old") && new.accepts_password("new"));
        new.0.set(user("default"), Some("on nopass".to_owned()), at_ms(300));
        assert!(
            new.0.apply_agreed_config(&[], at_ms(400)).is_empty(),
            "the same configuration does not undo a command"
        );
    }

    #[test]
    fn members_that_name_no_password_do_not_remove_it() {
        let mut joiner = Member::new(2, &[]);
        joiner.merge_from(&Member::founder(&[("requirepass", "secret")]));
        assert!(joiner.0.apply_agreed_config(&[], at_ms(200)).is_empty() && !joiner.accepts_password("other"));
    }

    #[test]
    fn removal_of_a_password_can_be_undone_and_spares_what_a_command_has_set() {
        let mut member = Member::founder(&[("requirepass", "secret")]);
        let is_open = |catalog: &Catalog| catalog.get(&default_user_key()).unwrap().contains("nopass");
        member.0.reconfigure(&Settings::default(), at_ms(200));
        member.0.reset_unconfigured_items(&[&Vec::new()], at_ms(200));
        assert!(is_open(&member.0));
        member.0.reconfigure(&member.1, at_ms(300));
        member.0.apply_agreed_config(&[&Vec::new()], at_ms(300));
        assert!(!is_open(&member.0));
        member.0.set(default_user_key(), Some("off".to_owned()), at_ms(400));
        member.0.reconfigure(&Settings::default(), at_ms(500));
        assert!(member.0.reset_unconfigured_items(&[], at_ms(500)).is_empty());
    }

    #[test]
    fn returning_node_brings_its_cluster_version_only_up_to_a_limit() {
        for (version_max, brought) in [(1, None), (2, Some(2))] {
            let mut returning = Member::new(2, &[]);
            let changes = vec![cluster_version_entry(2), returning.0.set(user("u"), Some("on".to_owned()), at_ms(200))];
            returning.0.stash_saved_catalog(SavedCatalog { cluster: ClusterId(1), changes, edited: Vec::new() });
            returning.merge_from(&Member::founder(&[]));
            let changes = returning.0.take_saved_changes(version_max);
            assert!(changes.iter().any(|change| change.item == user("u")));
            assert_eq!(cluster_version_in(changes.iter()), brought);
        }
    }

    #[test]
    fn configured_item_has_its_default_while_its_member_is_away_but_a_password_stays() {
        let configured = [("replicas", "2"), ("user", "u on"), ("shield-rules", "a:"), ("requirepass", "secret")];
        let mut founder = Member::founder(&configured);
        let mut joiner = Member::new(2, &[]);
        joiner.merge_from(&founder);
        assert!(joiner.0.reset_unconfigured_items(&[founder.0.configured_hashes()], at_ms(200)).is_empty());

        let before = catalog_items_in_settings(&founder.1);
        joiner.0.reset_unconfigured_items(&[], at_ms(200));
        founder.merge_from(&joiner);
        assert_eq!(catalog_items_in_settings(&founder.1), Member::new(3, &configured[3..]).0.own);

        founder.0.apply_agreed_config(&[joiner.0.configured_hashes()], at_ms(300));
        joiner.merge_from(&founder);
        assert_eq!(catalog_items_in_settings(&joiner.1), before);

        joiner.0.set(user("u"), Some(before[&user("u")].clone()), at_ms(400));
        assert!(joiner.0.reset_unconfigured_items(&[], at_ms(500)).iter().all(|change| change.item != user("u")));
    }

    #[test]
    fn deleted_item_stays_deleted_without_its_tombstone_whichever_node_learns_first() {
        for (kind, is_away_first) in DELETABLE_KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
            let mut stayed = Member::founder(&[]);
            let mut away = Member::new(2, &[]);
            let item = |name: &str| (kind, name.to_owned());
            ["0", "kept", "gone"]
                .into_iter()
                .for_each(|name| drop(stayed.0.set(item(name), Some(String::new()), at_ms(200))));
            away.merge_from(&stayed);

            away.0.set(item("gone"), None, at_ms(250));
            (0..=TOMBSTONES_MAX).for_each(|number| drop(stayed.0.set(item(&number.to_string()), None, at_ms(300))));
            assert!(
                stayed.0.compact_tombstones(at_ms(2_000)).is_empty()
                    && stayed.0.compact_tombstones(at_ms(9_000)).len() == 1
            );
            away.0.set(item("later"), Some(String::new()), at_ms(9_000));

            let (first, second) = if is_away_first { (&mut away, &mut stayed) } else { (&mut stayed, &mut away) };
            first.merge_from(second);
            second.merge_from(first);

            let names = away.0.live_items_of(kind).map(|item| &item.1).filter(|name| *name != DEFAULT_USER);
            assert_eq!(Vec::from_iter(names), ["kept", "later"]);
            assert!(away.0.digest() == stayed.0.digest() && away.1.users.get("0").is_none());
            assert_eq!(away.0.changes().filter(|change| change.value.is_none()).count(), 1);
        }
    }

    #[test]
    fn catalogs_agree_after_two_nodes_have_compacted_the_same_tombstones() {
        let mut one = Member::founder(&[]);
        let mut other = Member::new(2, &[]);
        (0..=TOMBSTONES_MAX).for_each(|number| drop(one.0.set(user(&number.to_string()), None, at_ms(300))));
        other.merge_from(&one);
        other.0.set(user("later"), Some(String::new()), at_ms(8_000));
        assert_ne!(one.0.compact_tombstones(at_ms(9_000)), other.0.compact_tombstones(at_ms(9_000)));
        one.merge_from(&other);
        other.merge_from(&one);
        assert!(one.0.digest() == other.0.digest() && one.0.get(&user("later")).is_some());
    }

    #[test]
    fn user_that_cannot_be_read_loses_its_permissions() {
        let mut member = Member::founder(&[("user", "u on")]);
        member.0.set(user("u"), Some("on nopass +newer".to_owned()), at_ms(200));
        member.0.apply(&mut member.1, &[user("u")]);
        assert_eq!(catalog_items_in_settings(&member.1)[&user("u")], "off resetchannels -@all");
        assert!(!format!("{:?} {:?}", member.0, Vec::from_iter(member.0.changes())).contains("nopass"));
    }

    proptest! {
        #[test]
        fn nodes_agree_for_any_order_of_messages(steps in prop::collection::vec((0_usize..3, 0_usize..3, 0_u64..9), 1..30)) {
            let mut nodes = [1, 2, 3].map(|id| Member::new(id, &[]).0);
            for (at, from, ms) in steps {
                nodes[at].set(user(&(ms % 2).to_string()), (ms > 2).then(|| ms.to_string()), at_ms(ms));
                let changes = nodes[from].changes().cloned().collect();
                nodes[at].merge(changes);
            }
            for (from, to) in [(0, 1), (1, 2), (2, 0), (2, 1)] {
                let changes = nodes[from].changes().cloned().collect();
                nodes[to].merge(changes);
            }
            prop_assert!(nodes.iter().all(|node| node.digest() == nodes[0].digest()));
        }
    }
}
