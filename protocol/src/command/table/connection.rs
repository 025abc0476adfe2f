//! Commands that act on the client's connection.

use crate::command::{AclCategories as C, CommandSpec, ConnectionEffect, DatabaseArgs, Flags as F, Group, SecretArgs};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Connection, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("auth", -2, "1.0.0")
        .secrets(SecretArgs::From(1))
        .syntax("[username] password")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::NO_AUTH, F::ALLOW_BUSY, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .connection(ConnectionEffect::LogsIn)
        .docs("Logs the connection in as a user.", "O(N) for a user of N passwords"),
    command("client", -2, "2.4.0")
        .docs("Container for the commands about connections.", "By subcommand")
        .subcommands(super::client::CLIENT_SUBCOMMANDS),
    command("echo", 2, "1.0.0")
        .syntax("message")
        .flags(&[F::LOADING, F::STALE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .docs("Returns the given text.", "O(1)"),
    command("hello", -1, "6.0.0")
        .secrets(SecretArgs::AfterAuth)
        .syntax("[protover [AUTH username password] [SETNAME name] [SHARED] [CLUSTERID]]")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::NO_AUTH, F::ALLOW_BUSY, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .connection(ConnectionEffect::LogsIn)
        .docs("Sets the protocol version. Can also authenticate and name the connection.", "O(1)"),
    command("ping", -1, "1.0.0")
        .syntax("[message]")
        .flags(&[F::FAST, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .connection(ConnectionEffect::Probes)
        .docs("Returns PONG or the given text.", "O(1)"),
    command("quit", -1, "1.0.0")
        .flags(&[F::ALLOW_BUSY, F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::NO_AUTH])
        .acl(&[C::CONNECTION])
        .deprecated("7.2.0", "closing the connection")
        .connection(ConnectionEffect::Resets)
        .docs("Closes the connection.", "O(1)"),
    command("reset", 1, "6.2.0")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::NO_AUTH, F::ALLOW_BUSY])
        .acl(&[C::CONNECTION])
        .connection(ConnectionEffect::Resets)
        .docs("Resets the state of the connection.", "O(1)"),
    command("select", 2, "1.0.0")
        .syntax("index")
        .flags(&[F::LOADING, F::STALE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .databases(DatabaseArgs::At(&[1]))
        .connection(ConnectionEffect::Selects)
        .docs("Selects the connection's database.", "O(1)"),
];
