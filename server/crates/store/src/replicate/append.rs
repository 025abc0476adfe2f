//! Appends effects to the streams of their slot's replicas.

use std::sync::Arc;

use rondache_protocol::{
    bus::{
        identity::WriteId,
        replicate::{
            EffectHead, EffectWords, SlotPosition, WriteWithReply, put_effect, put_effect_words, put_write_reply,
        },
    },
    time::UnixTime,
};

use super::{
    FillStage, ReplicaLink, SlotState,
    filling::{self, FillAction},
    outgoing::{Outgoing, StreamEvent},
    pending::PendingEffects,
    recent::{REPLY_LEN_MAX, Retention},
};
use crate::{SHARDS, shard::Shard};

/// Streams with new records whose senders are asleep. The senders are woken when this is dropped, once per batch.
#[derive(Debug, Default)]
pub(crate) struct SendersToWake(Vec<Arc<Outgoing>>);

impl SendersToWake {
    fn add(&mut self, outgoing: &Arc<Outgoing>) {
        if !self.0.iter().any(|known| Arc::ptr_eq(known, outgoing)) {
            self.0.push(outgoing.clone());
        }
    }

    /// Wakes the senders now.
    #[inline]
    pub(crate) fn wake(&mut self) {
        if !self.0.is_empty() {
            self.0.drain(..).for_each(|outgoing| outgoing.wake_sender());
        }
    }
}

impl Drop for SendersToWake {
    fn drop(&mut self) {
        self.wake();
    }
}

/// A remote write that was just executed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteWrite<'a> {
    pub(crate) id: WriteId,
    pub(crate) reply: &'a [u8],
    pub(crate) retention: Retention,
}

/// Consecutive effects of one slot, which are appended together.
struct EffectSpan<'a> {
    slot: u16,
    /// The slot's sequence number before these effects.
    before: u64,
    at: SlotPosition,
    /// The remote write that caused these effects. It is sent with the last effect.
    write: Option<WriteWithReply<'a>>,
}

impl EffectSpan<'_> {
    /// Iterates over the effects: each one's header and encoded arguments.
    fn effects<'a>(&'a self, pending: &'a PendingEffects) -> impl Iterator<Item = (EffectHead<'a>, &'a [u8])> + Clone {
        pending.of_slot(self.slot).iter().zip(self.before + 1..).map(|(item, seq)| {
            let write = if seq == self.at.seq { self.write } else { None };
            let at = SlotPosition { epoch: self.at.epoch, seq };
            (EffectHead { slot: self.slot, at, db: item.db, now: item.now, write }, pending.encoded_command(item))
        })
    }
}

impl Shard {
    /// Appends the slot's effects in `pending` to its replicas' streams, to be applied together, and remembers a
    /// `forwarded` write for retries. Returns the slot's new replication position. `None`: `pending` has no effect for
    /// the slot, or the node was never in a cluster.
    pub(crate) fn append_effects(
        &mut self,
        slot: u16,
        pending: &PendingEffects,
        forwarded: Option<RemoteWrite<'_>>,
        wakes: &mut SendersToWake,
    ) -> Option<SlotPosition> {
        let slots = self.slots.as_deref_mut()?;
        let write = forwarded.map(|RemoteWrite { id, reply, .. }| WriteWithReply {
            id,
            reply: Some(reply).filter(|reply| reply.len() <= REPLY_LEN_MAX),
        });

        let mine = pending.of_slot(slot);
        let last = mine.last()?;
        if let (Some(write), Some(RemoteWrite { retention, .. })) = (&write, forwarded) {
            slots.recent.put(slot, retention, write);
        }

        let state = slots.state_mut(slot);
        let before = state.at;
        state.at.seq += mine.len() as u64;
        let at = state.at;
        if state.replicas.is_empty() {
            return Some(at);
        }

        let span = EffectSpan { slot, before: before.seq, at, write };
        if state.replicas.iter().all(|link| link.stage == FillStage::Complete) {
            state.replicas.retain_mut(|link| {
                link.append_or_report_lost(&span, last.now, wakes, |buf| {
                    span.effects(pending).for_each(|(head, words)| put_effect(buf, &head, words));
                })
            });
        } else {
            self.append_while_filling(&span, pending, last.now, wakes);
        }
        Some(at)
    }

    /// Stores the id and reply of a remote write that changed nothing, here and at the replicas, for retries.
    pub(crate) fn append_noop_write(
        &mut self,
        slot: u16,
        forwarded: RemoteWrite<'_>,
        now: UnixTime,
        wakes: &mut SendersToWake,
    ) {
        // Do not remember the write if its reply is too long to store, because a retry would then get an error. The
        // write changed nothing, so it is better to let the retry run again.
        let Some(slots) = self.slots.as_deref_mut().filter(|_| forwarded.reply.len() <= REPLY_LEN_MAX) else { return };
        let write = WriteWithReply { id: forwarded.id, reply: Some(forwarded.reply) };
        slots.recent.put(slot, forwarded.retention, &write);

        let state = slots.state_mut(slot);
        let span = EffectSpan { slot, before: state.at.seq, at: state.at, write: None };
        state.replicas.retain_mut(|link| {
            link.append_or_report_lost(&span, now, wakes, |buf| put_write_reply(buf, slot, span.at.epoch, &write))
        });
    }

    /// Appends effects while the slot is still being copied to a new replica. If that replica lacks an effect's keys,
    /// it gets current values or nothing instead. Removes and reports replicas whose streams have overflowed.
    #[cold]
    fn append_while_filling(
        &mut self,
        span: &EffectSpan<'_>,
        pending: &PendingEffects,
        now: UnixTime,
        wakes: &mut SendersToWake,
    ) {
        let Some(slots) = self.slots.as_deref_mut() else { return };
        let mut replicas = std::mem::take(&mut slots.state_mut(span.slot).replicas);
        replicas.retain_mut(|link| {
            let (needs, urgent) = match link.stage {
                FillStage::Complete => Default::default(),
                FillStage::Filling(_) => {
                    let effects = span.effects(pending);
                    let of = |(head, words): (EffectHead<'_>, _)| {
                        Some((usize::from(head.db), EffectWords::new(words).ok()?))
                    };
                    self.plan_fill_actions(link, effects.filter_map(of))
                }
            };

            let is_sent = link.append(now, wakes, |buf| {
                let mut needs = needs.iter();
                for (head, words) in span.effects(pending) {
                    self.put_fill_action(buf, needs.next().unwrap_or(&FillAction::Effect), &head, words);
                }
            }) && urgent.into_iter().all(|key| self.send_all_pieces(span.slot, link, key, now, wakes));

            if !is_sent {
                link.outgoing.push_event(StreamEvent::Lost { slot: span.slot, epoch: span.at.epoch });
            }
            is_sent
        });

        if let Some(slots) = self.slots.as_deref_mut() {
            slots.state_mut(span.slot).replicas = replicas;
        }
    }

    /// Writes what a partly copied replica needs for an effect: the effect, its keys' current values, or neither.
    fn put_fill_action(&self, buf: &mut Vec<u8>, needs: &FillAction, head: &EffectHead<'_>, words: &[u8]) {
        match needs {
            FillAction::Effect => return put_effect(buf, head, words),
            FillAction::Nothing => {}
            FillAction::Keys(keys) => keys.iter().for_each(|(db, key)| self.put_value_or_del(buf, head, *db, key)),
        }
        if let Some(write) = &head.write {
            put_write_reply(buf, head.slot, head.at.epoch, write);
        }
    }

    /// Writes a record with the key's present value, or a DEL if the key is missing. A large collection also gets a
    /// DEL, and is sent later in pieces.
    fn put_value_or_del(&self, buf: &mut Vec<u8>, head: &EffectHead<'_>, db: usize, key: &[u8]) {
        match self
            .db(db)
            .and_then(|content| content.get(key))
            .filter(|entry| entry.value().as_large_collection().is_none())
        {
            Some(entry) => filling::put_table_entry(buf, (head.slot, head.at.epoch, db), entry),
            None => {
                let head = EffectHead { db: db as u8, write: None, ..*head };
                put_effect_words(buf, &head, &[b"DEL", key]);
            }
        }
    }
}

/// Replicates a flush of one database (`None`: of all) to the replicas of a shard's slots.
pub(crate) fn append_flush(
    shard: &mut Shard,
    (shard_index, slots): (usize, super::ShardSlots),
    db: Option<usize>,
    now: UnixTime,
    wakes: &mut SendersToWake,
) {
    if shard.slots.is_none() {
        return;
    }

    let word: &[u8] = if db.is_some() { b"FLUSHDB" } else { b"FLUSHALL" };
    for index in slots.indexes() {
        let slot = (index * SHARDS + shard_index) as u16;
        let mut pending = PendingEffects::default();
        pending.push((slot, db.unwrap_or(0), now), std::iter::once(word));
        shard.append_effects(slot, &pending, None, wakes);
    }
}

impl ReplicaLink {
    /// Appends effects. Returns `false` if the stream has overflowed. Then the replica is lost, and `StreamEvent::Lost`
    /// is queued.
    #[inline]
    fn append_or_report_lost(
        &mut self,
        span: &EffectSpan<'_>,
        now: UnixTime,
        wakes: &mut SendersToWake,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let is_sent = self.append(now, wakes, write);
        if !is_sent {
            self.outgoing.push_event(StreamEvent::Lost { slot: span.slot, epoch: span.at.epoch });
        }
        is_sent
    }

    /// Appends to the replica's stream. Returns `false` if the stream has overflowed, so that the replica is out of
    /// sync.
    pub(crate) fn append(
        &mut self,
        now: UnixTime,
        wakes: &mut SendersToWake,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let mut is_empty = false;
        let appended = self.outgoing.append(self.generation, now, |buf| {
            let from = buf.len();
            write(buf);
            is_empty = buf.len() == from;
        });
        let Ok(appended) = appended else { return false };

        if !is_empty {
            self.last = appended.position;
            if appended.owes_wake {
                wakes.add(&self.outgoing);
            }
        }
        true
    }

    /// Whether the stream has overflowed, and so dropped records, since this replica was added.
    pub(crate) fn is_lost(&self) -> bool {
        self.outgoing.overflow_count() != self.generation
    }
}

impl SlotState {
    /// The replicas that have been sent a full copy of the slot.
    pub(crate) fn complete_replicas(&self) -> impl Iterator<Item = &ReplicaLink> {
        self.replicas.iter().filter(|link| link.stage == FillStage::Complete)
    }

    /// The complete replicas that the slot table lists, and that could therefore take the slot over. The result is
    /// empty while the ownership is provisional.
    pub(crate) fn listed_replicas(&self) -> impl Iterator<Item = &ReplicaLink> {
        self.complete_replicas().filter(|link| link.is_listed && !self.is_provisional)
    }
}
