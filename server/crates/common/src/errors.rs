//! The store's errors that reach clients.

use thiserror::Error;

/// The key holds another type than the command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
pub struct WrongType;

/// Why a payload is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RestoreError {
    /// The footer is missing, or has an unknown version or a wrong checksum.
    #[error("ERR DUMP payload version or checksum are wrong")]
    Footer,
    /// The checksum is right, but the value is malformed or has an unknown type.
    #[error("ERR Bad data format")]
    Format,
    /// The decompressed value exceeds `RestoreChecks::expanded_len_max`, which the caller has set below its default.
    /// The field is that limit.
    #[error("the payload has more than {0} bytes when it is decompressed")]
    TooLarge(usize),
}

/// Why a string is not a HyperLogLog. The texts are those of Redis.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum HllError {
    /// The header is invalid, or the length does not fit the encoding.
    #[error("WRONGTYPE Key is not a valid HyperLogLog string value.")]
    NotHll,
    /// The header is valid, but the registers cannot be read.
    #[error("INVALIDOBJ Corrupted HLL object detected")]
    Corrupted,
}

/// Why no subsequence was computed. The texts are those of Redis.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum LcsError {
    /// A string is longer than the table's 32-bit cells can count.
    #[error("String too long for LCS")]
    TooLong,
    /// The table would take more memory than a client may send in one argument.
    #[error("Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")]
    TooMuchMemory,
}
