//! Checks that no gossip payload makes a member panic or drop itself from its member list.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_cluster::membership::{GossipSettings, Membership};
use rondache_fuzz::{member, pieces};
use rondache_protocol::time::ComponentTime;

fuzz_target!(|input: &[u8]| {
    let mut now = ComponentTime::from_ms(1_000_000);
    let mut membership = Membership::new(member(1), GossipSettings::default(), 1, now);
    membership.on_joiner(now, member(2));
    for payload in pieces(input) {
        // Ignore the error: most fuzzed payloads are invalid, and only a panic is a failure.
        let _ = membership.on_gossip_payload(now, payload);
        now += 100;
        membership.tick(now);
        membership.take_outputs();
    }
    let me = membership.me().identity.id;
    assert!(membership.view().members.contains_key(&me));
});
