//! Starts nodes on machines with their own network.

use std::net::SocketAddr;

use rondache_test_kit::process::{NodeProcess, binary};

use crate::netns::Network;

/// The client port of every node. Each node has its own machine.
pub(super) const PORT: u16 = 6379;

/// Starts a cluster with one node per machine, and additional arguments.
pub fn start(network: &Network, machines: usize, further: &[&str]) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for machine in 0..machines {
        let seed = nodes.first().map(|first| first.addr().to_string());
        nodes.push(start_node_on_machine(network, machine, seed.as_deref(), further));
    }
    nodes.iter_mut().for_each(|node| node.wait_settled(machines));
    nodes
}

/// Starts a node on a machine.
pub(super) fn start_node_on_machine(
    network: &Network,
    machine: usize,
    seed: Option<&str>,
    further: &[&str],
) -> NodeProcess {
    let addr = SocketAddr::new(network.addr(machine), PORT);
    NodeProcess::start_with(network.command(machine, &binary()), addr, &arguments(seed, further))
}

/// Starts the stopped node of a machine again, without seeds.
pub fn start_again(network: &Network, machine: usize, node: &mut NodeProcess, further: &[&str]) {
    node.start_again_with(network.command(machine, &binary()), &arguments(None, further));
}

fn arguments(seed: Option<&str>, further: &[&str]) -> Vec<String> {
    let join = seed.map(|seed| ["--join", seed]);
    let arguments = ["--cluster-secret", "the secret of isolated nodes", "--protected-mode", "no"]
        .iter()
        .chain(join.iter().flatten());
    arguments.chain(further).map(|&word| word.to_owned()).collect()
}
