//! Commands on keys of any type.

use crate::command::{
    AclCategories as C, CommandSpec, DatabaseArgs, Flags as F, Group, KeyAccess as A, KeyFinder, KeySpec as K, Merge,
    Spread, TimeoutArg,
};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Generic, since)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("copy", -3, "6.2.0")
        .syntax("source destination [DB destination-db] [REPLACE]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO, A::ACCESS]), K::one(2, &[A::OW, A::UPDATE])])
        .databases(DatabaseArgs::Option)
        .docs("Stores a copy of a key's value under another key.", "O(N) for a value of N elements, O(1) for a string"),
    command("del", -2, "1.0.0")
        .syntax("key…")
        .flags(&[F::WRITE, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::range(1, -1, 1, &[A::RM, A::DELETE])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .spread(Spread::Split(Merge::Sum))
        .docs("Removes keys and returns how many existed.", "O(N) for N keys, plus their elements"),
    command("dump", 2, "2.6.0")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO, A::ACCESS])])
        .tips(&["nondeterministic_output"])
        .docs("Returns a key's value in a serialized form that RESTORE reads.", "O(N) for a value of N bytes"),
    command("exists", -2, "1.0.0")
        .syntax("key…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::range(1, -1, 1, &[A::RO])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .spread(Spread::Split(Merge::Sum))
        .docs("Counts how many of the given keys exist; a key that is given twice counts twice.", "O(N) for N keys"),
    command("keys", 2, "1.0.0")
        .syntax("pattern")
        .flags(&[F::READONLY, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::KEYSPACE, C::DANGEROUS])
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .spread(Spread::AllSlots(Merge::Concat))
        .docs("Lists the keys whose names match a pattern.", "O(N) for a keyspace of N keys"),
    command("move", 3, "1.0.0")
        .syntax("key db")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::UPDATE])])
        .databases(DatabaseArgs::At(&[2]))
        .docs("Moves a key to another database.", "O(1)"),
    command("object", -2, "2.2.3")
        .docs("Container for the commands that show how a value is stored.", "By subcommand")
        .subcommands(OBJECT_SUBCOMMANDS),
    command("randomkey", 1, "1.0.0")
        .flags(&[F::READONLY, F::TOUCHES_ARBITRARY_KEYS, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::KEYSPACE])
        .tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"])
        .spread(Spread::AllSlots(Merge::First))
        .docs("Returns a random key.", "O(1)"),
    command("rename", 3, "1.0.0")
        .syntax("key newkey")
        .flags(&[F::WRITE])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::DELETE]), K::one(2, &[A::OW, A::UPDATE])])
        .docs(
            "Renames a key. Replaces the key that has the new name, if any.",
            "O(1), plus removing the replaced value",
        ),
    command("renamenx", 3, "1.0.0")
        .syntax("key newkey")
        .flags(&[F::WRITE, F::FAST])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RW, A::ACCESS, A::DELETE]), K::one(2, &[A::OW, A::INSERT])])
        .docs("Renames a key unless the new name exists.", "O(1)"),
    command("restore", -4, "2.6.0")
        .syntax("key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]")
        .flags(&[F::WRITE, F::DENYOOM])
        .acl(&[C::KEYSPACE, C::DANGEROUS])
        .keys(&[K::one(1, &[A::OW, A::UPDATE])])
        .docs("Creates a key from a value that DUMP serialized.", "O(N*log(N)) at worst for a value of N elements"),
    command("scan", -2, "2.8.0")
        .syntax("cursor [MATCH pattern] [COUNT count] [TYPE type]")
        .flags(&[F::READONLY, F::TOUCHES_ARBITRARY_KEYS, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::KEYSPACE])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .spread(Spread::Cursor)
        .docs("Iterates over the keys in small steps, with a cursor.", "O(1) per call, O(N) for all of N keys"),
    command("sort", -2, "1.0.0")
        .syntax("key [BY pattern] [LIMIT offset count] [GET pattern]… [ASC | DESC] [ALPHA] [STORE destination]")
        .flags(&[F::WRITE, F::DENYOOM, F::WHOLE_KEYSPACE])
        .acl(&[C::SET, C::SORTEDSET, C::LIST, C::DANGEROUS])
        .keys(&[K::one(1, &[A::RO, A::ACCESS]), K::unknown(&[A::RO, A::ACCESS]), K::unknown(&[A::OW, A::UPDATE])])
        .key_finder(KeyFinder::Sort)
        .docs(
            "Sorts the elements of a list, a set or a sorted set, and returns or stores them.",
            "O(N+M*log(M)) for N elements of which M are returned",
        ),
    command("sort_ro", -2, "7.0.0")
        .syntax("key [BY pattern] [LIMIT offset count] [GET pattern]… [ASC | DESC] [ALPHA]")
        .flags(&[F::READONLY, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::SET, C::SORTEDSET, C::LIST, C::DANGEROUS])
        .keys(&[K::one(1, &[A::RO, A::ACCESS]), K::unknown(&[A::RO, A::ACCESS])])
        .docs(
            "Sorts the elements of a list, a set or a sorted set and returns them.",
            "O(N+M*log(M)) for N elements of which M are returned",
        ),
    command("touch", -2, "3.2.1")
        .syntax("key…")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::range(1, -1, 1, &[A::RO])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .spread(Spread::Split(Merge::Sum))
        .docs("Marks keys as used now and returns how many exist.", "O(N) for N keys"),
    command("type", 2, "1.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::RO])])
        .docs("Returns the type of a key's value.", "O(1)"),
    command("unlink", -2, "4.0.0")
        .syntax("key…")
        .flags(&[F::WRITE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::range(1, -1, 1, &[A::RM, A::DELETE])])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .spread(Spread::Split(Merge::Sum))
        .docs(
            "Removes keys, freeing large values in the background.",
            "O(1) a key, then O(N) in the background for N elements",
        ),
    command("wait", 3, "3.0.0")
        .syntax("numreplicas milliseconds")
        .flags(&[F::BLOCKING])
        .acl(&[C::CONNECTION])
        .timeout(TimeoutArg::Millis(2))
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .spread(Spread::AllNodes(Merge::Replicas))
        .docs("Waits until a number of replicas have the connection's writes.", "O(1)"),
];

/// The subcommands of OBJECT.
const OBJECT_SUBCOMMANDS: &[CommandSpec] = &[
    command("encoding", 3, "2.2.3")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(2, &[A::RO])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the internal encoding of a value.", "O(1)"),
    command("freq", 3, "4.0.0")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(2, &[A::RO])])
        .tips(&["nondeterministic_output"])
        .docs("Returns how often a key was used recently, on a logarithmic scale.", "O(1)"),
    command("help", 2, "6.2.0")
        .flags(&[F::LOADING, F::STALE])
        .acl(&[C::KEYSPACE])
        .docs("Explains the subcommands.", "O(1)"),
    command("idletime", 3, "2.2.3")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(2, &[A::RO])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the number of seconds since a key was last used.", "O(1)"),
    command("refcount", 3, "2.2.3")
        .syntax("key")
        .flags(&[F::READONLY, F::IDEMPOTENT])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(2, &[A::RO])])
        .tips(&["nondeterministic_output"])
        .docs("Returns the reference count of a value.", "O(1)"),
];
