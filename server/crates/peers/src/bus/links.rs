//! Sends control messages to members: one connection per member, opened when it is first needed.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use rondache_cluster::member::View;
use rondache_protocol::bus::identity::Identity;
use tokio::sync::{mpsc, watch};

use super::{
    control::{CONTROL_FRAME_KIND, Control, to_frame},
    credentials::Credentials,
    link::{self, Link},
};
/// Messages that may wait for one member's link. When the queue is full, the newest message is dropped: later state
/// comparisons repair the loss, and messages must not overtake each other.
pub(crate) const QUEUE_LEN_MAX: usize = 1024;
/// Bytes that may wait for one member's link. Beyond this, new messages are dropped.
pub(crate) const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Sends control messages to members. Cheap to clone, usable from any thread.
#[derive(Clone)]
pub struct ControlLinks {
    shared: Arc<Shared>,
}

struct Shared {
    /// No other lock is taken while this one is held.
    queues: Mutex<HashMap<Identity, Queue>>,
    /// Sends new links to the [`LinkRunner`], which runs the links. At most one entry per member waits there.
    opened: mpsc::UnboundedSender<NewLink>,
    /// The cluster version. Messages that need a later version are not sent.
    version: AtomicU16,
}

struct Queue {
    frames: mpsc::Sender<Vec<u8>>,
    queued_bytes: Arc<AtomicUsize>,
}

/// A link that has to be started.
struct NewLink {
    to: Identity,
    frames: mpsc::Receiver<Vec<u8>>,
    queued_bytes: Arc<AtomicUsize>,
}

impl fmt::Debug for ControlLinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} control links", self.shared.queues.lock().len())
    }
}

/// Runs the links, on the cluster's thread.
pub(crate) struct LinkRunner {
    links: ControlLinks,
    opened: mpsc::UnboundedReceiver<NewLink>,
}

impl ControlLinks {
    /// The links, and the [`LinkRunner`] that must run them.
    pub(crate) fn new() -> (Self, LinkRunner) {
        let (sender, opened) = mpsc::unbounded_channel();
        let shared = Shared { queues: Mutex::default(), opened: sender, version: 0.into() };
        let links = Self { shared: Arc::new(shared) };
        (links.clone(), LinkRunner { links, opened })
    }

    /// Sets the cluster version, which decides which messages may be sent.
    pub fn set_version(&self, version: u16) {
        self.shared.version.store(version, Ordering::Relaxed);
    }

    /// Queues a message for a member. Returns whether it was queued. A queued message can still be lost.
    pub fn send(&self, to: Identity, message: &Control) -> bool {
        self.send_all([to], message) == 1
    }

    /// Queues a message for several members, encoding it once. Returns how many queues took it. A message that needs a
    /// later cluster version is dropped.
    pub fn send_all(&self, to: impl IntoIterator<Item = Identity>, message: &Control) -> usize {
        if !message.is_supported_by_version(self.shared.version.load(Ordering::Relaxed)) {
            return 0;
        }
        match to_frame(CONTROL_FRAME_KIND, message) {
            Ok(frame) => to.into_iter().filter(|to| self.send_frame(*to, frame.clone())).count(),
            Err(error) => {
                tracing::error!(%error, "a control message cannot be sent");
                0
            }
        }
    }

    /// Opens the link to a member before there is anything to send. If the member's process dies, the closed connection
    /// then shows that at once.
    pub(crate) fn open(&self, to: Identity) {
        let mut queues = self.shared.queues.lock();
        if queues.get(&to).is_none_or(|queue| queue.frames.is_closed()) {
            queues.insert(to, self.start_link(to));
        }
    }

    fn send_frame(&self, to: Identity, frame: Vec<u8>) -> bool {
        let mut queues = self.shared.queues.lock();
        let queue = queues.entry(to).or_insert_with(|| self.start_link(to));
        if queue.frames.is_closed() {
            *queue = self.start_link(to);
        }
        let len = frame.len();
        let has_room = queue.queued_bytes.fetch_add(len, Ordering::Relaxed) + len <= QUEUE_BYTES_MAX;
        if has_room && queue.frames.try_send(frame).is_ok() {
            return true;
        }
        queue.queued_bytes.fetch_sub(len, Ordering::Relaxed);
        false
    }

    fn start_link(&self, to: Identity) -> Queue {
        let (sender, frames) = mpsc::channel(QUEUE_LEN_MAX);
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        // Fails only while the node shuts down.
        let _ = self.shared.opened.send(NewLink { to, frames, queued_bytes: queued_bytes.clone() });
        Queue { frames: sender, queued_bytes }
    }
}

impl LinkRunner {
    /// Runs links until this future is dropped. Reports a member to `absent` if its address refuses connections, or now
    /// belongs to another node.
    pub(crate) async fn run(
        mut self,
        credentials: Arc<Credentials>,
        view: watch::Receiver<Arc<View>>,
        absent: mpsc::Sender<Identity>,
    ) {
        let mut tasks = tokio::task::JoinSet::new();
        loop {
            tokio::select! {
                Some(NewLink { to, frames, queued_bytes }) = self.opened.recv() => {
                    let link = Link {
                        to,
                        frames,
                        queued_bytes,
                        credentials: credentials.clone(),
                        view: view.clone(),
                        absent: absent.clone(),
                    };
                    tasks.spawn(async move {
                        link::run(link).await;
                        to
                    });
                }
                Some(ended) = tasks.join_next() => {
                    if let Ok(to) = ended {
                        self.remove_queue_if_closed(to);
                    }
                }
                else => return,
            }
        }
    }

    fn remove_queue_if_closed(&self, to: Identity) {
        let mut queues = self.links.shared.queues.lock();
        if queues.get(&to).is_some_and(|queue| queue.frames.is_closed()) {
            queues.remove(&to);
        }
    }
}
