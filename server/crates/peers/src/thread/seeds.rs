//! Where to look for the cluster, and which node starts it if there is none.
//!
//! `--join` names *client* ports, which the user knows. The bus port is 10,000 above, or is given after an `@` as in
//! `CLUSTER NODES`: `HOST`, `HOST:PORT`, `HOST:PORT@BUSPORT`. `dnssrv+NAME` stands for the SRV
//! records of a name. Names are resolved again for every attempt.

use std::{collections::BTreeSet, fmt, str::FromStr, time::Duration};

use rondache_config::ports::{BUS_OFFSET, Endpoint};
use rondache_protocol::bus::identity::Identity;

/// The client port if none is given.
pub(crate) const DEFAULT_PORT: u16 = 6379;
/// Timeout for resolving a seed. The C library waits 5 s for a dead name server before it asks the next.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(6);
/// In how many consecutive rounds the seeds must agree that there is no cluster. Together the rounds take about a
/// second. In that time the seeds of a fleet that starts at once can find each other.
const ROUNDS_BEFORE_BOOTSTRAP: u32 = 4;

/// If former members neither reply nor refuse connections, they may be alive, and the network may not be up yet. So
/// this node asks them for this many rounds, of a second or more each, before it restarts the cluster.
const ROUNDS_AWAITING_SILENT_MEMBERS: u32 = 8;
/// If several former members look for their cluster, the one with the lowest identity restarts it. The others wait for
/// that during this many rounds of asking the seeds, and then restart the cluster themselves.
const ROUNDS_AWAITING_LOWER_IDENTITY: u32 = 16;

/// An address where a member of the cluster may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// A name or an address.
    pub host: String,
    /// The port for clients, as given.
    pub(crate) client_port: u16,
    /// The port for nodes.
    pub bus_port: u16,
}

/// Why a text is not a seed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    /// The text is not `HOST`, `HOST:PORT` or `HOST:PORT@BUSPORT`.
    #[error("{0}")]
    Invalid(String),
    /// The port plus 10,000 is above 65535.
    #[error("'{0}': the bus port would be above 65535; name it as HOST:PORT@BUSPORT")]
    NoBusPort(String),
}

impl FromStr for Seed {
    type Err = SeedError;

    fn from_str(text: &str) -> Result<Self, SeedError> {
        let Endpoint { host, port, bus_port } = text.parse().map_err(SeedError::Invalid)?;
        let client_port = port.unwrap_or(DEFAULT_PORT);
        let bus_port = match bus_port {
            Some(bus_port) => bus_port,
            None => client_port.checked_add(BUS_OFFSET).ok_or_else(|| SeedError::NoBusPort(text.to_owned()))?,
        };
        Ok(Self { host, client_port, bus_port })
    }
}

impl Seed {
    /// The name, if the seed stands for SRV records.
    pub fn srv_name(&self) -> Option<&str> {
        self.host.strip_prefix("dnssrv+")
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.srv_name().is_none().then_some(self.client_port);
        Endpoint { host: self.host.clone(), port, bus_port: None }.fmt(f)
    }
}

/// The result of contacting one seed address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeedProbeResult {
    /// This node.
    Itself,
    /// A node that also looks for a cluster.
    SearchingNode(Identity),
    /// A former member of a cluster that it is about to restart. Reported only if this node was never in a cluster.
    ReturningMember,
    /// The connection was refused. A former member also gets this result for a seed that was never in a cluster, so
    /// that it does not wait for that seed to start one.
    Nobody,
    /// No reply: there is no node, or the network is interrupted.
    Silence,
    /// A node that rejects this one: a mistake in the configuration.
    Refusal,
    /// Another program, or another cluster at the address of a former member.
    ForeignProcess,
}

/// Decides when this node starts a cluster. A new node does so if it is a seed, has the lowest identity of the
/// reachable seeds, and no seed has reported a cluster for several rounds. Silence is no such report. A former member
/// restarts its previous cluster, even if it is not a seed. It claims no slot before it has met other nodes.
#[derive(Debug)]
pub struct BootstrapDecider {
    rounds: u32,
    was_member: bool,
    nodes_expected: Option<usize>,
}

impl BootstrapDecider {
    /// `was_member`: the node was in a cluster before. A node that was not starts no cluster until it has found
    /// `nodes_expected` nodes, itself included, and more than half of the seeds have replied or refused. With `None` it
    /// waits for neither.
    pub fn new(was_member: bool, nodes_expected: Option<usize>) -> Self {
        Self { rounds: 0, was_member, nodes_expected }
    }

    /// Returns why a new seed must not found a cluster yet: it has found too few nodes, or too many seeds are silent.
    pub(crate) fn reason_to_wait(&self, found: &[SeedProbeResult]) -> Option<String> {
        let expected = self.nodes_expected.filter(|_| !self.was_member && found.contains(&SeedProbeResult::Itself))?;
        let seekers = found
            .iter()
            .filter_map(|found| if let SeedProbeResult::SearchingNode(other) = found { Some(other) } else { None });
        let silent = found.iter().filter(|found| **found == SeedProbeResult::Silence).count();
        match expected.saturating_sub(1 + BTreeSet::from_iter(seekers).len()) {
            missing @ 1.. => Some(format!("a new cluster waits for {missing} more by expect-nodes")),
            0 if silent * 2 >= found.len() => Some(format!("{silent} of {} seeds are silent", found.len())),
            0 => None,
        }
    }

    /// Handles a round in which no seed knew a cluster. Returns whether `me` has to start it now.
    pub fn should_start_cluster(&mut self, me: Identity, found: &[SeedProbeResult]) -> bool {
        if self.was_member {
            return self.should_restart_cluster(me, found);
        }
        let is_seed = found.contains(&SeedProbeResult::Itself);
        let is_lowest = found.iter().all(|found| match found {
            SeedProbeResult::SearchingNode(other) => me <= *other || self.nodes_expected.is_none(),
            SeedProbeResult::ReturningMember | SeedProbeResult::Refusal | SeedProbeResult::ForeignProcess => false,
            SeedProbeResult::Itself | SeedProbeResult::Nobody | SeedProbeResult::Silence => true,
        });
        self.rounds = if is_seed && is_lowest && self.reason_to_wait(found).is_none() { self.rounds + 1 } else { 0 };
        self.rounds >= ROUNDS_BEFORE_BOOTSTRAP
    }

    fn should_restart_cluster(&mut self, me: Identity, found: &[SeedProbeResult]) -> bool {
        if found.contains(&SeedProbeResult::Refusal) {
            // A node has refused the handshake, so keep waiting: the cluster may be running with another secret.
            self.rounds = 0;
            return false;
        }

        self.rounds += 1;
        let is_behind = found.iter().any(|found| matches!(found, SeedProbeResult::SearchingNode(other) if *other < me));
        self.rounds
            >= match found.contains(&SeedProbeResult::Silence) {
                _ if is_behind => ROUNDS_AWAITING_LOWER_IDENTITY,
                true => ROUNDS_AWAITING_SILENT_MEMBERS,
                false => ROUNDS_BEFORE_BOOTSTRAP,
            }
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;

    #[test]
    fn seed_has_a_client_port_and_optionally_a_bus_port() {
        let seed = |text: &str| text.parse::<Seed>().map(|seed| (seed.host, seed.client_port, seed.bus_port));
        assert_eq!(seed("node-a"), Ok(("node-a".to_owned(), 6379, 16379)));
        assert_eq!(seed("10.0.0.1:7001"), Ok(("10.0.0.1".to_owned(), 7001, 17001)));
        assert_eq!(seed("[::1]:7001"), Ok(("::1".to_owned(), 7001, 17001)));
        assert_eq!(seed("::1"), Ok(("::1".to_owned(), 6379, 16379)));
        assert_eq!(seed("[::1]"), Ok(("::1".to_owned(), 6379, 16379)));
        assert_eq!(seed("a:60000@123"), Ok(("a".to_owned(), 60000, 123)));
    }

    #[test]
    fn invalid_seed_is_rejected_with_a_reason() {
        let error = |text: &str| text.parse::<Seed>().expect_err("no seed");
        for (text, reason) in
            [(":7001", "no host"), ("a:0", "no valid port"), ("a:x", "no valid port"), ("a:1@", "no valid port")]
        {
            assert!(error(text).to_string().contains(reason), "{text}");
        }
        assert_eq!(error("a:60000"), SeedError::NoBusPort("a:60000".to_owned()));
    }

    fn node(id: u128) -> Identity {
        Identity { generation: 1, id: NodeId(id) }
    }

    fn would_start_cluster(me: Identity, found: &[SeedProbeResult]) -> bool {
        let mut founding = BootstrapDecider::new(false, Some(1));
        (0..ROUNDS_BEFORE_BOOTSTRAP).any(|_| founding.should_start_cluster(me, found))
    }

    #[test]
    fn only_the_lowest_reachable_seed_starts_the_cluster() {
        assert!(would_start_cluster(
            node(1),
            &[SeedProbeResult::Itself, SeedProbeResult::SearchingNode(node(2)), SeedProbeResult::Nobody]
        ));
        assert!(!would_start_cluster(node(2), &[SeedProbeResult::SearchingNode(node(1)), SeedProbeResult::Itself]));
        assert!(!would_start_cluster(node(1), &[SeedProbeResult::SearchingNode(node(2))]), "not a seed itself");
        assert!(
            !would_start_cluster(node(1), &[SeedProbeResult::Itself, SeedProbeResult::Refusal]),
            "another cluster may be there"
        );
    }

    #[test]
    fn silence_founds_no_cluster_unless_the_operator_says_so() {
        use SeedProbeResult::{Itself, Nobody, Silence};
        assert!(!would_start_cluster(node(1), &[Itself, Silence]));
        assert!(would_start_cluster(node(1), &[Itself, Nobody, Silence]));
        let mut forced = BootstrapDecider::new(false, None);
        assert!((0..ROUNDS_BEFORE_BOOTSTRAP).any(|_| forced.should_start_cluster(node(1), &[Itself, Silence])));
    }

    #[test]
    fn first_start_waits_for_the_expected_nodes() {
        let founds = |found: &[SeedProbeResult]| {
            let mut founding = BootstrapDecider::new(false, Some(3));
            (0..ROUNDS_BEFORE_BOOTSTRAP).any(|_| founding.should_start_cluster(node(1), found))
        };

        assert!(!founds(&[
            SeedProbeResult::Itself,
            SeedProbeResult::SearchingNode(node(2)),
            SeedProbeResult::SearchingNode(node(2)),
            SeedProbeResult::Silence
        ]));
        assert!(founds(&[
            SeedProbeResult::Itself,
            SeedProbeResult::SearchingNode(node(2)),
            SeedProbeResult::SearchingNode(node(3))
        ]));
    }

    #[test]
    fn former_member_restarts_its_cluster_after_enough_rounds() {
        let rounds = |me: Identity, found: &[SeedProbeResult]| {
            let mut founding = BootstrapDecider::new(true, Some(5));
            (1..100).find(|_| founding.should_start_cluster(me, found))
        };

        assert_eq!(
            rounds(node(1), &[SeedProbeResult::SearchingNode(node(2)), SeedProbeResult::Nobody]),
            Some(ROUNDS_BEFORE_BOOTSTRAP)
        );
        assert_eq!(
            rounds(node(1), &[SeedProbeResult::Nobody, SeedProbeResult::Silence]),
            Some(ROUNDS_AWAITING_SILENT_MEMBERS)
        );
        assert_eq!(rounds(node(2), &[SeedProbeResult::SearchingNode(node(1))]), Some(ROUNDS_AWAITING_LOWER_IDENTITY));
        assert_eq!(rounds(node(1), &[SeedProbeResult::Nobody, SeedProbeResult::Refusal]), None);
        assert_eq!(
            rounds(node(1), &[SeedProbeResult::ForeignProcess]),
            Some(ROUNDS_BEFORE_BOOTSTRAP),
            "it has the place of a former member"
        );
    }

    #[test]
    fn seed_waits_for_a_lower_one_that_appears_in_time() {
        let mut founding = BootstrapDecider::new(false, Some(1));
        for _ in 1..ROUNDS_BEFORE_BOOTSTRAP {
            assert!(!founding.should_start_cluster(node(2), &[SeedProbeResult::Itself, SeedProbeResult::Nobody]));
        }
        assert!(
            !founding
                .should_start_cluster(node(2), &[SeedProbeResult::Itself, SeedProbeResult::SearchingNode(node(1))])
        );
        assert!(
            !founding.should_start_cluster(node(2), &[SeedProbeResult::Itself, SeedProbeResult::Nobody]),
            "counted anew"
        );
    }
}
