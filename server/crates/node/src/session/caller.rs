//! The source of a session's requests.

/// Where a session's requests come from. Its rights and its routing follow from that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A client at one of the node's ports. Only this caller has to log in.
    Client(PortKind),
    /// The service that embeds this node. The service routes requests for other nodes' slots by itself.
    Embedding,
    /// An entry node, on behalf of one of its clients. That node checks the requests, and delivers push messages.
    Node,
    /// An entry node, on behalf of all its clients that need no session of their own at this node.
    Link,
    /// The owner of a slot that this node replicates.
    Replication,
}

/// The kinds of ports for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// Serves every key.
    Main,
    /// Behaves like Redis Cluster: a request for another node's slot gets `MOVED`.
    Redirect,
    /// Like `Redirect`, but for reads from replicas. Accepts no writes.
    Replica,
    /// Answers as a Sentinel, and has no keys.
    Sentinel,
}

impl Caller {
    /// Whether the requests come from an entry node, which has already checked them.
    #[inline]
    pub const fn is_node(self) -> bool {
        matches!(self, Self::Node | Self::Link)
    }

    /// Whether requests for slots of other nodes get `MOVED`.
    #[inline]
    pub const fn is_redirected(self) -> bool {
        matches!(self, Self::Client(PortKind::Redirect | PortKind::Replica) | Self::Embedding)
    }

    /// Whether the client is connected to the sentinel port, where this node appears as a Sentinel.
    #[inline]
    pub const fn is_on_sentinel_port(self) -> bool {
        matches!(self, Self::Client(PortKind::Sentinel))
    }

    /// Whether the client is connected to the replica port, where this node appears as a replica.
    pub const fn is_on_replica_port(self) -> bool {
        matches!(self, Self::Client(PortKind::Replica))
    }
}
