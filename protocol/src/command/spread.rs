//! Where a command runs in a cluster, and what it does to its connection. Server and client both follow these rules.

/// How a command is spread over slots and nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Spread {
    /// The command runs at the owner of its keys, which must be in one slot. Without keys it runs on the entry node.
    #[default]
    OneSlot,
    /// The command handles each key independently, so it runs as one part per slot. All of its arguments are keys, or
    /// keys with their values.
    Split(Merge),
    /// As `Split`, for MSETEX: a count, that many key-value pairs, and options that every part gets. With NX or XX, all
    /// keys must be in one slot.
    SplitCounted(Merge),
    /// Like BLPOP: pops from the first key that has an element, in whichever slot. The last argument is the timeout.
    FirstReady,
    /// The command concerns the nodes themselves, so it runs on the entry node and on every owner.
    AllNodes(Merge),
    /// The command concerns all keys, so it runs on all owners, and covers each slot once.
    AllSlots(Merge),
    /// The command runs at the owner of the slot in its cursor, the first argument.
    Cursor,
    /// The command is refused in a cluster of more than one node.
    Never,
}

/// How the replies of a command's parts become one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The integers are added up (DEL, EXISTS, DBSIZE).
    Sum,
    /// OK if every part returns OK (MSET).
    AllOk,
    /// All parts return the same reply (MSETEX).
    Same,
    /// OK if at least one part returns OK (SCRIPT KILL).
    AnyOk,
    /// Each element goes to the position of its key (MGET).
    Positions,
    /// The arrays are concatenated (KEYS).
    Concat,
    /// The elements of all arrays, each once (PUBSUB CHANNELS).
    Union,
    /// Each reply is a nested list of names and numbers (SHIELD STATS). Numbers with the same name are added up, except
    /// for names that end in `_ms`, which take the maximum.
    Report,
    /// All parts list the same names, each with a number. The numbers are added up (PUBSUB NUMSUB).
    Counts,
    /// The first reply that is not null (RANDOMKEY).
    First,
    /// OK (FLUSHALL), or the total number of deleted keys (INVALIDATE).
    Flushed,
    /// The smallest number of replicas that have the connection's writes (WAIT). A part that failed counts as zero.
    Replicas,
    /// Each key's access rates are added up over the nodes, and the hottest keys are returned (HOTKEYS GET).
    HotKeys,
}

/// The effect of a command on its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConnectionEffect {
    /// No effect, so callers that share a connection may send the command.
    #[default]
    None,
    /// The command checks that the connection is alive.
    Probes,
    /// The command opens or discards a transaction.
    Queues,
    /// The command executes the open transaction.
    Executes,
    /// The command watches keys.
    Watches,
    /// The command ends the watch.
    Unwatches,
    /// The command selects the database in its first argument.
    Selects,
    /// The command changes the subscriptions.
    Subscribes,
    /// The command makes the connection receive all commands.
    Monitors,
    /// The command sets the user or the protocol.
    LogsIn,
    /// The command changes which replies and invalidations the connection gets.
    Configures,
    /// The command removes all state, and may close the connection.
    Resets,
}

impl ConnectionEffect {
    /// Whether an open transaction queues the command. Other commands run at once.
    #[must_use]
    pub const fn is_queued_in_transaction(self) -> bool {
        !matches!(self, Self::Queues | Self::Executes | Self::Watches | Self::Resets)
    }

    /// Whether a RESP2 client with subscriptions may call the command.
    #[must_use]
    pub const fn is_allowed_while_subscribed(self) -> bool {
        matches!(self, Self::Subscribes | Self::Probes | Self::Resets)
    }
}
