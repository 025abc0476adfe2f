//! The subcommands of CLIENT.

use crate::command::{AclCategories as C, CommandSpec, ConnectionEffect, Flags as F, Group, Merge, Spread};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Connection, since)
}

/// CLIENT's subcommands.
pub(super) const CLIENT_SUBCOMMANDS: &[CommandSpec] = &[
    command("caching", 3, "6.0.0")
        .syntax("<YES | NO>")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .connection(ConnectionEffect::Configures)
        .docs("Sets whether the keys of the next command are tracked.", "O(1)"),
    command("capa", -3, "8.0.0")
        .syntax("capability…")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Declares the client's capabilities.", "O(N) for N capabilities"),
    command("getname", 2, "2.6.9")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Returns the connection's name.", "O(1)"),
    command("getredir", 2, "6.0.0")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Returns the id of the connection that gets the invalidations.", "O(1)"),
    command("help", 2, "5.0.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Explains the subcommands.", "O(1)"),
    command("id", 2, "5.0.0")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Returns the connection's id.", "O(1)"),
    command("info", 2, "6.2.0")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .tips(&["nondeterministic_output"])
        .docs("Describes the connection.", "O(1)"),
    command("kill", -3, "2.4.0")
        .syntax(
            "<address | [ID client-id…] [TYPE type] [USER username] [ADDR address] [LADDR address] [IP ip] [NAME \
             name] [LIB-NAME name] [LIB-VER version] [DB db] [FLAGS flags] [CAPA capabilities] [MAXAGE seconds] \
             [IDLE seconds] [SKIPME <YES | NO>]>",
        )
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Closes connections.", "O(N) for N connections"),
    command("list", -2, "2.4.0")
        .syntax(
            "[ID client-id…] [TYPE type] [USER username] [ADDR address] [LADDR address] [IP ip] [NAME name] \
             [LIB-NAME name] [LIB-VER version] [DB db] [FLAGS flags] [CAPA capabilities] [MAXAGE seconds] [IDLE \
             seconds] [SKIPME <YES | NO>]",
        )
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .tips(&["nondeterministic_output"])
        .docs("Describes all connections, or some of them.", "O(N) for N connections"),
    command("no-evict", 3, "7.0.0")
        .syntax("<ON | OFF>")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Sets whether the connection may be closed to save memory.", "O(1)"),
    command("no-touch", 3, "7.2.0")
        .syntax("<ON | OFF>")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Sets whether the connection's reads count as use of the keys.", "O(1)"),
    command("pause", -3, "3.0.0")
        .syntax("milliseconds [WRITE | ALL]")
        .spread(Spread::AllNodes(Merge::AllOk))
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Delays the commands of all clients for some time.", "O(1)"),
    command("reply", 3, "3.2.0")
        .syntax("<ON | OFF | SKIP>")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::NO_MULTI])
        .acl(&[C::CONNECTION])
        .connection(ConnectionEffect::Configures)
        .docs("Sets whether the connection gets replies.", "O(1)"),
    command("setinfo", 4, "7.2.0")
        .syntax("<LIB-NAME name | LIB-VER version>")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Sets the name or version of the client's library.", "O(1)"),
    command("setname", 3, "2.6.9")
        .syntax("name")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Sets the connection's name.", "O(1)"),
    command("tracking", -3, "6.0.0")
        .syntax("<ON | OFF> [REDIRECT client-id] [PREFIX prefix]… [BCAST] [OPTIN] [OPTOUT] [NOLOOP]")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .connection(ConnectionEffect::Configures)
        .docs(
            "Sets whether the connection gets a message when keys that it has read change.",
            "O(1), more with many prefixes",
        ),
    command("trackinginfo", 2, "6.2.0")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Describes what is tracked for the connection.", "O(1)"),
    command("unblock", -3, "5.0.0")
        .syntax("client-id [TIMEOUT | ERROR]")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Ends the wait of a blocked connection.", "O(1)"),
    command("unpause", 2, "6.2.0")
        .spread(Spread::AllNodes(Merge::AllOk))
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .acl(&[C::CONNECTION])
        .docs("Ends a pause.", "O(N) for N waiting clients"),
];
