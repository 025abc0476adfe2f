//! Recently executed remote writes with their replies. A retry gets the stored reply, and is not executed again.
//!
//! A write is forgotten early if the id of a later write to its shard [rules out a retry](WriteId::rules_out_retry_of).

use std::collections::VecDeque;

pub use rondache_common::options::Retention;
use rondache_protocol::{
    bus::{identity::WriteId, replicate::WriteWithReply},
    time::BootTime,
};

/// A longer reply is not stored. The client of a retry gets the error that the outcome is unknown.
pub(crate) const REPLY_LEN_MAX: usize = 1024;

/// The largest number of remembered writes per shard (128 KiB).
const WRITES_PER_SHARD_MAX: usize = 4096;

/// The largest number of stored bytes of replies per shard.
const REPLY_BYTES_PER_SHARD_MAX: usize = 128 * 1024;

/// The slot number that marks a remembered write as invalid.
const NO_SLOT: u16 = u16::MAX;

/// An owner remembers recent writes to recognize retries, and tells a new replica how far back that memory reaches. For
/// that it sends a marker: a `WriteId` with this reserved sender id, whose `number` is the age in ms of the newest
/// forgotten write.
const FORGOTTEN_ORIGIN: u64 = u64::MAX;

/// Whether the earlier attempt of a retried write was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetryStatus {
    /// The write was executed, with this reply.
    Done(Vec<u8>),
    /// The write was executed, but its reply was too large to store.
    ReplyTooLarge,
    /// Unknown: the write may have been removed, because it was too old or there were too many later ones.
    Forgotten,
    /// The write was not executed.
    NotExecuted,
}

#[derive(Clone, Copy, Debug)]
struct RecentWrite {
    id: WriteId,
    slot: u16,
    has_reply: bool,
    reply_len: u32,
    /// When this node received the write ([`Retention::now`]).
    received_at: BootTime,
}

/// The writes of one shard, oldest first.
///
/// Bounds: [`WRITES_PER_SHARD_MAX`] writes, [`REPLY_BYTES_PER_SHARD_MAX`] bytes of their replies, and
/// [`Retention::kept_ms`].
#[derive(Debug, Default)]
pub(crate) struct RecentWrites {
    writes: VecDeque<RecentWrite>,
    /// The replies of `writes`, concatenated.
    replies: VecDeque<u8>,
    /// Writes that were received before this time may have been removed.
    forgotten_before: BootTime,
    /// The number of `put` calls left until the writes that can no longer be retried are removed.
    puts_until_sweep: usize,
}

impl RecentWrites {
    /// Remembers a write. Removes the oldest writes if they have expired or a limit is reached.
    pub(crate) fn put(&mut self, slot: u16, retention: Retention, write: &WriteWithReply<'_>) {
        let Retention { now, kept_ms } = retention;
        let reply = write.reply.filter(|reply| reply.len() <= REPLY_LEN_MAX);
        let reply_len = reply.map_or(0, <[u8]>::len);

        while let Some(oldest) = self.writes.front()
            && (oldest.received_at + kept_ms < now
                || self.writes.len() >= WRITES_PER_SHARD_MAX
                || self.replies.len() + reply_len > REPLY_BYTES_PER_SHARD_MAX)
        {
            self.drop_oldest();
        }

        if self.writes.len() == self.writes.capacity() {
            // Grow by an eighth. All shards grow at about the same time, so doubling would take much memory at once,
            // and cause a burst of key evictions.
            self.writes.reserve_exact(self.writes.len() / 8 + 4);
        }

        self.replies.extend(reply.unwrap_or_default());
        self.writes.push_back(RecentWrite {
            id: write.id,
            slot,
            has_reply: reply.is_some(),
            reply_len: reply_len as u32,
            received_at: now,
        });

        match self.puts_until_sweep.checked_sub(1) {
            Some(left) => self.puts_until_sweep = left,
            None => self.drop_unawaited_writes(),
        }
    }

    /// Removes the writes that will not be retried, because their sender's latest write id shows that no client waits
    /// for them any more.
    fn drop_unawaited_writes(&mut self) {
        let place_of = |latest: &[WriteId], id: WriteId| latest.binary_search_by_key(&id.origin, |id| id.origin);
        let mut latest = Vec::new();
        for write in self.writes.iter().rev() {
            if let Err(at) = place_of(&latest, write.id) {
                latest.insert(at, write.id);
            }
        }

        let replies = self.replies.make_contiguous();
        let mut from = 0;
        let mut kept_len = 0;
        self.writes.retain(|write| {
            let reply = from..from + write.reply_len as usize;
            from = reply.end;
            let is_settled = place_of(&latest, write.id).is_ok_and(|at| latest[at].rules_out_retry_of(write.id));
            if !is_settled {
                replies.copy_within(reply, kept_len);
                kept_len += write.reply_len as usize;
            }
            !is_settled
        });

        self.replies.truncate(kept_len);
        self.puts_until_sweep = self.writes.len() / 2 + 2;
    }

    /// Removes the writes that are too old, and frees the room that a past burst of writes has needed.
    pub(crate) fn trim(&mut self, Retention { now, kept_ms }: Retention) {
        while self.writes.front().is_some_and(|oldest| oldest.received_at + kept_ms < now) {
            self.drop_oldest();
        }
        if self.writes.len() * 4 < self.writes.capacity() {
            self.writes.shrink_to_fit();
            self.replies.shrink_to_fit();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(oldest) = self.writes.pop_front() {
            self.forgotten_before = self.forgotten_before.max(oldest.received_at + 1);
            self.replies.drain(..oldest.reply_len as usize);
        }
    }

    /// Invalidates the writes of a slot whose content was deleted. A retry must not get the reply of a write that no
    /// longer exists.
    pub(crate) fn forget_slot(&mut self, slot: u16) {
        self.writes.iter_mut().filter(|write| write.slot == slot).for_each(|write| write.slot = NO_SLOT);
    }

    /// Looks up whether a write that was first sent at `tried_at` has been executed.
    pub(crate) fn find(&self, slot: u16, id: WriteId, tried_at: BootTime) -> RetryStatus {
        match self.iter().find(|(remembered, _)| remembered.slot == slot && remembered.id == id) {
            Some((found, from)) => self.reply_at(found, from).map_or(RetryStatus::ReplyTooLarge, RetryStatus::Done),
            None if tried_at < self.forgotten_before => RetryStatus::Forgotten,
            // This is a delayed duplicate: a later write's id shows that no client waits for this one any more.
            None if self.writes.iter().any(|later| later.id.rules_out_retry_of(id)) => RetryStatus::Forgotten,
            None => RetryStatus::NotExecuted,
        }
    }

    /// Stores a write or marker that another node's [`RecentWrites::export_slot`] has produced.
    pub(crate) fn import(&mut self, slot: u16, retention: Retention, write: &WriteWithReply<'_>) {
        if write.id.origin != FORGOTTEN_ORIGIN {
            return self.put(slot, retention, write);
        }
        let removed_at = retention.now.saturating_sub(write.id.number);
        self.forgotten_before = self.forgotten_before.max(removed_at + 1);
    }

    /// Calls `visit` with each remembered write of the slot, for a new replica. If writes were forgotten, a marker with
    /// the age of the newest of them comes first (see `FORGOTTEN_ORIGIN`).
    pub(crate) fn export_slot(&self, slot: u16, now: BootTime, mut visit: impl FnMut(&WriteWithReply<'_>)) {
        if let Some(removed_at) = self.forgotten_before.checked_sub(1) {
            let id = WriteId { origin: FORGOTTEN_ORIGIN, number: now.ms_since(removed_at) };
            visit(&WriteWithReply { id, reply: None });
        }
        for (remembered, from) in self.iter().filter(|(remembered, _)| remembered.slot == slot) {
            let reply = self.reply_at(remembered, from);
            visit(&WriteWithReply { id: remembered.id, reply: reply.as_deref() });
        }
    }

    fn reply_at(&self, remembered: &RecentWrite, from: usize) -> Option<Vec<u8>> {
        let to = from + remembered.reply_len as usize;
        remembered.has_reply.then(|| self.replies.range(from..to).copied().collect())
    }

    /// The writes, each with the offset of its reply in `replies`.
    fn iter(&self) -> impl Iterator<Item = (&RecentWrite, usize)> {
        let mut at = 0;
        self.writes.iter().map(move |remembered| {
            let from = at;
            at += remembered.reply_len as usize;
            (remembered, from)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION_MS: u64 = 1000;

    const fn at_ms(ms: u64) -> BootTime {
        BootTime::from_ms(ms)
    }

    const fn id(number: u64) -> WriteId {
        WriteId { origin: 1, number }
    }

    const fn retention_at(ms: u64) -> Retention {
        Retention { now: at_ms(ms), kept_ms: RETENTION_MS }
    }

    #[test]
    fn retry_gets_the_stored_reply() {
        let mut recent = RecentWrites::default();
        recent.put(1, retention_at(10), &WriteWithReply { id: id(1), reply: Some(b":1\r\n") });
        recent.put(1, retention_at(11), &WriteWithReply { id: id(2), reply: Some(b":2\r\n") });
        recent.put(1, retention_at(12), &WriteWithReply { id: id(3), reply: None });
        assert_eq!(recent.find(1, id(2), at_ms(5)), RetryStatus::Done(b":2\r\n".to_vec()));
        assert_eq!(recent.find(1, id(3), at_ms(5)), RetryStatus::ReplyTooLarge);
        assert_eq!(recent.find(1, id(4), at_ms(5)), RetryStatus::NotExecuted);
    }

    #[test]
    fn write_to_a_deleted_slot_counts_as_not_executed() {
        let mut recent = RecentWrites::default();
        recent.put(1, retention_at(10), &WriteWithReply { id: id(1), reply: Some(b":1\r\n") });
        recent.put(2, retention_at(10), &WriteWithReply { id: id(2), reply: Some(b":2\r\n") });
        recent.forget_slot(1);
        recent.put(1, retention_at(11), &WriteWithReply { id: id(3), reply: Some(b":3\r\n") });
        assert_eq!(recent.find(1, id(1), at_ms(5)), RetryStatus::NotExecuted);
        assert_eq!(recent.find(2, id(2), at_ms(5)), RetryStatus::Done(b":2\r\n".to_vec()));
        assert_eq!(recent.find(1, id(3), at_ms(5)), RetryStatus::Done(b":3\r\n".to_vec()));
    }

    #[test]
    fn settled_writes_are_removed_from_between_the_others() {
        let mut recent = RecentWrites::default();
        let numbered =
            |origin, count| WriteId { origin, number: WriteId::number_with_retry_window(count..count + 1, count) };
        let blocked = id(1);
        let of_idle_origin = numbered(2, 1);

        recent.put(1, retention_at(10), &WriteWithReply { id: blocked, reply: Some(b"blocked") });
        for count in 2..=10_000 {
            recent.put(
                1,
                retention_at(10),
                &WriteWithReply { id: numbered(1, count), reply: Some(count.to_string().as_bytes()) },
            );
            if count == 50 {
                recent.put(1, retention_at(10), &WriteWithReply { id: of_idle_origin, reply: Some(b"idle") });
            }
        }

        assert!(recent.writes.capacity() < 20);
        assert_eq!(recent.find(1, blocked, at_ms(5)), RetryStatus::Done(b"blocked".to_vec()));
        assert_eq!(recent.find(1, of_idle_origin, at_ms(5)), RetryStatus::Done(b"idle".to_vec()));
        assert_eq!(recent.find(1, numbered(1, 10_000), at_ms(5)), RetryStatus::Done(b"10000".to_vec()));
        assert_eq!(recent.find(1, numbered(1, 7), at_ms(5)), RetryStatus::Forgotten);
        assert_eq!(recent.find(1, numbered(1, 10_001), at_ms(5)), RetryStatus::NotExecuted);
    }

    #[test]
    fn large_reply_is_not_stored() {
        let mut recent = RecentWrites::default();
        recent.put(1, retention_at(10), &WriteWithReply { id: id(1), reply: Some(&[b'x'; REPLY_LEN_MAX + 1]) });
        assert_eq!(recent.find(1, id(1), at_ms(5)), RetryStatus::ReplyTooLarge);
    }

    #[test]
    fn old_writes_are_removed_and_free_their_memory() {
        let mut recent = RecentWrites::default();
        recent.put(1, retention_at(10), &WriteWithReply { id: id(1), reply: Some(b":1\r\n") });
        recent.put(1, retention_at(11 + RETENTION_MS), &WriteWithReply { id: id(2), reply: Some(b":2\r\n") });
        assert_eq!((recent.writes.len(), recent.replies.len()), (1, 4));
        assert_eq!(recent.find(1, id(1), at_ms(10)), RetryStatus::Forgotten);
        assert_eq!(recent.find(1, id(3), at_ms(11)), RetryStatus::NotExecuted);
    }

    #[test]
    fn old_writes_are_freed_without_a_new_write() {
        let mut recent = RecentWrites::default();
        recent.put(1, retention_at(10), &WriteWithReply { id: id(1), reply: Some(b":1\r\n") });
        recent.trim(retention_at(10 + RETENTION_MS));
        assert_eq!(recent.find(1, id(1), at_ms(10)), RetryStatus::Done(b":1\r\n".to_vec()));
        recent.trim(retention_at(11 + RETENTION_MS));
        assert_eq!((recent.writes.capacity(), recent.replies.capacity()), (0, 0));
        assert_eq!(recent.find(1, id(1), at_ms(10)), RetryStatus::Forgotten);
    }

    #[test]
    fn stored_replies_stay_within_their_limit() {
        let mut recent = RecentWrites::default();
        for number in 0..2 * (REPLY_BYTES_PER_SHARD_MAX / REPLY_LEN_MAX) as u64 {
            recent.put(
                1,
                retention_at(100 + number),
                &WriteWithReply { id: id(number), reply: Some(&[b'x'; REPLY_LEN_MAX]) },
            );
        }
        assert_eq!(recent.replies.len(), REPLY_BYTES_PER_SHARD_MAX);
        assert_eq!(recent.find(1, id(0), at_ms(99)), RetryStatus::Forgotten);
    }

    #[test]
    fn write_that_may_have_been_removed_is_reported_as_unknown() {
        let mut recent = RecentWrites::default();
        for number in 0..=WRITES_PER_SHARD_MAX as u64 {
            recent.put(
                1,
                retention_at(100 + number / WRITES_PER_SHARD_MAX as u64),
                &WriteWithReply { id: id(number), reply: Some(b"+OK\r\n") },
            );
        }
        assert_eq!(recent.find(1, id(0), at_ms(99)), RetryStatus::Forgotten);
        assert_eq!(recent.find(1, id(9_999_999), at_ms(101)), RetryStatus::NotExecuted);
    }
}
