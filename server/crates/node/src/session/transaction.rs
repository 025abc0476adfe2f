//! A session's queued commands and watched keys: see [Transactions](https://valkey.io/topics/transactions/).

use rondache_protocol::command::{self, CommandSpec, Flags};
use rondache_request::{
    args::{Args, OwnedArgs},
    error::{CommandError, CommandResult},
    keys::{Slots, selected_db},
};
use rondache_store::keyspace::Keyspace;

use super::{Session, Watch};

/// Commands that are queued until EXEC.
///
/// Bound: the client's query buffer limit, see [`Transaction::queue`].
#[derive(Debug, Default)]
pub struct Transaction {
    queued: Vec<(u16, OwnedArgs)>,
    bytes: usize,
    /// The database that the connection uses after the queued commands, if they change it.
    selects: Option<usize>,
    /// The version of the user list against which the queued commands were checked.
    pub users_version: u64,
    /// In a cluster: whether a command has keys.
    pub has_keys: bool,
    /// Whether a queued command changes the connection's state. In a cluster, the transaction must then use no keys.
    pub changes_session: bool,
    /// Whether a command could not be queued. EXEC will fail then.
    pub is_broken: bool,
}

impl Transaction {
    /// Adds a command.
    ///
    /// # Errors
    /// The queue would exceed `bytes_max`. The transaction is then marked as broken.
    pub fn queue(&mut self, index: u16, args: &Args<'_>, bytes_max: usize) -> CommandResult {
        let args = args.to_owned_args();
        if self.bytes + args.memory_usage() > bytes_max {
            self.is_broken = true;
            return Err(CommandError::err("transaction is larger than client-query-buffer-limit"));
        }
        self.bytes += args.memory_usage();
        self.selects = selected_db(command::spec(index), &args.as_args()).or(self.selects);
        self.queued.push((index, args));
        Ok(())
    }

    /// Heap bytes of the queued commands.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether one of the commands has any of these flags.
    pub fn has_command_with_any_flag(&self, flags: Flags) -> bool {
        self.specs().any(|(spec, _)| spec.flags.intersects(flags))
    }

    /// The number of queued commands.
    pub fn len(&self) -> usize {
        self.queued.len()
    }
}

/// Ends the client's watch. Used by UNWATCH, EXEC, DISCARD, RESET, and at the end of the connection.
pub fn forget_watch(session: &mut Session, ks: &mut Keyspace<'_>) {
    session.remote.watched = Slots::None;
    let Some(watch) = session.watch.take() else { return };
    session.client.facts().watched = 0;
    end_watch(watch, ks);
}

/// Removes a watch from its keys.
pub fn end_watch(watch: Watch, ks: &mut Keyspace<'_>) {
    let keys = watch.keys;
    drop(watch.flag);

    for (id, _) in keys {
        let key = ks.store().key(id.0, &id.1);
        ks.with_shard(key.shard(), |shard| {
            let Some(watchers) = &mut shard.watchers else { return };
            if let Some(flags) = watchers.get_mut(&id) {
                flags.retain(|flag| !flag.is_abandoned());
                if flags.is_empty() {
                    watchers.remove(&id);
                }
            }
            if watchers.is_empty() {
                shard.watchers = None;
            }
        });
    }
}

/// Opens a transaction.
pub fn begin(session: &mut Session) {
    session.transaction = Some(Box::new(Transaction::new(session.login.users_version)));
    session.update_is_plain();
    session.client.facts().queued = Some(0);
}

/// Discards the open transaction, and ends the watch.
pub fn end(session: &mut Session, ks: &mut Keyspace<'_>) {
    discard_queue(session);
    forget_watch(session, ks);
}

/// Discards the open transaction.
pub fn discard_queue(session: &mut Session) {
    session.transaction = None;
    session.update_is_plain();
    let mut facts = session.client.facts();
    facts.queued = None;
    facts.queued_bytes = 0;
}

impl Transaction {
    /// An empty transaction. Its commands are checked against version `users_version` of the ACL users.
    pub(crate) fn new(users_version: u64) -> Self {
        Self { users_version, ..Self::default() }
    }

    /// The queued commands with their indexes in the command table.
    pub fn commands(&self) -> impl Iterator<Item = (u16, Args<'_>)> {
        self.queued.iter().map(|(index, args)| (*index, args.as_args()))
    }

    /// The database that the connection uses after the transaction, if the transaction changes it.
    pub fn selected_db(&self) -> Option<usize> {
        self.selects
    }

    /// The queued commands with their entries in the command table.
    pub fn specs(&self) -> impl Iterator<Item = (&'static CommandSpec, Args<'_>)> {
        self.commands().map(|(index, args)| (command::spec(index), args))
    }
}
