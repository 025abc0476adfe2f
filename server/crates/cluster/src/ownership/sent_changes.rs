//! Change lists that must outlive the data that they describe.
//!
//! A node drops its change list when an owner admits or dismisses it. If that owner has no replica, it is then the only
//! node that knows the changes. Should it die, a third side of the partition would go on with the older values. So the
//! sender keeps the list that it has sent, and sends it to each next owner, until one of them has a replica.

use std::sync::Arc;

use rondache_protocol::{
    bus::{changes::ChangeList, identity::Identity, replicate::SlotPosition},
    time::ComponentTime,
};

use super::{Message, Output, Slot, Step};
use crate::storage::Data;

/// The most time that `list_at` adds to the age of a change: one day. Ages must stay small, because the store's clock
/// for changes wraps after 49 days. The cap can make a change seem too recent, which at worst deletes a key that could
/// have stayed.
const ADDED_AGE_MS_MAX: u64 = 86_400_000;

/// A change list that this node has sent to `owner`. It is kept so that it can be resent if that owner dies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SentChangeList {
    owner: Identity,
    list: Arc<ChangeList>,
    /// The time that the list's ages refer to.
    kept_at: ComponentTime,
}

impl SentChangeList {
    /// Stores those changes of `sent` that make older values on other nodes stale. Returns `None` if there are none.
    pub(super) fn keep(sent: &ChangeList, owner: Identity, kept_at: ComponentTime) -> Option<Box<Self>> {
        let list = sent.without_data();
        (!list.changes.is_empty()).then(|| Box::new(Self { owner, list: Arc::new(list), kept_at }))
    }

    /// The list, with the ages that its changes have at `now`.
    pub(super) fn list_at(&self, now: ComponentTime) -> Arc<ChangeList> {
        let elapsed_ms = now.ms_since(self.kept_at).min(ADDED_AGE_MS_MAX) as u32;
        let mut list = ChangeList::clone(&self.list);
        list.changes.iter_mut().for_each(|change| change.age_ms = change.age_ms.saturating_add(elapsed_ms));
        Arc::new(list)
    }
}

impl Slot {
    /// The change list that this node has sent to an earlier owner, and still has to send to `owner`.
    pub(super) fn changes_owed_to(&self, owner: Identity) -> Option<&SentChangeList> {
        self.sent_changes.as_deref().filter(|sent| sent.owner != owner)
    }
}

impl Step<'_> {
    /// Handles an owner's confirmation that it has merged the change list that ends at `at`.
    pub(super) fn on_changes_merged(&mut self, owner: Identity, at: Option<SlotPosition>) {
        if let Some(sent) = self.slot.sent_changes.as_mut().filter(|sent| Some(sent.list.at) == at) {
            sent.owner = owner;
        }
    }

    /// Drops the kept change list once the owner has a replica, so the changes survive the owner's death. That all
    /// members are back does not show that the owner has met them, so it suffices only if no replica will come.
    pub(super) fn drop_sent_changes_if_safe(&mut self) {
        let row = &*self.row;
        let is_shared = !row.replicas.is_empty();
        let is_undisputed = row.claim.provisional == 0 && row.learners.is_empty() && !self.context.misses_members;
        let is_final = self.context.replicas == 0 && is_undisputed && self.context.is_alive(&row.owner);
        if self.data.is_some_and(|data| !data.has_own_changes()) && (is_shared || is_final) {
            self.slot.sent_changes.take_if(|sent| row.owner == sent.owner || row.replicas.contains(&sent.owner));
        }
    }

    /// Merges a change list that `from` had already sent to an earlier owner, and confirms the merge to `from`. The
    /// role of `from` does not change: it has only this list left, and not the keys that the list describes.
    pub(super) fn merge_resent_changes(&mut self, from: Identity, theirs: Arc<ChangeList>, mine: &ChangeList) {
        if self.slot.is_serving() && self.merge_changes(from, &theirs, mine) {
            self.out.push(Output::Send(from, Message::Dismiss(self.row.clone(), Some(theirs.at))));
        }
    }
}

impl Data {
    /// Whether the storage may list changes that the slot's other nodes lack.
    pub(super) fn has_own_changes(self) -> bool {
        matches!(self, Self::Own | Self::Behind)
    }
}
