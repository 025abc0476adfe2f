//! A pipelined connection that many tasks share.
//!
//! ```text
//! task ─ encodes into the queue's buffer, adds a waker ─┐            one lock during the copy
//! task ─ …                                              ├─► driver: one write for all ─► node
//! task ◄─ wakes up, takes the reply from its slot ──────┴── driver: decodes, stores, wakes ◄─ node
//! ```
//!
//! A request needs no task, timer or channel of its own, only two short locks of the queue and a copy. Each connection
//! has one driver task. When a request wakes the driver, it first lets the other ready tasks run, so that their
//! requests leave in the same write.

pub(crate) mod connect;
mod driver;
mod queue;
mod request;
#[cfg(feature = "tls")]
pub(crate) mod tls;

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};

use self::queue::{Queue, QueueLimits, Status};
pub(crate) use self::{
    queue::{Failure, FailureKind, Outcome, Refusal},
    request::{Payload, Request},
};
use crate::{
    config::{LinkConfig, seed::HostPort},
    error::{ClientError, LinkError, SharedError},
    runtime::TaskSpawner,
};

/// A connection to one address. It is established when a request needs it, and again after it was lost.
pub(crate) struct Conn {
    shared: Arc<Shared>,
}

struct Shared {
    addr: HostPort,
    name: Arc<str>,
    link: Arc<LinkConfig>,
    runtime: Arc<TaskSpawner>,
    /// Held only while requests or replies are copied, never across a system call or an await.
    queue: Mutex<Queue>,
    /// See [`Conn::is_responsive`]. Changed only while `queue` is locked.
    is_responsive: AtomicBool,
}

/// How a connection, or an attempt to establish one, has ended.
struct ConnectionEnd {
    why: LinkError,
    /// The number of request bytes that were written.
    written: u64,
    /// Whether to allow reconnecting without a back-off: the node has replied at least once, or our runtime ended.
    may_reconnect_at_once: bool,
    /// Whether the connection could not be established at all.
    is_refused: bool,
}

impl Conn {
    /// Creates a connection that is not established yet.
    pub(crate) fn new(addr: HostPort, link: Arc<LinkConfig>, runtime: Arc<TaskSpawner>) -> Self {
        let limits = QueueLimits { in_flight: link.in_flight_max, bytes: link.queued_bytes_max };
        let name = addr.to_string().into();
        let queue = Mutex::new(Queue::new(limits));
        Self { shared: Arc::new(Shared { addr, name, link, runtime, queue, is_responsive: false.into() }) }
    }

    /// Returns the node's address as text.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.shared.name
    }

    pub(crate) fn addr(&self) -> &HostPort {
        &self.shared.addr
    }

    /// Sends commands, and waits for the result until the deadline.
    #[inline]
    pub(crate) fn request<'a>(&'a self, payload: Payload<'a>, deadline: Instant) -> Request<'a> {
        Request::new(self, payload, deadline)
    }

    /// Waits while the queue is full. Also returns if the connection is lost or closed.
    pub(crate) async fn wait_for_room(&self) {
        poll_fn(|cx| if self.queue().poll_has_room(cx.waker()) { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Returns the number of requests that wait for replies.
    pub(crate) fn in_flight(&self) -> usize {
        self.queue().in_flight()
    }

    /// Whether the connection is established.
    pub(crate) fn is_up(&self) -> bool {
        matches!(self.queue().status, Status::Up)
    }

    /// Whether the node has replied, and neither a request nor an attempt to connect has failed since. If not, the
    /// connection finds out in the background when that changes: by the late reply, or by connecting.
    #[inline]
    pub(crate) fn is_responsive(&self) -> bool {
        let is_responsive = self.shared.is_responsive.load(Relaxed);
        if !is_responsive {
            self.begin_connecting();
        }
        is_responsive
    }

    /// Records that a reply is overdue, unless it has arrived meanwhile.
    pub(crate) fn note_timeout(&self) {
        self.shared.is_responsive.fetch_and(self.queue().in_flight() == 0, Relaxed);
    }

    /// Whether requests fail at once, because the last attempt to connect failed recently.
    pub(crate) fn is_backing_off(&self) -> bool {
        matches!(&self.queue().status, Status::Down { until, .. } if Instant::now() < *until)
    }

    /// Disables reconnecting until [`unpin`](Self::unpin), because the node holds state for this connection, such as
    /// watched keys. Returns whether the connection is established.
    pub(crate) fn pin(&self) -> bool {
        let mut queue = self.queue();
        queue.is_pinned = matches!(queue.status, Status::Up);
        queue.is_pinned
    }

    pub(crate) fn unpin(&self) {
        self.queue().is_pinned = false;
    }

    /// Whether the last attempt to connect has failed.
    pub(crate) fn last_connect_failed(&self) -> bool {
        matches!(self.queue().status, Status::Down { is_refused: true, .. })
    }

    /// Closes the connection permanently. Requests in flight fail.
    pub(crate) fn close(&self) {
        let driver = {
            let mut queue = self.queue();
            queue.status = Status::Closed;
            queue.take_driver_waker()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
    }

    #[inline]
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.shared.queue.lock()
    }

    /// Starts to connect, unless another task already has. Returns `false` if the connection is pinned, closed or still
    /// in its back-off, or if there is no runtime.
    fn begin_connecting(&self) -> bool {
        {
            let mut queue = self.queue();
            match &queue.status {
                // Do not reconnect: the caller relies on state of the old connection, such as watched keys.
                Status::Idle | Status::Down { .. } if queue.is_pinned => return false,
                Status::Idle => {}
                Status::Down { until, .. } if Instant::now() >= *until => {}
                // Another task has already started to connect.
                Status::Connecting | Status::Up => return true,
                Status::Down { .. } | Status::Closed => return false,
            }
            queue.status = Status::Connecting;
        }
        self.shared.runtime.spawn(driver::run(self.shared.clone())).is_ok()
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    /// Handles the end of a connection, or of an attempt to establish one.
    fn on_connection_end(&self, end: &ConnectionEnd) {
        let ConnectionEnd { why, written, may_reconnect_at_once, is_refused } = end;
        let mut wakers = Vec::new();
        {
            let mut queue = self.queue.lock();
            queue.fail_all(why, *written, &mut wakers);
            self.is_responsive.fetch_and(*may_reconnect_at_once, Relaxed);
            queue.failures = if *may_reconnect_at_once { 0 } else { queue.failures.saturating_add(1) };
            if !matches!(queue.status, Status::Closed) {
                queue.status = if *may_reconnect_at_once {
                    Status::Idle
                } else {
                    let until = Instant::now() + self.backoff(queue.failures);
                    Status::Down { until, why: why.clone(), is_refused: *is_refused }
                };
            }
        }

        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    /// Returns the wait before the next attempt. It doubles with each failure. Half of it is random, so that clients do
    /// not reconnect at the same time.
    fn backoff(&self, failures: u32) -> Duration {
        let doubled = self.link.backoff_min.saturating_mul(1 << failures.saturating_sub(1).min(16));
        doubled.min(self.link.backoff_max).mul_f64(0.5 + fastrand::f64() / 2.0)
    }
}

/// Converts the failure of a request to the caller's error.
pub(crate) fn request_error(node: &Arc<str>, failure: &Failure, after: Duration) -> ClientError {
    let node = node.clone();
    match &failure.kind {
        FailureKind::Timeout => ClientError::Timeout { node, sent: failure.sent, after },
        FailureKind::Link(LinkError::ShutDown) if !failure.sent => ClientError::Closed,
        FailureKind::Link(reason) if failure.sent => ClientError::MaybeExecuted { node, reason: reason.clone() },
        FailureKind::Link(reason) => ClientError::NotSent { node, reason: reason.clone() },
    }
}

/// Builds the caller's error for a request that the connection's queue did not accept.
pub(crate) fn refusal_error(node: &Arc<str>, refusal: Refusal) -> ClientError {
    let node = node.clone();
    match refusal {
        Refusal::Busy(limit) => ClientError::Busy { node, limit },
        Refusal::Closed => ClientError::Closed,
        Refusal::Idle => ClientError::NotSent { node, reason: LinkError::NoRuntime },
        // Report login and TLS errors as they are, not as `BackingOff`: the user probably has to change a setting.
        Refusal::Down(why @ (LinkError::Refused(_) | LinkError::Certificate(_) | LinkError::Tls(_))) => {
            ClientError::NotSent { node, reason: why }
        }
        Refusal::Down(why) => {
            ClientError::NotSent { node, reason: LinkError::BackingOff(SharedError::new(why, |why| Some(why))) }
        }
    }
}
