//! Remote requests: the frames between an entry node and the owners of slots.
//!
//! ```text
//! FORWARD  id u64 · origin u64 · groups: [ db u8 · flags u8 · count u16 · age_ms u32 · client u64 · number u64 · len u32 · user u64? · requests ]
//! REPLY    id u64 · count u32 · [ status u8 · len u32 ] × count · replies
//! TRACK    wants u8
//! INVALIDATE  what u8 · key
//! RELEASE  client u64
//! UNBLOCK  client u64 · with_error u8
//! PUBLISH  kind u8 · channel_len u32 · channel · message
//! WRITTEN  id u64 · [ slot u16 · epoch u64 · seq u64 ]
//! REWRITTEN  id u64 · request
//! PREFACE  turn u64 · ip u128 · port u16 · name_len u8 · name · slots
//! TURN     id u64 · turn u64
//! COUNTS   is_complete u8 · [ kind u8 · subscribers u32 · name_len u32 · name ]
//! ```
//! Numbers are little-endian. A group has a user only if its flag says so. Requests and replies are RESP, as clients send and read them: nodes copy them and never
//! translate them. Encoding appends to the link's buffer in place; decoding borrows from the received frame, allocates
//! nothing, and returns [`ForwardError`] for malformed input.

mod preface;
mod reply;
mod request;
#[cfg(test)]
mod tests;

pub use self::{
    preface::{Preface, decode_turn, encode_turn},
    reply::{Reply, ReplyEncoder, Status, set_reply_status},
    request::{ForwardEncoder, ForwardFrame, LoadWaitMode, REQUESTS_PER_GROUP_MAX, RequestGroup, RequestOptions},
};
use super::replicate::SlotPosition;

/// The kinds of frame on a link that carries requests.
pub mod kind {
    /// Requests for the peer to execute.
    pub const FORWARD: u8 = 0x10;
    /// The replies to one [`FORWARD`] frame.
    pub const REPLY: u8 = 0x11;
    /// Keys that the peer's clients have cached are stale.
    pub const INVALIDATE: u8 = 0x12;
    /// Tells the peer to drop a client's state, such as watched keys: the client has disconnected or reset that state.
    pub const RELEASE: u8 = 0x13;
    /// Ends the wait of a client's blocked command at the peer.
    pub const UNBLOCK: u8 = 0x14;
    /// A message for the peer's subscribers.
    pub const PUBLISH: u8 = 0x15;
    /// Whether the sender wants [`INVALIDATE`] frames: whether any of its clients uses client-side caching.
    pub const TRACK: u8 = 0x16;
    /// The replication positions of slots after the writes of a [`FORWARD`] frame. Sent before its [`REPLY`].
    pub const WRITTEN: u8 = 0x17;
    /// The form in which to retry a [`FORWARD`] frame's blocked request if its slot moves. Relative arguments, such as
    /// XREAD's `$`, are replaced by the values that they had when the request first ran.
    pub const REWRITTEN: u8 = 0x18;
    /// Optional metadata for the next [`FORWARD`] frame: see [`Preface`](super::Preface).
    pub const PREFACE: u8 = 0x19;
    /// A blocked request's [rank](super::Preface::turn) among the waiting clients, so that the request keeps its rank
    /// if the slot moves.
    pub const TURN: u8 = 0x1a;
    /// A client's connection has ended, and its leases with it. The payload is that of [`RELEASE`].
    pub const ENDED: u8 = 0x1b;
    /// Asks for the next [`COUNTS`] frame, and confirms the last one. It has no payload.
    pub const ASK_COUNTS: u8 = 0x1c;
    /// The numbers of the sender's subscribers: all, or those that have changed since its last such frame.
    pub const COUNTS: u8 = 0x1d;
}

/// A frame's payload is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The payload ends too early.
    #[error("a frame is cut short")]
    CutShort,
    /// The payload is longer than its fields.
    #[error("a frame has bytes behind its end")]
    Trailing,
    /// A reply status that this version does not know.
    #[error("unknown status {0} of a reply")]
    UnknownStatus(u8),
    /// A kind of channel that this version does not know.
    #[error("unknown kind {0} of a published message")]
    UnknownChannelKind(u8),
    /// A kind of invalidation that this version does not know.
    #[error("unknown kind {0} of an invalidation")]
    UnknownInvalidation(u8),
}

fn overwrite_at(buf: &mut [u8], at: usize, bytes: &[u8]) {
    if let Some(place) = buf.get_mut(at..at + bytes.len()) {
        place.copy_from_slice(bytes);
    }
}

/// Decodes a TRACK payload: whether the peer wants invalidations.
///
/// # Errors
/// The payload has the wrong length.
pub fn decode_track(payload: &[u8]) -> Result<bool, ForwardError> {
    let mut reader = Reader(payload);
    let wants = reader.u8()? != 0;
    reader.expect_end().map(|()| wants)
}

/// Decodes a RELEASE payload: the client's id.
///
/// # Errors
/// The payload has the wrong length.
pub fn decode_release(payload: &[u8]) -> Result<u64, ForwardError> {
    let mut reader = Reader(payload);
    let client = reader.u64()?;
    reader.expect_end().map(|()| client)
}

/// Decodes an UNBLOCK payload: the client's id, and whether its blocked command ends with an error instead of a
/// timeout.
///
/// # Errors
/// The payload has the wrong length.
pub fn decode_unblock(payload: &[u8]) -> Result<(u64, bool), ForwardError> {
    let mut reader = Reader(payload);
    let client = reader.u64()?;
    let with_error = reader.u8()? != 0;
    reader.expect_end().map(|()| (client, with_error))
}

/// Appends a REWRITTEN payload.
pub fn encode_rewritten(id: u64, request: &[u8], buf: &mut Vec<u8>) {
    buf.extend_from_slice(&id.to_le_bytes());
    buf.extend_from_slice(request);
}

/// Decodes a REWRITTEN payload: the id of a FORWARD frame, and the form in which to retry its blocked request.
///
/// # Errors
/// The payload is cut short.
pub fn decode_rewritten(payload: &[u8]) -> Result<(u64, &[u8]), ForwardError> {
    let mut reader = Reader(payload);
    Ok((reader.u64()?, reader.0))
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], ForwardError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(ForwardError::CutShort)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], ForwardError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(ForwardError::CutShort)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<u8, ForwardError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn u32(&mut self) -> Result<u32, ForwardError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, ForwardError> {
        self.array().map(u64::from_le_bytes)
    }

    fn expect_end(&self) -> Result<(), ForwardError> {
        if self.0.is_empty() { Ok(()) } else { Err(ForwardError::Trailing) }
    }
}

/// An INVALIDATE frame: which cached keys are stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalidation<'a> {
    /// Confirms a TRACK frame: invalidations are sent from now on. The receiver must treat keys cached earlier as
    /// stale.
    Begun,
    /// All keys.
    All,
    /// One key, with the id of the client that has changed it, for NOLOOP. 0: no client has.
    Key(u64, &'a [u8]),
    /// Not an invalidation: the client with this id has read this key and may cache it.
    ReadBy(u64, &'a [u8]),
}

mod what {
    pub(super) const BEGUN: u8 = 0;
    pub(super) const ALL: u8 = 1;
    pub(super) const KEY: u8 = 2;
    pub(super) const READ_BY: u8 = 3;
}

impl<'a> Invalidation<'a> {
    /// Appends the payload to `buf`.
    pub fn encode(&self, buf: &mut Vec<u8>) {
        match self {
            Self::Begun => buf.push(what::BEGUN),
            Self::All => buf.push(what::ALL),
            Self::Key(client, key) | Self::ReadBy(client, key) => {
                buf.push(if matches!(self, Self::Key(..)) { what::KEY } else { what::READ_BY });
                buf.extend_from_slice(&client.to_le_bytes());
                buf.extend_from_slice(key);
            }
        }
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// The payload has the wrong length, or an unknown kind.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ForwardError> {
        let mut reader = Reader(payload);
        match reader.u8()? {
            what::BEGUN => reader.expect_end().map(|()| Self::Begun),
            what::ALL => reader.expect_end().map(|()| Self::All),
            what::KEY => Ok(Self::Key(reader.u64()?, reader.0)),
            what::READ_BY => Ok(Self::ReadBy(reader.u64()?, reader.0)),
            other => Err(ForwardError::UnknownInvalidation(other)),
        }
    }
}

/// Which subscribers a message is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// Subscribers of the channel, and of patterns that match it.
    Plain = 0,
    /// Subscribers of a shard channel.
    Shard = 1,
    /// Subscribers of a keyspace event's channel, except clients at the redirect port. Those subscribe at every node,
    /// so they already get the event from the node where it happened.
    Event = 2,
}

/// A message for the peer's subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The subscribers that the message is for.
    pub kind: ChannelKind,
    /// The channel.
    pub channel: &'a [u8],
    /// The message.
    pub message: &'a [u8],
}

impl<'a> Publish<'a> {
    /// Appends the payload to `buf`.
    pub fn encode(&self, buf: &mut Vec<u8>) {
        buf.push(self.kind as u8);
        buf.extend_from_slice(&(self.channel.len() as u32).to_le_bytes());
        buf.extend_from_slice(self.channel);
        buf.extend_from_slice(self.message);
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// The payload is cut short, or has an unknown kind.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ForwardError> {
        let mut reader = Reader(payload);
        let kind = match reader.u8()? {
            0 => ChannelKind::Plain,
            1 => ChannelKind::Shard,
            2 => ChannelKind::Event,
            other => return Err(ForwardError::UnknownChannelKind(other)),
        };
        let len = reader.u32()? as usize;
        Ok(Self { kind, channel: reader.take(len)?, message: reader.0 })
    }
}

// WRITTEN frames: the replication positions of slots after the writes of a FORWARD frame. They arrive before the
// frame's REPLY, so that the entry node knows what a later WAIT has to count.

/// Bytes for each slot in a WRITTEN payload: slot, epoch and sequence number.
const WRITTEN_ENTRY_LEN: usize = 2 + 8 + 8;

/// Appends a WRITTEN payload.
pub fn encode_written(id: u64, written: impl Iterator<Item = (u16, SlotPosition)>, buf: &mut Vec<u8>) {
    buf.extend_from_slice(&id.to_le_bytes());
    for (slot, at) in written {
        buf.extend_from_slice(&slot.to_le_bytes());
        buf.extend_from_slice(&at.epoch.to_le_bytes());
        buf.extend_from_slice(&at.seq.to_le_bytes());
    }
}

/// Decodes a payload: the id of the FORWARD frame, and the slots with their positions.
///
/// # Errors
/// The payload is cut short.
pub fn decode_written(payload: &[u8]) -> Result<(u64, impl Iterator<Item = (u16, SlotPosition)>), ForwardError> {
    let mut reader = Reader(payload);
    let id = reader.u64()?;
    let (entries, rest) = reader.0.split_at(reader.0.len() - reader.0.len() % WRITTEN_ENTRY_LEN);
    if !rest.is_empty() {
        return Err(ForwardError::CutShort);
    }
    let entry = |bytes: &[u8]| {
        let mut reader = Reader(bytes);
        let slot = reader.array().map(u16::from_le_bytes).ok()?;
        Some((slot, SlotPosition { epoch: reader.u64().ok()?, seq: reader.u64().ok()? }))
    };
    Ok((id, entries.chunks_exact(WRITTEN_ENTRY_LEN).filter_map(entry)))
}
