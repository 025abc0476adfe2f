//! BITOP: combines strings bit by bit.

use std::sync::Arc;

use rondache_request::{
    args::Args,
    error::{CommandError, CommandResult},
};
use rondache_store::{
    keyspace::Ttl,
    observer::EventClass,
    string::{LongString, StringRef},
};

use crate::handlers::ctx::Ctx;

/// How BITOP combines the bits of its source strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// A result bit is set if it is set in the first string and in no other.
    Diff,
    /// A result bit is set if it is clear in the first string and set in any other.
    Diff1,
    /// A result bit is set if it is set in the first string and in at least one other.
    AndOr,
    /// A result bit is set if it is set in exactly one string.
    One,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("NOT", Operation::Not),
    ("DIFF", Operation::Diff),
    ("DIFF1", Operation::Diff1),
    ("ANDOR", Operation::AndOr),
    ("ONE", Operation::One),
];

/// `BITOP operation destination key [key …]`
pub(super) fn bitop(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let &(name, operation) = OPERATIONS.iter().find(|(name, _)| args.is(1, name)).ok_or(CommandError::Syntax)?;
    let sources = args.len() - 3;
    match operation {
        Operation::Not if sources != 1 => {
            return Err(CommandError::coded("ERR BITOP NOT must be called with a single source key."));
        }
        Operation::Diff | Operation::Diff1 | Operation::AndOr if sources < 2 => {
            return Err(CommandError::err(format_args!("BITOP {name} must be called with at least two source keys.")));
        }
        _ => {}
    }

    let strings: Vec<_> = ctx.read_strings_from_arg(args, 3)?.into_iter().map(Option::unwrap_or_default).collect();
    let combined = combine(operation, &strings);
    let len = combined.len();

    let destination = ctx.key(args, 2);
    if !combined.is_empty() {
        ctx.ks.put_shared_string(&destination, Arc::new(LongString::from_vec(combined)), Ttl::Clear);
        ctx.notify_changed(&destination, EventClass::STRING, "set");
    } else if ctx.ks.remove(&destination) {
        ctx.notify_changed(&destination, EventClass::GENERIC, "del");
    }

    ctx.reply.count(len);
    Ok(())
}

/// Combines strings. Shorter ones are padded with clear bits.
fn combine(operation: Operation, strings: &[StringRef<'_>]) -> Vec<u8> {
    let len = strings.iter().map(|string| string.len()).max().unwrap_or(0);
    let Some((&first, others)) = strings.split_first() else { return Vec::new() };
    let mut result = first.joined().into_owned();
    result.resize(len, 0);

    match operation {
        Operation::Not => result.iter_mut().for_each(|byte| *byte = !*byte),
        Operation::And => others.iter().for_each(|other| bitwise_and_into(&mut result, &other.joined())),
        Operation::Or => others.iter().for_each(|other| combine_bytes_into(&mut result, &other.joined(), |a, b| a | b)),
        Operation::Xor => {
            others.iter().for_each(|other| combine_bytes_into(&mut result, &other.joined(), |a, b| a ^ b))
        }
        Operation::Diff => combine_bytes_into(&mut result, &bitwise_or_all(others, len), |first, any| first & !any),
        Operation::Diff1 => combine_bytes_into(&mut result, &bitwise_or_all(others, len), |first, any| !first & any),
        Operation::AndOr => combine_bytes_into(&mut result, &bitwise_or_all(others, len), |first, any| first & any),
        Operation::One => {
            let mut twice = vec![0; len];
            for other in others {
                for ((once, twice), byte) in result.iter_mut().zip(&mut twice).zip(&*other.joined()) {
                    *twice |= *once & byte;
                    *once |= byte;
                }
            }
            combine_bytes_into(&mut result, &twice, |once, twice| once & !twice);
        }
    }
    result
}

/// Combines `other` into `result`, up to the end of `other`.
fn combine_bytes_into(result: &mut [u8], other: &[u8], combine: impl Fn(u8, u8) -> u8) {
    for (byte, &other) in result.iter_mut().zip(other) {
        *byte = combine(*byte, other);
    }
}

fn bitwise_and_into(result: &mut [u8], other: &[u8]) {
    let (common, behind) = result.split_at_mut(other.len().min(result.len()));
    combine_bytes_into(common, other, |a, b| a & b);
    behind.fill(0);
}

fn bitwise_or_all(strings: &[StringRef<'_>], len: usize) -> Vec<u8> {
    let mut any = vec![0; len];
    strings.iter().for_each(|string| combine_bytes_into(&mut any, &string.joined(), |a, b| a | b));
    any
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::handlers::bitmap::is_set;

    /// The result for one bit.
    fn expected(operation: Operation, bits: &[bool]) -> bool {
        let first = bits[0];
        let others = &bits[1..];
        let any = others.contains(&true);
        match operation {
            Operation::And => !bits.contains(&false),
            Operation::Or => first || any,
            Operation::Xor => bits.iter().filter(|&&bit| bit).count() % 2 == 1,
            Operation::Not => !first,
            Operation::Diff => first && !any,
            Operation::Diff1 => !first && any,
            Operation::AndOr => first && any,
            Operation::One => bits.iter().filter(|&&bit| bit).count() == 1,
        }
    }

    proptest! {
        #[test]
        fn every_bit_follows_the_definition_of_the_operation(
            strings in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..20), 1..6),
        ) {
            let strings: Vec<&[u8]> = strings.iter().map(Vec::as_slice).collect();
            for (name, operation) in OPERATIONS {
                let result = combine(operation, &Vec::from_iter(strings.iter().map(|string| StringRef::Whole(string))));
                prop_assert_eq!(result.len(), strings.iter().map(|string| string.len()).max().unwrap_or(0));
                for offset in 0..result.len() * 8 {
                    let bits: Vec<bool> = strings.iter().map(|string| is_set(string, offset)).collect();
                    prop_assert_eq!(is_set(&result, offset), expected(operation, &bits), "{} at {}", name, offset);
                }
            }
        }
    }
}
