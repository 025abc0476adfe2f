//! One replication stream, from an owner of slots to a node that replicates some of them.
//!
//! A worker that executes a write appends the effect under the shard's lock, so the stream has the order of execution
//! for each slot. The sender takes whole frames. A frame stays here until the replica has acknowledged it, so that
//! after a lost connection the stream continues where the replica stopped.
//!
//! While a frame is on its way, new records are collected until the replica has acknowledged it or 128 KiB are full. So
//! an idle stream sends at once, and a busy one sends few large frames, as with Nagle's algorithm (RFC 896). One
//! million SETs over 50 connections with 16 commands in flight take about 4,000 writes to the socket.
//!
//! A sender that batches records on a timer does not need acknowledgements to pace it. It lets the replica delay them
//! while nothing waits for one. If a client begins to wait, the next frame asks for the acknowledgement.
//!
//! Bound: [`UNACKED_BYTES_MAX`], and the [`Backlog`] of all streams. Beyond either, the stream *overflows*: all waiting
//! records are discarded, and every slot that it replicates has to be synchronised again.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use rondache_protocol::{
    bus::{
        identity::Identity,
        replicate::{FRAME_HEAD_LEN, PART_LEN_MAX, put_heartbeat, put_part},
    },
    time::UnixTime,
};

/// A frame is closed when it has this many bytes.
const FRAME_LEN_MAX: usize = 128 * 1024;

/// The largest number of unacknowledged bytes per stream. One more record may always be added, so that any value can be
/// replicated.
pub const UNACKED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Writes wait for a replica that is behind by more than this. So a failover loses the writes of about a second.
pub const LAG_MS_MAX: u64 = 900;

/// If more bytes than this are unacknowledged, the replica must not delay its acknowledgement.
const DELAYED_ACK_BYTES_MAX: usize = 16 * 1024;

/// The number of frame buffers that are kept for reuse.
const SPARE_BUFFERS_MAX: usize = 8;

/// A buffer above this capacity is reused only if its frame filled at least an eighth of it. So the buffers of a past
/// burst are freed.
const ALWAYS_REUSABLE_CAPACITY: usize = 8 * 1024;

/// The memory of the unacknowledged frames of all streams of a node, and its limit.
#[derive(Debug, Default)]
pub struct Backlog {
    bytes: AtomicUsize,
    /// The limit for `bytes`, or 0 for none.
    bytes_max: AtomicUsize,
    /// The number of streams that contribute to `bytes`.
    streams: AtomicUsize,
}

impl Backlog {
    /// The memory of the unacknowledged frames in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Sets the limit. 0: none.
    pub fn set_limit(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Whether the backlog exceeds half of its limit. Transfers that are not urgent should then pause.
    pub fn is_half_full(&self) -> bool {
        (1..self.bytes() * 2).contains(&self.bytes_max.load(Ordering::Relaxed))
    }

    /// Whether a stream that holds `own` bytes must overflow: the backlog is over its limit, and that stream holds at
    /// least the average. `excused` bytes do not count towards the limit.
    fn must_stream_overflow(&self, own: usize, excused: usize) -> bool {
        let bytes = self.bytes();
        (1..bytes.saturating_sub(excused)).contains(&self.bytes_max.load(Ordering::Relaxed))
            && own * self.streams.load(Ordering::Relaxed) >= bytes
    }

    /// Records that a stream's share of the backlog has changed from `before` to `now` bytes.
    fn update_stream_share(&self, before: usize, now: usize) {
        self.bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        self.streams.fetch_add(usize::from(now > 0).wrapping_sub(usize::from(before > 0)), Ordering::Relaxed);
    }
}

/// A batch of records that is complete and ready to send.
#[derive(Debug)]
pub struct Frame {
    /// The frame's position in the stream, counted from 1.
    pub position: u64,
    /// The encoded frame: its position, then its records.
    pub bytes: Vec<u8>,
    /// The owner's time when the first record was appended.
    began_at: UnixTime,
    /// The total number of records appended to the stream, up to the end of this frame.
    records: u64,
}

/// The position of an appended record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Appended {
    /// The position of the record's frame. Once it is acknowledged, the replica has applied or refused the record.
    pub(crate) position: u64,
    /// Whether the sender is asleep. The caller must call `Outgoing::wake_sender` after the batch.
    pub(crate) owes_wake: bool,
}

/// The stream has exceeded its memory limit and dropped records since the replica was added. The replica is out of
/// sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Overflowed;

/// Why a stream has discarded its unacknowledged records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardCause {
    /// They exceeded the memory for them.
    Overflow,
    /// One side has ended the stream. A replica does so when its owner seems dead.
    Reset,
}

/// How much a replica lags behind its owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamLag {
    /// The number of unacknowledged records.
    pub records: u64,
    /// The size of the unacknowledged records in bytes.
    pub bytes: usize,
    /// The age of the oldest unacknowledged record, in ms.
    pub ms: u64,
}

/// A replication stream to one node; see the [module](self).
#[derive(Debug)]
pub struct Outgoing {
    /// The node with the replicas.
    pub to: Identity,
    /// The stream's index among the streams to the same node.
    pub stream: u16,
    /// A random id of this stream instance. A replica that remembers another id cannot resume where it stopped.
    pub session: u64,
    acked: AtomicU64,
    is_replica_full: AtomicBool,
    is_lagging: AtomicBool,
    /// Whether the replica's node has to compress values before it can take more keys. Slot copies to it pause
    /// meanwhile.
    pub is_replica_compressing: AtomicBool,
    /// Lock order: after a shard. No other lock is taken while it is held.
    buffer: Mutex<SendBuffer>,
}

#[derive(Debug)]
struct SendBuffer {
    /// The frame that is being filled: room for its header, then records. Empty if there is none.
    open: Vec<u8>,
    open_began_at: UnixTime,
    /// Closed frames without an acknowledgement, in ascending order and without gaps.
    frames: VecDeque<Arc<Frame>>,
    /// The position of the open frame.
    next: u64,
    /// The last position that was given to the connection.
    sent: u64,
    unacked_bytes: usize,
    unacked_bytes_max: usize,
    backlog: Arc<Backlog>,
    /// The allocated bytes of `frames`, and how many of them are counted in the backlog.
    held_bytes: usize,
    counted_bytes: usize,
    /// The length of the longest multi-frame record or value since the stream was last empty. The stream may exceed its
    /// limits to make room for it.
    record_len_max: usize,
    /// How many times the stream has discarded its unacknowledged records.
    generation: u64,
    records: u64,
    records_acked: u64,
    /// For each slot: the last frame with a record that the replica refused. At most one entry per slot.
    refused: BTreeMap<u16, u64>,
    /// The last frame that an overflow has discarded. Frames up to it never count as applied, despite later acks.
    discarded: u64,
    /// Events that are reported when their position is acknowledged. At most two per slot.
    marks: VecDeque<(u64, StreamEvent)>,
    events: Vec<StreamEvent>,
    /// Tasks that wait for acknowledgements. Limited by the number of connections.
    waiting: Vec<(u64, Waker)>,
    sender: Option<Waker>,
    is_asleep: bool,
    /// Whether a client has begun to wait for an acknowledgement since frames were last taken.
    is_hurried: bool,
    /// Whether the last sent frame is unacknowledged, and the replica may delay its acknowledgement.
    is_ack_delayed: bool,
    is_closed: bool,
    /// Why records were last discarded, until the owner has taken note.
    discard_cause: Option<DiscardCause>,
    spare: VecDeque<Vec<u8>>,
}

impl Outgoing {
    /// An empty stream.
    pub fn new(to: Identity, stream: u16, backlog: Arc<Backlog>) -> Arc<Self> {
        Self::with_limit(to, stream, backlog, UNACKED_BYTES_MAX)
    }

    /// An empty stream that overflows beyond `unacked_bytes_max` unacknowledged bytes.
    fn with_limit(to: Identity, stream: u16, backlog: Arc<Backlog>, unacked_bytes_max: usize) -> Arc<Self> {
        let buffer = SendBuffer {
            open: Vec::new(),
            open_began_at: UnixTime::ZERO,
            frames: VecDeque::new(),
            next: 1,
            sent: 0,
            unacked_bytes: 0,
            unacked_bytes_max,
            backlog,
            held_bytes: 0,
            counted_bytes: 0,
            record_len_max: 0,
            generation: 0,
            records: 0,
            records_acked: 0,
            refused: BTreeMap::new(),
            discarded: 0,
            marks: VecDeque::new(),
            events: Vec::new(),
            waiting: Vec::new(),
            sender: None,
            is_asleep: false,
            is_hurried: false,
            is_ack_delayed: false,
            is_closed: false,
            discard_cause: None,
            spare: VecDeque::new(),
        };
        Arc::new(Self {
            to,
            stream,
            session: fastrand::u64(..),
            acked: AtomicU64::new(0),
            is_replica_full: AtomicBool::new(false),
            is_lagging: AtomicBool::new(false),
            is_replica_compressing: AtomicBool::new(false),
            buffer: Mutex::new(buffer),
        })
    }

    /// How many times the stream has discarded its records. Replicas that were added under a lower count are out of
    /// sync.
    pub(crate) fn overflow_count(&self) -> u64 {
        self.buffer.lock().generation
    }

    /// Appends the records that `write` produces. Fails if the stream has overflowed since `generation` was read. If
    /// the stream is over its limit, it overflows now: all waiting records are discarded.
    pub(crate) fn append(
        &self,
        generation: u64,
        now: UnixTime,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Appended, Overflowed> {
        let mut buffer = self.buffer.lock();
        if buffer.generation != generation {
            return Err(Overflowed);
        }
        if buffer.is_over_limit() {
            buffer.discard(DiscardCause::Overflow);
            return Err(Overflowed);
        }

        let position = buffer.append(now, write);
        Ok(Appended { position, owes_wake: buffer.is_asleep && buffer.is_ready_to_send() })
    }

    /// Allows the stream to exceed its limits by `bytes` for the pieces of one large value, as it may for a single
    /// large record.
    pub(crate) fn allow_excess(&self, bytes: usize) {
        let mut buffer = self.buffer.lock();
        buffer.record_len_max = buffer.record_len_max.max(bytes);
    }

    /// Closes the open frame, so that the next record begins a new one.
    pub(crate) fn close_frame(&self) {
        self.buffer.lock().close_open_frame();
    }

    /// Reports an event when everything up to `position` was applied, or at once if it was already.
    pub(crate) fn queue_event_on_ack(&self, position: u64, event: StreamEvent) {
        let mut buffer = self.buffer.lock();
        if position <= self.acked_position() {
            buffer.events.push(event);
        } else {
            let at = buffer.marks.partition_point(|(of, _)| *of <= position);
            buffer.marks.insert(at, (position, event));
            buffer.wake_batching_sender();
        }
    }

    /// Cancels the `CaughtUp` event of a slot.
    pub(crate) fn cancel_caught_up_event(&self, slot: u16) {
        let mut buffer = self.buffer.lock();
        buffer.marks.retain(|(_, event)| !event.is_caught_up_event_for(slot));
        buffer.events.retain(|event| !event.is_caught_up_event_for(slot));
    }

    /// Cancels all events of a slot whose replica no longer exists.
    pub(crate) fn cancel_slot_events(&self, slot: u16) {
        let mut buffer = self.buffer.lock();
        buffer.marks.retain(|(_, event)| event.slot() != slot);
        buffer.events.retain(|event| event.slot() != slot);
    }

    pub(crate) fn push_event(&self, event: StreamEvent) {
        self.buffer.lock().events.push(event);
        self.wake_sender();
    }

    /// Discards all unacknowledged records. Every slot that this stream replicates has to be synchronised again.
    pub fn discard_unacked(&self) {
        self.buffer.lock().discard(DiscardCause::Reset);
        self.wake_sender();
    }

    /// Ends the stream and discards all waiting records, because its peer will not return.
    pub fn close(&self) {
        self.buffer.lock().is_closed = true;
        self.discard_unacked();
    }

    /// Whether the stream has ended.
    pub fn is_closed(&self) -> bool {
        self.buffer.lock().is_closed
    }

    /// Why the stream has discarded its records since the last call. `None`: it has not.
    pub fn take_discard_cause(&self) -> Option<DiscardCause> {
        self.buffer.lock().discard_cause.take()
    }

    /// Sets whether the replica has no memory for further writes.
    pub fn set_replica_full(&self, is_full: bool) {
        self.is_replica_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether the replica has no memory for further writes.
    pub fn is_replica_full(&self) -> bool {
        self.is_replica_full.load(Ordering::Relaxed)
    }

    /// Checks whether the replica is behind by more than [`LAG_MS_MAX`], and returns that. Call it several times a
    /// second.
    pub fn check_lag(&self, now: UnixTime) -> bool {
        let is_lagging = self.lag(now).ms > LAG_MS_MAX;
        self.is_lagging.store(is_lagging, Ordering::Relaxed);
        is_lagging
    }

    /// The result of the last [`Self::check_lag`].
    pub fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Relaxed)
    }

    /// Whether a client waits for an acknowledgement.
    pub fn holds_up_clients(&self) -> bool {
        !self.buffer.lock().waiting.is_empty()
    }

    /// Wakes the sender if it is asleep.
    pub(crate) fn wake_sender(&self) {
        let waker = {
            let mut buffer = self.buffer.lock();
            buffer.is_asleep = false;
            buffer.sender.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Sends a heartbeat. Does nothing if records are waiting for their acknowledgement anyway.
    pub fn send_heartbeat_if_idle(&self, now: UnixTime) {
        {
            let mut buffer = self.buffer.lock();
            if buffer.is_closed || !buffer.frames.is_empty() || buffer.open.len() > FRAME_HEAD_LEN {
                return;
            }
            buffer.append(now, |buf| put_heartbeat(buf, now));
        }
        self.wake_sender();
    }

    /// Ready if there is something to send or to report, or if the stream has ended.
    pub fn poll_work(&self, cx: &Context<'_>) -> Poll<()> {
        let mut buffer = self.buffer.lock();
        if buffer.is_ready_to_send() || !buffer.events.is_empty() || buffer.is_closed {
            buffer.is_asleep = false;
            return Poll::Ready(());
        }
        buffer.sender = Some(cx.waker().clone());
        buffer.is_asleep = true;
        Poll::Pending
    }

    /// Ready if the sender must not wait for more records: a frame is full, or something waits for an acknowledgement.
    pub fn poll_urgent(&self, cx: &Context<'_>) -> Poll<()> {
        let mut buffer = self.buffer.lock();
        if buffer.is_ack_awaited() || buffer.has_unsent_frame() || !buffer.events.is_empty() || buffer.is_closed {
            return Poll::Ready(());
        }
        buffer.sender = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Makes the sender send now, instead of waiting to batch more records.
    pub(crate) fn request_immediate_send(&self) {
        let mut buffer = self.buffer.lock();
        buffer.is_hurried = true;
        buffer.wake_batching_sender();
    }

    /// Takes frames to send, the oldest first: at least one if there is any, and up to about `bytes_max` bytes.
    pub fn take_frames(&self, frames: &mut Vec<Arc<Frame>>, bytes_max: usize) {
        self.take_frames_with_ack_delay(frames, bytes_max, false);
    }

    /// Appends the unsent frames to `frames`, oldest first, up to about `bytes_max` bytes. Returns whether the replica
    /// may delay its acknowledgement. It may if `may_delay` is set, no client or event waits for the acknowledgement,
    /// and few bytes are unacknowledged.
    pub fn take_frames_with_ack_delay(&self, frames: &mut Vec<Arc<Frame>>, bytes_max: usize, may_delay: bool) -> bool {
        let mut buffer = self.buffer.lock();
        let is_awaited = buffer.is_ack_awaited();
        buffer.is_hurried = false;
        if is_awaited && buffer.is_ack_delayed {
            let now = buffer.open_began_at;
            buffer.append(now, |buf| put_heartbeat(buf, now));
        }

        let mut bytes = 0;
        while bytes < bytes_max && (buffer.has_unsent_frame() || buffer.close_open_frame()) {
            let at = (buffer.sent + 1).saturating_sub(buffer.frames[0].position) as usize;
            let frame = buffer.frames[at].clone();
            bytes += frame.bytes.len();
            buffer.sent = frame.position;
            buffer.is_ack_delayed = may_delay && !is_awaited && buffer.unacked_bytes <= DELAYED_ACK_BYTES_MAX;
            frames.push(frame);
        }
        buffer.is_ack_delayed
    }

    /// Takes the events to report.
    pub fn take_events(&self) -> Vec<StreamEvent> {
        std::mem::take(&mut self.buffer.lock().events)
    }

    /// Resumes after a reconnect: resends the frames after `applied`, the position that the replica reports. If that is
    /// below an earlier acknowledgement, the replica has lost data, and its slots have to be synchronised again.
    pub fn resume(&self, applied: u64) {
        if applied < self.acked_position() {
            self.discard_unacked();
        }
        self.acknowledge(applied);
        let mut buffer = self.buffer.lock();
        buffer.sent = buffer.frames.front().map_or(buffer.next - 1, |frame| frame.position - 1);
    }

    /// Handles the replica's acknowledgement up to `position`: frees those frames, queues the events that were waiting
    /// for them, and wakes the waiting tasks.
    pub fn acknowledge(&self, position: u64) {
        let mut ready = Vec::new();
        {
            let mut buffer = self.buffer.lock();
            // Frames that were never sent cannot have been applied.
            let position = position.min(buffer.sent);
            while buffer.frames.front().is_some_and(|frame| frame.position <= position) {
                buffer.drop_oldest_frame();
            }

            buffer.is_ack_delayed &= position < buffer.sent;
            self.acked.fetch_max(position, Ordering::AcqRel);
            while let Some((_, event)) = buffer.marks.pop_front_if(|(of, _)| *of <= position) {
                buffer.events.push(event);
            }

            let mut at = 0;
            while at < buffer.waiting.len() {
                if buffer.waiting[at].0 <= position {
                    ready.push(buffer.waiting.swap_remove(at).1);
                } else {
                    at += 1;
                }
            }

            if buffer.is_asleep && buffer.is_ready_to_send() {
                buffer.is_asleep = false;
                ready.extend(buffer.sender.take());
            }
        }
        ready.into_iter().for_each(Waker::wake);
    }

    /// Records that the replica refused a record of a slot in the frame at `position`, and deleted its data of the
    /// slot.
    pub fn note_refused(&self, slot: u16, position: u64) {
        let mut buffer = self.buffer.lock();
        let last = buffer.refused.entry(slot).or_default();
        *last = position.max(*last);
    }

    /// Whether the replica has the records of a slot up to `position`.
    pub fn is_applied(&self, slot: u16, position: u64) -> bool {
        let is_lost = || {
            let buffer = self.buffer.lock();
            (1..=buffer.discarded).contains(&position)
                || buffer.refused.get(&slot).is_some_and(|refused| *refused >= position)
        };
        self.acked_position() >= position && !is_lost()
    }

    /// The position of the frame with the latest record.
    pub fn last_position(&self) -> u64 {
        let buffer = self.buffer.lock();
        buffer.next - u64::from(buffer.open.len() <= FRAME_HEAD_LEN)
    }

    /// The last position that the replica has applied or refused.
    pub fn acked_position(&self) -> u64 {
        self.acked.load(Ordering::Acquire)
    }

    /// Ready when the replica has acknowledged `position`. It may have refused records: check with `is_applied`.
    pub fn poll_acked(&self, position: u64, cx: &Context<'_>) -> Poll<()> {
        let mut buffer = self.buffer.lock();
        if position <= self.acked_position() {
            return Poll::Ready(());
        }
        if !buffer.waiting.iter().any(|(of, waker)| *of == position && waker.will_wake(cx.waker())) {
            buffer.waiting.push((position, cx.waker().clone()));
        }
        buffer.wake_batching_sender();
        Poll::Pending
    }

    /// How much the replica lags behind. After the clock was set back, a waiting record counts as old, not as new.
    pub fn lag(&self, now: UnixTime) -> StreamLag {
        let buffer = self.buffer.lock();
        let began_at = match buffer.frames.front() {
            Some(frame) => Some(frame.began_at),
            None => (buffer.open.len() > FRAME_HEAD_LEN).then_some(buffer.open_began_at),
        };
        StreamLag {
            records: buffer.records - buffer.records_acked,
            bytes: buffer.unacked_bytes + buffer.open.len(),
            ms: began_at.map_or(0, |began_at| now.abs_diff(began_at)),
        }
    }
}

impl Drop for SendBuffer {
    fn drop(&mut self) {
        self.backlog.update_stream_share(self.counted_bytes, 0);
    }
}

impl SendBuffer {
    fn is_over_limit(&self) -> bool {
        // Allow twice the longest record, because a frame's capacity may be twice its length.
        self.unacked_bytes + self.open.len() > self.unacked_bytes_max + self.record_len_max
            || self.counted_bytes > 0 && self.backlog.must_stream_overflow(self.counted_bytes, 2 * self.record_len_max)
    }

    /// Sets this stream's share of the node's backlog. Less than a full frame counts as 0, so that a stream that keeps
    /// up never touches the shared counters.
    fn set_held_bytes(&mut self, bytes: usize) {
        self.held_bytes = bytes;
        let counted = if bytes < FRAME_LEN_MAX { 0 } else { bytes };
        if counted != self.counted_bytes {
            self.backlog.update_stream_share(std::mem::replace(&mut self.counted_bytes, counted), counted);
        }
        if bytes == 0 {
            self.record_len_max = 0;
        }
    }

    fn append(&mut self, now: UnixTime, write: impl FnOnce(&mut Vec<u8>)) -> u64 {
        if self.open.len() >= FRAME_LEN_MAX {
            self.close_open_frame();
        }

        self.begin_frame(now);
        let from = self.open.len();
        write(&mut self.open);
        self.records += u64::from(self.open.len() > from);

        if self.open.len() - from > PART_LEN_MAX {
            let large = std::mem::take(&mut self.open);
            self.open.extend_from_slice(&large[..from]);
            self.record_len_max = self.record_len_max.max(large.len() - from);
            self.append_split_record(now, large, from);
        }
        self.next
    }

    /// Appends a record that is too large for one frame, in parts of one frame each. It begins at `from` in `large`.
    fn append_split_record(&mut self, now: UnixTime, mut large: Vec<u8>, from: usize) {
        // Cut from the end, so that the parts reuse the record's pages instead of being one more copy of it.
        let mut rest = Vec::new();
        for at in (from..large.len()).step_by(PART_LEN_MAX).rev() {
            rest.push(large.split_off(at));
            large.shrink_to_fit();
        }

        while let Some(piece) = rest.pop() {
            if self.open.len() > FRAME_HEAD_LEN {
                self.close_open_frame();
                self.begin_frame(now);
            }
            put_part(&mut self.open, &piece, rest.is_empty());
        }
    }

    fn begin_frame(&mut self, now: UnixTime) {
        if self.open.len() <= FRAME_HEAD_LEN {
            self.open_began_at = now;
        }
        if self.open.is_empty() {
            self.open.extend_from_slice(&self.next.to_le_bytes());
        }
    }

    /// Closes the open frame. Returns `false` if it is empty.
    fn close_open_frame(&mut self) -> bool {
        if self.open.len() <= FRAME_HEAD_LEN {
            return false;
        }

        // Large buffers are not pooled, because their memory would cause evictions.
        let fresh = match self.open.len() {
            FRAME_LEN_MAX.. => Vec::with_capacity(FRAME_LEN_MAX / 4 * 5),
            _ => self.spare.pop_front().unwrap_or_default(),
        };
        let bytes = std::mem::replace(&mut self.open, fresh);
        self.unacked_bytes += bytes.len();
        self.set_held_bytes(self.held_bytes + bytes.capacity());

        let position = self.next;
        let began_at = self.open_began_at;
        let records = self.records;
        self.frames.push_back(Arc::new(Frame { position, bytes, began_at, records }));
        self.next += 1;
        true
    }

    /// Whether there is something to send now. A full frame is always sent. A partial frame normally waits until all
    /// sent frames are acknowledged.
    ///
    /// If the replica may delay its acknowledgement, a partial frame does not wait. And if a client or an event needs
    /// the delayed acknowledgement, the sender must ask for it, even without new records.
    fn is_ready_to_send(&self) -> bool {
        let is_under_way = self.frames.front().is_some_and(|first| first.position <= self.sent);
        let has_records = self.open.len() > FRAME_HEAD_LEN;
        self.has_unsent_frame()
            || if self.is_ack_delayed { has_records || self.is_ack_awaited() } else { has_records && !is_under_way }
    }

    /// Whether a client or a queued `StreamEvent` waits for an acknowledgement.
    fn is_ack_awaited(&self) -> bool {
        self.is_hurried || !self.waiting.is_empty() || !self.marks.is_empty()
    }

    fn has_unsent_frame(&self) -> bool {
        self.frames.back().is_some_and(|last| last.position > self.sent)
    }

    /// Wakes the sender if it waits in [`Outgoing::poll_urgent`], or if it must ask the replica for an acknowledgement
    /// that the replica was allowed to delay.
    fn wake_batching_sender(&mut self) {
        if let Some(sender) = self.sender.take_if(|_| !self.is_asleep || self.is_ack_delayed) {
            sender.wake();
        }
    }

    fn drop_oldest_frame(&mut self) {
        let Some(frame) = self.frames.pop_front() else { return };
        self.unacked_bytes -= frame.bytes.len();
        self.set_held_bytes(self.held_bytes - frame.bytes.capacity());
        self.records_acked = frame.records;

        // Keep the buffer for reuse, unless the sender still holds the frame, the pool is full or the buffer is too
        // large.
        if let Some(frame) = Arc::into_inner(frame)
            && self.spare.len() < SPARE_BUFFERS_MAX
            && frame.bytes.capacity() <= (8 * frame.bytes.len()).clamp(ALWAYS_REUSABLE_CAPACITY, FRAME_LEN_MAX / 2)
        {
            let mut bytes = frame.bytes;
            bytes.clear();
            self.spare.push_back(bytes);
        }
    }

    fn discard(&mut self, cause: DiscardCause) {
        self.generation += 1;
        self.discard_cause = Some(cause);
        self.is_ack_delayed = false;

        self.open = Vec::new();
        self.frames.clear();
        self.unacked_bytes = 0;
        self.set_held_bytes(0);
        self.marks.clear();
        self.records_acked = self.records;
        // Skip the open frame's position, so that the replica notices a gap.
        self.sent = self.next;
        self.discarded = self.next;
        self.next += 1;
    }
}

/// An event for the owner of the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamEvent {
    /// The replica has all data of the slot.
    Synced {
        /// The slot.
        slot: u16,
        /// The owner's epoch in which the slot was copied to the replica.
        epoch: u64,
    },
    /// The replica has applied all effects of a parked slot.
    CaughtUp {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
    },
    /// The replica is out of sync, because its stream has overflowed and dropped records.
    Lost {
        /// The slot.
        slot: u16,
        /// The owner's epoch.
        epoch: u64,
    },
}

impl StreamEvent {
    const fn is_caught_up_event_for(&self, of: u16) -> bool {
        matches!(self, Self::CaughtUp { slot, .. } if *slot == of)
    }

    const fn slot(&self) -> u16 {
        match self {
            Self::Synced { slot, .. } | Self::CaughtUp { slot, .. } | Self::Lost { slot, .. } => *slot,
        }
    }
}
