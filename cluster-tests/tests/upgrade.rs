//! A rolling upgrade and the way back, with two real binaries. `TEST_NEXT_BINARY` is a build with the feature
//! `next-version`, which has a message, an effect and a setting that this one does not know.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Command,
};

use rondache_cluster_tests::load::{self, ClientResults, Load};
use rondache_test_kit::{
    lines::{call, expect_error},
    ports,
    process::{ClusterProcess, NodeProcess, binary},
};
use tokio::task::block_in_place;

const NODES: usize = 3;
const KEYS: u64 = 5_000;
const REPLIES_PER_PHASE: u64 = 2_000;

/// Runs `change` while clients send requests to all nodes except node `at`.
async fn change_node_under_load(
    cluster: &mut ClusterProcess,
    seen: &mut ClientResults,
    at: usize,
    change: impl FnOnce(&mut ClusterProcess),
) {
    let others = Vec::from_iter((0..NODES).filter(|node| *node != at));
    let clients = Load::start_with_key_prefix(&format!("{}-", seen.answered), &cluster.addrs(&others), 4);
    clients.wait_for_replies(REPLIES_PER_PHASE).await;
    block_in_place(|| change(cluster));
    clients.wait_for_replies(REPLIES_PER_PHASE).await;
    seen.add(clients.finish().await);
}

fn restart_with_program(cluster: &mut ClusterProcess, at: usize, program: &Path) {
    cluster.nodes[at].terminate();
    cluster.nodes[at].wait();
    cluster.nodes[at].program = program.to_owned();
    cluster.restart(at);
}

async fn rolling_restart(cluster: &mut ClusterProcess, seen: &mut ClientResults, program: &Path) {
    for at in 0..NODES {
        let change = |cluster: &mut ClusterProcess| {
            restart_with_program(cluster, at, program);
            cluster.wait_settled(NODES);
        };
        change_node_under_load(cluster, seen, at, change).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/ignored upgrade"]
async fn upgrade_and_the_way_back_cause_no_error_and_no_miss() {
    let old = binary();
    let new = PathBuf::from(std::env::var_os("TEST_NEXT_BINARY").expect("TEST_NEXT_BINARY is set"));
    let mut cluster = block_in_place(|| ClusterProcess::start(NODES, &[]));
    let mut seen = ClientResults::default();
    load::fill(cluster.nodes[0].addr(), "old", KEYS, 64).await.expect("the nodes serve");
    for program in [&new, &old, &new] {
        rolling_restart(&mut cluster, &mut seen, program).await;
    }
    assert!(
        cluster
            .nodes
            .iter()
            .all(|node| node.status()["cluster_version"] == 3 && !node.log().contains("version 4 has arrived"))
    );
    assert!(expect_error(&mut cluster.nodes[0].connect(), "CONFIG SET next-setting 1").contains("cluster version 4"));

    let raise = |cluster: &mut ClusterProcess| {
        call::<()>(&mut cluster.nodes[0].connect(), "CONFIG SET upgrade-delay 1s");
        for news in ["a message of version 4 has arrived", "an effect of version 4 has arrived"] {
            cluster.nodes.iter_mut().for_each(|node| node.wait_until(news, |node| node.log().contains(news)));
        }
    };
    change_node_under_load(&mut cluster, &mut seen, 0, raise).await;
    call::<()>(&mut cluster.nodes[0].connect(), "CONFIG SET next-setting 1");

    let go_back_too_late = |cluster: &mut ClusterProcess| {
        // Start the old binary before its seed, so that it asks to join before the seed has received the cluster's
        // catalog.
        let joining = |seed: SocketAddr| ["--join".to_owned(), seed.to_string()];
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free()));
        let mut fresh = NodeProcess::start(&joining(addr));
        let mut seed = NodeProcess::start_with(Command::new(&new), addr, &joining(cluster.nodes[1].addr()));
        fresh.wait_until("is refused", |node| node.log().contains("is too old"));
        assert_eq!(fresh.cluster_id(), None);
        seed.terminate();
        seed.wait();
        cluster.wait_settled(NODES);
        restart_with_program(cluster, 0, &old);
        assert!(!cluster.nodes[0].wait().success() && cluster.nodes[0].log().contains("is too old: it speaks"));
        cluster.nodes[0].program.clone_from(&new);
        cluster.restart(0);
        cluster.wait_settled(NODES);
    };
    change_node_under_load(&mut cluster, &mut seen, 0, go_back_too_late).await;

    assert_no_errors_or_lost_keys(&cluster, &seen).await;
}

async fn assert_no_errors_or_lost_keys(cluster: &ClusterProcess, seen: &ClientResults) {
    let addr = cluster.nodes[0].addr();
    assert!(seen.error_count() == 0 && seen.wrong.is_empty(), "{seen}");
    assert_eq!(load::count_missing_or_changed(addr, "old", KEYS, 64).await.expect("it serves"), 0);
    assert_eq!(load::mismatches_with_acknowledged(addr, seen).await.expect("it serves"), [""; 0]);
    for log in cluster.nodes.iter().map(NodeProcess::log) {
        assert!(!log.contains("does not know") && !log.contains("differed from their owners"), "{log}");
    }
}
