//! Tests that run for longer than the libraries' timers.

use std::time::{Duration, Instant};

use rondache_test_kit::process::{ClusterProcess, NodeProcess};

use super::{
    cases::{REDISSON_REMEDY, run_tool},
    changes::{self, Timeouts, all_configurations, is_recommended},
    cluster::{Change, Target},
    driver::{Client, Library, Mode, drivers_are_missing, names},
};

/// Redisson's locks expire after 30 s, unless its watchdog renews them.
const LONGER_THAN_A_LOCK: Duration = Duration::from_secs(45);
const LOCKS: usize = 5;

#[test]
#[ignore = ".ci/ignored libraries"]
fn recommended_configurations_outlast_ten_minutes_of_changes() {
    let mut first_change_at = None;
    let changes = [Target::Master, Target::Other]
        .into_iter()
        .flat_map(|target| [Change::Join, Change::Leave(target), Change::Kill(target), Change::Join])
        .cycle()
        .take_while(|_| first_change_at.get_or_insert_with(Instant::now).elapsed() < Duration::from_secs(600));

    let recommended = all_configurations().filter(|configuration| is_recommended(*configuration));
    changes::run(Timeouts::Default, recommended, changes);
}

#[test]
#[ignore = ".ci/ignored libraries"]
fn redisson_3_keeps_its_locks_only_with_the_setting_that_the_node_names() {
    if drivers_are_missing() {
        return;
    }
    let cluster = ClusterProcess::start(3, &[]);
    let node = &cluster.nodes[0];
    let _with_defaults = hold_locks(Library::Redisson3, Mode::PlainWithDefaults, node, "defaults");
    let _with_remedy = hold_locks(Library::Redisson3, Mode::Plain, node, "remedy");

    node.leave_alone_for(LONGER_THAN_A_LOCK);

    let mut rival = Client::open(Library::Redisson3, Mode::Plain, &[node.addr()]);
    assert_eq!(take_locks(&mut rival, "remedy"), 0);
    assert_eq!(take_locks(&mut rival, "defaults"), LOCKS);
    for report in [run_tool("doctor", node), node.log()] {
        assert!(report.contains(REDISSON_REMEDY), "{report}");
    }
}

#[test]
#[ignore = ".ci/ignored libraries"]
fn redisson_4_keeps_its_locks_across_the_first_join_with_the_setting_or_a_restart() {
    if drivers_are_missing() {
        return;
    }
    let mut cluster = ClusterProcess::start(1, &[]);
    let _with_remedy = hold_locks(Library::Redisson, Mode::Plain, &cluster.nodes[0], "remedy");

    run_tool("admit", &cluster.nodes[0]);
    cluster.add();
    cluster.wait_settled(2);
    let node = &cluster.nodes[0];
    let _restarted = hold_locks(Library::Redisson, Mode::PlainWithDefaults, node, "restarted");

    node.leave_alone_for(LONGER_THAN_A_LOCK);

    let mut rival = Client::open(Library::Redisson, Mode::Plain, &[node.addr()]);
    assert_eq!(take_locks(&mut rival, "remedy"), 0);
    assert_eq!(take_locks(&mut rival, "restarted"), 0);

    let report = run_tool("doctor", node);
    assert!(!report.contains("EVAL"), "{report}");
}

fn hold_locks(library: Library, mode: Mode, node: &NodeProcess, prefix: &str) -> Client {
    let mut holder = Client::open(library, mode, &[node.addr()]);
    assert_eq!(take_locks(&mut holder, prefix), LOCKS);
    holder
}

/// Returns how many of the locks the client got.
fn take_locks(client: &mut Client, prefix: &str) -> usize {
    names(prefix, LOCKS).iter().filter(|lock| client.call(&["try-lock", lock]) == "true").count()
}
