//! Ends every lease that this process may hold, also if the node does not reply in time.
//!
//! A node cannot tell an abandoned lease from a slow load. So all processes would wait for it, long after the fault.
//!
//! | fault | what happens in the background |
//! |---|---|
//! | FILL or RELEASE has not arrived | it is repeated |
//! | the reply to FETCH is late | the reply is awaited, and its token is released |
//! | the reply to FETCH is lost | a second FETCH takes the lease over, and its token is released |

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::reply::Release;
use crate::{Client, ClientError, Cmd, FromValue, Value, policy::Backoff, request::Purpose};

/// No node grants a longer lease.
const LEASE_MAX: Duration = Duration::from_secs(60);
/// The most leases that are being ended at once. Further ones are left to expire.
const PENDING_LEASES_MAX: usize = 10_000;
/// The most bytes of values that wait for their node. Further values are dropped, and their leases released.
const PENDING_BYTES_MAX: usize = 16 << 20;
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(500) };

/// A value, a token, and a time in ms.
type FetchReply = (Option<Bytes>, Option<Bytes>, i64);

pub(super) fn key_command(name: &str, key: &[u8], purpose: Purpose) -> Cmd {
    let mut cmd = Cmd::new(name).arg(key);
    cmd.purpose = purpose;
    cmd
}

pub(super) fn release_command(name: &[u8], token: &Bytes, why: Release) -> Cmd {
    let options: &[&str] = match why {
        Release::Unused => &[],
        Release::Failed => &["FAILED"],
        Release::Unstorable => &["ABSENT", "1"],
    };
    key_command("RELEASE", name, Purpose::Table).arg(token).args(options)
}

/// Completes a FETCH so that it gets a token even if the key is leased. If that lease belongs to another process, the
/// price is one more load.
fn taking_over(fetch: Cmd) -> Cmd {
    fetch.arg("LEASE").arg(0)
}

/// Sends a FETCH with the option `LEASE`. After a lost reply, takes over the lease that the reply may have granted.
pub(super) async fn send_fetch(client: Client, fetch: Cmd, lease: Duration) -> Result<FetchReply, ClientError> {
    let mut first = fetch.clone().arg("LEASE").arg(lease.as_millis() as u64);
    first.purpose = Purpose::Lease;

    match client.query(first).await {
        Err(lost) if lost.may_have_executed() => match client.query(taking_over(fetch)).await {
            // Only the first error shows that a lease may remain.
            Err(error) if error.code().is_none() => Err(lost),
            reply => reply,
        },
        reply => reply,
    }
}

/// The leases for which no caller waits any more.
pub(super) struct AbandonedLeases {
    client: Client,
    places: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl AbandonedLeases {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            places: Arc::new(Semaphore::new(PENDING_LEASES_MAX)),
            bytes: Arc::new(Semaphore::new(PENDING_BYTES_MAX)),
        }
    }

    /// Releases the lease that `reply`, from [`send_fetch`], grants or may have granted.
    pub(super) fn end_after_fetch(
        &self,
        name: Bytes,
        fetch: Cmd,
        reply: impl Future<Output = Result<FetchReply, ClientError>> + Send + 'static,
    ) {
        let client = self.client.clone();
        self.spawn(async move {
            let reply = match reply.await {
                Err(error) if error.may_have_executed() => {
                    deliver(&client, taking_over(fetch)).await.and_then(|reply| FetchReply::from_value(reply).ok())
                }
                reply => reply.ok(),
            };

            if let Some((_, Some(token), _)) = reply {
                deliver(&client, release_command(&name, &token, Release::Unused)).await;
            }
        });
    }

    /// Ends a lease with `fill` if possible, which saves the next caller a load, and otherwise with `release`. A late
    /// FILL stores no stale value, because the node checks its token.
    pub(super) fn end(&self, fill: Option<Cmd>, release: Cmd) {
        let client = self.client.clone();
        let fill = fill.and_then(|fill| {
            let room = Arc::clone(&self.bytes).try_acquire_many_owned(fill.encoded_len().try_into().ok()?).ok()?;
            Some((fill, room))
        });

        self.spawn(async move {
            if let Some((fill, _room)) = fill
                && deliver(&client, fill).await.is_some()
            {
                return;
            }
            deliver(&client, release).await;
        });
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else { return };
        tokio::spawn(async move {
            let _ = timeout(LEASE_MAX, work).await;
            drop(place);
        });
    }
}

/// Repeats a command until a node has run it. Returns `None` after an error that will not pass.
async fn deliver(client: &Client, cmd: Cmd) -> Option<Value> {
    let mut failures = 0;
    loop {
        match client.cmd(cmd.clone()).await {
            Err(error) if error.is_node_fault() || error.is_retry_safe() => {}
            reply => return reply.ok(),
        }

        sleep(BACKOFF.delay(failures, &mut fastrand::Rng::new())).await;
        failures += 1;
    }
}
