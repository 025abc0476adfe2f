//! Checks that a replica handles arbitrary records without a panic: it applies or refuses them, or disconnects.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rondache_fuzz::{KEY_OF_PEER, World, pieces};
use rondache_protocol::{
    bus::changes::EpochHistory,
    bus::replicate::{
        EffectHead, KeyRecord, SlotCopyStart, SlotPosition, put_effect_words, put_key_record, put_slot_copy_end,
        put_slot_copy_start,
    },
    slot::slot_of,
    time::UnixTime,
};
use rondache_runtime::replication::apply::Applier;
use rondache_store::util::crc64;

/// The RDB version for the footer of DUMP payloads, chosen so that every value type is accepted.
const VERSION: u16 = 80;

fuzz_target!(|input: &[u8]| {
    World::with(|world| {
        let mut applier = Applier::new(&world.replication, world.peer, 0, world.number());
        let slot = slot_of(KEY_OF_PEER);
        let mut acks = Vec::new();
        // Use a higher epoch for each input, so that the replica starts the slot afresh.
        let mut at = SlotPosition { epoch: world.number(), seq: 0 };
        for (position, piece) in (1_u64..).zip(std::iter::once(&[0_u8][..]).chain(pieces(input))) {
            let Some((kind, rest)) = piece.split_first() else { continue };
            let mut frame = position.to_le_bytes().to_vec();
            match kind {
                0 => put_slot_copy_start(
                    &mut frame,
                    &SlotCopyStart { slot, at, history: EpochHistory(vec![at]), dropped_at: 0, rejoin: None },
                ),
                1 => put_slot_copy_end(&mut frame, slot, at),
                // A key of the slot's initial copy, with `rest` as its DUMP payload.
                2 => {
                    let mut payload = [rest, &VERSION.to_le_bytes()].concat();
                    payload.extend_from_slice(&crc64::checksum(&payload).to_le_bytes());
                    let epoch = at.epoch;
                    let key = KEY_OF_PEER;
                    let payload = payload.as_slice();
                    let entry = KeyRecord { slot, epoch, db: 0, deadline: None, access: 0, key, payload };
                    put_key_record(&mut frame, &entry);
                }
                // A command, as words that are separated by spaces.
                3 => {
                    at.seq += 1;
                    let words: Vec<&[u8]> = rest.split(|byte| *byte == b' ').collect();
                    put_effect_words(
                        &mut frame,
                        &EffectHead { slot, at, db: 0, now: UnixTime::from_ms(1), write: None },
                        &words,
                    );
                }
                _ => frame.extend_from_slice(rest),
            }
            if applier.apply(&frame, &mut acks).is_err() {
                break;
            }
        }
    });
});
