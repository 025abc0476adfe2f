//! Incidents of real networks and machines. Most tests need root: see CONTRIBUTING.md.

mod addresses;
mod boots;
mod limits;
mod paths;
mod reports;
mod routine;
mod services;
mod starts;
mod stops;

use std::{
    net::SocketAddr,
    ops::Range,
    process::{Child, Command},
};

use rondache_cluster_tests::netns::Network;
use rondache_protocol::resp::value::Value;
use rondache_test_kit::{
    process::{NodeProcess, binary, wait_until_slot_tables_agree},
    programs::{self, print_skip_reason},
    wire::Wire,
};

const PORT: u16 = 6379;
const REMOTE_ACCESS_FLAGS: &str = "--cluster-secret the-secret-of-these-test-nodes --protected-mode no";

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Creates a network namespace for each machine. `None`: that is not possible here, so skip the test.
fn network_or_skip(machines: usize) -> Option<Network> {
    programs::find("nft")?;
    Network::new(machines).inspect_err(|error| print_skip_reason(format_args!("needs root and `ip`: {error}"))).ok()
}

fn start_on(network: &Network, machine: usize, arguments: &str) -> NodeProcess {
    let addr = SocketAddr::new(network.addr(machine), PORT);
    NodeProcess::start_with(
        network.command(machine, &binary()),
        addr,
        &words(&format!("{REMOTE_ACCESS_FLAGS} {arguments}")),
    )
}

/// Starts a cluster with one node on each of the first `count` machines.
fn start_cluster_on(network: &Network, count: usize, arguments: &str) -> Vec<NodeProcess> {
    let join = |machine| if machine == 0 { String::new() } else { format!("--join {}", network.addr(0)) };
    let mut nodes: Vec<_> =
        (0..count).map(|machine| start_on(network, machine, &format!("{arguments} {}", join(machine)))).collect();
    wait_until_slot_tables_agree(&mut nodes);
    nodes
}

/// Writes keys with random values, which a node cannot compress.
fn fill(wire: &mut Wire, keys: Range<u32>, len: usize) {
    let value = |key: u32| {
        let mut bytes = vec![0; len];
        fastrand::Rng::with_seed(key.into()).fill(&mut bytes);
        bytes
    };
    for first in keys.clone().step_by(100) {
        let pairs = (first..keys.end.min(first + 100)).flat_map(|key| [format!("key:{key}").into_bytes(), value(key)]);
        let reply = wire.query(&Vec::from_iter([b"MSET".to_vec()].into_iter().chain(pairs))).expect("a reply");
        assert!(reply.as_error().is_none(), "{reply:?}");
    }
}

/// How many of these keys the node returns. `None`: it returns an error.
fn count_existing_keys(node: &NodeProcess, keys: Range<u32>) -> Option<usize> {
    let words = ["MGET".to_owned()].into_iter().chain(keys.map(|key| format!("key:{key}")));
    let Value::Array(values) = node.connect_raw().query(&Vec::from_iter(words))? else { return None };
    Some(values.iter().filter(|value| value.as_bytes().is_some()).count())
}

fn wait_for_live_members(node: &mut NodeProcess, live: usize) {
    node.wait_until(&format!("sees {live} live members"), |node| node.status()["live_members"] == live);
}

fn wait_for_log(node: &mut NodeProcess, text: &str) {
    node.wait_until(&format!("logs '{text}'"), |node| node.log().contains(text));
}

/// Whether `rondache doctor` finds no problem, and what it prints.
fn run_doctor(node: &NodeProcess) -> (bool, String) {
    let output = Command::new(binary()).args(["doctor", "--node", &node.addr().to_string()]).output();
    let output = output.expect("the binary starts");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Another program, which is killed when the value is dropped.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
