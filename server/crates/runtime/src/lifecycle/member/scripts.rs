//! Notifies the other members about scripts that run for too long, and passes on the requests to kill them. It runs on
//! the cluster thread, which locks no shard.

use std::{sync::Arc, time::Duration};

use hashbrown::HashMap;
use rondache_node::Node;
use rondache_peers::{
    bus::control::Control,
    thread::{QueuedControl, net::ClusterNet},
};
use rondache_protocol::bus::identity::Identity;
use rondache_system::clock;
use tokio::{sync::mpsc, time::Instant};
use tracing::field;

/// How often a node with a long-running script sends `Control::Busy`.
const TICK: Duration = Duration::from_millis(100);

/// A member counts as running a long script for this long after its last `Control::Busy`.
const BUSY_NOTICE_TTL: Duration = Duration::from_millis(500);

/// Exchanges `Busy` and `Kill` messages, and marks busy members in the routing. Runs as long as the cluster thread.
pub(super) async fn run(node: Arc<Node>, net: ClusterNet, mut messages: mpsc::Receiver<QueuedControl>) {
    let tell_others = |message: Control| {
        let view = net.view();
        let others = view.live().map(|member| member.info.identity).filter(|other| *other != node.cluster.identity);
        net.links.send_all(others, &message);
    };

    let mut busy_until = HashMap::<Identity, Instant>::new();
    let mut ticks = node.activity.ticks(TICK);
    loop {
        tokio::select! {
            kills = node.cluster.control.wait_for_script_kill_requests() => kills.into_iter().map(Control::Kill).for_each(tell_others),
            Some((from, message, _)) = messages.recv() => match message {
                Control::Kill(kind) => node.scripts.busy.kill_on_cluster_message(kind),
                _ => if busy_until.insert(from, Instant::now() + BUSY_NOTICE_TTL).is_none() {
                    let address = net.view().members.get(&from.id).map(|member| field::display(member.info.addrs.client));
                    tracing::warn!(address, "a member is busy running a script; SCRIPT KILL or FUNCTION KILL ends it");
                },
            },
            () = ticks.tick() => {
                if node.scripts.busy.is_busy() {
                    tell_others(Control::Busy);
                }
                busy_until.retain(|_, until| *until > Instant::now());
            }
        }

        if !busy_until.is_empty() {
            node.stay_awake();
        }
        if !busy_until.is_empty() || node.scripts.busy.is_busy() {
            node.cluster.guard.record_disruption(clock::boot_time());
        }
        node.cluster.routing.set_peers_with_busy_script(busy_until.keys());
    }
}
