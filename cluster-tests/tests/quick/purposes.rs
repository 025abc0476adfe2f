//! One real cluster for each thing that Rondache is for.

use std::{collections::BTreeSet, process::Command};

use redis::Connection;
use rondache_test_kit::{
    lines::{call, receive_as, send},
    process::{ClusterProcess, wait_until_slot_tables_agree},
    programs,
    wire::Wire,
};

const KEYS: usize = 300;

/// Starts a cluster whose timeouts suit unoptimised nodes on a busy machine.
fn start(nodes: usize, arguments: &[&str]) -> ClusterProcess {
    ClusterProcess::start(nodes, &[&["--suspicion-timeout", "60s", "--request-deadline", "60s"], arguments].concat())
}

fn write_keys(connection: &mut Connection) {
    (0..KEYS).for_each(|number| call(connection, &format!("SET key:{number} {number}")));
}

fn assert_has_all_keys(connection: &mut Connection) {
    for number in 0..KEYS {
        assert_eq!(call::<Option<usize>>(connection, &format!("GET key:{number}")), Some(number));
    }
}

#[test]
fn redis_cli_reaches_every_key_through_any_node() {
    let cluster = start(2, &["--replicas", "0"]);
    // `a` and `b` are in different slots.
    cluster.nodes[0].connect_raw().assert_reply("MSET a 1 b 2", "+OK\r\n");
    cluster.nodes[1].connect_raw().assert_reply("MGET a b c", "*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n");

    let Some(redis_cli) = programs::find("redis-cli") else { return };
    write_keys(&mut cluster.nodes[0].connect());
    let (gets, values): (String, String) =
        (0..KEYS).map(|number| (format!("GET key:{number}\n"), format!("{number}\n"))).unzip();
    for node in &cluster.nodes {
        let output = programs::run(Command::new(&redis_cli).args(["-p", &node.port().to_string()]), gets.as_bytes());
        assert_eq!(String::from_utf8_lossy(&output.stdout), values);
    }
}

#[test]
fn keys_that_are_written_together_expire_at_different_times() {
    let cluster = start(2, &["--replicas", "0"]);
    let mut writer = cluster.nodes[0].connect();
    let mut reader = cluster.nodes[1].connect();
    let page = "x".repeat(512);
    (0..KEYS).for_each(|number| call(&mut writer, &format!("SET page:{number} {page} EX 100000")));
    let ttls_s: Vec<u32> = (0..KEYS).map(|number| call(&mut reader, &format!("TTL page:{number}"))).collect();
    assert!(ttls_s.iter().all(|ttl_s| (89_000..=100_000).contains(ttl_s)), "{ttls_s:?}");
    let thousands: BTreeSet<u32> = ttls_s.iter().map(|ttl_s| ttl_s / 1000).collect();
    assert!(thousands.is_superset(&(90..100).collect()), "jitter leaves a gap: {thousands:?}");
}

#[test]
fn one_client_loads_a_missing_key_and_the_others_get_its_value() {
    let mut cluster = start(2, &["--replicas", "0", "--shield-rules", "page: LEASE 60s WAIT 60s"]);
    let mut loader = cluster.nodes[0].connect();
    assert_eq!(call::<Option<String>>(&mut loader, "GET page:7"), None);
    let mut others: Vec<Connection> = cluster.nodes.iter().map(|node| node.connect()).collect();
    others.iter_mut().for_each(|other| send(other, "GET page:7"));
    // Both wait at the key's owner.
    let mut observers: Vec<Connection> = cluster.nodes.iter().map(|node| node.connect()).collect();
    let has_both = |observer: &mut Connection| call::<String>(observer, "INFO clients").contains("blocked_clients:2\r");
    cluster.nodes[0].wait_until("lets two clients wait", |_| observers.iter_mut().any(has_both));
    call::<()>(&mut loader, "SET page:7 loaded EX 1000");
    others.iter_mut().for_each(|other| assert_eq!(receive_as::<String>(other), "loaded"));
}

#[test]
fn node_that_joins_takes_its_share_and_serves_every_key() {
    let mut cluster = start(1, &[]);
    write_keys(&mut cluster.nodes[0].connect());
    cluster.add();
    wait_until_slot_tables_agree(&mut cluster.nodes);
    assert_has_all_keys(&mut cluster.nodes[1].connect());

    // The redirect port serves only the node's own keys.
    let mut redirecting = Wire::connect(cluster.nodes[1].redirect_addr());
    let moved =
        (0..KEYS).filter(|number| redirecting.query_line(&format!("EXISTS key:{number}")).starts_with("-MOVED"));
    assert!((KEYS / 3..KEYS * 2 / 3).contains(&moved.count()));
}

#[test]
fn kill_of_a_node_causes_no_error_and_loses_no_acknowledged_key() {
    let mut cluster = start(3, &["--write-acks", "1"]);
    let mut survivor = cluster.nodes[1].connect();
    write_keys(&mut survivor);
    cluster.nodes[0].kill();
    assert_has_all_keys(&mut survivor);
}
