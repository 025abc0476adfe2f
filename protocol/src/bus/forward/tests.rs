use proptest::prelude::*;

use super::*;

#[test]
fn requests_with_equal_options_and_consecutive_numbers_share_a_group() {
    let mut buf = Vec::new();
    let plain = RequestOptions::default();
    let other = RequestOptions { db: 3, is_resp3: true, client: 9, user: 5, ..plain };

    let mut encoder = ForwardEncoder::begin(&mut buf, 7, 8);
    encoder.push_request(&mut buf, plain, 1, b"a");
    encoder.push_request(&mut buf, plain, 2, b"bc");
    encoder.push_request(&mut buf, plain, 4, b"d");
    encoder.push_request(&mut buf, other, 5, b"e");
    encoder.finish(&mut buf);

    let forward = ForwardFrame::decode(&buf).unwrap();
    assert_eq!((forward.id, forward.origin, forward.reply_count()), (7, 8, Ok(4)));
    let groups: Vec<_> = forward.groups().map(Result::unwrap).collect();
    let seen: Vec<_> = groups.iter().map(|group| (group.count, group.first.number, group.requests)).collect();
    assert_eq!(seen, [(2, 1, &b"abc"[..]), (1, 4, b"d"), (1, 5, b"e")]);
    assert_eq!(groups[2].request_options, other);
}

#[test]
fn reader_needs_no_state_at_the_peer() {
    for (reader, patience) in
        [(5, LoadWaitMode::Blocks), (5, LoadWaitMode::Retries), (5, LoadWaitMode::None), (0, LoadWaitMode::None)]
    {
        let request_options = RequestOptions { reader, patience, is_resp3: true, ..RequestOptions::default() };
        let mut buf = Vec::new();
        let mut encoder = ForwardEncoder::begin(&mut buf, 7, 8);
        encoder.push_request(&mut buf, request_options, 1, b"a");
        encoder.finish(&mut buf);

        assert_eq!(
            ForwardFrame::decode(&buf).unwrap().groups().next().unwrap().unwrap().request_options,
            request_options
        );
    }
}

#[test]
fn transaction_has_its_own_group() {
    let mut buf = Vec::new();
    let unit = RequestOptions { is_unit: true, ..RequestOptions::default() };
    let mut encoder = ForwardEncoder::begin(&mut buf, 7, 8);
    encoder.push_request(&mut buf, unit, 1, b"a");
    encoder.push_request(&mut buf, unit, 2, b"b");
    encoder.finish(&mut buf);
    assert_eq!(ForwardFrame::decode(&buf).unwrap().groups().count(), 2);
}

#[test]
fn missing_replies_get_the_final_status() {
    let mut buf = Vec::new();
    let mut encoder = ReplyEncoder::begin(&mut buf, 7, 3);
    buf.extend_from_slice(b"+OK\r\n");
    encoder.end_reply(&mut buf, Status::Done);
    encoder.end_reply(&mut buf, Status::Unknown);
    buf.extend_from_slice(b"half a reply");
    encoder.finish(&mut buf, Status::Later);
    let reply = Reply::decode(&buf).unwrap();
    let items: Vec<_> = reply.statuses_and_lens().collect();
    assert_eq!(items, [(Status::Done, 5), (Status::Unknown, 0), (Status::Later, 0)]);
    assert_eq!((reply.id, reply.bytes()), (7, &b"+OK\r\n"[..]));
}

#[test]
fn published_message_is_decoded_unchanged() {
    let publish = Publish { kind: ChannelKind::Shard, channel: b"c", message: b"m" };
    let mut buf = Vec::new();
    publish.encode(&mut buf);
    assert_eq!(Publish::decode(&buf), Ok(publish));
    buf[0] = 9;
    assert_eq!(Publish::decode(&buf), Err(ForwardError::UnknownChannelKind(9)));
}

#[test]
fn rewritten_request_is_decoded_unchanged() {
    let mut buf = Vec::new();
    encode_rewritten(7, b"request", &mut buf);
    assert_eq!(decode_rewritten(&buf), Ok((7, &b"request"[..])));
    assert_eq!(decode_rewritten(&buf[..7]), Err(ForwardError::CutShort));
}

#[test]
fn reply_whose_length_contradicts_its_table_is_refused() {
    let mut buf = Vec::new();
    ReplyEncoder::begin(&mut buf, 7, 1).finish(&mut buf, Status::NotMine);
    buf.push(0);
    assert_eq!(Reply::decode(&buf), Err(ForwardError::Trailing));
    buf.truncate(buf.len() - 2);
    assert_eq!(Reply::decode(&buf), Err(ForwardError::CutShort));
}

proptest! {
    #[test]
    fn decoding_any_payload_never_panics(payload in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(forward) = ForwardFrame::decode(&payload) {
            forward.groups().for_each(drop);
        }
        if let Ok(reply) = Reply::decode(&payload) {
            prop_assert_eq!(reply.statuses_and_lens().map(|(_, len)| len).sum::<usize>(), reply.bytes().len());
        }
        let _ = (Publish::decode(&payload), decode_track(&payload), Invalidation::decode(&payload), decode_release(&payload), decode_unblock(&payload));
    }
}

#[test]
fn invalidation_is_decoded_unchanged() {
    let keys = [Invalidation::Key(1, b"k"), Invalidation::Key(0, b""), Invalidation::ReadBy(2, b"k")];
    for told in [Invalidation::Begun, Invalidation::All].into_iter().chain(keys) {
        let mut buf = Vec::new();
        told.encode(&mut buf);
        assert_eq!(Invalidation::decode(&buf), Ok(told));
    }
}

#[test]
fn malformed_invalidation_is_refused() {
    assert_eq!(Invalidation::decode(b""), Err(ForwardError::CutShort));
    assert_eq!(Invalidation::decode(b"\x01x"), Err(ForwardError::Trailing));
    assert_eq!(Invalidation::decode(b"\x09"), Err(ForwardError::UnknownInvalidation(9)));
}

#[test]
fn positions_are_decoded_unchanged_or_refused() {
    let written = [(7, SlotPosition { epoch: 1, seq: 2 }), (16_383, SlotPosition { epoch: u64::MAX, seq: 0 })];
    let mut payload = Vec::new();
    encode_written(9, written.into_iter(), &mut payload);
    let (id, decoded) = decode_written(&payload).unwrap();
    assert_eq!((id, decoded.collect::<Vec<_>>().as_slice()), (9, &written[..]));
    for len in (0..payload.len()).filter(|len| *len < 8 || (len - 8) % WRITTEN_ENTRY_LEN != 0) {
        assert_eq!(decode_written(&payload[..len]).err(), Some(ForwardError::CutShort), "{len}");
    }
}
