//! Checks that arbitrary request and reply frames from another node are handled or rejected without a panic.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::{World, pieces};
use rondache_protocol::bus::forward::{ForwardEncoder, RequestOptions, kind};

/// Wraps `requests` in a valid `FORWARD` payload. The bits of `flags` choose the request options.
fn frame_of(flags: u8, requests: &[u8]) -> Vec<u8> {
    let is_set = |bit: u8| flags >> bit & 1 == 1;
    let request_options = RequestOptions {
        is_resp3: is_set(0),
        is_retry: is_set(1),
        is_unit: is_set(2),
        is_watched: is_set(3),
        reads_replica: is_set(4),
        client: u64::from(is_set(5)),
        ..RequestOptions::default()
    };

    let mut payload = Vec::new();
    let mut encoder = ForwardEncoder::begin(&mut payload, 1, 1);
    encoder.push_request(&mut payload, request_options, 1, requests);
    encoder.finish(&mut payload);
    payload
}

fuzz_target!(|input: &[u8]| {
    World::with(|world| {
        for piece in pieces(input) {
            let Some((head, payload)) = piece.split_first() else { continue };
            // The low three bits of `head` choose the frame kind. Its top two bits choose how the payload is delivered:
            // 0 as a raw request frame, 1 wrapped in a valid request frame, otherwise as a reply frame.
            let frame_kind = 0x10 | (head & 0x07);
            let is_taken = match head >> 6 {
                0 => world.wire.handle_request_frame(frame_kind, payload).is_ok(),
                1 => world.wire.handle_request_frame(kind::FORWARD, &frame_of(head & 0x3f, payload)).is_ok(),
                _ => world.wire.handle_reply_frame(frame_kind, payload).is_ok(),
            };
            if !is_taken {
                break;
            }
        }
    });
});
