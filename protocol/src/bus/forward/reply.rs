//! REPLY frames: the outcome of each request of one FORWARD frame.

use super::{ForwardError, Reader, overwrite_at};

/// Bytes for each reply in the frame's table: its status and its length.
const STATUS_ROW_LEN: usize = 1 + 4;
/// Bytes before the table: the id of the FORWARD frame, and the number of replies.
const REPLY_HEAD_LEN: usize = 8 + 4;

/// The outcome of a remote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The request was executed. Its reply follows.
    Done = 0,
    /// Not executed: the peer does not own the slot, or does not know yet that it does.
    NotMine = 1,
    /// The request is a retry, and the peer cannot know whether the first attempt was executed.
    Unknown = 2,
    /// The command was blocked on its key when the slot moved to another owner. It changed nothing.
    Moved = 3,
    /// Not executed: the earlier replies fill the frame. Send it again.
    Later = 4,
    /// The write was executed, but too few replicas acknowledged it in time.
    Unconfirmed = 5,
    /// Not executed: the slot has fewer replicas than the write needs. New replicas are being made.
    TooFewReplicas = 6,
    /// The write was executed, but its slot moved before enough replicas acknowledged it, so it may be lost. Retry at
    /// the new owner with the same write id, by which that owner knows whether it has the write.
    Lost = 7,
    /// No reply yet: another client is loading the value, or the command runs in steps and has not finished. Resend it
    /// soon.
    Pending = 8,
    /// As `Done`, and the client now holds a lease to load the key. Its other reads in the batch may be waiting for
    /// values that other clients load. The entry node must end these waits: they would hold back this reply, and the
    /// client cannot start loading without it.
    Leased = 9,
    /// Not executed because of CLIENT PAUSE. Send it again, for as long as the pause lasts.
    Paused = 10,
}

impl Status {
    fn from_byte(byte: u8) -> Result<Self, ForwardError> {
        match byte {
            0 => Ok(Self::Done),
            1 => Ok(Self::NotMine),
            2 => Ok(Self::Unknown),
            3 => Ok(Self::Moved),
            4 => Ok(Self::Later),
            5 => Ok(Self::Unconfirmed),
            6 => Ok(Self::TooFewReplicas),
            7 => Ok(Self::Lost),
            8 => Ok(Self::Pending),
            9 => Ok(Self::Leased),
            10 => Ok(Self::Paused),
            other => Err(ForwardError::UnknownStatus(other)),
        }
    }
}

/// Writes a REPLY payload. It reserves a table of statuses and lengths, and fills it in as the replies are appended.
#[derive(Debug)]
pub struct ReplyEncoder {
    table_at: usize,
    count: usize,
    done: usize,
    /// Where the next reply begins in the buffer.
    from: usize,
}

impl ReplyEncoder {
    /// Begins a payload of `count` replies at the end of `buf`.
    pub fn begin(buf: &mut Vec<u8>, id: u64, count: usize) -> Self {
        buf.extend_from_slice(&id.to_le_bytes());
        buf.extend_from_slice(&(count as u32).to_le_bytes());
        let table_at = buf.len();
        buf.resize(table_at + count * STATUS_ROW_LEN, 0);
        Self { table_at, count, done: 0, from: buf.len() }
    }

    /// Records the bytes appended to `buf` since the last call as one reply. Discards these bytes if the payload
    /// already has the number of replies that was passed to `begin`.
    pub fn end_reply(&mut self, buf: &mut Vec<u8>, status: Status) {
        if self.done == self.count {
            return buf.truncate(self.from);
        }
        let len = (buf.len() - self.from) as u32;
        let at = self.table_at + self.done * STATUS_ROW_LEN;
        overwrite_at(buf, at, &[status as u8]);
        overwrite_at(buf, at + 1, &len.to_le_bytes());
        self.done += 1;
        self.from = buf.len();
    }

    /// Ends several replies at once, given their statuses and where in `buf` each ends. The first one begins where the
    /// previous reply ended.
    pub fn end_replies(&mut self, buf: &mut [u8], ends: &[(Status, usize)]) {
        for (status, end) in ends.iter().take(self.count - self.done) {
            let len = end.saturating_sub(self.from) as u32;
            let at = self.table_at + self.done * STATUS_ROW_LEN;
            overwrite_at(buf, at, &[*status as u8]);
            overwrite_at(buf, at + 1, &len.to_le_bytes());
            self.done += 1;
            self.from = *end;
        }
    }

    /// The number of replies so far.
    #[must_use]
    pub fn reply_count(&self) -> usize {
        self.done
    }

    /// Ends the payload. Requests without a reply get the status `rest`.
    pub fn finish(mut self, buf: &mut Vec<u8>, rest: Status) {
        buf.truncate(self.from);
        while self.done < self.count {
            self.end_reply(buf, rest);
        }
    }
}

/// Changes the status of one reply in a complete REPLY payload.
pub fn set_reply_status(payload: &mut [u8], index: usize, status: Status) {
    let count = payload.get(8..REPLY_HEAD_LEN).and_then(|count| count.try_into().ok()).map_or(0, u32::from_le_bytes);
    if index < count as usize {
        overwrite_at(payload, REPLY_HEAD_LEN + index * STATUS_ROW_LEN, &[status as u8]);
    }
}

/// A received REPLY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply<'a> {
    /// The id of the FORWARD frame.
    pub id: u64,
    table: &'a [u8],
    replies: &'a [u8],
}

impl<'a> Reply<'a> {
    /// Decodes a payload.
    ///
    /// # Errors
    /// The payload is cut short, or its length does not match the table.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ForwardError> {
        let mut reader = Reader(payload);
        let id = reader.u64()?;
        let count = reader.u32()? as usize;
        let table_len = count.checked_mul(STATUS_ROW_LEN).ok_or(ForwardError::CutShort)?;
        let table = reader.take(table_len)?;
        let reply = Self { id, table, replies: reader.0 };

        let mut len = 0_usize;
        for row in table.chunks_exact(STATUS_ROW_LEN) {
            Status::from_byte(row[0])?;
            len = len.saturating_add(reply_len_in_row(row));
        }
        match len.cmp(&reply.replies.len()) {
            std::cmp::Ordering::Less => Err(ForwardError::Trailing),
            std::cmp::Ordering::Equal => Ok(reply),
            std::cmp::Ordering::Greater => Err(ForwardError::CutShort),
        }
    }

    /// Makes a whole payload of the beginning of one. `error` replaces the replies that are incomplete or missing.
    /// `None`: the table of statuses is incomplete, too.
    #[must_use]
    pub fn complete_with(beginning: &'a [u8], error: &[u8]) -> Option<Vec<u8>> {
        let mut reader = Reader(beginning);
        let mut payload = Vec::new();
        let mut from = 0;
        let id = reader.u64().ok()?;
        let count = reader.u32().ok()? as usize;
        let reply = Self { id, table: reader.take(count.checked_mul(STATUS_ROW_LEN)?).ok()?, replies: reader.0 };

        let mut encoder = ReplyEncoder::begin(&mut payload, id, count);
        for (status, len) in reply.statuses_and_lens() {
            if len > 0 {
                payload.extend_from_slice(reply.replies.get(from..from + len).unwrap_or(error));
            }
            encoder.end_reply(&mut payload, status);
            from += len;
        }
        Some(payload)
    }

    /// The number of replies.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len() / STATUS_ROW_LEN
    }

    /// Whether there are no replies.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// All replies as one slice, without their statuses.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.replies
    }

    /// Each reply's status and length, in the order of the requests.
    pub fn statuses_and_lens(&self) -> impl Iterator<Item = (Status, usize)> + use<'a> {
        self.table.chunks_exact(STATUS_ROW_LEN).map(|row| {
            // `decode` checked all statuses.
            (Status::from_byte(row[0]).unwrap_or(Status::Unknown), reply_len_in_row(row))
        })
    }
}

fn reply_len_in_row(row: &[u8]) -> usize {
    row.get(1..STATUS_ROW_LEN).and_then(|len| len.try_into().ok()).map_or(0, |len| u32::from_le_bytes(len) as usize)
}
