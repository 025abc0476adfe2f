//! Bitmaps: <https://valkey.io/commands/?group=bitmap>.
//!
//! Bit 0 is the highest bit of a string's first byte. Bits after the end count as clear.

mod bitfield;
mod bitop;

use std::ops::RangeInclusive;

use rondache_config::settings::Settings;
use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{key::Key, observer::EventClass, string::StringRef, util::number};

use super::{
    byte_range,
    ctx::{Ctx, HandlerList},
    string::peek_string,
};

/// The handlers of this command family, by command name.
pub(super) const HANDLERS: HandlerList = &[
    ("bitcount", bitcount),
    ("bitfield", bitfield::bitfield),
    ("bitfield_ro", bitfield::bitfield_ro),
    ("bitop", bitop::bitop),
    ("bitpos", bitpos),
    ("getbit", getbit),
    ("setbit", setbit),
];

/// `GETBIT key offset`
fn getbit(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let offset = parse_offset(args.get(2), ctx.settings)?;
    let key = ctx.key(args, 1);
    let byte = ctx.ks.read_string(&key)?.and_then(|string| string.byte_at(offset / 8)).unwrap_or(0);
    let bit = is_set(&[byte], offset % 8);
    ctx.reply.integer(i64::from(bit));
    Ok(())
}

/// `SETBIT key offset value`
fn setbit(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let offset = parse_offset(args.get(2), ctx.settings)?;
    let wanted = match args.get(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::coded("ERR bit is not an integer or out of range")),
    };

    let key = ctx.key(args, 1);
    let grew = grow_string_to_bit(ctx, &key, offset)?;
    let Some(byte) = ctx.ks.string_bytes_mut(&key)?.and_then(|bytes| bytes.get_mut(offset / 8)) else {
        return Ok(());
    };

    let mask = mask(offset);
    let was_set = *byte & mask != 0;
    if wanted {
        *byte |= mask;
    } else {
        *byte &= !mask;
    }

    if grew || was_set != wanted {
        ctx.notify_changed(&key, EventClass::STRING, "setbit");
    }
    ctx.reply.integer(i64::from(was_set));
    Ok(())
}

/// Makes a string long enough to hold a bit, and creates it if it is missing. Returns whether it was too short.
///
/// # Errors
/// The key holds a collection.
fn grow_string_to_bit(ctx: &mut Ctx<'_, '_>, key: &Key<'_>, offset: usize) -> Result<bool, CommandError> {
    let len = peek_string(ctx.ks, key)?.map_or(0, StringRef::len);
    let grows = offset / 8 >= len;
    if grows {
        ctx.lengthen_string(key, len, offset / 8 + 1)?;
    }
    Ok(grows)
}

/// `BITCOUNT key [start [end [BYTE | BIT]]]`
fn bitcount(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    if args.len() > 5 {
        return Err(CommandError::Syntax);
    }

    let start = if args.len() > 2 { args.integer(2)? } else { 0 };
    let unit = Unit::parse(args, 4)?;
    let end = if args.len() > 3 { args.integer(3)? } else { -1 };

    let key = ctx.key(args, 1);
    let value = ctx.ks.read_bytes(&key)?.unwrap_or_default();
    let count = match unit.bit_range(start, end, value.len()) {
        Some(range) if args.len() < 4 || !byte_range::is_reversed_negative_range(start, end) => {
            count_ones(&value, range)
        }
        _ => 0,
    };

    ctx.reply.count(count as usize);
    Ok(())
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
fn bitpos(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let wanted = match args.integer(2)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::coded("ERR The bit argument must be 1 or 0.")),
    };
    if args.len() > 6 {
        return Err(CommandError::Syntax);
    }

    let start = if args.len() > 3 { args.integer(3)? } else { 0 };
    let unit = Unit::parse(args, 5)?;
    let end = if args.len() > 4 { args.integer(4)? } else { -1 };

    let key = ctx.key(args, 1);
    let position = match ctx.ks.read_bytes(&key)? {
        // A missing key counts as an infinite sequence of clear bits.
        None => (!wanted).then_some(0),
        Some(value) => unit.bit_range(start, end, value.len()).and_then(|range| {
            // The bits after the end of the string count as clear, unless the client gave an end.
            let clear_behind = (!wanted && args.len() <= 4).then_some(value.len() * 8);
            find_bit(&value, wanted, range).or(clear_behind)
        }),
    };

    match position {
        Some(position) => ctx.reply.count(position),
        None => ctx.reply.integer(-1),
    }
    Ok(())
}

/// The unit of a range's indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    fn parse(args: &Args<'_>, index: usize) -> Result<Self, CommandError> {
        if args.len() <= index || args.is(index, "BYTE") {
            Ok(Self::Byte)
        } else if args.is(index, "BIT") {
            Ok(Self::Bit)
        } else {
            Err(CommandError::Syntax)
        }
    }

    /// The range of bits between two indexes in this unit.
    fn bit_range(self, start: i64, end: i64, bytes_len: usize) -> Option<RangeInclusive<usize>> {
        match self {
            Self::Bit => byte_range::resolve(start, end, bytes_len * 8),
            Self::Byte => {
                let bytes = byte_range::resolve(start, end, bytes_len)?;
                Some(bytes.start() * 8..=bytes.end() * 8 + 7)
            }
        }
    }
}

/// Parses a bit offset.
///
/// # Errors
/// It is not an integer, negative, or beyond the longest string that `proto-max-bulk-len` allows.
fn parse_offset(text: &[u8], settings: &Settings) -> Result<usize, CommandError> {
    check_offset(number::parse_i64(text), settings)
}

/// Parses the offset of a field of `bits` bits. `#n` means the n-th field of this width.
///
/// # Errors
/// As [`parse_offset`].
fn parse_field_offset(text: &[u8], bits: u32, settings: &Settings) -> Result<usize, CommandError> {
    match text {
        [b'#', number @ ..] => {
            check_offset(number::parse_i64(number).and_then(|number| number.checked_mul(i64::from(bits))), settings)
        }
        _ => parse_offset(text, settings),
    }
}

fn check_offset(offset: Option<i64>, settings: &Settings) -> Result<usize, CommandError> {
    offset
        .and_then(|offset| usize::try_from(offset).ok())
        .filter(|offset| offset / 8 < settings.bulk_len_max)
        .ok_or(CommandError::coded("ERR bit offset is not an integer or out of range"))
}

fn is_set(bytes: &[u8], offset: usize) -> bool {
    bytes.get(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

/// The bit's mask in its byte.
const fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// The number of set bits in the range, which must be within `bytes`.
fn count_ones(bytes: &[u8], range: RangeInclusive<usize>) -> u64 {
    let first = *range.start() / 8;
    let last = *range.end() / 8;
    let Some(covered) = bytes.get(first..=last) else { return 0 };
    let outside = |byte: u8, outside: u8| u64::from((byte & outside).count_ones());
    let before = outside(bytes[first], !mask_from_bit(*range.start()));
    let behind = outside(bytes[last], !mask_through_bit(*range.end()));
    count_all_ones(covered) - before - behind
}

fn count_all_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let in_words: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    in_words + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// The offset of the first bit in the range with the value `wanted`. The range must be within `bytes`.
fn find_bit(bytes: &[u8], wanted: bool, range: RangeInclusive<usize>) -> Option<usize> {
    let first = *range.start() / 8;
    let last = *range.end() / 8;
    // XOR with `flip` turns the wanted bits into ones, so that one search finds both values.
    let flip = if wanted { 0 } else { 0xff };
    let first_one = |at: usize, byte: u8| (byte != 0).then(|| at * 8 + byte.leading_zeros() as usize);

    let head = (bytes.get(first)? ^ flip) & mask_from_bit(*range.start());
    if first == last {
        return first_one(first, head & mask_through_bit(*range.end()));
    }

    first_one(first, head)
        .or_else(|| {
            let middle = bytes.get(first + 1..last)?;
            let at = first_other_than(middle, flip)?;
            first_one(first + 1 + at, middle[at] ^ flip)
        })
        .or_else(|| first_one(last, (bytes.get(last)? ^ flip) & mask_through_bit(*range.end())))
}

/// The index of the first byte that is not `byte`.
fn first_other_than(bytes: &[u8], byte: u8) -> Option<usize> {
    let (words, _) = bytes.as_chunks::<8>();
    let skipped = words.iter().take_while(|word| **word == [byte; 8]).count() * 8;
    bytes[skipped..].iter().position(|&other| other != byte).map(|at| skipped + at)
}

/// The mask of a byte's bits from `offset` to the byte's end.
const fn mask_from_bit(offset: usize) -> u8 {
    0xff >> (offset % 8)
}

/// The mask of a byte's bits from its start up to and including `offset`.
const fn mask_through_bit(offset: usize) -> u8 {
    !(0x7f >> (offset % 8))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_offset_ends_with_the_longest_string() {
        let settings = Settings { bulk_len_max: 4, ..Settings::default() };
        assert_eq!(parse_offset(b"31", &settings), Ok(31));
        for text in [&b"32"[..], b"-1", b"1.5", b"", b"#1", b"9223372036854775808"] {
            assert!(parse_offset(text, &settings).is_err(), "{}", text.escape_ascii());
        }
    }

    #[test]
    fn numbered_field_follows_the_previous_ones() {
        let settings = Settings::default();
        assert_eq!(parse_field_offset(b"#3", 5, &settings), Ok(15));
        assert_eq!(parse_field_offset(b"3", 5, &settings), Ok(3));
        assert!(parse_field_offset(b"#9223372036854775807", 64, &settings).is_err());
        assert!(parse_field_offset(b"##1", 5, &settings).is_err());
    }

    #[test]
    fn the_first_bit_is_the_highest() {
        assert!(is_set(&[0x80], 0) && !is_set(&[0x80], 1) && !is_set(&[0x80], 8));
        assert!(is_set(&[0, 0x01], 15));
    }

    proptest! {
        #[test]
        fn count_and_find_equal_a_check_of_every_bit(
            bytes in prop_oneof![
                proptest::collection::vec(any::<u8>(), 1..40),
                proptest::collection::vec(prop_oneof![Just(0u8), Just(0xff), Just(0x10)], 1..40),
            ],
            ends: (usize, usize),
        ) {
            let a = ends.0 % (bytes.len() * 8);
            let b = ends.1 % (bytes.len() * 8);
            let range = a.min(b)..=a.max(b);

            let ones = range.clone().filter(|&offset| is_set(&bytes, offset)).count() as u64;
            prop_assert_eq!(count_ones(&bytes, range.clone()), ones);

            for wanted in [false, true] {
                let first = range.clone().find(|&offset| is_set(&bytes, offset) == wanted);
                prop_assert_eq!(find_bit(&bytes, wanted, range.clone()), first);
            }
        }
    }
}
