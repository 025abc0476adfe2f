//! The subcommands of the commands about the server.

use crate::command::{
    AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K, Merge, SecretArgs, Spread,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, since)
}

/// COMMAND's subcommands.
pub(super) const COMMAND_SUBCOMMANDS: &[CommandSpec] = &[
    command("count", 2, "2.8.13")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Counts the commands.", "O(1)"),
    command("docs", -2, "7.0.0")
        .syntax("[command]…")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .tips(&["nondeterministic_output_order"])
        .docs("Explains commands.", "O(N) for N commands"),
    command("getkeys", -3, "2.8.13")
        .syntax("command [arg]…")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Finds the keys in a command's arguments.", "O(N) for N arguments"),
    command("getkeysandflags", -3, "7.0.0")
        .syntax("command [arg]…")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Finds the keys in a command's arguments, with what is done to them.", "O(N) for N arguments"),
    command("help", 2, "5.0.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Explains the subcommands.", "O(1)"),
    command("info", -2, "2.8.13")
        .syntax("[command]…")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .tips(&["nondeterministic_output_order"])
        .docs("Describes some commands, or all.", "O(N) for N commands"),
    command("list", -2, "7.0.0")
        .syntax("[FILTERBY <MODULE name | ACLCAT category | PATTERN pattern>]")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .tips(&["nondeterministic_output_order"])
        .docs("Lists the commands' names, all or filtered.", "O(N) for N commands"),
];

/// COMMANDLOG's subcommands.
pub(super) const COMMANDLOG_SUBCOMMANDS: &[CommandSpec] = &[
    command("get", 4, "8.1.0")
        .syntax("count <SLOW | LARGE-REQUEST | LARGE-REPLY>")
        .flags(&[F::ADMIN, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .docs("Returns the newest entries of a log.", "O(N) for N entries"),
    command("help", 2, "8.1.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("len", 3, "8.1.0")
        .syntax("<SLOW | LARGE-REQUEST | LARGE-REPLY>")
        .flags(&[F::ADMIN, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("Counts the entries of a log.", "O(1)"),
    command("reset", 3, "8.1.0")
        .syntax("<SLOW | LARGE-REQUEST | LARGE-REPLY>")
        .flags(&[F::ADMIN, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Empties a log.", "O(N) for N entries"),
];

/// CONFIG's subcommands.
pub(super) const CONFIG_SUBCOMMANDS: &[CommandSpec] = &[
    command("get", -3, "2.0.0")
        .syntax("pattern…")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .docs("Returns the settings whose names match patterns.", "O(N*M) for N patterns and M settings"),
    command("help", 2, "5.0.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("resetstat", 2, "2.0.0")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Resets the statistics of INFO.", "O(N) for N commands"),
    command("rewrite", 2, "2.8.0")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Writes the current settings to the configuration file.", "O(N) for N settings"),
    command("set", -4, "2.0.0")
        .secrets(SecretArgs::Settings)
        .syntax("<parameter value>…")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE, F::IDEMPOTENT])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Changes settings while the server runs.", "O(N) for N settings"),
];

/// HOTKEYS's subcommands.
pub(super) const HOTKEYS_SUBCOMMANDS: &[CommandSpec] = &[
    command("get", 2, "9.2.0")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::NO_MULTI, F::IDEMPOTENT])
        .tips(&["request_policy:all_nodes", "response_policy:special", "nondeterministic_output"])
        .spread(Spread::AllNodes(Merge::HotKeys))
        .docs("Returns the ten most read keys, with their reads per second.", "O(N) for N keys returned"),
    command("help", 2, "9.2.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("reset", 2, "9.2.0")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::NO_MULTI, F::IDEMPOTENT])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::AllOk))
        .docs("Forgets which keys were used.", "O(1)"),
];

/// LATENCY's subcommands.
pub(super) const LATENCY_SUBCOMMANDS: &[CommandSpec] = &[
    command("doctor", 2, "2.8.13")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("Explains in words what was slow and what may help.", "O(1)"),
    command("graph", 3, "2.8.13")
        .syntax("event")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("Shows the slow events of a kind as a text graph.", "O(1)"),
    command("help", 2, "2.8.13").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("histogram", -2, "7.0.0")
        .syntax("[command]…")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("Returns the distribution of the commands' run times.", "O(N) for N commands"),
    command("history", 3, "2.8.13")
        .syntax("event")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("Lists when events of a kind were slow, and how slow.", "O(1)"),
    command("latest", 2, "2.8.13")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("Returns the latest slow event of each kind.", "O(1)"),
    command("reset", -2, "2.8.13")
        .syntax("[event]…")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
        .docs("Deletes slow events, of some kinds or all.", "O(1)"),
];

/// MEMORY's subcommands.
pub(super) const MEMORY_SUBCOMMANDS: &[CommandSpec] = &[
    command("doctor", 2, "4.0.0")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("Explains in words what uses memory and what may help.", "O(1)"),
    command("help", 2, "4.0.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("malloc-stats", 2, "4.0.0")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("Returns the allocator's own report.", "By the allocator's state"),
    command("purge", 2, "4.0.0")
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("Asks the allocator to give free memory back.", "By the allocator's state"),
    command("stats", 2, "4.0.0")
        .flags(&[F::WHOLE_KEYSPACE])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("Reports what memory is used for.", "O(1)"),
    command("usage", -3, "4.0.0")
        .syntax("key [SAMPLES count]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .keys(&[K::one(2, &[A::RO])])
        .docs("Estimates how many bytes a key and its value take.", "O(N) for N sampled elements"),
];

/// MODULE's subcommands.
pub(super) const MODULE_SUBCOMMANDS: &[CommandSpec] = &[
    command("help", 2, "5.0.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("list", 2, "4.0.0").flags(&[F::ADMIN, F::NOSCRIPT]).docs("Lists the modules. There are none.", "O(1)"),
];

/// SLOWLOG's subcommands.
pub(super) const SLOWLOG_SUBCOMMANDS: &[CommandSpec] = &[
    command("get", -2, "2.2.12")
        .syntax("[count]")
        .flags(&[F::ADMIN, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .docs("Returns the newest entries of the slow log.", "O(N) for N entries"),
    command("help", 2, "6.2.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("len", 2, "2.2.12")
        .flags(&[F::ADMIN, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("Counts the entries of the slow log.", "O(1)"),
    command("reset", 2, "2.2.12")
        .flags(&[F::ADMIN, F::LOADING, F::STALE])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Empties the slow log.", "O(N) for N entries"),
];
