//! One member, and what it makes of joins and refusals. `cluster-tests/simulation/` has whole networks of members.

use std::time::Duration;

use rondache_protocol::{bus::identity::NodeId, time::ComponentTime};

use super::{
    GossipSettings, Membership, Output,
    exchange::{Exchange, MemberRecord},
};
use crate::{
    member::{Health, MemberInfo},
    simulation::info,
};

const FORGET_DEAD_AFTER: Duration = Duration::from_secs(60);

const fn at_ms(ms: u64) -> ComponentTime {
    ComponentTime::from_ms(ms)
}

fn single_node_membership(id: u128) -> Membership {
    Membership::new(
        info(id, 1),
        GossipSettings { forget_after: FORGET_DEAD_AFTER, ..GossipSettings::default() },
        1,
        ComponentTime::ZERO,
    )
}

fn live_record(info: MemberInfo) -> MemberRecord {
    MemberRecord { info, renewal: 0, dead_for_ms: None }
}

fn take_probe_count(membership: &mut Membership) -> usize {
    membership.take_outputs().iter().filter(|output| matches!(output, Output::Probe(_))).count()
}

#[test]
fn single_node_sees_itself() {
    let view = single_node_membership(1).view();
    assert_eq!((view.version, view.members.len()), (1, 1));
    assert!(view.has_quorum());
}

#[test]
fn view_version_grows_only_when_the_view_changes() {
    let mut node = single_node_membership(1);
    node.on_joiner(ComponentTime::ZERO, info(2, 1));
    let version = node.view().version;
    node.on_joiner(at_ms(1), info(2, 1));
    node.tick(at_ms(50));
    assert_eq!(node.view().version, version);
}

#[test]
fn only_other_member_is_dead_as_soon_as_its_address_refuses() {
    let mut node = single_node_membership(1);
    node.on_joiner(ComponentTime::ZERO, info(2, 1));
    node.on_connection_refused(at_ms(10), info(2, 1).identity);
    assert_eq!(node.view().members[&NodeId(2)].health, Health::Dead);
}

#[test]
fn node_refutes_a_report_that_it_has_left() {
    let mut node = single_node_membership(1);
    let left = MemberInfo { is_leaving: true, version: 9, ..info(1, 1) };
    node.on_exchange(
        ComponentTime::ZERO,
        info(2, 1).identity,
        Exchange::Entries { entries: vec![live_record(left)], wanted: vec![] },
    );
    assert_eq!((node.me().version, node.me().is_leaving), (10, false));
}

#[test]
fn cluster_that_has_begun_to_stop_admits_no_node() {
    let mut node = single_node_membership(1);
    assert!(node.on_joiner(ComponentTime::ZERO, info(2, 1)));
    node.update_own_info(at_ms(1), |me| me.is_leaving = true);
    assert!(node.on_joiner(at_ms(2), MemberInfo { is_leaving: true, version: 2, ..info(2, 1) }), "a member stays");
    assert!(!node.on_joiner(at_ms(3), info(3, 1)));
}

#[test]
fn restarted_node_replaces_its_earlier_run_at_once() {
    let mut node = single_node_membership(1);
    let old = info(2, 1);
    let new = info(2, 2);
    node.on_joiner(ComponentTime::ZERO, old.clone());
    node.on_joiner(at_ms(1), new.clone());
    let view = node.view();
    assert!(!view.is_alive(&old.identity) && view.is_alive(&new.identity));
    node.on_exchange(
        at_ms(2),
        new.identity,
        Exchange::Entries { entries: vec![live_record(old.clone())], wanted: vec![] },
    );
    assert!(!node.view().is_alive(&old.identity), "it does not come back");
}

#[test]
fn joiner_with_too_long_info_is_rejected() {
    let mut node = single_node_membership(1);
    let mut long = info(2, 1);
    long.zone = "z".repeat(65);
    node.on_joiner(ComponentTime::ZERO, long);
    assert_eq!(node.view().members.len(), 1);
}

#[test]
fn joiner_does_not_gossip_the_member_list_that_it_received() {
    let mut node = single_node_membership(1);
    node.on_seed_member_list(ComponentTime::ZERO, (2..102).map(|id| live_record(info(id, 1))).collect());
    let mut longest = 0;
    for now in (0..500).step_by(100).map(at_ms) {
        node.tick(now);
        for output in node.take_outputs() {
            if let Output::Datagram { payload, .. } = output {
                longest = longest.max(payload.len());
            }
        }
    }
    assert!((1..400).contains(&longest), "{longest} bytes");
}

#[test]
fn refusal_of_an_unknown_node_causes_no_probe() {
    let mut node = single_node_membership(1);
    node.on_connection_refused(ComponentTime::ZERO, info(3, 1).identity);
    assert_eq!(take_probe_count(&mut node), 0);
}

/// Otherwise the caller's loop would spin.
#[test]
fn node_that_has_left_is_not_due_again_right_after_a_tick() {
    let mut node = single_node_membership(1);
    node.on_joiner(ComponentTime::ZERO, info(2, 1));
    node.depart(at_ms(10));
    (100..=3000).step_by(100).map(at_ms).for_each(|now| node.tick(now));
    assert!(node.next_due() > at_ms(3000));
}
