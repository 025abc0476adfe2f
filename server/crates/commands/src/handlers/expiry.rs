//! Deadlines of keys: EXPIRE, TTL, PERSIST and their variants.

use rondache_protocol::time::UnixTime;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::observer::EventClass;

use super::{
    ctx::{Ctx, HandlerList},
    expire_args::{ExpireForm, Expiry},
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("expire", expire),
    ("expireat", expireat),
    ("expiretime", expiretime),
    ("persist", persist),
    ("pexpire", pexpire),
    ("pexpireat", pexpireat),
    ("pexpiretime", pexpiretime),
    ("pttl", pttl),
    ("ttl", ttl),
];

/// `EXPIRE key seconds [NX | XX | GT | LT]`
fn expire(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_deadline(ctx, args, ExpireForm::Seconds)
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
fn pexpire(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_deadline(ctx, args, ExpireForm::Milliseconds)
}

/// `EXPIREAT key unix-time-seconds [NX | XX | GT | LT]`
fn expireat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_deadline(ctx, args, ExpireForm::AtSecond)
}

/// `PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]`
fn pexpireat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    set_deadline(ctx, args, ExpireForm::AtMillisecond)
}

fn set_deadline(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, form: ExpireForm) -> CommandResult {
    let condition = ExpireCondition::parse(args, args.len())?;
    let expiry = Expiry::parse(ctx.spec.name, form, args.get(2), ctx.now())?;

    let key = ctx.key(args, 1);
    let Some(entry) = ctx.ks.lookup_uncounted(&key, true) else {
        if ctx.deadline(expiry) <= ctx.now() {
            ctx.delete_as_expired(&key);
        } else if condition.allows_deadline(Some(UnixTime::MAX), UnixTime::ZERO) {
            // Add the missing key to the change list. The key may exist on the other side of a partition, and this
            // command could have shortened its TTL there.
            ctx.ks.record_write_to_absent(&key);
        }
        ctx.reply.integer(0);
        return Ok(());
    };

    if !condition.allows_deadline(entry.deadline(), ctx.deadline(expiry)) {
        ctx.reply.integer(0);
        return Ok(());
    }

    let deadline = ctx.deadline_for_expire_command(&key, expiry);
    ctx.expire_at(&key, deadline);
    ctx.reply.integer(1);
    Ok(())
}

/// `PERSIST key`
fn persist(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let has_deadline = ctx.ks.lookup_uncounted(&key, true).is_some_and(|entry| entry.deadline().is_some());
    // Keep the TTL if the shield has capped it, which it does for a value that may be outdated. The reply is still 1.
    if has_deadline && ctx.ks.allowed_deadline(&key, None).is_none() {
        ctx.ks.set_deadline(&key, None);
        ctx.notify_changed(&key, EventClass::GENERIC, "persist");
    }
    ctx.reply.integer(i64::from(has_deadline));
    Ok(())
}

/// The condition for setting a new deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::handlers) struct ExpireCondition {
    /// `NX`: the key has no deadline.
    absent: bool,
    /// `XX`: the key has a deadline.
    present: bool,
    /// `GT`: the new deadline is later.
    later: bool,
    /// `LT`: the new deadline is earlier.
    earlier: bool,
}

impl ExpireCondition {
    /// Parses the options `NX`, `XX`, `GT` and `LT` in the arguments `3..end`.
    pub(in crate::handlers) fn parse(args: &Args<'_>, end: usize) -> Result<Self, CommandError> {
        let mut condition = Self::default();
        for (index, word) in (3..end).zip(args.from(3)) {
            let set = if args.is(index, "nx") {
                &mut condition.absent
            } else if args.is(index, "xx") {
                &mut condition.present
            } else if args.is(index, "gt") {
                &mut condition.later
            } else if args.is(index, "lt") {
                &mut condition.earlier
            } else {
                return Err(CommandError::err(format_args!("Unsupported option {}", String::from_utf8_lossy(word))));
            };
            *set = true;
        }

        if condition.absent && (condition.present || condition.later || condition.earlier) {
            return Err(CommandError::err("NX and XX, GT or LT options at the same time are not compatible"));
        }
        if condition.later && condition.earlier {
            return Err(CommandError::err("GT and LT options at the same time are not compatible"));
        }
        Ok(condition)
    }

    /// Whether the condition allows the new deadline. A key without a deadline counts as having the latest possible
    /// one.
    pub(in crate::handlers) fn allows_deadline(self, old: Option<UnixTime>, new: UnixTime) -> bool {
        !(self.absent && old.is_some()
            || self.present && old.is_none()
            || self.later && old.is_none_or(|old| new <= old)
            || self.earlier && old.is_some_and(|old| new >= old))
    }
}

/// `TTL key`
fn ttl(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_with_deadline(ctx, args, |deadline, now| round_to_seconds(deadline.ms_since(now)))
}

/// `PTTL key`
fn pttl(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    // Report at least 1 ms, even for a key served past its deadline. Tools pass the reply to RESTORE, where 0 means no
    // TTL.
    reply_with_deadline(ctx, args, |deadline, now| deadline.ms_since(now).max(1))
}

/// `EXPIRETIME key`
fn expiretime(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_with_deadline(ctx, args, |deadline, _| round_to_seconds(deadline.as_ms()))
}

/// `PEXPIRETIME key`
fn pexpiretime(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    reply_with_deadline(ctx, args, |deadline, _| deadline.as_ms())
}

fn round_to_seconds(ms: u64) -> u64 {
    ms.saturating_add(500) / 1000
}

/// Replies -2 if there is no such key, -1 if it has no deadline, and otherwise the result of `show` for the deadline
/// and the present time.
fn reply_with_deadline(
    ctx: &mut Ctx<'_, '_>,
    args: &Args<'_>,
    show: impl FnOnce(UnixTime, UnixTime) -> u64,
) -> CommandResult {
    let key = ctx.key(args, 1);
    let shown = match ctx.ks.read_with_touch_option(&key, false).map(|entry| entry.deadline()) {
        None => -2,
        Some(None) => -1,
        Some(Some(deadline)) => i64::try_from(show(deadline, ctx.now())).unwrap_or(i64::MAX),
    };
    ctx.reply.integer(shown);
    Ok(())
}

#[cfg(test)]
mod tests {
    use rondache_config::settings::Settings;

    use super::*;
    use crate::executor::harness::Harness;

    #[test]
    fn gt_never_makes_a_deadline_earlier_through_jitter() {
        let mut harness = Harness::new(Settings { ttl_jitter_percent: 100, ..Settings::default() });
        harness.run_flattened("SET k v");
        harness.run_flattened("PEXPIREAT k 1700000095000");
        for _ in 0..50 {
            harness.run_flattened("EXPIRE k 100 GT");
            let deadline_ms: u64 = harness.run_flattened("PEXPIRETIME k").trim_start_matches(':').parse().unwrap();
            assert!((1_700_000_095_000..=1_700_000_100_000).contains(&deadline_ms), "{deadline_ms}");
        }
    }

    #[test]
    fn missing_deadline_counts_as_the_latest() {
        let later = ExpireCondition { later: true, ..ExpireCondition::default() };
        let earlier = ExpireCondition { earlier: true, ..ExpireCondition::default() };
        assert!(
            !later.allows_deadline(None, UnixTime::from_ms(5)) && earlier.allows_deadline(None, UnixTime::from_ms(5))
        );
        assert!(
            later.allows_deadline(Some(UnixTime::from_ms(4)), UnixTime::from_ms(5))
                && !later.allows_deadline(Some(UnixTime::from_ms(5)), UnixTime::from_ms(5))
        );
        assert!(
            earlier.allows_deadline(Some(UnixTime::from_ms(6)), UnixTime::from_ms(5))
                && !earlier.allows_deadline(Some(UnixTime::from_ms(5)), UnixTime::from_ms(5))
        );
    }

    #[test]
    fn nx_and_xx_check_the_present_deadline() {
        let absent = ExpireCondition { absent: true, ..ExpireCondition::default() };
        let present = ExpireCondition { present: true, ..ExpireCondition::default() };
        assert!(
            absent.allows_deadline(None, UnixTime::from_ms(1))
                && !absent.allows_deadline(Some(UnixTime::from_ms(9)), UnixTime::from_ms(1))
        );
        assert!(
            !present.allows_deadline(None, UnixTime::from_ms(1))
                && present.allows_deadline(Some(UnixTime::from_ms(9)), UnixTime::from_ms(1))
        );
    }
}
