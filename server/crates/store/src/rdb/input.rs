//! Decodes lengths and strings, from a payload in memory or from a stream of bytes.

use std::{
    borrow::Cow,
    io::{self, Read},
};

use rondache_protocol::time::UnixTime;

use super::{lzf, reader::Malformed};
use crate::util::crc64;

/// The longest string of a file. No server writes a longer one, so a larger length means corruption.
const STRING_LEN_MAX: usize = u32::MAX as usize;
/// The bytes that are read from a stream at once.
const READ_LEN: usize = 256 * 1024;

/// The bytes that remain to be decoded. A slice that it returns is valid until the next call.
pub(super) struct Input<'a> {
    buffer: Cow<'a, [u8]>,
    /// The bytes of the buffer from `at` to `end` have not been decoded.
    at: usize,
    end: usize,
    stream: Option<StreamSource<'a>>,
    /// How many more bytes decompression may produce. `None`: a string has exceeded the limit, and was refused.
    pub(super) expansion_left: Option<usize>,
}

struct StreamSource<'a> {
    source: &'a mut dyn Read,
    /// The checksum of the bytes that were decoded and dropped from the buffer. `passed` counts them.
    checksum: crc64::Digest,
    passed: u64,
    failure: Option<io::Error>,
}

enum LengthOrEncoding {
    Plain(u64),
    /// A string with this encoding follows.
    Encoded(u8),
}

impl<'a> Input<'a> {
    pub(super) fn of_payload(bytes: &'a [u8], expanded_len_max: usize) -> Self {
        Self {
            buffer: Cow::Borrowed(bytes),
            at: 0,
            end: bytes.len(),
            stream: None,
            expansion_left: Some(expanded_len_max),
        }
    }

    /// Decodes from `source`. Never blocks for more bytes than it needs, so the source may be a socket.
    pub(super) fn of_stream(source: &'a mut dyn Read) -> Self {
        let stream = Some(StreamSource { source, checksum: crc64::new_digest(), passed: 0, failure: None });
        Self { buffer: Cow::Owned(Vec::new()), at: 0, end: 0, stream, expansion_left: Some(usize::MAX) }
    }

    /// The bytes that were read and not decoded.
    pub(super) fn rest(&self) -> &[u8] {
        &self.buffer[self.at..self.end]
    }

    /// The number of decoded bytes.
    pub(super) fn offset(&self) -> u64 {
        self.stream.as_ref().map_or(0, |stream| stream.passed) + self.at as u64
    }

    /// The checksum of the decoded bytes.
    pub(super) fn checksum(&self) -> u64 {
        let mut checksum = self.stream.as_ref().map_or_else(crc64::new_digest, |stream| stream.checksum.clone());
        checksum.update(&self.buffer[..self.at]);
        checksum.finalize()
    }

    /// The stream's error, if that was the cause of [`Malformed`].
    pub(super) fn take_io_error(&mut self) -> Option<io::Error> {
        self.stream.as_mut()?.failure.take()
    }

    #[inline]
    pub(super) fn read_bytes(&mut self, len: usize) -> Result<&[u8], Malformed> {
        if self.end - self.at < len {
            self.fill_buffer(len)?;
        }
        self.at += len;
        Ok(&self.buffer[self.at - len..self.at])
    }

    /// Reads until `len` bytes are buffered. The buffer grows only with bytes that have arrived.
    #[cold]
    fn fill_buffer(&mut self, len: usize) -> Result<(), Malformed> {
        let stream = self.stream.as_mut().filter(|_| len <= STRING_LEN_MAX).ok_or(Malformed)?;
        let buffer = self.buffer.to_mut();
        stream.checksum.update(&buffer[..self.at]);
        stream.passed += self.at as u64;
        buffer.copy_within(self.at..self.end, 0);
        self.end -= self.at;
        self.at = 0;

        if buffer.len() > 4 * READ_LEN {
            buffer.truncate(self.end);
            buffer.shrink_to_fit();
        }

        while self.end < len {
            buffer.resize(buffer.len().max(self.end + READ_LEN), 0);
            match stream.source.read(&mut buffer[self.end..]) {
                Ok(read @ 1..) => self.end += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                ended => {
                    stream.failure = Some(ended.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()));
                    return Err(Malformed);
                }
            }
        }
        Ok(())
    }

    #[inline]
    pub(super) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.read_bytes(N)?.try_into().map_err(|_| Malformed)
    }

    #[inline]
    pub(super) fn read_byte(&mut self) -> Result<u8, Malformed> {
        let [byte] = self.read_array()?;
        Ok(byte)
    }

    /// Reads a Unix time in ms. Returns `None` if it is negative.
    pub(super) fn read_time(&mut self) -> Result<Option<UnixTime>, Malformed> {
        Ok(u64::try_from(i64::from_le_bytes(self.read_array()?)).ok().map(UnixTime::from_ms))
    }

    /// Reads an element count. The count is untrusted, so do not preallocate memory for it.
    pub(super) fn read_count(&mut self) -> Result<usize, Malformed> {
        usize::try_from(self.read_number()?).map_err(|_| Malformed)
    }

    /// Reads a number in RDB's length encoding.
    pub(super) fn read_number(&mut self) -> Result<u64, Malformed> {
        match self.read_length_or_encoding()? {
            LengthOrEncoding::Plain(number) => Ok(number),
            LengthOrEncoding::Encoded(_) => Err(Malformed),
        }
    }

    /// Skips `count` numbers.
    pub(super) fn skip_numbers(&mut self, count: usize) -> Result<(), Malformed> {
        (0..count).try_for_each(|_| self.read_number().map(drop))
    }

    fn read_length_or_encoding(&mut self) -> Result<LengthOrEncoding, Malformed> {
        let first = self.read_byte()?;
        let low = u64::from(first & 0x3f);
        Ok(match first >> 6 {
            0 => LengthOrEncoding::Plain(low),
            1 => LengthOrEncoding::Plain(low << 8 | u64::from(self.read_byte()?)),
            2 if first == 0x80 => LengthOrEncoding::Plain(u64::from(u32::from_be_bytes(self.read_array()?))),
            2 if first == 0x81 => LengthOrEncoding::Plain(u64::from_be_bytes(self.read_array()?)),
            3 => LengthOrEncoding::Encoded(first & 0x3f),
            _ => return Err(Malformed),
        })
    }

    /// Reads a byte string, which may be encoded as an integer or compressed.
    pub(super) fn read_string(&mut self) -> Result<Cow<'_, [u8]>, Malformed> {
        let integer = match self.read_length_or_encoding()? {
            LengthOrEncoding::Plain(len) => {
                return self.read_bytes(usize::try_from(len).map_err(|_| Malformed)?).map(Cow::Borrowed);
            }
            LengthOrEncoding::Encoded(0) => i32::from(self.read_byte()? as i8),
            LengthOrEncoding::Encoded(1) => i32::from(i16::from_le_bytes(self.read_array()?)),
            LengthOrEncoding::Encoded(2) => i32::from_le_bytes(self.read_array()?),
            LengthOrEncoding::Encoded(3) => return self.read_lzf_string().map(Cow::Owned),
            LengthOrEncoding::Encoded(_) => return Err(Malformed),
        };
        Ok(Cow::Owned(itoa::Buffer::new().format(integer).as_bytes().to_vec()))
    }

    /// Replaces the content of `buffer` with the next string.
    pub(super) fn read_string_into(&mut self, buffer: &mut Vec<u8>) -> Result<(), Malformed> {
        let string = self.read_string()?;
        buffer.clear();
        buffer.extend_from_slice(&string);
        Ok(())
    }

    fn read_lzf_string(&mut self) -> Result<Vec<u8>, Malformed> {
        let compressed_len = self.read_count()?;
        let len = self.read_count()?;
        self.expansion_left = self.expansion_left.and_then(|left| left.checked_sub(len));
        self.expansion_left.filter(|_| len <= STRING_LEN_MAX).ok_or(Malformed)?;
        lzf::decompress(self.read_bytes(compressed_len)?, len).ok_or(Malformed)
    }
}
