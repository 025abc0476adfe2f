//! Where to look for the cluster, and which node starts it if there is none.
//!
//! `--join` names *client* ports, which the user knows. The bus port is 10,000 above, or is given after an `@` as in
//! `CLUSTER NODES`: `HOST`, `HOST:PORT`, `HOST:PORT@BUSPORT`. Names are resolved again for every attempt.

use std::{fmt, str::FromStr};

use rondache_protocol::bus::identity::Identity;

use crate::config::ports::BUS_OFFSET;

/// The client port if none is given.
pub const DEFAULT_PORT: u16 = 6379;
/// In how many consecutive rounds the seeds must agree that there is no cluster. Together the rounds take about a
/// second. In that time the seeds of a fleet that starts at once can find each other.
const ROUNDS_TO_FOUND: u32 = 4;

/// If former members neither reply nor refuse connections, this node cannot know whether they are alive. It then tries
/// for this many rounds, of a second or more each, which gives a network time that comes up after the node.
const ROUNDS_IN_SILENCE: u32 = 8;
/// For how many rounds a former member waits for an older one to start the cluster again. The older one may not be able
/// to.
const ROUNDS_BEHIND_OTHERS: u32 = 16;

/// An address where a member of the cluster may be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// A name or an address.
    pub host: String,
    /// The port for clients, as given.
    pub client_port: u16,
    /// The port for nodes.
    pub bus_port: u16,
}

/// Why a text is not a seed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    /// There is no host.
    #[error("'{0}' names no host: expected HOST:PORT, the address for clients of a node")]
    NoHost(String),
    /// A port is invalid.
    #[error("'{0}' has no valid port: expected HOST:PORT with a port from 1 to 65535")]
    BadPort(String),
    /// The port plus 10,000 is above 65535.
    #[error("'{0}': the bus port would be above 65535; name it as HOST:PORT@BUSPORT")]
    NoBusPort(String),
}

impl FromStr for Seed {
    type Err = SeedError;

    fn from_str(text: &str) -> Result<Self, SeedError> {
        let port = |port: &str| match port.parse::<u16>() {
            Ok(port) if port != 0 => Ok(port),
            _ => Err(SeedError::BadPort(text.to_owned())),
        };
        let (place, bus_port) = match text.rsplit_once('@') {
            Some((place, bus)) => (place, Some(port(bus)?)),
            None => (text, None),
        };
        let is_bare_ip = place.parse::<std::net::Ipv6Addr>().is_ok() || place.ends_with(']');
        let (host, client_port) = match place.rsplit_once(':') {
            Some((host, client_port)) if !is_bare_ip => (host, port(client_port)?),
            _ => (place, DEFAULT_PORT),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() {
            return Err(SeedError::NoHost(text.to_owned()));
        }
        let bus_port = match bus_port {
            Some(bus_port) => bus_port,
            None => client_port.checked_add(BUS_OFFSET).ok_or_else(|| SeedError::NoBusPort(text.to_owned()))?,
        };
        Ok(Self { host: host.to_owned(), client_port, bus_port })
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.client_port)
    }
}

/// The result of one seed's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// This node.
    Itself,
    /// A node that also looks for a cluster.
    Seeker(Identity),
    /// Nothing: the connection was refused.
    Nobody,
    /// No reply: there is no node, or the network is interrupted.
    Silence,
    /// A node that rejects this one: a mistake in the configuration.
    Refusal,
    /// Another program.
    Stranger,
}

/// Decides when this node starts the cluster. It does so if it is a seed, has the lowest identity of the reachable
/// seeds, and none of them knows a cluster for some rounds. A former member of a cluster starts that one again, also if
/// it is not a seed.
#[derive(Debug, Default)]
pub(crate) struct Founding {
    rounds: u32,
    was_member: bool,
}

impl Founding {
    /// `was_member`: the node was in a cluster before.
    pub(crate) fn new(was_member: bool) -> Self {
        Self { rounds: 0, was_member }
    }

    /// Handles a round in which no seed knew a cluster. Returns whether `me` has to start it now.
    pub(crate) fn may_found(&mut self, me: Identity, found: &[Found]) -> bool {
        if self.was_member {
            return self.may_begin_again(me, found);
        }
        let is_seed = found.contains(&Found::Itself);
        let is_lowest = found.iter().all(|found| match found {
            Found::Seeker(other) => me <= *other,
            Found::Refusal | Found::Stranger => false,
            Found::Itself | Found::Nobody | Found::Silence => true,
        });
        self.rounds = if is_seed && is_lowest { self.rounds + 1 } else { 0 };
        self.rounds >= ROUNDS_TO_FOUND
    }

    fn may_begin_again(&mut self, me: Identity, found: &[Found]) -> bool {
        if found.contains(&Found::Refusal) {
            // The cluster may be running, and this node may have the wrong secret.
            self.rounds = 0;
            return false;
        }
        self.rounds += 1;
        let is_behind = found.iter().any(|found| matches!(found, Found::Seeker(other) if *other < me));
        self.rounds
            >= match found.contains(&Found::Silence) {
                _ if is_behind => ROUNDS_BEHIND_OTHERS,
                true => ROUNDS_IN_SILENCE,
                false => ROUNDS_TO_FOUND,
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
        assert_eq!(error(":7001"), SeedError::NoHost(":7001".to_owned()));
        assert_eq!(error("a:0"), SeedError::BadPort("a:0".to_owned()));
        assert_eq!(error("a:x"), SeedError::BadPort("a:x".to_owned()));
        assert_eq!(error("a:1@"), SeedError::BadPort("a:1@".to_owned()));
        assert_eq!(error("a:60000"), SeedError::NoBusPort("a:60000".to_owned()));
    }

    fn node(id: u128) -> Identity {
        Identity { generation: 1, id: NodeId(id) }
    }

    fn founds(me: Identity, found: &[Found]) -> bool {
        let mut founding = Founding::default();
        (0..ROUNDS_TO_FOUND).any(|_| founding.may_found(me, found))
    }

    #[test]
    fn only_the_lowest_reachable_seed_starts_the_cluster() {
        assert!(founds(node(1), &[Found::Itself, Found::Seeker(node(2)), Found::Nobody]));
        assert!(!founds(node(2), &[Found::Seeker(node(1)), Found::Itself]));
        assert!(!founds(node(1), &[Found::Seeker(node(2))]), "not a seed itself");
        assert!(!founds(node(1), &[Found::Itself, Found::Refusal]), "another cluster may be there");
    }

    #[test]
    fn former_member_restarts_its_cluster_after_enough_rounds() {
        let rounds = |me: Identity, found: &[Found]| {
            let mut founding = Founding::new(true);
            (1..100).find(|_| founding.may_found(me, found))
        };
        assert_eq!(rounds(node(1), &[Found::Seeker(node(2)), Found::Nobody]), Some(ROUNDS_TO_FOUND));
        assert_eq!(rounds(node(1), &[Found::Nobody, Found::Silence]), Some(ROUNDS_IN_SILENCE));
        assert_eq!(rounds(node(2), &[Found::Seeker(node(1))]), Some(ROUNDS_BEHIND_OTHERS));
        assert_eq!(rounds(node(1), &[Found::Nobody, Found::Refusal]), None);
        assert_eq!(rounds(node(1), &[Found::Stranger]), Some(ROUNDS_TO_FOUND), "it has the place of a former member");
    }

    #[test]
    fn seed_waits_for_a_lower_one_that_appears_in_time() {
        let mut founding = Founding::default();
        for _ in 1..ROUNDS_TO_FOUND {
            assert!(!founding.may_found(node(2), &[Found::Itself, Found::Nobody]));
        }
        assert!(!founding.may_found(node(2), &[Found::Itself, Found::Seeker(node(1))]));
        assert!(!founding.may_found(node(2), &[Found::Itself, Found::Nobody]), "counted anew");
    }
}
