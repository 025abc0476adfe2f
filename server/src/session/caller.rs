//! The source of a batch's requests, and what happens to requests that this node cannot execute.

use rondache_protocol::bus::{
    forward::{Group, Status},
    identity::WriteId,
};
use rondache_store::keyspace::shielded::ReadingClient;

use super::{ReplyMode, Session};
use crate::{config::cluster::ReadFrom, remote::batch::RemoteBatch};

/// Where a session's requests come from. Its rights and its routing follow from that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A client at one of the node's ports. Only this caller has to log in.
    Client(PortKind),
    /// The service that embeds this node. It sends requests for other nodes' slots there itself.
    Embedding,
    /// A node on behalf of one client. The client's own session has checked the request, and delivers messages.
    Node,
    /// Another node on behalf of all its clients that have no state here.
    Link,
    /// The owner of a slot that this node replicates.
    Replication,
}

/// The kinds of ports for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// Serves every key.
    Main,
    /// Has the rules of Redis Cluster.
    Redirect,
    /// The same for reads from replicas. It accepts no writes.
    Replica,
}

impl Caller {
    /// Whether an entry node has done everything except the execution.
    #[inline]
    #[must_use]
    pub const fn is_node(self) -> bool {
        matches!(self, Self::Node | Self::Link)
    }

    /// Whether requests for slots of other nodes get `MOVED`.
    #[inline]
    #[must_use]
    pub const fn is_redirected(self) -> bool {
        matches!(self, Self::Client(PortKind::Redirect | PortKind::Replica) | Self::Embedding)
    }

    /// Whether this node appears as a replica.
    #[must_use]
    pub const fn is_on_replica_port(self) -> bool {
        matches!(self, Self::Client(PortKind::Replica))
    }
}

/// The treatment of a batch's requests for other nodes.
pub(crate) enum BatchMode<'a> {
    /// A client's, on a single node: it executes all of them.
    Alone,
    /// A client's: requests for other nodes are collected in a [`RemoteBatch`].
    Collect(&'a mut RemoteBatch),
    /// Another node's: requests for a third node are refused. The end of each reply is recorded.
    Serve(&'a mut Served),
}

impl BatchMode<'_> {
    /// Whether the node has ever had other members, so that slots have owners.
    #[inline]
    pub(crate) fn is_clustered(&self) -> bool {
        !matches!(self, Self::Alone)
    }

    /// Whether this node may execute the batch's reads on its replicas. For clients `read_from` decides, for another
    /// node its request.
    pub(crate) fn reads_copies(&self, read_from: ReadFrom) -> bool {
        match self {
            Self::Alone => false,
            Self::Collect(_) => read_from != ReadFrom::Owner,
            Self::Serve(served) => served.reads_copy,
        }
    }

    /// The length of replies at which the batch stops.
    #[inline]
    pub(crate) fn full_at(&self) -> usize {
        match self {
            Self::Serve(served) => served.full_at,
            _ => super::batch::REPLY_BYTES_MAX,
        }
    }
}

/// Requests from another node, while they are executed.
#[derive(Debug)]
pub(crate) struct Served {
    /// The outcome of each request, and the end of its reply.
    pub(crate) ends: Vec<(Status, usize)>,
    /// The id of the first request. The others have consecutive ids, except in a transaction, where all share it.
    pub(crate) first: WriteId,
    pub(crate) is_unit: bool,
    /// Whether the requests may have been executed before, by this node or by an earlier owner.
    pub(crate) is_retry: bool,
    pub(crate) age_ms: u32,
    /// Whether this node may execute them on its replica.
    pub(crate) reads_copy: bool,
    /// The client that reads, for the shield.
    pub(crate) reader: ReadingClient,
    /// If the replies become longer than this, the remaining requests are not executed, and the entry node sends them
    /// again.
    pub(crate) full_at: usize,
}

impl Served {
    /// `link` is the id of the client that stands for the other node.
    pub(crate) fn new(ends: Vec<(Status, usize)>, group: &Group<'_>, link: u64, full_at: usize) -> Self {
        let manner = &group.manner;
        let id = reader_id(link, manner.client | manner.reader);
        Self {
            ends,
            first: group.first,
            is_unit: manner.is_unit,
            is_retry: manner.is_retry,
            age_ms: manner.age_ms,
            reads_copy: manner.reads_copy,
            reader: ReadingClient { id, may_wait: manner.may_wait },
            full_at,
        }
    }

    /// The id of the next request.
    #[inline]
    pub(crate) fn write_id(&self) -> WriteId {
        let behind = if self.is_unit { 0 } else { self.ends.len() as u64 };
        WriteId { origin: self.first.origin, number: self.first.number.wrapping_add(behind) }
    }
}

/// Names a client of another node at this one. It differs from the ids of this node's own clients, which are small.
pub(crate) fn reader_id(link: u64, client: u64) -> u64 {
    1 << 63 | link << 32 ^ client
}

/// Whether the client wants no reply to the present command (CLIENT REPLY). Call it once per command.
pub(crate) fn take_silence(session: &mut Session) -> bool {
    let (is_silent, next) = match session.reply_mode {
        ReplyMode::On => return false,
        ReplyMode::Off => (true, ReplyMode::Off),
        ReplyMode::SkipNext => (true, ReplyMode::Skipping),
        ReplyMode::Skipping => (true, ReplyMode::On),
    };
    session.reply_mode = next;
    session.refresh_mode();
    is_silent
}
