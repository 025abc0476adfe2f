//! Waits for the replies to a batch's remote requests, and sends them.

use std::{
    future::poll_fn,
    task::{Context, Poll},
    time::Instant,
};

use rondache_acl::{call::Call, log::Context as Where};
use rondache_commands::{executor::batch::BatchEnd, handlers::registry};
use rondache_node::{
    session::transaction::forget_watch,
    state::{blocked::UNBLOCKED_ERROR, unacked},
};
use rondache_protocol::resp::request::{RequestLimits, RequestParser};
use rondache_request::table::LastCommand;
use rondache_request::{args::Args, keys::Slots};

use super::{Connection, REPLY_BUFFER_RETAINED_MAX};
use crate::remote::{
    batch::{BUFFERED_REPLY_BYTES_MAX, Kind},
    entry::{EntryNode, Progress},
    links::RemoteBatchKey,
    socket::spawn_link_tasks,
    worker::{Worker, with_worker},
};

/// What may interrupt the wait for remote requests.
#[derive(Default)]
struct RemoteWaitInterrupts {
    /// Whether the command may wait for long. During such a wait the client gets its push messages, and may be
    /// unblocked or killed.
    is_blocking: bool,
    /// Whether more input from the client ends the wait. That applies to reads that wait for another client's load.
    ends_on_client_input: bool,
    /// Whether the client was killed, and the slot's owner was already asked to unblock its command.
    is_killed: bool,
}

impl Connection {
    /// Waits until every request of the batch has its reply, and sends the replies. Returns `false` if the connection
    /// is closed. If a command ends up blocked at this node instead, sets `end` to `Blocked`.
    pub(super) async fn wait_for_remote(&mut self, key: RemoteBatchKey, end: &mut BatchEnd) -> bool {
        let mut interruptions = with_worker(|worker| {
            let remote = worker.links.batch_mut(key)?;
            let is_blocking = remote.may_outlast_request_deadline();
            let ends_on_client_input = remote.waiting_reads().is_some();
            Some(RemoteWaitInterrupts { is_blocking, ends_on_client_input, is_killed: false })
        })
        .unwrap_or_default();
        if interruptions.is_blocking {
            self.session.client.begin_remote_wait();
        }

        loop {
            let may_read = self.may_read_while_blocked();
            let poll = |cx: &mut Context<'_>| {
                with_worker(|worker| self.poll_remote(cx, worker, key, end, &mut interruptions, may_read))
            };
            let goes_on = match poll_fn(poll).await {
                Some(Progress::Complete) => {
                    return with_worker(|worker| self.finish_remote(worker, key)) && self.flush_and_check_open().await;
                }
                Some(Progress::Written(mut unacked)) => {
                    unacked::wait_for_replica_acks(&self.node, &mut unacked, unacked::replica_ack_timeout(&self.node))
                        .await;
                    with_worker(|worker| {
                        worker
                            .links
                            .batch_mut(key)
                            .into_iter()
                            .for_each(|remote| remote.retry_or_fail_unconfirmed_writes(&unacked))
                    });
                    true
                }
                Some(Progress::Partial) => self.send_ready_replies(key).await,
                Some(Progress::Yield) => {
                    tokio::task::yield_now().await;
                    true
                }
                Some(Progress::Waiting) => self.take_input_while_blocked(may_read).await,
                None => false,
            };

            if !goes_on {
                with_worker(|worker| drop(worker.links.remove(key)));
                return false;
            }
        }
    }

    /// Flushes the remaining replies. Returns `false` if the connection must close, for example because the transaction
    /// closed it.
    async fn flush_and_check_open(&mut self) -> bool {
        (self.unsent.is_empty() || self.write_unsent().await) && !self.session.modes.closes
    }

    /// Drives the remote requests. Returns [`Progress::Waiting`] if the caller has to handle input or a push message of
    /// the blocked client, and `None` if the client was killed.
    fn poll_remote(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        key: RemoteBatchKey,
        end: &mut BatchEnd,
        interruptions: &mut RemoteWaitInterrupts,
        may_read: bool,
    ) -> Poll<Option<Progress>> {
        let id = self.session.client.id;
        // Register first, then check. Otherwise an event in between would be missed.
        let has_mail = interruptions.is_blocking && self.session.client.mailbox.register_waker(cx.waker());
        if has_mail && self.session.client.mailbox.is_killed() {
            // The client was killed. Close at once only if no owner has the command. Otherwise unblock the command at
            // its owner and await the reply, so that an element that was just popped still reaches the client.
            if worker.links.batch_mut(key).is_none_or(|remote| remote.has_unsent_requests()) {
                return Poll::Ready(None);
            }
            if !std::mem::replace(&mut interruptions.is_killed, true) {
                unblock(worker, key, id, true);
            }
        }

        let mut entry = EntryNode::new(&self.node, &mut self.session, worker);
        let progress = entry.make_progress(key, Instant::now());
        self.published_bytes += entry.published_bytes;
        if let Some(blocked) = entry.blocked_locally.take() {
            *end = BatchEnd::Blocked(blocked);
        }

        spawn_link_tasks(&self.node, worker);
        if self.remote_charge.bytes() > 0 {
            worker.links.count_memory(&self.node.memory);
        }

        let Some(remote) = worker.links.batch_mut(key).filter(|_| matches!(progress, Progress::Waiting)) else {
            return Poll::Ready(Some(progress));
        };
        self.remote_charge.set_if_large(remote.memory_usage());
        remote.schedule.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());

        if interruptions.ends_on_client_input && self.transport.poll_input_or_eof(cx).is_ready() {
            interruptions.ends_on_client_input = false;
            self.session.modes.seems_multiplexed |= remote.may_be_waiting_for_load();
            worker.links.end_load_wait(key, id);
            cx.waker().wake_by_ref();
        }

        if !interruptions.is_blocking || interruptions.is_killed {
            return Poll::Pending;
        }

        let with_error = self
            .session
            .client
            .take_unblock_request()
            .or_else(|| self.has_lost_permission(worker, key).then_some(true));
        if let Some(with_error) = with_error {
            unblock(worker, key, id, with_error);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let has_input = has_mail || may_read && self.transport.poll_readable(cx).is_ready();
        if has_input { Poll::Ready(Some(Progress::Waiting)) } else { Poll::Pending }
    }

    /// Sends the leading replies of a batch that are complete, and extends the deadline by the time that this takes.
    /// Returns `false` if the connection must be closed.
    async fn send_ready_replies(&mut self, key: RemoteBatchKey) -> bool {
        let began = Instant::now();
        let is_sent = with_worker(|worker| {
            let mut out = Vec::new();
            worker.links.batch_mut(key).into_iter().for_each(|remote| {
                remote.take_ready_replies(&mut out);
                self.remote_charge.set(remote.memory_usage() + out.capacity());
            });
            !self.close_if_over_output_limit(worker, out.len()) && self.send(worker, &mut out)
        });

        self.update_buffer_stats();
        let is_sent = is_sent && self.write_unsent().await;

        with_worker(|worker| {
            let deadline = worker.links.batch_mut(key).and_then(|remote| remote.schedule.deadline.as_mut());
            deadline.into_iter().for_each(|deadline| *deadline += began.elapsed());
        });
        is_sent
    }

    /// Whether the client's user has just lost the permission for the command that waits at another node. If so, also
    /// records the denial in the ACL log.
    fn has_lost_permission(&mut self, worker: &mut Worker, key: RemoteBatchKey) -> bool {
        worker.runner.settings.refresh(&self.node.settings);
        if !self.session.reload_user_if_acl_changed(&worker.runner.settings.users) {
            return false;
        }
        let Some(user) = &self.session.login.user else { return false };
        let Some(remote) = worker.links.batch_mut(key) else { return false };

        // Parse only the first request: a command that may block is alone in its batch.
        let request = remote.requests.as_slice();
        let mut ranges = Vec::new();
        let parsed = RequestParser::new(RequestLimits::for_accepted_requests()).next(request, 0, &mut ranges);
        let args =
            if let Kind::FirstReady(waiting) = &remote.kind { waiting.args() } else { Args::new(request, &ranges) };
        let Some((_, command)) = registry::by_name(args.get(0)).filter(|_| parsed.is_ok()) else { return false };

        let call = Call::new(command.index, &args, self.session.db);
        let Err(denial) = user.check(&call) else { return false };

        let (index, args) = call.command();
        self.node.note_denial(&self.session.client, user, &call, denial, Where::TopLevel, LastCommand::of(index, args));
        true
    }

    /// Removes a complete batch, and sends its replies. Applies its results to the session: the selected database, the
    /// end of a watch, and the written slots. Returns `false` if the connection must be closed.
    fn finish_remote(&mut self, worker: &mut Worker, key: RemoteBatchKey) -> bool {
        let Some(mut remote) = worker.links.remove(key) else { return false };
        if remote.replies.len() > BUFFERED_REPLY_BYTES_MAX {
            let memory = &self.node.memory;
            // Requests that ran here have counted the batch's replies as the worker's buffer.
            self.remote_charge.set(remote.memory_usage());
            memory.note_reply_buffer_size(worker.out.capacity());
            if remote.items.len() > 1 {
                remote.drop_reads_until(|len| {
                    len <= memory.container_reply_len_max() && memory.has_container_room_for(2 * len)
                });
            }
        }

        let mut out = std::mem::take(&mut worker.out);
        out.clear();
        let is_blocking_pop =
            remote.may_outlast_request_deadline() && remote.items.first().is_some_and(|pop| pop.is_write);
        if is_blocking_pop {
            // Send all queued push messages before the reply of a blocking pop. An invalidation may safely overtake
            // that reply, because no client caches a popped element.
            self.queue_push_messages(u64::MAX);
        }

        let are_replies_in_order = remote.are_replies_in_order();
        if !are_replies_in_order {
            remote.assemble_replies(&mut out);
        }

        if let Kind::Transaction(transaction) = &remote.kind {
            forget_watch(&mut self.session, &mut self.node.keyspace());
            if let Some(db) = transaction.selects.filter(|_| remote.is_committed()) {
                self.session.db = db;
                self.session.client.facts().db = db;
            }
        }
        self.session.note_written(&remote.written);

        let replies = if are_replies_in_order { &mut remote.replies } else { &mut out };
        if self.session.client.mailbox.is_killed() && replies.ends_with(UNBLOCKED_ERROR) {
            replies.truncate(replies.len() - UNBLOCKED_ERROR.len());
        }

        // Clear the blocked state before sending the reply. Once the client has the reply, it may block again. A CLIENT
        // UNBLOCK must then apply to the new wait, and not to this finished one.
        self.session.client.end_remote_wait();
        self.end_backlog_if_drained();
        let is_sent =
            replies.is_empty() || !self.close_if_over_output_limit(worker, replies.len()) && self.send(worker, replies);
        if !is_sent {
            self.unsent.clear();
        }

        worker.out = Some(out).filter(|out| out.capacity() <= REPLY_BUFFER_RETAINED_MAX).unwrap_or_default();
        worker.links.recycle_batch(remote);
        self.update_buffer_stats();
        self.remote_charge.set(0);
        self.release_unused_remote_state(worker);
        is_sent
    }

    /// Lets other nodes drop their state for this client, unless it still watches keys there.
    pub(super) fn release_unused_remote_state(&mut self, worker: &mut Worker) {
        if self.session.remote.is_held && self.session.remote.watched == Slots::None {
            self.session.remote.is_held = false;
            worker.links.release_client_state(self.session.client.id);
        }
    }
}

/// Unblocks a client's remote command. The client gets an error if `with_error` is set, otherwise the timeout reply.
fn unblock(worker: &mut Worker, key: RemoteBatchKey, client: u64, with_error: bool) {
    match worker.links.batch_mut(key) {
        Some(remote) if matches!(remote.kind, Kind::Wait(_)) => remote.end_wait(with_error),
        Some(remote) if matches!(remote.kind, Kind::FirstReady(_)) => remote.stop_probing(with_error),
        _ => worker.links.unblock(client, with_error),
    }
}
