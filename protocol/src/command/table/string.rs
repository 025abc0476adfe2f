//! Strings.

use crate::command::{
    AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeyFinder, KeySpec as K, Merge, Spread,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::String, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("append", 3, "2.0.0")
        .syntax("key value")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::INSERT])])
        .docs("Appends bytes to a string. Creates it if the key is missing.", "O(1) amortised"),
    command("decr", 2, "1.0.0")
        .syntax("key")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Subtracts one from the integer that a string holds; a missing key counts as 0.", "O(1)"),
    command("decrby", 3, "1.0.0")
        .syntax("key decrement")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Subtracts a number from the integer that a string holds; a missing key counts as 0.", "O(1)"),
    command("delex", -2, "9.2.0")
        .syntax("key [IFEQ value | IFNE value]")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RM, A::DELETE])])
        .docs("Removes a key if its string equals a value, or if it differs from it.", "O(N) for N bytes compared"),
    command("delifeq", 3, "9.0.0")
        .syntax("key value")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RM, A::DELETE])])
        .docs("Removes a key if its string equals a value.", "O(N) for N bytes compared"),
    command("get", 2, "1.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT, F::SHIELDED])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns the string at a key.", "O(1)"),
    command("getdel", 2, "6.2.0")
        .syntax("key")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::DELETE])])
        .docs("Returns the string at a key and removes the key.", "O(1)"),
    command("getex", -2, "6.2.0")
        .syntax("key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]")
        .flags(&[F::WRITE, F::FAST, F::SHIELDED])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Returns the string at a key and sets or removes its deadline.", "O(1)"),
    command("getrange", 4, "2.4.0")
        .syntax("key start end")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .docs("Returns the bytes of a string between two offsets.", "O(N) for a reply of N bytes"),
    command("getset", 3, "1.0.0")
        .syntax("key value")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .deprecated("6.2.0", "`SET` with `GET`")
        .docs("Stores a string and returns the one it replaced.", "O(1)"),
    command("incr", 2, "1.0.0")
        .syntax("key")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds one to the integer that a string holds; a missing key counts as 0.", "O(1)"),
    command("incrby", 3, "1.0.0")
        .syntax("key increment")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds a number to the integer that a string holds; a missing key counts as 0.", "O(1)"),
    command("incrbyfloat", 3, "2.6.0")
        .syntax("key float")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds a fraction to the number that a string holds; a missing key counts as 0.", "O(1)"),
    command("increx", -2, "9.2.0")
        .syntax(
            "key [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds] \
             [BYINT increment | BYFLOAT float]",
        )
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .docs("Adds to the number that a string holds, and sets its deadline.", "O(1)"),
    command("lcs", -3, "7.0.0")
        .syntax("key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::range(1, 1, 1, &[A::RO, A::ACCESS])])
        .docs("Finds the longest common subsequence of two strings.", "O(N*M) for strings of N and M bytes"),
    command("mget", -2, "1.0.0")
        .syntax("key…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT, F::SHIELDED])
        .acl(&[C::STRING])
        .keys(&[K::range(1, -1, 1, &[A::RO, A::ACCESS])])
        .tips(&["request_policy:multi_shard"])
        .spread(Spread::Split(Merge::Positions))
        .docs("Returns the strings at several keys, in their order.", "O(N) for N keys"),
    command("mset", -3, "1.0.1")
        .syntax("<key value>…")
        .flags(&[F::WRITE, F::DENYOOM, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::range(1, -1, 2, &[A::OW, A::UPDATE])])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .spread(Spread::Split(Merge::AllOk))
        .docs("Stores several strings at once.", "O(N) for N keys"),
    command("msetnx", -3, "1.0.1")
        .syntax("<key value>…")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::STRING])
        .keys(&[K::range(1, -1, 2, &[A::OW, A::INSERT])])
        .docs("Stores several strings at once, but only if none of the keys exists.", "O(N) for N keys"),
    command("msetex", -4, "9.1.0")
        .syntax(
            "numkeys <key value>… [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT \
             unix-time-milliseconds | KEEPTTL]",
        )
        .flags(&[F::WRITE, F::DENYOOM, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::counted_pairs(1, &[A::OW, A::UPDATE])])
        .spread(Spread::SplitCounted(Merge::Same))
        .docs("Stores several strings at once, with a TTL or a condition.", "O(N) for N keys"),
    command("psetex", 4, "2.6.0")
        .syntax("key milliseconds value")
        .flags(&[F::WRITE, F::DENYOOM, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::OW, A::UPDATE])])
        .deprecated("2.6.12", "`SET` with `PX`")
        .docs("Stores a string with a TTL in milliseconds.", "O(1)"),
    command("set", -3, "1.0.0")
        .syntax(
            "key value [NX | XX | IFEQ value | IFNE value] [GET] [EX seconds | PX milliseconds | EXAT \
             unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        )
        .flags(&[F::WRITE, F::DENYOOM, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE, A::VARIABLE_FLAGS])])
        .key_finder(KeyFinder::Set)
        .docs(
            "Stores a string, whatever the key held before. Options add conditions or a deadline, or return the old \
             value.",
            "O(1)",
        ),
    command("setex", 4, "2.0.0")
        .syntax("key seconds value")
        .flags(&[F::WRITE, F::DENYOOM, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::OW, A::UPDATE])])
        .deprecated("2.6.12", "`SET` with `EX`")
        .docs("Stores a string with a TTL in seconds.", "O(1)"),
    command("setnx", 3, "1.0.0")
        .syntax("key value")
        .flags(&[F::WRITE, F::DENYOOM, F::FAST])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::OW, A::INSERT])])
        .deprecated("2.6.12", "`SET` with `NX`")
        .docs("Stores a string unless the key exists.", "O(1)"),
    command("setrange", 4, "2.2.0")
        .syntax("key offset value")
        .flags(&[F::WRITE, F::DENYOOM, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RW, A::UPDATE])])
        .docs(
            "Overwrites part of a string from an offset on, padding it with zero bytes where it is too short.",
            "O(N) for N bytes written or padded",
        ),
    command("strlen", 2, "2.2.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Returns the length of a string in bytes.", "O(1)"),
    command("substr", 4, "1.0.0")
        .syntax("key start end")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::STRING])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .deprecated("2.0.0", "`GETRANGE`")
        .docs(
            "Returns the bytes of a string between two offsets: the old name of GETRANGE.",
            "O(N) for a reply of N bytes",
        ),
];
