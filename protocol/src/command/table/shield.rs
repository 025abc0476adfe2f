//! The commands of the shield, which protects against cache stampedes. Redis does not have them.

use crate::command::{AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K, Merge, Spread};

const fn command(name: &'static str, arity: i16, group: Group, counterparts: &'static [&'static str]) -> CommandSpec {
    CommandSpec::new(name, arity, group, "8.0.0").counterparts(counterparts)
}

const fn subcommand(name: &'static str, arity: i16, counterparts: &'static [&'static str]) -> CommandSpec {
    command(name, arity, Group::Server, counterparts).flags(&[F::LOADING, F::STALE])
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("fetch", -2, Group::String, &["get"])
        .syntax("key [WAIT milliseconds] [RENEW] [LEASE milliseconds]")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT, F::SHIELDED])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns a string. If a new value is needed, one client gets a token to load it with.", "O(1)"),
    command("fill", -4, Group::String, &["set"])
        .syntax("key token value [EX seconds | PX milliseconds]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::OW, A::UPDATE])])
        .docs("Stores a string that was loaded with a token, unless the key has changed since.", "O(1)"),
    command("invalidate", 2, Group::Generic, &["flushdb"])
        .syntax("prefix")
        .flags(&[F::WRITE, F::NOSCRIPT, F::NO_MULTI, F::IDEMPOTENT, F::WHOLE_KEYSPACE, F::AUDITED])
        .acl(&[C::KEYSPACE, C::DANGEROUS])
        .spread(Spread::AllSlots(Merge::Flushed))
        .docs("Deletes all keys that begin with a prefix, in small steps.", "O(N) for all N keys of the database"),
    command("release", -3, Group::String, &["set"])
        .syntax("key token [ABSENT seconds | FAILED]")
        .flags(&[F::WRITE, F::FAST, F::INVALIDATES])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs(
            "Ends a load that brings no value, so that another client can load the key. The token ALL deletes the key.",
            "O(1)",
        ),
    command("shield", -2, Group::Server, &[])
        .docs("Container for the commands about the rules that protect keys.", "By subcommand")
        .subcommands(SHIELD_SUBCOMMANDS),
];

/// SHIELD's subcommands.
const SHIELD_SUBCOMMANDS: &[CommandSpec] = &[
    command("del", 3, Group::Server, &["config|set"])
        .syntax("prefix")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE])
        .docs("Removes the rule of a prefix.", "O(N) for N rules"),
    subcommand("get", 3, &["config|get"])
        .syntax("key")
        .docs("Returns the rule that applies to a key.", "O(log N) for N rules"),
    subcommand("help", 2, &[]).docs("Explains the subcommands.", "O(1)"),
    subcommand("list", 2, &["config|get"]).docs("Returns all rules.", "O(N) for N rules"),
    command("set", -3, Group::Server, &["config|set"])
        .syntax("prefix [option value ...]")
        .flags(&[F::ADMIN, F::NOSCRIPT, F::LOADING, F::STALE, F::IDEMPOTENT])
        .docs("Protects the keys that begin with a prefix.", "O(N) for N rules"),
    subcommand("stats", -2, &["info"])
        .syntax("[prefix]")
        .spread(Spread::AllNodes(Merge::Report))
        .docs("Returns what the rules have done in the cluster.", "O(N) for N rules"),
];
