//! Decides what to do after a failed attempt, for single calls and for pipelines.

use std::{
    io::ErrorKind,
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use crate::{
    Cmd,
    config::seed::HostPort,
    conn::{Failure, FailureKind, Outcome, Payload, Refusal},
    error::{ClientError, LinkError, RequestError, ServerErrorKind},
    inner::Inner,
    policy::Backoff,
    request::ResendRule,
    topology::{NodeLink, Topology},
};

/// The wait before a retry that could fail for the same reason as the last attempt. The longest wait is well below the
/// time of a failover, which is about a second.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(200) };

/// The number of redirections that are followed without a wait.
const REDIRECTS_WITHOUT_BACKOFF: u32 = 2;

/// Lets a Redis or Valkey node run the next command or transaction in a slot that the node is still importing.
pub(crate) static ASKING: LazyLock<Cmd> = LazyLock::new(|| Cmd::new("ASKING"));

/// The state of a call's attempts.
#[derive(Default)]
pub(crate) struct Attempts {
    redirects: u32,
    retries: u32,
    /// The node that the last redirection named.
    target: Option<Arc<NodeLink>>,
    /// Whether the redirection was ASK, which applies only to this request.
    asking: bool,
    /// Set after repeated redirections. The next attempt goes to a node's main port, which forwards the command to the
    /// owner instead of replying with MOVED.
    retries_via_main_port: bool,
    /// The node at which the last attempt failed. The next attempt prefers another node.
    avoid: Option<HostPort>,
    /// The first error after which the command may have been executed.
    uncertain: Option<ClientError>,
}

impl Attempts {
    /// Whether no attempt has failed yet.
    pub(crate) fn is_first(&self) -> bool {
        self.redirects == 0 && self.retries == 0
    }

    /// Whether a redirection has named the node for the next attempt.
    pub(crate) fn is_redirected(&self) -> bool {
        self.target.is_some()
    }

    /// Whether the next attempt must begin with [`ASKING`]. Call this once for each attempt.
    #[inline]
    pub(crate) fn take_asking(&mut self) -> bool {
        std::mem::take(&mut self.asking)
    }

    /// Returns the node for the next attempt.
    #[inline]
    pub(crate) fn next_target(&mut self, topology: &Topology, slot: Option<u16>) -> Option<Arc<NodeLink>> {
        if let Some(target) = self.target.take() {
            return Some(target);
        }
        if std::mem::take(&mut self.retries_via_main_port) {
            return topology.next_entry_node(None).cloned();
        }

        let owner = slot.and_then(|slot| topology.owner(slot));
        let is_usable = |owner: &Arc<NodeLink>| !topology.entry_nodes_forward || owner.is_responsive();
        match (owner, &self.avoid) {
            // Use the owner unless it is not known to reply, and another node can forward the request.
            (Some(owner), None) if is_usable(owner) => Some(owner.clone()),
            (Some(owner), None) => topology.next_entry_node(topology.main_addr_of(&owner.addr).as_ref()).cloned(),
            // If the last attempt failed at the owner, try another node. But nodes that do not forward requests can
            // only redirect to the owner. With such nodes, return to the owner from the second retry on.
            (Some(owner), Some(avoid))
                if owner.addr != *avoid && is_usable(owner) || !topology.entry_nodes_forward && self.retries > 1 =>
            {
                Some(owner.clone())
            }
            (_, avoid) => {
                let avoid = avoid.as_ref().map(|avoid| topology.main_addr_of(avoid).unwrap_or_else(|| avoid.clone()));
                topology.next_entry_node(avoid.as_ref()).cloned()
            }
        }
    }

    /// Handles a failed attempt. Returns how long to wait before the next one, or the error for the caller.
    /// `may_resend` matters only if the attempt may have been executed.
    pub(crate) fn retry_delay_or_error(
        &mut self,
        inner: &Inner,
        may_resend: bool,
        slot: Option<u16>,
        link: &NodeLink,
        error: ClientError,
    ) -> Result<Duration, ClientError> {
        if let ClientError::Server(refusal) = &error {
            match refusal.kind() {
                ServerErrorKind::Moved { slot, addr } => {
                    return self.follow_redirect(inner, link, *slot, addr, false, error.clone());
                }
                ServerErrorKind::Ask { slot, addr } => {
                    return self.follow_redirect(inner, link, *slot, addr, true, error.clone());
                }
                _ => {}
            }
        }

        if error.may_have_executed() {
            inner.refresher.request();
            if !may_resend || matches!(error, ClientError::Convert(_)) || !inner.retry_budget.try_spend() {
                return Err(error);
            }
            self.uncertain.get_or_insert_with(|| error.clone());
        } else if !error.is_retry_safe() || matches!(error, ClientError::Busy { .. }) {
            return Err(self.final_error(error));
        }
        if matches!(error, ClientError::NotSent { .. }) && inner.mark_unreachable_if_all_refuse(&error) {
            return Err(self.final_error(error));
        }

        inner.refresher.request();
        self.retries += 1;
        let retries_via_main_port =
            slot.is_some() || matches!(error, ClientError::NotSent { .. } | ClientError::Timeout { .. });
        self.avoid = retries_via_main_port.then(|| link.addr.clone());

        // Make the first retry at once, unless the node replied with an error: such a condition needs time to pass.
        let at_once = self.retries == 1 && !matches!(error, ClientError::Server(_));
        Ok(if at_once { Duration::ZERO } else { BACKOFF.delay(self.retries - 1, &mut fastrand::Rng::new()) })
    }

    fn follow_redirect(
        &mut self,
        inner: &Inner,
        link: &NodeLink,
        slot: u16,
        addr: &str,
        asking: bool,
        error: ClientError,
    ) -> Result<Duration, ClientError> {
        self.redirects += 1;
        let Some(seed) = HostPort::from_redirect(addr, &link.addr.host) else {
            return Err(error);
        };
        if self.redirects > inner.config.redirects_max {
            return Err(ClientError::Redirects { count: self.redirects - 1, last: seed.to_string().into() });
        }

        if !asking {
            inner.with_topology(|topology| topology.set_owner(slot, &seed));
            inner.refresher.request();
        }

        self.avoid = None;
        if self.redirects > REDIRECTS_WITHOUT_BACKOFF && inner.with_topology(|topology| topology.entry_nodes_forward) {
            self.retries_via_main_port = true;
            return Ok(Duration::ZERO);
        }

        self.target = Some(inner.registry.link(&seed));
        self.asking = asking;
        let pause = self.redirects.saturating_sub(REDIRECTS_WITHOUT_BACKOFF);
        Ok(match pause.checked_sub(1) {
            None => Duration::ZERO,
            Some(retry) => BACKOFF.delay(retry, &mut fastrand::Rng::new()),
        })
    }

    /// Returns the error for the caller. If an earlier attempt may have been executed and the last one was not, returns
    /// the earlier error. Otherwise the caller would believe that the command never ran.
    pub(crate) fn final_error(&mut self, error: ClientError) -> ClientError {
        if error.may_have_executed() { error } else { self.uncertain.take().unwrap_or(error) }
    }
}

impl Inner {
    /// Whether a request may be sent again, although its attempt may have been executed.
    ///
    /// With `IfNodeIsGone`, the first attempt must be unable to run later. So the connection must have broken, the port
    /// must refuse new connections, and the node must have left the slot table. A broken connection alone is not
    /// enough: a proxy may still deliver the request. A request to a main port is never resent under this rule, because
    /// that port may have forwarded it to the owner.
    pub(crate) async fn may_resend(
        &self,
        resend: ResendRule,
        link: &NodeLink,
        error: &ClientError,
        deadline: Instant,
    ) -> bool {
        if resend != ResendRule::IfNodeIsGone
            || !matches!(error, ClientError::MaybeExecuted { .. })
            || !link.was_in_slot_table()
        {
            return resend == ResendRule::Always;
        }

        let ping = Cmd::new("PING");
        while Instant::now() < deadline && self.check_usable().is_ok() {
            match link.conn().request(Payload::One(&ping), deadline).await {
                Ok(Outcome::One(_)) => break,
                Ok(Outcome::Failed(Failure { kind: FailureKind::Link(why), .. })) | Err(Refusal::Down(why))
                    if matches!(why, LinkError::Io { kind: ErrorKind::ConnectionRefused, .. })
                        && self.with_topology(|topology| topology.nodes.iter().all(|node| node.addr != link.addr)) =>
                {
                    return true;
                }
                _ => self.refresher.request(),
            }
            self.wait_before_retry(BACKOFF.first).await;
        }
        false
    }

    /// Returns an error if a command is longer than nodes accept.
    #[inline]
    pub(crate) fn check_len(&self, cmd: &Cmd) -> Result<(), ClientError> {
        let len = cmd.encoded_len();
        let limit = self.config.command_len_max;
        if len > limit {
            return Err(RequestError::TooLarge { len, limit }.into());
        }
        Ok(())
    }
}
