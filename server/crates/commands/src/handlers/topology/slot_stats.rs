//! SLOT-STATS: the number of keys in each slot of this node.

use std::cmp::Reverse;

use rondache_protocol::slot::SLOTS;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};

use super::parse_slot;
use crate::handlers::ctx::Ctx;

/// The error for an invalid slot, in Redis's words.
const INVALID_SLOT_ERROR: &str = "Invalid or out of range slot";

/// `CLUSTER SLOT-STATS SLOTSRANGE first last | ORDERBY metric [LIMIT count] [ASC | DESC]`
pub(super) fn slot_stats(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let is_range = args.is(2, "slotsrange") && args.len() == 5;
    let order = match (is_range, args.is(2, "orderby")) {
        (true, _) => None,
        (_, true) => Some(OrderByOptions::parse(args)?),
        _ => return Err(CommandError::Syntax),
    };
    let (first, last) = if is_range { parse_slot_range(args)? } else { (0, SLOTS - 1) };

    let counts = ctx.ks.count_keys_by_slot();
    let routing = &ctx.node.cluster.routing;
    let mut slots: Vec<(u16, u32)> = (first..=last)
        .filter(|slot| routing.is_mine(*slot))
        .filter_map(|slot| Some((slot, *counts.get(usize::from(slot))?)))
        .collect();

    if let Some(order) = order {
        if order.is_ascending {
            slots.sort_by_key(|(slot, keys)| (*keys, *slot));
        } else {
            slots.sort_by_key(|(slot, keys)| (Reverse(*keys), *slot));
        }
        slots.truncate(order.limit);
    }

    ctx.reply.array(slots.len());
    for (slot, keys) in slots {
        ctx.reply.array(2);
        ctx.reply.integer(i64::from(slot));
        ctx.reply.map(1);
        ctx.reply.bulk(b"key-count");
        ctx.reply.integer(i64::from(keys));
    }
    Ok(())
}

fn parse_slot_range(args: &Args<'_>) -> Result<(u16, u16), CommandError> {
    let slot = |index| parse_slot(args, index, INVALID_SLOT_ERROR).map_err(|_| CommandError::err(INVALID_SLOT_ERROR));
    let first = slot(3)?;
    let last = slot(4)?;
    if first > last {
        return Err(CommandError::err(format_args!(
            "Start slot number {first} is greater than end slot number {last}"
        )));
    }
    Ok((first, last))
}

struct OrderByOptions {
    limit: usize,
    is_ascending: bool,
}

impl OrderByOptions {
    fn parse(args: &Args<'_>) -> Result<Self, CommandError> {
        if !args.is(3, "key-count") {
            return Err(CommandError::err("Unrecognized sort metric for ORDERBY."));
        }

        let mut limit = None;
        let mut is_ascending = None;
        let mut at = 4;
        while at < args.len() {
            if args.is(at, "limit") && at + 1 < args.len() && limit.is_none() {
                const INVALID_LIMIT_ERROR: &str =
                    "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
                let count = args.integer_at_least(at + 1, 1, INVALID_LIMIT_ERROR)?;
                limit = Some(
                    usize::try_from(count)
                        .ok()
                        .filter(|count| *count <= usize::from(SLOTS))
                        .ok_or(CommandError::coded(INVALID_LIMIT_ERROR))?,
                );
                at += 2;
            } else if (args.is(at, "asc") || args.is(at, "desc")) && is_ascending.is_none() {
                is_ascending = Some(args.is(at, "asc"));
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }

        Ok(Self { limit: limit.unwrap_or(usize::from(SLOTS)), is_ascending: is_ascending.unwrap_or(false) })
    }
}

#[cfg(test)]
mod tests {
    use crate::executor::harness::Harness;

    #[test]
    fn slots_are_sorted_by_number_or_by_keys() {
        let mut harness = Harness::on_redirect_port();
        for key in ["{foo}1", "{foo}2", "bar"] {
            harness.run(&format!("SET {key} v"));
        }
        assert_eq!(
            harness.run("CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 2"),
            "*2|*2|:12182|*2|$9|key-count|:2|*2|:5061|*2|$9|key-count|:1|"
        );
        assert_eq!(harness.run("CLUSTER SLOT-STATS SLOTSRANGE 5061 5061"), "*1|*2|:5061|*2|$9|key-count|:1|");
        assert!(harness.run("CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 1 ASC").starts_with("*1|*2|:0|"));
    }

    #[test]
    fn invalid_arguments_are_refused() {
        let mut harness = Harness::on_redirect_port();
        for (line, refusal) in [
            ("CLUSTER SLOT-STATS SLOTSRANGE 2 1", "-ERR Start slot number 2 is greater than end slot number 1|"),
            ("CLUSTER SLOT-STATS SLOTSRANGE 0 16384", "-ERR Invalid or out of range slot|"),
            ("CLUSTER SLOT-STATS ORDERBY CPU-USEC", "-ERR Unrecognized sort metric for ORDERBY.|"),
            ("CLUSTER SLOT-STATS ORDERBY KEY-COUNT ASC DESC", "-ERR syntax error|"),
            ("CLUSTER SLOT-STATS NONSENSE 1", "-ERR syntax error|"),
        ] {
            assert_eq!(harness.run(line), refusal, "{line}");
        }
        assert!(harness.run("CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 0").starts_with("-ERR Limit has to lie"));
    }
}
