//! Partitions and freezes of real processes. These tests are slow, and most need root: see CONTRIBUTING.md.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use rondache_cluster_tests::{netns::Network, scenario::machines};
use rondache_test_kit::{
    process::{ClusterProcess, NodeProcess, SETTLE_TIMEOUT, wait_until_slot_tables_agree},
    programs::print_skip_reason,
    wire::Wire,
};

use super::{count_keys_with_value, run_on_keys, wait_for_live_members};

/// Nodes on separate machines, with 3,000 keys set to "old". The test reaches all nodes, even during a partition.
struct Machines {
    nodes: Vec<NodeProcess>,
    network: Network,
}

impl Machines {
    fn start(count: usize, arguments: &[&str]) -> Option<Self> {
        let network =
            Network::new(count).inspect_err(|error| print_skip_reason(format_args!("needs root and `ip`: {error}")));
        let network = network.ok()?;
        let mut nodes = machines::start(&network, count, arguments);
        wait_until_slot_tables_agree(&mut nodes);
        run_on_keys(&nodes[0], "MSET", 0..3_000, Some("old"));
        Some(Self { nodes, network })
    }

    /// All pairs of one of the first `side` machines with one of the remaining machines.
    fn pairs_across_partition(&self, side: usize) -> impl Iterator<Item = (usize, usize)> {
        (0..side).flat_map(move |left| (side..self.nodes.len()).map(move |right| (left, right)))
    }

    /// Cuts the first `side` machines off, and waits until all nodes have noticed it.
    fn partition_off_first_machines(&mut self, side: usize) {
        self.pairs_across_partition(side).for_each(|(left, right)| self.network.cut_link(left, right).expect("a cut"));
        let (first, others) = self.nodes.split_at_mut(side);
        for side in [first, others] {
            let live = side.len();
            side.iter_mut().for_each(|node| wait_for_live_members(node, live));
        }
    }

    fn heal(&self, side: usize) {
        self.pairs_across_partition(side)
            .for_each(|(left, right)| self.network.restore_link(left, right).expect("a heal"));
    }

    /// Stops these machines' nodes together, with SIGTERM.
    fn stop(&mut self, machines: Range<usize>) {
        self.nodes[machines.clone()].iter().for_each(NodeProcess::terminate);
        self.nodes[machines].iter_mut().for_each(|node| assert!(node.wait().success(), "{}", node.log_tail()));
    }

    fn start_again(&mut self, stopped: Range<usize>, arguments: &[&str]) {
        stopped.for_each(|at| machines::start_again(&self.network, at, &mut self.nodes[at], arguments));
    }
}

#[test]
fn deletions_of_one_pair_outlast_a_partition() {
    let Some(mut machines) = Machines::start(4, &[]) else { return };
    machines.partition_off_first_machines(2);
    run_on_keys(&machines.nodes[0], "DEL", 0..2_000, None);
    machines.heal(2);
    wait_until_slot_tables_agree(&mut machines.nodes);
    let node = &machines.nodes[3];
    assert_eq!(
        (count_keys_with_value(node, 0..2_000, "old"), count_keys_with_value(node, 2_000..3_000, "old")),
        (0, 1_000)
    );
}

#[test]
fn deletions_of_a_node_that_is_cut_off_again_and_again_stay() {
    let Some(mut machines) = Machines::start(3, &[]) else { return };
    for round in 0..4 {
        machines.partition_off_first_machines(1);
        run_on_keys(&machines.nodes[0], "DEL", round * 500..(round + 1) * 500, None);
        machines.heal(1);
        wait_for_live_members(&mut machines.nodes[0], 3);
    }

    wait_until_slot_tables_agree(&mut machines.nodes);
    let node = &machines.nodes[2];
    assert_eq!(
        (count_keys_with_value(node, 0..2_000, "old"), count_keys_with_value(node, 2_000..3_000, "old")),
        (0, 1_000)
    );
}

#[test]
fn node_that_leaves_while_it_is_cut_off_waits_to_report_its_deletions() {
    let Some(mut machines) = Machines::start(3, &[]) else { return };
    machines.partition_off_first_machines(1);
    run_on_keys(&machines.nodes[0], "DEL", 0..2_000, None);
    let reply = machines.nodes[0].connect_raw().query_text("FLUSHDB");
    assert!(reply == "OK" || reply.starts_with("UNKNOWN"), "{reply}");
    machines.nodes[0].terminate();
    machines.heal(1);
    assert!(machines.nodes[0].wait().success());
    assert_eq!(count_keys_with_value(&machines.nodes[1], 0..2_000, "old"), 0);
}

#[test]
fn partition_costs_no_key_under_majority() {
    let Some(mut machines) = Machines::start(5, &["--partition-policy", "majority", "--write-acks", "1"]) else {
        return;
    };

    machines.partition_off_first_machines(2);
    assert!(
        machines.nodes[0]
            .connect_raw()
            .query_text(&format!("RONDACHE FORGET {}", machines.nodes[4].addr()))
            .contains("--force")
    );
    machines.nodes[4].wait_until("says that slots wait", |node| node.log().contains("slots wait for dead members"));

    machines.heal(2);
    wait_until_slot_tables_agree(&mut machines.nodes);
    assert_eq!(count_keys_with_value(&machines.nodes[0], 0..3_000, "old"), 3_000);
}

#[test]
fn node_that_is_cut_off_for_longer_than_forget_after_yields() {
    let Some(mut machines) = Machines::start(3, &["--forget-after", "2s"]) else { return };
    machines.partition_off_first_machines(1);
    machines.nodes[1].wait_until("forgets the node", |node| node.log().contains("a dead member is forgotten"));
    run_on_keys(&machines.nodes[1], "DEL", 0..1_000, None);
    machines.heal(1);
    wait_until_slot_tables_agree(&mut machines.nodes);
    let node = &machines.nodes[0];
    assert_eq!(
        (count_keys_with_value(node, 0..1_000, "old"), count_keys_with_value(node, 1_000..3_000, "old")),
        (0, 2_000)
    );
}

/// Until a cut-off node is forgotten, a stop of the others waits for it.
const FORGET_SOON: [&str; 2] = ["--forget-after", "2s"];
const MERGE_REPORT: &str = "merged into a cluster that had run apart";

/// Three machines, of which the first is cut off. The two others have deleted 1,000 keys, and then stopped.
fn machines_after_missed_stop() -> Option<Machines> {
    let mut machines = Machines::start(3, &FORGET_SOON)?;
    machines.partition_off_first_machines(1);
    run_on_keys(&machines.nodes[1], "DEL", 0..1_000, None);
    machines.stop(1..3);
    Some(machines)
}

fn assert_first_machine_merges_and_brings_no_deleted_key(machines: &mut Machines) {
    machines.nodes[0].wait_until("has merged", |node| node.log().contains(MERGE_REPORT));
    wait_until_slot_tables_agree(&mut machines.nodes);
    let kept = [0..1_000, 1_000..3_000].map(|keys| count_keys_with_value(&machines.nodes[0], keys, "old"));
    assert!(kept[0] == 0 && kept[1] > 0, "{kept:?}");
}

#[test]
fn node_that_is_cut_off_during_a_stop_of_the_others_brings_no_deleted_key_back() {
    let Some(mut machines) = machines_after_missed_stop() else { return };
    machines.heal(1);
    machines.start_again(1..3, &FORGET_SOON);
    assert_first_machine_merges_and_brings_no_deleted_key(&mut machines);
}

#[test]
fn restarts_before_the_return_of_a_node_that_missed_a_stop_bring_no_deleted_key_back() {
    let Some(mut machines) = machines_after_missed_stop() else { return };
    machines.start_again(1..3, &FORGET_SOON);
    // After a rolling restart, no process is left that has loaded a snapshot.
    for at in 1..3 {
        machines.nodes[1..].iter_mut().for_each(|node| node.wait_settled(2));
        machines.stop(at..at + 1);
        machines.start_again(at..at + 1, &FORGET_SOON);
    }
    machines.nodes[1..].iter_mut().for_each(|node| node.wait_settled(2));
    assert_eq!(count_keys_with_value(&machines.nodes[1], 0..3_000, "old"), 2_000);
    machines.heal(1);
    assert_first_machine_merges_and_brings_no_deleted_key(&mut machines);
}

#[test]
fn node_that_is_restarted_behind_a_rejecting_firewall_deletes_no_key() {
    let Some(mut machines) = Machines::start(3, &[]) else { return };
    let network = &machines.network;
    let node = &mut machines.nodes[0];

    let rules = "nft add table inet wall; add chain inet wall out { type filter hook output priority 0; }; \
        add rule inet wall out tcp dport 16379 reject with tcp reset; \
        add rule inet wall out tcp sport 16379 tcp flags & rst == 0 drop; add rule inet wall out udp dport 16379 drop";
    network.run(0, rules).expect("a firewall");
    wait_for_live_members(node, 1);

    node.terminate();
    assert!(node.wait().success() && node.log().contains("is saved"), "{}", node.log_tail());

    network.run(0, "nft delete table inet wall").expect("no firewall");
    machines::start_again(network, 0, node, &[]);
    machines.nodes.iter_mut().for_each(|node| node.wait_settled(3));
    wait_until_slot_tables_agree(&mut machines.nodes);
    assert_eq!(count_keys_with_value(&machines.nodes[0], 0..3_000, "old"), 3_000);
}

#[test]
fn element_for_a_consumer_behind_a_broken_link_is_delivered_or_still_there() {
    let Some(mut machines) = Machines::start(3, &["--write-acks", "1"]) else { return };

    let mut consumers: Vec<Wire> = (0..30).map(|_| machines.nodes[0].connect_raw()).collect();
    (0..).zip(&mut consumers).for_each(|(queue, wire)| wire.send_all(&[&format!("BLPOP queue:{queue} 8")]));
    let blocked = |node: &NodeProcess| {
        let info = node.connect_raw().query_text("INFO clients");
        info.lines().find_map(|line| line.strip_prefix("blocked_clients:")?.trim().parse::<usize>().ok())
    };
    machines.nodes[1].wait_until("has blocked commands", |node| blocked(node) > Some(0));

    machines.network.cut_link(0, 1).expect("a cut");
    let mut producer = machines.nodes[2].connect_raw();
    (0..30).for_each(|queue| assert_eq!(producer.query_text(&format!("RPUSH queue:{queue} job")), "1"));

    for (queue, consumer) in (0..).zip(&mut consumers) {
        let reply = consumer.reply().expect("a reply");
        let is_told =
            format!("{reply:?}").contains("job") || reply.as_error().is_some_and(|text| text.starts_with(b"UNKNOWN"));
        assert!(is_told || producer.query_text(&format!("LLEN queue:{queue}")) == "1", "queue {queue}: {reply:?}");
    }
}

#[test]
fn cache_that_was_filled_during_a_partition_is_invalidated() {
    let Some(mut machines) = Machines::start(3, &[]) else { return };
    let (mut caching, _) = Wire::connect_resp3(machines.nodes[0].addr());
    assert_eq!(caching.query_text("CLIENT TRACKING ON"), "OK");
    machines.partition_off_first_machines(1);
    run_on_keys(&machines.nodes[1], "MSET", 0..100, Some("new"));
    run_on_keys(&machines.nodes[0], "MGET", 0..3_000, None);
    let mut keys = (0..100).map(|number| format!("key:{number}"));
    let stale = keys.find(|key| caching.query_text(&format!("GET {key}")) == "old").expect("a key of the cut-off node");
    machines.heal(1);

    // The client reads right after each invalidation, maybe before its node has given up the slot. If it gets the stale
    // value, another invalidation must follow.
    let began = Instant::now();
    loop {
        while !format!("{:?}", caching.receive().expect("an invalidation")).contains(&format!("{stale:?}")) {}
        if caching.query_text(&format!("GET {stale}")) != "old" {
            break;
        }
        assert!(began.elapsed() < SETTLE_TIMEOUT, "{stale} stays stale");
    }
}

/// Fills database 8 of three nodes. Then freezes each node in turn until it is declared dead, and thaws it. Returns the
/// longest time from a thaw until the database accepted a write, and how many keys are left.
fn fill_whole_database_and_freeze_each_node(arguments: &[&str], keys: usize, value: &str) -> (Duration, usize) {
    let mut cluster = ClusterProcess::start(3, &[arguments, &["--write-acks", "1"]].concat());
    wait_until_slot_tables_agree(&mut cluster.nodes);

    let selected = |node: &NodeProcess| {
        let mut wire = node.connect_raw();
        assert_eq!(wire.query_text("SELECT 8"), "OK");
        wire
    };
    let mut wire = selected(&cluster.nodes[0]);
    for first in (0..keys).step_by(1_000) {
        let pairs = (first..first + 1_000).flat_map(|key| [format!("key:{key}"), value.to_owned()]);
        let reply = wire.query(&Vec::from_iter(["MSET".to_owned()].into_iter().chain(pairs))).expect("a reply");
        assert_eq!(reply.as_error(), None);
    }

    let mut longest = Duration::ZERO;
    for frozen in 0..3 {
        let other = (frozen + 1) % 3;
        let began = Instant::now();
        cluster.nodes[frozen].freeze();
        wait_for_live_members(&mut cluster.nodes[other], 2);
        cluster.nodes[other].wait_until("has run alone for a while", |_| began.elapsed() >= Duration::from_secs(3));

        cluster.nodes[frozen].thaw();
        let thawed = Instant::now();
        cluster.nodes[other].wait_until("takes a write", |node| selected(node).query_text("SET key:0 again") == "OK");
        longest = longest.max(thawed.elapsed());
        wait_until_slot_tables_agree(&mut cluster.nodes);
    }

    (longest, selected(&cluster.nodes[0]).query_text("DBSIZE").parse().expect("a number"))
}

#[test]
fn freezes_evict_nothing_of_a_whole_database_that_fills_most_of_its_owner() {
    let (_, left) = fill_whole_database_and_freeze_each_node(&["--maxmemory", "100mb"], 64_000, &"v".repeat(1_000));
    assert_eq!(left, 64_000);
}

#[test]
fn whole_database_of_a_million_keys_takes_writes_soon_after_a_freeze() {
    let (longest, left) = fill_whole_database_and_freeze_each_node(&[], 1_000_000, "value");
    eprintln!("writes were taken again after {longest:?} at most");
    assert!(left == 1_000_000 && longest < Duration::from_secs(3), "{left} keys, {longest:?}");
}
