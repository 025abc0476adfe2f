//! The node's [`Catalog`], as its threads share it, and the messages that keep it in sync with the other members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};
use rondache_cluster::member::View;
use rondache_config::settings::{Settings, SettingsCell};
use rondache_protocol::{
    bus::identity::{ClusterId, Identity},
    time::BootTime,
};
use rondache_system::clock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{
    catalog::{
        Catalog, Change, ConfiguredHashes, ItemKey, Kind, SavedCatalog, cluster_version_entry, missed_stop_key,
        split_into_messages,
    },
    version::{self, UpgradeTimer},
};

/// How long a changed library is left out of catalog sync. A command such as FUNCTION LOAD runs on every member. If the
/// sync reached a member first, the command would fail there, because the library already exists.
const LIBRARY_SYNC_DELAY_MS: u64 = 2_000;
/// How long a command waits for a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest number of members that the catalog lists as having missed a stop. The oldest are dropped first.
const MISSED_STOP_MEMBERS_MAX: usize = 256;

/// A message between the catalogs of two members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogMessage {
    /// Entries that have changed, or that the receiver may lack.
    Changes(Vec<Change>),
    /// The receiver replies with all of its entries if its digest differs, and then with [`Self::Compared`].
    Compare {
        /// The sender's digest.
        digest: u64,
        /// Numbers the sender's attempts to sync with a quorum. The reply repeats it.
        round: u64,
    },
    /// Ends the reply to `Compare`.
    Compared {
        /// The `round` of the `Compare` message.
        round: u64,
        /// The items that the sender's configuration names.
        configured: ConfiguredHashes,
    },
}

/// Outgoing messages with their receivers. `None`: all other members.
pub type Outbox = Vec<(Option<Identity>, CatalogMessage)>;

/// The catalog behind its lock. Lock order: the catalog, then the settings. This keeps the two consistent.
#[derive(Debug)]
pub struct SharedCatalog {
    state: Mutex<State>,
    has_answers: Condvar,
    /// Wakes the task that sends changes to the members.
    has_news: Notify,
    /// Wakes the task that saves the catalog.
    has_changed: Notify,
    /// Wakes the task that compiles scripts and libraries.
    has_code: Notify,
}

#[derive(Debug)]
struct State {
    catalog: Catalog,
    /// Changes that the other members have not been sent. Bound: one per item.
    unsent: BTreeMap<ItemKey, Change>,
    /// Libraries and scripts that have not been applied yet. Bound: one entry per item.
    code: BTreeSet<ItemKey>,
    /// When each live member was first seen. `library_changed_at` has the times of recent library
    /// changes.
    first_seen_at: BTreeMap<Identity, BootTime>,
    library_changed_at: BTreeMap<ItemKey, BootTime>,
    /// Incremented each time a command needs the catalog synced with a quorum. `sent_round` is the latest number for
    /// which the members were asked.
    round: u64,
    sent_round: u64,
    /// Each member's last `Compared` reply: the number of the sync that it answers, and the member's configured items.
    answers: BTreeMap<Identity, (u64, ConfiguredHashes)>,
    /// How many members make a quorum, and how many are alive, this node included.
    quorum: usize,
    live: usize,
    /// The highest cluster version that at least half of the live members support.
    version_max_of_half: u16,
    /// The processes that have missed a stop, until the catalog lists them.
    missed_stop: Vec<Identity>,
    is_founder: bool,
    rise: UpgradeTimer,
}

impl SharedCatalog {
    pub(crate) fn new(catalog: Catalog) -> Self {
        let state = State {
            catalog,
            unsent: BTreeMap::new(),
            code: BTreeSet::new(),
            first_seen_at: BTreeMap::new(),
            library_changed_at: BTreeMap::new(),
            round: 0,
            sent_round: 0,
            answers: BTreeMap::new(),
            quorum: 1,
            live: 1,
            version_max_of_half: version::FIRST_VERSION,
            missed_stop: Vec::new(),
            is_founder: false,
            rise: UpgradeTimer::default(),
        };
        let [has_news, has_changed, has_code] = std::array::from_fn(|_| Notify::new());
        Self { state: Mutex::new(state), has_answers: Condvar::new(), has_news, has_changed, has_code }
    }

    /// Calls `read` with the catalog locked.
    pub fn read<R>(&self, read: impl FnOnce(&Catalog) -> R) -> R {
        read(&self.state.lock().catalog)
    }

    /// Whether this node has started its cluster, for the first time or again.
    pub fn is_founder(&self) -> bool {
        self.state.lock().is_founder
    }

    /// Keeps the catalog of an earlier run, for the case that the node finds that cluster again.
    pub fn stash_saved_catalog(&self, remembered: SavedCatalog) {
        self.state.lock().catalog.stash_saved_catalog(remembered);
    }

    /// Records that the node is in a cluster. If it has started that cluster, also fills the catalog and applies it.
    pub fn on_cluster_entered(&self, cluster: ClusterId, is_founder: bool, cell: &SettingsCell) {
        let mut state = self.state.lock();
        state.is_founder = is_founder;
        let items = state.catalog.on_cluster_entered(cluster, is_founder, clock::unix_time());
        self.apply(&mut state, items, cell);
    }

    /// Adopts a reloaded configuration.
    pub fn reconfigure(&self, configured: &Settings, cell: &SettingsCell) {
        let mut state = self.state.lock();
        let items = state.catalog.reconfigure(configured, clock::unix_time());
        self.apply(&mut state, items, cell);
    }

    /// Records that a client has changed these settings or users, and queues the changes for the other members. They
    /// are already applied here.
    pub fn record_and_broadcast(&self, items: &[ItemKey], cell: &SettingsCell) {
        let mut state = self.state.lock();
        let changes = state.catalog.record_current_values(&cell.load(), items, clock::unix_time());
        self.queue_for_broadcast(&mut state, changes);
    }

    /// Records that a client has loaded or deleted a script or library. Every node runs that command, so nothing is
    /// sent.
    pub fn record_code_change(&self, item: ItemKey, text: Option<&[u8]>) {
        let mut state = self.state.lock();
        let value = text.map(latin1_to_string);
        if item.0 == Kind::Library || state.catalog.get(&item) != value.as_deref() {
            if item.0 == Kind::Library && state.live > 1 {
                state.library_changed_at.insert(item.clone(), clock::boot_time());
            }
            state.catalog.set(item, value, clock::unix_time());
            self.has_changed.notify_one();
        }
    }

    /// Records that a client has deleted all scripts or all libraries.
    pub fn record_code_flush(&self, kind: Kind) {
        let items: Vec<ItemKey> = self.read(|catalog| catalog.live_items_of(kind).cloned().collect());
        items.into_iter().for_each(|item| self.record_code_change(item, None));
    }

    /// Takes the scripts and libraries that other members have changed, with their source. `None`: deleted.
    pub fn take_code_changes(&self) -> Vec<(ItemKey, Option<Vec<u8>>)> {
        let state = &mut *self.state.lock();
        let with_text = |item: ItemKey| (state.catalog.get(&item).map(string_to_latin1), item);
        std::mem::take(&mut state.code).into_iter().map(with_text).map(|(text, item)| (item, text)).collect()
    }

    /// Records that these processes have missed a stop of the cluster. The catalog keeps that, so that the members know
    /// it even if all of them have been replaced when such a process is back.
    pub fn add_missed_stop(&self, members: &[Identity]) {
        self.state.lock().missed_stop.extend(members);
    }

    /// The processes that have missed a stop of the cluster, the latest first.
    pub(crate) fn missed_stop(&self) -> Vec<Identity> {
        self.state.lock().all_missed_stop()
    }

    /// Does the work that is due about once a second. The oldest member of a quorum compacts the tombstones.
    pub fn maintain(&self, view: &View, me: Identity) {
        let state = &mut *self.state.lock();
        if !state.catalog.is_initialized() {
            return;
        }

        let is_oldest = view.has_quorum() && view.oldest().is_some_and(|oldest| oldest.info.identity == me);
        let mut changes = if is_oldest { state.catalog.compact_tombstones(clock::unix_time()) } else { Vec::new() };
        if !state.missed_stop.is_empty() {
            let value = serde_json::to_string(&state.all_missed_stop()).ok();
            changes.push(state.catalog.set(missed_stop_key(), value, clock::unix_time()));
            state.missed_stop.clear();
        }

        if !changes.is_empty() {
            self.queue_for_broadcast(state, changes);
        }
    }

    /// Fetches the latest changes from a quorum. Blocks the thread meanwhile. Returns `false` if no quorum answers.
    pub fn try_sync_with_quorum(&self) -> bool {
        let mut state = self.state.lock();
        let until = Instant::now() + QUORUM_TIMEOUT;
        state.round += 1;
        let round = state.round;
        self.has_news.notify_one();
        loop {
            let answered = 1 + state.answers.values().filter(|(of, _)| *of >= round).count();
            if answered >= state.quorum || state.live < state.quorum || Instant::now() >= until {
                return answered >= state.quorum;
            }
            self.has_answers.wait_until(&mut state, until);
        }
    }

    fn queue_for_broadcast(&self, state: &mut State, changes: Vec<Change>) {
        state.unsent.extend(changes.into_iter().map(|change| (change.item.clone(), change)));
        self.has_news.notify_one();
        self.has_changed.notify_one();
    }

    fn apply(&self, state: &mut State, items: Vec<ItemKey>, cell: &SettingsCell) {
        let (code, others): (Vec<ItemKey>, Vec<ItemKey>) = items.into_iter().partition(|item| item.0.is_code());
        if !others.is_empty() {
            let Ok(()) = cell.update(|settings| {
                state.catalog.apply(settings, &others);
                Ok::<(), std::convert::Infallible>(())
            });
        }
        state.code.extend(code);
        self.has_code.notify_one();
        self.has_changed.notify_one();
    }

    /// Takes the messages for all other members: the unsent changes, and a sync request if a command waits for one.
    pub fn take_outgoing(&self) -> Outbox {
        let state = &mut *self.state.lock();
        let mut news: Outbox = split_into_messages(state.unsent.values())
            .into_iter()
            .map(|changes| (None, CatalogMessage::Changes(changes)))
            .collect();
        state.unsent.clear();
        if std::mem::replace(&mut state.sent_round, state.round) != state.round {
            news.push((None, state.sync_request()));
        }
        news
    }

    /// Builds the message that asks another member for the catalog changes which this node has missed.
    pub fn sync_request(&self) -> CatalogMessage {
        self.state.lock().sync_request()
    }

    /// Updates the quorum and the state per member after a membership change.
    pub fn on_view_change(&self, view: &View) {
        let mut state = self.state.lock();
        state.quorum = view.quorum_population() / 2 + 1;
        state.live = view.live().count();
        state.version_max_of_half = version::highest_version_supported_by_half(view);
        state.answers.retain(|member, _| view.is_alive(member));
        let met = |member| (member, state.first_seen_at.get(&member).copied().unwrap_or_else(clock::boot_time));
        state.first_seen_at = view.live().map(|member| met(member.info.identity)).collect();
        self.has_answers.notify_all();
    }

    /// Handles a message, and applies what it changes to the settings. Returns the replies.
    pub fn on_message(&self, from: Identity, message: CatalogMessage, cell: &SettingsCell) -> Outbox {
        let state = &mut *self.state.lock();
        match message {
            CatalogMessage::Changes(changes) => {
                let mut items = state.catalog.merge(changes);
                let remembered = state.catalog.take_saved_changes(state.version_max_of_half);
                if !remembered.is_empty() {
                    items.extend(state.catalog.merge(remembered.clone()));
                    self.queue_for_broadcast(state, remembered);
                }
                self.apply(state, items, cell);
                Vec::new()
            }
            CatalogMessage::Compare { digest, round } => {
                state
                    .library_changed_at
                    .retain(|_, changed_at| clock::boot_time() < *changed_at + LIBRARY_SYNC_DELAY_MS);
                let first_seen_at = state.first_seen_at.get(&from).copied().unwrap_or(BootTime::MAX);
                let is_sent = |change: &&Change| {
                    state.library_changed_at.get(&change.item).is_none_or(|time| *time < first_seen_at)
                };

                let differs = state.catalog.is_initialized() && digest != state.catalog.digest();
                let changes = split_into_messages(state.catalog.changes().filter(|change| differs && is_sent(change)));
                let end = CatalogMessage::Compared { round, configured: state.catalog.configured_hashes().clone() };
                changes.into_iter().map(CatalogMessage::Changes).chain([end]).map(|reply| (Some(from), reply)).collect()
            }
            CatalogMessage::Compared { round, configured } => {
                state.answers.insert(from, (round, configured));
                self.has_answers.notify_all();
                Vec::new()
            }
        }
    }

    /// Raises the cluster version once all members have supported a higher one for `upgrade-delay`.
    pub fn raise_version_if_due(&self, view: &View, cell: &SettingsCell) {
        let state = &mut *self.state.lock();
        let settings = cell.load();
        let due = state.rise.due_version(
            settings.cluster.version,
            view,
            settings.cluster.upgrade_delay_ms,
            clock::boot_time(),
        );
        if let Some(version) = due.filter(|_| state.catalog.is_initialized()) {
            tracing::info!(
                "all members speak cluster version {version}, so it applies from now on; no node can go back"
            );
            let items = state.catalog.merge(vec![cluster_version_entry(version)]);
            self.apply(state, items, cell);
            self.queue_for_broadcast(state, vec![cluster_version_entry(version)]);
        }
    }

    /// Applies the configured values on which all members agree, and resets items that no member configures any more.
    /// Changes nothing while a member is dead, or has not sent its configuration. Returns the comma-separated names of
    /// this node's configured items that are not agreed yet. That list is empty until all live members have replied.
    pub fn apply_agreed_config(&self, view: &View, cell: &SettingsCell) -> String {
        let state = &mut *self.state.lock();
        let others: Vec<&ConfiguredHashes> = state.answers.values().map(|(_, configured)| configured).collect();
        if others.len() + 1 < view.live().count() || !state.catalog.is_initialized() {
            return String::new();
        }

        let has_heard_all = others.len() + 1 >= view.quorum_population();
        let mut changes =
            if has_heard_all { state.catalog.apply_agreed_config(&others, clock::unix_time()) } else { Vec::new() };

        // Reset nothing just after a member has left. It may only be restarting, and still configure the item.
        let mut left = view.members.values().filter(|member| !member.may_serve() && member.info.is_leaving);
        if has_heard_all && left.all(|member| view.live().any(|live| live.info.replaces(&member.info))) {
            changes.extend(state.catalog.reset_unconfigured_items(&others, clock::unix_time()));
        }

        if !changes.is_empty() {
            let items: Vec<ItemKey> = changes.iter().map(|change| change.item.clone()).collect();
            let agreed: Vec<_> = items.iter().filter(|item| item.0 != Kind::Configured).collect();
            tracing::info!(
                ?agreed,
                "the configurations of all members agree on these, so the cluster follows them now"
            );
            self.apply(state, items, cell);
            self.queue_for_broadcast(state, changes);
        }

        let names: Vec<&str> = state.catalog.unagreed_config_items().map(|((_, name), _)| name.as_str()).collect();
        names.join(", ")
    }

    /// Waits until there are changes to send to the members.
    pub async fn wait_for_news(&self) {
        self.has_news.notified().await;
    }

    /// Waits until the catalog has to be saved.
    pub async fn wait_for_change(&self) {
        self.has_changed.notified().await;
    }

    /// Waits until there are scripts or libraries to compile.
    pub async fn wait_for_code(&self) {
        self.has_code.notified().await;
    }
}

impl State {
    fn all_missed_stop(&self) -> Vec<Identity> {
        let listed = self.catalog.get(&missed_stop_key()).and_then(|list| serde_json::from_str(list).ok());
        let all: BTreeSet<Identity> =
            self.missed_stop.iter().chain::<&Vec<_>>(&listed.unwrap_or_default()).copied().collect();
        all.into_iter().rev().take(MISSED_STOP_MEMBERS_MAX).collect()
    }

    fn sync_request(&self) -> CatalogMessage {
        CatalogMessage::Compare { digest: self.catalog.digest(), round: self.sent_round }
    }
}

/// Converts source code to a string as Latin-1, because it may contain bytes that are not valid UTF-8.
fn latin1_to_string(text: &[u8]) -> String {
    text.iter().copied().map(char::from).collect()
}

fn string_to_latin1(value: &str) -> Vec<u8> {
    value.chars().map(|character| character as u8).collect()
}
