//! Merges two clusters that should have been one: a first start on a slow network can make several.
//!
//! The smaller cluster, or else the younger one, merges into the other. Nodes that have missed a stop of their cluster
//! always merge into the restored one. Each node that yields
//!
//! 1. stops serving,
//! 2. sends its change lists to the other cluster, which deletes the strings and hashes that they outdate,
//! 3. saves the other cluster as its own, and starts again, empty.
//!
//! The protocol for partitions cannot join the two clusters, because they share no history and no hash seed. Starting
//! again costs one cluster its keys, but adds no state to the ownership of slots.

use std::{fs, io, sync::Arc, time::Duration};

use rondache_node::Node;
use rondache_peers::{
    bus::{
        control::{Answer, ClusterDescription, Control, OutdatedKeys, Question},
        credentials::{AddressCheck, Credentials},
        dial::ask,
    },
    problems,
    saved::{self, SavedCluster, SavedMember},
    status::ReplicationCount,
    thread::net::{ClusterMergeStep, ClusterNet},
};
use rondache_protocol::{bus::changes::Change, slot::SLOTS};
use rondache_status::problems::DataLossKind;
use rondache_store::replicate::Role;
use rondache_system::clock;
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{Instant, sleep},
};

/// How long a node waits before it shuts down, so that its notice of the merge reaches the other members. Also the
/// pause between two attempts to send its change lists.
const MERGE_MESSAGE_DELAY: Duration = Duration::from_millis(200);
/// A node gives up if the other cluster accepts none of its changes for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of slots whose change lists are sent to the other cluster in one message.
const SLOTS_PER_MESSAGE_MAX: usize = 256;
/// The approximate maximum number of changes in one such message.
const CHANGES_PER_MESSAGE_MAX: usize = 50_000;

/// Handles the merge of two clusters. If this node's cluster absorbs the other, deletes the keys that the other cluster
/// has changed. If this node's cluster is absorbed, notifies the other members, and shuts this node down.
pub(super) async fn run(node: Arc<Node>, net: ClusterNet, mut merges: mpsc::Receiver<ClusterMergeStep>) {
    while let Some(merge) = merges.recv().await {
        match merge {
            ClusterMergeStep::Outdate(outdated, answer) => {
                let node = node.clone();
                // Use another thread: deleting the keys waits for shard locks, and gossip runs on this thread.
                if let Ok(slots) = spawn_blocking(move || delete_outdated_keys(&node, &outdated)).await {
                    let _ = answer.send(Answer::Outdated(slots));
                }
            }
            ClusterMergeStep::Yield(winner) if !node.settings.load().cluster.has_own_process => {
                node.cluster.problems.raise(
                    problems::ONE_TIME_PROBLEM_TTL,
                    format!("this node's cluster has to merge into {}", winner.facts.id),
                    "restart the service that embeds this node",
                )
            }
            ClusterMergeStep::Yield(winner) => {
                tracing::warn!(
                    into = %winner.facts.id,
                    "this node's cluster merges into another: the node drops its keys, and starts again"
                );

                let me = node.cluster.identity;
                let view = net.view();
                let others = view.live().map(|member| member.info.identity).filter(|identity| *identity != me);
                net.links.send_all(others, &Control::Yield(Box::new(winner.clone())));
                sleep(MERGE_MESSAGE_DELAY).await;

                node.cluster.control.record_winner(winner);
                return node.shutdown.cancel();
            }
        }
    }
}

/// Deletes the outdated keys in the slots that this node owns, and returns those slots. If it deletes any key, it
/// invalidates all client-side caches.
fn delete_outdated_keys(node: &Node, outdated: &OutdatedKeys) -> Vec<u16> {
    let mut slots = Vec::new();
    let mut keys = 0;
    for (slot, changes) in outdated.slots.iter().filter(|(slot, _)| *slot < SLOTS) {
        node.store.with_slot_control(*slot, |control| {
            if control.role() == Role::Owner {
                keys += control.merge_other_cluster_changes(
                    outdated.hash_seed,
                    changes,
                    clock::unix_time(),
                    clock::boot_time(),
                );
                slots.push(*slot);
            }
        });
    }

    node.cluster.replication_stats.add(ReplicationCount::OutdatedKeys, keys as u64);
    node.cluster.problems.raise_loss(
        DataLossKind::DoubtfulKeys,
        keys as u64,
        "keys were deleted, because a cluster that merges into this one may have replaced them",
        "expect more loads",
    );

    if keys > 0 {
        node.hub.tracking.invalidate_after_unreported_changes();
    }
    slots
}

/// Sends a stopped node's change lists to the cluster that absorbs its own, and saves that cluster as the one to join.
/// The caller restarts the node.
///
/// # Errors
/// The file in which the node saves its cluster cannot be replaced.
pub(super) fn switch_to_winning_cluster(
    node: &Node,
    winner: &ClusterDescription,
    admits: AddressCheck,
) -> io::Result<()> {
    let settings = node.settings.load();
    let credentials = Credentials::new(node.cluster.identity, &settings.cluster.name, &settings.cluster.secret, admits);

    let changes_of = |slot| {
        (slot, node.store.with_slot_control(slot, |control| control.changes_for_other_cluster(clock::boot_time())))
    };
    let mut left: Vec<_> = (0..SLOTS).map(changes_of).filter(|(_, changes)| !changes.is_empty()).collect();
    node.memory.build_metered_runtime()?.block_on(send_changes_to_winner(
        &mut left,
        node.store.seed(),
        winner,
        &credentials,
    ));

    if !left.is_empty() {
        tracing::error!(
            slots = left.len(),
            "the other cluster has not taken this node's changes, and may serve values that clients have replaced or \
             deleted here; FLUSHDB removes them"
        );
    }

    let path = saved::file_name(settings.bus_addrs().first().map_or(0, |addr| addr.port()));
    let members = winner.members.iter().map(|info| SavedMember { info: info.clone(), seen_at: clock::unix_time() });
    let saved = SavedCluster {
        name: settings.cluster.name.clone(),
        facts: winner.facts,
        dir_id: None,
        members: members.collect(),
        obstacles: Vec::new(),
    };

    // Without a `.cluster` file there is nothing to replace: the node will find the other cluster by its seeds.
    if !path.exists() {
        return Ok(());
    }

    fs::remove_file(saved::catalog_path(&path))
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    saved.write(&path)
}

/// Sends the change lists in `left` to each member of the winning cluster. Removes a slot from `left` once its owner
/// has applied the list. Keeps refreshing the member list, because other nodes of the losing cluster join meanwhile,
/// and may become the owners of these slots.
async fn send_changes_to_winner(
    left: &mut Vec<(u16, Vec<Change>)>,
    hash_seed: u64,
    winner: &ClusterDescription,
    credentials: &Credentials,
) {
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    let mut members = winner.members.clone();
    while !left.is_empty() && Instant::now() < deadline {
        for member in members.clone() {
            let ask = async |question| ask(member.addrs.bus, credentials, Some(member.identity), &question).await;
            if let Ok((_, Answer::Introduction(cluster))) = ask(Question::Introduce { is_seed: true }).await
                && cluster.facts.id == winner.facts.id
            {
                members = cluster.members;
            }

            let mut at = 0;
            while at < left.len() {
                let mut count = 0;
                let has_room = |(_, changes): &&(u16, Vec<Change>)| {
                    count += changes.len();
                    count - changes.len() < CHANGES_PER_MESSAGE_MAX
                };
                let slots: Vec<_> =
                    left[at..].iter().take(SLOTS_PER_MESSAGE_MAX).take_while(has_room).cloned().collect();
                let end = at + slots.len();
                let len = left.len();

                let answer = ask(Question::Outdate(OutdatedKeys { hash_seed, slots })).await;
                let Ok((_, Answer::Outdated(done))) = answer else { break };

                left.retain(|(slot, _)| !done.contains(slot));
                at = end.saturating_sub(len - left.len());
                if left.len() < len {
                    deadline = Instant::now() + STALL_TIMEOUT;
                }
            }
        }

        sleep(MERGE_MESSAGE_DELAY).await;
    }
}
