//! Hashes.

use crate::command::{AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Hash, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("hdel", -3, "2.0.0")
        .syntax("key field…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::DELETE])])
        .docs("Removes fields from a hash, and the hash with its last field.", "O(N) for N fields"),
    command("hexists", 3, "2.0.0")
        .syntax("key field")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Returns whether a hash has a field.", "O(1)"),
    command("hexpireat", -6, "7.4.0")
        .syntax("key unix-time-seconds [NX | XX | GT | LT] FIELDS numfields field…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets when fields of a hash expire, in seconds since 1970.", "O(N) for N fields"),
    command("hexpire", -6, "7.4.0")
        .syntax("key seconds [NX | XX | GT | LT] FIELDS numfields field…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets the TTL of hash fields in seconds.", "O(N) for N fields"),
    command("hexpiretime", -5, "7.4.0")
        .syntax("key FIELDS numfields field…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns when fields of a hash expire, in seconds since 1970.", "O(N) for N fields"),
    command("hget", 3, "2.0.0")
        .syntax("key field")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns one field of a hash.", "O(1)"),
    command("hgetall", 2, "2.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output_order"])
        .docs("Returns all fields of a hash with their values.", "O(N) for N fields"),
    command("hgetdel", -5, "8.0.0")
        .syntax("key FIELDS numfields field…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::DELETE])])
        .docs("Returns fields of a hash and removes them.", "O(N) for N fields"),
    command("hgetex", -5, "8.0.0")
        .syntax(
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] \
             FIELDS numfields field…",
        )
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Returns fields of a hash and sets or removes their deadlines.", "O(N) for N fields"),
    command("hincrby", 4, "2.0.0")
        .syntax("key field increment")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds a number to the integer in a field of a hash; a missing field counts as 0.", "O(1)"),
    command("hincrbyfloat", 4, "2.6.0")
        .syntax("key field float")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds a fraction to the number in a field of a hash; a missing field counts as 0.", "O(1)"),
    command("hkeys", 2, "2.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output_order"])
        .docs("Lists the fields of a hash.", "O(N) for N fields"),
    command("hlen", 2, "2.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Counts the fields of a hash.", "O(1)"),
    command("hmget", -3, "2.0.0")
        .syntax("key field…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns several fields of a hash, in their order.", "O(N) for N fields"),
    command("hmset", -4, "2.0.0")
        .syntax("key <field value>…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .deprecated("4.0.0", "`HSET`")
        .docs("Stores several fields of a hash: the old form of HSET.", "O(N) for N fields"),
    command("hpersist", -5, "7.4.0")
        .syntax("key FIELDS numfields field…")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Removes the deadlines of hash fields.", "O(N) for N fields"),
    command("hpexpire", -6, "7.4.0")
        .syntax("key milliseconds [NX | XX | GT | LT] FIELDS numfields field…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets the TTL of hash fields in milliseconds.", "O(N) for N fields"),
    command("hpexpireat", -6, "7.4.0")
        .syntax("key unix-time-milliseconds [NX | XX | GT | LT] FIELDS numfields field…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Sets when fields of a hash expire, in milliseconds since 1970.", "O(N) for N fields"),
    command("hpexpiretime", -5, "7.4.0")
        .syntax("key FIELDS numfields field…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns when fields of a hash expire, in milliseconds since 1970.", "O(N) for N fields"),
    command("hpttl", -5, "7.4.0")
        .syntax("key FIELDS numfields field…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the remaining TTL of hash fields in milliseconds.", "O(N) for N fields"),
    command("hrandfield", -2, "6.2.0")
        .syntax("key [count [WITHVALUES]]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns random fields of a hash.", "O(N) for N fields returned"),
    command("hscan", -3, "2.8.0")
        .syntax("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs(
            "Iterates over the fields of a hash in small steps, with a cursor.",
            "O(1) per call, O(N) for all of N fields",
        ),
    command("hset", -4, "2.0.0")
        .syntax("key <field value>…")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Stores fields of a hash, and the hash if it is missing.", "O(N) for N fields"),
    command("hsetex", -6, "8.0.0")
        .syntax(
            "key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT \
             unix-time-milliseconds | KEEPTTL] FIELDS numfields <field value>…",
        )
        .flags(&[F::WRITE, F::DENYOOM, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs("Stores fields of a hash and sets their deadline. Options add conditions.", "O(N) for N fields"),
    command("hsetnx", 4, "2.0.0")
        .syntax("key field value")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RW, A::INSERT])])
        .docs("Stores a field of a hash unless it exists.", "O(1)"),
    command("hstrlen", 3, "3.2.0")
        .syntax("key field")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Returns the length of a field's value in bytes.", "O(1)"),
    command("httl", -5, "7.4.0")
        .syntax("key FIELDS numfields field…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the remaining TTL of hash fields in seconds.", "O(N) for N fields"),
    command("hvals", 2, "2.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::HASH])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output_order"])
        .docs("Lists the values of a hash.", "O(N) for N fields"),
];
