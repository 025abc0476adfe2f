//! Commands that inspect and administer the server.

use crate::command::{
    AclCategories as C, CommandSpec, ConnectionEffect, DatabaseArgs, Flags as F, Group, Merge, Spread,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("acl", -2, "6.0.0")
        .docs("Container for the commands about users and their permissions.", "By subcommand")
        .subcommands(super::acl::ACL_SUBCOMMANDS),
    command("bgsave", -1, "1.0.0")
        .syntax("[SCHEDULE]")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::NO_ASYNC_LOADING])
        .spread(Spread::AllNodes(Merge::Same))
        .docs("Begins a snapshot on each node.", "O(1)"),
    command("command", -1, "2.8.13")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .tips(&["nondeterministic_output_order"])
        .docs("Describes all commands. Also the container for the commands about commands.", "O(N) for N commands")
        .subcommands(super::introspection::COMMAND_SUBCOMMANDS),
    command("commandlog", -2, "8.1.0")
        .docs("Container for the commands about the logs of slow and large commands.", "By subcommand")
        .subcommands(super::introspection::COMMANDLOG_SUBCOMMANDS),
    command("config", -2, "2.0.0")
        .docs("Container for the commands about settings.", "By subcommand")
        .subcommands(super::introspection::CONFIG_SUBCOMMANDS),
    command("dbsize", 1, "1.0.0")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::KEYSPACE])
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .spread(Spread::AllSlots(Merge::Sum))
        .docs("Counts the keys of the database.", "O(1)"),
    command("debug", -2, "1.0.0")
        .syntax("subcommand [argument]…")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE, F::WHOLE_KEYSPACE, F::PROTECTED])
        .docs("Container for commands that tests use.", "By subcommand"),
    command("flushall", -1, "1.0.0")
        .syntax("[ASYNC | SYNC]")
        .flags(&[F::WRITE, F::IDEMPOTENT, F::WHOLE_KEYSPACE, F::AUDITED])
        .acl(&[C::KEYSPACE, C::DANGEROUS])
        .databases(DatabaseArgs::All)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .spread(Spread::AllSlots(Merge::Flushed))
        .docs("Removes all keys of all databases.", "O(N) for N keys"),
    command("flushdb", -1, "1.0.0")
        .syntax("[ASYNC | SYNC]")
        .flags(&[F::WRITE, F::IDEMPOTENT, F::WHOLE_KEYSPACE, F::AUDITED])
        .acl(&[C::KEYSPACE, C::DANGEROUS])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .spread(Spread::AllSlots(Merge::Flushed))
        .docs("Removes all keys of the database.", "O(N) for N keys"),
    command("hotkeys", -2, "9.2.0")
        .docs("Container for the commands about the most used keys.", "By subcommand")
        .subcommands(super::introspection::HOTKEYS_SUBCOMMANDS),
    command("info", -1, "1.0.0")
        .syntax("[section]…")
        .flags(&[F::LOADING, F::STALE, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::DANGEROUS])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("Reports on the server, in sections.", "O(1)"),
    command("lastsave", 1, "1.0.0")
        .flags(&[F::LOADING, F::STALE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::ADMIN, C::DANGEROUS])
        .tips(&["nondeterministic_output"])
        .docs("Returns when the node last saved, or else when it started.", "O(1)"),
    command("latency", -2, "2.8.13")
        .docs("Container for the commands about slow events.", "By subcommand")
        .subcommands(super::introspection::LATENCY_SUBCOMMANDS),
    command("lolwut", -1, "5.0.0")
        .syntax("[VERSION version] [argument]…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .docs("Shows a picture made of text, and the version.", "O(1)"),
    command("memory", -2, "4.0.0")
        .docs("Container for the commands about memory.", "By subcommand")
        .subcommands(super::introspection::MEMORY_SUBCOMMANDS),
    command("module", -2, "4.0.0")
        .docs("Container for the commands about modules.", "By subcommand")
        .subcommands(super::introspection::MODULE_SUBCOMMANDS),
    command("monitor", 1, "1.0.0")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .connection(ConnectionEffect::Monitors)
        .docs("Sends every command that the server executes to the connection.", "O(1)"),
    command("replicaof", 3, "5.0.0")
        .syntax("NO ONE")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::STALE, F::NO_ASYNC_LOADING])
        .docs("Accepts NO ONE, because a node never follows a whole server.", "O(1)"),
    command("save", 1, "1.0.0")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::NO_ASYNC_LOADING, F::NO_MULTI])
        .spread(Spread::AllNodes(Merge::AllOk))
        .docs("Writes a snapshot on each node, and replies when they are on disk.", "O(N) for N keys"),
    command("shutdown", -1, "1.0.0")
        .syntax("[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE, F::NO_MULTI, F::ALLOW_BUSY])
        .docs("Stops the server.", "O(1)"),
    command("slaveof", 3, "1.0.0")
        .syntax("NO ONE")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::STALE, F::NO_ASYNC_LOADING])
        .deprecated("5.0.0", "`REPLICAOF`")
        .docs("The old name of REPLICAOF.", "O(1)"),
    command("slowlog", -2, "2.2.12")
        .docs("Container for the commands about the log of slow commands.", "By subcommand")
        .subcommands(super::introspection::SLOWLOG_SUBCOMMANDS),
    command("swapdb", 3, "4.0.0")
        .syntax("index1 index2")
        .flags(&[F::WRITE, F::FAST, F::WHOLE_KEYSPACE, F::AUDITED])
        .acl(&[C::KEYSPACE, C::DANGEROUS])
        .databases(DatabaseArgs::At(&[1, 2]))
        .spread(Spread::Never)
        .docs("Swaps two databases.", "O(N) for N clients that watch or wait for their keys"),
    command("time", 1, "2.6.0")
        .flags(&[F::LOADING, F::STALE, F::FAST, F::IDEMPOTENT])
        .tips(&["nondeterministic_output"])
        .docs("Returns the server's clock: seconds since 1970, and microseconds.", "O(1)"),
];
