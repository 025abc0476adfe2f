//! Parameters of memory, eviction, and expiry.

use rondache_protocol::slot::WholeDatabases;
use rondache_store::evict::kept::Keep;

use super::{
    Form, Parameter,
    cluster_texts::{read_databases, show_databases},
};
use crate::{settings::EvictionPolicy, shield};

const POLICIES: [&str; EvictionPolicy::NAMED.len()] = {
    let mut names = [""; EvictionPolicy::NAMED.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = EvictionPolicy::NAMED[index].1;
        index += 1;
    }
    names
};

fn read_keep(text: &str) -> Result<Keep, String> {
    let mut keep = Keep::default();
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

fn show_keep(keep: &Keep) -> String {
    let databases = (keep.databases != 0).then(|| show_databases(WholeDatabases::from_bits(keep.databases)));
    Vec::from_iter(databases.into_iter().chain(keep.prefixes.iter().cloned())).join(" ")
}

pub(super) const PARAMETERS: &[Parameter] = &[
    Parameter::number(
        "maxmemory",
        Form::size(),
        |s| s.maxmemory_bytes as i64,
        |s, bytes| s.maxmemory_bytes = bytes as u64,
        "The memory for keys, with their values and tables. 0: no limit. In a container with a memory limit the \
         default is three quarters of that, after 48 MB. The process needs 5 % and 20 to 30 MB more, and memory for the buffers of \
         clients and for data that waits for other nodes.",
    ),
    Parameter::number(
        "maxmemory-policy",
        Form::Choice(&POLICIES),
        |s| EvictionPolicy::NAMED.iter().position(|(policy, _)| *policy == s.maxmemory_policy).unwrap_or(0) as i64,
        |s, index| {
            if let Some((policy, _)) = EvictionPolicy::NAMED.get(index as usize) {
                s.maxmemory_policy = *policy;
            }
        },
        "Which keys are evicted when memory is short. The default is resistant to scans. `noeviction` rejects writes \
         instead.",
    )
    .of_cluster(),
    Parameter::text(
        "keep",
        Form::Text("databases and prefixes, separated by blanks"),
        |s| show_keep(&s.keep),
        |s, text| read_keep(text).map(|keep| s.keep = keep),
        "The keys that are [never evicted](memory.md#kept-keys): `8-9 session:`. Numbers and ranges are databases. Any \
         other word is a prefix of keys, in every database. Kept keys still expire, and may fill half of `maxmemory`.",
    )
    .of_cluster().since(2),
    Parameter::number(
        "maxmemory-clients",
        Form::SizeOrPercent,
        |s| s.maxmemory_clients,
        |s, amount| s.maxmemory_clients = amount,
        "The memory for the buffers of all clients, which `maxmemory` does not include. A percentage refers to \
         `maxmemory`. Beyond it the connections with the largest buffers are closed, except those with CLIENT \
         NO-EVICT. 0: no limit. In a container with a memory limit the default is a tenth of that.",
    ),
    Parameter::number(
        "compression",
        Form::Switch,
        |s| i64::from(s.compresses),
        |s, is_on| s.compresses = is_on != 0,
        "Whether a node that nears `maxmemory` compresses values, so that it evicts fewer keys. After a change to \
         `no`, values that are compressed stay so until they are changed or read often.",
    )
    .of_cluster(),
    Parameter::number(
        "lazyfree-lazy-expire",
        Form::Switch,
        |s| i64::from(s.frees_expired_lazily),
        |s, is_on| s.frees_expired_lazily = is_on != 0,
        "Whether a separate thread frees the large collections that the sweep finds expired. It always frees those \
         that commands remove.",
    ),
    Parameter::number(
        "ttl-jitter",
        Form::Integer { min: 0, max: 100 },
        |s| i64::from(s.ttl_jitter_percent),
        |s, percent| s.ttl_jitter_percent = percent as u8,
        "The largest share, in percent, by which the TTL of a cached value is shortened, so that keys which were \
         written together do not expire together. That is a relative TTL of FILL, or of SET, SETEX, PSETEX and MSETEX \
         without a condition and outside of scripts. 0: off.",
    )
    .of_cluster(),
    Parameter::number(
        "ttl-jitter-min",
        Form::duration(),
        |s| s.ttl_jitter_min_ms as i64,
        |s, ms| s.ttl_jitter_min_ms = ms as u64,
        "Shorter TTLs get no jitter.",
    )
    .of_cluster(),
    Parameter::number(
        "ttl-jitter-min-size",
        Form::size(),
        |s| s.ttl_jitter_min_bytes as i64,
        |s, bytes| s.ttl_jitter_min_bytes = bytes as usize,
        "Shorter values get no jitter, because they may be locks, counters or markers of revoked tokens. FILL, and keys \
         under a rule of the shield, get it at any size.",
    )
    .of_cluster(),
    Parameter::text(
        "shield-rules",
        Form::Text("prefixes, each followed by its options"),
        |s| shield::show_rules(&s.shield),
        |s, text| shield::read_rules(text, &s.shield).map(|rules| s.shield = rules),
        "Which keys the [shield](shield.md) protects, in the words of `SHIELD SET`: `page: user: LOADS 20`. The \
         longest prefix applies. With `LEASE 0` a rule only sets the jitter, instead of `ttl-jitter`: \
         `session: LEASE 0 JITTER 0`.",
    )
    .of_cluster(),
    Parameter::number(
        "lfu-log-factor",
        Form::from_i32(0),
        |s| i64::from(s.lfu_log_factor),
        |s, factor| s.lfu_log_factor = factor as u32,
        "With a larger factor, more accesses are needed to saturate a key's frequency counter.",
    )
    .of_cluster(),
    Parameter::number(
        "lfu-decay-time",
        Form::from_i32(0),
        |s| i64::from(s.lfu_decay_minutes),
        |s, minutes| s.lfu_decay_minutes = minutes as u32,
        "A key's frequency counter is lowered by one after this many minutes. 0: never.",
    )
    .of_cluster(),
];
