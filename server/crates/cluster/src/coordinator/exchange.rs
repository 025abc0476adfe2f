//! The exchange of slot tables.
//!
//! Owners broadcast their rows. Broadcasts may get lost, so each node also compares its table with that of a random
//! member from time to time.

use rondache_protocol::bus::identity::Identity;

use super::{
    Coordinator, Io,
    message::{CoordinatorMessage, Ranges, TableDigest},
    placement::Placement,
};
use crate::{
    member::View,
    ownership::Input,
    table::{Row, exchange::DIGEST_RANGE_COUNT, supersedes},
};

/// The interval between table exchanges while some slot has no row yet.
const INCOMPLETE_TABLE_EXCHANGE_INTERVAL_MS: u64 = 200;
/// The largest number of new members that this node exchanges tables with at once. Every node starts such exchanges, so
/// a few are enough.
const NEW_MEMBER_EXCHANGES_MAX: usize = 3;
/// The number of ranges of rows in one message.
const RANGES_PER_MESSAGE: usize = 8;

impl Coordinator {
    /// Handles a row that another node has sent.
    pub(super) fn on_row(&mut self, io: &mut Io<'_>, from: Identity, row: Row) {
        // Normally a row is ignored unless it outranks the known one. But an owner that was frozen must learn of every
        // other node that claims its slot: that node may have executed writes during the freeze.
        let is_rival =
            || from == row.owner && self.owns(row.slot) && self.slots.get(row.slot).is_unproven_after_freeze();
        if self.table.row(row.slot).is_none_or(|known| supersedes(&row, &known) || is_rival()) {
            self.apply_slot_input(io, row.slot, Input::Row(from, row));
        }
    }

    /// Exchanges tables with a random member from time to time.
    pub(super) fn tick_exchange(&mut self, io: &mut Io<'_>) {
        if io.now < self.exchange_due_at {
            return;
        }
        let wait_ms = if self.table.is_complete() {
            self.settings.digest_interval_ms
        } else {
            INCOMPLETE_TABLE_EXCHANGE_INTERVAL_MS
        };
        self.exchange_due_at = io.now + wait_ms;
        if let Some(peer) = self.random.choice(&self.members.others).copied() {
            self.send_digest(io, peer);
        }
    }

    /// Exchanges tables with members that are new or back.
    pub(super) fn send_digest_to_new_members(&mut self, io: &mut Io<'_>, before: &View) {
        let new = self.members.others.iter().copied().filter(|member| !before.is_alive(member));
        for peer in self.random.choose_multiple(new, NEW_MEMBER_EXCHANGES_MAX) {
            self.send_digest(io, peer);
        }
    }

    pub(super) fn on_digest(&mut self, io: &mut Io<'_>, from: Identity, theirs: &TableDigest) {
        if let Some(placement) =
            self.placement.as_ref().filter(|placement| theirs.placement.is_none_or(|rank| placement.rank() > rank))
        {
            io.send(from, CoordinatorMessage::Placement(placement.clone()));
        }

        if theirs.ranges.len() != DIGEST_RANGE_COUNT {
            return;
        }

        let mine = self.table.digests();
        let differing: Vec<u8> =
            (0..DIGEST_RANGE_COUNT).filter(|at| mine[*at] != theirs.ranges[*at]).map(|at| at as u8).collect();
        for ranges in differing.chunks(RANGES_PER_MESSAGE) {
            let slots = ranges.iter().flat_map(|range| self.table.slots_of_range(usize::from(*range)));
            let rows = self.table.row_batches(slots);
            io.send(from, CoordinatorMessage::Ranges(Ranges { ranges: ranges.to_vec(), rows }));
        }
    }

    pub(super) fn on_ranges(&mut self, io: &mut Io<'_>, from: Identity, theirs: &Ranges) {
        let mut received = vec![None; usize::from(self.settings.slots)];
        for row in theirs.rows.iter().take(DIGEST_RANGE_COUNT).flat_map(|rows| rows.rows()) {
            if let Some(place) = received.get_mut(usize::from(row.slot)) {
                *place = Some(row.clone());
                self.on_row(io, from, row);
            }
        }

        let is_newer = |slot: &u16| {
            self.table
                .row(*slot)
                .is_some_and(|mine| received[usize::from(*slot)].as_ref().is_none_or(|its| supersedes(&mine, its)))
        };
        let ranges =
            theirs.ranges.iter().take(DIGEST_RANGE_COUNT).map(|range| self.table.slots_of_range(usize::from(*range)));
        let newer: Vec<u16> = ranges.flatten().filter(is_newer).collect();
        for rows in self.table.row_batches(newer) {
            io.send(from, CoordinatorMessage::Rows(rows));
        }
    }

    pub(super) fn send_digest(&self, io: &mut Io<'_>, to: Identity) {
        let ranges = self.table.digests().to_vec();
        let placement = self.placement.as_ref().map(Placement::rank);
        io.send(to, CoordinatorMessage::Digest(TableDigest { ranges, placement }));
    }
}
