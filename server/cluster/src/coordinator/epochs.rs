//! Epochs of claims that have lost.
//!
//! A node that has followed a claim refuses effects of earlier epochs. If the claim loses, the slot's owner has to move
//! to an even later epoch. The owner may never have seen the claim, so the follower tells it:
//!
//! - A follower that has the claim's row sends that row at once ([`Superseded`]).
//! - A follower may have only the claimant's stream, because the claimant died before it sent its row. Such a follower
//!   waits for the row, and then sends the epoch ([`Ahead`]).

use std::collections::BTreeMap;

use rondache_protocol::bus::identity::Identity;

use super::{
    Coordinator, Io,
    failover::OwnerState,
    message::{CoordinatorMessage, SlotEpoch},
};
use crate::{
    plane::{Row, Start},
    table::exchange::RowBatch,
};

/// How long a node waits for the row of an epoch that a stream has begun. Tables are exchanged several times meanwhile.
const ROW_AWAITED_MS: u64 = 5_000;

/// The slots whose data is in a later epoch than their row: that epoch, and when to report it.
#[derive(Debug, Default)]
pub(super) struct Ahead(BTreeMap<u16, (u64, u64)>);

/// Rows that this node followed, and that lost to a better claim although their epoch is later. At most one per slot.
/// Each is sent to the slot's owner until the owner has moved to a later epoch.
#[derive(Debug, Default)]
pub(super) struct Superseded {
    rows: BTreeMap<u16, Row>,
    due_ms: u64,
}

impl Superseded {
    pub(super) fn note(&mut self, row: &Row) {
        let known = self.rows.entry(row.slot).or_insert_with(|| row.clone());
        if known.epoch < row.epoch {
            known.clone_from(row);
        }
        self.due_ms = 0;
    }
}

impl Coordinator {
    /// Sends the superseded rows to the slots' present owners.
    pub(super) fn tick_superseded(&mut self, io: &mut Io<'_>) {
        if self.superseded.rows.is_empty() || io.now_ms < self.superseded.due_ms {
            return;
        }
        self.superseded.due_ms = io.now_ms + self.settings.digest_ms;
        let (me, table) = (self.me, &self.table);
        self.superseded.rows.retain(|slot, row| table.epoch(*slot) <= row.epoch && table.owner(*slot) != Some(me));
        let mut by_owner: BTreeMap<Identity, Vec<Row>> = BTreeMap::new();
        for (slot, row) in &self.superseded.rows {
            if let Some(owner) = table.owner(*slot).filter(|owner| *owner != row.owner) {
                by_owner.entry(owner).or_default().push(row.clone());
            }
        }
        for (owner, rows) in by_owner {
            for rows in RowBatch::of(rows) {
                io.send(owner, CoordinatorMessage::Rows(rows));
            }
        }
    }

    /// Reports to the slot's owner if this node has refused the owner's epoch for a long time.
    pub(super) fn check_epoch(&mut self, io: &mut Io<'_>, slot: u16) {
        let Some(epoch) = io.plane.epoch_min(slot) else { return };
        let refused = self.table.owner(slot).filter(|owner| {
            epoch > self.table.epoch(slot) && *owner != self.me && self.owner_state(owner) == OwnerState::Serving
        });
        let Some(owner) = refused else {
            self.ahead.0.remove(&slot);
            return;
        };
        match self.ahead.0.get(&slot).filter(|(known, _)| *known == epoch) {
            Some((_, due_ms)) if io.now_ms < *due_ms => return,
            Some(_) => io.send(owner, CoordinatorMessage::Ahead(SlotEpoch { slot, epoch })),
            None => {}
        }
        self.ahead.0.insert(slot, (epoch, io.now_ms + ROW_AWAITED_MS));
    }

    /// Handles such a report. A handoff or a conflict is not interrupted: the report will be repeated.
    pub(super) fn on_ahead(&mut self, io: &mut Io<'_>, at: SlotEpoch) {
        if let Some(mine) = self.table.row(at.slot).filter(|row| row.epoch < at.epoch && self.states.executes(at.slot))
        {
            self.raise_epoch(io, &mine, at.epoch);
        }
    }

    /// Moves an own slot past the epoch of a claim that has lost.
    pub(super) fn raise_epoch(&mut self, io: &mut Io<'_>, mine: &Row, epoch: u64) {
        self.stop_copying(io, mine.slot);
        self.own(io, Row { epoch: epoch.saturating_add(1), version: 1, ..mine.clone() }, Start::Warm, None);
    }
}
