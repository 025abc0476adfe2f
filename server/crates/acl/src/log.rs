//! ACL LOG: the latest failed logins and denied commands of this node.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;

use crate::call::Denial;

/// Events of the same kind within this time share an entry.
const GROUPING_WINDOW_MS: u64 = 60_000;

/// A new event is merged into an equal entry only if that is among this many newest entries.
const GROUPING_LOOKBACK_ENTRIES: usize = 10;

/// Why a client was denied something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A failed login.
    Auth,
    /// A denied command.
    Command,
    /// A denied key.
    Key,
    /// A denied channel.
    Channel,
    /// A denied database.
    Database,
    /// A TLS client certificate whose name matches no user.
    Certificate,
}

impl Reason {
    /// All reasons.
    pub(crate) const ALL: [Self; 6] =
        [Self::Auth, Self::Command, Self::Key, Self::Channel, Self::Database, Self::Certificate];

    /// The name in ACL LOG.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
            Self::Certificate => "tls-cert",
        }
    }

    /// The name of this reason's counter in INFO.
    pub const fn info_counter_name(self) -> &'static str {
        match self {
            Self::Auth => "acl_access_denied_auth",
            Self::Command => "acl_access_denied_cmd",
            Self::Key => "acl_access_denied_key",
            Self::Channel => "acl_access_denied_channel",
            Self::Database => "acl_access_denied_db",
            Self::Certificate => "acl_access_denied_tls_cert",
        }
    }
}

impl From<Denial> for Reason {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Command => Self::Command,
            Denial::Key(_) => Self::Key,
            Denial::Channel(_) => Self::Channel,
            Denial::Database(_) => Self::Database,
        }
    }
}

/// Where a command was denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// The client called the command directly.
    TopLevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

impl Context {
    /// The name in ACL LOG.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi => "multi",
            Self::Lua => "lua",
        }
    }
}

/// A denied access or a failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Why the access was denied.
    pub reason: Reason,
    /// Where the command was called: directly, in a transaction or in a script.
    pub context: Context,
    /// The command, key, channel or database.
    pub object: String,
    /// The user, or the name in a failed login.
    pub user: String,
}

/// One entry of the log, which groups equal events within a minute.
#[derive(Clone, Debug)]
pub struct LogEntry {
    /// Counts up from 0 since the start of the node.
    pub id: u64,
    /// The number of events.
    pub count: u64,
    /// The event that was repeated.
    pub event: Event,
    /// The client of the last event, as in CLIENT LIST.
    pub client: String,
    /// When the first event happened.
    pub created_at: UnixTime,
    /// When the last event happened.
    pub updated_at: UnixTime,
}

/// The log that ACL LOG shows. Bound: `acllog-max-len`. The oldest entry is removed first.
#[derive(Debug, Default)]
pub struct AclLog {
    /// The entries. Locked only by denials and by ACL LOG, never by a permitted command.
    inner: Mutex<Inner>,
    counts: [AtomicU64; Reason::ALL.len()],
}

#[derive(Debug, Default)]
struct Inner {
    next_id: u64,
    /// The entries, newest first.
    entries: VecDeque<LogEntry>,
}

impl AclLog {
    /// Adds an event, and removes the oldest entries beyond `len_max`.
    pub fn push(&self, event: Event, client: impl FnOnce() -> String, now: UnixTime, len_max: usize) {
        self.counts[event.reason as usize].fetch_add(1, Relaxed);

        let mut inner = self.inner.lock();
        if len_max > 0 {
            let is_same =
                |entry: &LogEntry| entry.event == event && now.abs_diff(entry.updated_at) <= GROUPING_WINDOW_MS;
            let known = inner.entries.iter().take(GROUPING_LOOKBACK_ENTRIES).position(is_same);
            let entry = match known.and_then(|at| inner.entries.remove(at)) {
                Some(known) => LogEntry { count: known.count + 1, client: client(), updated_at: now, ..known },
                None => {
                    let id = inner.next_id;
                    inner.next_id += 1;
                    LogEntry { id, count: 1, event, client: client(), created_at: now, updated_at: now }
                }
            };
            inner.entries.push_front(entry);
        }

        inner.entries.truncate(len_max);
    }

    /// The latest entries.
    pub fn newest(&self, count: usize) -> Vec<LogEntry> {
        self.inner.lock().entries.iter().take(count).cloned().collect()
    }

    /// Removes all entries. Their ids are not used again.
    pub fn reset(&self) {
        self.inner.lock().entries.clear();
    }

    /// The number of events for each reason, since the node's start or the last `CONFIG RESETSTAT`.
    pub fn counts(&self) -> impl Iterator<Item = (Reason, u64)> {
        Reason::ALL.into_iter().map(|reason| (reason, self.counts[reason as usize].load(Relaxed)))
    }

    /// Resets the counts of events (`CONFIG RESETSTAT`).
    pub fn reset_counts(&self) {
        self.counts.iter().for_each(|count| count.store(0, Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(log: &AclLog, object: &str, now: UnixTime, len_max: usize) {
        let event =
            Event { reason: Reason::Key, context: Context::TopLevel, object: object.to_owned(), user: "u".to_owned() };
        log.push(event, || format!("client at {now}"), now, len_max);
    }

    #[test]
    fn equal_events_within_a_minute_share_an_entry() {
        let log = AclLog::default();
        for (object, ms) in [("a", 0), ("b", 1), ("a", 60_000), ("a", 120_001)] {
            push(&log, object, UnixTime::from_ms(ms), 10);
        }
        let entries = log.newest(10);
        let shown: Vec<_> = entries.iter().map(|entry| (entry.id, entry.event.object.as_str(), entry.count)).collect();
        assert_eq!(shown, [(2, "a", 1), (0, "a", 2), (1, "b", 1)]);
        assert_eq!((entries[1].created_at, entries[1].client.as_str()), (UnixTime::ZERO, "client at 60000"));
        assert_eq!(log.counts().map(|(_, count)| count).collect::<Vec<_>>(), [0, 0, 4, 0, 0, 0]);
    }

    #[test]
    fn oldest_entries_are_removed() {
        let log = AclLog::default();
        (0..10).for_each(|number| push(&log, &number.to_string(), UnixTime::ZERO, 3));
        assert_eq!(log.newest(10).iter().map(|entry| entry.id).collect::<Vec<_>>(), [9, 8, 7]);
        push(&log, "x", UnixTime::ZERO, 0);
        assert!(log.newest(10).is_empty());
    }
}
