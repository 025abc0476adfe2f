//! HyperLogLog: <https://valkey.io/commands/?group=hyperloglog>.
//!
//! A HyperLogLog is a string. [`hyperloglog`] reads and changes its bytes.

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    key::Key,
    keyspace::{ExpiryRole, Ttl},
    observer::EventClass,
    types::{
        hyperloglog,
        hyperloglog::{HllEncoding, REGISTERS},
    },
};

use super::{
    ctx::{Ctx, HandlerList},
    string::peek_string,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList =
    &[("pfadd", pfadd), ("pfcount", pfcount), ("pfdebug", pfdebug), ("pfmerge", pfmerge), ("pfselftest", pfselftest)];

/// `PFADD key [element …]`
fn pfadd(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let elements = args.from(2);
    let encoding = match peek_string(ctx.ks, &key)? {
        None => None,
        Some(hll) => Some(hyperloglog::validate(&hll.joined())?),
    };

    let has_changed = match encoding {
        // The length of the dense encoding never changes, so no copy is needed.
        Some(HllEncoding::Dense) => add_to_dense_in_place(ctx, &key, elements)?,
        Some(HllEncoding::Sparse) | None => {
            let hll = peek_string(ctx.ks, &key)?.map(|hll| hll.joined().into_owned());
            add_to_copy_and_store(ctx, &key, hll, elements)?
        }
    };

    if has_changed {
        ctx.keep_first_ttl_exact(&key);
        ctx.notify_changed(&key, EventClass::STRING, "pfadd");
    }
    ctx.reply.integer(i64::from(has_changed));
    Ok(())
}

fn add_to_dense_in_place<'a>(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    elements: impl Iterator<Item = &'a [u8]>,
) -> Result<bool, CommandError> {
    let hll = ctx.ks.string_bytes_mut(key)?.unwrap_or_default();
    let mut has_changed = false;
    for element in elements {
        has_changed |= hyperloglog::add_dense(hll, element)?;
    }
    Ok(has_changed)
}

fn add_to_copy_and_store<'a>(
    ctx: &mut Ctx<'_, '_>,
    key: &Key<'_>,
    hll: Option<Vec<u8>>,
    elements: impl Iterator<Item = &'a [u8]>,
) -> Result<bool, CommandError> {
    let mut has_changed = hll.is_none();
    let mut hll = hll.unwrap_or_else(hyperloglog::create);
    for element in elements {
        has_changed |= hyperloglog::add(&mut hll, element, ctx.settings.hll_sparse_bytes_max)?;
    }

    if has_changed {
        ctx.ks.put_string(key, &hll, Ttl::Keep);
    }
    Ok(has_changed)
}

/// `PFCOUNT key [key …]`
fn pfcount(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let count = if args.len() == 2 {
        estimate_cardinality(ctx, &ctx.key(args, 1))?
    } else {
        estimate_union_cardinality(ctx, args)?
    };
    ctx.reply.integer(i64::try_from(count).unwrap_or(i64::MAX));
    Ok(())
}

/// Estimates the cardinality of one HyperLogLog. The owner caches the result in the string's header.
fn estimate_cardinality(ctx: &mut Ctx<'_, '_>, key: &Key<'_>) -> Result<u64, CommandError> {
    match ctx.ks.read_bytes(key)? {
        None => return Ok(0),
        Some(hll) => {
            hyperloglog::validate(&hll)?;
            if let Some(count) = hyperloglog::cached_count(&hll) {
                return Ok(count);
            }
            if ctx.ks.command_context().role == ExpiryRole::Replica {
                return Ok(hyperloglog::count(&hll)?);
            }
        }
    }

    let (count, was_cached) = match ctx.ks.string_bytes_mut(key)? {
        Some(hll) => hyperloglog::count_and_cache(hll)?,
        None => (0, false),
    };
    if was_cached {
        // Caching the estimate has changed the string's bytes. Send the change to the replicas, which must have the
        // same bytes.
        ctx.ks.signal_modified(key);
        let offset = hyperloglog::CACHED_CARDINALITY_OFFSET.to_string();
        ctx.ks.record_effect(key, &[b"SETRANGE", key.bytes, offset.as_bytes(), &count.to_le_bytes()]);
    }
    Ok(count)
}

fn estimate_union_cardinality(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> Result<u64, CommandError> {
    Ok(hyperloglog::estimate_union_count(
        ctx.read_strings_from_arg(args, 1)?.into_iter().flatten().map(|hll| hll.joined()),
    )?)
}

/// `PFMERGE destination [source …]`
fn pfmerge(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let destination = ctx.key(args, 1);
    let mut union = match ctx.ks.read_bytes(&destination)? {
        Some(hll) => hll.into_owned(),
        None => hyperloglog::create(),
    };
    let sources = ctx.read_strings_from_arg(args, 2)?.into_iter().flatten().map(|hll| hll.joined());
    hyperloglog::merge(&mut union, sources, ctx.settings.hll_sparse_bytes_max)?;
    ctx.ks.put_string(&destination, &union, Ttl::Keep);
    // As in Redis, the keyspace event of PFMERGE is `pfadd`.
    ctx.notify_changed(&destination, EventClass::STRING, "pfadd");
    ctx.reply.ok();
    Ok(())
}

/// `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`
fn pfdebug(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 2);
    let hll = peek_string(ctx.ks, &key)?.ok_or(CommandError::coded("ERR The specified key does not exist"))?.joined();
    let encoding = hyperloglog::validate(&hll)?;

    if args.is(1, "GETREG") {
        let registers = hyperloglog::registers(&hll)?;
        ctx.reply.array(registers.len());
        registers.iter().for_each(|&register| ctx.reply.integer(i64::from(register)));
    } else if args.is(1, "DECODE") {
        let runs = hyperloglog::describe_runs(&hll)?.ok_or(CommandError::coded("ERR HLL encoding is not sparse"))?;
        ctx.reply.bulk(runs.as_bytes());
    } else if args.is(1, "ENCODING") {
        ctx.reply.simple(encoding.name());
    } else if args.is(1, "TODENSE") {
        let converts = encoding == HllEncoding::Sparse;
        if converts {
            let mut dense = hll.into_owned();
            hyperloglog::to_dense(&mut dense)?;
            ctx.ks.put_string(&key, &dense, Ttl::Keep);
            ctx.ks.signal_modified(&key);
        }
        ctx.reply.integer(i64::from(converts));
    } else {
        let name = String::from_utf8_lossy(args.get(1));
        return Err(CommandError::err(format_args!("Unknown PFDEBUG subcommand '{name}'")));
    }
    Ok(())
}

/// The number of elements that PFSELFTEST adds: enough to use both encodings, few enough not to delay other clients.
const SELF_TEST_ELEMENTS: u64 = 100_000;

/// `PFSELFTEST`
fn pfselftest(ctx: &mut Ctx<'_, '_>, _args: &Args<'_>) -> CommandResult {
    check_dense_and_sparse_agree(ctx.rng.u64(..), ctx.settings.hll_sparse_bytes_max)?;
    ctx.reply.ok();
    Ok(())
}

/// Checks that the dense and sparse encodings give the same estimate, and that it is close to the true count.
fn check_dense_and_sparse_agree(seed: u64, sparse_bytes_max: usize) -> CommandResult {
    const ENCODINGS_DISAGREE_ERROR: CommandError = CommandError::coded("ERR TESTFAILED dense/sparse disagree");

    let mut dense = hyperloglog::create();
    hyperloglog::to_dense(&mut dense)?;
    let mut other = hyperloglog::create();
    let mut checkpoint = 1;

    for number in 1..=SELF_TEST_ELEMENTS {
        let element = (number ^ seed).to_le_bytes();
        hyperloglog::add_dense(&mut dense, &element)?;
        hyperloglog::add(&mut other, &element, sparse_bytes_max)?;
        if number != checkpoint {
            continue;
        }

        checkpoint *= 10;
        let count = hyperloglog::count(&dense)?;
        if count != hyperloglog::count(&other)? {
            return Err(ENCODINGS_DISAGREE_ERROR);
        }
        if number < sparse_bytes_max as u64 / 2 && hyperloglog::validate(&other)? != HllEncoding::Sparse {
            return Err(CommandError::coded("ERR TESTFAILED sparse encoding not used"));
        }
        if count.abs_diff(number) > estimation_error_max(number) {
            return Err(CommandError::err(format_args!("TESTFAILED {number} elements were estimated as {count}")));
        }
    }
    Ok(())
}

/// The largest estimation error that PFSELFTEST accepts for `count` elements: six standard errors, which chance
/// practically never exceeds. At least 1, because two elements may hash to the same register.
fn estimation_error_max(count: u64) -> u64 {
    let standard_error = 1.04 / (REGISTERS as f64).sqrt();
    (standard_error * 6.0 * count as f64).ceil().max(1.0) as u64
}

#[cfg(test)]
mod tests {

    #[test]
    fn the_self_test_passes_with_any_sparse_limit() {
        for sparse_bytes_max in [0, 100, 3000] {
            assert_eq!(super::check_dense_and_sparse_agree(0x5eed, sparse_bytes_max), Ok(()), "{sparse_bytes_max}");
        }
    }
}
