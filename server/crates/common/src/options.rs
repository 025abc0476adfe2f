//! The options that the settings pass to the store.

use bitflags::bitflags;
use rondache_protocol::time::BootTime;

use crate::DATABASES;

bitflags! {
    /// Classes of keyspace events, as [`notify-keyspace-events`](https://valkey.io/topics/notifications/) names them.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct EventClass: u32 {
        /// `K`: publish to `__keyspace@<db>__:<key>`.
        const KEYSPACE = 1 << 0;
        /// `E`: publish to `__keyevent@<db>__:<event>`.
        const KEYEVENT = 1 << 1;
        /// `g`: commands that are not specific to a type, such as DEL, EXPIRE, RENAME.
        const GENERIC = 1 << 2;
        /// `$`: strings.
        const STRING = 1 << 3;
        /// `l`: lists.
        const LIST = 1 << 4;
        /// `s`: sets.
        const SET = 1 << 5;
        /// `h`: hashes.
        const HASH = 1 << 6;
        /// `z`: sorted sets.
        const ZSET = 1 << 7;
        /// `x`: keys that expired.
        const EXPIRED = 1 << 8;
        /// `e`: keys evicted for memory.
        const EVICTED = 1 << 9;
        /// `t`: streams.
        const STREAM = 1 << 10;
        /// `m`: reads of missing keys. Not part of `A`.
        const KEY_MISS = 1 << 11;
        /// `d`: modules.
        const MODULE = 1 << 12;
        /// `n`: new keys. Not part of `A`.
        const NEW = 1 << 13;
        /// `A`: all classes except `m` and `n`.
        const ALL = Self::GENERIC.bits() | Self::STRING.bits() | Self::LIST.bits() | Self::SET.bits()
            | Self::HASH.bits() | Self::ZSET.bits() | Self::EXPIRED.bits() | Self::EVICTED.bits()
            | Self::STREAM.bits() | Self::MODULE.bits();
    }
}

/// How an access to a key is recorded for eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessPolicy {
    /// The 24-bit clock contains the second of the last access.
    Clock,
    /// The 24-bit clock contains minutes and a logarithmic counter, as in Redis's LFU.
    Lfu {
        /// The higher this factor, the more accesses are needed to increment the counter.
        log_factor: u32,
        /// After this many minutes without an access, the counter is decremented.
        decay_minutes: u32,
    },
}

/// How long writes are remembered.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// The present time.
    pub now: BootTime,
    /// How long a write is remembered, in ms.
    pub kept_ms: u64,
}

/// The databases and prefixes whose keys are never evicted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EvictionExemptions {
    /// One bit for each database whose keys are all kept.
    pub databases: u16,
    /// Keys with these prefixes are kept in every database.
    pub prefixes: Vec<String>,
}

impl EvictionExemptions {
    /// Whether no key is exempt from eviction.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.databases == 0 && self.prefixes.is_empty()
    }

    /// Whether all keys of a database are exempt from eviction.
    #[inline]
    pub fn exempts_database(&self, db: usize) -> bool {
        db < DATABASES && self.databases >> db & 1 == 1
    }

    /// Whether a key is exempt from eviction.
    #[inline]
    pub fn has(&self, db: usize, key: &[u8]) -> bool {
        self.exempts_database(db) || self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
    }

    /// The length of the longest prefix that exempts a key, or 0 if only its database does. `None`: it is not exempt.
    pub fn prefix_len(&self, db: usize, key: &[u8]) -> Option<usize> {
        let prefixes = self.prefixes.iter().filter(|prefix| key.starts_with(prefix.as_bytes()));
        prefixes.map(String::len).max().or(self.exempts_database(db).then_some(0))
    }
}

/// The checks of a payload. The value's format is always checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreChecks {
    /// Whether a payload of an unknown version is refused. If not, it is accepted only with a type that Redis 7.2 has.
    pub version: bool,
    /// Whether the checksum must be right.
    pub checksum: bool,
    /// The limit for all decompressed strings together, in bytes.
    pub expanded_len_max: usize,
}

impl RestoreChecks {
    /// Enables all checks. A payload that decompresses to more than 512 MiB, the most that a client may send at once,
    /// counts as malformed.
    pub const ALL: Self = Self { version: true, checksum: true, expanded_len_max: 512 * 1024 * 1024 };
}

/// Redis and Valkey store hashes with field deadlines in different ways, and neither reads the other's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The format of Redis 7.4 and later.
    Redis,
    /// The format of Valkey 9 and later.
    Valkey,
}

impl Format {
    /// The first version with field deadlines.
    pub const fn field_deadlines_version(self) -> u16 {
        match self {
            Self::Redis => 12,
            Self::Valkey => 80,
        }
    }
}
