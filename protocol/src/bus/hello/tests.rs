use proptest::prelude::*;

use super::*;
use crate::bus::{
    codec,
    frame::{Frame, decode},
    identity::NodeId,
    record::{self, PAYLOAD_LEN_MAX, RECORD_LEN_MAX},
};

const WRONG_SECRET: Refusal = Refusal::WrongSecret { mine: Some(ClusterId(9)) };

fn local_node(id: u128, cluster: Option<u128>, secret: &str) -> LocalCredentials {
    LocalCredentials {
        identity: Identity { generation: 1000, id: NodeId(id) },
        cluster: cluster.map(ClusterId),
        versions: VERSIONS,
        key: ClusterKey::new("shop", secret),
    }
}

fn parse_frame(bytes: &[u8]) -> Frame<'_> {
    decode(bytes, HELLO_LEN_MAX).expect("an undamaged frame").expect("a whole frame").0
}

/// The results of the dialer and the accepter after the handshake.
type HandshakeResults = [(Peer, Option<RecordCipher>); 2];

/// Runs both sides to completion. `tamper` may change each message on the way.
fn run_handshake(
    dialer: LocalCredentials,
    accepter: LocalCredentials,
    purpose: Purpose,
    expected: Option<Identity>,
    mut tamper: impl FnMut(usize, Vec<u8>) -> Vec<u8>,
) -> Result<HandshakeResults, HelloError> {
    let dialer = Dialer::new(dialer, purpose, expected);
    let (accepter, greeting) = Accepter::start(accepter)?;
    let (asking, hello) = dialer.on_frame(parse_frame(&tamper(0, greeting)))?;
    let accepted = accepter.on_frame(parse_frame(&tamper(1, hello)))?;
    accepted.check_same_cluster().map_err(HelloError::Refusing)?;
    let (seen_by_accepter, answer, accepting) = accepted.admit()?;
    let (seen_by_dialer, dialling) = asking.on_frame(parse_frame(&tamper(2, answer)))?;
    Ok([(seen_by_dialer, dialling), (seen_by_accepter, accepting)])
}

fn no_tampering(_: usize, bytes: Vec<u8>) -> Vec<u8> {
    bytes
}

fn expect_refusal(dialer: LocalCredentials, accepter: LocalCredentials, purpose: Purpose) -> Refusal {
    match run_handshake(dialer, accepter, purpose, None, no_tampering) {
        Err(HelloError::Refusing(refusal) | HelloError::Refused(refusal)) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn members_exchange_identity_and_purpose() {
    let purpose = Purpose::Replicate { stream: 3, streams: 4, session: 77, first: 9 };
    let [(at_dialer, _), (at_accepter, _)] =
        run_handshake(local_node(1, Some(9), "s"), local_node(2, Some(9), "s"), purpose, None, no_tampering)
            .expect("one cluster");
    assert_eq!((at_dialer.identity.id, at_accepter.identity.id), (NodeId(2), NodeId(1)));
    assert_eq!((at_dialer.purpose, at_accepter.purpose), (purpose, purpose));
}

/// The dialer's side is hard-coded as in release 0.3. It must not change while this binary speaks version 3.
#[test]
fn dialer_of_version_3_is_understood() {
    let (accepter, greeting) = Accepter::start(local_node(2, Some(9), "s")).unwrap();
    let (opening, ephemeral) = parse_frame(&greeting).payload.split_at(12);
    assert_eq!((parse_frame(&greeting).kind, &opening[..8]), (1, &b"RONDACHE"[..]));
    assert_eq!(opening[8..], [3, 0, 3, 0]);

    let key = blake3::derive_key("rondache v1 bus handshake", b"\x04\0\0\0\0\0\0\0shops");
    let builder = Builder::new("Noise_NNpsk2_25519_AESGCM_SHA256".parse().unwrap());
    let mut noise = builder.psk(2, &key).unwrap().prologue(opening).unwrap().build_responder().unwrap();
    let mut plain = vec![0; RECORD_LEN_MAX];
    let mut sealed = vec![0; RECORD_LEN_MAX];
    noise.read_message(ephemeral, &mut plain).unwrap();
    let len = noise.write_message(&[3, 2, 1, 9, 7, 3, 0], &mut sealed).unwrap();
    let (peer, answer, records) =
        accepter.on_frame(parse_frame(&encode_handshake_frame(2, &sealed[..len]))).unwrap().admit().unwrap();
    let identity = Identity { generation: 7, id: NodeId(3) };
    assert_eq!(peer, Peer { identity, cluster: Some(ClusterId(9)), version: 3, purpose: Purpose::Forward });

    let mut noise = noise.into_transport_mode().unwrap();
    noise.read_message(parse_frame(&answer).payload, &mut plain).unwrap();
    assert_eq!((parse_frame(&answer).kind, &plain[..7]), (3, &[0, 1, 9, 251, 0xe8, 0x03, 2][..]));

    let mut records = records.unwrap();
    for number in 2..(1 << 16) + 3 {
        let len = records.seal(b"r", &mut sealed).unwrap();
        assert_eq!((&sealed[..2], noise.read_message(&sealed[2..len], &mut plain)), (&[0, 17][..], Ok(1)));
        if number == 1 << 16 {
            noise.rekey_incoming();
        }
    }
}

#[test]
fn connection_is_encrypted_if_there_is_a_secret() {
    let ends = |secret| {
        run_handshake(
            local_node(1, Some(9), secret),
            local_node(2, Some(9), secret),
            Purpose::Forward,
            None,
            no_tampering,
        )
        .expect("one key")
    };
    assert!(ends("").iter().all(|(_, records)| records.is_none()));

    let [(_, Some(mut dialling)), (_, Some(mut accepting))] = ends("s") else { panic!("in clear") };
    let mut sealed = vec![0; RECORD_LEN_MAX];
    let mut opened = vec![0; RECORD_LEN_MAX];

    // More messages than one encryption key may be used for, so both sides change the key.
    for number in 0..70_000_u32 {
        let payload = number.to_le_bytes();
        let len = dialling.seal(&payload, &mut sealed).expect("short");
        let record = record::first_complete_record(&sealed[..len]).expect("it is complete");
        let len = accepting.open(record, &mut opened).expect("it is the next");
        assert_eq!(opened[..len], payload);
    }

    let len = dialling.seal(&[0; PAYLOAD_LEN_MAX], &mut sealed).expect("as long as it may be");
    assert_eq!(len, RECORD_LEN_MAX);
    assert!(dialling.seal(&[0; PAYLOAD_LEN_MAX + 1], &mut sealed).is_err());
}

#[test]
fn highest_common_version_is_chosen() {
    let speaking = |id, versions| LocalCredentials { versions, ..local_node(id, Some(9), "s") };
    for (dialer, accepter, common) in [((1, 2), (2, 2), 2), ((2, 2), (1, 2), 2), ((2, 4), (2, 3), 3)] {
        let ends = run_handshake(speaking(1, dialer), speaking(2, accepter), Purpose::Control, None, no_tampering);
        assert_eq!(ends.expect("a common version").map(|(peer, _)| peer.version), [common; 2]);
    }
}

#[test]
fn node_that_speaks_only_earlier_versions_is_refused_as_too_old() {
    let speaking = |id, versions| LocalCredentials { versions, ..local_node(id, Some(9), "s") };
    for (dialer, accepter) in [((1, 2), VERSIONS), (VERSIONS, (1, 2))] {
        let refusal = expect_refusal(speaking(1, dialer), speaking(2, accepter), Purpose::Ask);
        assert_eq!(refusal, Refusal::NoCommonVersion { dialer, accepter });
        assert!(refusal.to_string().contains("is too old"), "{refusal}");
    }
}

#[test]
fn different_secret_or_cluster_name_is_refused() {
    assert_eq!(
        expect_refusal(local_node(1, Some(9), "a"), local_node(2, Some(9), "b"), Purpose::Forward),
        WRONG_SECRET
    );
    let mut other_name = local_node(1, Some(9), "a");
    other_name.key = ClusterKey::new("bank", "a");
    assert_eq!(expect_refusal(other_name, local_node(2, Some(9), "a"), Purpose::Ask), WRONG_SECRET);
}

#[test]
fn accepter_reveals_nothing_about_the_secret_before_the_dialer_proves_it() {
    // The greeting has only an ephemeral key and versions, and does not depend on the secret. So a dialer with another
    // secret accepts it, and is refused only afterwards.
    let (accepter, greeting) = Accepter::start(local_node(2, Some(9), "b")).expect("randomness");
    let (_, hello) = Dialer::new(local_node(1, Some(9), "a"), Purpose::Ask, None)
        .on_frame(parse_frame(&greeting))
        .expect("any secret");
    assert_eq!(accepter.on_frame(parse_frame(&hello)).unwrap_err(), HelloError::Refusing(WRONG_SECRET));
}

#[test]
fn different_cluster_with_equal_name_and_secret_is_refused() {
    let other_id = expect_refusal(local_node(1, Some(8), "s"), local_node(2, Some(9), "s"), Purpose::Control);
    assert_eq!(other_id, Refusal::OtherClusterId { mine: ClusterId(9) });
}

#[test]
fn node_without_a_cluster_may_only_ask() {
    for (dialer, accepter) in [(None, Some(9)), (Some(9), None), (None, None)] {
        let sides = || (local_node(1, dialer, "s"), local_node(2, accepter, "s"));
        let (from, to) = sides();
        assert!(run_handshake(from, to, Purpose::Ask, None, no_tampering).is_ok());
        let (from, to) = sides();
        assert_eq!(expect_refusal(from, to, Purpose::Control), Refusal::NoCluster);
    }
}

#[test]
fn refusal_names_the_unexpected_node() {
    let expected = Identity { generation: 999, id: NodeId(2) };
    let shaken = run_handshake(
        local_node(1, Some(9), "s"),
        local_node(2, Some(9), "s"),
        Purpose::Control,
        Some(expected),
        no_tampering,
    );
    let found = Identity { generation: 1000, id: NodeId(2) };
    assert_eq!(shaken.unwrap_err(), HelloError::Refusing(Refusal::OtherIdentity { found }));
}

#[test]
fn node_refuses_a_connection_to_itself() {
    assert_eq!(expect_refusal(local_node(1, Some(9), "s"), local_node(1, Some(9), "s"), Purpose::Ask), Refusal::Itself);
}

#[test]
fn unencrypted_refusal_cannot_have_consequences() {
    let dialer = || Dialer::new(local_node(1, Some(9), "s"), Purpose::Control, None);
    for (told, heard) in [(Refusal::NoSecret, Refusal::NoSecret), (Refusal::DeadIdentity, Refusal::Unclear)] {
        let refused = dialer().on_frame(parse_frame(&told.to_frame())).unwrap_err();
        assert_eq!(refused, HelloError::Refused(heard));
    }
    let (accepter, greeting) = Accepter::start(local_node(2, Some(9), "s")).expect("randomness");
    let (asking, hello) = dialer().on_frame(parse_frame(&greeting)).expect("a greeting");
    let accepted = accepter.on_frame(parse_frame(&hello)).expect("the same secret");
    let refusal = accepted.refuse(Refusal::DeadIdentity).expect("it is short");
    assert_eq!(asking.on_frame(parse_frame(&refusal)).unwrap_err(), HelloError::Refused(Refusal::DeadIdentity));
}

#[test]
fn replayed_hello_is_refused() {
    let greeted = || Accepter::start(local_node(2, Some(9), "s")).expect("randomness");
    let dialer = Dialer::new(local_node(1, Some(9), "s"), Purpose::Control, None);
    let (_, replayed) = dialer.on_frame(parse_frame(&greeted().1)).expect("a greeting");
    assert_eq!(greeted().0.on_frame(parse_frame(&replayed)).unwrap_err(), HelloError::Refusing(WRONG_SECRET));
}

proptest! {
    #[test]
    fn changed_handshake_message_is_detected(message in 0_usize..3, at: prop::sample::Index, bit in 0..8_u32) {
        let shaken = run_handshake(local_node(1, Some(9), "s"), local_node(2, Some(9), "s"), Purpose::Control, None, |index, bytes| {
            if index != message {
                return bytes;
            }
            let frame = parse_frame(&bytes);
            let mut payload = frame.payload.to_vec();
            let at = at.index(payload.len());
            payload[at] ^= 1_u8 << bit;
            encode_handshake_frame(frame.kind, &payload)
        });
        prop_assert!(shaken.is_err(), "{shaken:?}");
    }

    #[test]
    fn any_frame_is_refused_without_a_panic(kind in 0_u8..8, payload: Vec<u8>) {
        let frame = Frame { kind, flags: 0, payload: &payload };
        let (accepter, greeting) = Accepter::start(local_node(2, Some(9), "s")).expect("randomness");
        prop_assert!(accepter.on_frame(frame).is_err());
        let dialer = || Dialer::new(local_node(1, Some(9), "s"), Purpose::Control, None);
        prop_assert!(dialer().on_frame(frame).is_err());
        let (asking, _) = dialer().on_frame(parse_frame(&greeting)).expect("a greeting");
        prop_assert!(asking.on_frame(frame).is_err());
        let _ = codec::decode::<HelloBody>(&payload);
    }
}
