//! Faults that last too long for every change. The lossy node needs root: see CONTRIBUTING.md.

use std::{
    thread,
    time::{Duration, Instant},
};

use rondache_cluster_tests::{netns::Network, scenario::machines};
use rondache_test_kit::process::wait_until_slot_tables_agree;

use super::owners::{assert_untouched_keys_exist, block_first_node, write_untouched_keys, write_while};

#[test]
#[ignore = ".ci/ignored ailing"]
fn script_that_writes_and_computes_for_20_s_costs_no_key() {
    let (mut nodes, _runner) = block_first_node(20);
    nodes[0].wait_until("has ended the script", |node| node.log().contains("makes progress again"));

    wait_until_slot_tables_agree(&mut nodes);
    assert_untouched_keys_exist(&mut nodes[1]);
}

fn check_that_lossy_node_costs_no_key(loses_incoming: bool) {
    let network = Network::new(3).expect("root and `ip`");
    let mut nodes = machines::start(&network, 3, &[]);
    wait_until_slot_tables_agree(&mut nodes);
    write_untouched_keys(&nodes[0]);

    let percent = fastrand::u8(30..=35);
    for other in 0..2 {
        network.lose_packets(2, other, percent).expect("`nft` works");
        if loses_incoming {
            network.lose_packets(other, 2, percent).expect("`nft` works");
        }
    }

    let began = Instant::now();
    thread::scope(|scope| {
        for node in &nodes {
            scope.spawn(|| write_while(node, || began.elapsed() < Duration::from_secs(30)));
        }
    });

    (0..3).for_each(|machine| network.accept_all_packets(machine).expect("`nft` works"));
    wait_until_slot_tables_agree(&mut nodes);
    assert_untouched_keys_exist(&mut nodes[0]);
}

#[test]
#[ignore = ".ci/ignored ailing"]
fn node_that_loses_a_third_of_its_outgoing_packets_costs_no_key() {
    check_that_lossy_node_costs_no_key(false);
}

#[test]
#[ignore = ".ci/ignored ailing"]
fn node_that_loses_a_third_of_all_its_packets_costs_no_key() {
    check_that_lossy_node_costs_no_key(true);
}
