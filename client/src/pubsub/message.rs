//! The messages and events of a subscription.

use rondache_protocol::resp::value::Value::{self, Bulk};

use crate::Bytes;

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The channel that the message was published to.
    pub channel: Bytes,
    /// The pattern that the channel matched, for subscriptions to patterns.
    pub pattern: Option<Bytes>,
    /// The content of the message.
    pub payload: Bytes,
}

/// An event of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubscriptionEvent {
    /// A message arrived.
    Message(Message),
    /// The connection was lost and replaced. Messages that were published in between are lost.
    Resubscribed,
}

impl Message {
    /// Parses a push message. `None`: it is of another kind, or malformed.
    pub(super) fn parse(kind: &[u8], parts: &[Value]) -> Option<Self> {
        let (pattern, channel, payload) = match (kind, parts) {
            (b"message" | b"smessage", [Bulk(channel), Bulk(payload)]) => (None, channel, payload),
            (b"pmessage", [Bulk(pattern), Bulk(channel), Bulk(payload)]) => (Some(pattern), channel, payload),
            _ => return None,
        };
        Some(Self { channel: channel.clone(), pattern: pattern.cloned(), payload: payload.clone() })
    }
}
