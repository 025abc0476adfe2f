//! The timeout of blocking commands.

use std::time::Duration;

use rondache_common::number;
use rondache_protocol::{
    command::{CommandSpec, TimeoutArg},
    resp::writer::ReplyWriter,
    time::UnixTime,
};

use crate::{
    args::Args,
    error::{CommandError, WRONG_PASSWORD},
};

const OUT_OF_RANGE: CommandError = CommandError::coded("ERR timeout is out of range");
const NEGATIVE_TIMEOUT: CommandError = CommandError::coded("ERR timeout is negative");

/// A blocking command's timeout in ms. The argument is in seconds, with fractions. `None`: wait for ever.
///
/// # Errors
/// It is not a number, negative, or too large for a deadline.
pub fn parse_seconds_timeout_ms(args: &Args<'_>, index: usize, now: UnixTime) -> Result<Option<u64>, CommandError> {
    let seconds =
        number::parse_f64(args.get(index)).ok_or(CommandError::coded("ERR timeout is not a float or out of range"))?;
    let timeout_ms = (seconds * 1000.0).ceil();
    if timeout_ms > i64::MAX as f64 {
        return Err(OUT_OF_RANGE);
    }
    if timeout_ms < 0.0 {
        return Err(NEGATIVE_TIMEOUT);
    }
    // In range by the checks above. A fraction of a millisecond is rounded up.
    checked_timeout_ms(timeout_ms as u64, now)
}

/// Parses a blocking command's timeout that is given in whole milliseconds. `None`: wait for ever.
///
/// # Errors
/// It is not an integer, negative, or too large for a deadline.
pub fn parse_integer_timeout_ms(args: &Args<'_>, index: usize, now: UnixTime) -> Result<Option<u64>, CommandError> {
    let timeout_ms =
        args.integer(index).map_err(|_| CommandError::coded("ERR timeout is not an integer or out of range"))?;
    checked_timeout_ms(u64::try_from(timeout_ms).map_err(|_| NEGATIVE_TIMEOUT)?, now)
}

fn checked_timeout_ms(timeout_ms: u64, now: UnixTime) -> Result<Option<u64>, CommandError> {
    if now.saturating_add(timeout_ms) > UnixTime::SIGNED_MAX {
        return Err(OUT_OF_RANGE);
    }
    Ok((timeout_ms > 0).then_some(timeout_ms))
}

/// Whether a call may wait for its keys.
#[inline]
pub fn may_block(spec: &CommandSpec, args: &Args<'_>) -> bool {
    spec.timeout_index(args.len(), |index| args.get(index)).is_some()
}

/// The timeout of a blocking command. `None` if it has no timeout, or an invalid one.
pub fn timeout(spec: &CommandSpec, args: &Args<'_>) -> Option<Duration> {
    let index = spec.timeout_index(args.len(), |index| args.get(index))?;
    let timeout_ms = match spec.timeout {
        TimeoutArg::Seconds(_) => parse_seconds_timeout_ms(args, index, UnixTime::ZERO),
        _ => parse_integer_timeout_ms(args, index, UnixTime::ZERO),
    };
    timeout_ms.ok()?.map(Duration::from_millis)
}

/// The text of a timeout in the command's unit. `None`: for ever.
pub(crate) fn timeout_text(spec: &CommandSpec, timeout_ms: Option<u64>) -> String {
    // Round a finite timeout up to 1 ms, because 0 would mean for ever.
    match (timeout_ms.map(|timeout_ms| timeout_ms.max(1)), spec.timeout) {
        (None, _) => "0".to_owned(),
        (Some(timeout_ms), TimeoutArg::Seconds(_)) => format!("{:.3}", timeout_ms as f64 / 1000.0),
        (Some(timeout_ms), _) => timeout_ms.to_string(),
    }
}

/// The reply of a blocked command at its timeout. A failed login, CLIENT KILL and CLIENT UNBLOCK wait for no key, but
/// block to delay their reply. So their replies are listed here, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    /// RESP2 `*-1`, RESP3 `_`.
    NullArray,
    /// RESP2 `$-1`, RESP3 `_`.
    Null,
    /// FETCH's reply with neither a value nor a lease token: `[nil, nil, 0]`.
    NotFetched,
    /// The delayed error of a failed login.
    WrongPassword,
    /// `OK`, for CLIENT KILL with an address.
    Ok,
    /// A count, for CLIENT KILL with filters and for CLIENT UNBLOCK.
    Count(usize),
}

impl TimeoutReply {
    /// Writes the reply.
    pub fn write(self, reply: &mut ReplyWriter<'_>) {
        match self {
            TimeoutReply::NullArray => reply.null_array(),
            TimeoutReply::Null => reply.null(),
            TimeoutReply::NotFetched => {
                reply.array(3);
                reply.null();
                reply.null();
                reply.integer(0);
            }
            TimeoutReply::Ok => reply.ok(),
            TimeoutReply::Count(count) => reply.count(count),
            TimeoutReply::WrongPassword => reply.error(WRONG_PASSWORD.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::OwnedArgs;

    const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

    fn parse(text: &str) -> Result<Option<u64>, String> {
        parse_seconds_timeout_ms(&OwnedArgs::from_parts([text]).as_args(), 0, NOW).map_err(|error| error.to_string())
    }

    #[test]
    fn zero_waits_for_ever() {
        assert_eq!(parse("0"), Ok(None));
        assert_eq!(parse("0.0"), Ok(None));
    }

    #[test]
    fn fractions_round_up_to_a_millisecond() {
        assert_eq!(parse("0.0001"), Ok(Some(1)));
        assert_eq!(parse("1.5"), Ok(Some(1500)));
    }

    #[test]
    fn invalid_timeouts_are_refused_with_the_texts_of_redis() {
        assert_eq!(parse("abc"), Err("ERR timeout is not a float or out of range".to_owned()));
        assert_eq!(parse("-1"), Err("ERR timeout is negative".to_owned()));
        assert_eq!(parse("9223372036854775808"), Err("ERR timeout is out of range".to_owned()));
        assert_eq!(parse("0x7FFFFFFFFFFFFF"), Err("ERR timeout is out of range".to_owned()));
        assert_eq!(parse("inf"), Err("ERR timeout is out of range".to_owned()));
        assert_eq!(parse("9223372036854775"), Err("ERR timeout is out of range".to_owned()));
    }

    #[test]
    fn whole_timeouts_have_their_own_text() {
        let parse = |text| parse_integer_timeout_ms(&OwnedArgs::from_parts([text]).as_args(), 0, NOW);
        assert_eq!((parse("0"), parse("20")), (Ok(None), Ok(Some(20))));
        assert_eq!(parse("-1"), Err(NEGATIVE_TIMEOUT));
        assert_eq!(parse("9223372036854775807"), Err(OUT_OF_RANGE));
        assert_eq!(parse("1.5").unwrap_err().to_string(), "ERR timeout is not an integer or out of range");
    }
}
