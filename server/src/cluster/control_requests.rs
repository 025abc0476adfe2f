//! Requests of operators to the control plane: to leave the cluster, to kill scripts, and to change settings and users.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rondache_protocol::bus::identity::ClusterId;
use tokio::sync::Notify;

use super::settings::{Change, ENTRIES_MAX, Remembered, Replaced, SettingsMessage, SharedSettings, put_into_force};
use crate::{
    acl::rules,
    config::{parameters::Parameter, settings::SettingsCell},
    script::busy::Kind,
};

/// Requests that wait for the control plane.
#[derive(Debug)]
pub struct ControlRequests {
    is_leaving: AtomicBool,
    /// Kills that the other members have not received yet. Bound: one of each kind.
    kills: Mutex<Vec<Kind>>,
    /// Guards the shared settings and the changes to send. Held while values are applied to the node's settings, so
    /// that both always agree. Lock order: this lock, then that of the settings.
    shared: Mutex<Shared>,
    changed: Notify,
    users_changed: Notify,
}

#[derive(Debug)]
struct Shared {
    settings: SharedSettings,
    /// Changes made on this node that the other members have not received yet. Bound: one per name.
    unsent: Vec<Change>,
    is_founder: bool,
}

impl Shared {
    /// Keeps a change for the other members. If there are too many, they get it when they compare their settings.
    fn send(&mut self, change: Change) {
        self.unsent.retain(|earlier| earlier.name != change.name);
        if self.unsent.len() < ENTRIES_MAX {
            self.unsent.push(change);
        }
    }
}

impl ControlRequests {
    pub(crate) fn new(settings: SharedSettings) -> Self {
        Self {
            is_leaving: AtomicBool::new(false),
            kills: Mutex::default(),
            shared: Mutex::new(Shared { settings, unsent: Vec::new(), is_founder: false }),
            changed: Notify::new(),
            users_changed: Notify::new(),
        }
    }

    /// Requests that the node hands off its slots and stops. Returns `false` if that was requested before.
    pub fn request_leave(&self) -> bool {
        let is_first = !self.is_leaving.swap(true, Ordering::AcqRel);
        self.changed.notify_one();
        is_first
    }

    /// Whether the node was asked to leave.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Requests that the other members kill their scripts, or their functions, that run for too long.
    pub(crate) fn request_kill(&self, kind: Kind) {
        let mut kills = self.kills.lock();
        if !kills.contains(&kind) {
            kills.push(kind);
        }
        self.changed.notify_one();
    }

    pub(crate) fn take_kills(&self) -> Vec<Kind> {
        std::mem::take(&mut self.kills.lock())
    }

    /// Waits for a new request. Only one task may wait.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Records that a cluster setting was changed on this node. The new value is already applied.
    pub fn note_change(&self, parameter: &Parameter, cell: &SettingsCell) {
        let mut shared = self.shared.lock();
        let change = shared.settings.set(parameter.name, parameter.get(&cell.load()));
        shared.send(change);
        self.changed.notify_one();
    }

    /// Records that a user was changed or deleted on this node. The change is already applied.
    pub fn note_user(&self, name: &str, cell: &SettingsCell, now_ms: u64) {
        let mut shared = self.shared.lock();
        let rules = cell.load().users.get(name).map(|user| rules::describe(user));
        let change = shared.settings.set_user(name, rules, now_ms);
        shared.send(change);
        self.users_changed.notify_one();
        self.changed.notify_one();
    }

    /// Wakes the control plane. Call this after a change of a setting that applies to this node alone but that others
    /// need to know (its weight).
    pub fn note_own_change(&self) {
        self.changed.notify_one();
    }

    /// Takes the changes that the other members have not received yet, if any.
    #[must_use]
    pub fn take_unsent(&self) -> Option<SettingsMessage> {
        let unsent = std::mem::take(&mut self.shared.lock().unsent);
        (!unsent.is_empty()).then_some(SettingsMessage { changes: unsent })
    }

    /// All shared settings, for a new member.
    #[must_use]
    pub fn agreed(&self) -> SettingsMessage {
        self.shared.lock().settings.message()
    }

    /// Whether the node knows the cluster's users, and so whether clients need a password. Until then it must not serve
    /// clients.
    #[must_use]
    pub fn knows_users(&self) -> bool {
        self.shared.lock().settings.knows_users()
    }

    /// A digest of the shared settings.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.shared.lock().settings.digest()
    }

    /// Makes this node's settings those of a new cluster. Called when the node starts one.
    pub fn found(&self) {
        self.shared.lock().settings.found();
    }

    /// Notes the users that the node had before its start.
    pub(crate) fn remember(&self, remembered: Remembered) {
        self.shared.lock().settings.remember(remembered);
    }

    /// Notes that the node has joined or started a cluster.
    pub(crate) fn enter(&self, cluster: ClusterId, is_founder: bool, cell: &SettingsCell) {
        let mut shared = self.shared.lock();
        shared.is_founder = is_founder;
        put_into_force(cell, &shared.settings.enter(cluster, is_founder));
        self.users_changed.notify_one();
    }

    /// Whether this node has started its cluster, for the first time or again.
    pub(crate) fn is_founder(&self) -> bool {
        self.shared.lock().is_founder
    }

    /// The cluster's users with their versions. Empty until the node knows them.
    pub(crate) fn agreed_users(&self) -> Vec<Change> {
        self.shared.lock().settings.users()
    }

    /// Waits until they may have changed. Only one task may wait.
    pub(crate) async fn users_changed(&self) {
        self.users_changed.notified().await;
    }

    /// Merges the settings and users of another member, applies the new values, and logs them. Returns whether anything
    /// has changed; the caller then has to call `Node::apply_settings`, and `Node::enforce_users`.
    pub fn merge(&self, message: SettingsMessage, cell: &SettingsCell) -> bool {
        let (has_changed, replaced) = {
            let mut shared = self.shared.lock();
            let mut won = shared.settings.merge(message);
            for missed in shared.settings.merge_remembered() {
                shared.send(missed.clone());
                won.push(missed);
                self.changed.notify_one();
            }
            self.users_changed.notify_one();
            (!won.is_empty(), put_into_force(cell, &won))
        };
        for Replaced { name, own, value, is_clash } in &replaced {
            if *is_clash {
                tracing::warn!(
                    "the cluster's '{name}' is '{value}', which replaces this node's own '{own}'; to change it for all nodes, \
                     use CONFIG SET {name} on any of them"
                );
            } else {
                tracing::info!("the cluster's '{name}' is '{value}' (here it was '{own}')");
            }
        }
        has_changed
    }
}
