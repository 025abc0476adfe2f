//! The numbers of subscribers that nodes exchange, so that the reply of PUBLISH covers the cluster.
//!
//! ```text
//! the subscriber's node                      each other node
//!                  ◄──────── ASK_COUNTS ────
//! `Announcements`  ── COUNTS: all ─────────► `PeerCounts` ─► the reply of PUBLISH
//!                  ◄──────── ASK_COUNTS ────    confirms the last frame
//!                  ── COUNTS: changes ─────►    as soon as there are any
//! ```
//! A publisher may wait for as many responses as it has receivers, so the counts err low. A subscription is announced
//! late, and withdrawn before its client gets the confirmation of UNSUBSCRIBE. Names beyond the memory bounds are not
//! counted. Messages are never routed by these counts.

mod announcements;
mod peers;
#[cfg(test)]
mod tests;

use rondache_protocol::bus::forward::ForwardError;

pub(super) use self::announcements::{ClientShare, Ticket};
pub use self::{announcements::Announcements, peers::PeerCounts};
use super::channels::SubscriptionKind;

/// The memory of a table's entry, apart from its name.
const ENTRY_BYTES: usize = 100;

/// The memory for the names that one node announces. Patterns get little, because each PUBLISH tries all of them.
const fn announced_bytes_max(kind: SubscriptionKind) -> usize {
    match kind {
        SubscriptionKind::Channel | SubscriptionKind::Shard => 4 * 1024 * 1024,
        SubscriptionKind::Pattern => 32 * 1024,
    }
}

const fn entry_bytes(name: &[u8]) -> usize {
    ENTRY_BYTES + name.len()
}

/// An entry of a COUNTS frame: the number of subscribers that a name has at the sender.
#[derive(Clone, Copy, Debug)]
struct Count<'a> {
    kind: SubscriptionKind,
    subscribers: u32,
    name: &'a [u8],
}

impl<'a> Count<'a> {
    fn encode(&self, buf: &mut Vec<u8>) {
        buf.push(self.kind as u8);
        buf.extend_from_slice(&self.subscribers.to_le_bytes());
        buf.extend_from_slice(&(self.name.len() as u32).to_le_bytes());
        buf.extend_from_slice(self.name);
    }

    /// Returns the first entry, and the bytes behind it.
    fn decode(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), ForwardError> {
        let (&kind, rest) = bytes.split_first().ok_or(ForwardError::CutShort)?;
        let (&subscribers, rest) = rest.split_first_chunk().ok_or(ForwardError::CutShort)?;
        let (&len, rest) = rest.split_first_chunk().ok_or(ForwardError::CutShort)?;
        let (name, rest) = rest.split_at_checked(u32::from_le_bytes(len) as usize).ok_or(ForwardError::CutShort)?;

        let kind = *SubscriptionKind::ALL.get(usize::from(kind)).ok_or(ForwardError::UnknownChannelKind(kind))?;
        Ok((Self { kind, subscribers: u32::from_le_bytes(subscribers), name }, rest))
    }
}
