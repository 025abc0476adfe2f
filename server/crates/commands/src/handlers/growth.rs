//! Recognises the writes that leave their keys' plain size no larger. The share of kept keys refuses none of them.

use std::collections::BTreeMap;

use rondache_protocol::command::CommandSpec;
use rondache_request::args::Args;
use rondache_store::{
    entry::{EntryRef, Value},
    keyspace::Keyspace,
    types::{hash::Hash, list::List, set::Set, zset::ZSet},
};

/// Whether a write may make a key larger, or create one. The shards of its keys must be locked.
///
/// A counter or a deadline has a bounded size, so its change does not count as growth.
#[cold]
pub(crate) fn may_grow(ks: &Keyspace<'_>, spec: &CommandSpec, args: &Args<'_>) -> bool {
    fits_in_place(ks, spec, args) != Some(true)
}

/// `None`: a key or an element is missing, or the request is invalid.
fn fits_in_place(ks: &Keyspace<'_>, spec: &CommandSpec, args: &Args<'_>) -> Option<bool> {
    let entry = |at| Some(ks.key(args.get(at))).filter(|key| ks.holds(key.shard())).and_then(|key| ks.peek(&key));
    let value = |at| entry(at).map(EntryRef::value);
    let string_len = |at| value(at).and_then(Value::as_string).map(|string| string.len());
    let replaces = |key, new| string_len(key) >= Some(args.len_of(new));
    let number = |at| usize::try_from(args.integer(at).ok()?).ok();
    let pairs = |from| (from..args.len()).step_by(2);

    let replaces_fields = |from| {
        let hash = value(1)?.as_typed::<Hash>().ok()?;
        // Of a field that is named twice, the last value counts.
        let fields = BTreeMap::from_iter(pairs(from).map(|at| (args.get(at), args.len_of(at + 1))));
        let old = fields.keys().map(|field| hash.get(field, ks.now()).map(<[u8]>::len)).sum::<Option<usize>>()?;
        Some(fields.values().sum::<usize>() <= old)
    };

    Some(match spec.name {
        "set" | "getset" => replaces(1, 2),
        "setex" | "psetex" | "fill" => replaces(1, 3),
        "mset" => pairs(1).all(|at| replaces(at, at + 1)),
        "msetex" => pairs(2).take(number(1)?).all(|at| replaces(at, at + 1)),
        "setnx" | "msetnx" | "incr" | "decr" | "incrby" | "decrby" | "incrbyfloat" => value(1).is_some(),
        "hset" | "hmset" => replaces_fields(2)?,
        "hsetnx" | "hincrby" | "hincrbyfloat" => value(1)?.as_typed::<Hash>().ok()?.contains(args.get(2), ks.now()),
        "sadd" => value(1)?.as_typed::<Set>().is_ok_and(|set| args.from(2).all(|member| set.contains(member))),
        "zadd" | "zincrby" => {
            let zset = value(1)?.as_typed::<ZSet>().ok()?;
            let first = (2..args.len()).find(|at| args.float(*at).is_ok())?;
            pairs(first + 1).all(|at| zset.contains(args.get(at)))
        }
        "lset" => {
            let list = value(1)?.as_typed::<List>().ok()?;
            let index = number(2).or_else(|| list.len().checked_add_signed(args.integer(2).ok()? as isize))?;
            list.get(index)?.len() >= args.len_of(3)
        }
        // The remaining commands would turn a compressed value plain for good.
        _ if entry(1)?.is_compressed() => false,
        "setrange" => number(2)?.checked_add(args.len_of(3))? <= string_len(1)?,
        "setbit" => number(2)? / 8 < string_len(1)?,
        "hsetex" => replaces_fields((2..args.len()).find(|at| args.is(*at, "fields"))? + 2)?,
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => true,
        _ => false,
    })
}
