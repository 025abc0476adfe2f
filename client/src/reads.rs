//! Executes reads that replicas may serve: chooses the node, and hedges slow reads.

use std::{sync::Arc, time::Instant};

use rondache_protocol::resp::value::Value;

use crate::{
    Cmd,
    attempts::Attempts,
    error::ClientError,
    inner::Inner,
    policy::{Candidate, RaceWinner, ReadPolicy},
    topology::{NodeLink, ReadNode, Topology},
};

/// A failed attempt: the node and the error.
type FailedAttempt = (Arc<NodeLink>, ClientError);

impl Inner {
    fn candidate(&self, reader: ReadNode<'_>, now: Instant) -> Candidate {
        let ReadNode { link, traits, is_owner } = reader;
        Candidate {
            is_owner,
            is_available: link.is_responsive(),
            is_same_zone: self.config.zone.is_some() && self.config.zone.as_deref() == traits.zone.as_deref(),
            weight: traits.weight,
            outstanding: link.load.outstanding(),
            latency: link.load.latency_at(now),
        }
    }

    /// Whether replicas may serve reads.
    #[inline]
    pub(crate) fn reads_replicas(&self) -> bool {
        self.selector.policy() != ReadPolicy::OwnerOnly
    }

    /// Returns the node for a read of this slot.
    pub(crate) fn choose_read_node(&self, topology: &Topology, slot: u16) -> Option<Arc<NodeLink>> {
        let now = Instant::now();
        let (links, candidates) = self.candidates(topology, slot, now);
        let chosen = self.selector.choose(&candidates, &mut fastrand::Rng::new())?;
        links.get(chosen).filter(|link| link.is_responsive()).cloned()
    }

    fn candidates(&self, topology: &Topology, slot: u16, now: Instant) -> (Vec<Arc<NodeLink>>, Vec<Candidate>) {
        topology.read_nodes(slot).map(|reader| (Arc::clone(reader.link), self.candidate(reader, now))).unzip()
    }

    /// Executes a read whose keys are in one slot. The first attempt goes to the node that the read policy chooses.
    /// Retries are routed like those of any other command.
    pub(crate) async fn read_by_policy(
        &self,
        cmd: &Cmd,
        slot: u16,
        started: Instant,
        deadline: Instant,
    ) -> Result<Value, ClientError> {
        let (links, candidates) = self.with_topology(|topology| self.candidates(topology, slot, started));
        let mut rng = fastrand::Rng::new();
        let Some(chosen) = self.selector.choose(&candidates, &mut rng) else {
            return self.call_with_retries(cmd, Some(slot), started, deadline).await;
        };
        let Some(first) = links.get(chosen).filter(|link| link.is_responsive()) else {
            return self.call_with_retries(cmd, Some(slot), started, deadline).await;
        };

        self.retry_budget.deposit();
        let read = self.read_from_node(first, cmd, started, deadline);
        let outcome = match &self.hedger {
            None => read.await,
            Some(hedger) => {
                let hedge = || {
                    let second = self.selector.choose_other(&candidates, chosen, &mut rng)?;
                    let link = links.get(second)?;
                    link.metrics.count_hedged_read();
                    Some(self.read_from_node(link, cmd, Instant::now(), deadline))
                };
                let raced = hedger.race(hedger.delay(&first.load), read, hedge).await;
                if matches!(raced, RaceWinner::Hedge(Ok(_))) {
                    // The second node won, so the first read was dropped without recording a latency. Record the time
                    // so far. Otherwise the slow node would still count as fast.
                    let now = Instant::now();
                    first.load.record(now.saturating_duration_since(started), now);
                }
                raced.into_inner()
            }
        };

        match outcome {
            Ok(value) => Ok(value),
            Err((link, error)) => self.retry_call(cmd, Some(slot), Attempts::default(), link, error, deadline).await,
        }
    }

    /// Reads from a node, and records the latency.
    async fn read_from_node(
        &self,
        link: &Arc<NodeLink>,
        cmd: &Cmd,
        now: Instant,
        deadline: Instant,
    ) -> Result<Value, FailedAttempt> {
        let in_flight = link.load.begin_request();
        let outcome = self.attempt_on_node(link, cmd, false, now, deadline).await;
        let ended = Instant::now();
        match &outcome {
            Err(ClientError::NotSent { .. } | ClientError::Busy { .. } | ClientError::Closed) => drop(in_flight),
            _ => in_flight.record_reply(ended.saturating_duration_since(now), ended),
        }
        outcome.map_err(|error| (Arc::clone(link), error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Config, policy::HedgeConfig};

    #[test]
    fn a_policy_that_reads_from_the_owner_alone_refuses_to_hedge() {
        let config = Config { hedge: Some(HedgeConfig::default()), ..Config::default() };
        let mut config = Config { read_policy: ReadPolicy::OwnerOnly, ..config };
        config.add_seed("127.0.0.1:1").expect("a seed");
        assert!(config.validate().is_err());
        config.read_policy = ReadPolicy::Fastest;
        assert!(config.validate().is_ok());
    }
}
