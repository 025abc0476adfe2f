//! A planned stop, as a balancer and an operator see it.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, binary, wait_until_slot_tables_agree},
    wire::Wire,
};

fn http_status(node: &NodeProcess, path: &str) -> Option<u16> {
    node.admin_get(path).ok().map(|(code, _)| code)
}

fn connect_to_whole_database(node: &NodeProcess) -> Wire {
    let mut wire = node.connect_raw();
    assert_eq!(wire.query_text("SELECT 8"), "OK");
    wire
}

/// Writes `keys` incompressible values of 100 KB.
fn fill(wire: &mut Wire, keys: usize) {
    let mut rng = fastrand::Rng::with_seed(1);
    for key in 0..keys {
        let value = String::from_iter((0..100_000).map(|_| rng.char('!'..='~')));
        assert_eq!(wire.query(&["SET", &format!("key:{key}"), &value]).unwrap().as_error(), None);
    }
}

#[test]
fn others_stay_ready_while_a_node_leaves_and_say_when_the_next_may() {
    let mut cluster = ClusterProcess::start(3, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let [first, second, leaving] = &mut cluster.nodes[..] else { unreachable!() };
    first.wait_until("is healthy", |node| http_status(node, "/healthz") == Some(200));

    leaving.terminate();
    leaving.wait_until("is not ready", |node| http_status(node, "/readyz") == Some(503));
    let mut was_unhealthy = false;
    first.wait_until("is healthy again", |first| {
        assert_eq!([http_status(first, "/readyz"), http_status(second, "/readyz")], [Some(200); 2]);
        was_unhealthy |= http_status(first, "/healthz") == Some(503);
        was_unhealthy && http_status(first, "/healthz") == Some(200)
    });

    assert!(leaving.wait().success());
    let status = Command::new(binary()).args(["status", "--wait", "--node", &second.addr().to_string()]).output();
    assert!(status.expect("the binary starts").status.success());
}

#[test]
fn status_waits_for_a_node_that_restarts_and_shows_only_its_last_run() {
    let mut cluster = ClusterProcess::start(3, &[]);
    cluster.nodes[2].kill();
    let mut status = Command::new(binary());
    status.args(["status", "--wait", "--node", &cluster.nodes[2].addr().to_string()]);
    let mut status = status.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary starts");
    let mut told = BufReader::new(status.stderr.take().expect("it is piped")).lines();
    let first = told.next().expect("a line").expect("text");
    cluster.restart(2);
    let done = status.wait_with_output().expect("it ends");
    assert!(first.starts_with("waiting: ") && done.status.success(), "{first}");
    assert!(String::from_utf8_lossy(&done.stdout).contains(": 3 members"));

    cluster.nodes[2].kill();
    cluster.nodes[0].wait_settled(2);
    let members = cluster.nodes[0].status()["members"].take();
    let dead = members.as_array().expect("a list").iter().filter(|member| member["state"] == "dead");
    assert_eq!(dead.count(), 1, "{members}");
}

#[test]
fn node_that_leaves_serves_while_new_clients_arrive() {
    let mut cluster = ClusterProcess::start(2, &["--replicas", "0"]);
    cluster.nodes[1].wait_ready();
    assert_eq!(cluster.nodes[1].connect_raw().query_text("RONDACHE WEIGHT 0"), "OK");
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let leaving = &mut cluster.nodes[1];
    let began = Instant::now();
    leaving.terminate();
    leaving.wait_until("has served for a while", |node| {
        assert_eq!(node.connect_raw().query_text("SET key value"), "OK");
        began.elapsed() > Duration::from_secs(4)
    });
    assert!(leaving.wait().success());
}

#[test]
fn leave_waits_for_a_whole_database_that_moves_slowly() {
    let mut cluster = ClusterProcess::start(1, &["--rebalance-bandwidth", "1mb", "--replicas", "0"]);
    fill(&mut connect_to_whole_database(&cluster.nodes[0]), 450);
    cluster.add().wait_until("has joined", |node| node.log().contains("this node is in a cluster"));
    cluster.nodes[0].wait_until("knows the other", |node| node.log().contains("a member has joined"));
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].wait().success());
    assert_eq!(connect_to_whole_database(&cluster.nodes[1]).query_text("DBSIZE"), "450");
}

#[test]
fn leave_that_gives_up_says_what_is_lost_and_fails() {
    let mut cluster = ClusterProcess::start(1, &["--maxmemory-policy", "noeviction", "--replicas", "0"]);
    fill(&mut connect_to_whole_database(&cluster.nodes[0]), 600);
    cluster.add_with(&["--maxmemory", "30mb"]);
    let leaving = &mut cluster.nodes[0];
    leaving.wait_until("knows the other", |node| node.log().contains("a member has joined"));
    leaving.terminate();
    assert_eq!(leaving.wait().code(), Some(1), "{}", leaving.log_tail());
    assert!(leaving.log().contains("slots are lost"), "{}", leaving.log_tail());
}
