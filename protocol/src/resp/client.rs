//! A simple client's side of a connection, for tools and tests: requests as bytes, and replies from a buffered stream.

use std::io::{self, BufRead, ErrorKind};

use super::{
    decoder::{DecodeError, Decoded, ReplyDecoder},
    value::Value,
    writer::{ReplyWriter, RespVersion},
};

/// Appends a request.
pub fn push_request(out: &mut Vec<u8>, words: &[&[u8]]) {
    let mut writer = ReplyWriter::new(out, RespVersion::V2);
    writer.array(words.len());
    words.iter().for_each(|word| writer.bulk(word));
}

/// Encodes a request.
pub fn encode_request(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = Vec::new();
    push_request(&mut out, &Vec::from_iter(words.iter().map(AsRef::as_ref)));
    out
}

/// Reads one reply after the other. It takes no byte beyond the end of a reply, so other readers can share the stream.
#[derive(Debug, Default)]
pub struct ReplyReader {
    decoder: ReplyDecoder,
    /// The bytes of an incomplete line or string. Bound: the decoder's limits.
    partial: Vec<u8>,
}

impl ReplyReader {
    /// Consumes `bytes` up to the end of the next reply, or all of them if the reply goes on.
    ///
    /// # Errors
    /// The reply is malformed. Close the connection.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<Decoded, DecodeError> {
        let held = self.partial.len();
        if held > 0 {
            self.partial.extend_from_slice(bytes);
        }

        let Decoded { consumed, value } = self.decoder.decode(if held > 0 { &self.partial } else { bytes })?;
        if value.is_some() {
            self.partial.clear();
            return Ok(Decoded { consumed: consumed - held, value });
        }

        if held > 0 {
            self.partial.drain(..consumed);
        } else {
            self.partial.extend_from_slice(&bytes[consumed..]);
        }
        Ok(Decoded { consumed: bytes.len(), value })
    }

    /// Waits for the next reply or push message. After a timeout, the next call continues the same reply.
    ///
    /// # Errors
    /// The stream's I/O errors, `UnexpectedEof` at its end, and `InvalidData` for a malformed reply.
    pub fn read(&mut self, stream: &mut impl BufRead) -> io::Result<Value> {
        loop {
            let decoded = match stream.fill_buf() {
                Ok([]) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.feed(bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            stream.consume(decoded.consumed);
            if let Some(value) = decoded.value {
                return Ok(value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_stops_at_the_end_of_a_reply_however_it_arrives() {
        let bytes = [&encode_request(&["a long word", ""])[..], b":7\r\nrest"].concat();
        for piece_len in 1..=bytes.len() {
            let mut reader = ReplyReader::default();
            let mut stream = io::BufReader::with_capacity(piece_len, &bytes[..]);
            let words = ["a long word", ""].map(|word| Value::Bulk(word.into()));
            assert_eq!(reader.read(&mut stream).unwrap(), Value::Array(words.into()));
            assert_eq!(reader.read(&mut stream).unwrap(), Value::Integer(7));
            assert_eq!(io::read_to_string(stream).unwrap(), "rest");
        }
    }
}
