//! The subcommands of ACL.

use crate::command::{CommandSpec, Flags as F, Group, SecretArgs};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, since)
}

/// The flags of the subcommands that show or change users.
const ADMIN_FLAGS: &[F] = &[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE];

/// The flags of the subcommands that every user may need.
const NON_ADMIN_FLAGS: &[F] = &[F::NOSCRIPT, F::LOADING, F::STALE];

/// ACL's subcommands.
pub(super) const ACL_SUBCOMMANDS: &[CommandSpec] = &[
    command("cat", -2, "6.0.0")
        .syntax("[category]")
        .flags(NON_ADMIN_FLAGS)
        .docs("Lists the command categories, or the commands of one.", "O(1) for a fixed number of commands"),
    command("deluser", -3, "6.0.0")
        .secrets(SecretArgs::From(2))
        .syntax("username…")
        .flags(ADMIN_FLAGS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Deletes users, and closes their connections.", "O(1) amortised, for N connections O(N)"),
    command("dryrun", -4, "7.0.0")
        .syntax("username command [arg]…")
        .flags(ADMIN_FLAGS)
        .docs("Tells whether a user may run a command, without running it.", "O(1)"),
    command("genpass", -2, "6.0.0").syntax("[bits]").flags(NON_ADMIN_FLAGS).docs("Makes a random password.", "O(1)"),
    command("getuser", 3, "6.0.0")
        .secrets(SecretArgs::From(2))
        .syntax("username")
        .flags(ADMIN_FLAGS)
        .docs("Describes a user.", "O(N) for N rules of the user"),
    command("help", 2, "6.0.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("list", 2, "6.0.0").flags(ADMIN_FLAGS).docs("Lists all users with their rules.", "O(N) for N users"),
    command("load", 2, "6.0.0")
        .flags(ADMIN_FLAGS)
        .docs("Replaces all users by those in the ACL file.", "O(N) for N users"),
    command("log", -2, "6.0.0")
        .syntax("[count | RESET]")
        .flags(ADMIN_FLAGS)
        .docs("Lists the latest failed logins and denied commands.", "O(N) for N entries"),
    command("save", 2, "6.0.0")
        .flags(ADMIN_FLAGS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Writes all users to the ACL file.", "O(N) for N users"),
    command("setuser", -3, "6.0.0")
        .secrets(SecretArgs::From(2))
        .syntax("username [rule]…")
        .flags(ADMIN_FLAGS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Creates a user, or changes one.", "O(N) for N rules"),
    command("users", 2, "6.0.0").flags(ADMIN_FLAGS).docs("Lists the names of all users.", "O(N) for N users"),
    command("whoami", 2, "6.0.0").flags(NON_ADMIN_FLAGS).docs("Returns the name of the connection's user.", "O(1)"),
];
