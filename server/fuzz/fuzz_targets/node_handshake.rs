//! A handshake between nodes fails if one of its messages is changed or invented.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::{changed, member};
use rondache_protocol::bus::{
    frame::{self, Frame},
    hello::{Accepter, Dialer, HELLO_LEN_MAX, HelloError, LocalCredentials, Purpose, VERSIONS},
    secret::ClusterKey,
};

fn local(id: u128) -> LocalCredentials {
    LocalCredentials {
        identity: member(id).identity,
        cluster: None,
        versions: VERSIONS,
        key: ClusterKey::new("shop", "secret"),
    }
}

fn dialer() -> Dialer {
    Dialer::new(local(1), Purpose::Ask, None)
}

/// Builds a frame from `message`: one byte for the kind, then the payload. This bypasses the frame's checksum, which is
/// no protection: an attacker can compute a valid one.
fn frame_of(message: &[u8]) -> Frame<'_> {
    let (&kind, payload) = message.split_first().unwrap_or((&0, &[]));
    Frame { kind, flags: 0, payload }
}

/// Runs a handshake, applying `changes` to message number `victim` (0 to 2). Returns whether all arrived unchanged.
fn run_tampered_handshake(victim: u8, changes: &[u8]) -> Result<bool, HelloError> {
    let mut is_intact = true;
    let mut carry = |number, bytes: Vec<u8>| {
        let (frame, _) = frame::decode(&bytes, HELLO_LEN_MAX).unwrap().unwrap();
        let sent = [&[frame.kind], frame.payload].concat();
        let received = changed(&sent, if number == victim { changes } else { &[] });
        is_intact &= received == sent;
        received
    };

    let (accepter, greeting) = Accepter::start(local(2))?;
    let (asking, hello) = dialer().on_frame(frame_of(&carry(0, greeting)))?;
    let (_, answer, _) = accepter.on_frame(frame_of(&carry(1, hello)))?.admit()?;
    asking.on_frame(frame_of(&carry(2, answer)))?;
    Ok(is_intact)
}

fuzz_target!(|input: &[u8]| {
    match input {
        [victim @ 0..3, changes @ ..] => assert_ne!(run_tampered_handshake(*victim, changes), Ok(false)),
        [3, hello @ ..] => assert!(Accepter::start(local(2)).unwrap().0.on_frame(frame_of(hello)).is_err()),
        [_, greeting @ ..] => {
            let _ = frame::decode(greeting, HELLO_LEN_MAX);
            let _ = dialer().on_frame(frame_of(greeting));
        }
        [] => {}
    }
});
