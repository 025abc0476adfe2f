//! The task that owns a connection's socket. It writes the queued requests, and passes on the replies.

use std::{
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use rondache_protocol::resp::{decoder::ReplyDecoder, value::Value};
use tokio::{
    io::ReadBuf,
    sync::watch,
    time::{Sleep, sleep_until},
};

use super::{
    ConnectionEnd, Shared,
    connect::{self, Connected, EstablishedStream, Stream},
    queue::Status,
};
use crate::error::{LinkError, ServerError};

/// Connects and serves the connection until it ends. Then all requests in its queue fail.
pub(super) fn run(shared: Arc<Shared>) -> impl Future<Output = ()> + Send + 'static {
    // Create `task` outside the async block, so that its `Drop` fails the queued requests even if the runtime drops the
    // future without polling it.
    let mut task = DriverTask { shared, stage: Stage::Connecting };
    async move {
        let end = task.serve().await;
        task.report_end(&end);
    }
}

/// The state of the task that owns the socket. Dropping it, as at the runtime's shutdown, fails all queued requests.
struct DriverTask {
    shared: Arc<Shared>,
    stage: Stage,
}

enum Stage {
    Connecting,
    Connected,
    Ended,
}

impl DriverTask {
    async fn serve(&mut self) -> ConnectionEnd {
        let shared = &self.shared;
        let refused = |why| ConnectionEnd { why, written: 0, may_reconnect_at_once: false, is_refused: true };
        let connected = match connect_while_expiring_requests(shared).await {
            Ok(connected) => connected,
            Err(why) => {
                tracing::debug!(node = %shared.name, %why, "cannot connect");
                return refused(why);
            }
        };

        {
            let mut queue = shared.queue.lock();
            if matches!(queue.status, Status::Closed) {
                return refused(LinkError::ShutDown);
            }
            queue.status = Status::Up;
            shared.is_responsive.store(true, Relaxed);
        }
        self.stage = Stage::Connected;

        let end = match connected {
            Connected::Plain(greeted) => SocketLoop::new(shared, greeted).await,
            #[cfg(feature = "tls")]
            Connected::Tls(greeted) => SocketLoop::new(shared, *greeted).await,
        };
        tracing::debug!(node = %shared.name, why = %end.why, "connection ended");
        end
    }

    fn report_end(&mut self, end: &ConnectionEnd) {
        let shared = &self.shared;
        // Notify the observers first: in-process caches must drop their entries before a caller sees its request fail.
        if matches!(self.stage, Stage::Connected) {
            shared.link.observers.iter().for_each(|observer| observer.on_disconnect());
        }
        self.stage = Stage::Ended;
        shared.on_connection_end(end);
    }
}

impl Drop for DriverTask {
    fn drop(&mut self) {
        let written = match self.stage {
            Stage::Connecting => 0,
            // The number of written bytes is unknown here, so treat every request as possibly executed.
            Stage::Connected => u64::MAX,
            Stage::Ended => return,
        };
        self.report_end(&ConnectionEnd {
            why: LinkError::RuntimeEnded,
            written,
            may_reconnect_at_once: true,
            is_refused: false,
        });
    }
}

/// Connects. Meanwhile, waiting requests can time out.
async fn connect_while_expiring_requests(shared: &Shared) -> Result<Connected, LinkError> {
    const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
    let mut connecting = std::pin::pin!(connect::connect(&shared.addr, &shared.link));
    loop {
        if let Ok(done) = tokio::time::timeout(DEADLINE_CHECK_INTERVAL, &mut connecting).await {
            return done;
        }

        let mut wakers = Vec::new();
        {
            let mut queue = shared.queue.lock();
            if matches!(queue.status, Status::Closed) {
                return Err(LinkError::ShutDown);
            }
            queue.fail_timed_out_requests(Instant::now(), &mut wakers);
        }
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// The usual length of the read buffer in bytes. It grows for longer strings and shrinks again afterwards.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// An empty output buffer is freed if its capacity exceeds this many bytes.
const RETAINED_OUTPUT_CAPACITY_MAX: usize = 1024 * 1024;
/// How often a silent connection is checked within `silence_max`.
const CHECKS_PER_SILENCE_TIMEOUT: u32 = 4;

/// Moves bytes between the socket and the queue until the connection ends.
struct SocketLoop<'a, S> {
    shared: &'a Shared,
    stream: S,
    decoder: ReplyDecoder,
    input: Vec<u8>,
    /// The number of bytes at the start of `input` that were read but not decoded.
    filled: usize,
    output: Vec<u8>,
    output_written: usize,
    written: u64,
    replies: Vec<Value>,
    wakers: Vec<Waker>,
    got_reply: bool,
    /// Set when the server has said that it is a replica. Its name may lead to the new primary by now. So the
    /// connection sends nothing more, and ends after its last reply.
    read_only: Option<ServerError>,
    /// Tells of that reply on other connections. One that only reads would never get it, and would read stale values.
    demoted: watch::Receiver<Option<(Arc<str>, ServerError)>>,
    /// Whether this task has already yielded before the next write. It yields once, so that other tasks can add their
    /// requests to that write.
    has_yielded_before_write: bool,
    timer: Pin<Box<Sleep>>,
    timer_at: Instant,
    /// The earliest deadline of a queued request, copied when the queue was last locked.
    earliest: Option<Instant>,
    closed: bool,
    watch: SilenceDetector,
}

/// Detects that requests are outstanding, but no byte has arrived for `silence_max`.
struct SilenceDetector {
    check_at: Instant,
    read_since_check: bool,
    written_since_check: bool,
    silent_since: Option<Instant>,
}

impl<'a, S: Stream> SocketLoop<'a, S> {
    fn new(shared: &'a Shared, greeted: EstablishedStream<S>) -> Self {
        let now = Instant::now();
        let check_at = now + silence_check_interval(shared.link.silence_max);
        let mut input = greeted.rest;
        let filled = input.len();
        input.resize(READ_BUFFER_BYTES.max(filled), 0);

        Self {
            shared,
            stream: greeted.stream,
            decoder: greeted.decoder,
            input,
            filled,
            output: Vec::new(),
            output_written: 0,
            written: 0,
            replies: Vec::new(),
            wakers: Vec::new(),
            got_reply: false,
            read_only: None,
            demoted: shared.link.demoted.subscribe(),
            has_yielded_before_write: false,
            timer: Box::pin(sleep_until(check_at.into())),
            timer_at: check_at,
            earliest: None,
            closed: false,
            watch: SilenceDetector { check_at, read_since_check: true, written_since_check: true, silent_since: None },
        }
    }

    /// Reads until the socket has no more data, and passes on the replies.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<(), LinkError> {
        if self.filled > 0 && !self.got_reply {
            // First decode the bytes that the handshake read beyond its own replies.
            self.decode()?;
        }

        loop {
            if self.shared.link.observers.iter().any(|observer| observer.poll_ready(cx).is_pending()) {
                // The silence is ours, and not the node's.
                self.watch.read_since_check = true;
                return Ok(());
            }

            let mut room = ReadBuf::new(self.input.get_mut(self.filled..).unwrap_or_default());
            match Pin::new(&mut self.stream).poll_read(cx, &mut room) {
                Poll::Pending => return Ok(()),
                Poll::Ready(Err(error)) => return Err(error.into()),
                Poll::Ready(Ok(())) => {}
            }
            let len = room.filled().len();
            if len == 0 {
                return Err(LinkError::ClosedByPeer);
            }

            self.filled += len;
            self.watch.read_since_check = true;
            self.decode()?;
        }
    }

    fn decode(&mut self) -> Result<(), LinkError> {
        let mut start = 0;
        loop {
            let decoded = self.decoder.decode(self.input.get(start..self.filled).unwrap_or_default());
            let decoded = match decoded {
                Ok(decoded) => decoded,
                Err(error) => {
                    // Deliver the replies before the malformed one: they are valid.
                    self.deliver_replies()?;
                    return Err(error.into());
                }
            };

            start += decoded.consumed;
            match decoded.value {
                Some(Value::Push(message)) if !confirms_subscription(&message) => {
                    self.deliver_replies()?;
                    self.dispatch_push_message(&message);
                }
                Some(value) => {
                    if let Some(text) = value.as_error().filter(|text| text.starts_with(b"READONLY"))
                        && self.read_only.is_none()
                    {
                        let error = self.read_only.insert(ServerError::parse(text)).clone();
                        self.shared.link.demoted.send_replace(Some((self.shared.name.clone(), error)));
                    }
                    self.replies.push(value);
                }
                None => break,
            }
        }

        self.input.copy_within(start..self.filled, 0);
        self.filled -= start;
        self.resize_read_buffer();
        self.deliver_replies()
    }

    /// Enlarges the buffer for a long string, and shrinks it afterwards.
    fn resize_read_buffer(&mut self) {
        if self.filled == self.input.len() {
            // The buffer at most doubles each time, because the announced length of a string may be forged.
            let wanted = self.filled.saturating_add(self.decoder.bytes_wanted());
            let doubled = self.filled.saturating_mul(2);
            self.input.resize(wanted.min(doubled).max(self.filled + READ_BUFFER_BYTES), 0);
        } else if self.filled == 0 && self.input.len() > READ_BUFFER_BYTES && self.decoder.bytes_wanted() == 0 {
            self.input = vec![0; READ_BUFFER_BYTES];
        }
    }

    fn deliver_replies(&mut self) -> Result<(), LinkError> {
        if self.replies.is_empty() {
            return Ok(());
        }
        self.got_reply = true;
        let mut queue = self.shared.queue.lock();
        self.shared.is_responsive.store(true, Relaxed);
        let done = queue.deliver_replies(self.replies.drain(..), &mut self.wakers);
        drop(queue);
        self.wakers.drain(..).for_each(Waker::wake);
        done
    }

    fn dispatch_push_message(&self, message: &[Value]) {
        let (kind, rest) = message.split_first().unwrap_or((&Value::Null, &[]));
        let kind = kind.as_bytes().unwrap_or_default();
        self.shared.link.observers.iter().for_each(|observer| observer.on_push_message(kind, rest));
    }

    /// Writes queued requests until none is left or the socket is full. Arranges that new requests wake this task.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<(), LinkError> {
        loop {
            while let Some(rest) = self.output.get(self.output_written..).filter(|rest| !rest.is_empty()) {
                match Pin::new(&mut self.stream).poll_write(cx, rest) {
                    Poll::Pending => {
                        let mut queue = self.shared.queue.lock();
                        self.earliest = queue.earliest_deadline();
                        self.closed = matches!(queue.status, Status::Closed);
                        queue.register_driver_waker(cx.waker());
                        return Ok(());
                    }
                    Poll::Ready(Err(error)) => return Err(error.into()),
                    Poll::Ready(Ok(0)) => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                    Poll::Ready(Ok(len)) => {
                        self.output_written += len;
                        self.written += len as u64;
                        self.watch.written_since_check = true;
                    }
                }
            }

            // Flush even without new output: TLS may still hold bytes that a full socket did not take last time.
            if let Poll::Ready(Err(error)) = Pin::new(&mut self.stream).poll_flush(cx) {
                return Err(error.into());
            }

            self.output.clear();
            self.output_written = 0;
            if self.output.capacity() > RETAINED_OUTPUT_CAPACITY_MAX {
                self.output = Vec::new();
            }

            let mut queue = self.shared.queue.lock();
            queue.mark_output_written();
            self.earliest = queue.earliest_deadline();
            self.closed = matches!(queue.status, Status::Closed);

            if self.demoted.has_changed().unwrap_or(false)
                && let Some((name, error)) = &*self.demoted.borrow_and_update()
                && *name == self.shared.name
            {
                self.read_only = Some(error.clone());
            }
            if let Some(error) = self.read_only.take_if(|_| !queue.awaits_reply(self.written)) {
                return Err(LinkError::Refused(error));
            }

            if !queue.has_output() || self.read_only.is_some() {
                queue.register_driver_waker(cx.waker());
                return Ok(());
            }
            if !self.has_yielded_before_write {
                // Yield once, so that other ready tasks can add their requests to the same write.
                self.has_yielded_before_write = true;
                cx.waker().wake_by_ref();
                return Ok(());
            }

            self.has_yielded_before_write = false;
            queue.take_output(&mut self.output);
        }
    }

    /// Handles expired requests, checks for silence, and sets the timer for the next event.
    fn poll_timers(&mut self, cx: &mut Context<'_>) -> Result<(), LinkError> {
        let fired = self.timer.as_mut().poll(cx).is_ready();
        if fired {
            let now = Instant::now();
            {
                let mut queue = self.shared.queue.lock();
                queue.fail_timed_out_requests(now, &mut self.wakers);
                self.earliest = queue.earliest_deadline();
            }
            self.wakers.drain(..).for_each(Waker::wake);
            if now >= self.watch.check_at {
                self.check_liveness(now, cx)?;
            }
        }

        let next = self.earliest.map_or(self.watch.check_at, |earliest| earliest.min(self.watch.check_at));
        if fired || next < self.timer_at {
            self.timer_at = next;
            self.timer.as_mut().reset(next.into());
            // Poll the timer, so that it wakes this task. If it has already expired, run this task again at once.
            if self.timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        Ok(())
    }

    fn check_liveness(&mut self, now: Instant, cx: &Context<'_>) -> Result<(), LinkError> {
        let link = &self.shared.link;
        let mut queue = self.shared.queue.lock();
        let waits = queue.in_flight() > 0;
        let was_quiet = !self.watch.read_since_check;
        // A node that is still receiving a long request is alive, although it cannot reply yet.
        let is_writing = self.watch.written_since_check && self.output_written < self.output.len();
        let is_silent = waits && was_quiet && !is_writing;

        self.watch.silent_since = if is_silent { self.watch.silent_since.or(Some(now)) } else { None };
        if let Some(since) = self.watch.silent_since
            && now.duration_since(since) >= link.silence_max
        {
            return Err(LinkError::Silent(link.silence_max));
        }

        let idle = !waits && was_quiet && !self.watch.written_since_check;
        if idle {
            queue.enqueue_without_caller(now + link.keepalive, b"*1\r\n$4\r\nPING\r\n");
            // Poll this task again, so that it writes the PING.
            cx.waker().wake_by_ref();
        }

        self.watch.read_since_check = false;
        self.watch.written_since_check = false;
        let interval = if queue.in_flight() > 0 { silence_check_interval(link.silence_max) } else { link.keepalive };
        self.watch.check_at = now + interval.min(link.keepalive);
        Ok(())
    }

    fn step(&mut self, cx: &mut Context<'_>) -> Result<(), LinkError> {
        self.read(cx)?;
        self.write(cx)?;
        if self.closed {
            return Err(LinkError::ShutDown);
        }
        // Run the timers after the write, because the write updates the earliest deadline.
        self.poll_timers(cx)
    }
}

impl<S: Stream> Future for SocketLoop<'_, S> {
    type Output = ConnectionEnd;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<ConnectionEnd> {
        let this = self.get_mut();
        match this.step(cx) {
            Ok(()) => Poll::Pending,
            Err(why) => Poll::Ready(ConnectionEnd {
                why,
                written: this.written,
                may_reconnect_at_once: this.got_reply,
                is_refused: false,
            }),
        }
    }
}

/// Whether a push message is the reply to SUBSCRIBE or its kin. If a slot moves, one comes without a request. That ends
/// the connection like any surplus reply, and the subscription is made anew.
fn confirms_subscription(message: &[Value]) -> bool {
    message.first().and_then(Value::as_bytes).is_some_and(|kind| kind.ends_with(b"subscribe"))
}

fn silence_check_interval(silence_max: Duration) -> Duration {
    (silence_max / CHECKS_PER_SILENCE_TIMEOUT).max(Duration::from_millis(10))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, BufWriter};

    use super::*;
    use crate::{
        Cmd,
        config::seed::HostPort,
        conn::{Conn, Payload},
    };

    #[tokio::test]
    async fn bytes_that_the_stream_has_buffered_are_sent_once_the_socket_has_room() {
        let conn = Conn::new(HostPort::new("localhost", 1), Arc::default(), Arc::default());
        conn.shared.queue.lock().status = Status::Up;
        let (near, mut far) = tokio::io::duplex(4);
        let decoder = ReplyDecoder::new(conn.shared.link.limits.clone());
        let pump = SocketLoop::new(
            &conn.shared,
            EstablishedStream { stream: BufWriter::new(near), decoder, rest: Vec::new() },
        );

        let ping = Cmd::new("PING");
        let mut received = [0; 14];
        tokio::select! {
            _ = conn.request(Payload::One(&ping), Instant::now() + Duration::from_secs(5)) => {}
            _ = pump => {}
            _ = far.read_exact(&mut received) => {}
        }
        assert_eq!(&received, b"*1\r\n$4\r\nPING\r\n");
    }
}
