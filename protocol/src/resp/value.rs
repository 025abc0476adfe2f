//! Replies as values, for clients.

use super::writer::ReplyWriter;
use bytes::Bytes;

/// A reply of RESP2 or RESP3. Texts may contain any bytes, because the protocol does not require UTF-8.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// The missing value, in any of its encodings.
    Null,
    /// `+`: a short text.
    Simple(Bytes),
    /// `-` or `!`: an error. The text starts with its code.
    Error(Bytes),
    /// `:`: an integer.
    Integer(i64),
    /// `$`: a string of any bytes.
    Bulk(Bytes),
    /// `=`: a text for humans, with its format (`txt`, `mkd`).
    Verbatim {
        /// Three letters.
        format: [u8; 3],
        /// The text.
        text: Bytes,
    },
    /// `#`: yes or no.
    Boolean(bool),
    /// `,`: a floating-point number.
    Double(f64),
    /// `(`: an integer of any size, in decimal digits.
    BigNumber(Bytes),
    /// `*`: values in order.
    Array(Vec<Value>),
    /// `%`: pairs, in the order they were sent.
    Map(Vec<(Value, Value)>),
    /// `~`: values in no particular order.
    Set(Vec<Value>),
    /// `>`: a message that is not the reply to a request.
    Push(Vec<Value>),
    /// `|`: a value with attributes.
    Attributed {
        /// The attributes.
        attributes: Vec<(Value, Value)>,
        /// The value.
        value: Box<Value>,
    },
}

impl Value {
    /// The value without its attributes.
    #[must_use]
    pub fn without_attributes(self) -> Self {
        let mut inner = self;
        while let Self::Attributed { value, .. } = inner {
            inner = *value;
        }
        inner
    }

    /// The bytes of a text of any kind, except errors.
    #[must_use]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Simple(text) | Self::Bulk(text) | Self::Verbatim { text, .. } | Self::BigNumber(text) => Some(text),
            Self::Attributed { value, .. } => value.as_bytes(),
            _ => None,
        }
    }

    /// The error's text, which starts with its code.
    #[must_use]
    pub fn as_error(&self) -> Option<&[u8]> {
        match self {
            Self::Error(text) => Some(text),
            Self::Attributed { value, .. } => value.as_error(),
            _ => None,
        }
    }

    /// A short form for people: texts, errors and integers as they are, all others in Rust's debug format.
    #[must_use]
    pub fn to_text(&self) -> String {
        match self {
            Self::Simple(text) | Self::Error(text) | Self::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
            Self::Integer(number) => number.to_string(),
            other => format!("{other:?}"),
        }
    }

    /// Writes the reply in the writer's protocol version. RESP2 gets the closest type that it has.
    pub fn write_to(&self, writer: &mut ReplyWriter<'_>) {
        match self {
            Self::Null => writer.null(),
            Self::Simple(text) => writer.simple_bytes(text),
            Self::Error(text) if text.iter().any(|byte| matches!(byte, b'\r' | b'\n')) => {
                writer.blob_error(text);
            }
            Self::Error(text) => writer.error(text),
            Self::Integer(value) => writer.integer(*value),
            Self::Bulk(bytes) => writer.bulk(bytes),
            Self::Verbatim { format, text } => writer.verbatim(*format, text),
            Self::Boolean(value) => writer.boolean(*value),
            Self::Double(value) => writer.double(*value),
            Self::BigNumber(digits) => writer.big_number(digits),
            Self::Array(values) => {
                writer.array(values.len());
                write_all(values, writer);
            }
            Self::Set(values) => {
                writer.set(values.len());
                write_all(values, writer);
            }
            Self::Push(values) => {
                writer.push_message_header(values.len());
                write_all(values, writer);
            }
            Self::Map(pairs) => {
                writer.map(pairs.len());
                write_pairs(pairs, writer);
            }
            Self::Attributed { attributes, value } => {
                if writer.attribute(attributes.len()) {
                    write_pairs(attributes, writer);
                }
                value.write_to(writer);
            }
        }
    }
}

fn write_all(values: &[Value], writer: &mut ReplyWriter<'_>) {
    for value in values {
        value.write_to(writer);
    }
}

fn write_pairs(pairs: &[(Value, Value)], writer: &mut ReplyWriter<'_>) {
    for (key, value) in pairs {
        key.write_to(writer);
        value.write_to(writer);
    }
}

/// The first complete reply in `replies`, and what follows it. `None` if there is none.
#[must_use]
pub fn split_first_reply(replies: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut at = 0_usize;
    let mut missing = 1_usize;
    while missing > 0 {
        missing -= 1;
        let line = replies.get(at..)?;
        let line_len = line.windows(2).position(|pair| pair == b"\r\n")? + 2;
        at += line_len;

        let kind = *line.first()?;
        if !b"$=!*~>%|".contains(&kind) {
            continue;
        }

        // A negative length means null.
        let len: i64 = std::str::from_utf8(line.get(1..line_len - 2)?).ok()?.parse().ok()?;
        let Ok(len) = usize::try_from(len) else { continue };
        match kind {
            b'$' | b'=' | b'!' => at = at.checked_add(len)?.checked_add(2)?,
            b'%' => missing = missing.checked_add(len.checked_mul(2)?)?,
            // Skip the attribute pairs, plus the value that they describe.
            b'|' => missing = missing.checked_add(len.checked_mul(2)?)?.checked_add(1)?,
            _ => missing = missing.checked_add(len)?,
        }
    }

    replies.split_at_checked(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_split_from_what_follows_it() {
        let replies: [&[u8]; 8] = [
            b"+OK\r\n",
            b"$3\r\na\r\n\r\n",
            b"$-1\r\n",
            b"*2\r\n*1\r\n:1\r\n$1\r\nb\r\n",
            b"%1\r\n+k\r\n*0\r\n",
            b"|1\r\n+k\r\n:1\r\n+v\r\n",
            b"*-1\r\n",
            b"_\r\n",
        ];

        for reply in replies {
            assert_eq!(
                split_first_reply(&[reply, b":7\r\n"].concat()),
                Some((reply, &b":7\r\n"[..])),
                "{}",
                reply.escape_ascii()
            );
            for cut in 0..reply.len() {
                assert_eq!(split_first_reply(&reply[..cut]), None, "{}", reply[..cut].escape_ascii());
            }
        }

        assert_eq!(split_first_reply(b"*9223372036854775807\r\n:1\r\n"), None);
    }
}
