//! Both ends of a link, without a socket.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
};

use rondache_protocol::bus::frame;
use tokio::time::Instant;

use super::{
    announcements::{ANNOUNCED_AFTER, CHANGES_BYTES_MAX, CONFIRMATION_TIMEOUT},
    peers::FULL_PEERS_MAX,
    *,
};
use crate::hub::{
    channels::SubscriptionKind::{Channel, Pattern, Shard},
    late::DeferredFrameQueue,
};

#[derive(Default)]
struct Pair {
    own: Announcements,
    queue: Arc<DeferredFrameQueue>,
    peer: PeerCounts,
}

impl Pair {
    fn connected() -> Self {
        let pair = Self::default();
        pair.own.on_asked(&pair.queue);
        pair.deliver();
        pair
    }

    /// Applies and confirms the frame that is on its way. Returns its payload.
    fn deliver(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.queue.drain_and_register_waker(&Context::from_waker(Waker::noop()), &mut bytes);
        let (frame, len) = frame::decode(&bytes, usize::MAX).unwrap()?;
        assert_eq!(len, bytes.len(), "one frame at a time");

        self.peer.apply(0, frame.payload).unwrap();
        self.own.on_asked(&self.queue);
        Some(frame.payload.to_vec())
    }

    fn announce(&self) {
        self.own.step(Instant::now() + ANNOUNCED_AFTER);
    }

    /// Subscribes a new client, and announces that. Returns the function that unsubscribes.
    fn subscribe(&self, kind: SubscriptionKind, name: Vec<u8>) -> impl FnOnce() -> bool {
        let mut share = ClientShare::default();
        let ticket = self.own.add(&mut share, kind, &name).unwrap();
        self.announce();
        move || self.own.withdraw(&mut share, kind, &name, ticket)
    }

    fn would_wait(&self) -> bool {
        pin!(self.own.wait_for_confirmations()).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

/// A pattern that takes a client's whole share, and matches itself.
fn long_pattern(letter: u8) -> Vec<u8> {
    let mut pattern = vec![letter; announced_bytes_max(Pattern) / 4 - ENTRY_BYTES - 1];
    pattern.push(b'*');
    pattern
}

#[test]
fn frames_keep_their_form_and_damaged_ones_are_refused() {
    let pair = Pair::connected();
    for (code, kind) in [(0, Channel), (1, Pattern), (2, Shard)] {
        let _unsubscribe = pair.subscribe(kind, b"ab".into());
        let payload = pair.deliver().unwrap();

        assert_eq!(payload, [0, code, 1, 0, 0, 0, 2, 0, 0, 0, b'a', b'b']);
        assert!((2..payload.len()).all(|len| pair.peer.apply(1, &payload[..len]).is_err()));
    }
}

#[test]
fn short_subscription_causes_no_frame_and_no_wait() {
    let pair = Pair::connected();
    let began = Instant::now();
    let mut share = ClientShare::default();

    let ticket = pair.own.add(&mut share, Channel, b"lock").unwrap();
    pair.own.step(began + ANNOUNCED_AFTER / 2);

    assert!(!pair.own.withdraw(&mut share, Channel, b"lock", ticket));
    pair.announce();
    assert_eq!(pair.deliver(), None);
}

#[tokio::test]
async fn withdrawal_waits_for_the_frame_that_has_it() {
    let pair = Pair::connected();
    assert!(pair.subscribe(Channel, b"news".into())());

    let began = Instant::now();
    pair.deliver();
    assert_eq!(pair.peer.of_channel(b"news"), 1);
    assert!(pair.would_wait() || began.elapsed() >= CONFIRMATION_TIMEOUT);

    pair.deliver();
    assert_eq!(pair.peer.of_channel(b"news"), 0);
    assert!(!pair.would_wait());
}

#[tokio::test]
async fn silent_node_causes_only_one_wait() {
    let pair = Pair::connected();
    pair.subscribe(Channel, b"first".into())();
    pair.own.wait_for_confirmations().await;

    pair.subscribe(Channel, b"second".into())();
    assert!(!pair.would_wait());
}

#[test]
fn node_that_is_far_behind_gets_all_counts_in_place_of_the_changes() {
    let pair = Pair::connected();
    pair.subscribe(Channel, b"gone".into())();
    pair.subscribe(Channel, vec![0; CHANGES_BYTES_MAX])();
    let _unsubscribe = pair.subscribe(Channel, b"stays".into());

    pair.deliver();
    assert!(pair.deliver().unwrap().len() < 100);
    assert_eq!([pair.peer.of_channel(b"gone"), pair.peer.of_channel(b"stays")], [0, 1]);
}

#[test]
fn client_with_many_channels_leaves_room_for_others() {
    let own = Announcements::default();
    let mut share = ClientShare::default();

    let tickets = (0..50_000_u32).filter_map(|number| own.add(&mut share, Channel, &number.to_le_bytes()));
    assert!(tickets.count() * ENTRY_BYTES <= announced_bytes_max(Channel) / 4);
}

#[test]
fn subscription_without_room_is_announced_when_another_ends() {
    let pair = Pair::connected();
    let [unsubscribe, ..] = b"abcde".map(|letter| pair.subscribe(Pattern, long_pattern(letter)));
    while pair.deliver().is_some() {}
    assert_eq!(b"de".map(|letter| pair.peer.of_channel(&long_pattern(letter))), [1, 0]);

    unsubscribe();
    pair.announce();
    while pair.deliver().is_some() {}
    assert_eq!(b"ae".map(|letter| pair.peer.of_channel(&long_pattern(letter))), [0, 1]);
}

#[test]
fn full_table_takes_no_new_name_but_follows_its_counts() {
    let counts = PeerCounts::default();
    let set = |letter: u8, subscribers| {
        let mut payload = vec![0];
        Count { kind: Pattern, subscribers, name: &long_pattern(letter) }.encode(&mut payload);
        counts.apply(letter.into(), &payload).unwrap();
        counts.of_channel(&long_pattern(letter))
    };

    assert_eq!((b'a'..=b'z').filter(|&letter| set(letter, 2) == 2).count(), 4 * FULL_PEERS_MAX);
    assert_eq!(set(b'a', 1), 1);

    counts.remove_peer(b'a'.into());
    assert_eq!(set(b'z', 2), 2);
}

#[test]
fn message_is_tried_against_all_prefixes_but_only_few_other_patterns() {
    let pair = Pair::connected();
    let channel = "n".repeat(40);
    for len in 0..30 {
        for rest in ["*", "?*", "x?*"] {
            let _unsubscribe = pair.subscribe(Pattern, format!("{}{rest}", &channel[..len]).into());
            pair.deliver();
        }
    }

    assert_eq!(pair.peer.of_channel(channel.as_bytes()), 30 + 16);
    assert_eq!(pair.peer.of_channel(channel.repeat(10).as_bytes()), 30);
}
