//! The 80-bit floating-point type of x86, in software.
//!
//! INCRBYFLOAT and HINCRBYFLOAT compute with C's `long double` in Redis, so their replies show its 64-bit mantissa:
//! `1.1 + 2.2` is printed as `3.3`, where doubles would give `3.3000000000000003`. This module gives the same results
//! on every architecture.

use num_bigint::BigUint;
use rustc_apfloat::{
    Float, FloatConvert, Round,
    ieee::{Double, X87DoubleExtended},
};

use super::{parse_exponent, parse_hex_mantissa_and_exponent, strip_sign_and_hex_prefix};

/// Printed digits after the decimal point, before trailing zeros are removed.
const PRINTED_DECIMALS: usize = 17;
/// The longest text that is parsed.
const MAX_CHARS: usize = 5 * 1024;
/// Limits the work: beyond this power of ten a number is out of range, whatever its digits are.
const EXPONENT_MAX: i64 = 16_000;

/// A `long double`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LongDouble(X87DoubleExtended);

impl LongDouble {
    /// Zero, the value of a missing key.
    pub const ZERO: Self = Self(X87DoubleExtended::ZERO);

    /// Parses a number like C's `strtold`, but the whole text must be a number.
    ///
    /// Accepts infinities and hexadecimal floats. Refuses NaN, spaces, trailing bytes and numbers out of range.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() >= MAX_CHARS {
            return None;
        }

        let unsigned = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
        let magnitude = if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
            X87DoubleExtended::INFINITY
        } else if let Some((_, hex)) = strip_sign_and_hex_prefix(text) {
            let (mantissa, exponent) = parse_hex_mantissa_and_exponent(hex)?;
            let number = X87DoubleExtended::from_u128(mantissa.into()).value.scalbn(exponent.try_into().ok()?);
            (mantissa == 0 || number.is_finite_non_zero()).then_some(number)?
        } else {
            parse_decimal(unsigned)?
        };
        Some(Self(if text.starts_with(b"-") { -magnitude } else { magnitude }))
    }

    /// A double, exactly: every double is a `long double`.
    pub fn from_f64(value: f64) -> Self {
        Self(Double::from_bits(value.to_bits().into()).convert(&mut false).value)
    }

    /// Whether this is neither an infinity nor NaN.
    pub fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// Appends the number in decimal, with 17 decimals and without trailing zeros. Never prints `-0`.
    pub fn write(self, out: &mut Vec<u8>) {
        let sign = if self.0.is_negative() { "-" } else { "" };
        if !self.is_finite() {
            return out.extend(if self.0.is_nan() { "nan".to_owned() } else { format!("{sign}inf") }.bytes());
        }

        // The number is `mantissa × 2^exponent`.
        let exponent = if self.0.is_zero() { 0 } else { self.0.ilogb() - 63 };
        let mantissa = self.0.abs().scalbn(-exponent).to_u128_r(64, Round::TowardZero, &mut true).value;
        let mut scaled = BigUint::from(mantissa * 10_u128.pow(PRINTED_DECIMALS as u32)) << exponent.max(0);
        if let Ok(dropped @ 1..) = u64::try_from(-exponent) {
            // Ties go to the even number.
            let rounds_up =
                scaled.bit(dropped - 1) && (scaled.bit(dropped) || scaled.trailing_zeros() < Some(dropped - 1));
            scaled = (scaled >> dropped) + u8::from(rounds_up);
        }

        let digits = format!("{scaled:0width$}", width = PRINTED_DECIMALS + 1);
        let (whole, fraction) = digits.split_at(digits.len() - PRINTED_DECIMALS);
        let sign = if scaled.bits() == 0 { "" } else { sign };
        out.extend(format!("{sign}{whole}.{fraction}").trim_end_matches('0').trim_end_matches('.').bytes());
    }
}

/// Parses digits with an optional point and exponent.
fn parse_decimal(text: &[u8]) -> Option<X87DoubleExtended> {
    let (number, exponent) = match text.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        Some(at) => (&text[..at], parse_exponent(&text[at + 1..])?),
        None => (text, 0),
    };

    let number = std::str::from_utf8(number).ok()?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    if digits.bytes().all(|byte| byte == b'0') {
        return Some(X87DoubleExtended::ZERO);
    }

    let exponent = Some(exponent - fraction.len() as i64).filter(|exponent| exponent.abs() <= EXPONENT_MAX)?;
    format!("{digits}e{exponent}").parse().ok().filter(|number: &X87DoubleExtended| number.is_finite_non_zero())
}

impl std::ops::Add for LongDouble {
    type Output = Self;

    /// The sum, rounded to nearest. An overflow gives an infinity. Infinities with different signs give NaN.
    fn add(self, other: Self) -> Self {
        Self((self.0 + other.0).value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sum(a: &str, b: &str) -> String {
        let total =
            LongDouble::parse(a.as_bytes()).expect("a number") + LongDouble::parse(b.as_bytes()).expect("a number");
        let mut out = Vec::new();
        total.write(&mut out);
        String::from_utf8(out).expect("ASCII")
    }

    #[test]
    fn sums_are_printed_as_by_the_x87() {
        let table = [
            ("0", "1.23", "1.23"),
            ("1.23", "0.77", "2"),
            ("2", "-0.1", "1.9"),
            ("1", "-1.1", "-0.1"),
            ("1.1", "2.2", "3.3"),
            ("3.0", "0.1", "3.1"),
            ("10.5", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("17179869184", "1.5", "17179869185.5"),
            ("17179869184", "17179869184", "34359738368"),
            ("0.0243902439024390244", "-0.0243902439024390244", "0"),
            ("0", "0.0000005", "0.0000005"),
            ("1e30", "0", "1000000000000000000024696061952"),
            ("0", "1e-30", "0"),
            ("-1e-30", "0", "0"),
            ("5e-18", "0", "0"),
            ("1.5e-17", "0", "0.00000000000000002"),
            ("0x10", "0x1p-1", "16.5"),
            ("9007199254740993", "0", "9007199254740993"),
            ("18446744073709551615", "1", "18446744073709551616"),
            ("18446744073709551616", "-1", "18446744073709551615"),
        ];
        for (a, b, expected) in table {
            assert_eq!(sum(a, b), expected, "{a} + {b}");
        }
    }

    #[test]
    fn doubles_print_their_exact_value_to_17_decimals() {
        let table = [
            (13.361389338970184, "13.36138933897018433"),
            (38.1155563954963, "38.11555639549629859"),
            (-0.5, "-0.5"),
            (3.0, "3"),
            (0.0, "0"),
            (-0.0, "0"),
            (5e-324, "0"),
            (f64::INFINITY, "inf"),
        ];

        for (value, expected) in table {
            let mut out = Vec::new();
            LongDouble::from_f64(value).write(&mut out);
            assert_eq!(out, expected.as_bytes(), "{value}");
        }
    }

    #[test]
    fn sums_with_infinities_are_infinite() {
        assert_eq!(sum("+inf", "1"), "inf");
        assert_eq!(sum("1", "-Infinity"), "-inf");
        assert_eq!(sum("inf", "-inf"), "nan");
        assert_eq!(sum("1e4932", "1e4932"), "inf");
        assert!(!LongDouble::parse(b"inf").expect("a number").is_finite());
    }

    #[test]
    fn range_equals_that_of_the_x87() {
        for text in ["1e4933", "-1e5000", "1e999999999999", "1e-4960", "1e-99999999999", "0x1p16384", "0x1p-16500"] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text}");
        }
        for text in ["1e4932", "1e-4950", "0x1p16383", "0x1p-16445", "0e99999999"] {
            assert!(LongDouble::parse(text.as_bytes()).is_some(), "{text}");
        }
    }

    #[test]
    fn texts_that_are_not_completely_a_number_are_refused() {
        for text in ["", " 1", "1 ", "nan", "1e", ".", "e1", "1.2.3", "v", "1\u{0}2", "+-1", "0x", "--1"] {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn sums_of_integers_are_exact(a: i32, b: i32) {
            let total = LongDouble::from_f64(a.into()) + LongDouble::from_f64(b.into());
            prop_assert_eq!(total, LongDouble::from_f64(f64::from(a) + f64::from(b)));
        }

        #[test]
        fn addition_commutes_and_self_subtraction_gives_zero(a in "-?[0-9]{1,18}\\.[0-9]{1,6}(e-?[0-9]{1,2})?", b in "-?[0-9]{1,9}\\.[0-9]{1,9}") {
            let x = LongDouble::parse(a.as_bytes()).expect("a number");
            let y = LongDouble::parse(b.as_bytes()).expect("a number");
            prop_assert_eq!(x + y, y + x);
            let negated = match a.strip_prefix('-') { Some(rest) => rest.to_owned(), None => format!("-{a}") };
            prop_assert_eq!(sum(&a, &negated), "0");
        }

        #[test]
        fn no_text_causes_a_panic(text in "[-+0-9.eEpPxXa-f]{0,24}") {
            let _ = LongDouble::parse(text.as_bytes());
        }
    }
}
