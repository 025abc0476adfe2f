//! Carries a stream over an established connection.
//!
//! ```text
//! owner                                    replica
//!       ◄── Acks: its last position ─────
//!       ── Records ─────────────────────►        one write per wake-up, with all that has gathered
//!       ◄── Acks ───────────────────────         one per read, unless the frames allow a delay
//! ```

use std::{cell::Cell, future::poll_fn, io, sync::Arc, time::Duration};

use rondache_protocol::{
    bus::{
        frame::{self, FrameError},
        identity::Identity,
        replicate::{Ack, FRAME_HEAD_LEN, PART_LEN_MAX, ReplicateError, put_ack},
    },
    time::UnixTime,
};
use rondache_store::replicate::outgoing::{Frame, Outgoing};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};

use super::{Replication, apply::Applier, shedding::EvictionRequester};

/// The kind of frames with records.
pub(crate) const KIND_RECORDS: u8 = frame::FIRST_POST_HANDSHAKE_KIND;
/// The kind of frames with acknowledgements and refusals.
pub(crate) const KIND_ACKS: u8 = frame::FIRST_POST_HANDSHAKE_KIND + 1;

/// A flag on record frames: the replica may delay its acknowledgement by up to [`ACK_DELAY`].
const MAY_DELAY_ACK: u8 = 1;
const ACK_DELAY: Duration = Duration::from_millis(50);

/// The longest payload that a frame may have. It has slack, because the last record may overshoot a frame's target
/// size.
const PAYLOAD_LEN_MAX: usize = 4 * PART_LEN_MAX + FRAME_HEAD_LEN;
/// About how many bytes are sent in one write.
const WRITE_LEN_MAX: usize = 512 * 1024;
/// The limits of the size of a read. A node has streams from all members, so only a busy stream has a large buffer.
const READ_LEN_MIN: usize = 4096;
const READ_LEN_MAX: usize = 256 * 1024;
/// The owner reconnects if a replica acknowledges nothing for this long. Idle streams carry a heartbeat each second, so
/// there is always something to acknowledge.
const ACK_SILENCE_MAX: Duration = Duration::from_secs(5);
/// A connection is dropped if a read or write takes this long. The stream resumes on the next connection.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica applies records for at least this long before the other tasks of its worker get a turn.
const TIME_SLICE_MIN: Duration = Duration::from_millis(1);

/// How long the sender collects effects into one frame, if no client waits for them. Sending a frame costs as much as
/// twenty effects. The more nodes own slots (`owners`), the fewer effects each stream gets, so the longer the delay. A
/// small cluster has no delay, because unsent effects are lost if their owner dies.
fn effect_batching_delay(owners: u32) -> Duration {
    const OWNERS_PER_DELAY_STEP: u32 = 5;
    const BATCHING_DELAY_STEP_MS: u32 = 2;
    const BATCHING_DELAY_MS_MAX: u32 = 10;
    Duration::from_millis(
        (owners.saturating_sub(1) / OWNERS_PER_DELAY_STEP * BATCHING_DELAY_STEP_MS).min(BATCHING_DELAY_MS_MAX).into(),
    )
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// The socket failed, or was closed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The received bytes are not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame's content is malformed.
    #[error(transparent)]
    Replicate(#[from] ReplicateError),
    /// This kind of frame is not allowed on this connection.
    #[error("a frame of kind {0} does not belong on this connection")]
    Kind(u8),
    /// The other side accepted or sent nothing for too long.
    #[error("the other side is silent")]
    Silent,
}

/// The owner's side: sends a stream over a connection until either ends. Returns `Ok` if the stream has ended, because
/// its peer is gone for good. After an error the caller has to make another connection.
///
/// # Errors
/// The connection has failed or stayed silent, or the replica has sent an invalid frame.
pub(crate) async fn send(
    replication: &Replication,
    outgoing: &Arc<Outgoing>,
    connection: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<(), LinkError> {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let mut acks = FrameReader::new();

    let mut has_resumed = false;
    while !has_resumed {
        timeout(IO_TIMEOUT, acks.read(&mut reader)).await.map_err(|_| LinkError::Silent)??;
        acks.for_each(KIND_ACKS, |payload| {
            has_resumed |= replication.resume_stream_from_acks(outgoing, payload)?;
            Ok(())
        })?;
    }

    let sending = async {
        let mut out = Vec::new();
        let mut write_len = 0;
        let mut charge = replication.node.memory.charge(0);
        let mut frames: Vec<Arc<Frame>> = Vec::new();
        let mut sent_at = Instant::now();

        loop {
            poll_fn(|cx| outgoing.poll_work(cx)).await;

            let gathering = effect_batching_delay(replication.node.store.owner_count());
            let mut is_busy = false;
            if !gathering.is_zero() {
                let pause = sent_at.elapsed();
                // Let the replica delay its acknowledgement only if frames follow each other quickly. Otherwise the
                // delay saves nothing.
                is_busy = pause < ACK_DELAY / 2;
                if pause < gathering {
                    let _ = timeout_at(sent_at + gathering, poll_fn(|cx| outgoing.poll_urgent(cx))).await;
                }
                sent_at = Instant::now();
            }

            replication.report_stream_events(outgoing);
            if outgoing.is_closed() {
                return Ok(());
            }

            let flags = if outgoing.take_frames_with_ack_delay(&mut frames, WRITE_LEN_MAX, is_busy) {
                MAY_DELAY_ACK
            } else {
                0
            };
            for taken in frames.drain(..) {
                frame::encode(&mut out, KIND_RECORDS, flags, &taken.bytes, PAYLOAD_LEN_MAX)?;
            }

            charge.set(out.capacity());
            timeout(IO_TIMEOUT, send_all(&mut writer, &out)).await.map_err(|_| LinkError::Silent)??;

            write_len = out.len().max(write_len - write_len / 8).min(WRITE_LEN_MAX);
            out.clear();
            if out.capacity() > 4 * write_len {
                out = Vec::new();
                charge.set(0);
            }
        }
    };

    let hearing = async {
        loop {
            match timeout(ACK_SILENCE_MAX, acks.read(&mut reader)).await {
                Ok(read) => read?,
                Err(_) if outgoing.lag(UnixTime::ZERO).records > 0 => return Err(LinkError::Silent),
                Err(_) => continue,
            }

            // Handle one frame at a time, and yield after each time slice: a frame may ask for thousands of evictions.
            let mut began = Instant::now();
            while acks.for_each_up_to(1, KIND_ACKS, |payload| replication.on_acks(outgoing, payload))?.is_some() {
                if began.elapsed() >= TIME_SLICE_MIN {
                    tokio::task::yield_now().await;
                    began = Instant::now();
                }
            }
            replication.node.memory.publish_thread_usage();
        }
    };

    tokio::select! {
        ended = sending => ended,
        failed = hearing => failed,
    }
}

/// The replica's side: applies the stream number `stream` of `from` until the connection ends. `session` identifies
/// this instance of the stream.
///
/// # Errors
/// Always returns an error, see [`LinkError`], even if the other side closed the connection normally.
pub(crate) async fn receive(
    replication: &Arc<Replication>,
    from: Identity,
    (stream, session): (u16, u64),
    mut connection: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<(), LinkError> {
    let mut applier = Applier::new(replication, from, stream, session);
    let mut charge = replication.node.memory.charge(0);
    let mut records = FrameReader::new();
    let mut payload = Vec::new();
    let mut out = Vec::new();
    let mut requests = EvictionRequester::new(&replication.node);
    let mut deadline = Instant::now() + IO_TIMEOUT;
    let mut turn = TimeSlice { left: TIME_SLICE_MIN };

    applier.append_earlier_refusals(&mut payload);

    // When to send the delayed acknowledgement. `None`: no acknowledgement is being delayed.
    let mut ack_at: Option<Instant> = None;
    loop {
        if ack_at.is_none() || !payload.is_empty() {
            ack_at = None;
            put_ack(&mut payload, &Ack::Applied { position: applier.applied_position() });
            frame::encode(&mut out, KIND_ACKS, 0, &payload, PAYLOAD_LEN_MAX)?;
            payload.clear();
            timeout(IO_TIMEOUT, send_all(&mut connection, &out)).await.map_err(|_| LinkError::Silent)??;
            out.clear();
        }

        turn.yield_if_over().await;
        tokio::select! {
            biased;
            read = timeout_at(ack_at.unwrap_or(deadline), records.read(&mut connection)) => {
                match read {
                    Ok(read) => read?,
                    Err(_) if ack_at.take().is_some() => continue,
                    Err(_) => return Err(LinkError::Silent),
                }

                charge.set(records.buf.capacity());
                let began = Instant::now();
                let flags = records.for_each(KIND_RECORDS, |frame| applier.apply(frame, &mut payload))?;

                let now = Instant::now();
                turn.spend(now - began);
                deadline = now + IO_TIMEOUT;
                ack_at = Some(ack_at.unwrap_or(now + ACK_DELAY)).filter(|at| flags & MAY_DELAY_ACK != 0 && *at > now);
            }
            () = requests.wait_until_due() => {}
        }

        if requests.append_request_if_due(&replication.node, &mut payload) {
            // After asking for evictions, end the time slice so that clients get served. Each such request wakes the
            // other incoming streams, which may ask for further evictions, and so keep the worker busy.
            turn.left = Duration::ZERO;
        }
        replication.node.memory.publish_thread_usage();
    }
}

thread_local! {
    /// The total time that this worker has spent on applying records.
    static APPLY_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// How long an incoming stream may still apply records before it yields. Otherwise a large slot copy would monopolise
/// the worker.
struct TimeSlice {
    left: Duration,
}

impl TimeSlice {
    fn spend(&mut self, time: Duration) {
        self.left = self.left.saturating_sub(time);
        APPLY_TIME.set(APPLY_TIME.get() + time);
    }

    /// Yields if the time slice is used up. The next slice lasts as long as the worker's other tasks have just run, so
    /// that replication gets as much time as busy clients. Time spent on other replication streams does not count, or
    /// two streams would lengthen each other's slices without end.
    async fn yield_if_over(&mut self) {
        if self.left.is_zero() {
            let yielded = Instant::now();
            let applied_before = APPLY_TIME.get();
            tokio::task::yield_now().await;
            let of_other_streams = APPLY_TIME.get().saturating_sub(applied_before);
            self.left = yielded.elapsed().saturating_sub(of_other_streams).max(TIME_SLICE_MIN);
        }
    }
}

async fn send_all(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

/// Reads frames. The read size grows and shrinks with the traffic.
struct FrameReader {
    buf: Vec<u8>,
    read_len: usize,
}

impl FrameReader {
    const fn new() -> Self {
        Self { buf: Vec::new(), read_len: READ_LEN_MIN }
    }

    /// Reads once. Cancelling it loses no bytes.
    async fn read(&mut self, reader: &mut (impl AsyncRead + Unpin)) -> Result<(), LinkError> {
        if self.buf.is_empty() && self.buf.capacity() > 4 * self.read_len {
            self.buf = Vec::new();
        }
        self.buf.reserve(self.read_len);
        let len = reader.read_buf(&mut self.buf).await?;
        self.read_len = (self.read_len - self.read_len / 8).max(2 * len).clamp(READ_LEN_MIN, READ_LEN_MAX);
        if len == 0 { Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()) } else { Ok(()) }
    }

    /// Calls `visit` with the payload of each complete frame. An incomplete frame stays in the buffer. Returns the
    /// bitwise AND of the visited frames' flags, or 0 if there were none.
    fn for_each(&mut self, kind: u8, visit: impl FnMut(&[u8]) -> Result<(), ReplicateError>) -> Result<u8, LinkError> {
        Ok(self.for_each_up_to(usize::MAX, kind, visit)?.unwrap_or(0))
    }

    /// As `for_each`, for at most `count` frames. `None`: no frame is complete.
    fn for_each_up_to(
        &mut self,
        count: usize,
        kind: u8,
        mut visit: impl FnMut(&[u8]) -> Result<(), ReplicateError>,
    ) -> Result<Option<u8>, LinkError> {
        let mut from = 0;
        let mut flags = None;
        for _ in 0..count {
            let Some((frame, len)) = frame::decode(&self.buf[from..], PAYLOAD_LEN_MAX)? else { break };
            if frame.kind != kind {
                return Err(LinkError::Kind(frame.kind));
            }
            visit(frame.payload)?;
            from += len;
            *flags.get_or_insert(frame.flags) &= frame.flags;
        }

        self.buf.drain(..from);
        Ok(flags)
    }
}

/// The delay before the next attempt to connect.
const REDIAL_DELAY: Duration = Duration::from_millis(200);

/// Sends a stream, and reconnects with `dial` after each failure, until its peer is gone for good or the node stops.
/// `ReplicationReceivers::opened` provides the streams that need this.
pub(crate) async fn send_with_reconnect<
    C: AsyncRead + AsyncWrite + Unpin,
    E: std::fmt::Display,
    D: Future<Output = Result<C, E>>,
>(
    replication: Arc<Replication>,
    outgoing: Arc<Outgoing>,
    mut dial: impl FnMut(Arc<Outgoing>) -> D,
) {
    let shutdown = replication.node.shutdown.clone();
    let sending = async {
        while !outgoing.is_closed() {
            let to = outgoing.to;
            let stream = outgoing.stream;
            match dial(outgoing.clone()).await {
                Ok(connection) => match send(&replication, &outgoing, connection).await {
                    Ok(()) => return,
                    Err(error) => tracing::debug!(?to, stream, %error, "a replication stream broke"),
                },
                Err(error) => tracing::debug!(?to, stream, %error, "a replication stream has no connection"),
            }
            tokio::time::sleep(REDIAL_DELAY).await;
        }
    };

    tokio::select! {
        () = sending => {}
        () = shutdown.cancelled() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn busy_streams_do_not_lengthen_each_others_turns() {
        const CLIENT_WORK_TIME: Duration = Duration::from_millis(5);
        let mut waiting = TimeSlice { left: Duration::ZERO };
        let mut running = TimeSlice { left: TIME_SLICE_MIN };

        for _ in 0..10 {
            let other_tasks = async {
                let time = running.left;
                running.spend(time);
                tokio::time::advance(time + CLIENT_WORK_TIME).await;
            };
            tokio::join!(waiting.yield_if_over(), other_tasks);
            assert_eq!(waiting.left, CLIENT_WORK_TIME);
            std::mem::swap(&mut waiting, &mut running);
        }
    }

    #[tokio::test]
    async fn buffer_of_a_stream_shrinks_after_a_burst() {
        let mut reader = FrameReader::new();
        for (payload_len, capacities) in [(200_000, READ_LEN_MAX..usize::MAX), (10, 0..5 * READ_LEN_MIN)] {
            let mut bytes = Vec::new();
            frame::encode(&mut bytes, KIND_RECORDS, 0, &vec![0; payload_len], PAYLOAD_LEN_MAX).unwrap();

            for _ in 0..50 {
                let mut rest = bytes.as_slice();
                while !rest.is_empty() {
                    reader.read(&mut rest).await.unwrap();
                    reader.for_each(KIND_RECORDS, |_| Ok(())).unwrap();
                }
            }

            assert!(capacities.contains(&reader.buf.capacity()), "{}", reader.buf.capacity());
        }
    }
}
