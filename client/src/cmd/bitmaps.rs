//! Commands for bits and integers inside strings.

use super::commands;
use crate::{BitFieldOp, Cmd, ToArg, ToArgs};

commands! {
    /// Returns the bit at an offset.
    getbit(key: impl ToArg, offset: u64) -> bool = Cmd::new("GETBIT").arg(key).arg(offset);
    /// Sets the bit at an offset, and returns the previous one.
    setbit(key: impl ToArg, offset: u64, bit: bool) -> bool =
        Cmd::new("SETBIT").arg(key).arg(offset).arg(u32::from(bit));
    /// Returns the number of bits that are 1.
    bitcount(key: impl ToArg) -> u64 = Cmd::new("BITCOUNT").arg(key);
    /// Returns the number of 1 bits in a range of bytes. Both ends are included. Negative offsets count from the end.
    bitcount_range(key: impl ToArg, start: i64, end: i64) -> u64 = Cmd::new("BITCOUNT").arg(key).arg(start).arg(end);
    /// Returns the offset of the first bit with this value, or -1 if there is none.
    bitpos(key: impl ToArg, bit: bool) -> i64 = Cmd::new("BITPOS").arg(key).arg(u32::from(bit));
    /// Like [`bitpos`], but only in a range of bytes. Both ends are included. Negative offsets count from the end.
    bitpos_range(key: impl ToArg, bit: bool, start: i64, end: i64) -> i64 =
        Cmd::new("BITPOS").arg(key).arg(u32::from(bit)).arg(start).arg(end);
    /// Combines strings bit by bit with `AND`, `OR`, `XOR` or `NOT`, stores the result under `to`, and returns its
    /// length in bytes. All keys must be in one slot.
    bitop(operation: &str, to: impl ToArg, keys: impl ToArgs) -> u64 =
        Cmd::new("BITOP").arg(operation).arg(to).add_args(keys);
    /// Reads and changes integers inside a string. Returns one result for each operation: a number, or `None` if that
    /// operation failed because of an overflow.
    bitfield(key: impl ToArg, operations: impl IntoIterator<Item = BitFieldOp>) -> Vec<Option<i64>> =
        bitfield_command(key, operations.into_iter().collect());
}

/// Uses BITFIELD_RO if all operations are reads, because replicas may serve it.
fn bitfield_command(key: impl ToArg, operations: Vec<BitFieldOp>) -> Cmd {
    let only_reads = operations.iter().all(|operation| matches!(operation, BitFieldOp::Get(..)));
    let cmd = if only_reads { Cmd::new("BITFIELD_RO") } else { Cmd::new("BITFIELD") };
    operations.into_iter().fold(cmd.arg(key), |cmd, operation| operation.add_to(cmd))
}
