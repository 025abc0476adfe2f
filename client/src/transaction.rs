//! Transactions (MULTI and EXEC).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;

use crate::{
    Client, Cmd,
    attempts::{ASKING, Attempts},
    call::reply_to_result,
    conn::{Outcome, Payload, refusal_error, request_error},
    convert::ConvertError,
    error::{ClientError, RequestError, ServerErrorKind},
    inner::Inner,
    pipeline::{Commands, RawReplies},
    request::{ResendRule, Routing},
    topology::NodeLink,
    trace,
};

impl Client {
    /// Executes several commands as a transaction (MULTI): no other command runs between them. If a command fails
    /// during the execution, the others are still executed.
    ///
    /// Give the keys a common `{tag}`, so that they are in one slot. Otherwise Rondache executes one transaction for
    /// each slot, and other clients can see the result of one slot before the next is executed. Clusters of Valkey and
    /// Redis refuse such transactions.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// use rondache_client::cmd;
    ///
    /// let (visits, ()) = client
    ///     .transaction((cmd::incr("{user7}.visits"), cmd::set("{user7}.seen", "today")))
    ///     .await?;
    /// assert_eq!(visits, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - If a command is invalid, nothing is executed, and its error is returned.
    /// - If a command fails during the execution, the first such error is returned.
    ///   [`transaction_each`](Self::transaction_each) returns all results.
    /// - If the keys are in several slots of a Valkey or Redis cluster, the error is [`RequestError::CrossSlot`].
    /// - After any other [`ClientError`], nothing was executed unless
    ///   [`may_have_executed`](ClientError::may_have_executed) is true.
    pub async fn transaction<C: Commands>(&self, commands: C) -> Result<C::Replies, ClientError> {
        C::all(self.transaction_each(commands).await?)
    }

    /// Like [`transaction`](Self::transaction), but returns a `Result` for each command.
    ///
    /// # Errors
    /// Returns the errors of [`transaction`](Self::transaction), except for those of executed commands.
    pub async fn transaction_each<C: Commands>(&self, mut commands: C) -> Result<C::Results, ClientError> {
        let mut cmds = Vec::new();
        commands.move_to(&mut cmds);
        let replies = self.execute_atomically(&cmds).await?;
        Ok(commands.results(&mut replies_to_results(replies)))
    }

    async fn execute_atomically(&self, cmds: &[Cmd]) -> Result<Vec<Value>, ClientError> {
        if cmds.is_empty() {
            return Ok(Vec::new());
        }
        let work = self.inner.execute_transaction(cmds, Instant::now() + self.deadline);
        if trace::is_enabled() {
            Box::pin(trace::in_transaction_span(self.inner.config.link.db, cmds.len(), work)).await
        } else {
            work.await
        }
    }
}

/// Turns each error reply into an `Err`, and every other reply into an `Ok`.
pub(crate) fn replies_to_results(replies: Vec<Value>) -> RawReplies {
    replies.into_iter().map(reply_to_result).collect::<Vec<_>>().into_iter()
}

impl Inner {
    async fn execute_transaction(self: &Arc<Self>, cmds: &[Cmd], deadline: Instant) -> Result<Vec<Value>, ClientError> {
        self.wait_until_ready(deadline).await?;
        let slot = self.transaction_slot(cmds)?;
        let framed = MultiExec::new();
        let mut attempts = Attempts::default();
        self.retry_budget.deposit();

        loop {
            self.check_usable().map_err(|error| attempts.final_error(error))?;
            let target = self.with_topology(|topology| attempts.next_target(topology, slot));
            let link: Arc<NodeLink> = target.ok_or(ClientError::Closed)?;
            let mut all = framed.wrap(cmds);
            if attempts.take_asking() {
                all.insert(0, &ASKING);
            }

            let now = Instant::now();
            let outcome = self.send(&link, Payload::Transaction(&all), deadline).await;
            link.metrics.record(
                framed.multi.command_table_index(),
                now.elapsed(),
                outcome.as_ref().is_ok_and(Outcome::is_ok),
            );

            let error = match outcome {
                Ok(Outcome::Many(replies)) => match unpack_exec_reply(replies) {
                    Ok(replies) => return Ok(replies),
                    Err(error) => error,
                },
                Ok(Outcome::One(value)) => return Err(ConvertError::new("transaction's reply", &value).into()),
                Ok(Outcome::Failed(failure)) => request_error(&link.name(), &failure, now.elapsed()),
                Err(refusal) => refusal_error(&link.name(), refusal),
            };

            let resend = cmds.iter().map(Cmd::resend_rule).min().unwrap_or(ResendRule::Always);
            let may_resend = self.may_resend(resend, &link, &error, deadline).await;
            let pause = attempts.retry_delay_or_error(self, may_resend, slot, &link, error.clone())?;
            if Instant::now() + pause >= deadline {
                return Err(attempts.final_error(error));
            }
            if pause > Duration::ZERO {
                self.wait_before_retry(pause).await;
            }
        }
    }

    /// Returns the slot whose owner executes the transaction, or `None` if any node can.
    fn transaction_slot(&self, cmds: &[Cmd]) -> Result<Option<u16>, ClientError> {
        match self.common_slot(cmds)? {
            KeySlots::None => Ok(None),
            KeySlots::One(slot) => Ok(Some(slot)),
            // A Rondache node splits the transaction by slots.
            KeySlots::Several if self.with_topology(|topology| topology.entry_nodes_forward) => Ok(None),
            KeySlots::Several => Err(RequestError::CrossSlot("a transaction".into()).into()),
        }
    }

    /// Validates the commands, and returns whether they have no keys, keys in one slot, or keys in several slots.
    pub(crate) fn common_slot(&self, cmds: &[Cmd]) -> Result<KeySlots, ClientError> {
        let mut slots = KeySlots::None;
        for cmd in cmds {
            self.check_len(cmd)?;
            cmd.check_safe_on_shared_connection()?;
            slots = match (cmd.routing(self.database())?, slots) {
                (Routing::Any, slots) => slots,
                (Routing::Slot(slot), KeySlots::None) => KeySlots::One(slot),
                (Routing::Slot(slot), KeySlots::One(known)) if slot == known => slots,
                (Routing::Slot(_) | Routing::Split, _) => KeySlots::Several,
            };
        }
        Ok(slots)
    }
}

/// Whether a group of commands has no keys, keys in one slot, or keys in several slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySlots {
    /// The commands have no keys.
    None,
    One(u16),
    Several,
}

/// The commands MULTI and EXEC, which enclose a transaction.
pub(crate) struct MultiExec {
    multi: Cmd,
    exec: Cmd,
}

impl MultiExec {
    pub(crate) fn new() -> Self {
        Self { multi: Cmd::new("MULTI"), exec: Cmd::new("EXEC") }
    }

    pub(crate) fn wrap<'a>(&'a self, cmds: &'a [Cmd]) -> Vec<&'a Cmd> {
        [&self.multi].into_iter().chain(cmds).chain([&self.exec]).collect()
    }
}

/// Extracts the commands' replies from that of EXEC, the last of `replies`. Returns an error if EXEC has failed.
pub(crate) fn unpack_exec_reply(mut replies: Vec<Value>) -> Result<Vec<Value>, ClientError> {
    let exec = replies.pop().unwrap_or(Value::Null);
    match reply_to_result(exec) {
        Ok(Value::Array(values)) => Ok(values),
        Ok(other) => Err(ConvertError::new("transaction's reply", &other).into()),
        Err(ClientError::Server(aborted)) => {
            // Return the error of the first command that could not be queued. EXECABORT does not give the reason.
            let reason = replies.into_iter().find_map(|reply| reply_to_result(reply).err());
            match reason {
                Some(reason) if aborted.kind() == &ServerErrorKind::ExecAborted => Err(reason),
                _ => Err(ClientError::Server(aborted)),
            }
        }
        Err(error) => Err(error),
    }
}
