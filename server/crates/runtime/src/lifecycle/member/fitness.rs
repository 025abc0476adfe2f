//! Which members count: a node that is much slower than the others withdraws, a replica that lags gives no values, and a
//! dead member is forgotten when a new one has taken its place.

use std::collections::BTreeSet;

use rondache_cluster::{
    coordinator::Coordinator,
    member::{Health, MemberInfo, NodeFilter, Standing, View},
    table::SlotTable,
};
use rondache_protocol::bus::identity::Identity;

use crate::replication::Replication;

/// The members that lag behind this node: from just before their replicas are dropped, until the slots are repaired.
#[derive(Debug, Default)]
pub(super) struct LaggingMembers(BTreeSet<Identity>);

impl LaggingMembers {
    /// Returns the members that lag behind the owner `me` now. Call it after each check of the replicas.
    pub(super) fn check(&mut self, me: Identity, replication: &Replication, coordinator: &Coordinator) -> NodeFilter {
        let table = coordinator.table();
        let replicas = coordinator.achievable_replica_count();
        self.0.retain(|member| {
            let mut own = (0..table.slots()).filter_map(|slot| table.row(slot)).filter(|row| row.owner == me);
            own.any(|row| row.learners.contains(member) || row.replicas.len() < replicas)
        });

        self.0.extend(replication.peers_holding_up_writes());
        // A silent peer is dropped even if no write waits for it. It misses the later writes all the same.
        self.0.extend(replication.unreachable_peers());

        self.0.iter().map(|member| member.id).fold(NodeFilter::default(), NodeFilter::with)
    }
}

/// The number of members when all were last alive, or else when this node joined.
#[derive(Debug, Default)]
pub(super) struct FullSize(Option<usize>);

impl FullSize {
    pub(super) fn note_view(&mut self, view: &View) {
        let population = view.quorum_population();
        let alive = view.live().filter(|it| it.health == Health::Alive);
        if alive.count() == population || self.0.is_none() {
            self.0 = Some(population);
        }
    }

    /// A dead member to forget, if the cluster has grown since, has a quorum, and has repaired the slots. All members
    /// choose the same one.
    pub(super) fn replaced_member<'v>(&self, view: &'v View, coordinator: &Coordinator) -> Option<&'v MemberInfo> {
        let table = coordinator.table();
        let replicas = coordinator.achievable_replica_count();
        let is_repaired = |slot| {
            table
                .row(slot)
                .is_some_and(|row| row.replicas.len() >= replicas && row.holders().all(|it| view.is_alive(it)))
        };
        let (dead, _) = view.standings().find(|(_, it)| matches!(it, Standing::Missing | Standing::Ended))?;
        (Some(view.quorum_population()) > self.0 && view.has_quorum() && (0..table.slots()).all(is_repaired))
            .then_some(&dead.info)
    }
}

/// Whether the other members can do without the slow node `me`. Of several slow nodes the oldest goes first, and the
/// next only when its slots have replicas again.
pub(super) fn may_withdraw(me: Identity, view: &View, table: &SlotTable, write_acks: usize) -> bool {
    let others = || view.live().map(|member| &member.info).filter(|info| info.identity != me);
    let fit = others().filter(|info| !info.is_slow && !info.is_leaving).count();
    let can_fail_over = |slot| table.owner(slot) != Some(me) || table.replicas(slot).any(|it| view.is_alive(&it));
    fit * 2 > view.quorum_population()
        && fit > write_acks
        && !others().any(|info| info.is_slow && info.identity < me)
        && (0..table.slots()).all(can_fail_over)
}
