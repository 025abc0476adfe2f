//! The nodes as a store, with a circuit breaker for each owner.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::RwLock;
use rondache_protocol::tables::{QUIET_FETCH, QUIET_GET};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{
    leases::{AbandonedLeases, key_command, release_command, send_fetch},
    reply::{Failure, Fetched, Release, Token},
    tracking::{Listeners, Tracker, TrackingGuarantee},
};
use crate::{
    Client, ClientError, Cmd, cache::limit::WarningLimit, request::Purpose, runtime::timeout_while_running,
    topology::NodeLink,
};

/// INVALIDATE visits all keys of a database. After a timeout it would have to begin again.
const INVALIDATE_DEADLINE: Duration = Duration::from_secs(3600);
/// Without INVALIDATE, this many keys are scanned or deleted in one request.
const SCAN_PAGE_LEN: usize = 1000;

/// An owner that has timed out. Tables skip it until `probe`, a background EXISTS, finishes in time.
struct OpenBreaker {
    /// `None`: the owner is not known.
    owner: Option<Arc<str>>,
    probe: AbortOnDropHandle<()>,
}

pub(crate) struct RemoteStore {
    /// Has no deadline of its own, because a stall of this process would use that up.
    client: Client,
    /// The client as it was given, for invalidations and probes.
    with_deadline: Client,
    abandoned: AbandonedLeases,
    timeout: Duration,
    breakers: RwLock<Vec<OpenBreaker>>,
    tracker: Tracker,
    tag_prefix: String,
    warnings: WarningLimit,
}

impl RemoteStore {
    pub(crate) fn new(client: Client, timeout: Duration, tag_prefix: String) -> Self {
        Self {
            timeout: timeout.min(client.deadline),
            client: client.with_deadline(Duration::MAX),
            abandoned: AbandonedLeases::new(client.with_deadline(Duration::MAX)),
            with_deadline: client,
            breakers: RwLock::default(),
            tracker: Tracker::default(),
            tag_prefix,
            warnings: WarningLimit::default(),
        }
    }

    pub(super) async fn get(
        &self,
        name: &Bytes,
        listeners: Option<&Arc<Listeners>>,
    ) -> Result<(Option<Bytes>, Option<TrackingGuarantee>), Failure> {
        self.run_with_breaker(name, async {
            let get = key_command(QUIET_GET, name, Purpose::Table);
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
        let spelling = if name.starts_with(self.tag_prefix.as_bytes()) { QUIET_FETCH } else { "FETCH" };
        let fetch = key_command(spelling, name, Purpose::Table).arg("WAIT").arg(0).flag("RENEW", renews);
        self.check_breaker(name)?;

        let mut request = Box::pin(send_fetch(self.client.clone(), fetch.clone(), lease));
        let reply = timeout_while_running(self.timeout, &mut request).await;
        match &reply {
            None => self.abandoned.end_after_fetch(name.clone(), fetch, request),
            Some(Err(error)) if error.may_have_executed() => {
                self.abandoned.end_after_fetch(name.clone(), fetch, ready(Err(error.clone())));
            }
            Some(Err(error)) if error.is_unknown_command() => {
                let (value, _) = self.get(name, None).await?;
                let token = (renews || value.is_none()).then_some(Token::Unchecked);
                return Ok(Fetched { value, ttl_ms: None, token });
            }
            Some(_) => {}
        }

        let (value, token, ms) = self.check_reply(name, reply)?;
        Ok(Fetched { value, ttl_ms: ms.try_into().ok(), token: token.map(Token::Lease) })
    }

    pub(super) async fn fill(&self, name: &Bytes, token: &Token, value: &[u8], ttl_ms: u64) -> Result<bool, Failure> {
        let start = match token {
            Token::Lease(token) => key_command("FILL", name, Purpose::Table).arg(token),
            // Without a lease, nothing stops a delayed SET from bringing a stale value back. So use
            // `Purpose::Application`, whose retry rules are stricter.
            Token::Unchecked | Token::IfMissing => key_command("SET", name, Purpose::Application),
        };
        let fill = || start.clone().arg(value).arg("PX").arg(ttl_ms).flag("NX", *token == Token::IfMissing);

        let result = self.run_with_breaker(name, self.client.query(fill())).await;
        if let (Err(Failure::Unreachable), Token::Lease(token)) = (&result, token) {
            self.abandoned.end(Some(fill()), release_command(name, token, Release::Unused));
        }
        result
    }

    pub(super) async fn release(&self, name: &Bytes, token: &Token, why: Release) {
        let Token::Lease(token) = token else { return };

        let release = release_command(name, token, why);
        if let Err(Failure::Unreachable) = self.run_with_breaker(name, self.client.cmd(release.clone())).await {
            self.abandoned.end(None, release);
        }
    }

    pub(super) async fn extend(&self, name: &Bytes, ttl_ms: u64) {
        let extend = key_command("PEXPIRE", name, Purpose::Table).arg(ttl_ms).arg("GT");
        let _ = self.run_with_breaker(name, self.client.cmd(extend)).await;
    }

    pub(super) async fn delete(&self, name: &Bytes) -> Result<(), ClientError> {
        match self.with_deadline.query::<i64>(key_command("RELEASE", name, Purpose::Invalidation).arg("ALL")).await {
            Ok(_) => Ok(()),
            Err(error) if !matches!(error.code(), Some("ERR" | "NOPERM")) => Err(error),
            // Fall back to DEL: Valkey and Redis do not support `RELEASE … ALL`.
            _ => self.with_deadline.cmd(key_command("DEL", name, Purpose::Invalidation)).await.map(drop),
        }
    }

    pub(super) async fn delete_prefix(&self, prefix: &str) -> Result<(), ClientError> {
        // With `rename-command`, a Rondache node may not know the command either.
        let is_rondache = || !self.client.inner.config.link.cluster_id.lock().is_empty();

        let invalidate = key_command("INVALIDATE", prefix.as_bytes(), Purpose::Invalidation);
        match self.client.with_deadline(INVALIDATE_DEADLINE).cmd(invalidate).await {
            Err(error) if error.is_unknown_command() && !is_rondache() => self.scan_and_delete(prefix).await,
            reply => reply.map(drop),
        }
    }

    /// For Valkey and Redis. It is no substitute for a forbidden INVALIDATE, because it misses keys that are being loaded.
    async fn scan_and_delete(&self, prefix: &str) -> Result<(), ClientError> {
        let pattern = String::from_iter(prefix.chars().flat_map(|letter| ['\\', letter]).chain(['*']));
        let mut scan = self.with_deadline.scan::<Bytes>(pattern, SCAN_PAGE_LEN as u64);

        loop {
            let mut names = Vec::new();
            while names.len() < SCAN_PAGE_LEN
                && let Some(name) = scan.next_item().await
            {
                names.push(name?);
            }
            if names.is_empty() {
                return Ok(());
            }

            self.with_deadline.cmd(Cmd::new("DEL").args(names)).await?;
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
        self.check_breaker(name)?;
        self.check_reply(name, timeout_while_running(self.timeout, request).await)
    }

    #[inline]
    fn check_breaker(&self, name: &[u8]) -> Result<(), Failure> {
        if self.is_breaker_open(&self.breakers.read(), name) { Err(Failure::Unreachable) } else { Ok(()) }
    }

    /// Classifies the end of a request. `None` is a timeout, which opens the breaker.
    #[inline]
    fn check_reply<T>(&self, name: &Bytes, reply: Option<Result<T, ClientError>>) -> Result<T, Failure> {
        match reply {
            Some(Ok(reply)) => return Ok(reply),
            None => self.open_breaker(name),
            Some(Err(ClientError::Server(error))) if !error.is_node_fault() => {
                if self.warnings.is_due() {
                    tracing::warn!(%error, "a node refuses a table's command, so values are kept for only a second");
                }
                return Err(Failure::Refused);
            }
            Some(Err(error)) => tracing::debug!(%error, "a table's command has failed"),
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

        let client = self.with_deadline.clone();
        let limit = self.timeout;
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
