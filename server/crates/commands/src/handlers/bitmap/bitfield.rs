//! BITFIELD and BITFIELD_RO: integers of any width at any bit offset.

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{observer::EventClass, util::number};

use super::{grow_string_to_bit, parse_field_offset};
use crate::handlers::ctx::Ctx;

/// One of a command's operations.
#[derive(Clone, Copy)]
struct Operation {
    action: Action,
    field: FieldType,
    offset: usize,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

impl Operation {
    fn is_write(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    /// The field's last bit.
    fn last_bit(&self) -> usize {
        self.offset + self.field.bits as usize - 1
    }

    /// The reply of a write, and the value that it stores. `None` if the value overflows and the command asked for
    /// `OVERFLOW FAIL`.
    fn reply_and_new_value(&self, old: i64) -> Option<(i64, i64)> {
        match self.action {
            Action::Get => Some((old, old)),
            Action::Set(value, overflow) => {
                self.field.apply_overflow(self.field.widen_set_argument(value), overflow).map(|new| (old, new))
            }
            Action::Increment(by, overflow) => {
                self.field.apply_overflow(i128::from(old) + i128::from(by), overflow).map(|new| (new, new))
            }
        }
    }
}

/// `BITFIELD key [GET type offset | SET type offset value | INCRBY type offset increment | OVERFLOW WRAP|SAT|FAIL …]`
pub(super) fn bitfield(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let operations = parse_operations(ctx, args)?;
    match operations.iter().filter(|operation| operation.is_write()).map(Operation::last_bit).max() {
        Some(last_bit) => run_operations_with_writes(ctx, args, &operations, last_bit),
        None => run_read_only_operations(ctx, args, &operations),
    }
}

/// `BITFIELD_RO key [GET type offset …]`
pub(super) fn bitfield_ro(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let operations = parse_operations(ctx, args)?;
    if operations.iter().any(Operation::is_write) {
        return Err(CommandError::coded("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    run_read_only_operations(ctx, args, &operations)
}

fn parse_operations(ctx: &Ctx<'_, '_>, args: &Args<'_>) -> Result<Vec<Operation>, CommandError> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut at = 2;
    while at < args.len() {
        let operands = args.len() - at - 1;
        if args.is(at, "OVERFLOW") && operands >= 1 {
            overflow = parse_overflow(args, at + 1)?;
            at += 2;
            continue;
        }

        let is_get = args.is(at, "GET") && operands >= 2;
        let is_set = args.is(at, "SET") && operands >= 3;
        let is_increment = args.is(at, "INCRBY") && operands >= 3;
        if !is_get && !is_set && !is_increment {
            return Err(CommandError::Syntax);
        }

        let field = FieldType::parse(args.get(at + 1))?;
        let offset = parse_field_offset(args.get(at + 2), field.bits, ctx.settings)?;
        let action = if is_get {
            Action::Get
        } else if is_set {
            Action::Set(args.integer(at + 3)?, overflow)
        } else {
            Action::Increment(args.integer(at + 3)?, overflow)
        };

        operations.push(Operation { action, field, offset });
        at += if is_get { 3 } else { 4 };
    }

    Ok(operations)
}

fn parse_overflow(args: &Args<'_>, index: usize) -> Result<Overflow, CommandError> {
    if args.is(index, "WRAP") {
        Ok(Overflow::Wrap)
    } else if args.is(index, "SAT") {
        Ok(Overflow::Saturate)
    } else if args.is(index, "FAIL") {
        Ok(Overflow::Fail)
    } else {
        Err(CommandError::coded("ERR Invalid OVERFLOW type specified"))
    }
}

fn run_read_only_operations(ctx: &mut Ctx<'_, '_>, args: &Args<'_>, operations: &[Operation]) -> CommandResult {
    let key = ctx.key(args, 1);
    let bytes = ctx.ks.read_bytes(&key)?.unwrap_or_default();
    ctx.reply.array(operations.len());
    for operation in operations {
        ctx.reply.integer(operation.field.read(&bytes, operation.offset));
    }
    Ok(())
}

fn run_operations_with_writes(
    ctx: &mut Ctx<'_, '_>,
    args: &Args<'_>,
    operations: &[Operation],
    last_bit: usize,
) -> CommandResult {
    let key = ctx.key(args, 1);
    let mut has_changed = grow_string_to_bit(ctx, &key, last_bit)?;
    let bytes = ctx.ks.string_bytes_mut(&key)?.unwrap_or_default();

    ctx.reply.array(operations.len());
    for operation in operations {
        let old = operation.field.read(bytes, operation.offset);
        match operation.reply_and_new_value(old) {
            None => ctx.reply.null(),
            Some((answer, new)) => {
                ctx.reply.integer(answer);
                if new != old {
                    operation.field.write(bytes, operation.offset, new);
                    has_changed = true;
                }
            }
        }
    }

    if has_changed {
        ctx.keep_first_ttl_exact(&key);
        ctx.notify_changed(&key, EventClass::STRING, "setbit");
    }
    Ok(())
}

/// The type of a field: `i1` to `i64`, `u1` to `u63`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FieldType {
    is_signed: bool,
    bits: u32,
}

/// The treatment of a value that does not fit into its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    /// Keep the lowest bits.
    Wrap,
    /// Store the nearest value that fits.
    Saturate,
    /// Store nothing.
    Fail,
}

impl FieldType {
    /// Parses a type.
    ///
    /// # Errors
    /// It is not a valid type.
    fn parse(text: &[u8]) -> Result<Self, CommandError> {
        const INVALID: CommandError = CommandError::coded(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        );
        let (is_signed, bits_max, bits) = match text {
            [b'i', bits @ ..] => (true, 64, bits),
            [b'u', bits @ ..] => (false, 63, bits),
            _ => return Err(INVALID),
        };
        match number::parse_i64(bits) {
            Some(bits) if (1..=bits_max).contains(&bits) => Ok(Self { is_signed, bits: bits as u32 }),
            _ => Err(INVALID),
        }
    }

    /// The value of the field at a bit offset. Bits after the end of `bytes` are zero.
    fn read(self, bytes: &[u8], offset: usize) -> i64 {
        // A field of 64 bits can span nine bytes.
        let window =
            (0..9).fold(0u128, |window, at| window << 8 | u128::from(bytes.get(offset / 8 + at).copied().unwrap_or(0)));
        let value = window >> (72 - (offset % 8) as u32 - self.bits) & self.mask();
        self.sign_extend_if_signed(value)
    }

    /// Writes the field at a bit offset. Bytes after the end of `bytes` are not written.
    fn write(self, bytes: &mut [u8], offset: usize, value: i64) {
        let shift = 72 - (offset % 8) as u32 - self.bits;
        let mask = self.mask() << shift;
        let value = (u128::from(value as u64) & self.mask()) << shift;
        for at in 0..9 {
            let mask = (mask >> (64 - at * 8)) as u8;
            let value = (value >> (64 - at * 8)) as u8;
            if mask != 0
                && let Some(byte) = bytes.get_mut(offset / 8 + at)
            {
                *byte = *byte & !mask | value;
            }
        }
    }

    /// The value that a field stores for `value`. `None` if it overflows and `overflow` is `Fail`.
    fn apply_overflow(self, value: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = self.bounds();
        if (min..=max).contains(&value) {
            return Some(value as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.sign_extend_if_signed(value as u128 & self.mask())),
            Overflow::Saturate => Some(value.clamp(min, max) as i64),
            Overflow::Fail => None,
        }
    }

    /// Widens the argument of `BITFIELD … SET`. For an unsigned field, a negative argument is reinterpreted as a `u64`.
    const fn widen_set_argument(self, value: i64) -> i128 {
        if self.is_signed { value as i128 } else { value as u64 as i128 }
    }

    const fn mask(self) -> u128 {
        (1 << self.bits) - 1
    }

    const fn bounds(self) -> (i128, i128) {
        if self.is_signed { (-1 << (self.bits - 1), (1 << (self.bits - 1)) - 1) } else { (0, (1 << self.bits) - 1) }
    }

    /// The field's bits as a number.
    const fn sign_extend_if_signed(self, bits: u128) -> i64 {
        if self.is_signed {
            let unused = 64 - self.bits;
            ((bits as u64) << unused) as i64 >> unused
        } else {
            bits as i64
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::handlers::bitmap::is_set;

    fn field(text: &str) -> FieldType {
        FieldType::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn types_are_limited_to_the_range_of_i64() {
        assert_eq!(field("i64"), FieldType { is_signed: true, bits: 64 });
        assert_eq!(field("u63"), FieldType { is_signed: false, bits: 63 });
        for text in ["u64", "i65", "u0", "i", "", "8", "u08", "u-1", "U8"] {
            assert!(FieldType::parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn the_documented_layout_is_kept() {
        let mut bytes = [0; 2];
        field("u5").write(&mut bytes, 7, 23);
        assert_eq!(bytes, [0b0000_0001, 0b0111_0000]);
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        use Overflow::{Fail, Saturate, Wrap};
        let cases = [
            ("u8", 256, Some(0), Some(255)),
            ("u8", -1, Some(255), Some(0)),
            ("i8", 128, Some(-128), Some(127)),
            ("i8", -129, Some(127), Some(-128)),
            ("i64", i128::from(i64::MAX) + 1, Some(i64::MIN), Some(i64::MAX)),
            ("i64", i128::from(i64::MIN) - 1, Some(i64::MAX), Some(i64::MIN)),
            ("u63", 1 << 63, Some(0), Some(i64::MAX)),
        ];

        for (text, value, wrapped, saturated) in cases {
            assert_eq!(field(text).apply_overflow(value, Wrap), wrapped, "{text} {value}");
            assert_eq!(field(text).apply_overflow(value, Saturate), saturated, "{text} {value}");
            assert_eq!(field(text).apply_overflow(value, Fail), None, "{text} {value}");
        }
        assert_eq!(field("i8").apply_overflow(-128, Fail), Some(-128));
    }

    #[test]
    fn negative_number_wraps_in_an_unsigned_field() {
        assert_eq!(field("u8").apply_overflow(field("u8").widen_set_argument(-1), Overflow::Saturate), Some(255));
        assert_eq!(field("u8").apply_overflow(field("u8").widen_set_argument(-2), Overflow::Wrap), Some(254));
        assert_eq!(field("i8").apply_overflow(field("i8").widen_set_argument(-1), Overflow::Fail), Some(-1));
    }

    proptest! {
        #[test]
        fn written_field_is_read_unchanged_and_other_bits_stay(
            bytes: [u8; 12], offset in 0usize..24, bits in 1u32..=64, is_signed: bool, value: i64,
        ) {
            let field = FieldType { is_signed, bits: if is_signed { bits } else { bits.min(63) } };
            let value = field.apply_overflow(field.widen_set_argument(value), Overflow::Wrap).unwrap();
            let mut written = bytes;
            field.write(&mut written, offset, value);
            prop_assert_eq!(field.read(&written, offset), value);
            for at in (0..96).filter(|at| !(offset..offset + field.bits as usize).contains(at)) {
                prop_assert_eq!(is_set(&written, at), is_set(&bytes, at));
            }
        }
    }
}
