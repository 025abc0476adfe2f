//! Workers: threads that serve clients. Each has its own single-threaded runtime, and its own connections.
//!
//! If a long-running script holds up all workers, a reserve worker is started for new connections, so that an operator
//! can log in and kill the script.

use std::{
    future::poll_fn,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use rondache_commands::handlers::scripting::sharing;
use rondache_connections::mailbox::CloseReason;
use rondache_node::{
    Node,
    state::{activity::IDLE_ROUND_MS, progress},
};
use rondache_peers::{bus::stream::DetachedStream, routing::guard::HEARTBEAT_INTERVAL_MS};
use rondache_protocol::time::{AtomicBootTime, BootTime};
use rondache_system::clock;
use tokio::{sync::mpsc, task::JoinSet};

use super::{connection::Connection, listener::Accepted, standin};
use crate::remote::{
    broadcast, counts,
    owner::PeerConnection,
    worker::{WORKER, Worker},
};

/// The largest number of accepted sockets that wait for one worker. The listener pauses when all workers have this
/// many.
pub(crate) const WORKER_QUEUE_LEN_MAX: usize = 256;

/// If a socket has waited this long for a worker, that worker is executing a slow command. New clients go to other
/// workers.
const BUSY_AFTER_MS: u64 = 10;

/// The most extra workers that are started while scripts hold up all others. They are reused until the node ends.
const RESERVE_WORKERS_MAX: usize = 8;

/// An item in a worker's queue.
#[derive(Debug)]
pub(crate) enum WorkerQueueItem {
    /// The connection of a client.
    Client(Accepted),
    /// The connection of another node, which sends requests over it.
    Peer(DetachedStream),
    /// Another task for the worker's thread: a replication stream, or a relayed connection.
    Job(Job),
}

/// Starts a task on a worker's thread, inside its runtime. The task ends with the thread.
pub(crate) struct Job(pub Box<dyn FnOnce() + Send>);

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Job")
    }
}

/// The queue of a worker.
#[derive(Debug)]
struct Queue {
    sender: mpsc::Sender<WorkerQueueItem>,
    /// Locked by the worker while it takes an entry, and by [`Workers::reassign_stuck_connections`].
    receiver: Mutex<mpsc::Receiver<WorkerQueueItem>>,
    /// When an entry was last added to the empty queue.
    waiting_since: AtomicBootTime,
    /// When the worker's runtime last ran a timer.
    last_heartbeat_at: Arc<AtomicBootTime>,
}

impl Queue {
    /// Starts a worker, and returns its queue.
    fn start_worker(node: &Arc<Node>, index: usize) -> io::Result<(Arc<Self>, thread::JoinHandle<()>)> {
        let (sender, receiver) = mpsc::channel(WORKER_QUEUE_LEN_MAX);
        let waiting_since = AtomicBootTime::new(BootTime::ZERO);
        let last_heartbeat_at = Arc::new(AtomicBootTime::new(clock::boot_time()));
        let queue = Arc::new(Self { sender, receiver: Mutex::new(receiver), waiting_since, last_heartbeat_at });
        let runtime = node.memory.build_metered_runtime()?;
        let of_thread = (node.clone(), queue.clone());
        let thread = node
            .memory
            .spawn_metered_thread(format!("worker-{index}"), move || run(index, runtime, of_thread.0, of_thread.1))?;
        Ok((queue, thread))
    }

    fn is_empty(&self) -> bool {
        self.sender.capacity() == self.sender.max_capacity()
    }

    fn ms_since_heartbeat(&self, now: BootTime) -> u64 {
        now.ms_since(self.last_heartbeat_at.load(Ordering::Relaxed))
    }

    fn is_worker_unresponsive(&self, node: &Node, now: BootTime) -> bool {
        node.is_worker_unresponsive(&self.last_heartbeat_at, now)
    }

    fn is_busy(&self, node: &Node, now: BootTime) -> bool {
        self.is_worker_unresponsive(node, now)
            || !self.is_empty() && now.ms_since(self.waiting_since.load(Ordering::Relaxed)) > BUSY_AFTER_MS
    }

    /// Adds something to the queue. Returns it if the queue is full, or if the worker has ended.
    fn push(&self, incoming: WorkerQueueItem) -> Result<(), WorkerQueueItem> {
        if self.is_empty() {
            self.waiting_since.store(clock::boot_time(), Ordering::Relaxed);
        }
        self.sender.try_send(incoming).map_err(|error| match error {
            mpsc::error::TrySendError::Full(back) | mpsc::error::TrySendError::Closed(back) => back,
        })
    }
}

/// The queue and thread of an extra worker, which serves new clients while scripts hold up all others.
type ReserveWorker = (Arc<Queue>, thread::JoinHandle<()>);

/// Distributes sockets to the workers.
#[derive(Clone, Debug)]
pub struct Workers {
    queues: Arc<[Arc<Queue>]>,
    /// Extra workers for when scripts block all regular ones. Bound: [`RESERVE_WORKERS_MAX`].
    reserve: Arc<Mutex<Vec<ReserveWorker>>>,
    next_client: Arc<AtomicUsize>,
    next_peer: Arc<AtomicUsize>,
}

impl Workers {
    /// Starts `count` threads, which end when the node shuts down.
    ///
    /// # Errors
    /// The system refuses a thread or a runtime.
    pub fn start(node: &Arc<Node>, count: usize) -> io::Result<(Self, Vec<thread::JoinHandle<()>>)> {
        let (queues, threads): (Vec<_>, _) =
            (0..count).map(|index| Queue::start_worker(node, index)).collect::<Result<_, _>>()?;
        let (reserve, next_client, next_peer) = Default::default();
        Ok((Self { queues: queues.into(), reserve, next_client, next_peer }, threads))
    }

    /// Takes the threads of the reserve workers, to wait for their end.
    pub(crate) fn take_reserve_threads(&self) -> Vec<thread::JoinHandle<()>> {
        self.reserve.lock().drain(..).map(|(_, thread)| thread).collect()
    }

    /// Gives the connection of another node to a worker. Returns `false` if each worker's queue is full or closed.
    pub fn serve_peer(&self, stream: impl Into<DetachedStream>) -> bool {
        let mut incoming = WorkerQueueItem::Peer(stream.into());
        for queue in self.round_robin(&self.next_peer) {
            match queue.push(incoming) {
                Ok(()) => return true,
                Err(back) => incoming = back,
            }
        }
        false
    }

    /// Returns a worker that is not busy. If a script holds up all workers, returns a reserve worker, and starts one if
    /// needed. `None`: no worker is free.
    fn find_free_worker(&self, node: &Arc<Node>) -> Option<Arc<Queue>> {
        let now = clock::boot_time();
        if let Some(free) = self.round_robin(&self.next_client).find(|queue| !queue.is_busy(node, now)) {
            return Some(free.clone());
        }

        if !node.scripts.busy.is_busy() || !self.queues.iter().all(|queue| queue.is_worker_unresponsive(node, now)) {
            return None;
        }

        let mut reserve = self.reserve.lock();
        if reserve.len() < RESERVE_WORKERS_MAX
            && reserve.iter().all(|(queue, _)| queue.is_worker_unresponsive(node, now))
        {
            let started = Queue::start_worker(node, self.queues.len() + reserve.len());
            reserve.extend(started.inspect_err(|error| tracing::error!(%error, "cannot start a reserve worker")));
        }

        reserve.iter().map(|(queue, _)| queue).find(|queue| !queue.is_worker_unresponsive(node, now)).cloned()
    }

    /// Moves new connections from the queue of an unresponsive worker to a free worker. Runs until the node shuts down.
    pub(crate) async fn reassign_stuck_connections(self, node: Arc<Node>) {
        let mut ticks = node.activity.ticks(Duration::from_millis(HEARTBEAT_INTERVAL_MS));
        while node.shutdown.run_until_cancelled(ticks.tick()).await.is_some() {
            let reserve: Vec<_> = self.reserve.lock().iter().map(|(queue, _)| queue.clone()).collect();
            for queue in self.queues.iter().chain(&reserve) {
                // Keep the node awake if a worker misses its heartbeats, because an idle node does not detect stuck
                // workers.
                if queue.ms_since_heartbeat(clock::boot_time()) > 2 * IDLE_ROUND_MS {
                    node.stay_awake();
                }

                while queue.is_worker_unresponsive(&node, clock::boot_time())
                    && let Some(free) = (!queue.is_empty()).then(|| self.find_free_worker(&node)).flatten()
                    && let Ok(room) = free.sender.try_reserve()
                    && let Ok(incoming) = { queue.receiver.lock().try_recv() }
                {
                    room.send(incoming);
                }
            }
        }
    }

    /// Gives a client's connection to the next worker that is not busy, or else to any. Waits if all queues are full.
    pub(crate) async fn serve_client(&self, node: &Arc<Node>, accepted: Accepted) {
        let Some(queue) = self.find_free_worker(node).or_else(|| self.round_robin(&self.next_client).next().cloned())
        else {
            return;
        };
        let Err(incoming) = queue.push(WorkerQueueItem::Client(accepted)) else { return };

        let mut rooms: JoinSet<_> = self.queues.iter().map(|queue| queue.sender.clone().reserve_owned()).collect();
        while let Some(room) = rooms.join_next().await {
            // Reserving fails only if the worker has ended, which means that the node is shutting down.
            if let Ok(Ok(room)) = room {
                room.send(incoming);
                return;
            }
        }
    }

    /// All queues in round-robin order.
    fn round_robin(&self, next: &AtomicUsize) -> impl Iterator<Item = &Arc<Queue>> {
        let (behind, from) = self.queues.split_at(next.fetch_add(1, Ordering::Relaxed) % self.queues.len());
        from.iter().chain(behind)
    }

    /// Runs a task on worker number `turn`, modulo the number of workers. Waits if that worker's queue is full.
    pub async fn spawn(&self, turn: usize, task: impl Future<Output = ()> + Send + 'static) {
        let job = Job(Box::new(|| drop(tokio::spawn(task))));
        // If the worker has ended, the task is not needed any more.
        let _ = self.queues[turn % self.queues.len()].sender.send(WorkerQueueItem::Job(job)).await;
    }
}

fn run(index: usize, runtime: tokio::runtime::Runtime, node: Arc<Node>, queue: Arc<Queue>) {
    let worker = Worker::with_sockets(&node);
    standin::install_busy_script_handler(&node, queue.last_heartbeat_at.clone());
    let stats = worker.runner.tools.stats.clone();
    WORKER.set(Some(worker));

    runtime.block_on(async {
        tokio::spawn(progress::run_worker_heartbeat(node.clone(), stats, queue.last_heartbeat_at.clone()));
        let tracker = tokio_util::task::TaskTracker::new();
        if index == 0 {
            // Only worker 0 forwards pub/sub messages to other nodes, so that a client's messages keep their order.
            tokio::spawn(broadcast::run(node.clone()));
            tokio::spawn(counts::run(node.clone()));
            tokio::spawn(sharing::apply_catalog_code_forever(node.clone()));
        }

        loop {
            tokio::select! {
                biased;
                () = node.shutdown.cancelled() => break,
                socket = poll_fn(|cx| queue.receiver.lock().poll_recv(cx)) => {
                    let begun = match socket {
                        Some(WorkerQueueItem::Client(accepted)) => {
                            Connection::new(accepted, &node).map(|connection| drop(tracker.spawn(connection.run())))
                        }
                        // Spawn a peer's connection outside `tracker`, so that it keeps serving the peer while clients
                        // close at shutdown.
                        Some(WorkerQueueItem::Peer(socket)) => {
                            PeerConnection::new(socket, &node).map(|connection| drop(tokio::spawn(connection.run())))
                        }
                        Some(WorkerQueueItem::Job(Job(begin))) => {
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

        // Stop accepting connections before closing the clients, so that no new client misses the order to close.
        queue.receiver.lock().close();
        for client in node.clients.all() {
            client.mailbox.close(CloseReason::Shutdown);
        }

        tracker.close();
        let patience = Duration::from_secs(node.settings.load().shutdown_timeout_s);
        if tokio::time::timeout(patience, tracker.wait()).await.is_err() {
            tracing::warn!(connections = tracker.len(), "closing clients that do not read their replies");
        }
    });

    while queue.receiver.lock().try_recv().is_ok() {}
    WORKER.set(None);
}
