//! The nodes as a store, with a circuit breaker for each owner.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{
    reply::{Failure, Fetched, Token},
    tracking::{Listeners, Tracker, TrackingGuarantee},
};
use crate::{Client, ClientError, Cmd, request::Purpose, topology::NodeLink};

/// The shortest time between two warnings about refused commands.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// An owner that has timed out. Tables skip it until `probe`, a background EXISTS, finishes in time.
struct OpenBreaker {
    /// `None`: the owner is not known.
    owner: Option<Arc<str>>,
    probe: AbortOnDropHandle<()>,
}

pub(crate) struct RemoteStore {
    client: Client,
    timeout: Duration,
    breakers: RwLock<Vec<OpenBreaker>>,
    tracker: Tracker,
    warned_at: Mutex<Option<Instant>>,
}

fn key_command(name: &str, key: &[u8], purpose: Purpose) -> Cmd {
    let mut cmd = Cmd::new(name).arg(key);
    cmd.purpose = purpose;
    cmd
}

impl RemoteStore {
    pub(crate) fn new(client: Client, timeout: Duration) -> Self {
        Self { client, timeout, breakers: RwLock::default(), tracker: Tracker::default(), warned_at: Mutex::default() }
    }

    pub(super) async fn get(
        &self,
        name: &Bytes,
        listeners: Option<&Arc<Listeners>>,
    ) -> Result<(Option<Bytes>, Option<TrackingGuarantee>), Failure> {
        self.run_with_breaker(name, async {
            let get = key_command("GET", name, Purpose::Table);
            if let Some(listeners) = listeners
                && let Some(owner) = self.owner(name)
                && let Some((value, tracked)) =
                    self.tracker.tracked_get(&self.client.inner, &owner, listeners, &get).await
            {
                return Ok((value, Some(tracked)));
            }
            Ok((self.client.query(get).await?, None))
        })
        .await
    }

    pub(super) async fn fetch(&self, name: &Bytes, renews: bool, lease: Duration) -> Result<Fetched, Failure> {
        let fetch = key_command("FETCH", name, Purpose::Table).arg("WAIT").arg(0).flag("RENEW", renews);
        self.run_with_breaker(name, async {
            match self.client.query::<(_, Option<Bytes>, i64)>(fetch.arg("LEASE").arg(lease.as_millis() as u64)).await {
                Ok((value, token, ms)) => {
                    Ok(Fetched { value, ttl_ms: ms.try_into().ok(), token: token.map(Token::Lease) })
                }
                Err(ClientError::Server(error)) if error.text().contains("unknown command") => {
                    let value: Option<Bytes> = self.client.query(key_command("GET", name, Purpose::Table)).await?;
                    Ok(Fetched { token: (renews || value.is_none()).then_some(Token::Unchecked), value, ttl_ms: None })
                }
                Err(error) => Err(error),
            }
        })
        .await
    }

    pub(super) async fn fill(&self, name: &Bytes, token: &Token, value: &[u8], ttl_ms: u64) -> Result<bool, Failure> {
        let fill = match token {
            Token::Lease(token) => key_command("FILL", name, Purpose::Table).arg(token),
            // Without a lease, nothing stops a delayed SET from bringing an old value back. So use
            // `Purpose::Application`, whose retry rules are stricter.
            Token::Unchecked => key_command("SET", name, Purpose::Application),
        };
        self.run_with_breaker(name, self.client.query(fill.arg(value).arg("PX").arg(ttl_ms))).await
    }

    pub(super) async fn release(&self, name: &Bytes, token: &Token, is_unstorable: bool) {
        if let Token::Lease(token) = token {
            let release = key_command("RELEASE", name, Purpose::Table)
                .arg(token)
                .flag("ABSENT", is_unstorable)
                .flag("1", is_unstorable);
            let _ = self.run_with_breaker(name, self.client.cmd(release)).await;
        }
    }

    pub(super) async fn delete(&self, name: &Bytes) -> Result<(), ClientError> {
        match self.client.query::<i64>(key_command("RELEASE", name, Purpose::Invalidation).arg("ALL")).await {
            Ok(1) => Ok(()),
            Err(error) if !matches!(error.code(), Some("ERR" | "NOPERM")) => Err(error),
            // Fall back to DEL: Valkey and Redis do not support `RELEASE … ALL`.
            _ => self.client.cmd(key_command("DEL", name, Purpose::Invalidation)).await.map(drop),
        }
    }

    fn owner(&self, name: &[u8]) -> Option<Arc<NodeLink>> {
        let inner = &self.client.inner;
        inner.with_topology(|topology| topology.owner(inner.database().slot_of(name)).cloned())
    }

    fn is_breaker_open(&self, breakers: &[OpenBreaker], name: &[u8]) -> bool {
        breakers
            .iter()
            .any(|open| !open.probe.is_finished() && open.owner == self.owner(name).map(|owner| owner.name()))
    }

    /// Runs a request within the timeout, unless the breaker of the key's owner is open.
    async fn run_with_breaker<T>(
        &self,
        name: &Bytes,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, Failure> {
        if self.is_breaker_open(&self.breakers.read(), name) {
            return Err(Failure::Unreachable);
        }
        match timeout(self.timeout, request).await {
            Ok(Ok(reply)) => return Ok(reply),
            Err(_) | Ok(Err(ClientError::Timeout { .. })) => self.open_breaker(name),
            Ok(Err(ClientError::Server(error))) if !error.is_node_fault() => {
                let mut warned_at = self.warned_at.lock();
                if warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
                    *warned_at = Some(Instant::now());
                    tracing::warn!(%error, "a node refuses a table's command, so values are kept for only a second");
                }
                return Err(Failure::Refused);
            }
            Ok(Err(error)) => tracing::debug!(%error, "a table's command has failed"),
        }
        Err(Failure::Unreachable)
    }

    fn open_breaker(&self, name: &Bytes) {
        let mut breakers = self.breakers.write();
        breakers.retain(|open| !open.probe.is_finished());
        if self.is_breaker_open(&breakers, name) {
            return;
        }
        let owner = self.owner(name).map(|owner| owner.name());
        tracing::warn!(
            node = owner.as_deref(),
            "a node does not reply in time: its keys are loaded without it until it does"
        );
        let (client, limit) = (self.client.clone(), self.timeout.min(self.client.deadline));
        let probe = key_command("EXISTS", name, Purpose::Table);
        let probe = tokio::spawn(async move {
            loop {
                let began = Instant::now();
                let _ = client.cmd(probe.clone()).await;
                if began.elapsed() <= limit.max(Duration::from_millis(1)) {
                    break;
                }
            }
        });
        breakers.push(OpenBreaker { owner, probe: AbortOnDropHandle::new(probe) });
    }
}
