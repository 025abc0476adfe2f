//! What a node's own settings demand before another node can join it.

use rondache_config::{cluster::ClusterSettings, ports::BUS_OFFSET, settings::Settings};
use rondache_protocol::command;
use rondache_status::problems::{Problem, problem};

use crate::own_addrs;

/// The answers to "can I add a node?", from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Yes,
    OnThisMachine,
    WithNotes,
    WithSecret,
    NotFromOtherMachines,
    NotYet,
}

impl Verdict {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Yes => "Yes: a cluster would accept all commands that this node has seen.",
            Self::OnThisMachine => {
                "Yes: a cluster would accept all commands that this node has seen. This node listens only on loopback, so \
                 start the other one on this machine."
            }
            Self::WithNotes => "Yes, but note:",
            Self::WithSecret => "Yes, once this node has a secret:",
            Self::NotFromOtherMachines => "Not yet, if it runs on another machine.",
            Self::NotYet => "Not yet.",
        }
    }
}

/// Returns the answer that the settings allow, with its reasons.
pub(crate) fn judge(settings: &Settings) -> (Verdict, Vec<Problem>) {
    let (verdicts, problems): (Vec<Verdict>, Vec<Problem>) = barriers(settings).unzip();
    if let Some(worst) = verdicts.into_iter().max() {
        return (worst, problems);
    }

    if has_unusual_bus_port(settings) {
        let what = format!("the port for other nodes is not {BUS_OFFSET} above the main port");
        let remedy = format!("start the second node with --join {}", seed(settings));
        return (Verdict::WithNotes, vec![problem(what, &remedy)]);
    }

    (if is_bus_local(settings) { Verdict::OnThisMachine } else { Verdict::Yes }, Vec::new())
}

/// The problems in the settings that keep other nodes from joining. The operator should fix them in this order.
pub fn needed_changes(settings: &Settings) -> impl Iterator<Item = Problem> {
    barriers(settings).map(|(_, problem)| problem)
}

/// The value of `join` by which another node finds this one, after the [`needed_changes`].
pub fn seed(settings: &Settings) -> String {
    let addrs = own_addrs(settings);
    match has_unusual_bus_port(settings) {
        true => format!("{}@{}", addrs.client, addrs.bus.port()),
        false => addrs.client.to_string(),
    }
}

fn barriers(settings: &Settings) -> impl Iterator<Item = (Verdict, Problem)> {
    let checks = [
        (Verdict::NotYet, renamed_commands(settings)),
        (Verdict::NotYet, missing_port(settings)),
        (Verdict::NotYet, standalone_redis(&settings.cluster)),
        (Verdict::WithSecret, missing_secret(settings)),
        (Verdict::NotFromOtherMachines, unreachable_bus(settings)),
    ];
    checks.into_iter().filter_map(|(verdict, problem)| Some((verdict, problem?)))
}

fn renamed_commands(settings: &Settings) -> Option<Problem> {
    let redis = settings.as_redis.as_ref().filter(|redis| !redis.renamed.is_empty())?;

    // The new names may be secrets, so only the original ones are shown.
    let names = Vec::from_iter(redis.renamed.iter().map(|(index, _)| command::spec(*index).name));
    let remedy = format!(
        "remove rename-command from the configuration. After the restart, deny those commands to each user instead: ACL \
         SETUSER default -{}",
        names.join(" -")
    );
    Some(problem("rename-command does not work in a cluster".to_owned(), &remedy))
}

fn missing_port(settings: &Settings) -> Option<Problem> {
    let what = "this node has only a Unix socket, and other nodes find it by its TCP port";
    settings.main_addrs().is_empty().then(|| problem(what.to_owned(), "restart this node with a port other than 0"))
}

fn standalone_redis(cluster: &ClusterSettings) -> Option<Problem> {
    let what = "this node runs with Redis's configuration and without a cluster secret, so no node can join it";
    let remedy = "send SAVE, and restart this node with the output of 'rondache secret' in RONDACHE_CLUSTER_SECRET. It then \
                  opens all its ports, and forgets which commands it has seen";
    cluster.is_secret_random.then(|| problem(what.to_owned(), remedy))
}

fn missing_secret(settings: &Settings) -> Option<Problem> {
    let mut addrs = settings.main_addrs().into_iter().chain(settings.bus_addrs());
    let refusal = addrs.find_map(|addr| settings.check_peer_allowed(settings.advertised_addr(addr).ip()).err())?;

    let remedy = "restart this node with the output of 'rondache secret' in RONDACHE_CLUSTER_SECRET; its keys stay if it \
                  runs with --dir";
    Some(problem(refusal.to_string(), remedy))
}

/// The problem of a node that serves clients on other machines, but that nodes there cannot reach.
fn unreachable_bus(settings: &Settings) -> Option<Problem> {
    let mut client_addrs = settings.main_addrs().into_iter().chain([own_addrs(settings).client]);
    let serves_other_machines = client_addrs.any(|addr| !addr.ip().is_loopback());
    if !serves_other_machines || !is_bus_local(settings) || settings.cluster.is_secret_random {
        return None;
    }

    let what = "this node's address for other nodes is on loopback";
    let remedy = "restart this node with an address that other machines reach, as the first one of 'listen' or 'bind', and \
                  in 'bus-listen' and 'advertise' if you set them";
    Some(problem(what.to_owned(), remedy))
}

/// Whether the node listens for other nodes on loopback, or advertises that address to them.
fn is_bus_local(settings: &Settings) -> bool {
    let bus = settings.bus_addrs().first().copied();
    bus.is_none_or(|bus| bus.ip().is_loopback() || settings.advertised_addr(bus).ip().is_loopback())
}

/// A node with a random secret has a random bus port, too, but only until it gets a real secret.
fn has_unusual_bus_port(settings: &Settings) -> bool {
    let addrs = own_addrs(settings);
    addrs.client.port().checked_add(BUS_OFFSET) != Some(addrs.bus.port()) && !settings.cluster.is_secret_random
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict_with(parameters: &[(&str, &str)]) -> Verdict {
        let mut settings = Settings::default();
        for (name, value) in parameters {
            rondache_config::parameters::lookup(name).unwrap().set(&mut settings, value).unwrap();
        }
        judge(&settings).0
    }

    #[test]
    fn yes_needs_a_secret_and_an_address_that_other_nodes_reach() {
        let secret = ("cluster-secret", "0123456789abcdef0123456789abcdef");
        let public = ("listen", "10.0.0.1:6379");

        assert_eq!(verdict_with(&[secret, public]), Verdict::Yes);
        assert_eq!(verdict_with(&[("listen", "127.0.0.1:6379")]), Verdict::OnThisMachine);
        assert_eq!(verdict_with(&[public]), Verdict::WithSecret);
        assert_eq!(verdict_with(&[("bus-listen", "10.0.0.1:16379")]), Verdict::WithSecret);
        assert_eq!(verdict_with(&[secret, ("bind", "127.0.0.1 10.0.0.1")]), Verdict::NotFromOtherMachines);
        assert_eq!(verdict_with(&[secret, public, ("bus-listen", "127.0.0.1:16379")]), Verdict::NotFromOtherMachines);
        assert_eq!(verdict_with(&[secret, ("port", "0")]), Verdict::NotYet);
    }
}
