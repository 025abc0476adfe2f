//! Parameters of memory, eviction, and expiry.

use rondache_common::options::EvictionExemptions;
use rondache_protocol::slot::WholeDatabases;

use super::{
    Parameter, ValueFormat,
    cluster_texts::{read_databases, show_databases},
};
use crate::{
    settings::{EvictionPolicy, Settings},
    shield,
};

const EVICTION_POLICY_NAMES: [&str; EvictionPolicy::ALL_WITH_NAMES.len()] = {
    let mut names = [""; EvictionPolicy::ALL_WITH_NAMES.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = EvictionPolicy::ALL_WITH_NAMES[index].1;
        index += 1;
    }
    names
};

fn read_keep_setting(text: &str) -> Result<EvictionExemptions, String> {
    // The setting must fit into the catalog, together with the users and rules.
    if text.len() > 64 * 1024 {
        return Err("it is longer than 64kb".to_owned());
    }

    let mut keep = EvictionExemptions::default();
    for word in text.split_ascii_whitespace() {
        if word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b',')) {
            keep.databases |= read_databases(word)?.bits();
        } else if word.contains(['*', ',']) {
            return Err(format!("'{word}' looks like a pattern or a list: write plain prefixes, separated by blanks"));
        } else {
            keep.prefixes.push(word.to_owned());
        }
    }
    Ok(keep)
}

impl Settings {
    /// The setting `keep`, as `CONFIG GET` shows it.
    pub fn keep_text(&self) -> String {
        let EvictionExemptions { databases, prefixes } = &self.keep;
        let databases = (*databases != 0).then(|| show_databases(WholeDatabases::from_bits(*databases)));
        Vec::from_iter(databases.into_iter().chain(prefixes.iter().cloned())).join(" ")
    }
}

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::number(
        "maxmemory",
        ValueFormat::size(),
        |s| s.maxmemory_bytes as i64,
        |s, bytes| s.maxmemory_bytes = bytes as u64,
        "The memory for keys, with their values and tables. 0: no limit. In a container with a memory limit the \
         default is three quarters of that, after 48 MB. The process needs 5 % and 20 to 30 MB more, and memory for the buffers of \
         clients and for data that waits for other nodes.",
    ),
    Parameter::number(
        "maxmemory-policy",
        ValueFormat::Choice(&EVICTION_POLICY_NAMES),
        |s| EvictionPolicy::ALL_WITH_NAMES.iter().position(|(policy, _)| *policy == s.maxmemory_policy).unwrap_or(0) as i64,
        |s, index| {
            if let Some((policy, _)) = EvictionPolicy::ALL_WITH_NAMES.get(index as usize) {
                s.maxmemory_policy = *policy;
            }
        },
        "Which keys are evicted when memory is short. The default is resistant to scans. `noeviction` rejects writes \
         instead.",
    )
    .cluster_wide(),
    Parameter::text(
        "keep",
        ValueFormat::Text("databases and prefixes, separated by blanks"),
        Settings::keep_text,
        |s, text| read_keep_setting(text).map(|keep| {
            s.shield.keep = keep.clone();
            s.keep = keep;
        }),
        "The keys that are [never evicted](memory.md#kept-keys): `8-9 session:`. Numbers and ranges are databases. Any \
         other word is a prefix of keys, in every database. Kept keys still expire, without jitter, and may fill half \
         of `maxmemory`.",
    )
    .cluster_wide(),
    Parameter::number(
        "maxmemory-clients",
        ValueFormat::SizeOrPercent,
        |s| s.maxmemory_clients,
        |s, amount| s.maxmemory_clients = amount,
        "The memory for the buffers of all clients, which `maxmemory` does not include. A percentage refers to \
         `maxmemory`. Beyond it the connections with the largest buffers are closed, except those with CLIENT \
         NO-EVICT. Slow readers go first while unread output fills more than half of it. 0: no limit. In a container \
         with a memory limit the default is a tenth of that.",
    ),
    Parameter::number(
        "compression",
        ValueFormat::Switch,
        |s| i64::from(s.compresses),
        |s, is_on| s.compresses = is_on != 0,
        "Whether a node that nears `maxmemory` compresses values, so that it evicts fewer keys. After a change to \
         `no`, values that are compressed stay so until they are changed or read often.",
    )
    .cluster_wide(),
    Parameter::number(
        "lazyfree-lazy-expire",
        ValueFormat::Switch,
        |s| i64::from(s.frees_expired_lazily),
        |s, is_on| s.frees_expired_lazily = is_on != 0,
        "Whether a separate thread frees the large collections that the sweep finds expired. It always frees those \
         that commands remove.",
    ),
    Parameter::number(
        "ttl-jitter",
        ValueFormat::Integer { min: 0, max: 100 },
        |s| i64::from(s.ttl_jitter_percent),
        |s, percent| s.ttl_jitter_percent = percent as u8,
        "The largest share, in percent, by which the TTL of a cached value is shortened, so that keys which were \
         written together do not expire together. `ttl-jitter-keys` says which keys are cached values. 0: off.",
    )
    .cluster_wide(),
    Parameter::number(
        "ttl-jitter-min",
        ValueFormat::duration(),
        |s| s.ttl_jitter_min_ms as i64,
        |s, ms| s.ttl_jitter_min_ms = ms as u64,
        "Shorter TTLs get no jitter.",
    )
    .cluster_wide(),
    Parameter::text(
        "ttl-jitter-keys",
        ValueFormat::Text("'all' or prefixes, then optionally 'except' and prefixes"),
        |s| shield::show_jitter_keys(&s.ttl_jitter_keys),
        |s, text| shield::read_jitter_keys(text).map(|keys| s.ttl_jitter_keys = keys),
        "The keys that are cached values: `all`, `price: page:`, or `all except session:`. They get \
         [jitter](avalanches.md) at any size, also from a first EXPIRE. Keys after `except` get none. Other keys get it \
         only for values of 512 bytes or more, because shorter ones may be markers of revoked tokens.",
    )
    .cluster_wide(),
    Parameter::text(
        "shield-rules",
        ValueFormat::Text("prefixes, each followed by its options"),
        |s| shield::show_rules(&s.shield),
        |s, text| shield::read_rules(text, &s.shield).map(|rules| s.shield = rules),
        "Which keys the [shield](shield.md) protects, in the words of `SHIELD SET`: `page: user: LOADS 20`. The \
         longest prefix applies. A rule's `JITTER` takes the place of `ttl-jitter`.",
    )
    .cluster_wide(),
    Parameter::number(
        "lfu-log-factor",
        ValueFormat::i32_at_least(0),
        |s| i64::from(s.lfu_log_factor),
        |s, factor| s.lfu_log_factor = factor as u32,
        "With a larger factor, more accesses are needed to saturate a key's frequency counter.",
    )
    .cluster_wide(),
    Parameter::number(
        "lfu-decay-time",
        ValueFormat::i32_at_least(0),
        |s| i64::from(s.lfu_decay_minutes),
        |s, minutes| s.lfu_decay_minutes = minutes as u32,
        "A key's frequency counter is lowered by one after this many minutes. 0: never.",
    )
    .cluster_wide(),
];
