//! The rules by which a cluster gets its keys back from snapshots when all of its nodes start again.
//!
//! 1. A slot that has no row in the slot table is *vacant*. A node that knows vacant slots sends the other members an
//!    [`Offer`]. A member of a living cluster sends none, so a node that joins one never uses its snapshot.
//! 2. Once `expect-nodes` nodes have met, they wait until the members that stopped together are back, or for
//!    `restore-wait`.
//! 3. Each node computes the same [`RestoreSources`] from the offers, loads its slots, and claims them.
//!
//! Two nodes whose views differ may both claim a slot. That is an ordinary dispute, which their change lists settle.
//!
//! All slots wait for the missing members: any of these may know of later writes. A node records in a file that it is
//! about to serve, so even after a crash its offer shows that older snapshots are outdated. Once the slots are loaded,
//! their keys stay as of the stop: a member that comes later is empty, whatever it knows.

use std::collections::{BTreeMap, BTreeSet};

use rondache_protocol::{
    bus::{
        identity::{ClusterId, Identity},
        replicate::SlotPosition,
    },
    slot::SLOTS,
    time::UnixTime,
};
use serde::{Deserialize, Serialize};

use crate::member::{MemberInfo, Standing, View};

/// A set of slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotBits(Vec<u64>);

impl SlotBits {
    /// The slots for which `contains` returns true.
    pub fn from_predicate(mut contains: impl FnMut(u16) -> bool) -> Self {
        let word = |at: u16| (0..64).fold(0, |word, bit| word | u64::from(contains(at * 64 + bit)) << bit);
        Self((0..SLOTS / 64).map(word).collect())
    }

    /// Whether the set has the slot.
    pub fn contains(&self, slot: u16) -> bool {
        self.0.get(usize::from(slot / 64)).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    /// The slots, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        (0..SLOTS).filter(|slot| self.contains(*slot))
    }
}

/// One run of a node: its [`MemberInfo::dir_id`], and its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeRun {
    /// Identifies the node's `dir`.
    pub dir_id: u64,
    /// The node's generation in that run.
    pub generation: u64,
}

impl NodeRun {
    /// The member's current run. `None`: the member keeps no files.
    pub fn of(info: &MemberInfo) -> Option<Self> {
        Some(Self { dir_id: info.dir_id?, generation: info.identity.generation })
    }
}

/// The metadata of a member's snapshot: its cluster, time, members and slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The cluster whose keys the file has.
    pub cluster: ClusterId,
    /// When the snapshot was saved.
    #[serde(rename = "saved_ms")]
    pub saved_at: UnixTime,
    /// Whether the snapshot was saved after all members had stopped serving. If not, its keys may have changed since.
    pub is_of_stop: bool,
    /// The members when the snapshot was saved, including this node.
    pub members: Vec<NodeRun>,
    /// Members that did not take part in the stop, and may have kept serving.
    pub absent: Vec<NodeRun>,
    /// The slots whose keys are in the snapshot.
    pub held: SlotBits,
    /// The slots in `held` that the node owned.
    pub owned: SlotBits,
}

impl SnapshotHeader {
    /// Whether the sender of an offer may have served clients after this snapshot was saved. Clocks of different nodes
    /// are compared only if the sender was not a member when the snapshot was saved.
    pub(crate) fn is_outdated_by(&self, offers: &[&Offer], awaits_offers: bool) -> bool {
        let has_run_again =
            |run: NodeRun| self.absent.iter().filter(|it| it.dir_id == run.dir_id).max().is_some_and(|it| *it < run);
        offers.iter().any(|offer| {
            let has_gone_on = |run| self.absent.contains(&run) && self.has_ended_apart(offer, offers, awaits_offers);
            offer.served.is_some_and(|run| match self.members.iter().find(|member| member.dir_id == run.dir_id) {
                Some(member) => run.generation > member.generation,
                None => {
                    offer.was_cut_off
                        || has_gone_on(run)
                        || has_run_again(run)
                        || UnixTime::from_ms(run.generation) > self.saved_at
                }
            })
        })
    }

    /// Whether the sender of `offer` has stopped without leaving its keys to this snapshot's members, either directly
    /// or through nodes that left after it. Undecided, and so `false`, while the offer of such a node is awaited.
    fn has_ended_apart(&self, offer: &Offer, offers: &[&Offer], awaits_offers: bool) -> bool {
        let mut successors = offer.stayed.clone();
        let mut seen = BTreeSet::new();
        while let Some(run) = successors.pop() {
            let next = offers.iter().find(|offer| offer.served == Some(run));
            if self.members.iter().any(|member| member.dir_id == run.dir_id) || next.is_none() && awaits_offers {
                return false;
            }
            if let Some(next) = next.filter(|_| seen.insert(run)) {
                successors.extend(&next.stayed);
            }
        }
        !offer.stayed.is_empty()
    }
}

/// A node's last run and its snapshot, as it reports them to the other members after its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The node's last run that served clients.
    pub served: Option<NodeRun>,
    /// Whether the run in `served` ended without a quorum, while other members may have been serving.
    pub was_cut_off: bool,
    /// If this node's last stop was planned: the members that kept running, or stopped together with it. A restart may
    /// have to wait for these members, because one of them may have a snapshot of the cluster's keys.
    pub stayed: Vec<NodeRun>,
    /// The node's snapshot.
    pub snapshot: Option<SnapshotHeader>,
}

/// The messages of a stop and of a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartMessage {
    /// The whole cluster has to stop.
    Stop,
    /// The sender and all members that it sees are leaving, and the sender has finished its handoffs.
    Ready,
    /// The sender has stopped serving for good. Lists the final replication positions of its slots.
    Parked(Vec<(u16, SlotPosition)>),
    /// The sender sees slots without a row, and reports its last run and its snapshot.
    Offer(Box<Offer>),
}

/// The snapshots from which a restarting cluster may load its keys, among those that the live members have reported.
pub struct RestoreSources<'a> {
    offers: &'a BTreeMap<Identity, Offer>,
    usable: Vec<(Identity, &'a SnapshotHeader)>,
}

impl<'a> RestoreSources<'a> {
    /// Selects the usable snapshots. The snapshot of a planned stop is outdated if any node has served since, because
    /// its clients may have deleted keys.
    pub fn of(offers: &'a BTreeMap<Identity, Offer>) -> Self {
        let is_void = |header: &SnapshotHeader| header.is_outdated_by(&Vec::from_iter(offers.values()), false);
        let headers = offers.iter().filter_map(|(node, offer)| Some((*node, offer.snapshot.as_ref()?)));
        Self { offers, usable: headers.filter(|(_, header)| !header.is_of_stop || !is_void(header)).collect() }
    }

    #[cfg(test)]
    fn has_usable_snapshot_of(&self, node: Identity) -> bool {
        self.usable.iter().any(|(of, _)| *of == node)
    }

    fn knows_stop(&self) -> bool {
        self.usable.iter().any(|(_, header)| header.is_of_stop)
    }

    /// Whether absent members may have saved the keys at a stop of which the live ones know nothing.
    pub fn may_have_missed_stop(&self) -> bool {
        !self.knows_stop() && self.offers.values().any(|offer| offer.served.is_some())
    }

    fn has_former_member_at_address_of(&self, member: &MemberInfo, view: &View) -> bool {
        let has_served =
            |info: &MemberInfo| self.offers.get(&info.identity).is_some_and(|offer| offer.served.is_some());
        view.live().any(|live| live.info.addrs.bus == member.addrs.bus && has_served(&live.info))
    }

    /// The members that have neither come back, nor left, nor were replaced. A former member that only gets another
    /// one's address, as containers do, does not replace it.
    pub fn absent_members<'v>(&self, view: &'v View) -> Vec<&'v MemberInfo> {
        let has_only_lost_address = |info: &MemberInfo| {
            let has_run_again =
                view.members.values().any(|it| it.info.dir_id == info.dir_id && it.info.identity != info.identity);
            !info.is_leaving && !has_run_again && self.has_former_member_at_address_of(info, view)
        };
        let absent = view.standings().filter(|(member, standing)| match standing {
            Standing::Missing | Standing::Ended => true,
            Standing::Gone => has_only_lost_address(&member.info),
            Standing::Alive | Standing::Unknown => false,
        });

        absent.map(|(member, _)| &member.info).collect()
    }

    /// The members that the cluster still waits for. A member is known by its `dir`, not by its address.
    pub fn missing_members(&self, view: &View) -> BTreeSet<NodeRun> {
        let has_run_again = |run: &NodeRun| {
            let mut runs = view.members.values().filter_map(|member| NodeRun::of(&member.info));
            runs.any(|other| other.dir_id == run.dir_id && other > *run)
        };

        // A node that has left again has no offer that would show whether it was a former member.
        let may_have_only_lost_address = |info: &MemberInfo| {
            let has_successor_that_left = view.members.values().any(|it| it.info.is_leaving && it.info.replaces(info));
            has_successor_that_left || self.has_former_member_at_address_of(info, view)
        };

        let mut missing = self.expected_members();
        for (member, standing) in view.standings() {
            missing.retain(|run| match standing {
                Standing::Alive => member.info.dir_id != Some(run.dir_id),
                // Stop waiting for a member that was forgotten, or replaced by a node with a new `dir`.
                Standing::Gone if !may_have_only_lost_address(&member.info) => {
                    NodeRun::of(&member.info) != Some(*run) || has_run_again(run)
                }
                _ => true,
            });
        }
        missing
    }

    /// The members that may have a snapshot, or know that a snapshot is outdated.
    pub fn expected_members(&self) -> BTreeSet<NodeRun> {
        let knows_stop = self.knows_stop();
        let saved = self.usable.iter().filter(|(_, header)| header.is_of_stop == knows_stop);
        let stayed = self.offers.values().filter(|_| !knows_stop).flat_map(|offer| &offer.stayed);
        saved.flat_map(|(_, header)| header.members.iter().chain(&header.absent)).chain(stayed).copied().collect()
    }

    /// The node that claims a slot, and whether its snapshot has the slot. Slots that are in no snapshot go to the
    /// oldest node.
    pub fn claimant(&self, slot: u16) -> Option<(Identity, bool)> {
        let holders = self.usable.iter().filter(|(_, header)| header.held.contains(slot));
        let best = holders.max_by_key(|(_, header)| (header.is_of_stop, header.owned.contains(slot), header.saved_at));
        best.map(|(node, _)| (*node, true)).or_else(|| self.offers.keys().next().map(|node| (*node, false)))
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;
    use crate::{
        member::{Health, Member},
        simulation::info,
    };

    const fn node(number: u64) -> Identity {
        Identity { generation: 1000 + number, id: NodeId(number as u128) }
    }

    const fn run(dir_id: u64, generation: u64) -> NodeRun {
        NodeRun { dir_id, generation }
    }

    /// What node `number` (0 to 2) reports after all three have stopped. It owned slot `number`, and replicated the
    /// next.
    fn offer_after_planned_stop(number: u64) -> (Identity, Offer) {
        let header = SnapshotHeader {
            cluster: ClusterId(1),
            saved_at: UnixTime::from_ms(500),
            is_of_stop: true,
            members: (0..3).map(|dir_id| run(dir_id, 10)).collect(),
            absent: Vec::new(),
            held: SlotBits::from_predicate(|slot| [number, (number + 1) % 3].contains(&slot.into())),
            owned: SlotBits::from_predicate(|slot| u64::from(slot) == number),
        };
        (node(number), Offer { served: Some(run(number, 10)), snapshot: Some(header), ..Offer::default() })
    }

    #[test]
    fn slot_goes_to_its_owner_else_to_a_replica_else_to_the_oldest_node() {
        let offers = BTreeMap::from([offer_after_planned_stop(1), offer_after_planned_stop(2)]);
        let claimants = [0, 1, 2, 3].map(|slot| RestoreSources::of(&offers).claimant(slot).unwrap());
        assert_eq!(claimants, [(node(2), true), (node(1), true), (node(2), true), (node(1), false)]);
        assert!(RestoreSources::of(&offers).expected_members().contains(&run(0, 10)));
    }

    #[test]
    fn node_that_has_served_since_the_stop_voids_its_snapshots() {
        // The snapshot is outdated if member 0 has served with a generation above 10, or if non-member 7 has served in
        // a run that started after the save at 500 ms.
        for (served, is_used) in [(run(0, 10), true), (run(0, 11), false), (run(7, 499), true), (run(7, 501), false)] {
            let offers = BTreeMap::from([
                (node(0), Offer { served: Some(served), ..Offer::default() }),
                offer_after_planned_stop(1),
            ]);
            assert_eq!(RestoreSources::of(&offers).has_usable_snapshot_of(node(1)), is_used, "{served:?}");
        }
    }

    #[test]
    fn node_that_was_cut_off_voids_a_stop_without_it() {
        let cut_off = |served| Offer { served: Some(served), was_cut_off: true, ..Offer::default() };
        let uses = |served| {
            RestoreSources::of(&BTreeMap::from([(node(0), cut_off(served)), offer_after_planned_stop(1)]))
                .has_usable_snapshot_of(node(1))
        };
        assert!(!uses(run(7, 5)) && uses(run(0, 10)));
    }

    #[test]
    fn absent_member_is_awaited_and_voids_a_stop_if_it_went_on_without_its_members() {
        let (me, mut offer) = offer_after_planned_stop(1);
        offer.snapshot.as_mut().unwrap().absent.push(run(7, 5));
        assert!(RestoreSources::of(&BTreeMap::from([(me, offer.clone())])).expected_members().contains(&run(7, 5)));
        for (stayed, is_used) in [(vec![], true), (vec![run(7, 5), run(1, 10)], true), (vec![run(7, 5)], false)] {
            let absent = (node(7), Offer { served: Some(run(7, 5)), stayed, ..Offer::default() });
            assert_eq!(
                RestoreSources::of(&BTreeMap::from([(me, offer.clone()), absent])).has_usable_snapshot_of(me),
                is_used
            );
        }
    }

    #[test]
    fn absent_member_voids_no_stop_that_its_keys_have_reached_through_another_node() {
        let header = SnapshotHeader { absent: vec![run(7, 5)], ..offer_after_planned_stop(1).1.snapshot.unwrap() };
        let left = |served, to| Offer { served: Some(served), stayed: vec![to], ..Offer::default() };
        let first = left(run(7, 5), run(8, 5));
        assert!(!header.is_outdated_by(&[&first], true) && header.is_outdated_by(&[&first], false));
        assert!(!header.is_outdated_by(&[&first, &left(run(8, 5), run(1, 10))], false));
        assert!(header.is_outdated_by(&[&first, &left(run(8, 5), run(7, 5))], true));
    }

    #[test]
    fn member_that_has_returned_and_left_again_is_awaited_but_a_forgotten_one_is_not() {
        let gone = |generation| {
            let info = MemberInfo { dir_id: Some(0), is_leaving: true, ..info(u128::from(generation), generation) };
            (info.identity.id, Member { info, health: Health::Ended })
        };
        let offers = BTreeMap::from([offer_after_planned_stop(1)]);
        let is_awaited =
            |members| RestoreSources::of(&offers).missing_members(&View { version: 1, members }).contains(&run(0, 10));
        assert!(is_awaited([gone(10), gone(11)].into()) && !is_awaited([gone(10)].into()));
    }

    #[test]
    fn member_is_still_awaited_when_the_node_that_got_its_address_has_left() {
        let awaited = MemberInfo { dir_id: Some(0), ..info(10, 10) };
        let mut successor = MemberInfo { dir_id: Some(7), is_leaving: true, ..info(11, 11) };
        successor.addrs.bus = awaited.addrs.bus;

        let members = [awaited, successor].map(|info| (info.identity.id, Member { info, health: Health::Ended }));
        let view = View { version: 1, members: members.into() };
        let offers = BTreeMap::from([offer_after_planned_stop(1)]);
        assert!(RestoreSources::of(&offers).missing_members(&view).contains(&run(0, 10)));
    }

    #[test]
    fn node_that_left_waits_for_those_that_stayed_until_a_stop_is_known() {
        let left =
            (node(7), Offer { served: Some(run(7, 5)), stayed: vec![run(0, 10), run(8, 5)], ..Offer::default() });
        assert!(RestoreSources::of(&BTreeMap::from([left.clone()])).expected_members().contains(&run(8, 5)));
        assert!(
            !RestoreSources::of(&BTreeMap::from([left, offer_after_planned_stop(0)]))
                .expected_members()
                .contains(&run(8, 5))
        );
    }
}
