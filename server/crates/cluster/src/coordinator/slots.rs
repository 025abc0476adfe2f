//! Runs [`step`] for the slots, and carries out its outputs. Messages are gathered, and sent in batches.

use std::collections::{BTreeMap, BTreeSet};

use rondache_protocol::{
    bus::{changes::ChangeList, identity::Identity},
    time::ComponentTime,
};

use super::{
    Coordinator, Io,
    message::{CHANGES_PER_BATCH_MAX, CoordinatorMessage},
};
use crate::{
    interned::Interned,
    member::Standing,
    ownership::{Context, Input, Message, Output, Slot, step},
    storage::{EpochStartData, Order},
    table::{Row, exchange::BATCH_ROWS_MAX},
};

/// Each tick checks some slots in round-robin order, so that every slot is checked within this many ticks.
const TICKS_PER_CHECK_OF_ALL_SLOTS: u16 = 256;

/// The protocol state of all slots, with their timers and unsent messages.
#[derive(Debug, Default)]
pub(super) struct SlotStates {
    states: Interned<Slot>,
    /// Maps each timer's expiry time (ms) and slot to the duration (ms) that it was set for.
    timers: BTreeMap<(ComponentTime, u16), u32>,
    /// When the timer of a slot is due.
    due_at: BTreeMap<u16, ComponentTime>,
    check_cursor: u16,
    /// Slots whose rows have to be broadcast.
    changed: BTreeSet<u16>,
    /// Messages that wait for the next flush, by receiver. Bound: the messages of one input or tick.
    unsent: BTreeMap<Identity, Vec<Message>>,
    /// Whether client requests may be waiting for an unsent message or row.
    pub(super) is_urgent: bool,
    /// The number of slots whose data may be outdated: other nodes may have served them while this node was frozen.
    pub(super) unproven: usize,
    pub(super) owned: usize,
    pub(super) handoffs: usize,
}

impl SlotStates {
    pub(super) fn new(slots: u16) -> Self {
        Self { states: Interned::new(slots), ..Self::default() }
    }

    pub(super) fn get(&self, slot: u16) -> &Slot {
        self.states.get(slot)
    }

    pub(super) fn has_work(&self) -> bool {
        !self.timers.is_empty() || !self.changed.is_empty() || !self.unsent.is_empty() || self.unproven > 0
    }

    /// The slots that wait for other nodes.
    pub(super) fn unsettled_slots(&self) -> impl Iterator<Item = u16> {
        self.due_at.keys().copied().filter(|slot| self.get(*slot).awaits_other_nodes())
    }
}

impl Coordinator {
    /// Becomes the first owner of a slot.
    pub(super) fn claim_new_slot(&mut self, io: &mut Io<'_>, row: &Row) {
        self.table.merge(row);
        let mut state = self.slots.get(row.slot).clone();
        io.storage.execute_order(row.slot, state.become_first_owner(row));
        self.slots.states.set(row.slot, state);
        self.slots.owned += 1;
        if !self.members.others.is_empty() {
            self.slots.changed.insert(row.slot);
        }
        if !self.view.members.is_empty() {
            // The members have to confirm a provisional claim.
            self.apply_slot_input(io, row.slot, Input::Members);
        }
    }

    /// Passes an input to a slot, updates the table and the counters, and carries out the outputs. Ignores an input
    /// with an invalid row, and an input without a row if the slot has no row yet.
    pub(super) fn apply_slot_input(&mut self, io: &mut Io<'_>, slot: u16, input: Input) {
        let told = match &input {
            Input::Row(_, row) => Some(row),
            Input::Message(_, message, _) => Some(message.row()),
            _ => None,
        };
        if slot >= self.settings.slots || told.is_some_and(|row| !row.is_well_formed()) {
            return;
        }

        let vacant = |told: &Row| Row { epoch: 0, ..Row::first(slot, told.owner, Default::default()) };
        let Some(before) = self.table.row(slot).or_else(|| told.map(vacant)) else { return };

        let members = &self.members;
        let context = Context {
            me: self.me,
            now: io.now,
            standing: &|node| members.standing(node),
            others: &members.others,
            quorum: members.quorum,
            misses_members: members.misses_members,
            policy: self.settings.policy,
            replicas: self.settings.replicas,
            write_acks: self.settings.write_acks,
            has_departed: self.has_departed,
            witnesses: &self.thaw.witnesses,
            is_planned_owner: self.placement.as_ref().and_then(|placement| placement.owner(slot)) == Some(self.me),
            is_lagging: self.view.get(&before.owner).is_some_and(|owner| owner.info.lagging.contains(self.me.id)),
            is_whole_database: self.settings.whole_slots.contains(&slot),
            held: io.storage.local_data_state(slot),
        };

        let mut row = before.clone();
        let mut state = self.slots.get(slot).clone();
        let was_owner = state.is_owner();
        let was_serving = state.is_serving();
        let was_handing_off = state.is_handing_off();
        self.slots.unproven -= usize::from(state.is_unproven_after_freeze());
        let was_filling = state.copy_targets().to_vec();
        let was_settled = state.is_settled(&before);

        let outputs = step(&mut state, &mut row, input, &context);
        self.slots.unproven += usize::from(state.is_unproven_after_freeze());
        self.reconcile.update_copies_per_peer(&was_filling, state.copy_targets());

        // Queue the slot for rebalancing if it resumed serving, a copy ended, or its claim was confirmed. These events
        // need not change the row, so comparing the rows is not enough.
        let is_freer =
            !was_serving || state.copy_targets().len() < was_filling.len() || !was_settled && state.is_settled(&row);
        if state.is_serving() && (is_freer || row != before) {
            self.reconcile.enqueue(slot);
        }

        self.slots.owned = self.slots.owned + usize::from(state.is_owner()) - usize::from(was_owner);
        self.slots.handoffs = self.slots.handoffs + usize::from(state.is_handing_off()) - usize::from(was_handing_off);
        if was_owner && !state.is_owner() && row.version > 0 {
            self.note_lost_claim(&before, &row);
        }
        self.slots.states.set(slot, state);
        if !was_owner && self.owns(slot) {
            self.pause_handoffs_to_former_owner(io.now, &row);
        }

        self.slots.is_urgent |= row.owner != before.owner;
        if row != before {
            self.table.merge(&row);
            io.storage.set_handoff_pending(slot, row.version == 0);
        }

        Self::execute_orders(io, slot, &outputs);
        outputs.into_iter().for_each(|output| self.execute_output(io, &row, output));
    }

    /// Passes all `Order`s among `outputs` to the storage in one call. Suppose one order resumes serving, and the next
    /// deletes keys that a rival owner has changed. With separate calls, a read between them could return a stale key.
    fn execute_orders(io: &mut Io<'_>, slot: u16, outputs: &[Output]) {
        let as_order = |output: &Output| if let Output::Order(order) = output { Some(order.clone()) } else { None };
        let orders = Vec::from_iter(outputs.iter().filter_map(as_order));
        if !orders.is_empty() {
            io.storage.execute_orders(slot, orders);
        }
    }

    fn execute_output(&mut self, io: &mut Io<'_>, row: &Row, output: Output) {
        let slot = row.slot;
        let is_alive = |node: &Identity| self.members.standing(node) == Standing::Alive;
        let mut report = |to| {
            let mut state = self.slots.get(slot).clone();
            let report = state.report(row, to, io.storage, io.now, is_alive)?;
            self.slots.states.set(slot, state);
            Some((to, report))
        };

        let message = match output {
            Output::Ask(to) => report(to).map(|(to, report)| (to, Message::Ask(report))),
            Output::Answer(to) => report(to).map(|(to, report)| (to, Message::Answer(report))),
            Output::Send(to, message) => Some((to, message)),
            Output::Order(Order::Own { start, .. }) => {
                self.empty_slots.extend((start == EpochStartData::Empty).then_some(slot));
                return self.failovers.record(self.members.has_quorum(), start);
            }
            Output::Order(_) => return,
            Output::Broadcast => {
                self.slots.changed.insert(slot);
                return;
            }
            Output::Undone(writes) => return self.failovers.undone_writes += writes,
            Output::Avoid(node) => return self.reconcile.pause(node, io.now + self.settings.peer_pause_ms),
            Output::Wake(ms) => {
                let due_at = io.now + u64::from(ms);
                if let Some(earlier) = self.slots.due_at.insert(slot, due_at) {
                    self.slots.timers.remove(&(earlier, slot));
                }
                self.slots.timers.insert((due_at, slot), ms);
                return;
            }
        };

        if let Some((to, message)) = message {
            self.slots.unsent.entry(to).or_default().push(message);
            self.slots.is_urgent = true;
        }
    }

    pub(super) fn on_slot_message(&mut self, io: &mut Io<'_>, from: Identity, message: Message) {
        let slot = message.row().slot;
        // A replica that cannot keep up is not admitted again for now, or it would never leave the row.
        let is_put_off =
            |list: &ChangeList| self.is_unreachable(&from) && message.row().owner != from && !list.is_without_data();
        let is_taken_in =
            message.changes().is_some_and(|list| !is_put_off(list)) && slot < self.settings.slots && self.owns(slot);
        let mine = is_taken_in.then(|| io.storage.change_list(slot, usize::MAX)).flatten();
        self.apply_slot_input(io, slot, Input::Message(from, message, mine));
    }

    /// Passes a change of membership to the slots that it affects. `is_changed` returns whether a node has joined,
    /// died, come back or left.
    pub(super) fn notify_member_change(&mut self, io: &mut Io<'_>, is_changed: impl Fn(&Identity) -> bool) {
        for slot in 0..self.settings.slots {
            let state = self.slots.get(slot);
            let is_concerned = if state.is_owner() {
                let is_unsettled = |node: &Identity| self.members.standing(node) != Standing::Alive;
                self.table.is_provisional(slot)
                    || self
                        .table
                        .holders(slot)
                        .chain(state.copy_targets().iter().copied())
                        .any(|node| is_unsettled(&node) || is_changed(&node))
            } else {
                self.table.owner(slot).is_some_and(|owner| is_changed(&owner))
            };

            if is_concerned || state.awaits_other_nodes() || state.is_unproven_after_freeze() {
                self.apply_slot_input(io, slot, Input::Members);
            }
        }
    }

    /// Runs the timers that are due. Also checks a few of the other nodes' slots in round-robin order: this node's copy
    /// of a slot may have fallen behind although the slot's row has not changed.
    pub(super) fn tick_slots(&mut self, io: &mut Io<'_>) {
        while let Some(timer) = self.slots.timers.first_entry().filter(|timer| timer.key().0 <= io.now) {
            let ((_, slot), ms) = timer.remove_entry();
            self.slots.due_at.remove(&slot);
            if self.slots.get(slot).awaits_other_nodes() {
                self.apply_slot_input(io, slot, Input::Timer(ms));
            }
        }

        for _ in 0..self.settings.slots.div_ceil(TICKS_PER_CHECK_OF_ALL_SLOTS) {
            self.slots.check_cursor = (self.slots.check_cursor + 1) % self.settings.slots;
            if !self.owns(self.slots.check_cursor) {
                self.apply_slot_input(io, self.slots.check_cursor, Input::Timer(0));
            }
        }
    }

    /// Sends the slots' messages, and then the rows that have changed.
    pub fn flush(&mut self, io: &mut Io<'_>) {
        self.slots.is_urgent = false;
        for (to, messages) in std::mem::take(&mut self.slots.unsent) {
            let mut batch = Vec::new();
            let mut changes = 0;
            for message in messages {
                changes += message.changes().map_or(0, |list| list.changes.len());
                batch.push(message);
                if batch.len() >= BATCH_ROWS_MAX || changes >= CHANGES_PER_BATCH_MAX {
                    io.send(to, CoordinatorMessage::Slots(std::mem::take(&mut batch)));
                    changes = 0;
                }
            }
            if !batch.is_empty() {
                io.send(to, CoordinatorMessage::Slots(batch));
            }
        }

        for rows in self.table.row_batches(std::mem::take(&mut self.slots.changed)) {
            io.broadcast(CoordinatorMessage::Rows(rows));
        }
    }
}

/// A set of slots, with one bit per slot.
#[derive(Debug, Default)]
pub(super) struct SlotSet {
    words: Vec<u64>,
    len: usize,
}

impl SlotSet {
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn insert(&mut self, slot: u16) {
        let word = usize::from(slot / 64);
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.len += usize::from(!self.contains(slot));
        self.words[word] |= 1 << (slot % 64);
    }

    pub(super) fn remove(&mut self, slot: u16) {
        self.len -= usize::from(self.contains(slot));
        if let Some(word) = self.words.get_mut(usize::from(slot / 64)) {
            *word &= !(1 << (slot % 64));
        }
    }

    pub(super) fn contains(&self, slot: u16) -> bool {
        self.words.get(usize::from(slot / 64)).is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    /// Returns up to `max` slots of the set: in ascending order from `begin` on, then from 0 on.
    pub(super) fn list_wrapping_from(&self, begin: u16, max: usize) -> Vec<u16> {
        let at = usize::from(begin / 64).min(self.words.len());
        let from_begin = !0 << (begin % 64);
        let first = self.words.get(at).map(|word| slots_in_word(at, word & from_begin));
        let behind = self.words.iter().enumerate().skip(at + 1).map(|(at, word)| slots_in_word(at, *word));
        let before = self.words.iter().enumerate().take(at).map(|(at, word)| slots_in_word(at, *word));
        let last = self.words.get(at).map(|word| slots_in_word(at, word & !from_begin));
        first.into_iter().chain(behind).chain(before).chain(last).flatten().take(max).collect()
    }
}

/// The slots whose bits are set in `word`, which is the set's word at index `at`.
fn slots_in_word(at: usize, mut word: u64) -> impl Iterator<Item = u16> {
    std::iter::from_fn(move || {
        let bit = word.trailing_zeros();
        (bit < 64).then(|| {
            word &= word - 1;
            (at * 64) as u16 + bit as u16
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn walk_goes_on_where_the_last_one_ended_and_wraps_around() {
        let mut set = SlotSet::default();
        [3, 64, 70, 16383].into_iter().for_each(|slot| set.insert(slot));
        set.remove(70);
        assert_eq!(set.list_wrapping_from(0, 2), [3, 64]);
        assert_eq!(set.list_wrapping_from(65, 2), [16383, 3]);
        assert_eq!(set.list_wrapping_from(16383, 9), [16383, 3, 64]);
        assert_eq!(set.list_wrapping_from(4, 9), [64, 16383, 3]);
        assert_eq!(set.list_wrapping_from(3, 1), [3]);
        assert_eq!(set.len, 3);
    }
}
