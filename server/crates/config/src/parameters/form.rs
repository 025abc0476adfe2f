//! The forms of parameters' values: parsing and printing.

use crate::sizes;

/// The type and the valid range of a parameter's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueFormat {
    /// `yes` or `no`.
    Switch,
    /// A whole number within bounds.
    Integer {
        /// The smallest allowed value.
        min: i64,
        /// The largest allowed value.
        max: i64,
    },
    /// Bytes, such as `100mb`.
    Size {
        /// The smallest allowed size.
        min: i64,
    },
    /// Bytes, or a percentage of `maxmemory`, such as `5%`, which is stored as a negative number.
    SizeOrPercent,
    /// A duration, such as `10s`. Stored in ms.
    Duration {
        /// The shortest allowed duration, in ms.
        min_ms: i64,
        /// The longest allowed duration, in ms.
        max_ms: i64,
    },
    /// A duration, or `never`, which is stored as -1.
    DurationOrNever,
    /// One of these words. Stored as its index.
    Choice(&'static [&'static str]),
    /// A text, with a description of its format.
    Text(&'static str),
    /// Several texts, one a line, with a description of their format. In the file they are a list, and on the command
    /// line the flag is repeated.
    Lines(&'static str),
}

/// A parsed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    /// The value of any form except texts.
    Number(i64),
    /// A text. The parameter itself must still validate it.
    Text(&'a str),
}

impl ValueFormat {
    /// Any number from `min` on.
    pub(super) const fn integer_at_least(min: i64) -> Self {
        Self::Integer { min, max: i64::MAX }
    }

    /// Any number from `min` to `i32::MAX`, as for many parameters of Redis.
    pub(super) const fn i32_at_least(min: i64) -> Self {
        Self::Integer { min, max: i32::MAX as i64 }
    }

    /// Any duration.
    pub(super) const fn duration() -> Self {
        Self::Duration { min_ms: 0, max_ms: i64::MAX }
    }

    pub(super) fn is_duration(&self) -> bool {
        matches!(self, Self::Duration { .. } | Self::DurationOrNever)
    }

    /// Any size.
    pub(super) const fn size() -> Self {
        Self::Size { min: 0 }
    }

    /// Parses a value.
    ///
    /// # Errors
    /// The value is invalid. The message is Redis's where Redis has one.
    pub(crate) fn read<'a>(&self, text: &'a str) -> Result<Value<'a>, String> {
        let number = match self {
            Self::Switch => read_switch(text)?,
            Self::Integer { min, max } => {
                let number = text.parse().map_err(|_| "argument couldn't be parsed into an integer".to_owned())?;
                check_range(number, *min, *max)?
            }
            Self::Size { min } => {
                let bytes = sizes::parse_size(text).ok_or("argument must be a memory value")?;
                check_range(i64::try_from(bytes).unwrap_or(i64::MAX), *min, i64::MAX)?
            }
            Self::SizeOrPercent => read_size_or_percent(text)?,
            Self::Duration { min_ms, max_ms } => read_duration(text, *min_ms, *max_ms)?,
            Self::DurationOrNever if text.eq_ignore_ascii_case("never") => -1,
            Self::DurationOrNever => read_duration(text, 0, i64::MAX)?,
            Self::Choice(words) => read_choice(text, words)?,
            Self::Text(_) | Self::Lines(_) => return Ok(Value::Text(text)),
        };
        Ok(Value::Number(number))
    }

    /// Prints a number as `CONFIG GET` returns it.
    pub(crate) fn show(&self, number: i64) -> String {
        match self {
            Self::Switch => if number != 0 { "yes" } else { "no" }.to_owned(),
            Self::SizeOrPercent if number < 0 => format!("{}%", number.unsigned_abs()),
            Self::DurationOrNever if number < 0 => "never".to_owned(),
            Self::Duration { .. } | Self::DurationOrNever => sizes::show_duration(number.unsigned_abs()),
            Self::Choice(words) => {
                usize::try_from(number).ok().and_then(|index| words.get(index)).copied().unwrap_or_default().to_owned()
            }
            _ => number.to_string(),
        }
    }

    /// A short description of valid values, for `--help` and the documentation.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Switch => "yes or no".to_owned(),
            Self::Integer { min, max } => match *max {
                i64::MAX => format!("an integer from {min} on"),
                max if max == i64::from(i32::MAX) => format!("an integer from {min} on"),
                max => format!("an integer from {min} to {max}"),
            },
            Self::Size { .. } => "a size such as 100mb".to_owned(),
            Self::SizeOrPercent => "a size such as 100mb, or a share of maxmemory such as 5%".to_owned(),
            Self::Duration { max_ms: i64::MAX, .. } => "a duration such as 10s".to_owned(),
            Self::Duration { max_ms, .. } => format!("a duration such as 10s, up to {}s", max_ms / 1000),
            Self::DurationOrNever => "a duration such as 1h, or never".to_owned(),
            Self::Choice(words) => format!("one of {}", words.join(", ")),
            Self::Text(like) => (*like).to_owned(),
            Self::Lines(like) => format!("several times {like}"),
        }
    }
}

fn check_range(number: i64, min: i64, max: i64) -> Result<i64, String> {
    if (min..=max).contains(&number) {
        return Ok(number);
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

fn read_duration(text: &str, min_ms: i64, max_ms: i64) -> Result<i64, String> {
    let ms = sizes::parse_duration_ms(text).ok_or("argument must be a whole number with a unit: ms, s, m, h or d")?;
    let show = |bound_ms: i64| sizes::show_duration(bound_ms.unsigned_abs());
    match i64::try_from(ms).unwrap_or(i64::MAX) {
        ms if ms < min_ms => Err(format!("argument must be {} at least", show(min_ms))),
        ms if ms > max_ms => Err(format!("argument must be {} at most", show(max_ms))),
        ms => Ok(ms),
    }
}

fn read_switch(text: &str) -> Result<i64, String> {
    if text.eq_ignore_ascii_case("yes") {
        Ok(1)
    } else if text.eq_ignore_ascii_case("no") {
        Ok(0)
    } else {
        Err("argument must be 'yes' or 'no'".to_owned())
    }
}

fn read_size_or_percent(text: &str) -> Result<i64, String> {
    let refusal = "argument must be a memory or percent value";
    if let Some(percent) = text.strip_suffix('%') {
        let percent: i64 = percent.parse().map_err(|_| refusal)?;
        return match percent {
            0..=100 => Ok(-percent),
            101.. => Err("percentage argument must be less or equal to 100".to_owned()),
            _ => Err(refusal.to_owned()),
        };
    }
    let bytes = sizes::parse_size(text).ok_or(refusal)?;
    Ok(i64::try_from(bytes).unwrap_or(i64::MAX))
}

fn read_choice(text: &str, words: &[&str]) -> Result<i64, String> {
    match words.iter().position(|word| word.eq_ignore_ascii_case(text)) {
        Some(index) => Ok(index as i64),
        None => Err(format!("argument(s) must be one of the following: {}", words.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_expected_form() {
        let cases = [
            (ValueFormat::Switch, "maybe", "argument must be 'yes' or 'no'"),
            (ValueFormat::Integer { min: 0, max: 9 }, "10", "argument must be between 0 and 9 inclusive"),
            (ValueFormat::Integer { min: 0, max: 9 }, "1.5", "argument couldn't be parsed into an integer"),
            (ValueFormat::Duration { min_ms: 10, max_ms: 60_000 }, "61s", "argument must be 1m at most"),
            (ValueFormat::Duration { min_ms: 10, max_ms: 60_000 }, "0", "argument must be 10ms at least"),
            (ValueFormat::size(), "1x", "argument must be a memory value"),
            (ValueFormat::SizeOrPercent, "200%", "percentage argument must be less or equal to 100"),
            (ValueFormat::SizeOrPercent, "-1%", "argument must be a memory or percent value"),
            (ValueFormat::Choice(&["a", "b"]), "c", "argument(s) must be one of the following: a, b"),
        ];
        for (form, text, refusal) in cases {
            assert_eq!(form.read(text), Err(refusal.to_owned()), "{text}");
        }
    }

    #[test]
    fn printed_value_parses_to_itself() {
        let cases = [
            (ValueFormat::Switch, "YES", "yes"),
            (ValueFormat::size(), "1kb", "1024"),
            (ValueFormat::SizeOrPercent, "5%", "5%"),
            (ValueFormat::duration(), "3600s", "1h"),
            (ValueFormat::duration(), "1200ms", "1200ms"),
            (ValueFormat::duration(), "0s", "0"),
            (ValueFormat::DurationOrNever, "NEVER", "never"),
            (ValueFormat::Choice(&["a", "b"]), "B", "b"),
        ];
        for (form, text, shown) in cases {
            let Ok(Value::Number(number)) = form.read(text) else { panic!("{text} is a number") };
            assert_eq!(form.show(number), shown);
        }
    }
}
