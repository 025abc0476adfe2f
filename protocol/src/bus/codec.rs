//! Encodes and decodes control messages between nodes. The only module that knows the serialization library.
//!
//! Requests, replies and effects do not pass through here: their modules encode them by hand, because they are on the
//! hot path.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use serde::{Serialize, de::DeserializeOwned};

/// The longest message in bytes. Also limits the memory that decoding may allocate, so a message with a false length is
/// refused before the allocation.
pub const MESSAGE_LEN_MAX: usize = 16 * 1024 * 1024;

type BincodeConfig = Configuration<LittleEndian, Varint, Limit<MESSAGE_LEN_MAX>>;

const BINCODE_CONFIG: BincodeConfig = bincode::config::standard().with_limit::<MESSAGE_LEN_MAX>();

/// Why a message could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The message cannot be encoded.
    #[error("a message cannot be encoded: {0}")]
    Encode(#[from] bincode::error::EncodeError),
    /// The bytes are not such a message, or come from a newer version.
    #[error("a message cannot be decoded: {0}")]
    Decode(#[from] bincode::error::DecodeError),
    /// The message is longer than [`MESSAGE_LEN_MAX`].
    #[error("a message of {len} bytes is too long: the limit is {MESSAGE_LEN_MAX}")]
    TooLong {
        /// The message's length in bytes.
        len: usize,
    },
    /// Bytes follow the message.
    #[error("{0} bytes follow a message")]
    Trailing(usize),
}

/// Encodes a message.
///
/// # Errors
/// The message is longer than [`MESSAGE_LEN_MAX`].
pub fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, CodecError> {
    let bytes = bincode::serde::encode_to_vec(message, BINCODE_CONFIG)?;
    if bytes.len() > MESSAGE_LEN_MAX {
        return Err(CodecError::TooLong { len: bytes.len() });
    }
    Ok(bytes)
}

/// Decodes a message that fills `bytes` completely.
///
/// # Errors
/// `bytes` are not such a message, or hold more than one.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (message, used) = bincode::serde::decode_from_slice(bytes, BINCODE_CONFIG)?;
    match bytes.len() - used {
        0 => Ok(message),
        rest => Err(CodecError::Trailing(rest)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoded_message_is_decoded_unchanged(message: (u64, String, Vec<Option<u16>>)) {
            let bytes = encode(&message).expect("a short message");
            prop_assert_eq!(decode::<(u64, String, Vec<Option<u16>>)>(&bytes).expect("it was encoded"), message);
        }

        #[test]
        fn decoding_any_bytes_never_panics(bytes: Vec<u8>) {
            let _ = decode::<(u64, Vec<String>, Option<Vec<u8>>)>(&bytes);
        }
    }

    #[test]
    fn false_length_is_refused_before_allocation() {
        let claim = encode(&(1_u64 << 40)).expect("a number");
        assert!(matches!(decode::<Vec<u8>>(&claim), Err(CodecError::Decode(_))));
    }

    #[test]
    fn trailing_bytes_are_an_error() {
        assert!(matches!(decode::<u8>(&[1, 2, 3]), Err(CodecError::Trailing(2))));
    }
}
