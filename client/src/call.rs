//! Executes a single command, with as many attempts as its deadline allows.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use tokio::time::timeout_at;

use crate::{
    Cmd,
    attempts::{ASKING, Attempts},
    config::WhenBusy,
    conn::{Conn, Outcome, Payload, Refusal, refusal_error, request_error},
    error::{ClientError, ServerError},
    inner::Inner,
    request::{Purpose, ResendRule},
    topology::NodeLink,
    trace,
};

impl Inner {
    /// Executes a command whose keys are in one slot, or that has no keys.
    pub(crate) async fn call_with_retries(
        &self,
        cmd: &Cmd,
        slot: Option<u16>,
        started: Instant,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        self.retry_budget.deposit();
        let mut attempts = Attempts::default();
        let (link, error) = match self.attempt(cmd, slot, &mut attempts, started, deadline).await? {
            Ok(value) => return Ok(value),
            Err(failed) => failed,
        };
        Box::pin(self.retry_call(cmd, slot, attempts, link, error, deadline)).await
    }

    /// Makes the attempts after the first failed one.
    pub(crate) async fn retry_call(
        &self,
        cmd: &Cmd,
        slot: Option<u16>,
        mut attempts: Attempts,
        mut link: Arc<NodeLink>,
        mut error: ClientError,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        loop {
            let may_resend = self.may_resend(cmd.resend_rule(), &link, &error, deadline).await;
            let pause = attempts.retry_delay_or_error(self, may_resend, slot, &link, error.clone())?;
            let now = Instant::now();
            if now + pause >= deadline {
                return Err(attempts.final_error(error));
            }
            if !pause.is_zero() {
                self.wait_before_retry(pause).await;
            }

            match self.attempt(cmd, slot, &mut attempts, Instant::now(), deadline).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(failed)) => (link, error) = failed,
                Err(error) => return Err(attempts.final_error(error)),
            }
        }
    }

    /// Makes one attempt. `Err` ends the call. `Ok(Err(..))` names the node and its error, and may be retried.
    #[inline]
    async fn attempt(
        &self,
        cmd: &Cmd,
        slot: Option<u16>,
        attempts: &mut Attempts,
        now: Instant,
        deadline: Instant,
    ) -> Result<Result<Value, (Arc<NodeLink>, ClientError)>, ClientError> {
        self.check_usable()?;
        let target = self.with_topology(|topology| attempts.next_target(topology, slot));
        let link = target.ok_or(ClientError::Closed)?;
        let outcome = self.attempt_on_node(&link, cmd, attempts.take_asking(), now, deadline).await;
        Ok(outcome.map_err(|error| (link, error)))
    }

    /// Makes one attempt at a given node, and records its result.
    #[inline]
    pub(crate) async fn attempt_on_node(
        &self,
        link: &NodeLink,
        cmd: &Cmd,
        asking: bool,
        now: Instant,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        // Apply `attempt_timeout` only to small commands that can always be resent. Others may take until the deadline.
        let is_brief = cmd.resend_rule() == ResendRule::Always && cmd.encoded_len() < LARGE_REQUEST_BYTES;
        let until = if is_brief { deadline.min(now + self.config.attempt_timeout) } else { deadline };

        let both;
        let payload = if asking {
            both = [&*ASKING, cmd];
            Payload::Many(&both)
        } else {
            Payload::One(cmd)
        };

        let outcome = self.send(link, payload, until).await;
        let took = now.elapsed();
        link.metrics.record(cmd.command_table_index(), took, outcome.as_ref().is_ok_and(Outcome::is_ok));
        self.note_if_silent(link, &outcome, took);

        match outcome {
            Ok(Outcome::One(value)) => reply_to_result(value),
            Ok(Outcome::Many(mut values)) => reply_to_result(values.pop().unwrap_or(Value::Null)),
            Ok(Outcome::Failed(failure)) => Err(request_error(&link.name(), &failure, until.duration_since(now))),
            Err(refusal) => Err(refusal_error(&link.name(), refusal)),
        }
    }

    /// Lets later calls avoid a node that has not replied in time. A timeout before half of `attempt_timeout` does not
    /// count: it shows a short deadline, not a slow node.
    #[inline]
    pub(crate) fn note_if_silent(&self, link: &NodeLink, outcome: &Result<Outcome, Refusal>, took: Duration) {
        if matches!(outcome, Ok(Outcome::Failed(failure)) if failure.is_timeout_after_send())
            && took * 2 >= self.config.attempt_timeout
        {
            link.note_timeout();
        }
    }

    /// Sends a request to a node. If the queue is full and the settings say so, waits for room.
    pub(crate) async fn send(&self, link: &NodeLink, payload: Payload<'_>, until: Instant) -> Result<Outcome, Refusal> {
        trace::record_attempt(link);
        if payload.encoded_len() >= LARGE_REQUEST_BYTES
            || matches!(payload, Payload::One(cmd) if cmd.purpose == Purpose::Invalidation)
        {
            // Send large requests and invalidations on a separate connection, so that they do not delay other calls.
            let conn = link.side_conn();
            return Box::pin(async move {
                match conn.request(payload, until).await {
                    Err(refusal @ Refusal::Busy(_)) => send_when_queue_has_room(conn, payload, until, refusal).await,
                    outcome => outcome,
                }
            })
            .await;
        }

        let conn = link.conn();
        let outcome = conn.request(payload, until).await;
        match outcome {
            Err(Refusal::Busy(limit)) if self.config.link.when_busy == WhenBusy::Wait => {
                Box::pin(send_when_queue_has_room(conn, payload, until, Refusal::Busy(limit))).await
            }
            outcome => outcome,
        }
    }
}

/// Converts an error reply to an error.
#[inline]
pub(crate) fn reply_to_result(value: Value) -> Result<Value, ClientError> {
    match value.as_error() {
        None => Ok(value),
        Some(text) => Err(ClientError::Server(ServerError::parse(text))),
    }
}

async fn send_when_queue_has_room(
    conn: &Conn,
    payload: Payload<'_>,
    until: Instant,
    mut refusal: Refusal,
) -> Result<Outcome, Refusal> {
    loop {
        if timeout_at(until.into(), conn.wait_for_room()).await.is_err() {
            return Err(refusal);
        }
        match conn.request(payload, until).await {
            Err(busy @ Refusal::Busy(_)) => refusal = busy,
            outcome => return outcome,
        }
        // Another waiting task may have taken the free room first. Yield before the next try.
        tokio::task::yield_now().await;
    }
}

/// Commands and pipelines of at least this many bytes are sent on a separate connection.
pub(crate) const LARGE_REQUEST_BYTES: usize = 1024 * 1024;
