//! SUNION, SINTER, SDIFF, the commands that store their results, and SINTERCARD.

use std::ops::Range;

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    keyspace::{Keyspace, Ttl},
    object::{CollectionType, Kind, Object, WrongType},
    observer::EventClass,
    types::{item::Item, limits::EncodingLimits, set::Set},
};

use super::reply_item;
use crate::handlers::{ctx::Ctx, sources::Sources};

/// Reads the source sets. `keys` holds the indexes of their keys in `args`.
fn read_sets<'k>(ks: &'k Keyspace<'_>, args: &Args<'_>, keys: Range<usize>) -> Result<Sources<'k>, WrongType> {
    Sources::read(ks, keys.map(|at| args.get(at)), &[Kind::Set])
}

/// The set of each key. `None` for a missing key.
fn sets_of<'a>(sources: &'a Sources<'_>) -> Vec<Option<&'a Set>> {
    sources.iter().map(|object| object.and_then(Set::from_object)).collect()
}

fn union(sets: &[Option<&Set>], limits: &EncodingLimits) -> Set {
    let mut result = Set::new();
    let mut digits = itoa::Buffer::new();
    for item in sets.iter().flatten().flat_map(|set| set.iter()) {
        result.add(item.as_bytes(&mut digits), limits);
    }
    result
}

/// The members of the first set that no other set has.
///
/// Either looks up the first set's members in the others, or removes the others' members from a copy of the first set.
/// It chooses the way with fewer operations.
fn difference(sets: &[Option<&Set>], limits: &EncodingLimits) -> Set {
    let Some((Some(first), others)) = sets.split_first() else { return Set::new() };
    let mut others: Vec<&Set> = others.iter().flatten().copied().collect();
    let mut result = Set::new();
    let mut digits = itoa::Buffer::new();

    let lookups = first.len().saturating_mul(others.len() + 1) / 2;
    let removals = others.iter().fold(first.len(), |sum, set| sum.saturating_add(set.len()));
    if lookups <= removals {
        // Check the largest sets first, because they most likely contain a member.
        others.sort_by_key(|set| std::cmp::Reverse(set.len()));
        for item in first.iter().filter(|item| !others.iter().any(|set| set.contains_item(*item))) {
            result.add(item.as_bytes(&mut digits), limits);
        }
        return result;
    }

    for item in first.iter() {
        result.add(item.as_bytes(&mut digits), limits);
    }
    for item in others.into_iter().flatten() {
        result.remove(item.as_bytes(&mut digits));
    }
    result
}

type SetOperation = fn(&[Option<&Set>], &EncodingLimits) -> Set;

fn reply_combined(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, combine: SetOperation) -> CommandResult {
    let result = combine(&sets_of(&read_sets(ctx.ks, args, 1..args.len())?), &ctx.settings.encoding);
    ctx.reply.set(result.len());
    result.iter().for_each(|item| reply_item(&mut ctx.reply, item));
    Ok(())
}

fn store_combined(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, combine: SetOperation) -> CommandResult {
    let result = combine(&sets_of(&read_sets(ctx.ks, args, 2..args.len())?), &ctx.settings.encoding);
    store_result(ctx, args, result);
    Ok(())
}

/// `SUNION key [key …]`
pub(super) fn sunion(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_combined(ctx, args, union)
}

/// `SUNIONSTORE destination key [key …]`
pub(super) fn sunionstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    store_combined(ctx, args, union)
}

/// `SDIFF key [key …]`
pub(super) fn sdiff(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_combined(ctx, args, difference)
}

/// `SDIFFSTORE destination key [key …]`
pub(super) fn sdiffstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    store_combined(ctx, args, difference)
}

/// The members that all sets contain. There are none if a key is missing.
fn intersection<'a>(sources: &'a Sources<'_>) -> impl Iterator<Item = Item<'a>> {
    let mut sets: Vec<&Set> = sets_of(sources).into_iter().collect::<Option<_>>().unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    let members = sets.first().copied().into_iter().flatten();
    members.filter(move |item| sets[1..].iter().all(|set| set.contains_item(*item)))
}

/// `SINTER key [key …]`
pub(super) fn sinter(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let sets = read_sets(ctx.ks, args, 1..args.len())?;
    let open = ctx.reply.begin_aggregate();
    let mut found = 0;
    for item in intersection(&sets) {
        reply_item(&mut ctx.reply, item);
        found += 1;
    }
    ctx.reply.end_set(open, found);
    Ok(())
}

/// `SINTERSTORE destination key [key …]`
pub(super) fn sinterstore(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let mut result = Set::new();
    let mut digits = itoa::Buffer::new();
    for item in intersection(&read_sets(ctx.ks, args, 2..args.len())?) {
        result.add(item.as_bytes(&mut digits), &ctx.settings.encoding);
    }
    store_result(ctx, args, result);
    Ok(())
}

/// `SINTERCARD numkeys key [key …] [LIMIT limit]`
pub(super) fn sintercard(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let numkeys = args.integer_at_least(1, 1, "ERR numkeys should be greater than 0")?;
    let keys_end = usize::try_from(numkeys)
        .ok()
        .filter(|&numkeys| numkeys <= args.len() - 2)
        .map(|numkeys| numkeys + 2)
        .ok_or(CommandError::coded("ERR Number of keys can't be greater than number of args"))?;

    let mut limit = 0;
    for at in (keys_end..args.len()).step_by(2) {
        if !args.is(at, "LIMIT") || at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        limit = args.integer_at_least(at + 1, 0, "ERR LIMIT can't be negative")?;
    }

    let count_max = if limit == 0 { usize::MAX } else { usize::try_from(limit).unwrap_or(usize::MAX) };
    let count = intersection(&read_sets(ctx.ks, args, 2..keys_end)?).take(count_max).count();
    ctx.reply.count(count);
    Ok(())
}

/// Stores a computed set at the key in the first of `args`, and replies with its size. If the set is empty, the key is
/// deleted.
fn store_result(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, result: Set) {
    let key = ctx.key(args, 1);
    let len = result.len();
    let spans_slots = ctx.ks.records_effects() && args.from(2).any(|bytes| ctx.ks.key(bytes).slot != key.slot);

    if len == 0 {
        if ctx.ks.remove(&key) {
            ctx.notify_changed(&key, EventClass::GENERIC, "del");
            ctx.ks.record_effect(&key, &[b"DEL", key.bytes]);
        }
    } else {
        if spans_slots {
            record_result_as_effects(ctx, &key, &result);
        }
        ctx.ks.put_object(&key, Object::Set(result), Ttl::Clear);
        ctx.notify_changed(&key, EventClass::SET, ctx.spec.name);
    }

    ctx.reply.count(len);
}

/// Replicates the result as DEL and SADD, because this slot's replicas may lack source keys in other slots.
fn record_result_as_effects(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, result: &Set) {
    ctx.ks.record_effect(key, &[b"DEL", key.bytes]);
    let members: Vec<Vec<u8>> = result.iter().map(|item| item.to_vec()).collect();
    let words = [&b"SADD"[..], key.bytes];
    let effect: Vec<&[u8]> = words.into_iter().chain(members.iter().map(Vec::as_slice)).collect();
    ctx.ks.record_effect(key, &effect);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set_of(members: &[u8]) -> Set {
        let mut set = Set::new();
        for member in members {
            set.add(&[b'a' + member % 26], &EncodingLimits::default());
        }
        set
    }

    proptest! {
        #[test]
        fn both_ways_to_compute_a_difference_give_the_same_result(
            first in proptest::collection::vec(any::<u8>(), 0..40),
            others in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..6),
        ) {
            let first = set_of(&first);
            let others: Vec<Set> = others.iter().map(|members| set_of(members)).collect();
            let mut expected = Set::new();
            for item in first.iter().filter(|item| !others.iter().any(|set| set.contains_item(*item))) {
                expected.add(&item.to_vec(), &EncodingLimits::default());
            }
            let sets: Vec<Option<&Set>> = std::iter::once(&first).chain(&others).map(Some).collect();
            prop_assert_eq!(difference(&sets, &EncodingLimits::default()), expected);
        }
    }
}
