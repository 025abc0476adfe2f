//! The background task of a subscription. It keeps the channels subscribed on a connection that works.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_protocol::{resp::value::Value, slot::slot_of};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::message::{Message, SubscriptionEvent};
use crate::{
    Bytes, Cmd,
    call::reply_to_result,
    config::{LinkConfig, observer::ConnectionObserver, seed::HostPort},
    conn::{Conn, Outcome, Payload, refusal_error, request_error},
    error::ClientError,
    inner::Inner,
    policy::Backoff,
    runtime::{clamp_duration, timeout_while_running},
};

const BACKOFF: Backoff = Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(1) };

/// How often the node has to show that it is alive.
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// The number of messages that are buffered for a slow reader. Beyond that the client stops reading from the
/// connection, and the node may close it.
const BUFFERED_MESSAGES_MAX: usize = 1024;

/// State shared by a subscription, its task and its connection.
#[derive(Default)]
pub(super) struct Mailbox {
    pub(super) state: Mutex<MailboxState>,
    /// Wakes the task after a change, or when the connection has ended.
    pub(super) changed: Notify,
}

#[derive(Default)]
pub(super) struct MailboxState {
    events: VecDeque<SubscriptionEvent>,
    /// Whether the application now wants each of these channels.
    pub(super) changes: BTreeMap<Bytes, bool>,
    /// Whether a message has arrived since the last check for silence.
    has_received: bool,
    has_ended: bool,
    reader: Option<Waker>,
    connection: Option<Waker>,
}

impl MailboxState {
    fn push(&mut self, event: Option<SubscriptionEvent>) {
        self.has_received = true;
        self.events.extend(event);
        self.reader.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn poll_event(&mut self, cx: &Context<'_>) -> Poll<Option<SubscriptionEvent>> {
        if self.events.is_empty() && !self.has_ended {
            self.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        self.connection.take_if(|_| self.events.len() <= BUFFERED_MESSAGES_MAX / 2).into_iter().for_each(Waker::wake);
        Poll::Ready(self.events.pop_front())
    }
}

impl ConnectionObserver for Mailbox {
    fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.events.len() < BUFFERED_MESSAGES_MAX {
            return Poll::Ready(());
        }
        state.connection = Some(cx.waker().clone());
        Poll::Pending
    }

    fn on_push_message(&self, kind: &[u8], parts: &[Value]) {
        self.state.lock().push(Message::parse(kind, parts).map(SubscriptionEvent::Message));
    }

    fn on_disconnect(&self) {
        self.changed.notify_one();
    }
}

pub(super) struct Session {
    /// Weak, because a subscription must not keep its client alive.
    pub(super) inner: Weak<Inner>,
    /// The commands that unsubscribe and subscribe.
    pub(super) commands: [&'static str; 2],
    /// The slot of shard channels.
    pub(super) slot: Option<u16>,
    pub(super) channels: BTreeSet<Bytes>,
    pub(super) mailbox: Arc<Mailbox>,
}

impl Session {
    /// Serves the subscription, which `conn` has made, until the client is dropped.
    pub(super) async fn run(mut self, mut conn: Conn) -> Result<(), ClientError> {
        loop {
            let silent = self.serve(&conn).await.ok().map(|()| conn.addr().clone());
            drop(conn);
            conn = self.subscribe(silent, false).await?;
            self.mailbox.state.lock().push(Some(SubscriptionEvent::Resubscribed));
        }
    }

    /// Tries nodes until one has subscribed to the channels. With `is_first`, returns an error that will not pass.
    pub(super) async fn subscribe(&self, mut avoid: Option<HostPort>, is_first: bool) -> Result<Conn, ClientError> {
        let mut failures = 0;
        loop {
            let conn = self.connection(avoid.as_ref())?;
            match self
                .send(&conn, self.channels.iter().map(|channel| (channel.clone(), true)).collect(), is_first)
                .await
            {
                Ok(()) => return Ok(conn),
                Err(error) if is_first && !error.is_retry_safe() && !error.may_have_executed() => return Err(error),
                Err(_) => avoid = Some(conn.addr().clone()),
            }

            conn.close();
            self.inner.upgrade().ok_or(ClientError::Closed)?.refresher.request();
            sleep(BACKOFF.delay(failures, &mut fastrand::Rng::new())).await;
            failures = 16.min(failures + 1);
        }
    }

    fn connection(&self, avoid: Option<&HostPort>) -> Result<Conn, ClientError> {
        let inner = self.inner.upgrade().ok_or(ClientError::Closed)?;
        let topology = inner.topology();

        // A main port has the messages of all slots, also while they move.
        let owner = self.slot.filter(|_| !topology.entry_nodes_forward).and_then(|slot| topology.owner(slot));
        let others = topology
            .entries
            .iter()
            .filter(|link| avoid.is_some_and(|avoid| link.addr != *avoid) && link.is_responsive());
        let link = owner
            .or(fastrand::choice(Vec::from_iter(others)))
            .or_else(|| topology.next_entry_node(avoid))
            .ok_or(ClientError::Closed)?;

        let config = LinkConfig {
            observers: vec![self.mailbox.clone()],
            keepalive: 4 * PING_INTERVAL,
            ..inner.config.link.clone()
        };
        Ok(Conn::new(link.addr.clone(), Arc::new(config), inner.runtime.clone()))
    }

    /// Sends the application's changes and pings. Returns `Ok` if the node is silent while another one replies.
    async fn serve(&mut self, conn: &Conn) -> Result<(), ClientError> {
        let patience = self.inner.upgrade().ok_or(ClientError::Closed)?.config.attempt_timeout;
        while conn.pin() {
            let mut changes = std::mem::take(&mut self.mailbox.state.lock().changes);
            changes.retain(|channel, is_wanted| match is_wanted {
                true if self.slot.is_some_and(|slot| slot != slot_of(channel)) => {
                    tracing::warn!("a shard channel of another slot cannot be added to a subscription");
                    false
                }
                true => self.channels.insert(channel.clone()),
                false => self.channels.remove(channel),
            });

            tokio::select! {
                biased;
                sent = self.send(conn, Vec::from_iter(changes), false) => sent?,
                found = self.wait_for_better_node(conn, patience) => return found,
            }
            _ = timeout(PING_INTERVAL, self.mailbox.changed.notified()).await;
        }
        Err(ClientError::Closed)
    }

    /// Returns when `conn` has been silent for `patience`, and a new connection gets a reply. A pause of all nodes is
    /// no reason to drop a connection, and its messages with it.
    async fn wait_for_better_node(&self, conn: &Conn, patience: Duration) -> Result<(), ClientError> {
        let mut has_reply = false;
        loop {
            timeout_while_running(patience / 2, std::future::pending::<()>()).await;
            let is_silent = {
                let mut state = self.mailbox.state.lock();
                !std::mem::take(&mut state.has_received) && state.connection.is_none()
            };
            if is_silent && has_reply {
                return Ok(());
            }

            let other = self.connection(Some(conn.addr()))?;
            has_reply =
                is_silent && matches!(timeout(patience / 2, self.send(&other, Vec::new(), false)).await, Ok(Ok(())));
        }
    }

    /// Subscribes to or unsubscribes from each channel, and sends PING. Unless `is_first`, a channel that the user may
    /// not have does not fail the others.
    async fn send(&self, conn: &Conn, changes: Vec<(Bytes, bool)>, is_first: bool) -> Result<(), ClientError> {
        let mut cmds = Vec::from_iter(
            changes
                .into_iter()
                .map(|(channel, is_wanted)| Cmd::new(self.commands[usize::from(is_wanted)]).arg(channel)),
        );
        cmds.push(Cmd::new("PING"));

        // A slow reader delays the replies. The connection itself ends if the node is silent.
        let deadline = Instant::now() + clamp_duration(Duration::MAX);
        let replies = match conn.request(Payload::Many(&Vec::from_iter(&cmds)), deadline).await {
            Ok(Outcome::One(_)) => Vec::new(),
            Ok(Outcome::Many(replies)) => replies,
            Ok(Outcome::Failed(failure)) => return Err(request_error(conn.name(), &failure, Duration::ZERO)),
            Err(refusal) => return Err(refusal_error(conn.name(), refusal)),
        };

        for error in replies.into_iter().take(cmds.len() - 1).filter_map(|reply| reply_to_result(reply).err()) {
            if is_first || error.code() != Some("NOPERM") {
                return Err(error);
            }
            tracing::warn!(%error, "cannot subscribe to a channel");
        }
        Ok(())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut state = self.mailbox.state.lock();
        state.has_ended = true;
        state.push(None);
    }
}
