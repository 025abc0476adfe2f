//! Numbers for scripts: the library `bit`, random numbers, and C's number format.

use std::{cell::Cell, rc::Rc};

use mlua::{Lua, MultiValue, Table, Value};

use crate::host::{CallbackResult, Failure, create_raising_function, number_arg, return_one};

/// Formats a number like C's `%.{precision}g`, which Lua and its libraries use.
pub(crate) fn format_like_printf_g(value: f64, precision: usize) -> String {
    if !value.is_finite() {
        return if value.is_nan() {
            "nan"
        } else if value > 0.0 {
            "inf"
        } else {
            "-inf"
        }
        .to_owned();
    }

    let precision = precision.max(1);
    let scientific = format!("{value:.*e}", precision - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);

    let trimmed = |digits: &str| match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => digits.to_owned(),
    };

    if (-4..precision as i32).contains(&exponent) {
        return trimmed(&format!("{value:.*}", (precision as i32 - 1 - exponent) as usize));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{}e{sign}{:02}", trimmed(mantissa), exponent.abs())
}

/// Rounds `value`, and returns its lowest 32 bits as a signed integer. As in LuaBitOp, adding 2⁵² + 2⁵¹ moves these
/// bits to the low end of the mantissa.
fn wrap_to_i32(value: f64) -> i32 {
    (value + 6_755_399_441_055_744.0).to_bits() as i32
}

type BinaryBitOp = fn(i32, i32) -> i32;
type Shift = fn(i32, u32) -> i32;
type UnaryBitOp = fn(i32) -> i32;

/// The library `bit`: operations on 32-bit integers.
pub(crate) fn bit_library(lua: &Lua) -> mlua::Result<Table> {
    let library = lua.create_table()?;

    let folds: [(&str, BinaryBitOp); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, fold) in folds {
        let run = move |lua: &Lua, args: MultiValue| -> CallbackResult {
            let mut bits = wrap_to_i32(number_arg(lua, &args, 0)?);
            for index in (1..args.len()).rev() {
                bits = fold(bits, wrap_to_i32(number_arg(lua, &args, index)?));
            }
            return_one(Value::Integer(bits.into()))
        };
        library.raw_set(name, create_raising_function(lua, run)?)?;
    }

    let shifts: [(&str, Shift); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| (bits as u32 >> by) as i32),
        ("arshift", |bits, by| bits >> by),
        ("rol", i32::rotate_left),
        ("ror", i32::rotate_right),
    ];
    for (name, shift) in shifts {
        let run = move |lua: &Lua, args: MultiValue| -> CallbackResult {
            let bits = number_arg(lua, &args, 0)?;
            let by = number_arg(lua, &args, 1)?;
            return_one(Value::Integer(shift(wrap_to_i32(bits), wrap_to_i32(by) as u32 & 31).into()))
        };
        library.raw_set(name, create_raising_function(lua, run)?)?;
    }

    let singles: [(&str, UnaryBitOp); 3] = [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", i32::swap_bytes)];
    for (name, change) in singles {
        let run = move |lua: &Lua, args: MultiValue| -> CallbackResult {
            return_one(Value::Integer(change(wrap_to_i32(number_arg(lua, &args, 0)?)).into()))
        };
        library.raw_set(name, create_raising_function(lua, run)?)?;
    }

    library.raw_set("tohex", create_raising_function(lua, tohex)?)?;
    Ok(library)
}

/// `bit.tohex(x [, digits])`. A negative number of digits selects uppercase.
fn tohex(lua: &Lua, args: MultiValue) -> CallbackResult {
    let bits = wrap_to_i32(number_arg(lua, &args, 0)?) as u32;
    let digits = if args.len() > 1 { wrap_to_i32(number_arg(lua, &args, 1)?) } else { 8 };
    let all = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    let shown = digits.unsigned_abs().min(8) as usize;
    return_one(Value::String(lua.create_string(&all[8 - shown..])?))
}

/// The state of the generator after `math.randomseed`. `None`: the script has set no seed.
pub(crate) type SeededRngState = Rc<Cell<Option<u64>>>;

/// A number from 0 up to 1. With a seed the generator is POSIX's `lrand48`, as in Redis.
fn next_random_fraction(seeded: &SeededRngState) -> f64 {
    let Some(state) = seeded.get() else { return fastrand::f64() };
    let state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
    seeded.set(Some(state));
    f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
}

/// Adds `random` and `randomseed`.
pub(crate) fn add_random_functions(lua: &Lua, host: &Table, seeded: &SeededRngState) -> mlua::Result<()> {
    let of_random = seeded.clone();
    let of_seed = seeded.clone();

    let random = move |lua: &Lua, args: MultiValue| -> CallbackResult {
        let share = next_random_fraction(&of_random);
        let whole = |index| number_arg(lua, &args, index).map(f64::trunc);
        let (from, to) = match args.len() {
            0 => return return_one(Value::Number(share)),
            1 => (1.0, whole(0)?),
            2 => (whole(0)?, whole(1)?),
            _ => return Err("wrong number of arguments".into()),
        };
        if from > to {
            return Err(Failure::Argument(args.len(), "interval is empty".into()));
        }
        return_one(Value::Number((share * (to - from + 1.0)).floor() + from))
    };
    host.raw_set("random", create_raising_function(lua, random)?)?;

    let seed = move |lua: &Lua, args: MultiValue| -> CallbackResult {
        let seed = number_arg(lua, &args, 0)? as i64 as u32;
        of_seed.set(Some(u64::from(seed) << 16 | 0x330e));
        Ok(MultiValue::new())
    };
    host.raw_set("randomseed", create_raising_function(lua, seed)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_as_c_does() {
        let cases = [
            (0.0, "0"),
            (-5000.0, "-5000"),
            (0.0003, "0.0003"),
            (1023.2, "1023.2"),
            (0.1, "0.1"),
            (1e20, "1e+20"),
            (12_345_678_901_234_567_890.0, "1.2345678901235e+19"),
            (0.000_012_3, "1.23e-05"),
            (99_999_999_999_999.9, "1e+14"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (value, text) in cases {
            assert_eq!(format_like_printf_g(value, 14), text);
        }
    }

    #[test]
    fn bits_are_those_of_a_signed_integer() {
        assert_eq!(wrap_to_i32(4_294_967_295.0), -1);
        assert_eq!(wrap_to_i32(-1.0), -1);
        assert_eq!(wrap_to_i32(2_147_483_648.0), i32::MIN);
        assert_eq!(wrap_to_i32(1.5), 2);
    }
}
