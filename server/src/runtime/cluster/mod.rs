//! Connects the parts of a node's cluster: the coordinator gets what gossip finds, the store gets the coordinator's
//! orders, and streams and links get their sockets.
//!
//! ```text
//! cluster thread ── views, control messages ──► coordinator thread ── orders ──► store, routes, streams
//!       ▲ heartbeats for the guard                │      ▲
//!       └──────────── control messages ◄──────────┘      └── plane events ◄── streams on the workers
//! ```
//!
//! | module | holds |
//! |---|---|
//! | [`coordination`] | the coordinator's thread |
//! | [`reports`] | keys, memory, lag and clocks that members report to each other |
//! | `snapshot` | the status for users and operators |
//! | `streams` | replication streams and forward links on the workers |

pub mod coordination;
pub mod reports;
pub(crate) mod saved_users;
mod snapshot;
mod streams;

use std::{io, sync::Arc, thread, time::Duration};

use rondache_cluster::{member::MemberInfo, membership::Tuning};
use rondache_protocol::bus::hello::VERSIONS;

use self::coordination::Coordination;
use crate::{
    cluster::{
        bus::{
            credentials::{Admits, Credentials},
            listener::OnRefusal,
        },
        own_addrs,
        saved::{self, SavedAt},
        thread as cluster_thread,
        thread::{Options, Sockets, seeds::Seed},
    },
    config::cluster::ClusterSettings,
    net::worker::Workers,
    node::Node,
    remote::socket::BusDial,
    replication::{Replication, mover::Mover},
    report::audit::Event,
};

/// This node's own info.
fn member_info(node: &Node) -> MemberInfo {
    let settings = node.settings.load();
    MemberInfo {
        identity: node.cluster.identity,
        version: 0,
        name: settings.node_name(),
        addrs: own_addrs(&settings),
        weight: settings.cluster.weight,
        zone: settings.cluster.zone.clone(),
        is_leaving: false,
        protocol: VERSIONS,
    }
}

/// Which nodes may be members, by the current settings.
fn admits(node: &Arc<Node>) -> Admits {
    let node = node.clone();
    Arc::new(move |addr| node.settings.load().admits_node(addr))
}

/// Keeps the secrets of the credentials the same as those of the settings.
fn follow_secrets(node: &Node, credentials: &Arc<Credentials>) {
    // The credentials hold the node.
    let credentials = Arc::downgrade(credentials);
    node.settings.on_change(move |settings| {
        let cluster = &settings.cluster;
        if let Some(credentials) = credentials.upgrade() {
            credentials.set_secrets(&cluster.name, &cluster.secret, &cluster.second_secret);
        }
    });
}

/// Adds refused connections to the audit log.
fn on_refusal(node: &Node) -> OnRefusal {
    let audit = node.records.audit.clone();
    Arc::new(move |from, reason| audit.add(&Event::MemberRefused { address: from.to_string(), reason }))
}

fn tuning(settings: &ClusterSettings) -> Tuning {
    let forget_after = match settings.forget_after_ms {
        // A year, which is longer than a node runs.
        0 => Duration::from_secs(365 * 24 * 3600),
        ms => Duration::from_millis(ms),
    };
    let ms = Duration::from_millis;
    Tuning { forget_after, probe_period: ms(settings.probe_interval_ms), suspicion: ms(settings.suspicion_ms) }
}

/// Starts the threads that connect the node with its cluster. They end when the node shuts down. When this returns, a
/// node without seeds owns every slot. One with seeds owns none, and requests wait until it has found its cluster.
///
/// # Errors
/// The system's error for a thread or a runtime.
pub(crate) fn start(
    node: &Arc<Node>,
    workers: &Workers,
    sockets: Sockets,
    seeds: Vec<Seed>,
    file: Option<SavedAt>,
) -> io::Result<Vec<thread::JoinHandle<()>>> {
    let settings = node.settings.load();
    let stream_count = u16::try_from(settings.threads).unwrap_or(u16::MAX);
    let (replication, outlets) = Replication::new(node.clone(), stream_count);
    let started = cluster_thread::start(Options {
        me: member_info(node),
        cluster_name: settings.cluster.name.clone(),
        secret: settings.cluster.secret.clone(),
        seeds,
        whole_databases: settings.cluster.whole_databases,
        saved: file.as_ref().and_then(|file| file.before.clone()),
        tuning: tuning(&settings.cluster),
        sockets,
        admits: admits(node),
        on_stream: streams::on_stream(&replication, workers),
        on_refusal: on_refusal(node),
        stats: node.cluster.gossip_stats.clone(),
        memory: node.memory.clone(),
        shutdown: node.shutdown.clone(),
    })?;
    follow_secrets(node, &started.net.credentials);
    let dialler = BusDial { credentials: started.net.credentials.clone(), node: Arc::downgrade(node) };
    node.cluster.forwarding.set_dialler(Arc::new(dialler));
    if let Some(SavedAt { path, before }) = file {
        let name = settings.cluster.name.clone();
        started.runtime.spawn(saved::keep(started.net.clone(), member_info(node), name, path, before));
    }
    let (fences, fences_asked) = tokio::sync::mpsc::channel(1);
    started.runtime.spawn(coordination::keep_guard(node.clone(), started.net.clone(), fences));
    let coordination = Coordination::new(node.clone(), started.net.clone(), replication.clone());
    let ends = coordination::Ends { control: started.control, events: outlets.events, fences: fences_asked };
    let runtime = node.memory.runtime()?;
    runtime.spawn(streams::carry(
        replication.clone(),
        started.net.credentials.clone(),
        workers.clone(),
        outlets.opened,
    ));
    let coordinator = node.memory.spawn("coordinator", move || runtime.block_on(coordination.run(ends)))?;
    Ok(vec![started.thread, coordinator, Mover::spawn(replication)?])
}
