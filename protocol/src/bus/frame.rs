//! The frames of a connection between nodes.
//!
//! ```text
//! 0        4      5       6          8          12
//! | length | kind | flags | reserved | checksum | payload …
//! ```
//! Little-endian. `length` counts the payload. The checksum is the low half of the payload's xxh3, with kind and flags
//! folded in: TCP's own checksum has only 16 bits, and a cache must not store damaged values.
//!
//! Kinds below [`FIRST_POST_HANDSHAKE_KIND`] belong to the handshake. What the others mean depends on the connection's
//! purpose.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// Bytes before a frame's payload.
pub const HEADER_LEN: usize = 12;

/// The first kind that the protocols after the handshake may use.
pub const FIRST_POST_HANDSHAKE_KIND: u8 = 16;

/// A frame that is being written: see [`begin`].
#[derive(Debug)]
#[must_use = "a frame without its header is garbage: finish it"]
pub struct UnfinishedFrame {
    start: usize,
    kind: u8,
    flags: u8,
}

/// A received frame. Borrows from the read buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The kind.
    pub kind: u8,
    /// Flags, whose meaning depends on the kind.
    pub flags: u8,
    /// The payload.
    pub payload: &'a [u8],
}

/// A frame's header, for callers that read it separately from the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Bytes of the payload.
    pub len: usize,
    /// The kind.
    pub kind: u8,
    /// Flags, whose meaning depends on the kind.
    pub flags: u8,
    checksum: u32,
}

/// Why a frame is refused. The position of the next frame is unknown: close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The payload is longer than is allowed here.
    #[error("a frame of {len} bytes is too long: the limit is {len_max}")]
    TooLong {
        /// The length in the header.
        len: usize,
        /// The limit.
        len_max: usize,
    },
    /// The checksum does not match the payload.
    #[error("a frame of kind {kind} is damaged: its checksum is wrong")]
    BadChecksum {
        /// The frame's kind.
        kind: u8,
    },
}

impl Header {
    /// Reads a header.
    ///
    /// # Errors
    /// The payload is longer than `len_max`.
    pub fn decode(bytes: &[u8; HEADER_LEN], len_max: usize) -> Result<Self, FrameError> {
        let [l0, l1, l2, l3, kind, flags, _, _, c0, c1, c2, c3] = *bytes;
        let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if len > len_max {
            return Err(FrameError::TooLong { len, len_max });
        }
        Ok(Self { len, kind, flags, checksum: u32::from_le_bytes([c0, c1, c2, c3]) })
    }

    /// Checks the payload against the checksum.
    ///
    /// # Errors
    /// The checksum does not match the payload.
    pub fn verify_checksum<'a>(&self, payload: &'a [u8]) -> Result<Frame<'a>, FrameError> {
        if checksum(self.kind, self.flags, payload) != self.checksum {
            return Err(FrameError::BadChecksum { kind: self.kind });
        }
        Ok(Frame { kind: self.kind, flags: self.flags, payload })
    }
}

fn checksum(kind: u8, flags: u8, payload: &[u8]) -> u32 {
    fold_hash(kind, flags, xxh3_64(payload))
}

fn fold_hash(kind: u8, flags: u8, hash: u64) -> u32 {
    (hash as u32) ^ u32::from_le_bytes([kind, flags, 0, 0])
}

/// A frame whose payload is checked as it arrives, but not stored.
pub struct SkippedFrame {
    header: Header,
    hasher: Box<Xxh3>,
    /// The bytes of the payload that have not arrived yet.
    pub missing_len: usize,
}

impl SkippedFrame {
    /// Begins behind the header.
    #[must_use]
    pub fn new(header: Header) -> Self {
        Self { header, hasher: Box::default(), missing_len: header.len }
    }

    /// Takes the next bytes of the payload, `missing_len` at most.
    ///
    /// # Errors
    /// They were the last, and the checksum does not match.
    pub fn skip(&mut self, bytes: &[u8]) -> Result<(), FrameError> {
        self.hasher.update(bytes);
        self.missing_len -= bytes.len();
        let Header { kind, flags, checksum, .. } = self.header;
        let is_damaged = self.missing_len == 0 && fold_hash(kind, flags, self.hasher.digest()) != checksum;
        if is_damaged { Err(FrameError::BadChecksum { kind }) } else { Ok(()) }
    }
}

/// Begins a frame at the end of `out`; the payload is appended there, then [`finish`] writes the header.
pub fn begin(out: &mut Vec<u8>, kind: u8, flags: u8) -> UnfinishedFrame {
    out.extend_from_slice(&[0; HEADER_LEN]);
    UnfinishedFrame { start: out.len(), kind, flags }
}

/// Writes the header of a frame whose payload ends at the end of `out`.
///
/// # Errors
/// The payload is longer than `len_max`. The frame is removed from `out`.
pub fn finish(out: &mut Vec<u8>, begun: UnfinishedFrame, len_max: usize) -> Result<(), FrameError> {
    let UnfinishedFrame { start, kind, flags } = begun;
    let len = out.len() - start;
    let (true, Ok(len_word)) = (len <= len_max, u32::try_from(len)) else {
        out.truncate(start - HEADER_LEN);
        return Err(FrameError::TooLong { len, len_max });
    };

    let sum = checksum(kind, flags, &out[start..]);
    let header = &mut out[start - HEADER_LEN..start];
    header[..4].copy_from_slice(&len_word.to_le_bytes());
    header[4] = kind;
    header[5] = flags;
    header[8..].copy_from_slice(&sum.to_le_bytes());
    Ok(())
}

/// Appends a whole frame to `out`.
///
/// # Errors
/// The payload is longer than `len_max`.
pub fn encode(out: &mut Vec<u8>, kind: u8, flags: u8, payload: &[u8], len_max: usize) -> Result<(), FrameError> {
    let begun = begin(out, kind, flags);
    out.extend_from_slice(payload);
    finish(out, begun, len_max)
}

/// Returns the first frame of `buf` and its whole length, or `None` if more bytes are needed.
///
/// # Errors
/// The frame is damaged, or longer than `len_max`. The position of the next frame is unknown then.
pub fn decode(buf: &[u8], len_max: usize) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
    let Some((header, rest)) = buf.split_first_chunk::<HEADER_LEN>() else {
        return Ok(None);
    };
    let header = Header::decode(header, len_max)?;
    let Some(payload) = rest.get(..header.len) else {
        return Ok(None);
    };
    Ok(Some((header.verify_checksum(payload)?, HEADER_LEN + header.len)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEN_MAX: usize = 1 << 20;

    proptest! {
        #[test]
        fn frames_are_decoded_unchanged_from_any_pieces(
            frames in prop::collection::vec((any::<u8>(), any::<u8>(), prop::collection::vec(any::<u8>(), 0..300)), 0..6),
            chunk in 1_usize..100,
        ) {
            let mut wire = Vec::new();
            for (kind, flags, payload) in &frames {
                encode(&mut wire, *kind, *flags, payload, LEN_MAX).expect("a short frame");
            }

            let mut buf = Vec::new();
            let mut got = Vec::new();
            for bytes in wire.chunks(chunk) {
                buf.extend_from_slice(bytes);
                while let Some((frame, used)) = decode(&buf, LEN_MAX).expect("an undamaged frame") {
                    got.push((frame.kind, frame.flags, frame.payload.to_vec()));
                    buf.drain(..used);
                }
            }

            prop_assert!(buf.is_empty());
            prop_assert_eq!(got, frames);
        }

        #[test]
        fn decoding_any_bytes_never_panics(bytes: Vec<u8>) {
            let _ = decode(&bytes, 64);
        }

        #[test]
        fn flipped_bit_in_kind_flags_or_payload_is_detected(
            payload in prop::collection::vec(any::<u8>(), 1..100), at: prop::sample::Index, bit in 0..8_u32,
        ) {
            let mut wire = Vec::new();
            encode(&mut wire, 20, 0, &payload, LEN_MAX).expect("a short frame");
            let places: Vec<usize> = (4..6).chain(HEADER_LEN..wire.len()).collect();
            wire[places[at.index(places.len())]] ^= 1_u8 << bit;
            let noticed = matches!(decode(&wire, LEN_MAX), Err(FrameError::BadChecksum { .. }));
            prop_assert!(noticed);
        }
    }

    #[test]
    fn too_long_frame_is_refused_by_its_header() {
        let mut wire = 101_u32.to_le_bytes().to_vec();
        wire.resize(HEADER_LEN, 0);
        assert_eq!(decode(&wire, 100), Err(FrameError::TooLong { len: 101, len_max: 100 }));
    }

    #[test]
    fn too_long_frame_is_removed_from_the_buffer() {
        let mut out = b"before".to_vec();
        assert!(encode(&mut out, 1, 0, &[0; 11], 10).is_err());
        assert_eq!(out, b"before");
    }
}
