//! Workers: threads that serve clients. Each has its own single-threaded runtime, and its own connections.

use std::{
    cell::RefCell,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::{sync::mpsc, task::JoinSet};

use super::{connection::Connection, listener::Accepted, standin};
use crate::{
    clients::mailbox::CloseReason,
    cluster::bus::stream::DetachedStream,
    node::{Node, progress},
    remote::{
        broadcast,
        owner::PeerConnection,
        scripts,
        worker::{WORKER, Worker},
    },
    system::clock,
};

/// The largest number of accepted sockets that wait for one worker. The listener pauses when all workers have this
/// many.
pub const HANDOVER_LEN_MAX: usize = 256;

/// If a socket has waited this long for a worker, that worker is executing a slow command. New clients go to other
/// workers.
const BUSY_AFTER_MS: u64 = 10;

/// How long a worker counts as busy after its script's last call of [`note_overdue`].
const OVERDUE_MS: u64 = 200;

thread_local! {
    /// Until when a script keeps this thread's worker busy: see [`Queue::overdue_until_ms`].
    static OVERDUE_UNTIL_MS: RefCell<Arc<AtomicU64>> = RefCell::default();
}

/// Records that a script keeps this thread's worker busy, so that the listener gives new connections to other workers.
pub(super) fn note_overdue() {
    OVERDUE_UNTIL_MS.with_borrow(|until| until.store(clock::boot_ms() + OVERDUE_MS, Ordering::Relaxed));
}

/// An item in a worker's queue.
#[derive(Debug)]
pub enum Incoming {
    /// The connection of a client.
    Client(Accepted),
    /// The connection of another node, which sends requests over it.
    Peer(DetachedStream),
    /// Another task for the worker's thread: a replication stream.
    Job(Job),
}

/// Starts a task on a worker's thread, inside its runtime. The task ends with the thread.
pub struct Job(pub Box<dyn FnOnce() + Send>);

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Job")
    }
}

/// The queue of a worker.
#[derive(Debug)]
struct Queue {
    sender: mpsc::Sender<Incoming>,
    /// When the oldest entry was added (by [`clock::boot_ms`]), if there is any.
    waiting_since_ms: AtomicU64,
    /// Until when a script keeps the worker busy (by [`clock::boot_ms`]).
    overdue_until_ms: Arc<AtomicU64>,
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.sender.capacity() == self.sender.max_capacity()
    }

    fn is_overdue(&self, now_ms: u64) -> bool {
        self.overdue_until_ms.load(Ordering::Relaxed) > now_ms
    }

    fn is_busy(&self, now_ms: u64) -> bool {
        self.is_overdue(now_ms)
            || !self.is_empty() && now_ms.saturating_sub(self.waiting_since_ms.load(Ordering::Relaxed)) > BUSY_AFTER_MS
    }

    /// Adds something to the queue. Returns it if the queue is full, or if the worker has ended.
    fn push(&self, incoming: Incoming) -> Result<(), Incoming> {
        if self.is_empty() {
            self.waiting_since_ms.store(clock::boot_ms(), Ordering::Relaxed);
        }
        self.sender.try_send(incoming).map_err(|error| match error {
            mpsc::error::TrySendError::Full(back) | mpsc::error::TrySendError::Closed(back) => back,
        })
    }
}

/// Distributes sockets to the workers.
#[derive(Clone, Debug)]
pub struct Workers {
    queues: Arc<[Queue]>,
    next_client: Arc<AtomicUsize>,
    next_peer: Arc<AtomicUsize>,
}

impl Workers {
    /// Starts `count` threads, which end when the node shuts down.
    ///
    /// # Errors
    /// The system refuses a thread or a runtime.
    pub fn start(node: &Arc<Node>, count: usize) -> io::Result<(Self, Vec<thread::JoinHandle<()>>)> {
        let mut queues = Vec::new();
        let mut threads = Vec::new();
        for index in 0..count {
            let (sender, receiver) = mpsc::channel(HANDOVER_LEN_MAX);
            let node = node.clone();
            let (memory, runtime) = (node.memory.clone(), node.memory.runtime()?);
            let overdue_until_ms = Arc::<AtomicU64>::default();
            let queue =
                Queue { sender, waiting_since_ms: AtomicU64::new(0), overdue_until_ms: overdue_until_ms.clone() };
            queues.push(queue);
            threads.push(memory.spawn(format!("worker-{index}"), move || {
                OVERDUE_UNTIL_MS.set(overdue_until_ms);
                run(index, runtime, node, receiver);
            })?);
        }
        Ok((Self { queues: queues.into(), next_client: Arc::default(), next_peer: Arc::default() }, threads))
    }

    /// Gives the connection of another node to a worker. Returns `false` if all workers are too busy, or have ended.
    pub fn serve_peer(&self, stream: impl Into<DetachedStream>) -> bool {
        let mut incoming = Incoming::Peer(stream.into());
        for queue in self.in_turn(&self.next_peer) {
            match queue.push(incoming) {
                Ok(()) => return true,
                Err(back) => incoming = back,
            }
        }
        false
    }

    /// Gives a client's connection to the next worker that is not busy. Waits if no worker has room for it. If scripts
    /// keep all workers busy, the calling thread serves the connection, so that the client can send SCRIPT KILL.
    pub async fn serve_client(&self, node: &Arc<Node>, accepted: Accepted) {
        let now_ms = clock::boot_ms();
        if self.queues.iter().all(|queue| queue.is_overdue(now_ms)) {
            WORKER.with_borrow_mut(|worker| {
                worker.get_or_insert_with(|| Worker::with_sockets(node));
            });
            if let Ok(connection) = Connection::new(accepted, node) {
                tokio::spawn(connection.run());
            }
            return;
        }
        let mut in_turn = self.in_turn(&self.next_client).peekable();
        let Some(&next) = in_turn.peek() else { return };
        let free = in_turn.find(|queue| !queue.is_busy(now_ms)).unwrap_or(next);
        let Err(incoming) = free.push(Incoming::Client(accepted)) else { return };
        let mut rooms: JoinSet<_> = self.queues.iter().map(|queue| queue.sender.clone().reserve_owned()).collect();
        while let Some(room) = rooms.join_next().await {
            // A worker that has ended has no room. Then the node is shutting down.
            if let Ok(Ok(room)) = room {
                room.send(incoming);
                return;
            }
        }
    }

    /// All queues, starting with the next one.
    fn in_turn(&self, next: &AtomicUsize) -> impl Iterator<Item = &Queue> {
        let (behind, from) = self.queues.split_at(next.fetch_add(1, Ordering::Relaxed) % self.queues.len());
        from.iter().chain(behind)
    }

    /// Runs a task on a worker's thread, and waits if the worker's queue is full. `turn` chooses the worker.
    pub async fn spawn(&self, turn: usize, task: impl Future<Output = ()> + Send + 'static) {
        let job = Job(Box::new(|| drop(tokio::spawn(task))));
        // If the worker has ended, the task is not needed any more.
        let _ = self.queues[turn % self.queues.len()].sender.send(Incoming::Job(job)).await;
    }
}

fn run(index: usize, runtime: tokio::runtime::Runtime, node: Arc<Node>, mut sockets: mpsc::Receiver<Incoming>) {
    let worker = Worker::with_sockets(&node);
    let _ = node.stand_in.set(standin::look);
    node.hub.tracking.add_origin(worker.links.origin());
    let stats = worker.runner.stats.clone();
    WORKER.set(Some(worker));
    runtime.block_on(async {
        tokio::spawn(progress::beat(node.clone(), stats));
        let tracker = tokio_util::task::TaskTracker::new();
        if index == 0 {
            // One worker sends all published messages, so that the messages of a client keep their order.
            tokio::spawn(broadcast::run(node.clone()));
            tokio::spawn(scripts::run(node.clone()));
        }
        loop {
            tokio::select! {
                biased;
                () = node.shutdown.cancelled() => break,
                socket = sockets.recv() => {
                    let begun = match socket {
                        Some(Incoming::Client(accepted)) => {
                            Connection::new(accepted, &node).map(|connection| drop(tracker.spawn(connection.run())))
                        }
                        // This connection may outlive the clients, because other nodes wait for its replies.
                        Some(Incoming::Peer(socket)) => {
                            PeerConnection::new(socket, &node).map(|connection| drop(tokio::spawn(connection.run())))
                        }
                        Some(Incoming::Job(Job(begin))) => {
                            begin();
                            Ok(())
                        }
                        None => break,
                    };
                    if let Err(error) = begun {
                        tracing::debug!(%error, "a connection ended before its first request");
                    }
                }
            }
        }
        // From here on this thread accepts no connection, so that none misses the order to close.
        for client in node.clients.all() {
            client.mailbox.close(CloseReason::Shutdown);
        }
        tracker.close();
        let patience = Duration::from_secs(node.settings.load().shutdown_timeout_s);
        if tokio::time::timeout(patience, tracker.wait()).await.is_err() {
            tracing::warn!(connections = tracker.len(), "closing clients that do not read their replies");
        }
    });
    WORKER.set(None);
}
