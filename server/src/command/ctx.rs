//! The context of a command handler.

use rondache_protocol::{command::CommandSpec, resp::writer::ReplyWriter};
use rondache_store::{key::Key, keyspace::Keyspace, observer::EventClass, shield::tally::Wait};

use super::{
    args::{Args, OwnedArgs},
    connection::WRONG_PASSWORD,
};
use crate::{
    config::settings::Settings,
    node::{Node, stats::WorkerStats},
    session::{Session, long_replies::StringReplies},
};

/// Everything that a handler needs: the keyspace, the client, the reply.
pub struct Ctx<'c, 's> {
    /// The keyspace. The shards of the command's keys are locked.
    pub ks: &'c mut Keyspace<'s>,
    /// The reply. If the handler fails, what it has written is discarded, and the error becomes the reply.
    pub reply: ReplyWriter<'c>,
    /// Writes strings of the store into the reply.
    pub strings: StringReplies<'c>,
    /// The client's connection state.
    pub session: &'c mut Session,
    /// The node.
    pub node: &'s Node,
    /// The settings, as of the start of this batch.
    pub settings: &'c Settings,
    /// Random numbers for SPOP, RANDOMKEY, TTL jitter …
    pub rng: &'c mut fastrand::Rng,
    /// The worker's counters.
    pub(crate) stats: &'c WorkerStats,
    /// The command's entry in the command table.
    pub spec: &'static CommandSpec,
    /// The keys that were hashed before the batch started.
    pub(crate) hashed: HashedKeys<'c>,
    /// Set by [`Ctx::block`].
    pub(crate) blocked: Option<BlockSpec>,
    /// Whether the command may block, and whether it is a first or a repeated attempt.
    pub(crate) waiting: Waiting,
}

/// Hash and slot of a key among a command's arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashedKey {
    pub(crate) index: usize,
    pub(crate) hash: u64,
    pub(crate) slot: u16,
}

/// The command's keys that were hashed in advance.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HashedKeys<'k> {
    pub(crate) first: Option<HashedKey>,
    /// All keys in order, for a command with several consecutive keys. Otherwise empty.
    pub(crate) all: &'k [HashedKey],
}

impl HashedKeys<'_> {
    #[inline]
    fn at(&self, index: usize) -> Option<&HashedKey> {
        match &self.first {
            Some(first) if first.index == index => Some(first),
            _ => self.all.binary_search_by_key(&index, |key| key.index).ok().map(|at| &self.all[at]),
        }
    }
}

/// The situation in which a blocking command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    /// The first attempt: earlier waiting clients go first.
    Arriving,
    /// A repeated attempt: one of its keys has changed, and it is this client's turn.
    Served,
    /// Inside a transaction: it never blocks.
    Never,
    /// Called by a script: it never blocks.
    Scripted,
}

impl Waiting {
    /// Whether the command is part of something larger, during which no client can wait.
    pub(crate) const fn is_atomic(self) -> bool {
        matches!(self, Self::Never | Self::Scripted)
    }
}

/// The wait of a blocked command.
#[derive(Debug)]
pub struct BlockSpec {
    /// A change of any of these keys repeats the command.
    pub keys: Vec<Box<[u8]>>,
    /// The time to wait, in ms from now. `None`: for ever.
    pub timeout_ms: Option<u64>,
    /// The reply when the time is over.
    pub on_timeout: TimeoutReply,
    /// Whether the command also runs again when a key is deleted or gets another type, to return an error.
    pub needs_keys: bool,
    /// The arguments with which the command runs again, if they differ from the present ones. An argument that depends
    /// on the time of its first execution, such as XREAD's `$`, must be replaced, because the command may wait at
    /// another node later.
    pub resolved: Option<OwnedArgs>,
    /// Set if it waits for a value that another client is loading. Anything that the client sends ends such a wait.
    pub load: Option<Wait>,
}

/// The reply of a blocking command whose time is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    /// RESP2 `*-1`, RESP3 `_`.
    NullArray,
    /// RESP2 `$-1`, RESP3 `_`.
    Null,
    /// FETCH: no value, no token, and no time.
    NotFetched,
    /// The error of a login, which was withheld.
    WrongPassword,
}

impl TimeoutReply {
    /// Writes the reply.
    pub fn write(self, reply: &mut ReplyWriter<'_>) {
        match self {
            TimeoutReply::NullArray => reply.null_array(),
            TimeoutReply::Null => reply.null(),
            TimeoutReply::NotFetched => {
                reply.array(3);
                reply.null();
                reply.null();
                reply.integer(0);
            }
            TimeoutReply::WrongPassword => reply.error(WRONG_PASSWORD.to_string()),
        }
    }
}

impl Ctx<'_, '_> {
    /// The key at an argument, with its hash and slot.
    #[inline]
    #[must_use]
    pub fn key<'a>(&self, args: &Args<'a>, index: usize) -> Key<'a> {
        match self.hashed.at(index) {
            Some(hashed) => Key { bytes: args.get(index), hash: hashed.hash, slot: hashed.slot },
            None => self.ks.key(args.get(index)),
        }
    }

    /// Whether the node has ever had other members. If so, commands that visit all keys must skip the slots that it
    /// only replicates.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        self.node.cluster.routing.is_clustered()
    }

    /// The time of the command (Unix time in ms). It is the same throughout a batch and a transaction.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.ks.now_ms()
    }

    /// Reports a change: see [`Keyspace::changed`].
    #[inline]
    pub fn changed(&mut self, key: &Key<'_>, class: EventClass, event: &str) {
        self.ks.changed(key, class, event);
    }

    /// Blocks the client until one of `keys` changes, and then runs the command again from its start. Inside a
    /// transaction it writes the timeout's reply instead. The handler must return `Ok` right after, without its own
    /// reply.
    pub fn block(&mut self, keys: Vec<Box<[u8]>>, timeout_ms: Option<u64>, on_timeout: TimeoutReply) {
        self.block_as(BlockSpec { keys, timeout_ms, on_timeout, needs_keys: false, resolved: None, load: None });
    }

    /// As [`Ctx::block`], with all details.
    pub fn block_as(&mut self, spec: BlockSpec) {
        if self.waiting.is_atomic() {
            spec.on_timeout.write(&mut self.reply);
        } else {
            self.blocked = Some(spec);
        }
    }

    /// Lets the client wait for a value that another client is loading. The command runs again when the key changes.
    pub(crate) fn wait_for_load(&mut self, key: &Key<'_>, wait_ms: u32, on_timeout: TimeoutReply) {
        // The entry node of a remote request gives up at the deadline.
        let wait_ms = u64::from(wait_ms).min(self.settings.cluster.request_deadline_ms / 2);
        let load = self.ks.begin_wait(key);
        self.blocked = Some(BlockSpec {
            keys: vec![key.bytes.into()],
            timeout_ms: Some(wait_ms),
            on_timeout,
            needs_keys: true,
            resolved: None,
            load,
        });
    }

    /// Whether only the owner of a key can reply, because the key is missing or due here, and this node has a replica.
    /// The handler must return right after, with any reply.
    pub(crate) fn ask_owner(&mut self, key: &Key<'_>) -> bool {
        let is_copy = self.is_clustered() && !self.node.cluster.routing.is_mine(key.slot);
        self.ks.needs_owner |= is_copy;
        is_copy
    }

    /// Whether other clients already wait for `key`, which now has what this blocking command wants. Then the handler
    /// must treat the key as empty and call [`Ctx::block`]. It will be served in its turn right after.
    ///
    /// This happens when another thread has changed the key, and has not served the waiting clients yet. Without this
    /// check a new client could overtake them.
    #[must_use]
    pub fn must_queue_for(&mut self, key: &Key<'_>) -> bool {
        self.waiting == Waiting::Arriving && self.ks.mark_ready_if_awaited(key)
    }
}
