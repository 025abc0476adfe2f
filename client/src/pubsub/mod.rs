//! Subscriptions. Each is a stream with a connection of its own.

mod message;
mod session;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use futures_core::Stream;
use rondache_protocol::slot::slot_of;
use tokio::sync::{mpsc, oneshot};

pub use message::{Message, SubscriptionEvent};

use crate::{
    Bytes, Client, Cmd, ToArg, ToArgs,
    error::{ClientError, RequestError},
};
use session::{ChannelChange, Session};

/// The number of messages that are buffered for a slow reader. Beyond that the client stops reading from the
/// connection, and the node may close it.
const BUFFERED_MESSAGES_MAX: usize = 1024;

/// The kinds of channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubscriptionKind {
    Channels,
    Patterns,
    ShardChannels,
}

impl SubscriptionKind {
    fn subscribe_command(self) -> &'static str {
        match self {
            Self::Channels => "SUBSCRIBE",
            Self::Patterns => "PSUBSCRIBE",
            Self::ShardChannels => "SSUBSCRIBE",
        }
    }

    fn unsubscribe_command(self) -> &'static str {
        match self {
            Self::Channels => "UNSUBSCRIBE",
            Self::Patterns => "PUNSUBSCRIBE",
            Self::ShardChannels => "SUNSUBSCRIBE",
        }
    }
}

/// A stream of messages. If its connection is lost, it subscribes again and reports
/// [`SubscriptionEvent::Resubscribed`], because messages may have been missed. It ends when the client is closed, or
/// when the runtime ends that it was created in.
#[must_use = "a subscription does nothing unless it is polled"]
pub struct Subscription {
    events: mpsc::Receiver<SubscriptionEvent>,
    changes: mpsc::UnboundedSender<ChannelChange>,
}

impl Client {
    /// Subscribes to channels.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// let mut news = client.subscribe("news").await?;
    /// client.publish("news", "it works").await?;
    /// let message = news.next_message().await.expect("the client is open");
    /// assert_eq!(&message.payload[..], b"it works");
    /// # Ok(()) }
    /// ```
    ///
    /// Returns a [`ClientError`] if no node can be reached, or if the node refuses the subscription.
    pub async fn subscribe(&self, channels: impl ToArgs) -> Result<Subscription, ClientError> {
        self.begin_subscription(SubscriptionKind::Channels, channels, None).await
    }

    /// Subscribes to all channels that match one of the patterns.
    ///
    /// # Errors
    /// Returns the errors of [`subscribe`](Self::subscribe).
    pub async fn psubscribe(&self, patterns: impl ToArgs) -> Result<Subscription, ClientError> {
        self.begin_subscription(SubscriptionKind::Patterns, patterns, None).await
    }

    /// Subscribes to shard channels. Their messages are distributed only by the owner of the channel's slot. All
    /// channels must be in the same slot. If the slot moves, the subscription follows it.
    ///
    /// # Errors
    /// Returns the errors of [`subscribe`](Self::subscribe), and [`RequestError::CrossSlot`] if the channels are in
    /// several slots.
    pub async fn ssubscribe(&self, channels: impl ToArgs) -> Result<Subscription, ClientError> {
        let channels: Vec<Bytes> = channel_names(channels);
        let mut slots = channels.iter().map(|channel| slot_of(channel));
        let slot = slots.next();
        if slots.any(|other| Some(other) != slot) {
            return Err(RequestError::CrossSlot("SSUBSCRIBE".into()).into());
        }
        self.begin_subscription(SubscriptionKind::ShardChannels, channels, slot).await
    }

    async fn begin_subscription(
        &self,
        kind: SubscriptionKind,
        channels: impl ToArgs,
        slot: Option<u16>,
    ) -> Result<Subscription, ClientError> {
        let channels = channel_names(channels);
        if channels.is_empty() {
            return Err(RequestError::Arguments(kind.subscribe_command().to_owned()).into());
        }
        let started = Instant::now();
        self.inner.wait_until_ready(started + self.deadline).await?;
        let (event_sender, events) = mpsc::channel(BUFFERED_MESSAGES_MAX);
        let (changes, change_receiver) = mpsc::unbounded_channel();
        let (ready, is_ready) = oneshot::channel();
        let inner = Arc::downgrade(&self.inner);
        let session = Session::new(inner, kind, slot, channels, event_sender, change_receiver, ready);
        tokio::spawn(session.run());
        let limit = self.deadline;
        let timed_out = || ClientError::Timeout { node: "any node".into(), sent: false, after: limit };
        match tokio::time::timeout(limit, is_ready).await {
            Err(_) => Err(timed_out()),
            Ok(Err(_)) => Err(ClientError::Closed),
            Ok(Ok(Err(error))) => Err(error),
            Ok(Ok(Ok(()))) => Ok(Subscription { events, changes }),
        }
    }
}

fn channel_names(channels: impl ToArgs) -> Vec<Bytes> {
    let cmd = Cmd::new("SUBSCRIBE").add_args(channels);
    cmd.iter().skip(1).map(Bytes::copy_from_slice).collect()
}

impl Subscription {
    /// Waits for the next event. Returns `None` after the client was closed.
    pub async fn next_event(&mut self) -> Option<SubscriptionEvent> {
        self.events.recv().await
    }

    /// Waits for the next message. Does not report whether messages were missed before it. Returns `None` after the
    /// client was closed.
    pub async fn next_message(&mut self) -> Option<Message> {
        loop {
            if let SubscriptionEvent::Message(message) = self.events.recv().await? {
                return Some(message);
            }
        }
    }

    /// Subscribes to one more channel or pattern, in the background. A shard channel must be in the same slot as the
    /// others.
    pub fn add(&self, channel: impl ToArg) {
        self.send_change(channel, ChannelChange::Add);
    }

    /// Unsubscribes from a channel or pattern, in the background.
    pub fn remove(&self, channel: impl ToArg) {
        self.send_change(channel, ChannelChange::Remove);
    }

    fn send_change(&self, channel: impl ToArg, change: impl Fn(Bytes) -> ChannelChange) {
        for name in channel_names(channel) {
            // Sending fails only if the client is closed. Then the stream ends anyway.
            let _ = self.changes.send(change(name));
        }
    }
}

impl Stream for Subscription {
    type Item = SubscriptionEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<SubscriptionEvent>> {
        self.events.poll_recv(cx)
    }
}
