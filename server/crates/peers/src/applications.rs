//! The applications that a node recognises, each with the harm that a cluster does to it, and its smallest remedy.
//!
//! A signature looks at the shape of a call's keys and arguments. A script's digest changes between versions, and its
//! text is often unknown: a cluster refuses an EVALSHA before the client learns that it must send the text.
//!
//! Reports contain only the texts of the table, and nothing from the call.

use std::ops::Range;

use rondache_common::number::parse_i64;
use rondache_protocol::command::{CommandSpec, Flags, Group};
use rondache_request::{args::Args, error::CommandError};

/// The most keys of a call that a signature examines, and the most other arguments.
const EXAMINED_ARGS_MAX: usize = 16;
/// A longer argument matches no signature.
const EXAMINED_BYTES_MAX: usize = 1024;

/// In a remedy, stands for the number of a whole database.
const WHOLE_DB: &str = "<db>";

/// How a cluster treats a recognised call, and whether the application notices the harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// A cluster refuses the call, and the application visibly fails.
    Failure,
    /// A cluster refuses the call, and other calls then get wrong results.
    SilentHarm,
    /// The library tests whether it talks to a cluster. A refusal is harmless, but a success leads to silent harm.
    Probe,
    /// A cluster runs the call. Depending on its settings, the library may later send one that does silent harm.
    Risk,
}

/// An application, or a part of one that has its own remedy.
#[derive(Debug)]
pub struct Application {
    /// Identifies the row in a node's files, so it must not change.
    pub(crate) id: &'static str,
    pub(crate) name: &'static str,
    pub(crate) evidence: Evidence,
    signature: fn(&Call<'_>) -> bool,
    harm: &'static str,
    remedy: &'static str,
}

/// The first row that matches counts.
static APPLICATIONS: &[Application] = &[
    Application {
        id: "redisson-renewal",
        name: "Redisson",
        evidence: Evidence::SilentHarm,
        signature: is_redisson_renewal,
        harm: "its locks are not renewed, so they expire while they are held, and get a second holder",
        remedy: "set 'lockWatchdogBatchSize: 1' in Redisson's configuration, and restart the application",
    },
    Application {
        id: "redisson-probe",
        name: "Redisson",
        evidence: Evidence::Probe,
        signature: is_redisson_probe,
        harm: "its locks can get a second holder, because it looks for a cluster only at its start",
        remedy: "restart the application: either with 'lockWatchdogBatchSize: 1' in Redisson's configuration, or as soon \
                 as the second node has joined. If it has that setting already, it needs nothing",
    },
    Application {
        id: "laravel-tags",
        name: "Laravel's cache",
        evidence: Evidence::SilentHarm,
        signature: is_laravel_tag_flush,
        harm: "the flush of a tag fails, and readers keep getting stale values",
        remedy: "give the cache a whole database: REDIS_CACHE_DB=<db> in .env. Keep other data out of that database, \
                 because 'cache:clear' empties it",
    },
    Application {
        id: "laravel-queue",
        name: "Laravel's queue",
        evidence: Evidence::Failure,
        signature: is_laravel_queue,
        harm: "jobs are neither dispatched nor run",
        remedy: "put the name of each queue in braces: REDIS_QUEUE={default} in .env. Waiting jobs stay behind",
    },
    Application {
        id: "laravel-funnel",
        name: "Laravel's Redis::funnel",
        evidence: Evidence::Failure,
        signature: |call| contains(call.script(), "for index, value in pairs(redis.call('mget', unpack(KEYS)))"),
        harm: "the limited code never runs",
        remedy: "put the name of each funnel in braces, as in Redis::funnel('{reports}')",
    },
    Application {
        id: "spring-repository",
        name: "a repository of Spring Data Redis",
        evidence: Evidence::Failure,
        signature: is_spring_query,
        harm: "queries by several properties fail",
        remedy: "put the entity's keyspace in braces, as in @RedisHash(\"{people}\"), and save its entities again",
    },
    Application {
        id: "spring-session",
        name: "Spring Session",
        evidence: Evidence::Failure,
        signature: is_spring_login,
        harm: "logins fail, because the session cannot get its new id",
        remedy: "add the sessions' namespace to rename-prefixes, in the configuration of every node",
    },
    Application {
        id: "celery",
        name: "Celery",
        evidence: Evidence::Failure,
        signature: |call| {
            ["_kombu.binding", "celery-taskset-meta-"].iter().any(|part| contains(call.first_key(), part))
        },
        harm: "chords and the remote control of workers fail",
        remedy: "give it a whole database: end broker_url and result_backend with /<db>. Waiting tasks stay behind",
    },
    Application {
        id: "rq",
        name: "RQ",
        evidence: Evidence::Failure,
        signature: is_rq,
        harm: "workers fail when they take or finish a job",
        remedy: "give it a whole database: end the URL with /<db>, in Redis.from_url and in 'rq worker --url'. Waiting \
                 jobs stay behind",
    },
    Application {
        id: "bullmq",
        name: "BullMQ",
        evidence: Evidence::Failure,
        signature: is_bullmq,
        harm: "jobs are neither added nor run",
        remedy: "give each Queue, Worker, QueueEvents and FlowProducer the option prefix: '{bull}', or a whole database. \
                 Waiting jobs stay behind",
    },
    Application {
        id: "redisson-lock",
        name: "Redisson",
        evidence: Evidence::Risk,
        signature: is_redisson_lock,
        harm: "locks that one process holds together for long can get a second holder",
        remedy: "from Redisson 3.44 on, make sure that its configuration has 'lockWatchdogBatchSize: 1'",
    },
];

impl Application {
    /// Returns the application that has sent a call which a cluster refuses.
    pub fn of_refused_call(call: &Call<'_>) -> Option<&'static Self> {
        APPLICATIONS.iter().find(|it| it.evidence != Evidence::Risk && (it.signature)(call))
    }

    /// Returns the application that has sent a call which a cluster runs, if its later calls are at risk.
    pub fn at_risk(call: &Call<'_>) -> Option<&'static Self> {
        APPLICATIONS.iter().find(|it| it.evidence == Evidence::Risk && (it.signature)(call))
    }

    /// Returns the application that has sent a call to learn whether it talks to a cluster.
    pub fn of_probe(call: &Call<'_>) -> Option<&'static Self> {
        APPLICATIONS.iter().find(|it| it.evidence == Evidence::Probe && (it.signature)(call))
    }

    pub(crate) fn by_id(id: &str) -> Option<&'static Self> {
        APPLICATIONS.iter().find(|it| it.id == id)
    }

    /// The application's name and the harm, as a sentence.
    pub(crate) fn diagnosis(&self) -> String {
        format!("This looks like {}: in a cluster {}", self.name, self.harm)
    }

    /// The remedy for the operator. `whole_db` is a whole database of this cluster, if it has one.
    pub(crate) fn remedy(&self, whole_db: Option<usize>) -> String {
        match whole_db {
            Some(db) => self.remedy.replace(WHOLE_DB, &db.to_string()),
            None if self.remedy.contains(WHOLE_DB) => "move it to a node or cluster with a whole database".to_owned(),
            None => self.remedy.to_owned(),
        }
    }

    /// Replaces the general advice in a refusal. The first sentence stays, because clients check it.
    pub fn explain(&self, refusal: CommandError, whole_db: Option<usize>) -> CommandError {
        if self.evidence == Evidence::Probe {
            return refusal;
        }

        let text = refusal.to_string();
        let reason = text.split_once(". ").map_or(text.as_str(), |(first, _)| first);
        CommandError::Other(format!("{reason}. {}. To fix that, {}", self.diagnosis(), self.remedy(whole_db)).into())
    }
}

/// A client's request, as signatures see it.
#[derive(Debug)]
pub struct Call<'a> {
    args: Args<'a>,
    /// The positions of a script's keys, or of all arguments of another command.
    keys: Range<usize>,
    is_script: bool,
    is_rename: bool,
    reads_sets_from_java: bool,
}

impl<'a> Call<'a> {
    /// Any command. `library` is the client's `LIB-NAME`.
    pub fn of_command(spec: &CommandSpec, args: &Args<'a>, library: &str) -> Self {
        if spec.flags.contains(Flags::RUNS_COMMANDS) {
            return Self::of_script(args);
        }

        let reads_sets = spec.group == Group::Set && !spec.flags.contains(Flags::WRITE);
        let is_from_java = library.starts_with("Lettuce") || library.starts_with("jedis");
        let is_rename = args.get(0).eq_ignore_ascii_case(b"rename");
        Self {
            args: *args,
            keys: 1..args.len(),
            is_script: false,
            is_rename,
            reads_sets_from_java: reads_sets && is_from_java,
        }
    }

    /// EVAL, FCALL or one of their variants.
    pub fn of_script(args: &Args<'a>) -> Self {
        let key_count = args.integer(2).ok().and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        let keys = 3..key_count.saturating_add(3).min(args.len());
        Self { args: *args, keys, is_script: true, is_rename: false, reads_sets_from_java: false }
    }

    fn arg(&self, index: usize) -> &'a [u8] {
        if self.args.len_of(index) <= EXAMINED_BYTES_MAX { self.args.get(index) } else { &[] }
    }

    /// The text of an EVAL, or the digest of an EVALSHA.
    fn script(&self) -> &'a [u8] {
        if self.is_script { self.arg(1) } else { &[] }
    }

    fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.keys.clone().take(EXAMINED_ARGS_MAX).map(|index| self.arg(index))
    }

    fn first_key(&self) -> &'a [u8] {
        self.keys().next().unwrap_or_default()
    }

    fn has_key_ending_in(&self, suffixes: &[&str]) -> bool {
        self.keys().any(|key| suffixes.iter().any(|suffix| key.ends_with(suffix.as_bytes())))
    }

    /// A script's `ARGV`. Other commands have none.
    fn argv(&self) -> impl Iterator<Item = &'a [u8]> {
        (self.keys.end..self.args.len()).take(EXAMINED_ARGS_MAX).map(|index| self.arg(index))
    }
}

fn contains(bytes: &[u8], part: &str) -> bool {
    bytes.windows(part.len()).any(|window| window == part.as_bytes())
}

fn is_integer(bytes: &[u8]) -> bool {
    parse_i64(bytes).is_some()
}

fn is_uuid(bytes: &[u8]) -> bool {
    const GROUP_LENS: [usize; 5] = [8, 4, 4, 4, 12];

    bytes.split(|byte| *byte == b'-').map(<[u8]>::len).eq(GROUP_LENS)
}

/// Redisson names a lock's holder `UUID:THREAD`, or `UUID:THREAD:write`.
fn is_redisson_holder(arg: &[u8]) -> bool {
    let mut parts = arg.strip_suffix(b":write").unwrap_or(arg).splitn(2, |byte| *byte == b':');
    parts.next().is_some_and(is_uuid) && parts.next().is_some_and(is_integer)
}

/// A lock is taken with its TTL and its holder.
fn is_redisson_lock(call: &Call<'_>) -> bool {
    let mut argv = call.argv();
    argv.next().is_some_and(is_integer) && argv.next().is_some_and(is_redisson_holder)
}

/// A renewal has the TTL, and then the holders of each lock. For read locks, version 4 puts their number before them.
fn is_redisson_renewal(call: &Call<'_>) -> bool {
    call.argv().next().is_some_and(is_integer)
        && call.argv().all(|arg| is_integer(arg) || is_redisson_holder(arg))
        && call.argv().filter(|arg| is_redisson_holder(arg)).count() > 1
}

/// People choose these keys, too. But their scripts return something, or write.
fn is_redisson_probe(call: &Call<'_>) -> bool {
    call.keys().eq([&b"test1"[..], b"test2"])
        && call.script().starts_with(b"redis.call('get', KEYS[1]")
        && contains(call.script(), "redis.call('get', KEYS[2]")
}

/// The arguments are the cache's prefix, and then the index of each tag.
fn is_laravel_tag_flush(call: &Call<'_>) -> bool {
    call.argv().nth(1).is_some_and(|index| index.ends_with(b":entries") && contains(index, "tag:"))
}

/// The keys are `PREFIXqueues:NAME` and its companions. Each application has its own prefix.
fn is_laravel_queue(call: &Call<'_>) -> bool {
    call.is_script
        && call.has_key_ending_in(&[":notify", ":reserved"])
        && call.keys().all(|key| contains(key, "queues:"))
}

/// A query combines the indexes of different properties in one keyspace, each named `KEYSPACE:PROPERTY:VALUE`.
fn is_spring_query(call: &Call<'_>) -> bool {
    let Some(second_key) = call.keys().nth(1).filter(|_| call.reads_sets_from_java) else { return false };

    // A keyspace may contain colons, so it ends at the last one that the keys have in common.
    let first_key = call.first_key();
    let common_len = first_key.iter().zip(second_key).take_while(|(a, b)| a == b).count();
    let Some(colon) = first_key[..common_len].iter().rposition(|byte| *byte == b':') else { return false };
    let keyspace = &first_key[..=colon];

    let is_index = |key: &[u8]| {
        let Some(rest) = key.strip_prefix(keyspace) else { return false };
        let property_len = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"._".contains(byte)).count();
        rest.first().is_some_and(u8::is_ascii_lowercase) && rest.get(property_len) == Some(&b':')
    };
    // Keys such as `user:ann:friends` and `user:bob:friends` have their property at the end.
    let [first_end, second_end] = [first_key, second_key].map(|key| key.rsplit(|byte| *byte == b':').next());
    let ends_in_property = first_end == second_end && !first_end.is_some_and(is_integer);
    !ends_in_property && call.keys().all(is_index)
}

/// A login renames `NAMESPACE:sessions:UUID`. The default namespace is listed already, so its refusal has another cause.
fn is_spring_login(call: &Call<'_>) -> bool {
    let is_session =
        |key: &[u8]| contains(key, ":sessions:") && key.rsplit(|byte| *byte == b':').next().is_some_and(is_uuid);
    call.is_rename && call.keys().all(is_session) && !call.first_key().starts_with(b"spring:session:")
}

/// With another prefix than the default, the list into which a worker moves its job identifies it.
fn is_rq(call: &Call<'_>) -> bool {
    let is_default_key =
        |key: &[u8]| ["rq:queue:", "rq:job:", "rq:rl:"].iter().any(|it| key.starts_with(it.as_bytes()));
    let takes_job = contains(call.first_key(), ":queue:") && call.has_key_ending_in(&[":intermediate"]);
    takes_job || call.keys().any(is_default_key)
}

/// With another prefix than the default, the names of a queue's keys identify it.
fn is_bullmq(call: &Call<'_>) -> bool {
    let has_default_prefix = call.first_key().strip_prefix(b"bull:").is_some_and(|rest| rest.contains(&b':'));
    let has_queue_keys = call.has_key_ending_in(&[":meta"]) && call.has_key_ending_in(&[":marker", ":stalled"]);
    call.is_script && (has_default_prefix || has_queue_keys)
}
