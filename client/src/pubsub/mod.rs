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
use tokio::task::AbortHandle;

pub use message::{Message, SubscriptionEvent};

use crate::{
    Bytes, Client, Cmd, ToArg, ToArgs,
    error::{ClientError, RequestError},
    inner::wait_until_closed,
};
use session::{Mailbox, Session};

/// A stream of messages. If its connection is lost, it subscribes again and reports
/// [`SubscriptionEvent::Resubscribed`], because messages may have been missed. It ends when the client is closed, or
/// when the runtime ends that it was created in.
#[must_use = "a subscription does nothing unless it is polled"]
pub struct Subscription {
    mailbox: Arc<Mailbox>,
    task: AbortHandle,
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
        self.begin_subscription(["UNSUBSCRIBE", "SUBSCRIBE"], channels, None).await
    }

    /// Subscribes to all channels that match one of the patterns.
    ///
    /// # Errors
    /// Returns the errors of [`subscribe`](Self::subscribe).
    pub async fn psubscribe(&self, patterns: impl ToArgs) -> Result<Subscription, ClientError> {
        self.begin_subscription(["PUNSUBSCRIBE", "PSUBSCRIBE"], patterns, None).await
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
        self.begin_subscription(["SUNSUBSCRIBE", "SSUBSCRIBE"], channels, slot).await
    }

    async fn begin_subscription(
        &self,
        commands: [&'static str; 2],
        channels: impl ToArgs,
        slot: Option<u16>,
    ) -> Result<Subscription, ClientError> {
        let channels = channel_names(channels);
        if channels.is_empty() {
            return Err(RequestError::Arguments(commands[1].to_owned()).into());
        }

        let started = Instant::now();
        self.inner.wait_until_ready(started + self.deadline).await?;

        let inner = Arc::downgrade(&self.inner);
        let mailbox = Arc::<Mailbox>::default();
        let session =
            Session { inner, commands, slot, channels: channels.into_iter().collect(), mailbox: mailbox.clone() };
        let timed_out = |_| ClientError::Timeout { node: "any node".into(), sent: false, after: self.deadline };
        let conn = tokio::time::timeout(self.deadline, session.subscribe(None, true)).await.map_err(timed_out)??;

        let closed = wait_until_closed(self.inner.watch_state());
        let task = tokio::spawn(async {
            tokio::select! {
                () = closed => {}
                _ = session.run(conn) => {}
            }
        });
        Ok(Subscription { mailbox, task: task.abort_handle() })
    }
}

fn channel_names(channels: impl ToArgs) -> Vec<Bytes> {
    let cmd = Cmd::new("SUBSCRIBE").add_args(channels);
    cmd.iter().skip(1).map(Bytes::copy_from_slice).collect()
}

impl Subscription {
    /// Waits for the next event. Returns `None` after the client was closed.
    pub async fn next_event(&mut self) -> Option<SubscriptionEvent> {
        std::future::poll_fn(|cx| self.mailbox.state.lock().poll_event(cx)).await
    }

    /// Waits for the next message. Does not report whether messages were missed before it. Returns `None` after the
    /// client was closed.
    pub async fn next_message(&mut self) -> Option<Message> {
        loop {
            if let SubscriptionEvent::Message(message) = self.next_event().await? {
                return Some(message);
            }
        }
    }

    /// Subscribes to one more channel or pattern, in the background. A shard channel must be in the same slot as the
    /// others.
    pub fn add(&self, channel: impl ToArg) {
        self.send_change(channel, true);
    }

    /// Unsubscribes from a channel or pattern, in the background.
    pub fn remove(&self, channel: impl ToArg) {
        self.send_change(channel, false);
    }

    fn send_change(&self, channel: impl ToArg, is_wanted: bool) {
        self.mailbox.state.lock().changes.extend(channel_names(channel).into_iter().map(|name| (name, is_wanted)));
        self.mailbox.changed.notify_one();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Stream for Subscription {
    type Item = SubscriptionEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<SubscriptionEvent>> {
        self.mailbox.state.lock().poll_event(cx)
    }
}
