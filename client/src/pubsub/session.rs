//! The background task of a subscription. It connects, subscribes and reads messages, and starts again after a failure.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use rondache_protocol::resp::value::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    SubscriptionKind,
    message::{Push, SubscriptionEvent},
};
use crate::{
    Bytes, Cmd,
    config::LinkConfig,
    conn::connect::{Connected, EstablishedStream, Stream, connect},
    error::{ClientError, LinkError, ServerError},
    inner::{Inner, wait_until_closed},
    policy::Backoff,
};

const BACKOFF: Backoff = Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(1) };

/// A change that the subscriber has requested.
pub(super) enum ChannelChange {
    Add(Bytes),
    Remove(Bytes),
}

/// Why a connection ended.
enum DisconnectReason {
    /// The subscription was dropped, or the client was closed.
    Dropped,
    Lost(LinkError),
    /// The node refused the subscription.
    Refused(ServerError),
    /// The slot of the channels has another owner now.
    Moved,
}

impl From<std::io::Error> for DisconnectReason {
    fn from(error: std::io::Error) -> Self {
        Self::Lost(error.into())
    }
}

pub(super) struct Session {
    inner: Weak<Inner>,
    kind: SubscriptionKind,
    slot: Option<u16>,
    channels: Vec<Bytes>,
    events: mpsc::Sender<SubscriptionEvent>,
    changes: mpsc::UnboundedReceiver<ChannelChange>,
    ready: Option<oneshot::Sender<Result<(), ClientError>>>,
    failures: u32,
    /// After a reconnect: the channels that the node has neither confirmed nor refused yet.
    unconfirmed: usize,
}

impl Session {
    pub(super) fn new(
        inner: Weak<Inner>,
        kind: SubscriptionKind,
        slot: Option<u16>,
        channels: Vec<Bytes>,
        events: mpsc::Sender<SubscriptionEvent>,
        changes: mpsc::UnboundedReceiver<ChannelChange>,
        ready: oneshot::Sender<Result<(), ClientError>>,
    ) -> Self {
        Self { inner, kind, slot, channels, events, changes, ready: Some(ready), failures: 0, unconfirmed: 0 }
    }

    /// Runs until the subscription is dropped, or the client is closed or dropped.
    pub(super) async fn run(self) {
        let Some(state) = self.inner.upgrade().map(|inner| inner.watch_state()) else {
            return;
        };
        tokio::select! {
            () = wait_until_closed(state) => {}
            () = self.serve_for_ever() => {}
        }
    }

    async fn serve_for_ever(mut self) {
        loop {
            let Some(inner) = self.inner.upgrade() else {
                return;
            };
            let end = self.connect_and_serve(inner).await;
            match end {
                DisconnectReason::Dropped => return,
                DisconnectReason::Refused(error) if !error.is_retry_safe() => {
                    if let Some(ready) = self.ready.take() {
                        let _ = ready.send(Err(ClientError::Server(error)));
                        return;
                    }
                }
                DisconnectReason::Lost(why) if !why.may_pass() && self.ready.is_some() => {
                    if let Some(ready) = self.ready.take() {
                        let _ = ready.send(Err(ClientError::NotSent { node: "the node".into(), reason: why }));
                        return;
                    }
                }
                DisconnectReason::Refused(_) | DisconnectReason::Lost(_) | DisconnectReason::Moved => {}
            }
            if let Some(inner) = self.inner.upgrade() {
                inner.refresher.request();
            }
            let pause = BACKOFF.delay(self.failures.min(16), &mut fastrand::Rng::new());
            self.failures += 1;
            tokio::select! {
                () = sleep(pause) => {}
                () = self.events.closed() => return,
            }
        }
    }

    async fn connect_and_serve(&mut self, inner: Arc<Inner>) -> DisconnectReason {
        let link = inner.with_topology(|topology| {
            let owner = self.slot.and_then(|slot| topology.owner(slot)).filter(|owner| !owner.is_down());
            owner.or_else(|| topology.next_entry_node(None)).cloned()
        });
        let Some(link) = link else {
            return DisconnectReason::Lost(LinkError::ShutDown);
        };
        // Drop the observers: their setup commands and events are meant for the shared command connections.
        let config = LinkConfig { observers: Vec::new(), ..inner.config.link.clone() };
        // The session must not keep the client alive.
        drop(inner);
        let served = match connect(&link.addr, &config).await {
            Ok(Connected::Plain(greeted)) => self.serve(greeted, &config).await,
            #[cfg(feature = "tls")]
            Ok(Connected::Tls(greeted)) => self.serve(*greeted, &config).await,
            Err(why) => return DisconnectReason::Lost(why),
        };
        match served {
            Ok(never) => match never {},
            Err(end) => end,
        }
    }

    async fn serve<S: Stream>(
        &mut self,
        greeted: EstablishedStream<S>,
        config: &LinkConfig,
    ) -> Result<std::convert::Infallible, DisconnectReason> {
        const READ_LEN: usize = 16 * 1024;
        let EstablishedStream { mut stream, mut decoder, mut rest } = greeted;
        let mut chunk = vec![0; READ_LEN];
        let mut quiet_for = 0u32;
        // On the first connection, subscribe to all channels in one command, so that any refusal reaches the caller.
        // After a reconnect, subscribe one by one, so that a refused channel does not affect the others.
        self.unconfirmed = if self.ready.is_some() { 0 } else { self.channels.len() };
        let groups = if self.ready.is_some() { vec![&self.channels[..]] } else { self.channels.chunks(1).collect() };
        for channels in groups {
            write(&mut stream, &Cmd::new(self.kind.subscribe_command()).args(channels)).await?;
        }
        loop {
            loop {
                let decoded = decoder.decode(&rest).map_err(|error| DisconnectReason::Lost(error.into()))?;
                rest.drain(..decoded.consumed);
                match decoded.value {
                    None => break,
                    Some(value) => self.handle_incoming(value).await?,
                }
            }
            tokio::select! {
                () = self.events.closed() => return Err(DisconnectReason::Dropped),
                change = self.changes.recv() => match change {
                    None => return Err(DisconnectReason::Dropped),
                    Some(change) => self.apply(change, &mut stream).await?,
                },
                read = timeout(config.keepalive, stream.read(&mut chunk)) => match read {
                    Ok(Ok(0)) => return Err(DisconnectReason::Lost(LinkError::ClosedByPeer)),
                    Ok(read) => {
                        quiet_for = 0;
                        rest.extend_from_slice(chunk.get(..read?).unwrap_or_default());
                    }
                    // After one silent interval, send a PING. After a second one, treat the connection as lost.
                    Err(_) if quiet_for > 0 => return Err(DisconnectReason::Lost(LinkError::Silent(config.keepalive))),
                    Err(_) => {
                        quiet_for += 1;
                        write(&mut stream, &Cmd::new("PING")).await?;
                    }
                },
            }
        }
    }

    async fn apply<S: Stream>(&mut self, change: ChannelChange, stream: &mut S) -> Result<(), DisconnectReason> {
        let cmd = match change {
            ChannelChange::Add(channel) => {
                let cmd = Cmd::new(self.kind.subscribe_command()).arg(&channel);
                if !self.channels.contains(&channel) {
                    self.channels.push(channel);
                }
                cmd
            }
            ChannelChange::Remove(channel) => {
                self.channels.retain(|known| *known != channel);
                Cmd::new(self.kind.unsubscribe_command()).arg(&channel)
            }
        };
        write(stream, &cmd).await
    }

    /// Counts a channel that the node has confirmed or refused after a reconnect. After the last channel, sends
    /// `Resubscribed` to the application.
    async fn count_resubscribe_reply(&mut self) -> Result<(), DisconnectReason> {
        let is_last = self.unconfirmed == 1;
        self.unconfirmed = self.unconfirmed.saturating_sub(1);
        if self.unconfirmed == 0 {
            self.failures = 0;
        }
        if is_last {
            self.events.send(SubscriptionEvent::Resubscribed).await.map_err(|_| DisconnectReason::Dropped)?;
        }
        Ok(())
    }

    async fn handle_incoming(&mut self, value: Value) -> Result<(), DisconnectReason> {
        let message = match value {
            Value::Push(message) => message,
            other => {
                return match other.as_error() {
                    Some(text) if self.ready.is_none() && text.starts_with(b"NOPERM") => {
                        tracing::warn!(refusal = %text.escape_ascii(), "cannot subscribe to a channel");
                        self.count_resubscribe_reply().await
                    }
                    Some(text) => Err(DisconnectReason::Refused(ServerError::parse(text))),
                    // The reply to a PING.
                    None => Ok(()),
                };
            }
        };
        let event = match Push::parse(message) {
            Push::Message(message) => SubscriptionEvent::Message(message),
            Push::Subscribed => {
                if let Some(ready) = self.ready.take() {
                    let _ = ready.send(Ok(()));
                }
                return self.count_resubscribe_reply().await;
            }
            // The node ended a subscription that we still want. That means its slot has moved, so reconnect.
            Push::Unsubscribed(channel) if self.channels.contains(&channel) => return Err(DisconnectReason::Moved),
            Push::Unsubscribed(_) | Push::Other => return Ok(()),
        };
        self.events.send(event).await.map_err(|_| DisconnectReason::Dropped)
    }
}

async fn write<S: Stream>(stream: &mut S, cmd: &Cmd) -> Result<(), DisconnectReason> {
    let mut out = Vec::new();
    cmd.encode_to(&mut out);
    stream.write_all(&out).await?;
    stream.flush().await?;
    Ok(())
}
