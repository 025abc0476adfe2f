//! Checks that a control message either fails to decode or survives a round trip, and never crashes the coordinator.
#![no_main]

use std::{fmt::Debug, sync::Arc};

use libfuzzer_sys::fuzz_target;
use rondache_cluster::{
    coordinator::{Coordinator, Io, placement::BalancedPlacer, settings::Settings},
    member::{Health, Member, View},
    storage::{HeldData, Order, Storage},
};
use rondache_fuzz::{member, pieces};
use rondache_peers::bus::control::{Answer, Control, Question};
use rondache_protocol::{
    bus::{changes::ChangeList, codec, identity::Identity},
    time::ComponentTime,
};
use serde::{Serialize, de::DeserializeOwned};

/// Few slots, because a coordinator checks all of them in each step.
const SLOTS: u16 = 16;

/// A storage that accepts every order.
struct AcceptingStorage;

impl Storage for AcceptingStorage {
    fn execute_orders(&mut self, _: u16, _: Vec<Order>) {}
    fn local_data_state(&self, _: u16) -> Option<HeldData> {
        Some(HeldData::default())
    }
    fn change_list(&self, _: u16, _: usize) -> Option<ChangeList> {
        Some(ChangeList::default())
    }
    fn unreachable_members(&self) -> Vec<Identity> {
        Vec::new()
    }
}

fn read<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) -> Option<T> {
    let message: T = codec::decode(bytes).ok()?;
    let written = codec::encode(&message).expect("it was short enough to arrive");
    // Compared as text, because a NaN does not equal itself.
    assert_eq!(format!("{:?}", codec::decode::<T>(&written).expect("it was written here")), format!("{message:?}"));
    Some(message)
}

fuzz_target!(|input: &[u8]| {
    let me = member(1);
    let peer = member(2);
    let members = [&me, &peer].map(|info| (info.identity.id, Member { info: info.clone(), health: Health::Alive }));
    let view = Arc::new(View { version: 1, members: members.into() });
    let settings = Settings { slots: SLOTS, ..Settings::default() };
    let mut coordinator = Coordinator::new(me.identity, settings, Box::new(BalancedPlacer), 1);
    let mut storage = AcceptingStorage;
    let mut now = ComponentTime::from_ms(1_000_000);
    let io = &mut Io { now, storage: &mut storage, out: &mut Vec::new() };
    coordinator.claim_vacant(io, 0..SLOTS, rondache_cluster::coordinator::FirstClaimKind::First);
    coordinator.view_changed(&mut Io { now, storage: &mut storage, out: &mut Vec::new() }, view);
    for piece in pieces(input) {
        read::<Question>(piece);
        read::<Answer>(piece);
        if let Some(Control::Coordinator(message)) = read(piece) {
            coordinator.on_message(
                &mut Io { now, storage: &mut storage, out: &mut Vec::new() },
                peer.identity,
                message,
            );
            now += 50;
            coordinator.tick(&mut Io { now, storage: &mut storage, out: &mut Vec::new() });
        }
    }
});
