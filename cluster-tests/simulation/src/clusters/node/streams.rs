//! Replication streams over simulated connections (wires). Replaces `replication/link.rs`, but without bus frames.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Context, Waker},
};

use rondache_protocol::{
    bus::{
        identity::Identity,
        replicate::{Ack, EVICTION_SHARE_ALL, put_ack},
    },
    time::{ComponentTime, UnixTime},
};
use rondache_store::replicate::outgoing::Outgoing;

use super::{Now, SimNode};
use rondache_runtime::replication::apply::Applier;

/// The pause before a broken stream connects again, as in `replication/link.rs`.
const REDIAL_DELAY_MS: u64 = 200;
const WRITE_LEN_MAX: usize = 512 * 1024;

/// A stream from this node to a replica.
struct OutgoingStream {
    outgoing: Arc<Outgoing>,
    wire: Option<u64>,
    /// Whether the replica has reported on the current connection how far it has got, so that sending can resume.
    has_resumed: bool,
    redial_at: ComponentTime,
}

#[derive(Default)]
pub(in crate::clusters) struct Streams {
    feeding: Vec<OutgoingStream>,
    /// Streams from other nodes, by the id of their simulated connection.
    applying: BTreeMap<u64, Applier>,
}

/// A replication stream that needs a connection. `at` is its index in `Streams::feeding`.
pub(in crate::clusters) struct StreamToDial {
    pub(in crate::clusters) at: usize,
    pub(in crate::clusters) to: Identity,
    pub(in crate::clusters) stream: u16,
    pub(in crate::clusters) session: u64,
}

impl SimNode {
    /// Returns the streams that must connect now.
    pub(in crate::clusters) fn streams_to_dial(&mut self, now: Now) -> Vec<StreamToDial> {
        while let Ok(outgoing) = self.outlets.opened.try_recv() {
            self.streams.feeding.push(OutgoingStream { outgoing, wire: None, has_resumed: false, redial_at: now.time });
        }
        self.streams.feeding.retain(|feeding| feeding.wire.is_some() || !feeding.outgoing.is_closed());
        let wants = |feeding: &OutgoingStream| feeding.wire.is_none() && now.time >= feeding.redial_at;
        let dialled = |(at, feeding): (usize, &OutgoingStream)| {
            let Outgoing { to, stream, session, .. } = *feeding.outgoing;
            wants(feeding).then_some(StreamToDial { at, to, stream, session })
        };
        self.streams.feeding.iter().enumerate().filter_map(dialled).collect()
    }

    pub(in crate::clusters) fn assign_wire_to_stream(&mut self, at: usize, wire: u64) {
        self.streams.feeding[at].wire = Some(wire);
        self.streams.feeding[at].has_resumed = false;
    }

    /// Accepts another node's replication stream on the simulated connection `wire`. Returns the bytes to send first.
    pub(in crate::clusters) fn accept_stream(
        &mut self,
        wire: u64,
        from: Identity,
        (stream, session): (u16, u64),
    ) -> Vec<u8> {
        let applier = Applier::new(&self.replication, from, stream, session);
        let mut acks = Vec::new();
        applier.append_earlier_refusals(&mut acks);
        put_ack(&mut acks, &Ack::Applied { position: applier.applied_position() });
        self.streams.applying.insert(wire, applier);
        acks
    }

    /// Handles bytes that have arrived on the simulated connection `wire`, and returns the bytes to send back. `None`:
    /// that connection does not carry a replication stream.
    pub(in crate::clusters) fn on_stream_bytes(&mut self, wire: u64, bytes: &[u8]) -> Option<Vec<u8>> {
        if let Some(applier) = self.streams.applying.get_mut(&wire) {
            let mut acks = Vec::new();
            applier.apply(bytes, &mut acks).expect("members make sense");

            // All simulated nodes share one allocator and cannot measure their memory, so they request evictions at
            // random.
            if self.lacks_memory && fastrand::u8(..16) == 0 {
                put_ack(
                    &mut acks,
                    &Ack::Shed {
                        share: fastrand::u32(..EVICTION_SHARE_ALL / 2),
                        is_full: fastrand::bool(),
                        is_behind: false,
                    },
                );
            }

            put_ack(&mut acks, &Ack::Applied { position: applier.applied_position() });
            return Some(acks);
        }

        let feeding = self.streams.feeding.iter_mut().find(|feeding| feeding.wire == Some(wire))?;
        if feeding.has_resumed {
            self.replication.on_acks(&feeding.outgoing, bytes).expect("members make sense");
        } else {
            feeding.has_resumed =
                self.replication.resume_stream_from_acks(&feeding.outgoing, bytes).expect("members make sense");
        }
        Some(Vec::new())
    }

    pub(in crate::clusters) fn on_stream_broken(&mut self, now: Now, wire: u64) {
        self.streams.applying.remove(&wire);
        if let Some(feeding) = self.streams.feeding.iter_mut().find(|feeding| feeding.wire == Some(wire)) {
            feeding.wire = None;
            feeding.redial_at = now.time + REDIAL_DELAY_MS;
        }
    }

    /// Returns the replication frames to send by connection id, and the connection ids of streams that have ended.
    pub(in crate::clusters) fn take_stream_frames(&mut self) -> (Vec<(u64, Vec<u8>)>, Vec<u64>) {
        let mut out = Vec::new();
        let mut ended = Vec::new();
        let cx = Context::from_waker(Waker::noop());
        for feeding in self.streams.feeding.iter().filter(|it| !self.blocked_workers.contains(it.outgoing.stream)) {
            let Some(wire) = feeding.wire.filter(|_| feeding.has_resumed) else { continue };
            while feeding.outgoing.poll_work(&cx).is_ready() {
                self.replication.report_stream_events(&feeding.outgoing);
                if feeding.outgoing.is_closed() {
                    ended.push(wire);
                    break;
                }

                let mut frames = Vec::new();
                feeding.outgoing.take_frames(&mut frames, WRITE_LEN_MAX);
                out.extend(frames.iter().map(|frame| (wire, frame.bytes.clone())));
            }
        }
        (out, ended)
    }

    /// Whether all records of its streams have been acknowledged.
    pub(in crate::clusters) fn are_streams_fully_acked(&self) -> bool {
        self.streams.feeding.iter().all(|feeding| feeding.outgoing.lag(UnixTime::ZERO).records == 0)
    }
}
