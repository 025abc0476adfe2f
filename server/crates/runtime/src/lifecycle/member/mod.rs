//! Connects the parts of a node's cluster: the coordinator gets what gossip finds, the store gets the coordinator's
//! orders, and streams and links get their sockets.
//!
//! ```text
//! cluster thread ── views, control messages ──► coordinator thread ── orders ──► store, routes, streams
//!       ▲ heartbeats for the guard                │      ▲
//!       └──────────── control messages ◄──────────┘      └── storage events ◄── streams on the workers
//! ```
//!
//! | module | holds |
//! |---|---|
//! | [`coordination`] | the coordinator, and all that it works on |
//! | `threads` | the loops that run it |
//! | `losses` | reports what faults have cost |
//! | `departure` | a node that leaves |
//! | `fitness` | a slow node gives its slots up, and a replaced member stops counting |
//! | `gathering` | which former members a restart waits for |
//! | `merge` | two clusters that become one |
//! | `reports` | keys, memory, lag and clocks that members report to each other |
//! | `restart`, `stop` | a whole cluster that starts again, and that stops |
//! | `status` | the status for users and operators |
//! | `streams` | replication streams and forward links on the workers |
//! | `whole_sizes` | the bytes of whole databases, for the placement |
//! | `zones` | the warning of slots that are held in one zone only |

pub mod coordination;
mod departure;
mod fitness;
mod gathering;
mod losses;
mod merge;
pub(crate) mod reports;
mod restart;
pub(crate) mod saved_catalog;
mod scripts;
mod status;
mod stop;
mod streams;
mod threads;
mod whole_sizes;
mod zones;

use std::{io, sync::Arc, thread, time::Duration};

use rondache_cluster::{
    coordinator::placement::BalancedPlacer,
    member::{MemberInfo, MemberMemory, WEIGHT_ONE},
    membership::GossipSettings,
};
use rondache_config::cluster::ClusterSettings;
use rondache_node::{Node, report::audit::Event, state::meter::MemoryMeter};
use rondache_peers::{
    bus::{credentials::AddressCheck, listener::OnRefusal},
    own_addrs,
    saved::{self, ClusterFile},
    thread as cluster_thread,
    thread::{Options, Sockets, joining::ClusterSearch, net::ClusterNet, seeds::Seed},
};
use rondache_protocol::slot::SLOTS;
use rondache_status::{RELEASE, problems::DataLossKind};

use self::coordination::Coordination;
use crate::{
    lifecycle::snapshots::files::LastRunFiles,
    net::worker::Workers,
    remote::socket::BusDial,
    replication::{Replication, mover::Mover},
};

/// The info that this node gossips about itself.
fn member_info(node: &Node, dir_id: Option<u64>) -> MemberInfo {
    let settings = node.settings.load();
    MemberInfo {
        identity: node.cluster.identity,
        version: 0,
        name: settings.node_name(),
        is_name_configured: !settings.cluster.node_name.is_empty(),
        dir_id,
        addrs: own_addrs(&settings),
        hostname: settings.advertised_hostname().map(str::to_owned),
        weight: settings.cluster.weight.unwrap_or(WEIGHT_ONE),
        capacity: MemberMemory {
            bytes: settings.maxmemory_bytes,
            sets_weight: settings.cluster.weight.is_none(),
            whole_databases: Vec::new(),
        },
        zone: settings.cluster.zone.clone(),
        is_leaving: false,
        is_slow: false,
        lagging: Default::default(),
        protocol: settings.cluster.versions,
        release: RELEASE,
    }
}

/// Returns a callback that checks whether the current settings allow a peer at a given address.
fn member_address_check(node: &Arc<Node>) -> AddressCheck {
    let node = node.clone();
    Arc::new(move |addr| node.settings.load().check_peer_allowed(addr))
}

/// Updates the secrets and the cluster version for node connections whenever the settings change.
fn keep_credentials_updated(node: &Node, net: &ClusterNet) {
    // A weak reference avoids a cycle, because the credentials hold the node.
    let credentials = Arc::downgrade(&net.credentials);
    let links = net.links.clone();
    node.settings.on_change(move |settings| {
        let cluster = &settings.cluster;
        links.set_version(cluster.version);
        if let Some(credentials) = credentials.upgrade() {
            credentials.set_versions(cluster.version, cluster.versions);
            credentials.set_secrets(&cluster.name, &cluster.secret, &cluster.second_secret);
        }
    });
}

/// Returns a callback that adds refused connections to the audit log.
fn refusal_audit_callback(node: &Node) -> OnRefusal {
    let audit = node.records.audit.clone();
    Arc::new(move |from, reason| audit.add(&Event::MemberRefused { address: from.to_string(), reason }))
}

fn gossip_settings(settings: &ClusterSettings) -> GossipSettings {
    let forget_after = match settings.forget_after_ms {
        // 0 means never, which is approximated as one year.
        0 => Duration::from_secs(365 * 24 * 3600),
        ms => Duration::from_millis(ms),
    };
    let ms = Duration::from_millis;
    GossipSettings { forget_after, probe_period: ms(settings.probe_interval_ms), suspicion: ms(settings.suspicion_ms) }
}

/// Starts the threads that connect the node with its cluster. They end when the node shuts down. When this returns, a
/// node without seeds owns every slot, unless it loads a snapshot first. A node with seeds owns no slot yet, and
/// requests wait until it has found its cluster. `is_new` is the setting `new-cluster`.
///
/// # Errors
/// The system's error for a thread or a runtime.
pub(crate) fn start(
    node: &Arc<Node>,
    workers: &Workers,
    sockets: Sockets,
    (seeds, is_new): (Vec<Seed>, bool),
    (file, last_run_files): (Option<ClusterFile>, LastRunFiles),
) -> io::Result<Vec<thread::JoinHandle<()>>> {
    let settings = node.settings.load();
    let stream_count = u16::try_from(settings.threads).unwrap_or(u16::MAX);
    let (replication, outlets) = Replication::new(node.clone(), stream_count);

    let saved = file.as_ref().and_then(|file| file.before.clone());
    let dir_id = file.as_ref().map(|_| saved.as_ref().and_then(|saved| saved.dir_id).unwrap_or(fastrand::u64(..)));
    let me = member_info(node, dir_id);
    saved.iter().for_each(|it| node.cluster.problems.obstacles.restore(&it.obstacles, it.facts.whole_databases));

    let catalog = node.cluster.catalog.clone();
    let whole_databases = settings.cluster.whole_databases;
    let nodes_expected = Some(settings.cluster.nodes_expected).filter(|_| !is_new);
    catalog.add_missed_stop(&last_run_files.missed_stop);

    let started = cluster_thread::start(Options {
        me: me.clone(),
        cluster_name: settings.cluster.name.clone(),
        secret: settings.cluster.secret.clone(),
        search: ClusterSearch { seeds, saved, nodes_expected, catalog, whole_databases },
        tuning: gossip_settings(&settings.cluster),
        sockets,
        admits: member_address_check(node),
        on_stream: streams::incoming_stream_handler(&replication, workers),
        on_refusal: refusal_audit_callback(node),
        stats: node.cluster.gossip_stats.clone(),
        problems: node.cluster.problems.clone(),
        memory: Arc::new(MemoryMeter(node.memory.clone())),
        shutdown: node.shutdown.clone(),
    })?;

    keep_credentials_updated(node, &started.net);
    node.survey.set_links(started.net.links.clone());
    let dialler = BusDial { credentials: started.net.credentials.clone(), node: Arc::downgrade(node) };
    node.cluster.forwarding.set_dialler(Arc::new(dialler));

    if let Some(ClusterFile { path, before }) = file {
        let name = settings.cluster.name.clone();
        let problems = node.cluster.problems.clone();
        started.runtime.spawn(saved::keep_file_updated(started.net.clone(), me.clone(), name, path, before, problems));
    }

    started.runtime.spawn(threads::run_freeze_guard_heartbeat(node.clone()));
    started.runtime.spawn(scripts::run(node.clone(), started.net.clone(), started.scripts));
    started.runtime.spawn(merge::run(node.clone(), started.net.clone(), started.merges));

    let joined = *started.net.joined.borrow();
    let joined = joined.map(|joined| (joined, started.net.view()));
    let mut coordination =
        Coordination::new(replication.clone(), (SLOTS, Box::new(BalancedPlacer)), last_run_files, &me, joined);
    // Until its first status is published, a node shows itself as a healthy cluster of one.
    if !coordination.has_entered || node.snapshots.is_loading() {
        coordination.publish_report_and_status(&mut Default::default(), &started.net);
    }

    let runtime = node.memory.build_metered_runtime()?;
    started.runtime.spawn(streams::spawn_stream_senders(
        replication.clone(),
        started.net.credentials.clone(),
        workers.clone(),
        outlets.opened,
    ));
    let coordinator = node.memory.spawn_metered_thread("coordinator", move || {
        runtime.block_on(coordination.run(started.net, started.control, outlets.events))
    })?;
    Ok(vec![started.thread, coordinator, Mover::spawn(replication)?])
}

/// Completes a merge into another cluster, if that is why the node has stopped. Returns whether the caller has to start
/// the node again.
///
/// # Errors
/// The file in which the node saves its cluster cannot be replaced.
pub fn finish_merge(node: &Arc<Node>) -> io::Result<bool> {
    let Some(winner) = node.cluster.control.winner() else { return Ok(false) };
    merge::switch_to_winning_cluster(node, winner, member_address_check(node))?;
    Ok(!node.cluster.control.is_leaving())
}

/// Reports the `keys` that the node had before it started again for a merge.
pub fn report_merge(node: &Node, keys: u64) {
    node.cluster.problems.raise_loss(
        DataLossKind::MergedKeys,
        keys,
        &format!("this node dropped {keys} keys, and merged into a cluster that had run apart from it"),
        "expect more loads, and check your queues",
    );
}
