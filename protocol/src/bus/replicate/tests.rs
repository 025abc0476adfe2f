use proptest::prelude::*;

use super::*;
use crate::bus::identity::WriteId;
use crate::{
    bus::changes::{Change, Kind},
    time::UnixTime,
};

fn decode(bytes: &[u8]) -> Vec<Record<'_>> {
    Records::new(bytes).collect::<Result<_, _>>().unwrap()
}

fn words_of(effect: &Effect<'_>) -> Vec<Vec<u8>> {
    let mut ranges = Vec::new();
    effect.words.append_word_ranges(&mut ranges).unwrap();
    ranges.iter().map(|range| range.bytes_in(effect.words.bytes()).to_vec()).collect()
}

#[test]
fn effect_is_decoded_unchanged() {
    let write = WriteWithReply { id: WriteId { origin: 7, number: 8 }, reply: Some(b":1\r\n") };
    for write in [None, Some(write), Some(WriteWithReply { reply: None, ..write })] {
        let head = EffectHead {
            slot: 16383,
            at: SlotPosition { epoch: 3, seq: 4 },
            db: 15,
            now: UnixTime::from_ms(99),
            write,
        };
        let mut buf = Vec::new();
        put_effect_words(&mut buf, &head, &[b"SET", b"", b"value"]);
        put_heartbeat(&mut buf, UnixTime::from_ms(5));
        let records = decode(&buf);
        let Record::Effect(effect) = &records[0] else { panic!("{records:?}") };
        assert_eq!(effect.head, head);
        assert_eq!(words_of(effect), [&b"SET"[..], b"", b"value"]);
        assert_eq!(records[1], Record::Heartbeat { now: UnixTime::from_ms(5) });
    }
}

#[test]
fn entry_is_decoded_unchanged() {
    for deadline in [None, Some(UnixTime::from_ms(12))] {
        let entry = KeyRecord { slot: 1, epoch: 2, db: 3, deadline, access: 77, key: b"key", payload: b"payload" };
        let mut buf = Vec::new();
        put_key_record(&mut buf, &entry);
        assert_eq!(decode(&buf), [Record::Entry(entry)]);
    }
}

#[test]
fn start_of_a_copy_is_decoded_unchanged() {
    let at = SlotPosition { epoch: 8, seq: 7 };
    let history = crate::bus::changes::EpochHistory(vec![at, SlotPosition { epoch: 1, seq: 0 }]);
    for rejoin in [None, Some(PartialCopy { from: at, keys: vec![(0, 5), (15, u32::MAX)], row: b"row" })] {
        let fill = SlotCopyStart { slot: 9, at, history: history.clone(), dropped_at: 3, rejoin };
        let mut buf = Vec::new();
        put_slot_copy_start(&mut buf, &fill);
        assert_eq!(decode(&buf), [Record::FillBegin(Box::new(fill))]);
    }
}

#[test]
fn markers_are_decoded_unchanged() {
    let at = SlotPosition { epoch: 1, seq: 2 };
    let write = WriteWithReply { id: WriteId { origin: 1, number: 2 }, reply: Some(b"+OK\r\n") };

    let mut buf = Vec::new();
    put_slot_copy_end(&mut buf, 1, at);
    put_epoch_start(&mut buf, 1, 9, at);
    put_drop_replica(&mut buf, 1, 9);
    put_digest(&mut buf, 1, at, u128::MAX);
    put_part(&mut buf, b"piece", true);
    put_caught_up(&mut buf, 1);
    put_write_reply(&mut buf, 1, 9, &write);
    let change = |kind| Change { hash: 1, seq: 2, age_ms: 3, db: 4, kind };
    put_changes(&mut buf, 1, 9, &[change(Kind::Touch)]);
    put_changes(&mut buf, 1, 9, &[change(Kind::Absent), change(Kind::Lapse)]);

    assert_eq!(
        decode(&buf),
        [
            Record::FillEnd { slot: 1, at },
            Record::Lead { slot: 1, epoch: 9, before: at },
            Record::Drop { slot: 1, epoch: 9 },
            Record::Digest { slot: 1, at, digest: u128::MAX },
            Record::Part { is_last: true, bytes: b"piece" },
            Record::CaughtUp { slot: 1 },
            Record::Wrote { slot: 1, epoch: 9, write },
            Record::Changes { slot: 1, epoch: 9, changes: vec![change(Kind::Absent)] },
        ]
    );
}

#[test]
fn acknowledgements_are_decoded_unchanged() {
    let acks = [
        Ack::Applied { position: 4 },
        Ack::Refused { slot: 3, position: 2, at: SlotPosition { epoch: 1, seq: 2 }, reason: Refusal::Gap },
        Ack::Shed { share: 1 << 20, is_full: true, is_behind: false },
    ];
    let mut buf = Vec::new();
    acks.iter().for_each(|ack| put_ack(&mut buf, ack));
    assert_eq!(Acks::new(&buf).collect::<Result<Vec<_>, _>>(), Ok(acks.to_vec()));
}

#[test]
fn nonexistent_slot_is_refused() {
    let mut buf = Vec::new();
    put_caught_up(&mut buf, 16384);
    assert_eq!(Records::new(&buf).next(), Some(Err(ReplicateError::Slot(16384))));
}

proptest! {
    #[test]
    fn decoding_any_bytes_ends_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let records = Records::new(&bytes).count();
        prop_assert!(records <= bytes.len());
        for record in Records::new(&bytes).flatten() {
            if let Record::Effect(effect) = record {
                let _ = effect.words.append_word_ranges(&mut Vec::new());
            }
        }
        prop_assert!(Acks::new(&bytes).count() <= bytes.len());
    }

    #[test]
    fn damaged_record_never_causes_a_panic(cut in 0_usize..90, at in 0_usize..90, byte: u8) {
        let head = EffectHead { slot: 1, at: SlotPosition::default(), db: 0, now: UnixTime::ZERO, write: None };
        let mut buf = Vec::new();
        put_effect_words(&mut buf, &head, &[b"SET", b"key", b"a value"]);
        if let Some(place) = buf.get_mut(at) {
            *place = byte;
        }
        buf.truncate(buf.len().saturating_sub(cut));
        for record in Records::new(&buf).flatten() {
            if let Record::Effect(effect) = record {
                let _ = effect.words.append_word_ranges(&mut Vec::new());
            }
        }
    }
}
