//! Publishes the cluster's status to the node's threads, and counts gossip and replication.
//!
//! The cluster layer publishes a new snapshot after changes ([`StatusCell::publish`]). Until the first one, and on a
//! single node, [`ClusterStatus::standalone`] is used.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use hashbrown::HashMap;
use parking_lot::RwLock;
use rondache_protocol::slot::SLOTS;
use rondache_status::{ClusterStatus, SlotRange};
use rondache_system::clock;

use crate::routing::{Route, Routing};

/// Gaps in the slot map that stay the same for this long are slots that wait, and not rows that are on their way.
const LASTING_GAP_AGE: Duration = Duration::from_secs(5);

/// Holds the latest `ClusterStatus`, once the cluster layer has published one.
#[derive(Debug, Default)]
pub struct StatusCell {
    latest: RwLock<Option<Arc<ClusterStatus>>>,
    /// How many slots have a known owner, and since when.
    coverage: RwLock<Option<(u32, Instant)>>,
}

impl StatusCell {
    /// Replaces the snapshot.
    pub fn publish(&self, status: ClusterStatus) {
        let mapped = mapped_slot_count(&status);
        let mut coverage = self.coverage.write();
        if coverage.is_none_or(|(before, _)| before != mapped) {
            *coverage = Some((mapped, clock::instant()));
        }

        *self.latest.write() = Some(Arc::new(status));
    }

    /// Whether cluster clients may get the slot map of `status`. They keep a map, and fail on its gaps. Lasting gaps
    /// are shown all the same, so that clients can use the other slots.
    pub fn is_fit_for_clients(&self, status: &ClusterStatus, now: Instant) -> bool {
        let mapped = mapped_slot_count(status);
        let is_lasting = |(count, since): (u32, Instant)| count == mapped && now >= since + LASTING_GAP_AGE;
        mapped == u32::from(SLOTS) || mapped > 0 && self.coverage.read().is_some_and(is_lasting)
    }

    /// The latest snapshot.
    pub fn latest(&self) -> Option<Arc<ClusterStatus>> {
        self.latest.read().clone()
    }
}

/// The number of slots whose owner, dead or alive, is a known member. A node that still looks for its cluster has the
/// status of a single node, but knows no owner.
fn mapped_slot_count(status: &ClusterStatus) -> u32 {
    if status.is_searching_for_cluster() {
        return 0;
    }
    status.ranges.iter().filter(|range| range.owner.is_some()).map(SlotRange::len).sum()
}

/// Updates the snapshot's owners from the current routes. A slot without a current owner keeps the one in the snapshot.
///
/// A client that got `MOVED` and then asks for the slots must see the new owner.
pub fn with_current_owners(snapshot: Arc<ClusterStatus>, routing: &Routing) -> Arc<ClusterStatus> {
    if !routing.is_clustered() {
        return snapshot;
    }

    let places: HashMap<&str, u16> = snapshot.members.iter().map(|member| member.id.as_str()).zip(0..).collect();
    let peers: Vec<Option<u16>> =
        routing.peers().iter().map(|peer| places.get(peer.identity.id.to_string().as_str()).copied()).collect();

    let mut runs = snapshot.ranges.iter().peekable();
    let ranges = SlotRange::group_slots_by_holders(|slot| {
        while runs.next_if(|run| run.last < slot).is_some() {}
        let (was, replicas) = runs.peek().map_or((None, &[][..]), |run| (run.owner, &run.replicas));
        let owner = match routing.route(slot) {
            Route::Mine => Some(snapshot.myself),
            Route::Peer(peer) => peers.get(usize::from(peer.0)).copied().flatten().or(was),
            Route::Parked | Route::Down => was,
        };
        (owner, replicas.iter().copied().filter(|copy| Some(*copy) != owner).collect())
    });

    let mut members = snapshot.members.clone();
    for (place, member) in (0..).zip(&mut members) {
        member.slots_owned = ranges.iter().filter(|range| range.owner == Some(place)).map(SlotRange::len).sum();
    }
    Arc::new(ClusterStatus { ranges, members, ..ClusterStatus::clone(&snapshot) })
}

/// The events that [`GossipStats`] counts.
#[derive(Clone, Copy, Debug)]
pub enum GossipCount {
    /// Datagrams received and accepted.
    DatagramsReceived,
    /// Datagrams sent.
    DatagramsSent,
    /// Bytes of datagrams sent.
    BytesSent,
    /// Bytes sent by TCP to nodes in this node's zone, and to nodes that are no members yet.
    BytesInZone,
    /// Bytes sent by TCP to members in other zones.
    BytesToOtherZones,
    /// Datagrams dropped because they could not be decrypted: garbage, forged, or of another cluster.
    DatagramsRefused,
    /// Datagrams dropped because their content was invalid although they could be decrypted.
    DatagramsMalformed,
    /// Control messages dropped because the coordinator was behind.
    ControlDropped,
    /// How many times the others declared this node dead while it was running.
    RefutedDeaths,
}

/// Counters of the cluster thread.
#[derive(Debug, Default)]
pub struct GossipStats([AtomicU64; GossipCount::RefutedDeaths as usize + 1]);

impl GossipStats {
    /// Counts events.
    #[inline]
    pub(crate) fn add(&self, kind: GossipCount, count: u64) {
        self.0[kind as usize].fetch_add(count, Relaxed);
    }

    /// Publishes the total that the membership has counted.
    pub(crate) fn publish_refuted_deaths(&self, total: u64) {
        self.0[GossipCount::RefutedDeaths as usize].store(total, Relaxed);
    }

    /// The number of events since the start.
    pub fn get(&self, kind: GossipCount) -> u64 {
        self.0[kind as usize].load(Relaxed)
    }
}

/// The events that [`ReplicationStats`] counts.
#[derive(Clone, Copy, Debug)]
pub enum ReplicationCount {
    /// Slot copies to replicas that were started.
    CopiesBegun,
    /// Slot copies to replicas that were completed.
    CopiesSynced,
    /// Replicas that were lost, for any reason.
    CopiesLost,
    /// Bytes of slot data that were sent to make replicas.
    CopiedBytes,
    /// Replication records from other nodes that this node refused.
    Refused,
    /// Replicas that were found to differ from their owner.
    Diverged,
    /// Keys deleted here as stale, because a node that was cut off had replaced or deleted them in the meantime.
    OutdatedKeys,
    /// Effects applied here.
    Applied,
}

/// Counters of replication, for the metrics.
#[derive(Debug, Default)]
pub struct ReplicationStats([AtomicU64; ReplicationCount::Applied as usize + 1]);

impl ReplicationStats {
    /// Counts events.
    #[inline]
    pub fn add(&self, kind: ReplicationCount, count: u64) {
        self.0[kind as usize].fetch_add(count, Relaxed);
    }

    /// The number of events since the start.
    pub fn get(&self, kind: ReplicationCount) -> u64 {
        self.0[kind as usize].load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::{Identity, NodeId};
    use rondache_status::three_nodes;

    use super::*;
    use crate::routing::Peer;

    #[test]
    fn clients_get_a_map_with_gaps_only_if_they_last_and_never_an_empty_one() {
        for (gaps, at_once, later) in [(0, true, true), (1, false, true), (3, false, false)] {
            let mut status = three_nodes();
            status.ranges[..gaps].iter_mut().for_each(|range| range.owner = None);
            let cell = StatusCell::default();
            let began = clock::instant();
            cell.publish(status.clone());

            assert_eq!(cell.is_fit_for_clients(&status, began), at_once);
            assert_eq!(cell.is_fit_for_clients(&status, clock::instant() + LASTING_GAP_AGE), later);
        }
    }

    #[test]
    fn moved_slot_is_shown_at_once() {
        let snapshot = Arc::new(three_nodes());
        let routing = Routing::default();
        assert_eq!(
            with_current_owners(snapshot.clone(), &routing).ranges,
            snapshot.ranges,
            "alone, the snapshot stands"
        );

        routing.set_clustered(true);
        let [b, c] = [2, 3].map(|id| {
            let addrs = snapshot.members[id as usize - 1].addrs;
            let peer =
                Peer { identity: Identity { generation: 1, id: NodeId(id) }, addrs, hostname: None, is_dead: false };
            routing.put_peer(peer).unwrap()
        });

        for range in &snapshot.ranges {
            for slot in range.first..=range.last {
                routing.set(slot, [Route::Mine, Route::Peer(b), Route::Peer(c)][usize::from(slot / 5462)], false);
            }
        }
        assert_eq!(with_current_owners(snapshot.clone(), &routing).ranges, snapshot.ranges);

        routing.set(0, Route::Peer(b), true);
        routing.set(1, Route::Parked, true);
        let now = with_current_owners(snapshot, &routing);
        assert_eq!((now.ranges[0].last, now.ranges[0].owner, now.ranges[0].replicas.len()), (0, Some(1), 0));
        assert_eq!((now.ranges[1].first, now.ranges[1].owner), (1, Some(0)));
        assert_eq!(now.members[1].slots_owned, 5463);
    }
}
