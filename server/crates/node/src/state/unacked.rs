//! Replies that wait until enough replicas have acknowledged their writes: `write-acks`.
//!
//! While a command holds its shards, the batch notes the replicas of each write and the write's place in their streams.
//! The next commands run without waiting. The replies of the whole batch are sent together, after all acknowledgements.
//! A reply whose write is not acknowledged by the deadline becomes an error. If the slot has moved to an owner that may
//! lack the write, no acknowledgement will come. Then the wait ends early, and the write is retried at the new owner
//! with the same write id.

use std::{
    future::poll_fn,
    ops::Range,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use rondache_request::failure::ForwardFailure;
use rondache_store::{keyspace::WrittenSlot, replicate::outgoing::Outgoing};

use super::{Node, timer};

/// How often a waiting write checks for new replicas.
const REPLICA_REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// For each replica of a slot: its replication stream, and the position that it must acknowledge to have the write.
type ReplicaAckTargets = Vec<(Arc<Outgoing>, u64)>;

/// A write whose reply waits for replicas to acknowledge it.
#[derive(Debug)]
pub struct UnackedWrite {
    /// The slot, and its position after the write.
    pub written: WrittenSlot,
    /// Other slots that the same command wrote to and that have the same replicas (FLUSHALL).
    pub others: Vec<WrittenSlot>,
    /// The replicas that may confirm the write.
    pub replicas: ReplicaAckTargets,
    /// How many replicas must confirm the write.
    pub wanted: usize,
    /// The position of the write's reply among the batch's replies.
    pub reply: Range<usize>,
    /// The index of the write's request, if the batch tracks its requests individually.
    pub nth: Option<usize>,
    /// Whether this node has lost one of the slots without handing it off. Then no replica will confirm the write.
    pub is_lost: bool,
    /// Whether the client gets its reply if the owner drops the replicas instead.
    pub is_optional: bool,
}

impl UnackedWrite {
    /// The error for the client if the write stays unconfirmed.
    pub fn failure(&self) -> ForwardFailure {
        if self.is_lost { ForwardFailure::OutcomeUnknown } else { ForwardFailure::Unconfirmed }
    }

    /// If enough replicas have the write, marks it as confirmed in the store and returns `true`. Returns `false` if
    /// they confirm it too late: this node has given the slot up to a competing owner, and has told that owner that the
    /// write is unconfirmed.
    fn confirm_if_acked(&self, node: &Node) -> bool {
        let slots = || std::iter::once(&self.written).chain(&self.others);
        let has_all =
            |(outgoing, position): &&(Arc<Outgoing>, u64)| slots().all(|at| outgoing.is_applied(at.slot, *position));
        self.replicas.iter().filter(has_all).count() >= self.wanted
            && slots().all(|written| node.store.changes().try_confirm_write(*written))
    }

    /// Makes the write wait for all of its replicas, but only as long as they are replicas.
    pub fn for_lagging_replicas(self) -> Self {
        Self { wanted: self.replicas.len(), is_optional: true, ..self }
    }

    /// Splits a write that spans many slots into groups of slots with the same replicas. Each group then needs only one
    /// check for acknowledgements.
    pub fn group_by_replicas(
        slots: impl Iterator<Item = (WrittenSlot, ReplicaAckTargets)>,
        wanted: usize,
        reply: &Range<usize>,
        nth: Option<usize>,
    ) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for (written, replicas) in slots {
            let is_same = |group: &&mut Self| {
                group.replicas.len() == replicas.len()
                    && group.replicas.iter().zip(&replicas).all(|((one, _), (other, _))| Arc::ptr_eq(one, other))
            };
            match groups.iter_mut().find(is_same) {
                Some(group) => {
                    group.others.push(written);
                    // Keep the highest stream position: a replica that has reached it has the writes of all slots.
                    group
                        .replicas
                        .iter_mut()
                        .zip(&replicas)
                        .for_each(|((_, at), (_, of_slot))| *at = (*at).max(*of_slot));
                }
                None => {
                    let reply = reply.clone();
                    groups.push(Self {
                        written,
                        others: Vec::new(),
                        replicas,
                        wanted,
                        reply,
                        nth,
                        is_lost: false,
                        is_optional: false,
                    });
                }
            }
        }
        groups
    }

    /// Updates the replicas that may confirm the write, and returns the writes that are still unconfirmed. For each
    /// slot:
    ///
    /// - This node still owns the slot: its current replicas count.
    /// - This node has handed the slot off: the new owner had all writes by then, and counts as one confirmation. If
    ///   more are wanted, the earlier replicas still count.
    /// - The slot was taken from this node: the new owner may not have the write, so no acknowledgement counts any
    ///   more.
    fn refresh_replicas(mut self, node: &Node) -> Vec<Self> {
        if self.is_optional {
            return Vec::from_iter(self.without_dropped_replicas(node));
        }

        let mut slots = Vec::new();
        for written in std::iter::once(&self.written).chain(&self.others) {
            let (replicas, is_held, is_handed_off) = node.store.with_slot_control(written.slot, |control| {
                let is_held = control.owns_and_contains_write(written.at);
                let replicas = if is_held { control.required_ack_positions(&self.replicas) } else { Vec::new() };
                (replicas, is_held, control.was_write_handed_off(written.at))
            });

            if !is_held && !is_handed_off {
                self.is_lost = true;
                return vec![self];
            }
            if is_handed_off && self.wanted <= 1 {
                continue;
            }

            if !is_handed_off && replicas.len() < self.wanted {
                node.cluster.awaited.insert(written.slot);
            }
            slots.push((*written, if replicas.is_empty() { self.replicas.clone() } else { replicas }));
        }

        Self::group_by_replicas(slots.into_iter(), self.wanted, &self.reply, self.nth)
    }

    /// Returns an optional write, unless it has no replica left to wait for. A slot that was taken from this node has
    /// none either, but then the write is lost.
    fn without_dropped_replicas(mut self, node: &Node) -> Option<Self> {
        let WrittenSlot { slot, at } = self.written;
        node.store.with_slot_control(slot, |control| {
            self.is_lost = !control.owns_and_contains_write(at) && !control.was_write_handed_off(at);
            self.replicas.retain(|(to, _)| control.is_replicated_by(to));
        });

        self.wanted = self.wanted.min(self.replicas.len());
        (self.is_lost || self.wanted > 0).then_some(self)
    }
}

/// Waits up to `patience` until enough replicas have confirmed the writes, or their slots are lost. Afterwards
/// `unacked` contains the writes that were not confirmed.
pub async fn wait_for_replica_acks(node: &Node, unacked: &mut Vec<UnackedWrite>, patience: Duration) {
    unacked.retain(|write| !write.confirm_if_acked(node));
    if unacked.is_empty() {
        return;
    }

    let mut now = timer::now();
    let deadline = now + patience;
    let mut lost = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = poll_fn(|cx| poll_all_confirmed(node, unacked, cx)) => break,
            () = timer::sleep_until(deadline.min(now + REPLICA_REFRESH_INTERVAL)) => {}
        }

        now = timer::now();
        if now >= deadline {
            break;
        }
        *unacked = std::mem::take(unacked).into_iter().flat_map(|write| write.refresh_replicas(node)).collect();
        lost.extend(unacked.extract_if(.., |write| write.is_lost));
    }

    unacked.append(&mut lost);
}

/// Removes confirmed writes. Ready when none is left.
fn poll_all_confirmed(node: &Node, unacked: &mut Vec<UnackedWrite>, cx: &Context<'_>) -> Poll<()> {
    unacked.retain(|write| !write.confirm_if_acked(node));
    for (outgoing, position) in unacked.iter().flat_map(|write| &write.replicas) {
        let _ = outgoing.poll_acked(*position, cx);
    }
    // An acknowledgement may have arrived before its waker was registered.
    unacked.retain(|write| !write.confirm_if_acked(node));
    if unacked.is_empty() { Poll::Ready(()) } else { Poll::Pending }
}

/// How long a node waits for the replicas of a write that it executed. This is shorter than the request's deadline, so
/// that the reply reaches the entry node in time.
pub fn replica_ack_timeout(node: &Node) -> Duration {
    Duration::from_millis(node.settings.load().cluster.request_deadline_ms * 4 / 5)
}
