//! This node's knowledge of the members: their infos and states, and how infos and other items spread with the gossip.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use foca::{BroadcastHandler, Invalidates, State};
use parking_lot::Mutex;
use rondache_protocol::{
    bus::{
        codec::{self, CodecError},
        hello::NAME_LEN_MAX,
        identity::{Identity, NodeId},
    },
    time::ComponentTime,
};
use serde::{Deserialize, Serialize};

use super::{
    deaths::{RefusedConnectionReports, ReportedDeaths},
    gossip::GossipId,
};
use crate::member::{Health, MemberInfo};

/// No longer name can be resolved.
const HOSTNAME_LEN_MAX: usize = 255;

/// An item that is piggybacked on the gossip datagrams of foca, the SWIM library.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "items are sent and read one at a time, never kept")]
pub enum GossipItem {
    /// A member's own info.
    Info(MemberInfo),
    /// A member's address refuses connections.
    Refuses {
        /// The member that refuses connections.
        of: Identity,
        /// The member whose connection was refused.
        by: Identity,
    },
}

/// Why an item is dropped.
#[derive(Debug, thiserror::Error)]
pub(super) enum GossipItemError {
    /// The item cannot be decoded, or is of a newer version.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A name or a zone is too long for a datagram.
    #[error("a member's name or zone is longer than {NAME_LEN_MAX} bytes, or its host name than {HOSTNAME_LEN_MAX}")]
    LongName,
}

/// Identifies a gossip item in the send queue. A new item replaces a queued one with the same key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GossipItemKey {
    Info(NodeId),
    Refuses(Identity, Identity),
}

impl Invalidates for GossipItemKey {
    /// Replaces a queued item with the same key. No version check is needed, because only newer items are queued.
    fn invalidates(&self, other: &Self) -> bool {
        self == other
    }
}

/// The members' infos and failure reports, which foca, the SWIM library, does not track. Foca's callbacks store the
/// ones that arrive by gossip here. Only one thread takes the lock, so it is never contended.
#[derive(Clone, Debug)]
pub(super) struct Directory(Arc<Mutex<DirectoryState>>);

#[derive(Debug)]
pub(super) struct DirectoryState {
    me: NodeId,
    pub(super) now: ComponentTime,
    pub(super) infos: BTreeMap<NodeId, MemberInfo>,
    pub(super) refusals: RefusedConnectionReports,
    pub(super) reported_deaths: ReportedDeaths,
    /// The highest version of this node's own info that another member has sent, with its generation.
    pub(super) own_version_heard: Option<(u64, u32)>,
    /// Set when an info was added or replaced.
    pub(super) has_changed: bool,
    /// Members that were reported to refuse connections. `Membership::process_pending_events` drains this list.
    pub(super) refusing: Vec<Identity>,
}

impl Directory {
    pub(super) fn new(me: NodeId) -> Self {
        Self(Arc::new(Mutex::new(DirectoryState {
            me,
            now: ComponentTime::ZERO,
            infos: BTreeMap::new(),
            refusals: RefusedConnectionReports::default(),
            reported_deaths: ReportedDeaths::default(),
            own_version_heard: None,
            has_changed: false,
            refusing: Vec::new(),
        })))
    }

    pub(super) fn with<R>(&self, work: impl FnOnce(&mut DirectoryState) -> R) -> R {
        work(&mut self.0.lock())
    }
}

impl DirectoryState {
    /// Stores a member's info if it is newer than the known one. Returns whether it was.
    pub(super) fn insert_if_newer(&mut self, info: &MemberInfo) -> bool {
        let freshness = |info: &MemberInfo| (info.identity.generation, info.version);
        let id = info.identity.id;
        self.own_version_heard = self.own_version_heard.max((id == self.me).then(|| freshness(info)));
        if id == self.me || self.infos.get(&id).is_some_and(|known| freshness(known) >= freshness(info)) {
            return false;
        }
        self.infos.insert(id, info.clone());
        self.has_changed = true;
        true
    }

    /// Whether a death that another member reports is to be treated as a suspicion. Never for this node itself: it has
    /// to know that it was declared dead in order to come back. Nor for a member that is leaving, whose death is
    /// expected.
    pub(super) fn treats_as_suspicion(&mut self, dead: GossipId) -> bool {
        let is_leaving = self.infos.get(&dead.identity.id).is_some_and(|info| info.is_leaving);
        dead.identity.id != self.me && !is_leaving && self.reported_deaths.downgrade_to_suspicion(dead, self.now)
    }
}

/// Rejects an info whose texts would not fit into a datagram.
pub(super) fn check_name_lengths(info: &MemberInfo) -> Result<(), GossipItemError> {
    let has_long_host = info.hostname.as_ref().is_some_and(|name| name.len() > HOSTNAME_LEN_MAX);
    if has_long_host || info.name.len().max(info.zone.len()) > NAME_LEN_MAX {
        Err(GossipItemError::LongName)
    } else {
        Ok(())
    }
}

impl BroadcastHandler<GossipId> for Directory {
    type Key = GossipItemKey;
    type Error = GossipItemError;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&GossipId>,
    ) -> Result<Option<GossipItemKey>, GossipItemError> {
        let item: GossipItem = codec::decode(data)?;
        self.with(|known| match item {
            GossipItem::Info(info) => {
                check_name_lengths(&info)?;
                // An item without a sender comes from this node, and is always new.
                let is_new = sender.is_none() || known.insert_if_newer(&info);
                Ok(is_new.then_some(GossipItemKey::Info(info.identity.id)))
            }
            GossipItem::Refuses { of, by } => {
                let now = known.now;
                let is_new = sender.is_none() || known.refusals.add(of, by, now);
                if is_new && sender.is_some() {
                    known.refusing.push(of);
                }
                Ok(is_new.then_some(GossipItemKey::Refuses(of, by)))
            }
        })
    }
}

/// How long a member that has left is still shown as dead: other nodes may still have to fail over some of its slots.
const DEPARTED_MEMBER_RETENTION: Duration = Duration::from_secs(10);

/// The state of a member, by its latest known generation.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberState {
    pub(super) gossip_id: GossipId,
    pub(super) suspect_since: Option<ComponentTime>,
    pub(super) dead_since: Option<ComponentTime>,
    /// Whether the member's address has refused a connection around the time of its death.
    pub(super) has_refused: bool,
}

impl MemberState {
    pub(super) fn health(&self) -> Health {
        match (self.dead_since, self.suspect_since) {
            (Some(_), _) if self.has_refused => Health::Ended,
            (Some(_), _) => Health::Dead,
            (None, Some(_)) => Health::Suspect,
            (None, None) => Health::Alive,
        }
    }

    pub(super) fn is_live(&self) -> bool {
        self.dead_since.is_none()
    }
}

/// The states of all members but this node.
#[derive(Debug, Default)]
pub(super) struct MemberStates {
    all: BTreeMap<NodeId, MemberState>,
    has_changed: bool,
}

impl MemberStates {
    /// Returns whether any state has changed since the last call, and clears that flag.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    pub(super) fn all(&self) -> impl ExactSizeIterator<Item = &MemberState> {
        self.all.values()
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&MemberState> {
        self.all.get(&id)
    }

    pub(super) fn mark_alive(&mut self, gossip_id: GossipId) {
        self.has_changed = true;
        self.all.insert(
            gossip_id.identity.id,
            MemberState { gossip_id, suspect_since: None, dead_since: None, has_refused: false },
        );
    }

    pub(super) fn mark_dead(&mut self, gossip_id: GossipId, since: ComponentTime) {
        let state = MemberState { gossip_id, suspect_since: None, dead_since: Some(since), has_refused: false };
        self.has_changed = true;
        let known = self.all.entry(gossip_id.identity.id).or_insert(state);
        if known.gossip_id.freshness() <= gossip_id.freshness() {
            let dead_since = Some(known.dead_since.unwrap_or(since).min(since));
            let has_refused = known.has_refused && known.gossip_id.identity == gossip_id.identity;
            *known = MemberState { dead_since, has_refused, ..state };
        }
    }

    /// Marks the dead members whose addresses have refused connections.
    pub(super) fn record_refused_connections(&mut self, has_refused: impl Fn(Identity) -> bool) {
        for state in self.all.values_mut().filter(|state| state.health() == Health::Dead) {
            state.has_refused = has_refused(state.gossip_id.identity);
            self.has_changed |= state.has_refused;
        }
    }

    pub(super) fn update_gossip_id(&mut self, to: GossipId) {
        if let Some(state) = self.all.get_mut(&to.identity.id) {
            self.has_changed = true;
            state.gossip_id = to;
        }
    }

    /// Copies from foca which members are suspect.
    pub(super) fn mark_suspects<'a>(
        &mut self,
        members: impl Iterator<Item = &'a foca::Member<GossipId>>,
        now: ComponentTime,
    ) {
        for member in members {
            if let Some(state) = self.all.get_mut(&member.id().identity.id) {
                let is_suspect = member.state() == State::Suspect;
                self.has_changed |= state.suspect_since.is_some() != is_suspect;
                state.suspect_since = is_suspect.then(|| state.suspect_since.unwrap_or(now));
            }
        }
    }

    /// Forgets the members that have been dead for long enough, and returns their ids. Keeps members for which
    /// `must_keep` returns true.
    ///
    /// Suppose B has replaced the dead member A, and has then left. A is then forgotten at once. Otherwise A would
    /// count towards the quorum size again as soon as B is forgotten.
    pub(super) fn forget_long_dead(
        &mut self,
        infos: &BTreeMap<NodeId, MemberInfo>,
        forget_after: Duration,
        now: ComponentTime,
        must_keep: impl Fn(&NodeId) -> bool,
    ) -> Vec<NodeId> {
        let dead = self.all.iter().filter(|(_, state)| !state.is_live()).filter_map(|(id, _)| infos.get(id));
        let (left, died): (Vec<_>, Vec<_>) = dead.partition(|info| info.is_leaving);
        let is_succeeded = |info: &&MemberInfo| left.iter().any(|later| later.replaces(info));
        let succeeded: Vec<NodeId> = died.into_iter().filter(is_succeeded).map(|info| info.identity.id).collect();

        let is_over = |(id, state): (&NodeId, &MemberState)| {
            let forget_after_ms = forget_after_ms(infos.get(id), forget_after);
            let is_over = state.dead_since.is_some_and(|since| now.ms_since(since) >= forget_after_ms);
            (is_over && !must_keep(id) || succeeded.contains(id)).then_some(*id)
        };
        let over: Vec<NodeId> = self.all.iter().filter_map(is_over).collect();

        for id in &over {
            self.all.remove(id);
        }
        self.has_changed |= !over.is_empty();
        over
    }

    pub(super) fn live(&self) -> impl Iterator<Item = &MemberState> {
        self.all().filter(|state| state.is_live())
    }
}

/// For how long a dead member is remembered (ms).
pub(super) fn forget_after_ms(info: Option<&MemberInfo>, forget_after: Duration) -> u64 {
    let has_left = info.is_some_and(|info| info.is_leaving);
    let duration = if has_left { forget_after.min(DEPARTED_MEMBER_RETENTION) } else { forget_after };
    duration.as_millis() as u64
}
