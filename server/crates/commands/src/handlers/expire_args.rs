//! Expiry times as clients give them: EX, PX, EXAT, PXAT, and the arguments of EXPIRE and its variants.

use rondache_protocol::time::UnixTime;
use rondache_request::{args::Args, error::CommandError};
use rondache_store::util::number;

/// The unit and meaning of an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpireForm {
    /// `EX`: a TTL in seconds.
    Seconds,
    /// `PX`: a TTL in ms.
    Milliseconds,
    /// `EXAT`: a Unix time in seconds.
    AtSecond,
    /// `PXAT`: a Unix time in ms.
    AtMillisecond,
}

impl ExpireForm {
    /// Parses `EX`, `PX`, `EXAT` or `PXAT`, ignoring case.
    pub(crate) fn from_option_name(option: &[u8]) -> Option<Self> {
        const OPTIONS: [(&[u8], ExpireForm); 4] = [
            (b"EX", ExpireForm::Seconds),
            (b"PX", ExpireForm::Milliseconds),
            (b"EXAT", ExpireForm::AtSecond),
            (b"PXAT", ExpireForm::AtMillisecond),
        ];
        OPTIONS.iter().find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|&(_, form)| form)
    }

    const fn is_seconds(self) -> bool {
        matches!(self, Self::Seconds | Self::AtSecond)
    }
}

/// The change that GETEX and HGETEX make to a TTL.
#[derive(Clone, Copy, Debug)]
pub(super) enum TtlChange<'a> {
    None,
    Persist,
    /// A new expiry time, whose argument is not parsed yet.
    Expire(ExpireForm, &'a [u8]),
}

impl<'a> TtlChange<'a> {
    /// Parses the arguments from the one after the key up to `end`.
    pub(super) fn parse(args: &Args<'a>, end: usize) -> Result<Self, CommandError> {
        let mut change = Self::None;
        let mut at = 2;
        while at < end {
            if args.is(at, "PERSIST") {
                if matches!(change, Self::Expire(..)) {
                    return Err(CommandError::Syntax);
                }
                change = Self::Persist;
                at += 1;
                continue;
            }

            let form =
                ExpireForm::from_option_name(args.get(at)).filter(|_| at + 1 < end).ok_or(CommandError::Syntax)?;
            match change {
                Self::Persist => return Err(CommandError::Syntax),
                Self::Expire(other, _) if other != form => return Err(CommandError::Syntax),
                _ => change = Self::Expire(form, args.get(at + 1)),
            }
            at += 2;
        }

        Ok(change)
    }
}

/// When a key or a field expires. [`Ctx::deadline`](super::ctx::Ctx::deadline) turns it into a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// This many ms from now, subject to jitter. The sum with the command's time fits into an `i64`.
    After(i64),
    /// At this Unix time in ms.
    At(i64),
}

impl Expiry {
    /// Parses a time that may be negative or in the past. That is valid for EXPIRE and its variants, where it deletes
    /// the key. `command` appears in the error.
    ///
    /// # Errors
    /// [`CommandError::NotInteger`], or [`CommandError::InvalidExpire`] if the deadline in ms does not fit into 64
    /// bits.
    pub(crate) fn parse(
        command: &'static str,
        form: ExpireForm,
        value: &[u8],
        now: UnixTime,
    ) -> Result<Self, CommandError> {
        let value = number::parse_i64(value).ok_or(CommandError::NotInteger)?;
        Self::checked_new(form, value, now).ok_or(CommandError::InvalidExpire(command.into()))
    }

    /// Parses a time that must be positive (SET, GETEX, SETEX …). `command` appears in the error.
    ///
    /// # Errors
    /// As [`Expiry::parse`], and [`CommandError::InvalidExpire`] for zero and below.
    pub(crate) fn parse_positive(
        command: &'static str,
        form: ExpireForm,
        value: &[u8],
        now: UnixTime,
    ) -> Result<Self, CommandError> {
        match Self::parse(command, form, value, now)? {
            Self::After(ms) | Self::At(ms) if ms <= 0 => Err(CommandError::InvalidExpire(command.into())),
            expiry => Ok(expiry),
        }
    }

    /// `None` if the deadline overflows.
    fn checked_new(form: ExpireForm, value: i64, now: UnixTime) -> Option<Self> {
        let ms = if form.is_seconds() { value.checked_mul(1000)? } else { value };
        match form {
            ExpireForm::AtSecond | ExpireForm::AtMillisecond => Some(Self::At(ms)),
            ExpireForm::Seconds | ExpireForm::Milliseconds => {
                ms.checked_add_unsigned(now.as_ms())?;
                Some(Self::After(ms))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

    fn parse_set_expiry(form: ExpireForm, value: &str) -> Result<Expiry, CommandError> {
        Expiry::parse_positive("set", form, value.as_bytes(), NOW)
    }

    #[test]
    fn options_are_known_in_any_case() {
        assert_eq!(ExpireForm::from_option_name(b"pXat"), Some(ExpireForm::AtMillisecond));
        assert_eq!(ExpireForm::from_option_name(b"ex"), Some(ExpireForm::Seconds));
        assert_eq!(ExpireForm::from_option_name(b"EXA"), None);
    }

    #[test]
    fn seconds_become_milliseconds() {
        assert_eq!(parse_set_expiry(ExpireForm::Seconds, "5"), Ok(Expiry::After(5000)));
        assert_eq!(parse_set_expiry(ExpireForm::AtSecond, "5"), Ok(Expiry::At(5000)));
        assert_eq!(parse_set_expiry(ExpireForm::Milliseconds, "5"), Ok(Expiry::After(5)));
        assert_eq!(parse_set_expiry(ExpireForm::AtMillisecond, "5"), Ok(Expiry::At(5)));
    }

    #[test]
    fn overflowing_deadline_is_an_invalid_expire_time() {
        let invalid = Err(CommandError::InvalidExpire("set".into()));
        assert_eq!(parse_set_expiry(ExpireForm::Seconds, "9223372036854775"), invalid);
        assert_eq!(parse_set_expiry(ExpireForm::Seconds, "9223372036854776"), invalid);
        assert_eq!(parse_set_expiry(ExpireForm::Milliseconds, "9223372036854775807"), invalid);
        assert_eq!(parse_set_expiry(ExpireForm::AtMillisecond, "9223372036854775807"), Ok(Expiry::At(i64::MAX)));
    }

    #[test]
    fn zero_and_below_are_refused_by_parse_positive() {
        for value in ["0", "-1"] {
            assert_eq!(parse_set_expiry(ExpireForm::Seconds, value), Err(CommandError::InvalidExpire("set".into())));
        }
        assert_eq!(Expiry::parse("expire", ExpireForm::Seconds, b"-1", NOW), Ok(Expiry::After(-1000)));
        let lowest = Expiry::parse("expire", ExpireForm::Seconds, b"-9223372036854775808", NOW);
        assert_eq!(lowest, Err(CommandError::InvalidExpire("expire".into())));
    }

    #[test]
    fn texts_that_are_not_integers_have_their_own_error() {
        assert_eq!(parse_set_expiry(ExpireForm::Seconds, "1.5"), Err(CommandError::NotInteger));
    }
}
