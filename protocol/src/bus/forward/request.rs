//! FORWARD frames: remote requests, in groups that share their options, such as database and user.

use super::{ForwardError, Reader, overwrite_at};
use crate::bus::identity::WriteId;

/// The largest number of requests in one group.
pub const REQUESTS_PER_GROUP_MAX: usize = u16::MAX as usize;

/// Bytes of a group before its requests.
const GROUP_HEAD_LEN: usize = 1 + 1 + 2 + 4 + 8 + 8 + 4;

/// Whether a read can wait for a value that another client is loading, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoadWaitMode {
    /// The read cannot wait.
    #[default]
    None = 0,
    /// The read is blocked at the owner until the value arrives. It is its client's only request, and alone in its
    /// frame.
    Blocks = 1,
    /// The owner replies with [`Status::Pending`](super::Status::Pending) instead of blocking, and the entry node
    /// resends the read. Used when the client has several reads in flight.
    Retries = 2,
}

/// How the requests of a group are to be executed. Consecutive requests with the same values share a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestOptions {
    /// The selected database.
    pub db: u8,
    /// Whether replies are written in RESP3.
    pub is_resp3: bool,
    /// Whether reads leave the key's access time and frequency alone (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// Whether this is a retry: the requests may have been executed already.
    pub is_retry: bool,
    /// Whether the group is one transaction: its requests run without others between them, and get one reply.
    pub is_unit: bool,
    /// Whether the transaction has watched keys at the peer. Then it runs only if none of them has changed.
    pub is_watched: bool,
    /// Whether the receiving node may serve reads of slots for which it is only a replica.
    pub reads_replica: bool,
    /// Whether the client uses CLIENT TRACKING, so that the receiving node must report which keys the requests read.
    pub is_tracked: bool,
    /// How long ago the entry node received the requests, in milliseconds.
    pub age_ms: u32,
    /// The client's id, if the requests block, watch or track keys. Otherwise 0.
    pub client: u64,
    /// Identifies the client as the holder of a lease, in case its read gets one. Sent instead of `client` if the
    /// receiver keeps no other state for the client. 0 if unused, or if `client` is set.
    pub reader: u64,
    /// Whether the reader can wait for a value that another client is loading.
    pub patience: LoadWaitMode,
    /// The id of the client's user, whose permissions apply to the commands of scripts. 0: the default user, which may do
    /// everything.
    pub user: u64,
}

mod flag {
    pub(super) const RESP3: u8 = 1;
    pub(super) const NO_TOUCH: u8 = 1 << 1;
    pub(super) const RETRY: u8 = 1 << 2;
    pub(super) const UNIT: u8 = 1 << 3;
    pub(super) const WATCHED: u8 = 1 << 4;
    pub(super) const READS_REPLICA: u8 = 1 << 5;
    pub(super) const TRACKED: u8 = 1 << 6;
    /// The group's client field holds `reader << 2 | patience`, two fields of `RequestOptions`, instead of its
    /// `client`.
    pub(super) const READER: u8 = 1 << 7;

    /// The group begins with the id of a user. This bit is not in the flags byte but in the database byte, where the
    /// database number needs only four bits.
    pub(super) const USER: u8 = 1 << 7;
}

/// Writes a FORWARD payload, group by group.
#[derive(Debug)]
pub struct ForwardEncoder {
    /// Where the header of the open group begins.
    group_at: Option<usize>,
    request_options: RequestOptions,
    /// The `WriteId::number` that the next request needs to join the open group: a group's numbers are consecutive.
    next_number: u64,
    count: u16,
}

impl ForwardEncoder {
    /// Begins a payload at the end of `buf`.
    pub fn begin(buf: &mut Vec<u8>, id: u64, origin: u64) -> Self {
        buf.extend_from_slice(&id.to_le_bytes());
        buf.extend_from_slice(&origin.to_le_bytes());
        Self { group_at: None, request_options: RequestOptions::default(), next_number: 0, count: 0 }
    }

    /// Appends a request, or all requests of one transaction. `number` is the request's `WriteId::number`.
    pub fn push_request(&mut self, buf: &mut Vec<u8>, request_options: RequestOptions, number: u64, request: &[u8]) {
        let fits = self.group_at.is_some()
            && !request_options.is_unit
            && self.request_options == request_options
            && self.next_number == number
            && usize::from(self.count) < REQUESTS_PER_GROUP_MAX;
        if !fits {
            self.close_group(buf);
            self.open_group(buf, request_options, number);
        }
        self.count += 1;
        self.next_number = number + 1;
        buf.extend_from_slice(request);
    }

    /// Ends the payload.
    pub fn finish(mut self, buf: &mut [u8]) {
        self.close_group(buf);
    }

    fn open_group(&mut self, buf: &mut Vec<u8>, request_options: RequestOptions, number: u64) {
        self.group_at = Some(buf.len());
        self.request_options = request_options;
        self.count = 0;

        let has_reader = request_options.client == 0 && request_options.reader != 0;
        let client = if has_reader {
            request_options.reader << 2 | request_options.patience as u64
        } else {
            request_options.client
        };
        let flags = [
            (request_options.is_resp3, flag::RESP3),
            (request_options.no_touch, flag::NO_TOUCH),
            (request_options.is_retry, flag::RETRY),
            (request_options.is_unit, flag::UNIT),
            (request_options.is_watched, flag::WATCHED),
            (request_options.reads_replica, flag::READS_REPLICA),
            (request_options.is_tracked, flag::TRACKED),
            (has_reader, flag::READER),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).fold(0, |flags, (_, flag)| flags | flag);
        let has_user = if request_options.user == 0 { 0 } else { flag::USER };

        buf.extend_from_slice(&[request_options.db | has_user, flags, 0, 0]);
        buf.extend_from_slice(&request_options.age_ms.to_le_bytes());
        buf.extend_from_slice(&client.to_le_bytes());
        buf.extend_from_slice(&number.to_le_bytes());
        buf.extend_from_slice(&[0; 4]);
        if request_options.user != 0 {
            buf.extend_from_slice(&request_options.user.to_le_bytes());
        }
    }

    fn close_group(&mut self, buf: &mut [u8]) {
        let Some(at) = self.group_at.take() else { return };
        let len = (buf.len() - at - GROUP_HEAD_LEN) as u32;
        overwrite_at(buf, at + 2, &self.count.to_le_bytes());
        overwrite_at(buf, at + GROUP_HEAD_LEN - 4, &len.to_le_bytes());
    }
}

/// A received FORWARD frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardFrame<'a> {
    /// The frame's id, which the reply repeats.
    pub id: u64,
    /// The id of the entry node's worker that sent the requests. It is part of each request's [`WriteId`].
    pub origin: u64,
    groups: &'a [u8],
}

/// Consecutive requests of a frame that share their options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestGroup<'a> {
    /// How the requests are executed.
    pub request_options: RequestOptions,
    /// The number of replies: one per request, or one for a transaction.
    pub count: u16,
    /// The id of the first request. The others have consecutive ids.
    pub first: WriteId,
    /// The requests.
    pub requests: &'a [u8],
}

impl<'a> ForwardFrame<'a> {
    /// Decodes a payload. [`ForwardFrame::groups`] decodes its groups.
    ///
    /// # Errors
    /// The payload is cut short.
    pub fn decode(payload: &'a [u8]) -> Result<Self, ForwardError> {
        let mut reader = Reader(payload);
        let id = reader.u64()?;
        let origin = reader.u64()?;
        Ok(Self { id, origin, groups: reader.0 })
    }

    /// The groups in order. The iterator ends after the first error.
    pub fn groups(&self) -> impl Iterator<Item = Result<RequestGroup<'a>, ForwardError>> + use<'a> {
        let mut reader = Reader(self.groups);
        let origin = self.origin;
        std::iter::from_fn(move || {
            if reader.0.is_empty() {
                return None;
            }
            let group = read_group(&mut reader, origin);
            if group.is_err() {
                reader.0 = &[];
            }
            Some(group)
        })
    }

    /// The number of replies that the frame needs.
    ///
    /// # Errors
    /// A group is malformed.
    pub fn reply_count(&self) -> Result<usize, ForwardError> {
        self.groups().try_fold(0, |sum, group| Ok(sum + usize::from(group?.count)))
    }
}

fn read_group<'a>(reader: &mut Reader<'a>, origin: u64) -> Result<RequestGroup<'a>, ForwardError> {
    let [db, flags] = reader.array()?;
    let count = reader.array().map(u16::from_le_bytes)?;
    let age_ms = reader.u32()?;
    let client = reader.u64()?;
    let number = reader.u64()?;
    let len = reader.u32()? as usize;
    let mut body = Reader(reader.take(len)?);
    let user = if db & flag::USER != 0 { body.u64()? } else { 0 };

    let has_reader = flags & flag::READER != 0;
    let request_options = RequestOptions {
        db: db & !flag::USER,
        is_resp3: flags & flag::RESP3 != 0,
        no_touch: flags & flag::NO_TOUCH != 0,
        is_retry: flags & flag::RETRY != 0,
        is_unit: flags & flag::UNIT != 0,
        is_watched: flags & flag::WATCHED != 0,
        reads_replica: flags & flag::READS_REPLICA != 0,
        is_tracked: flags & flag::TRACKED != 0,
        age_ms,
        client: if has_reader { 0 } else { client },
        reader: if has_reader { client >> 2 } else { 0 },
        patience: match client & 3 {
            1 if has_reader => LoadWaitMode::Blocks,
            2 if has_reader => LoadWaitMode::Retries,
            _ => LoadWaitMode::None,
        },
        user,
    };
    Ok(RequestGroup { request_options, count, first: WriteId { origin, number }, requests: body.0 })
}
