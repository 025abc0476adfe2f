//! Access to a node's keys without a socket, for a service that embeds the node.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use rondache_commands::executor::batch::{BatchEnd, BatchMode, Input};
use rondache_node::{
    Node,
    session::{Session, caller::Caller},
};
use rondache_protocol::{
    command::{self, Flags},
    resp::{
        request::{RequestLimits, RequestParser},
        writer::RespVersion,
    },
};
use rondache_system::clock;

use crate::remote::worker::Worker;

/// Executes commands in the calling thread, if this node owns their key. Cloning is cheap.
///
/// Commands that it refuses must be sent to the node's port, which serves every key.
#[derive(Clone)]
pub struct LocalNode {
    node: Arc<Node>,
    /// The pool of idle execution contexts. Locked only to take or return one, never while a command runs.
    idle_contexts: Arc<Mutex<Vec<CallContext>>>,
}

/// The execution context of one caller: worker state, session and buffers. There is one per concurrent caller.
struct CallContext {
    worker: Worker,
    session: Session,
    parser: RequestParser,
    /// The reply, before it is copied to the caller.
    reply: Vec<u8>,
}

/// The largest number of idle `CallContext`s that are kept.
const IDLE_CONTEXTS_MAX: usize = 64;

/// If a reply buffer is larger than this, it is freed.
const REPLY_BUFFER_RETAINED_MAX: usize = 64 * 1024;

impl LocalNode {
    /// Access to the keys of `node`.
    pub fn new(node: &Arc<Node>) -> Self {
        Self { node: node.clone(), idle_contexts: Arc::default() }
    }

    /// Executes one request, a RESP array of strings, and appends the reply in RESP3. `name` is the command's name.
    /// Returns `false` if it refuses the request: another node owns the key or is about to, there is not exactly one
    /// key, the command may block, its reply may have to wait for a replica, or the node is paused, stopping or was just
    /// frozen.
    pub fn execute(&self, name: &[u8], request: &[u8], reply: &mut Vec<u8>) -> bool {
        if !self.may_run(name) {
            return false;
        }

        let visit = self.node.memory.meter_current_thread();
        let mut call_context = self.idle_contexts.lock().pop().unwrap_or_else(|| CallContext::new(&self.node));
        // If a command has panicked, its `CallContext` is discarded, because its state may be inconsistent.
        let outcome = call_context.run(&self.node, request);
        let has_panicked = outcome.is_none();
        let is_answered = outcome.unwrap_or(true) && !call_context.reply.starts_with(b"-MOVED ");

        let (call_context, visit) = match is_answered {
            // Pause metering while copying, so that the caller's buffer does not count as the node's memory.
            true => {
                drop(visit);
                reply.extend_from_slice(&call_context.reply);
                (call_context, self.node.memory.meter_current_thread())
            }
            false => (call_context, visit),
        };

        if !has_panicked {
            self.return_to_pool(call_context);
        }
        drop(visit);
        is_answered
    }

    fn return_to_pool(&self, mut call_context: CallContext) {
        if call_context.reply.capacity() > REPLY_BUFFER_RETAINED_MAX {
            call_context.reply = Vec::new();
        }
        let mut idle_contexts = self.idle_contexts.lock();
        if idle_contexts.len() < IDLE_CONTEXTS_MAX {
            idle_contexts.push(call_context);
        }
    }

    fn may_await_replicas(&self, write: Flags) -> bool {
        let settings = self.node.settings.load();
        let may_invalidate = write.contains(Flags::INVALIDATES) || !settings.shield.is_empty();
        settings.cluster.write_acks > 0
            || self.node.cluster.awaited.has_lagging_replica()
            || may_invalidate && self.node.cluster.routing.is_clustered()
    }

    fn may_run(&self, name: &[u8]) -> bool {
        let Some(spec) = command::lookup(name).map(command::spec) else { return false };
        let waits = spec.flags.contains(Flags::BLOCKING);
        let is_stopped = self.node.pause.may_be_active() || self.node.shutdown.is_cancelled();
        spec.single_key
            && !waits
            && (spec.flags.contains(Flags::READONLY) || !self.may_await_replicas(spec.flags))
            && !is_stopped
            && (!self.node.cluster.routing.is_clustered()
                || self.node.cluster.guard.may_run_requests(clock::boot_time()))
    }
}

impl std::fmt::Debug for LocalNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LocalNode({})", self.node.run_id)
    }
}

impl CallContext {
    fn new(node: &Arc<Node>) -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut session =
            Session::new(node.clients.create_unregistered(nowhere, nowhere, clock::unix_time()), Caller::Embedding);
        session.resp = RespVersion::V3;
        let parser = RequestParser::new(RequestLimits::default());
        Self { worker: Worker::without_sockets(node), session, parser, reply: Vec::new() }
    }

    /// Executes a request. Returns whether there is a reply, or `None` if the command has panicked.
    fn run(&mut self, node: &Arc<Node>, request: &[u8]) -> Option<bool> {
        self.reply.clear();
        let worker = &mut self.worker;
        worker.runner.settings.refresh(&node.settings);
        let limits = RequestLimits { bulk_len_max: worker.runner.settings.bulk_len_max, ..RequestLimits::default() };
        self.parser.set_limits(limits);
        self.parser.restart();
        worker.runner.tools.scratch.clear();

        let session = &mut self.session;
        let parser = &mut self.parser;
        let reply = &mut self.reply;
        let mut from = 0;
        let (end, was_remote) = if node.cluster.routing.is_clustered() {
            let mut remote = worker.links.take_spare_batch();
            let input = Input { parser, buf: request, from: &mut from };
            let end = worker.runner.run(node, session, input, reply, BatchMode::Collect(&mut *remote));
            let was_remote = !remote.is_empty();
            worker.links.recycle_batch(remote);
            (end, was_remote)
        } else {
            let input = Input { parser, buf: request, from: &mut from };
            (worker.runner.run(node, session, input, reply, BatchMode::Alone), false)
        };
        node.hub.tracking.flush_bcast_invalidations();

        let is_whole = from == request.len() && !was_remote;
        (!matches!(end, BatchEnd::Close) || session.modes.closes)
            .then_some(is_whole && matches!(end, BatchEnd::Drained | BatchEnd::Flush))
    }
}

#[cfg(test)]
mod tests {
    use rondache_config::settings::Settings;
    use rondache_protocol::resp::client::encode_request;

    use super::*;

    fn run(local: &LocalNode, words: &[&str]) -> Option<String> {
        let mut reply = Vec::new();
        let is_done = local.execute(words[0].as_bytes(), &encode_request(words), &mut reply);
        is_done.then(|| reply.escape_ascii().to_string())
    }

    #[test]
    fn commands_of_one_key_run_in_the_calling_thread() {
        let local = LocalNode::new(&Node::new(Settings::default()));
        assert_eq!(run(&local, &["SET", "k", "v"]).as_deref(), Some("+OK\\r\\n"));
        assert_eq!(run(&local, &["GET", "k"]).as_deref(), Some("$1\\r\\nv\\r\\n"));
        assert_eq!(run(&local, &["GET", "none"]).as_deref(), Some("_\\r\\n"));
        assert!(run(&local, &["INCR", "k"]).is_some_and(|reply| reply.starts_with("-ERR")));
    }

    #[test]
    fn commands_that_need_a_connection_or_other_nodes_are_refused() {
        let local = LocalNode::new(&Node::new(Settings::default()));
        for words in [&["PING"][..], &["BLPOP", "k", "0"], &["MGET", "a", "b"], &["SUBSCRIBE", "c"], &["NONSENSE", "k"]]
        {
            assert_eq!(run(&local, words), None, "{words:?}");
        }
    }

    #[test]
    fn incomplete_request_is_refused() {
        let local = LocalNode::new(&Node::new(Settings::default()));
        let whole = encode_request(&["SET", "k", "v"]);
        let mut reply = Vec::new();
        assert!(!local.execute(b"SET", &whole[..whole.len() - 3], &mut reply));
        assert!(reply.is_empty());
        assert_eq!(run(&local, &["STRLEN", "k"]).as_deref(), Some(":0\\r\\n"));
    }

    #[test]
    fn invalidations_are_refused_in_a_cluster_because_they_wait_for_a_replica() {
        let node = Node::new(Settings::default());
        let local = LocalNode::new(&node);
        assert!(local.may_run(b"RELEASE"));
        node.cluster.routing.set_clustered(true);
        assert!(local.may_run(b"SET") && !local.may_run(b"RELEASE"));
    }

    #[test]
    fn writes_that_need_acknowledgements_are_refused() {
        let mut settings = Settings::default();
        settings.cluster.write_acks = 1;
        let local = LocalNode::new(&Node::new(settings));
        assert_eq!(run(&local, &["SET", "k", "v"]), None);
        assert_eq!(run(&local, &["GET", "k"]).as_deref(), Some("_\\r\\n"));
    }
}
