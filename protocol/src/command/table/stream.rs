//! Streams.

use crate::command::{
    AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeyFinder, KeySpec as K, TimeoutArg,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Stream, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("xack", -4, "5.0.0")
        .syntax("key group id…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs(
            "Removes entries from the pending entries of a consumer group.",
            "O(log(N)) an entry, for N pending ones",
        ),
    command("xackdel", -6, "9.2.0")
        .syntax("key group [KEEPREF | DELREF | ACKED] IDS numids id…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Acknowledges pending entries, and removes them from the stream.", "O(G) an entry, for G groups"),
    command("xadd", -5, "5.0.0")
        .syntax("key [NOMKSTREAM] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> <field value>…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .tips(&["nondeterministic_output"])
        .docs(
            "Appends an entry to a stream, and may trim the stream. Creates it if the key is missing.",
            "O(1), plus O(N) for N trimmed entries",
        ),
    command("xautoclaim", -6, "6.2.0")
        .syntax("key group consumer min-idle-time first-id [COUNT count] [JUSTID]")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .tips(&["nondeterministic_output"])
        .docs("Gives entries that have been pending for long to another consumer.", "O(N) for N entries read"),
    command("xclaim", -6, "5.0.0")
        .syntax(
            "key group consumer min-idle-time id… [IDLE milliseconds] [TIME unix-time-milliseconds] [RETRYCOUNT \
             count] [FORCE] [JUSTID] [LASTID id]",
        )
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .tips(&["nondeterministic_output"])
        .docs("Gives the named pending entries to another consumer.", "O(log(N)) an entry, for N pending ones"),
    command("xdel", -3, "5.0.0")
        .syntax("key id…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes entries from a stream.", "O(log(N)) an entry, for a stream of N entries"),
    command("xdelex", -5, "9.2.0")
        .syntax("key [KEEPREF | DELREF | ACKED] IDS numids id…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes entries from a stream, with regard to its consumer groups.", "O(G) an entry, for G groups"),
    command("xgroup", -2, "5.0.0")
        .contains_writes()
        .docs("Container for the commands that change consumer groups.", "By subcommand")
        .subcommands(XGROUP_SUBCOMMANDS),
    command("xinfo", -2, "5.0.0")
        .docs("Container for the commands that describe streams.", "By subcommand")
        .subcommands(XINFO_SUBCOMMANDS),
    command("xlen", 2, "5.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Counts the entries of a stream.", "O(1)"),
    command("xpending", -3, "5.0.0")
        .syntax("key group [[IDLE min-idle-time] first-id last-id count [consumer]]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the pending entries of a consumer group, or a summary.", "O(N) for N entries read"),
    command("xrange", -4, "5.0.0")
        .syntax("key first-id last-id [COUNT count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns the entries in a range of ids.", "O(log(N)+M) for M of N entries"),
    command("xread", -4, "5.0.0")
        .syntax("[COUNT count] [BLOCK milliseconds] STREAMS key… id…")
        .flags(&[F::READONLY, F::BLOCKING, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::first_half_after_keyword("STREAMS", 1, &[A::RO, A::ACCESS])])
        .key_finder(KeyFinder::Streams)
        .timeout(TimeoutArg::Block)
        .docs(
            "Returns the entries of streams after the given ids. With BLOCK it waits until there are some.",
            "O(N) for N entries returned",
        ),
    command("xreadgroup", -7, "5.0.0")
        .syntax("GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key… id…")
        .flags(&[F::WRITE, F::BLOCKING])
        .acl(&[C::STREAM])
        .keys(&[K::first_half_after_keyword("STREAMS", 4, &[A::RO, A::ACCESS])])
        .key_finder(KeyFinder::Streams)
        .timeout(TimeoutArg::Block)
        .docs(
            "Returns entries that no consumer of the group has got yet, or the consumer's pending ones. With BLOCK it \
             waits until there are some.",
            "O(M) for M entries returned",
        ),
    command("xrevrange", -4, "5.0.0")
        .syntax("key last-id first-id [COUNT count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns the entries in a range of ids, the last one first.", "O(log(N)+M) for M of N entries"),
    command("xsetid", -3, "5.0.0")
        .syntax("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets the last id of a stream, and its counters.", "O(1)"),
    command("xtrim", -4, "5.0.0")
        .syntax("key <MAXLEN | MINID> [= | ~] threshold [LIMIT count]")
        .flags(&[F::WRITE])
        .acl(&[C::STREAM])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .tips(&["nondeterministic_output"])
        .docs("Removes the first entries of a stream, down to a length or an id.", "O(N) for N entries removed"),
];

/// The subcommands of XGROUP.
const XGROUP_SUBCOMMANDS: &[CommandSpec] = &[
    command("create", -5, "5.0.0")
        .syntax("key group <id | $> [MKSTREAM] [ENTRIESREAD count]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RW, A::INSERT])])
        .docs("Creates a consumer group.", "O(1)"),
    command("createconsumer", 5, "6.2.0")
        .syntax("key group consumer")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RW, A::INSERT])])
        .docs("Creates a consumer in a group.", "O(1)"),
    command("delconsumer", 5, "5.0.0")
        .syntax("key group consumer")
        .flags(&[F::WRITE])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RW, A::DELETE])])
        .docs("Removes a consumer and its pending entries.", "O(N) for N pending entries"),
    command("destroy", 4, "5.0.0")
        .syntax("key group")
        .flags(&[F::WRITE])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RW, A::DELETE])])
        .docs("Removes a consumer group.", "O(N) for N pending entries"),
    command("help", 2, "5.0.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::STREAM])
        .docs("Explains the subcommands.", "O(1)"),
    command("setid", -5, "5.0.0")
        .syntax("key group <id | $> [ENTRIESREAD count]")
        .flags(&[F::WRITE])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RW, A::UPDATE])])
        .docs("Sets the id after which a consumer group reads on.", "O(1)"),
];

/// The subcommands of XINFO.
const XINFO_SUBCOMMANDS: &[CommandSpec] = &[
    command("consumers", 4, "5.0.0")
        .syntax("key group")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Describes the consumers of a group.", "O(N) for N consumers"),
    command("groups", 3, "5.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RO, A::ACCESS])])
        .docs("Describes the consumer groups of a stream.", "O(N) for N groups"),
    command("help", 2, "5.0.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::STREAM])
        .docs("Explains the subcommands.", "O(1)"),
    command("stream", -3, "5.0.0")
        .syntax("key [FULL [COUNT count]]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STREAM])
        .keys(&[K::one(2, &[A::RO, A::ACCESS])])
        .docs("Describes a stream. With FULL also its entries and groups.", "O(N) for N entries returned"),
];
