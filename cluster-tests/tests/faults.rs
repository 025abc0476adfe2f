//! Nodes that freeze or are cut off, while clients of the others work.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use rondache_cluster_tests::{
    netns::Network,
    scenario::{death, machines, parted, renumbering, seed_name, stall, survivor, waiters},
    wire::Conn,
};
use rondache_test_kit::{
    ports,
    process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_node_causes_no_error_and_loses_no_old_key() {
    let plan = death::Plan {
        end: death::FailureKind::Frozen,
        keys: 5_000,
        clients: 4,
        answers: 2_000,
        ..death::Plan::default()
    };
    let report = death::run(&plan).await.expect("the survivors serve");
    // Replication is asynchronous: writes that were acknowledged at the moment of the freeze may be lost, older ones
    // must not be.
    assert_eq!((report.seen.error_count(), report.keys_lost), (0, 0), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_the_death_of_their_owner() {
    let plan = death::Plan { write_acks: 1, keys: 5_000, clients: 4, answers: 2_000, ..death::Plan::default() };
    let report = death::run(&plan).await.expect("the survivors serve");
    // Expect no errors: a write to a slot that has lost its replica waits for the new one.
    assert_eq!((report.seen.error_count(), report.keys_lost), (0, 0), "{report}");
    assert!(report.seen.wrong.is_empty() && report.differences.is_empty(), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_without_a_quorum_refuses_at_once_until_a_node_returns() {
    let report = survivor::run().await.expect("the survivor answers");
    for (command, reply) in &report.refused {
        // The errors must have Redis Cluster's texts.
        let words =
            ["CLUSTERDOWN Hash slot not served", "CLUSTERDOWN The cluster is down and only accepts read commands"];
        let is_redis_s = words.iter().any(|words| reply.starts_with(words));
        assert!(is_redis_s && reply.contains("majority"), "{command}: {report:?}");
    }
    assert!(report.waiting_reads.iter().any(|reply| reply.starts_with("CLUSTERDOWN ")), "{report:?}");
    assert!(report.slowest < Duration::from_secs(2), "{report:?}");
    assert_eq!((report.own_read.as_str(), report.refused_afterwards.len()), ("before", 0), "{report:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_clients_are_served_once_if_their_keys_owner_freezes_or_dies() {
    let reports = waiters::run(&[waiters::Change::Freeze, waiters::Change::Kill]).await.expect("the others serve");
    for report in reports {
        assert!(report.moved > 0, "no key has moved: {report:?}");
        assert!(report.each_client_served_once(), "{report:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_an_endless_command_is_failed_over_and_returns() {
    let report = stall::run().await.expect("the others serve");
    assert!(report.reachable_after < Duration::from_secs(20), "{report}");
    assert_eq!((report.keys_lost, report.livez.0), (0, 503), "{report}");
}

/// Whether network namespaces can be created.
fn can_create_network_namespaces() -> bool {
    let made = Network::new(1);
    if let Err(error) = &made {
        rondache_test_kit::programs::print_skip_reason(format_args!(
            "machines with networks of their own can't be made (root and `ip` are needed): {error}"
        ));
    }
    made.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_see_no_error_while_two_nodes_cannot_reach_each_other() {
    if !can_create_network_namespaces() {
        return;
    }
    let report = parted::run(Duration::from_secs(12), 4).await.expect("every node serves");
    assert_eq!((report.seen.error_count(), report.keys_lost, report.differences.len()), (0, 0, 0), "{report}");
    // The 5 s cover BLPOP's timeout, plus the entry node's time to notice the cut and reach the owner through a third
    // node.
    assert!(report.waited.iter().all(|waited| *waited < Duration::from_secs(5)), "{report}");
}

#[test]
fn frozen_node_delays_unsubscribe_briefly_and_its_subscribers_are_no_longer_counted() {
    let mut cluster = ClusterProcess::start(2, &["--threads", "1"]);
    let wait_for_count = |node: &mut NodeProcess, count: &str| {
        node.wait_until("counts the subscribers", |node| node.connect_raw().query_line("PUBLISH news m") == count);
    };
    let mut subscribers = [0, 1].map(|at| cluster.nodes[at].connect_raw());
    subscribers.iter_mut().for_each(|subscriber| subscriber.send("SUBSCRIBE news"));
    wait_for_count(&mut cluster.nodes[1], ":2");
    wait_for_count(&mut cluster.nodes[0], ":2");

    cluster.nodes[1].freeze();
    let began = Instant::now();
    subscribers[0].send("UNSUBSCRIBE");
    subscribers[0].read_until(":0|");
    let waited = began.elapsed();

    assert!((Duration::from_millis(200)..Duration::from_secs(10)).contains(&waited), "{waited:?}");
    wait_for_count(&mut cluster.nodes[0], ":0");
}

#[test]
fn published_messages_soon_take_the_way_around_a_cut_link() {
    if !can_create_network_namespaces() {
        return;
    }
    let network = Network::new(3).expect("three machines");
    let nodes = machines::start(&network, 3, &["--threads", "1"]);
    let mut publisher = nodes[0].connect_raw();
    let mut subscriber = nodes[1].connect_raw();
    subscriber.send("SUBSCRIBE news");
    subscriber.read_until(":1|");
    publisher.query_line("PUBLISH news before");
    subscriber.read_until("before|");

    network.cut_link(0, 1).expect("`ip` works");
    let cut = Instant::now();
    let receiving = thread::spawn(move || subscriber.read_until("after|"));
    while !receiving.is_finished() {
        assert!(cut.elapsed() < Duration::from_secs(15), "no message has arrived since the cut");
        publisher.query_line("PUBLISH news after");
        thread::sleep(Duration::from_millis(100));
    }
    receiving.join().expect("a message arrives");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_name_of_a_seed_is_resolved_again() {
    if !can_create_network_namespaces() {
        return;
    }
    let report = tokio::task::block_in_place(seed_name::run).expect("machines with names of their own");
    assert!(report.told.contains("still trying cache.test:6379"), "{report:?}");
    assert!(report.joined_after < Duration::from_secs(60), "{report:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_returns_at_another_address_gets_its_share() {
    if !can_create_network_namespaces() {
        return;
    }
    let report = renumbering::run(4).await.expect("the others serve");
    // Replication is asynchronous: writes that were acknowledged at the moment of the death may be lost, older ones
    // must not be.
    assert_eq!((report.seen.error_count(), report.keys_lost), (0, 0), "{report:?}");
    assert!((4_000..7_000).contains(&report.slots_owned), "about a third of 16,384: {report:?}");
}

/// A node that is started by a bash script, in which `"$0" "$@"` is the node's command line.
fn start_via_shell_script(script: &str, arguments: &[&str]) -> NodeProcess {
    let mut command = Command::new("bash");
    command.arg("-c").arg(script).arg(binary());
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find_free()));
    let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
    NodeProcess::start_with(command, addr, &arguments)
}

/// Situations in which a node cannot write its log: a full disk, a pipe without a reader, no standard error, and a file
/// with a size limit of 1 KiB.
const UNWRITABLE_LOG_SCRIPTS: [&str; 4] = [
    r#"exec "$0" "$@" >/dev/full 2>&1"#,
    r#"exec "$0" "$@" 2> >(exit)"#,
    r#"exec "$0" "$@" >&- 2>&-"#,
    r#"ulimit -f 1; exec "$0" "$@""#,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_writable_log_serve_requests() {
    let mut nodes = Vec::new();
    for script in UNWRITABLE_LOG_SCRIPTS {
        let seed = nodes.first().map(|first: &NodeProcess| first.addr().to_string());
        let join = seed.iter().flat_map(|seed| ["--join", seed.as_str()]);
        // Use `debug` to force many log writes. Disable saving: the node with the file size limit would fail at it and
        // exit with 1.
        let arguments: Vec<&str> = ["--loglevel", "debug", "--save", ""].into_iter().chain(join).collect();
        nodes.push(start_via_shell_script(script, &arguments));
    }
    tokio::task::block_in_place(|| wait_until_slot_tables_agree(&mut nodes));

    let mut conn = Conn::open(nodes[1].addr()).await.expect("the node accepts connections");
    for index in 0..200 {
        let key = format!("key:{index}");
        conn.call(&[b"SET", key.as_bytes(), b"value"]).await.expect("every node serves");
    }

    tokio::task::block_in_place(|| {
        for node in &mut nodes {
            node.terminate();
            assert!(node.wait().success(), "each ends in order");
        }
    });
}
