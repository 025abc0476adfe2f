//! The subcommands of ACL.

use crate::command::{CommandSpec, Flags as F, Group, SecretArgs};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, since)
}

/// Subcommands that show or change users.
const FOR_OPERATORS: &[F] = &[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE];

/// Subcommands that every user may need.
const FOR_ALL: &[F] = &[F::NOSCRIPT, F::LOADING, F::STALE];

/// ACL's subcommands.
pub(super) const ACL: &[CommandSpec] = &[
    command("cat", -2, "6.0.0")
        .syntax("[category]")
        .flags(FOR_ALL)
        .docs("Lists the command categories, or the commands of one.", "O(1) for a fixed number of commands"),
    command("deluser", -3, "6.0.0")
        .secrets(SecretArgs::From(2))
        .syntax("username…")
        .flags(FOR_OPERATORS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Deletes users, and closes their connections.", "O(1) amortised, for N connections O(N)"),
    command("dryrun", -4, "7.0.0")
        .syntax("username command [arg]…")
        .flags(FOR_OPERATORS)
        .docs("Tells whether a user may run a command, without running it.", "O(1)"),
    command("genpass", -2, "6.0.0").syntax("[bits]").flags(FOR_ALL).docs("Makes a random password.", "O(1)"),
    command("getuser", 3, "6.0.0")
        .secrets(SecretArgs::From(2))
        .syntax("username")
        .flags(FOR_OPERATORS)
        .docs("Describes a user.", "O(N) for N rules of the user"),
    command("help", 2, "6.0.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("list", 2, "6.0.0").flags(FOR_OPERATORS).docs("Lists all users with their rules.", "O(N) for N users"),
    command("load", 2, "6.0.0")
        .flags(FOR_OPERATORS)
        .docs("Replaces all users by those in the ACL file.", "O(N) for N users"),
    command("log", -2, "6.0.0")
        .syntax("[count | RESET]")
        .flags(FOR_OPERATORS)
        .docs("Lists the latest failed logins and denied commands.", "O(N) for N entries"),
    command("save", 2, "6.0.0")
        .flags(FOR_OPERATORS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Writes all users to the ACL file.", "O(N) for N users"),
    command("setuser", -3, "6.0.0")
        .secrets(SecretArgs::From(2))
        .syntax("username [rule]…")
        .flags(FOR_OPERATORS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Creates a user, or changes one.", "O(N) for N rules"),
    command("users", 2, "6.0.0").flags(FOR_OPERATORS).docs("Lists the names of all users.", "O(N) for N users"),
    command("whoami", 2, "6.0.0").flags(FOR_ALL).docs("Returns the name of the connection's user.", "O(1)"),
];
