//! The cluster: what cluster clients and operators ask for. Also the commands by which Redis builds a cluster by hand:
//! they are in the table so that their error can say what to do instead.

use crate::command::{AclCategories as C, CommandSpec, Flags as F, Group, KeyAccess as A, KeySpec as K};

const fn command(name: &'static str, arity: i16, since: &'static str) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Cluster, since)
}

const fn own_command(name: &'static str, arity: i16, counterparts: &'static [&'static str]) -> CommandSpec {
    command(name, arity, "7.4.0").counterparts(counterparts)
}

/// The family's commands.
pub(super) const COMMANDS: &[CommandSpec] = &[
    command("asking", 1, "3.0.0")
        .flags(&[F::FAST, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .docs("Accepted without effect, because no slot is ever half moved.", "O(1)"),
    command("cluster", -2, "3.0.0")
        .flags(&[F::WHOLE_KEYSPACE])
        .docs("Container for the commands about the cluster.", "By subcommand")
        .subcommands(CLUSTER_SUBCOMMANDS),
    command("clusterscan", -2, "9.1.0")
        .syntax("tagged-cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]")
        .flags(&[F::READONLY, F::NOSCRIPT, F::NO_MULTI, F::IDEMPOTENT, F::WHOLE_KEYSPACE])
        .acl(&[C::KEYSPACE])
        .keys(&[K::one(1, &[A::NOT_KEY])])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .docs("Returns some keys of the cluster, and a cursor that clients route like a key.", "O(1) a call"),
    command("readonly", 1, "3.0.0")
        .flags(&[F::FAST, F::LOADING, F::STALE, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .docs("Allows replicas to serve the connection's reads on the redirect port.", "O(1)"),
    command("readwrite", 1, "3.0.0")
        .flags(&[F::FAST, F::LOADING, F::STALE, F::IDEMPOTENT])
        .acl(&[C::CONNECTION])
        .docs("Ends the effect of READONLY.", "O(1)"),
    command("role", 1, "2.8.12")
        .flags(&[F::NOSCRIPT, F::LOADING, F::STALE, F::FAST, F::IDEMPOTENT])
        .acl(&[C::ADMIN, C::DANGEROUS])
        .docs("Returns that the node is a master, and which nodes replicate its slots.", "O(N) for N nodes"),
    own_command("rondache", -2, &[])
        .docs("Container for Rondache's own commands about the cluster, which work at every port.", "By subcommand")
        .subcommands(RONDACHE_SUBCOMMANDS),
];

/// The flags of the subcommands with which Redis manages a cluster by hand.
const MANUAL_MANAGEMENT_FLAGS: &[F] = &[F::NO_ASYNC_LOADING, F::ADMIN, F::STALE];

const UNSUPPORTED_SUMMARY: &str = "Refused, with what to do instead.";

const CLUSTER_SUBCOMMANDS: &[CommandSpec] = &[
    command("addslots", -3, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("addslotsrange", -4, "7.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("bumpepoch", 2, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("count-failure-reports", 3, "3.0.0")
        .syntax("node-id")
        .flags(&[F::ADMIN, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Returns 1 for a member that is suspected or dead, otherwise 0.", "O(N) for N nodes"),
    command("countkeysinslot", 3, "3.0.0").syntax("slot").flags(&[F::STALE]).docs("Counts the keys in a slot.", "O(1)"),
    command("delslots", -3, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("delslotsrange", -4, "7.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("failover", -2, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("flushslots", 2, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("forget", -3, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("getkeysinslot", 4, "3.0.0")
        .syntax("slot count")
        .flags(&[F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists keys in a slot.", "O(N) for N keys in a shard"),
    command("help", 2, "5.0.0").flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    command("info", 2, "3.0.0")
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Reports on the cluster's state.", "O(1)"),
    command("keyslot", 3, "3.0.0")
        .syntax("key")
        .flags(&[F::STALE])
        .docs("Returns the slot of a key.", "O(N) for N bytes of the key"),
    command("links", 2, "7.0.0")
        .flags(&[F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists the connections between this node and others.", "O(N) for N nodes"),
    command("meet", -4, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("myid", 2, "3.0.0").flags(&[F::LOADING, F::STALE]).docs("Returns the node's id.", "O(1)"),
    command("myshardid", 2, "7.2.0")
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Returns the id of the node's shard, of which it is the only master.", "O(1)"),
    command("nodes", 2, "3.0.0")
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists the nodes with their slots, as text.", "O(N) for N nodes"),
    command("replicas", 3, "5.0.0")
        .syntax("node-id")
        .flags(&[F::ADMIN, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists the nodes that replicate all slots of an owner.", "O(N) for N nodes"),
    command("replicate", -3, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("reset", -2, "3.0.0").flags(&[F::ADMIN, F::STALE, F::NOSCRIPT]).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("saveconfig", 2, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("set-config-epoch", 3, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("setslot", -4, "3.0.0").flags(MANUAL_MANAGEMENT_FLAGS).docs(UNSUPPORTED_SUMMARY, "O(1)"),
    command("shards", 2, "7.0.0")
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists the owners with their slots and their state.", "O(N) for N nodes"),
    command("slaves", 3, "3.0.0")
        .syntax("node-id")
        .flags(&[F::ADMIN, F::STALE])
        .tips(&["nondeterministic_output"])
        .deprecated("5.0.0", "`CLUSTER REPLICAS`")
        .docs("An older name of CLUSTER REPLICAS.", "O(N) for N nodes"),
    command("slot-stats", -4, "8.0.0")
        .syntax("<SLOTSRANGE start end | ORDERBY metric [LIMIT count] [ASC | DESC]>")
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .docs("Counts the keys of slots that the node owns.", "O(N) for N slots"),
    command("slots", 2, "3.0.0")
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists the owner and the replicas of each range of slots.", "O(N) for N ranges of slots"),
];

const RONDACHE_SUBCOMMANDS: &[CommandSpec] = &[
    own_command("admit", 2, &["cluster|meet", "config|set"]).flags(&[F::ADMIN, F::STALE, F::NOSCRIPT]).docs(
        "For five minutes, lets a second node join although clients use commands that a cluster refuses.",
        "O(1)",
    ),
    own_command("advise", 2, &["info"])
        .flags(&[F::ADMIN, F::STALE, F::NOSCRIPT])
        .tips(&["nondeterministic_output"])
        .docs("Returns the hit ratio at other sizes, the families of keys and advice, as JSON.", "O(N) for N members"),
    own_command("forget", -3, &["cluster|forget", "config|set"])
        .syntax("[FORCE] member [member ...]")
        .flags(&[F::ADMIN, F::STALE, F::NOSCRIPT])
        .docs(
            "Removes dead members, by name, address or id, so that no slot and no quorum waits for them.",
            "O(N) for N members",
        ),
    own_command("help", 2, &[]).flags(&[F::LOADING, F::STALE]).docs("Explains the subcommands.", "O(1)"),
    own_command("leave", 2, &["shutdown"])
        .flags(&[F::ADMIN, F::STALE, F::NOSCRIPT])
        .docs("Hands the node's slots over to other nodes, and ends it.", "O(1)"),
    own_command("slots", 2, &["cluster|slots"])
        .flags(&[F::LOADING, F::STALE])
        .tips(&["nondeterministic_output"])
        .docs("Lists the slots as CLUSTER SLOTS does, or returns null if database 0 is whole.", "O(N) for N ranges"),
    own_command("status", 2, &["cluster|nodes"])
        .flags(&[F::LOADING, F::STALE, F::WHOLE_KEYSPACE])
        .tips(&["nondeterministic_output"])
        .docs("Returns the state of the cluster as JSON.", "O(N) for N ranges of slots"),
    own_command("stop", 2, &["shutdown"])
        .flags(&[F::ADMIN, F::LOADING, F::STALE, F::NOSCRIPT])
        .docs("Stops all nodes of the cluster, which save their keys.", "O(1)"),
    own_command("weight", -2, &["cluster|setslot", "config|set"])
        .syntax("[weight]")
        .flags(&[F::ADMIN, F::STALE, F::NOSCRIPT])
        .docs("Returns or changes the node's weight.", "O(1)"),
];
