//! Checks that no gossip payload makes a member panic or drop itself from its member list.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_cluster::membership::{GossipSettings, Membership};
use rondache_fuzz::{member, pieces};

fuzz_target!(|input: &[u8]| {
    let mut now_ms = 1_000_000;
    let mut membership = Membership::new(member(1), GossipSettings::default(), 1, now_ms);
    membership.on_joiner(now_ms, member(2));
    for payload in pieces(input) {
        // Ignore the error: most fuzzed payloads are invalid, and only a panic is a failure.
        let _ = membership.on_gossip_payload(now_ms, payload);
        now_ms += 100;
        membership.tick(now_ms);
        membership.take_outputs();
    }
    let me = membership.me().identity.id;
    assert!(membership.view().members.contains_key(&me));
});
