//! The thresholds at which compact collections become indexed ones, and the formats that RESTORE reads.

use super::{Parameter, ValueFormat};

/// Defines a parameter for a numeric field of [`EncodingLimits`](rondache_common::limits::EncodingLimits).
macro_rules! limit {
    ($name:literal, $form:expr, $field:ident, $doc:literal) => {
        Parameter::number($name, $form, |s| s.encoding.$field as i64, |s, v| s.encoding.$field = v as _, $doc)
    };
}

pub(super) const PARAMETERS: &[Parameter] = &[
    limit!(
        "hash-max-listpack-entries",
        ValueFormat::integer_at_least(0),
        hash_max_listpack_entries,
        "The largest number of fields of a hash in the compact encoding."
    )
    .alias("hash-max-ziplist-entries"),
    limit!(
        "hash-max-listpack-value",
        ValueFormat::size(),
        hash_max_listpack_value,
        "The longest field or value of a hash in the compact encoding."
    )
    .alias("hash-max-ziplist-value"),
    limit!(
        "set-max-intset-entries",
        ValueFormat::integer_at_least(0),
        set_max_intset_entries,
        "The largest number of members of a set in the encoding for integers."
    ),
    limit!(
        "set-max-listpack-entries",
        ValueFormat::integer_at_least(0),
        set_max_listpack_entries,
        "The largest number of members of a set in the compact encoding."
    ),
    limit!(
        "set-max-listpack-value",
        ValueFormat::integer_at_least(0),
        set_max_listpack_value,
        "The longest member of a set in the compact encoding."
    ),
    limit!(
        "zset-max-listpack-entries",
        ValueFormat::integer_at_least(0),
        zset_max_listpack_entries,
        "The largest number of members of a sorted set in the compact encoding."
    )
    .alias("zset-max-ziplist-entries"),
    limit!(
        "zset-max-listpack-value",
        ValueFormat::size(),
        zset_max_listpack_value,
        "The longest member of a sorted set in the compact encoding."
    )
    .alias("zset-max-ziplist-value"),
    limit!(
        "list-max-listpack-size",
        ValueFormat::Integer { min: i32::MIN as i64, max: i32::MAX as i64 },
        list_max_listpack_size,
        "The size of a list's chunks. Positive: a number of elements. Negative: a number of bytes, from -1 (4 KiB) to \
         -5 (64 KiB)."
    )
    .alias("list-max-ziplist-size"),
    limit!(
        "stream-node-max-bytes",
        ValueFormat::size(),
        stream_node_max_bytes,
        "The size in bytes of a stream's nodes, up to 64 KiB. 0: as large as possible."
    ),
    limit!(
        "stream-node-max-entries",
        ValueFormat::integer_at_least(0),
        stream_node_max_entries,
        "The largest number of entries in one of a stream's nodes. Trimming with `~` removes whole nodes. 0: any number."
    ),
    Parameter::number(
        "hll-sparse-max-bytes",
        ValueFormat::size(),
        |s| s.hll_sparse_bytes_max as i64,
        |s, bytes| s.hll_sparse_bytes_max = bytes as usize,
        "The largest HyperLogLog in the sparse encoding.",
    ),
    Parameter::number(
        "rdb-version-check",
        ValueFormat::Choice(&["relaxed", "strict"]),
        |s| i64::from(s.payload_checks.version),
        |s, is_strict| s.payload_checks.version = is_strict != 0,
        "With `relaxed`, RESTORE also reads payloads of versions after Redis 8.8 and Valkey 9.1, if their type \
         exists in Redis 7.2.",
    )
    .cluster_wide(),
];
