//! SCAN, CLUSTERSCAN, KEYS, RANDOMKEY: commands that read the whole keyspace.

use std::sync::LazyLock;

use rondache_protocol::{
    resp::writer::ReplyWriter,
    slot::{SLOTS, slot_of},
};
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    entry::EntryRef,
    object::Kind,
    scan::{OnForeignSlot, SlotCursor},
    util::{glob, number},
};

use crate::handlers::ctx::Ctx;

/// `KEYS pattern`
pub(super) fn keys(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let pattern = KeyPattern::new(args.get(1));
    ctx.read_and_report_covered_slots(|ctx, slots| {
        let open = ctx.reply.begin_aggregate();
        let mut count = 0;
        let visit = |entry: EntryRef<'_>| {
            if pattern.matches(entry.key()) {
                ctx.reply.bulk(entry.key());
                count += 1;
            }
        };

        match slots {
            Some(slots) => ctx.ks.for_each_entry_in(slots, visit),
            None => ctx.ks.for_each_entry(visit),
        }
        ctx.reply.end_array(open, count);
    });
    Ok(())
}

/// `RANDOMKEY`
pub(super) fn randomkey(ctx: &mut Ctx<'_, '_>, _: &Args<'_>) -> CommandResult {
    ctx.read_and_report_covered_slots(|ctx, slots| {
        let mut key = ctx.ks.random_key(ctx.rng);
        // The random pick found no key. Scan the slots before replying nil, to be sure that they are empty.
        if let Some(slots) = slots.filter(|_| key.is_none()) {
            ctx.ks.for_each_entry_in(slots, |entry| _ = key.get_or_insert_with(|| entry.key().to_vec()));
        }
        ctx.reply.optional_bulk(key.as_deref());
    });
    Ok(())
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let cursor = number::parse_u64(args.get(1)).ok_or(CommandError::coded("ERR invalid cursor"))?;
    let options = ScanOptions::parse(args, false)?;

    let mut keys = Vec::new();
    let mut writer = ReplyWriter::new(&mut keys, ctx.reply.version());
    let mut count = 0;
    let mut visit = |entry: EntryRef<'_>| {
        if options.matches(entry) {
            writer.bulk(entry.key());
            count += 1;
        }
    };

    let next = if ctx.is_clustered() && ctx.ks.database().whole_slot().is_none() {
        // Skip other nodes' slots for a cluster client, which scans each node itself. For any other client, stop at
        // such a slot, so that the next SCAN is routed to the slot's owner.
        let foreign = if ctx.session.caller.is_redirected() { OnForeignSlot::Skip } else { OnForeignSlot::Stop };
        let from = SlotCursor::parse(args.get(1));
        ctx.ks.scan_slots(from, options.count, foreign, |_| true, &mut visit)
    } else {
        ctx.ks.scan(cursor, options.count, &mut visit)
    };

    ctx.reply.array(2);
    ctx.reply.bulk(itoa::Buffer::new().format(next).as_bytes());
    ctx.reply.array(count);
    ctx.reply.raw(&keys);
    Ok(())
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
///
/// A cursor is `0-{tag}-position`. Its hash tag belongs to the slot at which the scan goes on, so cluster clients and
/// entry nodes route it like a key.
pub(super) fn clusterscan(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let options = ScanOptions::parse(args, true)?;
    let whole = ctx.ks.database().whole_slot();
    let only = options.slot.or(whole);
    let from = match args.get(1) {
        b"0" => SlotCursor { slot: only.unwrap_or(0), position: 0 },
        cursor => parse_clusterscan_cursor(cursor).ok_or(CommandError::coded("ERR Invalid cursor"))?,
    };
    if only.is_some_and(|slot| slot != from.slot) {
        return Err(CommandError::err("Cursor slot mismatch with SLOT argument"));
    }

    let is_wanted = |slot| [only, whole].into_iter().flatten().all(|wanted| wanted == slot);
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    // The executor treats the cursor as a key, and has locked its shard. Release it: the scan locks one shard at a
    // time.
    ctx.ks.release();
    let next = ctx.ks.scan_slots(from, options.count, OnForeignSlot::Stop, is_wanted, |entry| {
        if options.matches(entry) {
            keys.push(entry.key().into());
        }
    });

    let cursor = match SlotCursor::unpack(next) {
        SlotCursor { slot, position } if next != 0 && is_wanted(slot) => {
            format!("0-{{{}}}-{position}", HASH_TAG_BY_SLOT[usize::from(slot)])
        }
        _ => "0".to_owned(),
    };

    ctx.reply.array(2);
    ctx.reply.bulk(cursor.as_bytes());
    ctx.reply.array(keys.len());
    keys.iter().for_each(|key| ctx.reply.bulk(key));
    Ok(())
}

/// For each slot, the smallest number whose digits hash to it.
static HASH_TAG_BY_SLOT: LazyLock<Vec<u32>> = LazyLock::new(|| {
    /// Every one of the 16,384 slots is the hash of some number below this limit.
    const TAG_SEARCH_END: u32 = 110_000;
    let mut tags = vec![0; usize::from(SLOTS)];
    for number in (0..TAG_SEARCH_END).rev() {
        tags[usize::from(slot_of(itoa::Buffer::new().format(number).as_bytes()))] = number;
    }
    tags
});

fn parse_clusterscan_cursor(cursor: &[u8]) -> Option<SlotCursor> {
    let (_, position) = str::from_utf8(cursor).ok()?.strip_prefix("0-{")?.split_once("}-")?;
    Some(SlotCursor { slot: slot_of(cursor), position: position.parse().ok()? })
}

/// A pattern with more `*` than this matches nothing, as in Redis: each one multiplies the cost of matching.
const PATTERN_STARS_MAX: usize = 1000;

/// The pattern of KEYS, or of the MATCH option of a scan.
enum KeyPattern<'a> {
    Any,
    Glob(&'a [u8]),
    /// Too expensive to match.
    Nothing,
}

impl<'a> KeyPattern<'a> {
    fn new(pattern: &'a [u8]) -> Self {
        if pattern == b"*" {
            Self::Any
        } else if pattern.iter().filter(|&&byte| byte == b'*').count() > PATTERN_STARS_MAX {
            Self::Nothing
        } else {
            Self::Glob(pattern)
        }
    }

    fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::Any => true,
            Self::Glob(pattern) => glob::matches(pattern, key, false),
            Self::Nothing => false,
        }
    }
}

struct ScanOptions<'a> {
    pattern: KeyPattern<'a>,
    count: usize,
    /// The `TYPE` filter. `None` matches every type.
    kind: Option<Kind>,
    /// The only slot that CLUSTERSCAN visits.
    slot: Option<u16>,
}

impl<'a> ScanOptions<'a> {
    fn matches(&self, entry: EntryRef<'_>) -> bool {
        self.kind.is_none_or(|kind| entry.value().kind() == kind) && self.pattern.matches(entry.key())
    }

    fn parse(args: &Args<'a>, takes_slot: bool) -> Result<Self, CommandError> {
        let mut options = Self { pattern: KeyPattern::Any, count: 10, kind: None, slot: None };
        let mut at = 2;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "count") && has_value {
                options.count = usize::try_from(args.integer(at + 1)?)
                    .ok()
                    .filter(|&count| count > 0)
                    .ok_or(CommandError::Syntax)?;
            } else if args.is(at, "match") && has_value {
                options.pattern = KeyPattern::new(args.get(at + 1));
            } else if args.is(at, "type") && has_value {
                options.kind = Some(parse_type_name(args.get(at + 1))?);
            } else if takes_slot && args.is(at, "slot") && has_value {
                let slot =
                    args.integer(at + 1).ok().and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot < SLOTS);
                options.slot = Some(slot.ok_or(CommandError::coded("ERR Invalid or out of range slot"))?);
            } else if args.is(at, "novalues") {
                return Err(CommandError::err("NOVALUES option can only be used in HSCAN"));
            } else if args.is(at, "noscores") {
                return Err(CommandError::err("NOSCORES option can only be used in ZSCAN"));
            } else {
                return Err(CommandError::Syntax);
            }
            at += 2;
        }

        Ok(options)
    }
}

fn parse_type_name(name: &[u8]) -> Result<Kind, CommandError> {
    let is_named = |kind: &Kind| name.eq_ignore_ascii_case(kind.name().as_bytes());
    Kind::ALL
        .into_iter()
        .find(is_named)
        .ok_or_else(|| CommandError::err(format_args!("unknown type name '{}'", String::from_utf8_lossy(name))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        assert!(HASH_TAG_BY_SLOT.iter().map(|tag| slot_of(tag.to_string().as_bytes())).eq(0..SLOTS));
    }
}
