//! The state of a peer's stream, kept between two connections, and replicas that their owner has abandoned.
//!
//! An owner that does not need a replica any more sends `Record::Drop`. It cannot do so if it believed that this node
//! was dead: it later starts a new stream, which knows nothing of earlier replicas. Without the checks in this module,
//! a replica that is not in the slot table by then would stay for ever.

use std::collections::BTreeMap;

use rondache_protocol::bus::replicate::{Refusal, SlotPosition};

/// How many checks (about one per second) a new replica may go without a stream from its owner before it is dropped.
/// This applies only while the slot table does not list the replica. Normally it gets listed, or its owner reconnects,
/// much sooner.
pub(super) const CHECKS_UNTIL_ABANDONED: u8 = 10;

/// The state of an incoming stream.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    /// An id that changes when the owner recreates the stream, but not when it reconnects. 0: the owner is gone.
    pub(super) session: u64,
    /// The position of the last applied frame.
    pub(super) applied: u64,
    /// The parts of a record that is not complete yet.
    pub(super) parts: Vec<u8>,
    /// For each slot, the last refusal that was sent to the owner since the slot's copy began. It is repeated after a
    /// reconnect, in case it was lost.
    pub(super) refusals: BTreeMap<u16, SentRefusal>,
    /// The slots that this stream has begun to copy here. Tracked so that this node can drop a replica whose owner
    /// stops sending before the slot table lists it.
    begun: BTreeMap<u16, StartedReplica>,
    connections: usize,
    /// Whether the peer was declared dead. This state is then reset when its last connection closes.
    is_peer_dead: bool,
}

/// A notice to the owner that a record was refused: its frame's position in the stream, how far the slot's replica had
/// got (`at`), and the reason.
#[derive(Debug)]
pub(super) struct SentRefusal {
    pub(super) position: u64,
    pub(super) at: SlotPosition,
    pub(super) reason: Refusal,
}

#[derive(Debug)]
struct StartedReplica {
    epoch: u64,
    /// The session of the stream that feeds the replica. `None`: no stream does.
    session: Option<u64>,
    /// For how many checks in a row (about one per second) no stream has fed the replica.
    checks_without_stream: u8,
}

impl Inbound {
    /// Returns a fresh state for a stream that the owner has recreated. Only the list of copied slots carries over.
    pub(super) fn take_for_new_session(&mut self, session: u64) -> Self {
        Self { session, begun: std::mem::take(&mut self.begun), ..Self::default() }
    }

    /// Call this if frames are missing from the stream. The owner has then discarded them, and given up all replicas on
    /// this stream. Marks these replicas as having no stream, so they count as abandoned unless they are copied again.
    pub(super) fn note_skipped_frames(&mut self) {
        self.parts.clear();
        self.begun.values_mut().for_each(|begun| begun.session = None);
    }

    pub(super) fn connected(&mut self) {
        self.connections += 1;
    }

    pub(super) fn disconnected(&mut self) {
        self.connections -= 1;
        self.reset_if_dead_and_disconnected();
    }

    /// Records that the peer was declared dead, so the replicas that this stream has started count as having no stream.
    /// The rest of the state is reset only once all connections have closed: the peer may in fact be alive, and begin
    /// new slot copies.
    pub(super) fn on_peer_declared_dead(&mut self) {
        self.begun.values_mut().for_each(|begun| begun.session = None);
        self.is_peer_dead = true;
        self.reset_if_dead_and_disconnected();
    }

    fn reset_if_dead_and_disconnected(&mut self) {
        if self.is_peer_dead && self.connections == 0 {
            *self = self.take_for_new_session(0);
        }
    }

    /// Records that this stream has started a replica of the slot, and forgets the slot's last refusal.
    pub(super) fn note_replica_started(&mut self, slot: u16, epoch: u64) {
        self.refusals.remove(&slot);
        self.begun.insert(slot, StartedReplica { epoch, session: Some(self.session), checks_without_stream: 0 });
    }

    /// Returns the slot and epoch of each replica that no stream has fed for `CHECKS_UNTIL_ABANDONED` calls, and
    /// forgets them. Call it about once a second.
    pub(super) fn take_abandoned_replicas(&mut self) -> Vec<(u16, u64)> {
        let current = (self.connections > 0).then_some(self.session);
        let mut abandoned = Vec::new();
        self.begun.retain(|slot, begun| {
            let is_fed = begun.session.is_some() && begun.session == current;
            begun.checks_without_stream = if is_fed { 0 } else { begun.checks_without_stream + 1 };
            let is_abandoned = begun.checks_without_stream >= CHECKS_UNTIL_ABANDONED;
            if is_abandoned {
                abandoned.push((*slot, begun.epoch));
            }
            !is_abandoned
        });
        abandoned
    }

    /// Whether the stream's owner is gone, and no replica that the stream has started is still tracked.
    pub(super) fn can_be_dropped(&self) -> bool {
        self.session == 0 && self.begun.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: u64 = 7;

    /// A connected stream on which a replica of slot 3 was started in epoch 2.
    fn stream_with_started_replica() -> Inbound {
        let mut inbound = Inbound { session: SESSION, ..Inbound::default() };
        inbound.connected();
        inbound.note_replica_started(3, 2);
        inbound
    }

    /// The abandoned replicas that the last of `count` checks finds.
    fn abandoned_after_checks(inbound: &mut Inbound, count: u8) -> Vec<(u16, u64)> {
        (0..count).map(|_| inbound.take_abandoned_replicas()).last().unwrap_or_default()
    }

    #[test]
    fn a_replica_is_not_abandoned_while_its_stream_is_connected() {
        assert_eq!(abandoned_after_checks(&mut stream_with_started_replica(), 200), []);
    }

    #[test]
    fn a_replica_is_abandoned_once_after_its_stream_was_gone_for_long() {
        let mut inbound = stream_with_started_replica();
        inbound.disconnected();
        assert_eq!(abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED - 1), []);
        assert_eq!(abandoned_after_checks(&mut inbound, 1), [(3, 2)]);
        assert_eq!(abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED), []);
    }

    #[test]
    fn a_stream_that_comes_back_goes_on_with_its_replicas() {
        let mut inbound = stream_with_started_replica();
        inbound.disconnected();
        abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED - 1);
        inbound.connected();
        assert_eq!(abandoned_after_checks(&mut inbound, 2 * CHECKS_UNTIL_ABANDONED), []);
    }

    #[test]
    fn new_session_abandons_replicas_that_it_does_not_restart() {
        let mut inbound = stream_with_started_replica();
        inbound.note_replica_started(4, 2);
        let mut renewed = inbound.take_for_new_session(SESSION + 1);
        renewed.connected();
        renewed.note_replica_started(4, 5);
        assert_eq!(abandoned_after_checks(&mut renewed, CHECKS_UNTIL_ABANDONED), [(3, 2)]);
    }

    #[test]
    fn replicas_started_before_skipped_frames_are_abandoned() {
        let mut inbound = stream_with_started_replica();
        inbound.note_skipped_frames();
        inbound.note_replica_started(4, 2);
        assert_eq!(abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED), [(3, 2)]);
        assert_eq!(abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED), []);
    }

    #[test]
    fn replica_of_a_peer_that_counted_as_dead_is_abandoned_after_its_connection_ends() {
        let mut inbound = stream_with_started_replica();
        inbound.on_peer_declared_dead();
        inbound.note_replica_started(4, 2);
        assert_eq!(abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED), [(3, 2)]);
        inbound.disconnected();
        assert_eq!(abandoned_after_checks(&mut inbound, CHECKS_UNTIL_ABANDONED), [(4, 2)]);
        assert!(inbound.can_be_dropped());
    }

    #[test]
    fn state_of_a_gone_peer_is_dropped_once_its_replicas_are_abandoned() {
        let mut gone = stream_with_started_replica().take_for_new_session(0);
        assert!(!gone.can_be_dropped());
        abandoned_after_checks(&mut gone, CHECKS_UNTIL_ABANDONED);
        assert!(gone.can_be_dropped());
    }
}
