//! Executes blocking commands on separate connections: on a multiplexed one they would delay all later commands.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rondache_protocol::{command::TimeoutArg, resp::value::Value};

use crate::{
    Cmd,
    attempts::{ASKING, Attempts},
    call::reply_to_result,
    conn::{Failure, FailureKind, Outcome, Payload, Refusal, refusal_error, request_error},
    error::{ClientError, LinkError},
    inner::{Inner, wait_until_closed},
    pool::{FOREVER, PooledConn},
    request::{ResendRule, Routing},
    topology::NodeLink,
    trace,
};

impl Inner {
    /// Executes a blocking command. Extends `deadline` by the timeout in the command's arguments.
    pub(crate) async fn execute_blocking(
        self: &Arc<Self>,
        cmd: &Cmd,
        started: Instant,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        let slot = match cmd.routing(self.database())? {
            Routing::Slot(slot) => Some(slot),
            Routing::Any | Routing::Split => None,
        };
        self.wait_until_ready(deadline).await?;

        let deadline = deadline + block_timeout(cmd);
        let (value, loan) = self.call_on_dedicated_connection(cmd, cmd.resend_rule(), slot, started, deadline).await?;
        loan.give_back();
        Ok(value)
    }

    /// Returns when two PINGs in a row have failed on the node's multiplexed connection. A blocked connection is silent
    /// anyway, so it cannot show that the node's machine is gone.
    async fn wait_until_unresponsive(&self, link: &NodeLink) {
        let config = &self.config.link;
        let mut failures = 0;
        while failures < 2 {
            tokio::time::sleep(config.keepalive.min(config.silence_max)).await;
            match link.conn().request(Payload::One(&Cmd::new("PING")), Instant::now() + config.silence_max).await {
                Ok(Outcome::Failed(_)) | Err(Refusal::Down(_)) => failures += 1,
                _ => failures = 0,
            }
        }
    }

    /// Sends a command on a separate connection. Returns the reply and the connection.
    pub(crate) async fn call_on_dedicated_connection(
        self: &Arc<Self>,
        cmd: &Cmd,
        resend: ResendRule,
        slot: Option<u16>,
        started: Instant,
        deadline: Instant,
    ) -> Result<(Value, PooledConn), ClientError> {
        let mut attempts = Attempts::default();
        loop {
            self.check_usable().map_err(|error| attempts.final_error(error))?;
            let target = self.with_topology(|topology| attempts.next_target(topology, slot));
            let link: Arc<NodeLink> = target.ok_or(ClientError::Closed)?;
            let loan = self.blocking.borrow(&link.addr, &self.runtime)?;
            let conn = loan.conn().ok_or(ClientError::Closed)?;
            trace::record_attempt(&link);

            let both = [&*ASKING, cmd];
            let payload = if attempts.take_asking() { Payload::Many(&both) } else { Payload::One(cmd) };
            let sent_at = Instant::now();
            let outcome = tokio::select! {
                biased;
                outcome = conn.request(payload, deadline) => outcome,
                () = self.wait_until_unresponsive(&link) => {
                    let kind = FailureKind::Link(LinkError::Silent(self.config.link.silence_max));
                    Ok(Outcome::Failed(Failure { kind, sent: true, replies: Vec::new() }))
                }
                // The client was closed. Report `MaybeExecuted`: the node may already have popped an element.
                () = wait_until_closed(self.watch_state()) => {
                    return Err(ClientError::MaybeExecuted { node: link.name(), reason: LinkError::ShutDown });
                }
            };

            link.metrics.record(
                cmd.command_table_index(),
                sent_at.elapsed(),
                outcome.as_ref().is_ok_and(Outcome::is_ok),
            );

            let reply = match outcome {
                Ok(Outcome::One(value)) => Ok(value),
                Ok(Outcome::Many(mut values)) => values.pop().ok_or(ClientError::Closed),
                Ok(Outcome::Failed(failure)) => Err(request_error(conn.name(), &failure, started.elapsed())),
                Err(refusal) => Err(refusal_error(conn.name(), refusal)),
            };
            let error = match reply {
                Ok(value) => match reply_to_result(value) {
                    Ok(value) => return Ok((value, loan)),
                    Err(error) => {
                        loan.give_back();
                        error
                    }
                },
                Err(error) => error,
            };

            let pause =
                attempts.retry_delay_or_error(self, resend == ResendRule::Always, slot, &link, error.clone())?;
            if Instant::now() + pause >= deadline {
                return Err(attempts.final_error(error));
            }
            self.wait_before_retry(pause).await;
        }
    }
}

/// Returns how long a command may block, according to its arguments.
fn block_timeout(cmd: &Cmd) -> Duration {
    let text = cmd.timeout_arg_index().and_then(|index| cmd.get(index)).and_then(|text| std::str::from_utf8(text).ok());
    let units_per_second = match cmd.spec().map(|spec| spec.timeout) {
        Some(TimeoutArg::Seconds(_)) => 1.0,
        _ => 1000.0,
    };
    match text.and_then(|text| text.parse::<f64>().ok()) {
        // A command with an invalid timeout does not block: the node refuses it at once.
        None => Duration::ZERO,
        Some(timeout) if timeout > 0.0 => {
            Duration::try_from_secs_f64(timeout / units_per_second).map_or(FOREVER, |wait| wait.min(FOREVER))
        }
        Some(_) => FOREVER,
    }
}

#[cfg(test)]
mod tests {
    use super::{FOREVER, block_timeout};
    use crate::Cmd;
    use std::time::Duration;

    #[test]
    fn the_timeout_is_found_where_each_command_has_it() {
        assert_eq!(block_timeout(&Cmd::new("BLPOP").arg("k").arg(1.5)), Duration::from_millis(1500));
        assert_eq!(block_timeout(&Cmd::new("blmpop").arg(2).arg(1).arg("k").arg("LEFT")), Duration::from_secs(2));
        assert_eq!(block_timeout(&Cmd::new("BRPOP").arg("k").arg(0)), FOREVER);
        assert_eq!(block_timeout(&Cmd::new("BRPOP").arg("k").arg("1e300")), FOREVER);
        assert_eq!(block_timeout(&Cmd::new("BRPOP").arg("k").arg("soon")), Duration::ZERO);
        assert_eq!(block_timeout(&Cmd::new("WAIT").arg(1).arg(50)), Duration::from_millis(50));
        let read = Cmd::new("XREAD").arg("BLOCK").arg(50).arg("STREAMS").arg("k").arg(0);
        assert_eq!(block_timeout(&read), Duration::from_millis(50));
    }
}
