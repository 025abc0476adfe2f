//! Scripts that run longer than `busy-reply-threshold`.
//!
//! Such a script registers itself here from its instruction hook. From then on, commands that need one of its shards
//! get a BUSY error instead of waiting. The script can be killed as long as it has not written anything.
//!
//! In a cluster, the request to kill it may wait on a link of the very worker that runs the script. So the entry node
//! also sends it through the cluster layer, which has threads of its own. A script that cannot be killed makes its node
//! count as stalled, so that the other members take its slots over.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_protocol::command::Flags;
pub use rondache_request::busy::Kind;
use rondache_request::{args::OwnedArgs, error::CommandError};

/// SCRIPT KILL or FUNCTION KILL at another node arrives here twice: as a control message, and as a forwarded command.
/// So the command may find the script already killed. It still replies OK if that kill was at most this long ago.
const KILL_COMMAND_LAG_MAX: Duration = Duration::from_secs(5);

/// A script that has run for too long.
#[derive(Debug)]
pub struct OverdueScript {
    /// Whether it is a script or a function.
    pub kind: Kind,
    /// The script's digest, or the function's name.
    pub name: String,
    /// The command that runs the script.
    pub command: OwnedArgs,
    /// When the script started.
    pub began: Instant,
    /// Whether the script holds all shards. Then no other command can run.
    pub holds_all: bool,
    /// Whether the script has changed a key, so that it cannot be killed.
    pub has_written: AtomicBool,
    /// Whether the script was killed. Its instruction hook checks this flag.
    pub is_killed: AtomicBool,
}

/// The scripts that run for too long.
#[derive(Debug, Default)]
pub struct BusyScripts {
    /// The length of `list`, which every command can check without taking the lock.
    len: AtomicUsize,
    list: Mutex<Vec<Arc<OverdueScript>>>,
    /// The kind and time of the last kill by a control message. It lets the forwarded KILL command that follows reply
    /// OK. Lock order: after `list`.
    last_kill_by_message: Mutex<Option<(Kind, Instant)>>,
}

impl BusyScripts {
    /// Whether any script is running longer than `busy-reply-threshold`.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.len.load(Relaxed) > 0
    }

    /// The `BUSY` error for a command with these flags, or `None` if it may run. Refuses commands on all keys, further
    /// scripts (which could occupy every thread), and any command while a script holds all shards.
    #[cold]
    pub fn busy_error_for(&self, flags: Flags) -> Option<CommandError> {
        if !self.is_busy() || flags.contains(Flags::ALLOW_BUSY) {
            return None;
        }
        let is_refused = flags.intersects(Flags::WHOLE_KEYSPACE | Flags::RUNS_COMMANDS);
        self.list.lock().iter().find(|overdue| is_refused || overdue.holds_all).map(|overdue| overdue.kind.busy_error())
    }

    /// The error for a command that has waited too long for a shard.
    #[cold]
    pub fn shard_busy_error(&self) -> CommandError {
        self.list.lock().first().map_or(Kind::Script, |overdue| overdue.kind).busy_error()
    }

    /// Registers a script that has exceeded `busy-reply-threshold`.
    pub fn register(&self, overdue: Arc<OverdueScript>) {
        let mut list = self.list.lock();
        list.push(overdue);
        self.len.store(list.len(), Relaxed);
    }

    /// Removes a script that has ended.
    pub fn unregister(&self, overdue: &Arc<OverdueScript>) {
        let mut list = self.list.lock();
        list.retain(|other| !Arc::ptr_eq(other, overdue));
        self.len.store(list.len(), Relaxed);
    }

    /// The overdue script that was registered first.
    pub fn first(&self) -> Option<Arc<OverdueScript>> {
        self.list.lock().first().cloned()
    }

    /// As [`BusyScripts::kill`], for a control message from another node. Remembers the kill, so that the forwarded
    /// KILL command, which arrives later, replies OK.
    pub fn kill_on_cluster_message(&self, kind: Kind) {
        for overdue in self.list.lock().iter() {
            if overdue.kind == kind && !overdue.has_written.load(Relaxed) && !overdue.is_killed.swap(true, Relaxed) {
                *self.last_kill_by_message.lock() = Some((kind, Instant::now()));
            }
        }
    }

    /// Ends all scripts, or all functions, that have not written anything.
    ///
    /// # Errors
    /// None is running, or all of them have already written.
    pub fn kill(&self, kind: Kind) -> Result<(), CommandError> {
        let list = self.list.lock();
        let ahead = self.last_kill_by_message.lock().take_if(|(killed, _)| *killed == kind);
        if list.is_empty() && ahead.is_some_and(|(_, at)| at.elapsed() < KILL_COMMAND_LAG_MAX) {
            return Ok(());
        }

        let Some(first) = list.first() else {
            return Err(CommandError::coded("NOTBUSY No scripts in execution right now."));
        };
        let mut of_kind = list.iter().filter(|overdue| overdue.kind == kind).peekable();
        if of_kind.peek().is_none() {
            return Err(first.kind.busy_error());
        }

        let killed = of_kind
            .filter(|overdue| !overdue.has_written.load(Relaxed))
            .map(|overdue| overdue.is_killed.store(true, Relaxed))
            .count();
        if killed == 0 {
            return Err(CommandError::coded(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the \
                 script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            ));
        }
        Ok(())
    }
}
