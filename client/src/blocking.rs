//! Executes blocking commands on separate connections, because they would delay all later commands on a shared one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_protocol::{command::Timeout, resp::value::Value};

use crate::{
    Cmd,
    attempts::{Attempts, Repeatable},
    call::{FOREVER, settled},
    client::{Inner, closed},
    config::{Config, LinkConfig, seed::Seed},
    conn::{Conn, Outcome, Payload, refusal_error, request_error},
    error::{BusyLimit, ClientError, LinkError},
    request::Routing,
    topology::Link,
    trace,
};

/// The connections for blocking commands. Idle ones are reused.
pub(crate) struct BlockingPool {
    idle: Mutex<Vec<Conn>>,
    count: AtomicUsize,
    count_max: usize,
    link_config: Arc<LinkConfig>,
}

/// A connection that is reserved for one blocking command. If it is dropped before the command has ended, it is closed.
/// Otherwise the node could send an element to a caller that does not wait any more.
pub(crate) struct Loan {
    pool: Arc<BlockingPool>,
    conn: Option<Conn>,
}

impl BlockingPool {
    pub(crate) fn new(config: &Config) -> Self {
        // These connections are silent while a command blocks. Observers follow only the shared connections.
        let link = LinkConfig { silence_max: FOREVER, observers: Vec::new(), ..config.link.clone() };
        Self {
            idle: Mutex::default(),
            count: AtomicUsize::new(0),
            count_max: config.blocking_connections_max,
            link_config: Arc::new(link),
        }
    }

    fn borrow(self: &Arc<Self>, addr: &Seed, inner: &Inner) -> Result<Loan, ClientError> {
        let mut idle = self.idle.lock();
        // Removes connections that were lost while they were idle.
        let before = idle.len();
        idle.retain(Conn::is_up);
        self.count.fetch_sub(before - idle.len(), Ordering::Relaxed);
        if let Some(place) = idle.iter().position(|conn| conn.addr() == addr) {
            return Ok(Loan { pool: self.clone(), conn: Some(idle.swap_remove(place)) });
        }
        if self.count.load(Ordering::Relaxed) >= self.count_max {
            // Closes an idle connection to another node to make room.
            if idle.pop().is_none() {
                let limit = BusyLimit::Connections(self.count_max);
                return Err(ClientError::Busy { node: addr.to_string().into(), limit });
            }
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        let conn = Conn::new(addr.clone(), self.link_config.clone(), inner.runtime.clone());
        Ok(Loan { pool: self.clone(), conn: Some(conn) })
    }

    /// Closes all idle connections.
    pub(crate) fn close(&self) {
        let idle = std::mem::take(&mut *self.idle.lock());
        self.count.fetch_sub(idle.len(), Ordering::Relaxed);
    }
}

impl Loan {
    /// Returns the connection. `None` only after the loan has ended.
    pub(crate) fn conn(&self) -> Option<&Conn> {
        self.conn.as_ref()
    }

    /// Returns the connection to the pool, after its command has ended.
    pub(crate) fn give_back(mut self) {
        if let Some(conn) = self.conn.take() {
            self.pool.idle.lock().push(conn);
        }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if self.conn.take().is_some() {
            self.pool.count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Inner {
    /// Executes a blocking command. Its deadline is the command's own timeout plus the call's deadline.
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
        self.ready(deadline).await?;
        let deadline = deadline + block_timeout(cmd);
        let (value, loan) = self.call_alone(cmd, cmd, slot, started, deadline).await?;
        loan.give_back();
        Ok(value)
    }

    /// Sends a command on a separate connection. Returns the reply and the connection.
    pub(crate) async fn call_alone(
        self: &Arc<Self>,
        cmd: &Cmd,
        repeatable: &(dyn Repeatable + Sync),
        slot: Option<u16>,
        started: Instant,
        deadline: Instant,
    ) -> Result<(Value, Loan), ClientError> {
        let mut attempts = Attempts::default();
        loop {
            self.check().map_err(|error| attempts.last(error))?;
            let target = self.with_topology(|topology| attempts.target(topology, slot));
            let link: Arc<Link> = target.ok_or(ClientError::Closed)?;
            let loan = self.blocking.borrow(&link.addr, self)?;
            let conn = loan.conn().ok_or(ClientError::Closed)?;
            trace::attempt(&link);
            let sent_at = Instant::now();
            let outcome = tokio::select! {
                biased;
                outcome = conn.request(Payload::One(cmd), deadline) => outcome,
                // The node may have sent an element already.
                () = closed(self.watch_state()) => {
                    return Err(ClientError::MaybeExecuted { node: link.name(), reason: LinkError::ShutDown });
                }
            };
            link.metrics.record(cmd.index(), sent_at.elapsed(), outcome.as_ref().is_ok_and(Outcome::is_ok));
            let error = match outcome {
                Ok(Outcome::One(value)) => match settled(value) {
                    Ok(value) => return Ok((value, loan)),
                    Err(error) => {
                        loan.give_back();
                        error
                    }
                },
                Ok(Outcome::Many(_)) => ClientError::Closed,
                Ok(Outcome::Failed(failure)) => request_error(conn.name(), &failure, started.elapsed()),
                Err(refusal) => refusal_error(conn.name(), refusal),
            };
            let pause = attempts.judge(self, repeatable, slot, &link, error.clone())?;
            if Instant::now() + pause >= deadline {
                return Err(attempts.last(error));
            }
            self.pause(pause).await;
        }
    }
}

/// Returns how long a command may block, according to its arguments.
fn block_timeout(cmd: &Cmd) -> Duration {
    let text = cmd.timeout_at().and_then(|index| cmd.get(index)).and_then(|text| std::str::from_utf8(text).ok());
    let units_per_second = match cmd.spec().map(|spec| spec.timeout) {
        Some(Timeout::Seconds(_)) => 1.0,
        _ => 1000.0,
    };
    match text.and_then(|text| text.parse::<f64>().ok()) {
        // The node refuses an invalid timeout at once.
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
