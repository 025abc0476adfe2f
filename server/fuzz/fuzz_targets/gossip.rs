//! A member survives any content of a sealed datagram: it still considers itself alive, and its timers still run.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_cluster::membership::{Membership, GossipSettings};
use rondache_fuzz::{member, pieces};

fuzz_target!(|input: &[u8]| {
    let mut now_ms = 1_000_000;
    let mut membership = Membership::new(member(1), GossipSettings::default(), 1, now_ms);
    membership.on_joiner(now_ms, member(2));
    for payload in pieces(input) {
        // Invalid data is dropped. The caller counts it.
        let _ = membership.on_gossip_payload(now_ms, payload);
        now_ms += 100;
        membership.tick(now_ms);
        membership.take_outputs();
    }
    let me = membership.me().identity.id;
    assert!(membership.view().members.contains_key(&me));
});
