//! The state of a worker thread: its links to other nodes, and the buffers that its connections share.

use std::cell::RefCell;

use rondache_commands::{
    executor::{
        batch::{BatchEnd, BatchMode, DelayReason, Input, Runner},
        execute::ForwardedGroupState,
    },
    handlers::long_replies::LongReplies,
};
use rondache_node::{
    Node,
    session::{Session, Watch, transaction::end_watch},
};
use rondache_protocol::{
    bus::forward::{RequestGroup, Status},
    resp::request::{RequestLimits, RequestParser},
};

use super::links::Links;

/// The size of one read. Requests are parsed directly from this buffer, which stays in the CPU's cache.
pub(crate) const READ_BUF_LEN: usize = 64 * 1024;

/// Buffers and state that the connections of one worker share.
pub struct Worker {
    pub(crate) read_buf: Box<[u8]>,
    pub(crate) out: Vec<u8>,
    pub(crate) runner: Runner,
    /// Connections to other nodes.
    pub links: Links,
    /// The status and end offset of each reply of the last [`Worker::run_group`].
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

    /// Runs remote requests, of another node or of this one, and appends their replies to `out` until it has `full_at`
    /// bytes. `held` is the client's watch at this node. Returns `Close` if the requests are malformed.
    #[inline]
    pub(super) fn run_group(
        &mut self,
        node: &Node,
        (session, held): (&mut Session, &mut Option<Watch>),
        group: &RequestGroup<'_>,
        (out, full_at): (&mut Vec<u8>, usize),
    ) -> BatchEnd {
        self.ends.clear();
        if let id @ 1.. = group.request_options.user {
            // The user may be so new that this node does not know it yet. The entry node then tries again.
            let Some(user) = self.runner.settings.users.by_id(id) else { return BatchEnd::Flush };
            session.login.user = Some(user.clone());
        }

        if group.request_options.is_watched {
            // The watch is missing if its link broke or its slot has moved. Changes may have been missed then.
            session.watch = Some(held.take().unwrap_or_else(Watch::broken));
        }

        let mut served = ForwardedGroupState::new(std::mem::take(&mut self.ends), group, full_at);
        let parser = &mut RequestParser::new(RequestLimits::for_accepted_requests());
        let mut from = 0;
        let input = Input { parser, buf: group.requests, from: &mut from };
        let end = self.runner.run(node, session, input, out, BatchMode::Serve(&mut served));
        self.ends = served.ends;

        // A rejected transaction is sent again as a whole, and needs its watch then.
        session.transaction = None;
        if let Some(replaced) = session.watch.take().and_then(|watch| held.replace(watch)) {
            end_watch(replaced, &mut node.keyspace());
        }

        match end {
            BatchEnd::Drained if from < group.requests.len() => return BatchEnd::Close,
            BatchEnd::Before(DelayReason::Pause) => self.ends.push((Status::Paused, out.len())),
            _ => {}
        }
        end
    }
}

thread_local! {
    pub(crate) static WORKER: RefCell<Option<Worker>> = const { RefCell::new(None) };
}

/// Runs `work` with this thread's worker. Panics on other threads, and if `work` calls this function again.
pub(crate) fn with_worker<R>(work: impl FnOnce(&mut Worker) -> R) -> R {
    WORKER.with_borrow_mut(|worker| work(worker.as_mut().expect("connections run on worker threads only")))
}
