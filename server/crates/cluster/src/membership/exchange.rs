//! Push-pull: two members compare what they know, and each sends what the other does not know.
//!
//! ```text
//! a ── Digest ──► b     equal hashes: done, at 40 bytes
//! a ◄─ Summary ── b     identity, version and state of each member, 30 bytes a member
//! a ── Entries ─► b     what b does not know, and ids of members that a wants
//! a ◄─ Entries ── b
//! ```

use std::collections::BTreeMap;

use foca::{Member as FocaMember, State};
use rondache_protocol::{
    bus::identity::{Identity, NodeId},
    time::ComponentTime,
};
use serde::{Deserialize, Serialize};

use super::{
    Membership, Output,
    directory::{MemberState, check_name_lengths, forget_after_ms},
    gossip::{GossipId, without_scope},
};
use crate::member::MemberInfo;

/// A node's knowledge of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The member's own info.
    pub info: MemberInfo,
    /// How many times this run of the member came back after it had been declared dead.
    pub renewal: u32,
    /// For how long the member has been dead (ms), if it is.
    pub dead_for_ms: Option<u64>,
}

/// A [`MemberRecord`] without the info.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The node and its generation.
    pub identity: Identity,
    /// How many times this run of the member came back after it had been declared dead.
    pub renewal: u32,
    /// The version of the member's info.
    pub version: u32,
    /// Whether the member is dead.
    pub is_dead: bool,
}

/// A message of a push-pull, in which two members compare their member lists and exchange the differences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exchange {
    /// Starts a push-pull: a hash over all [`Summary`]s.
    Digest(u64),
    /// The reply if the hashes differ.
    Summary(Vec<Summary>),
    /// News for the receiver, and the sender's requests.
    Entries {
        /// Entries that may be new to the receiver.
        entries: Vec<MemberRecord>,
        /// Members about which the receiver seems to know more.
        wanted: Vec<NodeId>,
    },
    /// Not part of a push-pull: the sender suspects the receiver, which should refute that. Gossip reaches a suspect
    /// only by chance.
    Suspected {
        /// How many times the receiver has rejoined after being declared dead, as far as the sender knows.
        renewal: u32,
        /// The receiver's SWIM incarnation number under suspicion. The receiver refutes by announcing a higher one.
        incarnation: u16,
    },
}

impl Summary {
    /// Whether this is newer than `other`, which describes the same node. `None`: the node is unknown.
    pub(crate) fn is_newer_than(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| {
            let freshness = |summary: &Self| (summary.identity.generation, summary.renewal, summary.is_dead);
            freshness(self) > freshness(other) || (self.identity == other.identity && self.version > other.version)
        })
    }
}

impl From<&MemberRecord> for Summary {
    fn from(entry: &MemberRecord) -> Self {
        Self {
            identity: entry.info.identity,
            renewal: entry.renewal,
            version: entry.info.version,
            is_dead: entry.dead_for_ms.is_some(),
        }
    }
}

/// Hashes the summaries, which must be sorted by node id.
pub(super) fn digest<'a>(summaries: impl Iterator<Item = &'a Summary>) -> u64 {
    let mut hasher = xxhash_rust::xxh3::Xxh3Default::new();
    for summary in summaries {
        hasher.update(&summary.identity.id.0.to_le_bytes());
        hasher.update(&summary.identity.generation.to_le_bytes());
        hasher.update(&summary.renewal.to_le_bytes());
        hasher.update(&summary.version.to_le_bytes());
        hasher.update(&[u8::from(summary.is_dead)]);
    }
    hasher.digest()
}

impl Membership {
    /// Handles a message of a push-pull, or a suspicion of this node.
    pub fn on_exchange(&mut self, now: ComponentTime, from: Identity, message: Exchange) {
        if self.departure_ticks.is_some() {
            return;
        }

        self.advance_clock(now);
        match message {
            Exchange::Digest(theirs) => {
                let summaries = self.summaries();
                if digest(summaries.iter()) != theirs {
                    self.outputs.push(Output::Control { to: from, message: Exchange::Summary(summaries) });
                }
            }
            Exchange::Summary(theirs) => self.reply_to_summaries(from, &theirs),
            Exchange::Entries { entries, wanted } => {
                entries.into_iter().for_each(|entry| self.merge_member_record(entry, true));

                let entries: Vec<MemberRecord> = self
                    .member_records()
                    .into_iter()
                    .filter(|entry| wanted.contains(&entry.info.identity.id))
                    .collect();
                if !entries.is_empty() {
                    let message = Exchange::Entries { entries, wanted: Vec::new() };
                    self.outputs.push(Output::Control { to: from, message });
                }
            }
            Exchange::Suspected { renewal, incarnation } => self.refute_suspicion(from, renewal, incarnation),
        }

        self.process_pending_events();
    }

    /// All members that this node knows, itself included. A joining node gets this list.
    pub fn member_records(&self) -> Vec<MemberRecord> {
        let now = self.runtime.now;
        let mut entries = self.directory.with(|known| {
            let entry = |state: &MemberState| {
                let info = known.infos.get(&state.gossip_id.identity.id)?;
                (info.identity == state.gossip_id.identity).then(|| MemberRecord {
                    info: info.clone(),
                    renewal: state.gossip_id.renewal,
                    dead_for_ms: state.dead_since.map(|since| now.ms_since(since)),
                })
            };
            self.states.all().filter_map(entry).collect::<Vec<_>>()
        });

        let renewal = self.foca.identity().renewal;
        entries.push(MemberRecord { info: self.me.clone(), renewal, dead_for_ms: None });
        entries.sort_unstable_by_key(|entry| entry.info.identity.id);
        entries
    }

    /// Merges a member record received from another node. With `is_new`, also gossips that member's state onwards.
    pub(super) fn merge_member_record(&mut self, entry: MemberRecord, is_new: bool) {
        let MemberRecord { info, renewal, dead_for_ms } = entry;
        let now = self.runtime.now;
        if check_name_lengths(&info).is_err() {
            return;
        }

        let gossip_id = GossipId { identity: info.identity, renewal, bus: without_scope(info.addrs.bus) };
        let (rumour, dead_for_ms) = match dead_for_ms {
            Some(dead_ms) if dead_ms >= forget_after_ms(Some(&info), self.tuning.forget_after) => return,
            Some(_) if self.directory.with(|known| known.treats_as_suspicion(gossip_id)) => {
                let mut known = self.foca.iter_membership_state();
                let incarnation = known.find(|member| *member.id() == gossip_id).map_or(0, FocaMember::incarnation);
                (FocaMember::new(gossip_id, incarnation, State::Suspect), None)
            }
            Some(_) => (FocaMember::down(gossip_id), dead_for_ms),
            None => (FocaMember::alive(gossip_id), None),
        };

        self.directory.with(|known| known.insert_if_newer(&info));
        if let Err(error) = self.foca.apply_many(std::iter::once(rumour), is_new, &mut self.runtime) {
            tracing::debug!(%error, "gossip: an entry of a push-pull was rejected");
        }

        if let Some(dead_ms) = dead_for_ms
            && info.identity.id != self.me.identity.id
        {
            // Record the death here: foca, the SWIM library, reports none for a member that it has never seen alive.
            self.states.mark_dead(gossip_id, now.saturating_sub(dead_ms));
        }
    }

    fn reply_to_summaries(&mut self, with: Identity, theirs: &[Summary]) {
        let theirs: BTreeMap<_, _> = theirs.iter().map(|summary| (summary.identity.id, summary)).collect();
        let mine: BTreeMap<_, _> = self.summaries().into_iter().map(|summary| (summary.identity.id, summary)).collect();
        let wanted =
            theirs.iter().filter(|(id, summary)| summary.is_newer_than(mine.get(id))).map(|(id, _)| *id).collect();
        let is_new =
            |entry: &MemberRecord| Summary::from(entry).is_newer_than(theirs.get(&entry.info.identity.id).copied());
        let entries = self.member_records().into_iter().filter(is_new).collect();
        self.outputs.push(Output::Control { to: with, message: Exchange::Entries { entries, wanted } });
    }

    pub(super) fn summaries(&self) -> Vec<Summary> {
        self.member_records().iter().map(Summary::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(generation: u64, renewal: u32, version: u32, is_dead: bool) -> Summary {
        Summary { identity: Identity { generation, id: NodeId(1) }, renewal, version, is_dead }
    }

    #[test]
    fn digest_hashes_the_bytes_of_version_2() {
        let bytes = [&1_u128.to_le_bytes()[..], &[5, 0, 0, 0, 0, 0, 0, 0], &[2, 0, 0, 0], &[7, 0, 0, 0], &[1]].concat();
        assert_eq!(digest([summary(5, 2, 7, true)].iter()), xxhash_rust::xxh3::xxh3_64(&bytes));
    }

    #[test]
    fn later_generation_renewal_death_or_version_is_newer() {
        let known = summary(5, 1, 7, false);
        for item in [summary(6, 0, 1, true), summary(5, 2, 7, false), summary(5, 1, 7, true), summary(5, 1, 8, false)] {
            assert!(item.is_newer_than(Some(&known)), "{item:?}");
        }
        for old in [known, summary(4, 9, 9, true), summary(5, 0, 7, true), summary(5, 1, 6, false)] {
            assert!(!old.is_newer_than(Some(&known)), "{old:?}");
        }
        assert!(known.is_newer_than(None));
    }
}
