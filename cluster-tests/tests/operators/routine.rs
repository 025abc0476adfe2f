//! What operators and their machines do in an ordinary week.

use std::time::{Duration, Instant};

use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    wire::Wire,
};

use super::{
    count_existing_keys, fill, network_or_skip, start_cluster_on, start_on, wait_for_live_members, wait_for_log, words,
};

fn connect_to_whole_database(node: &NodeProcess) -> Wire {
    let mut wire = node.connect_raw();
    assert_eq!(wire.query_text("SELECT 8"), "OK");
    wire
}

#[test]
fn two_nodes_that_are_restarted_in_turn_keep_their_keys() {
    let mut cluster = ClusterProcess::start(2, &[]);
    fill(&mut cluster.nodes[0].connect_raw(), 0..3_000, 10);

    // The first node asks to join just before the second begins to stop, or while it saves.
    for pause_ms in [0, 10, 40] {
        cluster.nodes[0].terminate();
        assert!(cluster.nodes[0].wait().success());
        cluster.restart(0);
        cluster.nodes[0].leave_alone_for(Duration::from_millis(pause_ms));

        cluster.nodes[1].terminate();
        assert!(cluster.nodes[1].wait().success());
        cluster.restart(1);
        cluster.wait_settled(2);
        assert_eq!(count_existing_keys(&cluster.nodes[0], 0..3_000), Some(3_000), "{}", cluster.nodes[1].log());
    }
}

#[test]
fn new_node_whose_seeds_are_silent_waits_and_names_the_way_out() {
    let Some(network) = network_or_skip(3) else { return };
    let mut nodes = start_cluster_on(&network, 2, "");
    (0..2).for_each(|other| network.cut_link(2, other).expect("a cut"));
    nodes.push(start_on(&network, 2, &format!("--join {},{},{}", network.addr(0), network.addr(1), network.addr(2))));
    nodes[2].wait_until("has decided", |node| node.log().contains("--new-cluster") || node.cluster_id().is_some());
    assert!(nodes[2].cluster_id().is_none() && matches!(nodes[2].admin_get("/readyz"), Ok((503, _))));
    (0..2).for_each(|other| network.restore_link(2, other).expect("a heal"));
    wait_until_slot_tables_agree(&mut nodes);
}

#[test]
fn thin_link_costs_a_second_of_writes_at_most() {
    let Some(network) = network_or_skip(2) else { return };
    let mut nodes = start_cluster_on(&network, 2, "--threads 1");
    let owner = usize::from(Wire::connect(nodes[0].redirect_addr()).query_text("GET {a}").starts_with("MOVED"));
    let mut wire = nodes[owner].connect_raw();
    let keys = Vec::from_iter((0..2_000).map(|key| format!("{{a}}{key}")));
    wire.assert_reply(&format!("MSET {} old|WAIT 1 0", keys.join(" old ")), "+OK|:1|");
    network.run(owner, "tc qdisc add dev DEV root tbf rate 2mbit burst 16kb latency 20ms").expect("a thin link");

    // Write twice as much as the link carries.
    let began = Instant::now();
    let mut sent = Instant::now();
    let mut deleted_at = Vec::new();
    for key in keys.iter().take_while(|_| began.elapsed() < Duration::from_secs(8)) {
        // The replies take the thin link, too. So the size follows the time that the last round has taken.
        let len = 500 * std::mem::replace(&mut sent, Instant::now()).elapsed().as_millis().clamp(1, 400) as usize;
        wire.assert_reply(&format!("DEL {key}|SET {{a}} {}", "v".repeat(len)), ":1|+OK|");
        deleted_at.push(Instant::now());
        nodes[owner].leave_alone_for(Duration::from_millis(10));
    }

    network.pull_cable(owner).expect("a cut");
    let survivor = &mut nodes[1 - owner];
    wait_for_log(survivor, "has taken over slots");

    let mut wire = survivor.connect_raw();
    let undone = deleted_at.into_iter().zip(&keys).filter(|(_, key)| wire.query_text(&format!("GET {key}")) == "old");
    let undone = Vec::from_iter(undone.map(|(at, _)| at));
    let span = undone.first().zip(undone.last()).map_or(Duration::ZERO, |(first, last)| *last - *first);
    eprintln!("{} deletions of {span:?} are undone", undone.len());
    assert!(span < Duration::from_millis(1_500));
}

#[test]
fn slow_node_loses_its_slots_and_gets_them_back() {
    let mut cluster = ClusterProcess::start(3, &["--write-acks", "1"]);
    fill(&mut cluster.nodes[0].connect_raw(), 0..3_000, 10);

    let began = Instant::now();
    while cluster.nodes[0].status()["live_members"] == 3 {
        assert!(began.elapsed() < Duration::from_secs(15), "{}", cluster.nodes[2].log_tail());
        cluster.nodes[2].freeze();
        cluster.nodes[2].leave_alone_for(Duration::from_millis(700));
        cluster.nodes[2].thaw();
        cluster.nodes[2].leave_alone_for(Duration::from_millis(50));
    }

    assert_eq!(count_existing_keys(&cluster.nodes[0], 0..3_000), Some(3_000));
    wait_for_log(&mut cluster.nodes[2], "much slower than the other members");

    wait_until_slot_tables_agree(&mut cluster.nodes);
    assert_eq!(count_existing_keys(&cluster.nodes[2], 0..3_000), Some(3_000));
}

#[test]
fn machines_that_vanish_stop_counting_when_others_have_taken_their_places() {
    let Some(network) = network_or_skip(6) else { return };
    let mut nodes = start_cluster_on(&network, 3, "");
    fill(&mut nodes[0].connect_raw(), 0..300, 10);
    for machine in 0..3 {
        network.pull_cable(machine).expect("a cut");
        drop(nodes.remove(0));
        wait_for_live_members(&mut nodes[0], 2);
        nodes.push(start_on(&network, machine + 3, &format!("--join {}", network.addr(machine + 1))));
        wait_until_slot_tables_agree(&mut nodes);
    }
    assert_eq!(count_existing_keys(&nodes[2], 0..300), Some(300));
}

#[test]
fn side_without_a_quorum_admits_no_further_member_under_majority() {
    let Some(network) = network_or_skip(3) else { return };
    let mut nodes = start_cluster_on(&network, 2, "--partition-policy majority");
    network.pull_cable(0).expect("a cut");
    wait_for_live_members(&mut nodes[1], 1);
    wait_for_log(&mut start_on(&network, 2, &format!("--join {}", network.addr(1))), "it has no quorum");
}

#[test]
fn side_with_more_writes_keeps_a_whole_database_and_the_loss_is_reported() {
    let Some(network) = network_or_skip(2) else { return };
    let mut nodes = start_cluster_on(&network, 2, "");
    network.cut_link(0, 1).expect("a cut");
    nodes.iter_mut().for_each(|node| wait_for_log(node, "has taken over slots"));
    connect_to_whole_database(&nodes[0]).assert_reply("RPUSH jobs a|RPUSH jobs b|RPUSH jobs c", ":1|:2|:3|");
    // The ages of changes are coarse, and the other side's write must be the later one.
    nodes[1].leave_alone_for(Duration::from_millis(500));
    connect_to_whole_database(&nodes[1]).assert_reply("RPUSH jobs late", ":1|");
    network.restore_link(0, 1).expect("a heal");
    wait_until_slot_tables_agree(&mut nodes);
    assert_eq!(connect_to_whole_database(&nodes[1]).query_text("LLEN jobs"), "3");
    wait_for_log(&mut nodes[0], "1 writes were undone");
}

#[test]
fn settings_and_rules_end_with_the_last_node_that_configures_them() {
    let mut old = NodeProcess::start(&words("--write-acks 1 --shield-rules page:"));
    let mut new = NodeProcess::start(&words(&format!("--join {}", old.addr())));
    new.wait_settled(2);
    let has_them = |node: &NodeProcess| {
        let mut wire = node.connect_raw();
        [wire.query_text("CONFIG GET write-acks").contains('1'), wire.query_text("SHIELD LIST").contains("page:")]
    };
    assert_eq!(has_them(&new), [true; 2]);
    old.terminate();
    assert!(old.wait().success());
    let _replacement = NodeProcess::start_on(old.port(), &words(&format!("--join {}", new.addr())));
    new.wait_until("has the defaults", |node| has_them(node) == [false; 2]);
}

#[test]
fn info_counts_the_keys_of_a_frozen_member_without_waiting_for_it() {
    let mut cluster = ClusterProcess::start(2, &["--suspicion-timeout", "30s"]);
    fill(&mut cluster.nodes[0].connect_raw(), 0..100, 10);
    let counts_all = |node: &NodeProcess| node.connect_raw().query_text("INFO").contains("db0:keys=100,");
    cluster.nodes[0].wait_until("has the other's count", counts_all);
    cluster.nodes[1].freeze();
    let began = Instant::now();
    assert!(counts_all(&cluster.nodes[0]) && began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
}
