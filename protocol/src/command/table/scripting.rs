//! Scripts and functions.

use crate::command::{AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K, Merge, Spread};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Scripting, since)
}

const READ_WRITE_KEY_SPECS: &[K] = &[K::counted(2, &[A::RW, A::ACCESS, A::UPDATE])];
const READ_ONLY_KEY_SPECS: &[K] = &[K::counted(2, &[A::RO, A::ACCESS])];

/// A command that runs a script or a function. The number of keys is argument 2.
const fn script_command(name: &'static str, since: &'static str) -> CommandSpec {
    command(name, -3, since)
        .flags(&[F::NOSCRIPT, F::SKIP_MONITOR, F::MAY_REPLICATE, F::NO_MANDATORY_KEYS, F::STALE])
        .acl(&[C::SCRIPTING])
        .keys(READ_WRITE_KEY_SPECS)
        .runs_commands()
}

/// As `script_command`, for a read-only script or function.
const fn read_only_script_command(name: &'static str) -> CommandSpec {
    command(name, -3, "7.0.0")
        .flags(&[F::NOSCRIPT, F::SKIP_MONITOR, F::NO_MANDATORY_KEYS, F::STALE, F::READONLY])
        .acl(&[C::SCRIPTING])
        .keys(READ_ONLY_KEY_SPECS)
        .runs_commands()
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    script_command("eval", "2.6.0").syntax("script numkeys [key]… [arg]…").docs("Runs a Lua script.", "By the script"),
    read_only_script_command("eval_ro")
        .syntax("script numkeys [key]… [arg]…")
        .docs("Runs a Lua script that only reads.", "By the script"),
    script_command("evalsha", "2.6.0")
        .syntax("sha1 numkeys [key]… [arg]…")
        .docs("Runs a Lua script by its SHA-1 digest.", "By the script"),
    read_only_script_command("evalsha_ro")
        .syntax("sha1 numkeys [key]… [arg]…")
        .docs("Runs a Lua script that only reads by its SHA-1 digest.", "By the script"),
    script_command("fcall", "7.0.0")
        .syntax("function numkeys [key]… [arg]…")
        .docs("Calls a function.", "By the function"),
    read_only_script_command("fcall_ro")
        .syntax("function numkeys [key]… [arg]…")
        .docs("Calls a function that only reads.", "By the function"),
    command("function", -2, "7.0.0")
        .flags(&[F::WHOLE_KEYSPACE])
        .docs("Holds the commands about functions.", "By subcommand")
        .subcommands(FUNCTION_SUBCOMMANDS),
    command("script", -2, "2.6.0")
        .flags(&[F::WHOLE_KEYSPACE])
        .docs("Holds the commands about scripts.", "By subcommand")
        .subcommands(SCRIPT_SUBCOMMANDS),
];

/// The subcommands of FUNCTION.
const FUNCTION_SUBCOMMANDS: &[CommandSpec] = &[
    command("delete", 3, "7.0.0")
        .syntax("library")
        .flags(&[F::NOSCRIPT, F::WRITE, F::WHOLE_KEYSPACE])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::AllOk))
        .docs("Removes a library with its functions.", "O(1)"),
    command("dump", 2, "7.0.0")
        .flags(&[F::NOSCRIPT])
        .acl(&[C::SCRIPTING])
        .docs("Answers all libraries in a serialized form that FUNCTION RESTORE reads.", "O(N) for N functions"),
    command("flush", -2, "7.0.0")
        .syntax("[ASYNC | SYNC]")
        .flags(&[F::NOSCRIPT, F::WRITE, F::WHOLE_KEYSPACE])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::AllOk))
        .docs("Removes all libraries.", "O(N) for N functions"),
    command("help", 2, "7.0.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::SCRIPTING])
        .docs("Explains the subcommands.", "O(1)"),
    command("kill", 2, "7.0.0")
        .flags(&[F::NOSCRIPT, F::ALLOW_BUSY])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .spread(Spread::AllNodes(Merge::AnyOk))
        .docs("Ends a function that runs for too long.", "O(1)"),
    command("list", -2, "7.0.0")
        .syntax("[LIBRARYNAME pattern] [WITHCODE]")
        .flags(&[F::NOSCRIPT])
        .acl(&[C::SCRIPTING])
        .tips(&["nondeterministic_output_order"])
        .docs("Lists the libraries with their functions.", "O(N) for N functions"),
    command("load", -3, "7.0.0")
        .syntax("[REPLACE] code")
        .flags(&[F::NOSCRIPT, F::WRITE, F::DENYOOM, F::WHOLE_KEYSPACE])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::First))
        .docs("Creates a library.", "O(1), plus compiling it"),
    command("restore", -3, "7.0.0")
        .syntax("payload [FLUSH | APPEND | REPLACE]")
        .flags(&[F::NOSCRIPT, F::WRITE, F::DENYOOM, F::WHOLE_KEYSPACE])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::AllOk))
        .docs("Creates the libraries that FUNCTION DUMP serialized.", "O(N) for N functions"),
    command("stats", 2, "7.0.0")
        .flags(&[F::NOSCRIPT, F::ALLOW_BUSY])
        .acl(&[C::SCRIPTING])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("Tells which function runs, and counts libraries and functions.", "O(1)"),
];

/// The subcommands of SCRIPT.
const SCRIPT_SUBCOMMANDS: &[CommandSpec] = &[
    command("debug", 3, "3.2.0")
        .syntax("<YES | SYNC | NO>")
        .flags(&[F::NOSCRIPT])
        .acl(&[C::SCRIPTING])
        .docs("Would set the mode of the debugger, which this server does not have.", "O(1)"),
    command("exists", -3, "2.6.0")
        .syntax("sha1…")
        .flags(&[F::NOSCRIPT])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .docs("Tells which of the given scripts are known.", "O(N) for N digests"),
    command("flush", -2, "2.6.0")
        .syntax("[ASYNC | SYNC]")
        .flags(&[F::NOSCRIPT])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::AllOk))
        .docs("Forgets all scripts.", "O(N) for N scripts"),
    command("help", 2, "5.0.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::SCRIPTING])
        .docs("Explains the subcommands.", "O(1)"),
    command("kill", 2, "2.6.0")
        .flags(&[F::NOSCRIPT, F::ALLOW_BUSY])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .spread(Spread::AllNodes(Merge::AnyOk))
        .docs("Ends a script that runs for too long.", "O(1)"),
    command("load", 3, "2.6.0")
        .syntax("script")
        .flags(&[F::NOSCRIPT, F::STALE])
        .acl(&[C::SCRIPTING])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .spread(Spread::AllNodes(Merge::First))
        .docs("Remembers a script, to be run by its digest.", "O(N) for a script of N bytes"),
    command("show", 3, "8.0.0")
        .syntax("sha1")
        .flags(&[F::NOSCRIPT])
        .acl(&[C::SCRIPTING])
        .docs("Answers the text of a script.", "O(1)"),
];
