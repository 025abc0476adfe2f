//! INCR, DECR and their variants.

use rondache_protocol::resp::writer::ReplyWriter;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    observer::EventClass,
    util::number::{self, LongDouble},
};

use super::{
    peek_string,
    set::{SetCondition, SetOptions, TtlOption},
};
use crate::handlers::ctx::Ctx;

/// `INCR key`
pub(super) fn incr(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    increment_by(ctx, args, 1)
}

/// `DECR key`
pub(super) fn decr(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    increment_by(ctx, args, -1)
}

/// `INCRBY key increment`
pub(super) fn incrby(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let increment = args.integer(2)?;
    increment_by(ctx, args, increment)
}

/// `DECRBY key decrement`
pub(super) fn decrby(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let increment = args.integer(2)?.checked_neg().ok_or(CommandError::coded("ERR decrement would overflow"))?;
    increment_by(ctx, args, increment)
}

#[inline]
fn increment_by(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, increment: i64) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut sum = increment;
    let mut text = itoa::Buffer::new();
    ctx.ks.update_string(&key, |old| -> Result<_, CommandError> {
        if let Some(old) = old {
            let old = number::parse_i64(old).ok_or(CommandError::NotInteger)?;
            sum = old.checked_add(increment).ok_or(CommandError::coded("ERR increment or decrement would overflow"))?;
        }
        Ok(text.format(sum))
    })?;

    ctx.notify_changed(&key, EventClass::STRING, "incrby");
    ctx.reply.integer(sum);
    Ok(())
}

/// `INCRBYFLOAT key increment`
pub(super) fn incrbyfloat(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut text = Vec::new();
    ctx.ks.update_string(&key, |old| -> Result<_, CommandError> {
        let old = match old {
            Some(old) => LongDouble::parse(old).ok_or(CommandError::NotFloat)?,
            None => LongDouble::ZERO,
        };
        let sum = old + LongDouble::parse(args.get(2)).ok_or(CommandError::NotFloat)?;
        if !sum.is_finite() {
            return Err(CommandError::coded("ERR increment would produce NaN or Infinity"));
        }
        sum.write(&mut text);
        Ok(text.as_slice())
    })?;

    ctx.keep_first_ttl_exact(&key);
    ctx.notify_changed(&key, EventClass::STRING, "incrbyfloat");
    // Record the result, so that replicas do not depend on equal floating-point arithmetic.
    ctx.ks.record_effect(&key, &[b"SET", key.bytes, &text, b"KEEPTTL"]);
    ctx.reply.bulk(&text);
    Ok(())
}

/// `INCREX key [NX | XX] [EX s | PX ms | EXAT s | PXAT ms] [BYINT increment | BYFLOAT float]`
///
/// Returns the key's number and the increment that was applied. That is 0 if the condition does not hold, or if the sum
/// is out of range.
pub(super) fn increx(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let (options, increment) = parse_increx(args)?;
    let expiry = options.expiry(ctx)?;

    let key = ctx.key(args, 1);
    let is_float = matches!(increment, Number::Float(_));
    let old = peek_string(ctx.ks, &key)?.map(|old| Number::parse(&old.joined(), is_float)).transpose()?;
    let zero = if is_float { Number::Float(LongDouble::ZERO) } else { Number::Integer(0) };
    let sum = match (options.condition, old) {
        (SetCondition::Absent, Some(_)) | (SetCondition::Present, None) => None,
        _ => old.unwrap_or(zero).checked_add(increment),
    };

    if let Some(sum) = sum {
        let text = sum.text();
        ctx.ks.update_string(&key, |_| Ok::<_, CommandError>(&text))?;
        ctx.notify_changed(&key, EventClass::STRING, if is_float { "incrbyfloat" } else { "incrby" });
        ctx.ks.record_effect(&key, &[b"SET", key.bytes, &text, b"KEEPTTL"]);
        if let Some(expiry) = expiry {
            let deadline = ctx.deadline(expiry);
            ctx.expire_at(&key, deadline);
        }
    }

    ctx.reply.array(2);
    match sum.or(old) {
        Some(number) => number.reply(&mut ctx.reply),
        None => ctx.reply.null(),
    }
    sum.map_or(zero, |_| increment).reply(&mut ctx.reply);
    Ok(())
}

fn parse_increx<'a>(args: &Args<'a>) -> Result<(SetOptions<'a>, Number), CommandError> {
    let mut options = SetOptions::default();
    let mut increment = None;
    let mut at = 2;
    while at < args.len() {
        let operand = (at + 1 < args.len()).then(|| args.get(at + 1));
        let is_float = args.is(at, "byfloat");
        if increment.is_none() && (is_float || args.is(at, "byint")) {
            increment = Some(Number::parse(operand.ok_or(CommandError::Syntax)?, is_float)?);
            at += 2;
        } else {
            at += 1 + options.parse_option(args.get(at), operand).ok_or(CommandError::Syntax)?;
        }
    }

    if !options.has_only_nx_xx_or_ttl() || options.ttl == TtlOption::Keep {
        return Err(CommandError::Syntax);
    }
    Ok((options, increment.unwrap_or(Number::Integer(1))))
}

/// A value or an increment of INCREX.
#[derive(Clone, Copy)]
enum Number {
    Integer(i64),
    Float(LongDouble),
}

impl Number {
    fn parse(text: &[u8], is_float: bool) -> Result<Self, CommandError> {
        match is_float {
            true => LongDouble::parse(text).filter(|n| n.is_finite()).map(Self::Float).ok_or(CommandError::NotFloat),
            false => number::parse_i64(text).map(Self::Integer).ok_or(CommandError::NotInteger),
        }
    }

    /// The sum of two numbers of one kind, if it is in range.
    fn checked_add(self, other: Self) -> Option<Self> {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => a.checked_add(b).map(Self::Integer),
            (Self::Float(a), Self::Float(b)) => Some(a + b).filter(|sum| sum.is_finite()).map(Self::Float),
            _ => None,
        }
    }

    fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        match self {
            Self::Integer(number) => text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Self::Float(number) => number.write(&mut text),
        }
        text
    }

    fn reply(self, reply: &mut ReplyWriter<'_>) {
        match self {
            Self::Integer(number) => reply.integer(number),
            // Write the text directly: converting to an `f64` would lose digits.
            Self::Float(_) if reply.is_resp3() => reply.raw(&[b",", &self.text()[..], b"\r\n"].concat()),
            Self::Float(_) => reply.bulk(&self.text()),
        }
    }
}
