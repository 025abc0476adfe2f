//! The state of a worker thread: its links to other nodes, and the buffers that its connections share.

use std::cell::RefCell;

use rondache_commands::{executor::batch::Runner, handlers::long_replies::LongReplies};
use rondache_node::Node;
use rondache_protocol::bus::forward::Status;

use super::links::Links;

/// The size of one read. Requests are parsed directly from this buffer, which stays in the processor's cache.
pub(crate) const READ_BUF_LEN: usize = 64 * 1024;

/// Buffers and state that the connections of one worker share.
pub struct Worker {
    pub(crate) read_buf: Box<[u8]>,
    pub(crate) out: Vec<u8>,
    pub(crate) runner: Runner,
    /// Connections to other nodes.
    pub links: Links,
    /// A reusable buffer for the status and end offset of each reply to another node's requests.
    pub(crate) ends: Vec<(Status, usize)>,
    /// A buffer for the indexes of remote requests that run on this node.
    pub(crate) local_indexes: Vec<usize>,
}

impl Worker {
    pub(crate) fn with_sockets(node: &Node) -> Self {
        let mut worker = Self { read_buf: vec![0; READ_BUF_LEN].into_boxed_slice(), ..Self::without_sockets(node) };
        worker.runner.long = Some(LongReplies::default());
        worker
    }

    /// A worker without a read buffer, for callers that pass requests in directly. It has no `LongReplies`, so even
    /// long values are copied into the reply buffer.
    pub fn without_sockets(node: &Node) -> Self {
        Self {
            read_buf: Box::default(),
            out: Vec::with_capacity(READ_BUF_LEN),
            runner: Runner::new(node),
            links: Links::new(fastrand::u64(..)),
            ends: Vec::new(),
            local_indexes: Vec::new(),
        }
    }
}

thread_local! {
    pub(crate) static WORKER: RefCell<Option<Worker>> = const { RefCell::new(None) };
}

/// Runs `work` with this thread's worker. Panics on other threads, and if `work` calls this function again.
pub(crate) fn with_worker<R>(work: impl FnOnce(&mut Worker) -> R) -> R {
    WORKER.with_borrow_mut(|worker| work(worker.as_mut().expect("connections run on worker threads only")))
}
