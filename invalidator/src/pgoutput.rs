//! Decodes the replication stream: version 1 of "Logical Replication Message Formats" in PostgreSQL's manual. In this
//! version transactions arrive whole, in the order of their commits. No I/O.

use std::ffi::CStr;

use bytes::Buf;

use crate::{Error, Result, connection::Lsn};

pub(crate) enum Event<'a> {
    Keepalive {
        sent: Lsn,
    },
    Begin {
        commit_start: Lsn,
        xid: u32,
    },
    Commit {
        end: Lsn,
    },
    /// Describes a table. Sent before the table's first row, and again after its definition changes.
    Relation {
        oid: u32,
        name: &'a str,
        identity: Vec<(&'a str, usize)>,
    },
    /// The old row, the new row, or both. Only the columns of the replica identity are reliable.
    Rows {
        oid: u32,
        rows: Vec<Tuple<'a>>,
        /// An UPDATE has no old row if it has left the replica identity as it was.
        is_update: bool,
    },
    Truncate {
        oids: Vec<u32>,
    },
    Other,
}

/// The columns of a row as text. `None` is NULL.
pub(crate) type Tuple<'a> = Vec<Option<&'a str>>;

pub(crate) fn decode(mut message: &[u8]) -> Result<Event<'_>> {
    let input = &mut message;
    match input.try_get_u8()? {
        b'k' => return Ok(Event::Keepalive { sent: input.try_get_u64()? }),
        // Skip the XLogData header: two WAL positions and a timestamp.
        b'w' => take(input, 24)?,
        _ => return Err(Error::Protocol("kind of replication message")),
    };

    Ok(match input.try_get_u8()? {
        b'B' => {
            let commit_start = input.try_get_u64()?;
            let _time = input.try_get_u64()?;
            let xid = input.try_get_u32()?;
            Event::Begin { commit_start, xid }
        }
        b'C' => {
            let _flags = input.try_get_u8()?;
            let _start = input.try_get_u64()?;
            let end = input.try_get_u64()?;
            Event::Commit { end }
        }
        b'R' => {
            let oid = input.try_get_u32()?;
            let _schema = read_c_string(input)?;
            let name = read_c_string(input)?;
            let _kind = take(input, 1)?;

            let mut identity = Vec::new();
            for index in 0..input.try_get_u16()?.into() {
                let flags = input.try_get_u8()?;
                let column = read_c_string(input)?;
                let _type = take(input, 8)?;
                identity.extend((flags & 1 == 1).then_some((column, index)));
            }
            Event::Relation { oid, name, identity }
        }
        kind @ (b'I' | b'U' | b'D') => {
            let oid = input.try_get_u32()?;
            let first = read_tuple(input, &[])?;
            let second = input.has_remaining().then(|| read_tuple(input, &first)).transpose()?;
            Event::Rows { oid, rows: [first].into_iter().chain(second).collect(), is_update: kind == b'U' }
        }
        b'T' => {
            let count = input.try_get_u32()?;
            let _options = input.try_get_u8()?;
            Event::Truncate { oids: (0..count).map(|_| input.try_get_u32()).collect::<Result<_, _>>()? }
        }
        // Origin and Type messages, which do not affect keys.
        b'O' | b'Y' => Event::Other,
        _ => return Err(Error::Protocol("kind of change")),
    })
}

fn read_tuple<'a>(input: &mut &'a [u8], old: &[Option<&'a str>]) -> Result<Tuple<'a>> {
    let _kind = input.try_get_u8()?;
    let count = input.try_get_u16()?;

    let column = |index: usize| match input.try_get_u8()? {
        b'n' => Ok(None),
        // An unchanged TOAST value (a large value stored out of line), which the new row omits. Take it from the old
        // row. PostgreSQL logs the old row whenever a column of the replica identity has such a value.
        b'u' => Ok(old.get(index).copied().flatten()),
        b't' => {
            let len = input.try_get_u32()? as usize;
            str::from_utf8(take(input, len)?).map(Some).map_err(|_| Error::Protocol("encoding"))
        }
        _ => Err(Error::Protocol("kind of value")),
    };
    (0..count.into()).map(column).collect()
}

fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    input.split_off(..len).ok_or(Error::Protocol("end of a message"))
}

fn read_c_string<'a>(input: &mut &'a [u8]) -> Result<&'a str> {
    let text = CStr::from_bytes_until_nul(input).ok().and_then(|text| text.to_str().ok());
    text.inspect(|text| input.advance(text.len() + 1)).ok_or(Error::Protocol("name"))
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn message_that_ends_early_is_an_error() {
        for body in [&b"I\0\0\0\x01N\0\x02nt\0\0\0\x0242"[..], b"R\0\0\0\x01s\0t\0d\0\x01\x01id\0typemode"] {
            let message = [&[b'w'; 25], body].concat();
            assert!(decode(&message).is_ok());
            assert!((0..message.len()).all(|len| decode(&message[..len]).is_err()));
        }
    }
}
