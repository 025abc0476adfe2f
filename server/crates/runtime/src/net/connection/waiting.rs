//! Waits for a blocked command, or for the end of CLIENT PAUSE. During the wait the client gets messages, and a closed
//! connection is noticed.

use std::{future::poll_fn, io, task::Poll, time::Duration};

use rondache_commands::executor::batch::DelayReason;
use rondache_node::{
    session::{ReplyMode, Session},
    state::{
        blocked::{BlockedHandle, BlockedReply, Unblocked},
        unacked,
    },
};
use rondache_protocol::bus::forward::Preface;
use rondache_system::clock;
use tokio::time::Instant;

use super::Connection;
use crate::{
    net::transport::Transport,
    remote::{
        batch::write_failure,
        worker::{READ_BUF_LEN, with_worker},
    },
};

/// While a command is blocked, at most this many bytes are read from the client. If the client sends more and then
/// closes the connection, the node notices the close only after the wait.
const READ_WHILE_BLOCKED_MAX: usize = 64 * 1024;

/// How long a blocked command of a cluster client waits for the end of a handoff. After that it is forwarded.
const HANDOFF_WAIT_MAX: Duration = Duration::from_secs(1);

impl Connection {
    pub(super) fn may_read_while_blocked(&self) -> bool {
        // Only the last chunk can be partly filled.
        let ahead = self.read_ahead.back().map_or(0, |last| (self.read_ahead.len() - 1) * READ_BUF_LEN + last.len());
        self.pending.len() + ahead < READ_WHILE_BLOCKED_MAX
    }

    /// Waits for the reply of a blocked command, and sends it. If the slot moves, puts the command back into `pending`
    /// instead. Returns `false` if the connection is closed, or must be.
    pub(super) async fn wait_blocked(&mut self, mut blocked: BlockedHandle) -> bool {
        let began = Instant::now();
        let yields = blocked.ends_on_client_input();
        let mut has_yielded = false;
        let unblocked = loop {
            let may_read = !yields && self.may_read_while_blocked();
            tokio::select! {
                biased;
                unblocked = blocked.wait(&self.node, began) => break unblocked,
                () = poll_fn(|cx| self.transport.poll_input_or_eof(cx)), if yields && !has_yielded => {
                    has_yielded = true;
                    self.session.modes.seems_multiplexed = true;
                    blocked.time_out(&self.node);
                }
                () = Self::wait_for_input_or_message(&self.transport, &self.session, may_read) => {
                    if blocked.is_being_served() {
                        // Another thread is running this command. Yield until it is done.
                        tokio::task::yield_now().await;
                    } else if !self.take_input_while_blocked(may_read).await {
                        blocked.abandon(&self.node);
                        return false;
                    }
                }
            }
        };

        match unblocked {
            Unblocked::Answered(answer) => self.send_unblocked_reply(answer, blocked.is_silent).await,
            Unblocked::Moved => {
                self.wait_until_redirectable(&blocked).await;

                // Put the command back into the input with its remaining timeout, so that it is sent to the new owner.
                let waited_ms = began.elapsed().as_millis() as u64;
                let rest_ms = blocked.timeout_ms.map(|timeout_ms| timeout_ms.saturating_sub(waited_ms));
                self.pending.splice(0..0, blocked.encode_request(rest_ms));
                if blocked.is_silent && self.session.modes.reply_mode == ReplyMode::On {
                    // The first attempt has used up CLIENT REPLY SKIP. Set it again, so that the retry sends no reply.
                    self.session.modes.reply_mode = ReplyMode::Skipping;
                    self.session.update_is_plain();
                }
                self.session.remote.preface =
                    Some(Preface { turn: blocked.queue_position(), ..Preface::default() }.into());
                true
            }
            Unblocked::Lost => false,
        }
    }

    /// Lets a cluster client's command wait for the slot's new owner, so that it gets `MOVED`. A forwarded command
    /// would go on blocking through this node, which may be about to leave.
    async fn wait_until_redirectable(&mut self, blocked: &BlockedHandle) {
        if self.session.is_redirected(&self.node.store)
            && let Some(slot) = blocked.first_slot(&self.node)
        {
            // Boxed, so that this rare wait does not enlarge every connection's task.
            let settled = self.node.cluster.routing.wait_until_settled(slot);
            _ = Box::pin(tokio::time::timeout(HANDOFF_WAIT_MAX, settled)).await;
        }
    }

    /// Sends the reply of a command that was blocked, once the replicas have acknowledged its writes, or an error if
    /// they do not. Returns `false` if the connection is closed, or must be.
    async fn send_unblocked_reply(&mut self, answer: BlockedReply, is_silent: bool) -> bool {
        let BlockedReply { mut reply, mut unacked, written, messages_before } = answer;
        self.queue_push_messages(messages_before);
        self.session.client.count_command();
        self.session.note_written(&written);

        unacked::wait_for_replica_acks(&self.node, &mut unacked, unacked::replica_ack_timeout(&self.node)).await;
        if let Some(write) = unacked.first() {
            reply.clear();
            write_failure(write.failure(), false, &mut reply);
        }

        if !is_silent {
            self.unsent.extend(&reply);
        }
        self.end_backlog_if_drained();
        self.write_unsent().await
    }

    /// Moves push messages from the mailbox to `unsent`, so that they precede the next reply. Takes only the messages
    /// that had already arrived when the mailbox's `received_count` returned `received`.
    pub(super) fn queue_push_messages(&mut self, received: u64) {
        let mut messages = Vec::new();
        self.session.client.mailbox.take_up_to(received, &mut messages);
        self.unsent.extend(&messages);
    }

    /// Waits until the next command may run. Returns `false` if the connection is closed, or must be.
    pub(super) async fn wait_before_next_command(&mut self, delay: DelayReason) -> bool {
        let reads = &mut self.session.read_wait;
        match delay {
            DelayReason::Replies => {}
            DelayReason::Turn => tokio::task::yield_now().await,
            DelayReason::Pause => return self.wait_paused().await,
            DelayReason::Thaw => self.node.cluster.guard.wait_open().await,
            DelayReason::Pending(pause) => tokio::select! {
                () = tokio::time::sleep(pause) => {}
                // If the client sends more, its reads stop waiting for other clients to load their keys.
                () = poll_fn(|cx| self.transport.poll_input_or_eof(cx)), if !reads.is_over => {
                    reads.is_over = true;
                    self.session.modes.seems_multiplexed |= reads.since.is_some();
                }
            },
        }
        true
    }

    /// Waits until CLIENT PAUSE allows the next command. Returns `false` if the connection is closed, or must be.
    async fn wait_paused(&mut self) -> bool {
        let node = self.node.clone();
        let _waiting = node.pause.register_paused_client();
        self.session.client.facts().is_blocked = true;

        let goes_on = loop {
            let may_read = self.may_read_while_blocked();
            let has_input = tokio::select! {
                biased;
                () = node.pause.wait(clock::unix_time()) => false,
                () = Self::wait_for_input_or_message(&self.transport, &self.session, may_read) => true,
            };
            if !has_input {
                break true;
            }
            if !self.take_input_while_blocked(may_read).await {
                break false;
            }
        };

        self.session.client.facts().is_blocked = false;
        goes_on
    }

    pub(super) async fn wait_for_input_or_message(transport: &Transport, session: &Session, may_read: bool) {
        poll_fn(|cx| {
            if session.client.mailbox.has_pending() || may_read && transport.poll_readable(cx).is_ready() {
                return Poll::Ready(());
            }
            if session.client.mailbox.register_waker(cx.waker()) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Sends the waiting push messages. If `may_read` is set, also reads input into `pending`. Returns `false` if the
    /// connection is closed, or must be.
    pub(super) async fn take_input_while_blocked(&mut self, may_read: bool) -> bool {
        let mut mail = Vec::new();
        if self.drain_mailbox(&mut mail).is_some() {
            return false;
        }

        self.unsent.extend(&mail);
        if !self.write_unsent().await {
            return false;
        }

        if !may_read || !self.may_read_while_blocked() {
            return true;
        }

        let mut buf = [0; 4096];
        match self.transport.try_read(&mut &mut buf[..]) {
            Ok(0) => false,
            Ok(len) => {
                with_worker(|worker| self.count_received(worker, len));
                self.pending.extend(self.read_ahead.drain(..).flatten());
                self.pending.extend_from_slice(&buf[..len]);
                true
            }
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        }
    }
}
