//! The options of SET. MSETEX and INCREX have some of them.

use rondache_store::{entry::Marks, util::number};

use super::super::{
    CommandError,
    args::Args,
    ctx::Ctx,
    expire_args::{ExpireForm, Expiry},
};

/// The condition for a SET.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition<'a> {
    /// None.
    #[default]
    None,
    /// `NX`: the key does not exist.
    Absent,
    /// `XX`: the key exists.
    Present,
    /// `IFEQ`: the key holds this string.
    Equals(&'a [u8]),
    /// `IFNE`: the key is missing, or holds another string.
    Differs(&'a [u8]),
}

/// The new TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TtlOption<'a> {
    /// Remove it.
    #[default]
    Clear,
    /// `KEEPTTL`
    Keep,
    /// `EX`, `PX`, `EXAT`, `PXAT` with their argument, which is not parsed yet.
    Expire(ExpireForm, &'a [u8]),
}

/// SET's options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SetOptions<'a> {
    pub(super) condition: Condition<'a>,
    pub(super) ttl: TtlOption<'a>,
    /// `GET`: reply with the old value.
    pub(super) get: bool,
    /// `MARKS`: the marks that the shield has set at the owner. Only effects have them.
    pub(super) marks: Option<Marks>,
}

impl<'a> SetOptions<'a> {
    /// Parses the options, from argument `at` on. An option may be repeated if it does not contradict itself. Of several
    /// TTLs in the same form, the last one counts.
    ///
    /// # Errors
    /// [`CommandError::Syntax`]
    pub(super) fn parse(args: &Args<'a>, mut at: usize) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while at < args.len() {
            let operands = options.take(args.get(at), (at + 1 < args.len()).then(|| args.get(at + 1)));
            at += 1 + operands.ok_or(CommandError::Syntax)?;
        }
        Ok(options)
    }

    /// Whether there are no other options than NX, XX and those about the TTL.
    pub(super) fn are_basic(&self) -> bool {
        !self.get && self.marks.is_none() && !matches!(self.condition, Condition::Equals(_) | Condition::Differs(_))
    }

    /// The expiry time, if the options have one.
    #[inline]
    pub(super) fn expiry(&self, ctx: &Ctx<'_, '_>) -> Result<Option<Expiry>, CommandError> {
        match self.ttl {
            TtlOption::Expire(form, ttl) => Expiry::parse_positive(ctx.spec.name, form, ttl, ctx.now_ms()).map(Some),
            TtlOption::Clear | TtlOption::Keep => Ok(None),
        }
    }

    /// Adds one option. Returns its number of operands, or `None` if it contradicts the others.
    pub(super) fn take(&mut self, option: &[u8], operand: Option<&'a [u8]>) -> Option<usize> {
        let condition = if option.eq_ignore_ascii_case(b"NX") {
            Condition::Absent
        } else if option.eq_ignore_ascii_case(b"XX") {
            Condition::Present
        } else if option.eq_ignore_ascii_case(b"IFEQ") {
            Condition::Equals(operand?)
        } else if option.eq_ignore_ascii_case(b"IFNE") {
            Condition::Differs(operand?)
        } else if option.eq_ignore_ascii_case(b"GET") {
            self.get = true;
            return Some(0);
        } else {
            return self.take_ttl(option, operand);
        };
        if self.condition != Condition::None && self.condition != condition {
            return None;
        }
        self.condition = condition;
        Some(usize::from(matches!(condition, Condition::Equals(_) | Condition::Differs(_))))
    }

    fn take_ttl(&mut self, option: &[u8], operand: Option<&'a [u8]>) -> Option<usize> {
        if option.eq_ignore_ascii_case(b"KEEPTTL") {
            let fits = matches!(self.ttl, TtlOption::Clear | TtlOption::Keep);
            self.ttl = TtlOption::Keep;
            return fits.then_some(0);
        }
        if option == b"MARKS" {
            self.marks = number::parse_i64(operand?).and_then(|bits| Marks::from_bits(bits.try_into().ok()?));
            return self.marks.map(|_| 1);
        }
        let form = ExpireForm::of(option)?;
        match self.ttl {
            TtlOption::Keep => return None,
            TtlOption::Expire(other, _) if other != form => return None,
            _ => {}
        }
        self.ttl = TtlOption::Expire(form, operand?);
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::args::OwnedArgs;

    fn parse(options: &str, check: impl FnOnce(Result<SetOptions<'_>, CommandError>)) {
        let args = OwnedArgs::from_parts("SET k v".split(' ').chain(options.split_whitespace()));
        check(SetOptions::parse(&args.as_args(), 3));
    }

    #[test]
    fn options_combine_in_any_order_and_case() {
        parse("px 100 Get nx", |options| {
            let ttl = TtlOption::Expire(ExpireForm::Milliseconds, b"100");
            assert_eq!(options, Ok(SetOptions { condition: Condition::Absent, ttl, get: true, marks: None }));
        });
        parse("KEEPTTL IFEQ old", |options| {
            let condition = Condition::Equals(b"old");
            assert_eq!(options, Ok(SetOptions { condition, ttl: TtlOption::Keep, get: false, marks: None }));
        });
    }

    #[test]
    fn an_option_may_be_repeated() {
        parse("XX XX GET GET EX 1 EX 2", |options| {
            let ttl = TtlOption::Expire(ExpireForm::Seconds, b"2");
            assert_eq!(options, Ok(SetOptions { condition: Condition::Present, ttl, get: true, marks: None }));
        });
    }

    #[test]
    fn options_that_contradict_each_other_are_refused() {
        for options in ["NX XX", "XX IFEQ v", "EX 1 PX 1", "EX 1 KEEPTTL", "KEEPTTL EXAT 1", "IFEQ a IFEQ b"] {
            parse(options, |parsed| assert_eq!(parsed, Err(CommandError::Syntax), "{options}"));
        }
    }

    #[test]
    fn a_missing_operand_or_an_unknown_word_is_refused() {
        for options in ["EX", "IFEQ", "GET PX", "PERSIST", "10"] {
            parse(options, |parsed| assert_eq!(parsed, Err(CommandError::Syntax), "{options}"));
        }
    }
}
