//! Commands that set and read the expiry times of keys.

use crate::command::{AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("expire", -3, "1.0.0")
        .syntax("key seconds [NX | XX | GT | LT]")
        .flags(&[F::WRITE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets a key's TTL in seconds.", "O(1)"),
    command("expireat", -3, "1.2.0")
        .syntax("key unix-time-seconds [NX | XX | GT | LT]")
        .flags(&[F::WRITE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets when a key expires, in seconds since 1970.", "O(1)"),
    command("expiretime", 2, "7.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns when a key expires, in seconds since 1970.", "O(1)"),
    command("persist", 2, "2.2.0")
        .syntax("key")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Removes a key's deadline.", "O(1)"),
    command("pexpire", -3, "2.6.0")
        .syntax("key milliseconds [NX | XX | GT | LT]")
        .flags(&[F::WRITE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets a key's TTL in milliseconds.", "O(1)"),
    command("pexpireat", -3, "2.6.0")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT]")
        .flags(&[F::WRITE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets when a key expires, in milliseconds since 1970.", "O(1)"),
    command("pexpiretime", 2, "7.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns when a key expires, in milliseconds since 1970.", "O(1)"),
    command("pttl", 2, "2.6.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the remaining TTL of a key in milliseconds.", "O(1)"),
    command("ttl", 2, "1.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the remaining TTL of a key in seconds.", "O(1)"),
];
