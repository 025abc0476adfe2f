//! A node dies and returns with the same name at another address, while clients of the others work.

use std::{io, net::SocketAddr, time::Duration};

use rondache_test_kit::process::{NodeProcess, wait_until_slot_tables_agree};

use super::{
    let_time_pass,
    machines::{PORT, start, start_node_on_machine},
};
use crate::{
    load::{self, ClientResults, Load},
    netns::Network,
    wire::WireError,
};

const KEYS: u64 = 5_000;
const REPLIES_PER_PHASE: u64 = 2_000;
/// The machine that gets another address.
const READDRESSED_MACHINE: usize = 2;
/// The time after which the nodes forget a dead member, shortened for the test.
const FORGET_AFTER: &str = "5s";

/// The result.
#[derive(Debug)]
pub struct Report {
    /// The results of the other nodes' clients, from beginning to end.
    pub seen: ClientResults,
    /// The number of slots that the node owns at its new address, as another node sees it.
    pub slots_owned: u64,
    /// The number of keys from before the node's death that are missing or changed, read through its new address.
    pub keys_lost: u64,
}

/// Runs the scenario. It ends when the other nodes have forgotten the old address.
///
/// # Errors
/// The namespaces cannot be created, or a node that should reply does not.
///
/// # Panics
/// If the node does not get its share, or its old address is not forgotten.
pub async fn run(clients: usize) -> Result<Report, WireError> {
    let mut network = Network::new(3)?;
    let further = ["--forget-after", FORGET_AFTER];
    let mut nodes = tokio::task::block_in_place(|| start(&network, 3, &further));
    let addrs: Vec<SocketAddr> = nodes.iter().map(NodeProcess::addr).collect();

    load::fill(addrs[0], "old", KEYS, 64).await?;
    // Wait over a second, so that these keys must survive. Only writes of the last second may be lost.
    let_time_pass(Duration::from_millis(1100)).await;

    let clients = Load::start(&addrs[..READDRESSED_MACHINE], clients);
    clients.wait_for_replies(REPLIES_PER_PHASE).await;

    nodes[READDRESSED_MACHINE].kill();
    network.change_address(READDRESSED_MACHINE)?;
    let moved = SocketAddr::new(network.addr(READDRESSED_MACHINE), PORT);
    tokio::task::block_in_place(|| {
        // Wait until gossip declares the node dead. This needs timeouts: the old address does not refuse connections,
        // because no machine has it any more.
        nodes[..READDRESSED_MACHINE].iter_mut().for_each(|node| node.wait_settled(2));
        nodes[READDRESSED_MACHINE] =
            start_node_on_machine(&network, READDRESSED_MACHINE, Some(&addrs[0].to_string()), &further);
        wait_until_slot_tables_agree(&mut nodes);

        let old = addrs[READDRESSED_MACHINE].ip().to_string();
        for node in &mut nodes {
            node.wait_until(
                "has forgotten the old address",
                |node| matches!(node.admin_get("/cluster"), Ok((200, body)) if !body.contains(&old)),
            );
        }
    });

    clients.wait_for_replies(REPLIES_PER_PHASE).await;
    let seen = clients.finish().await;
    let slots_owned = slots_owned(&nodes[0], moved)?;
    let keys_lost = load::count_missing_or_changed(moved, "old", KEYS, 64).await?;
    Ok(Report { seen, slots_owned, keys_lost })
}

/// The number of slots that the member with the address `of` owns, according to `node`.
fn slots_owned(node: &NodeProcess, of: SocketAddr) -> io::Result<u64> {
    let (_, body) = node.admin_get("/cluster")?;
    let status: serde_json::Value = serde_json::from_str(&body)?;
    let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
    let member = members.iter().find(|member| member["addrs"]["client"] == of.to_string());
    Ok(member.and_then(|member| member["slots_owned"].as_u64()).unwrap_or_default())
}
