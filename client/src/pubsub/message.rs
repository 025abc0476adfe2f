//! The messages and events of a subscription.

use rondache_protocol::resp::value::Value;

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

/// A parsed push message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Push {
    Message(Message),
    Subscribed,
    Unsubscribed(Bytes),
    Other,
}

impl Push {
    pub(super) fn parse(message: Vec<Value>) -> Self {
        let mut parts = message.into_iter();
        let mut next = || match parts.next() {
            Some(Value::Bulk(text) | Value::Simple(text)) => Some(text),
            _ => None,
        };
        let Some(kind) = next() else {
            return Self::Other;
        };
        match &kind[..] {
            b"message" | b"smessage" => match (next(), next()) {
                (Some(channel), Some(payload)) => Self::Message(Message { channel, pattern: None, payload }),
                _ => Self::Other,
            },
            b"pmessage" => match (next(), next(), next()) {
                (pattern @ Some(_), Some(channel), Some(payload)) => {
                    Self::Message(Message { channel, pattern, payload })
                }
                _ => Self::Other,
            },
            b"subscribe" | b"psubscribe" | b"ssubscribe" => Self::Subscribed,
            b"unsubscribe" | b"punsubscribe" | b"sunsubscribe" => Self::Unsubscribed(next().unwrap_or_default()),
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Message, Push};
    use crate::Bytes;
    use rondache_protocol::resp::value::Value;

    fn parse_push(parts: &[&'static str]) -> Push {
        Push::parse(parts.iter().map(|part| Value::Bulk(Bytes::from_static(part.as_bytes()))).collect())
    }

    #[test]
    fn messages_of_all_kinds_are_read() {
        let message = |pattern: Option<&'static str>| {
            let pattern = pattern.map(Bytes::from);
            Push::Message(Message { channel: Bytes::from("c"), pattern, payload: Bytes::from("p") })
        };
        assert_eq!(parse_push(&["message", "c", "p"]), message(None));
        assert_eq!(parse_push(&["smessage", "c", "p"]), message(None));
        assert_eq!(parse_push(&["pmessage", "*", "c", "p"]), message(Some("*")));
        assert_eq!(parse_push(&["subscribe", "c"]), Push::Subscribed);
        assert_eq!(parse_push(&["sunsubscribe", "c"]), Push::Unsubscribed(Bytes::from("c")));
    }

    #[test]
    fn malformed_messages_are_nothing() {
        for parts in [&[][..], &["message"], &["message", "c"], &["pmessage", "*", "c"], &["invalidate", "k"]] {
            assert_eq!(parse_push(parts), Push::Other);
        }
        assert_eq!(Push::parse(vec![Value::Integer(1)]), Push::Other);
    }
}
