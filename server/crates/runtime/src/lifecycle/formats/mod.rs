//! Compares all message and file formats with the golden files in `server/crates/runtime/formats/`.
//!
//! The oldest file lists all formats, and each later one those that its version has added. Lines never change, and a new
//! message, effect or shared setting needs the file of a new version. `UPDATE_FORMATS=1` writes that file if it does
//! not exist. The oldest examples of files are those of 0.2, whose `dir` this release loads.
//!
//! The handshake, gossip's messages and the membership's digest have tests with `version_` in their names, in their crates.

mod examples;

use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf};

use rondache_acl::user::User;
use rondache_cluster::{
    membership::{
        GossipItem,
        seal::{DatagramKey, Sealer},
    },
    restart::SnapshotHeader,
    table::{Claim, Row, SlotTable},
};
use rondache_commands::executor::harness::Harness;
use rondache_config::{
    parameters,
    settings::{DebugCommandAccess, Settings},
};
use rondache_peers::{
    bus::control::{Answer, CONTROL_FRAME_KIND, Control, QUESTION_FRAME_KIND, Question},
    catalog::{Catalog, explicitly_configured_items},
    saved::{self, SavedCluster},
};
use rondache_protocol::{
    bus::{
        changes::{Change, EpochHistory, Kind},
        codec,
        forward::{
            self, ChannelKind, ForwardEncoder, Invalidation, LoadWaitMode, Publish, ReplyEncoder, RequestOptions,
            Status,
        },
        frame,
        hello::{self, VERSIONS},
        identity::{Identity, NodeId, WriteId},
        replicate::{
            self as stream, Ack, EffectHead, KeyRecord, PartialCopy, Refusal, SlotCopyStart, SlotPosition,
            WriteWithReply,
        },
        secret::ClusterKey,
    },
    command::{self, Flags},
    slot::SLOTS,
    time::UnixTime,
};
use rondache_store::{
    entry::Value,
    key::Key,
    rdb::{
        Format,
        file::{RecordBuffer, Writer},
    },
    replicate::testing::digest_of,
    string::StringRef,
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    member::saved_catalog,
    snapshots::{HEADER_AUX_FIELD, files::LastRun},
};
use crate::replication::link::{KIND_ACKS, KIND_RECORDS};

/// Commands whose output must stay stable across releases: writes whose effects are rewritten for replicas, and DUMP,
/// whose format slot copies and snapshots use.
const GOLDEN_COMMANDS: &str = "SET s v EX 100, SET s v KEEPTTL GET, SETEX s 100 v, PSETEX s 100 v, GETEX s EX 50, GETEX s PERSIST, DUMP s, \
    EXPIRE s 100, EXPIRE s -1, SETNX s 1, GETSET s 2, INCRBYFLOAT s 0.5, GETDEL s, MSET {t}a 1 b 2, MSETNX {t}c 1, \
    MSETEX 1 {t}d 1 EX 100, DELIFEQ b 2, DELEX {t}d, INCREX n EX 100, UNLINK n, RENAME {t}a {t}e, COPY {t}e {t}f, MOVE {t}f 1, \
    HSET h f 1 g 2, DUMP h, HINCRBYFLOAT h f 0.5, HEXPIRE h 100 FIELDS 1 f, DUMP h, HSETEX h EX 100 FIELDS 1 i 3, \
    HGETEX h PX 500 FIELDS 1 g, HPERSIST h FIELDS 1 g, HGETDEL h FIELDS 1 i, RPUSH {t}l 1 2 3 4 5 6, DUMP {t}l, BLPOP {t}l 0, \
    LMPOP 1 {t}l RIGHT, BLMOVE {t}l {t}m LEFT RIGHT 0, BRPOPLPUSH {t}l {t}m 0, SORT {t}m STORE {t}o, SADD {t}s a, DUMP {t}s, \
    SUNIONSTORE {t}u {t}s, SPOP {t}s, ZADD {t}z 1 a 2 b 3 c, DUMP {t}z, ZINCRBY {t}z 0.5 a, BZPOPMIN {t}z 0, ZMPOP 1 {t}z MAX, \
    GEOADD g 8 49 a, PFADD p a, DUMP p, XADD x * f 1, XADD x MAXLEN ~ 9 * f 2, XGROUP CREATE x g 0, \
    XREADGROUP GROUP g c STREAMS x >, XCLAIM x g d 0 1700000000000-0, XAUTOCLAIM x g e 0 0, DUMP x, XTRIM x MAXLEN 1, \
    SHIELD SET r:, SET r:1 v EX 100, DEL r:1, SADD {t}s b, ZADD {t}z 1 a, SET s v";

/// Settings whose canonical text must stay stable. Nodes compare hashes of that text, and would mistake a difference
/// for a configuration change.
const GOLDEN_SETTINGS: [(&str, &str); 4] = [
    ("requirepass", "p"),
    ("user", "u on >q ~a:* %R~b:* &c +@read -keys +config|get (~d +set)"),
    ("shield-rules", "a: WAIT 2s LOADS 5 JITTER 7"),
    ("upgrade-delay", "90m"),
];

/// The lines of a golden file: maps a format's name to its example.
type ExamplesByFormat = BTreeMap<String, String>;

fn golden_file_path(version: u16) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "formats", &format!("{version}.txt")].iter().collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|half| char::from_digit(half.into(), 16)).collect()
}

/// Adds an encoded example of `T` for each nested enum variant. If the golden file has an example for the variant,
/// decodes and re-encodes the stored example instead, so that a changed format shows as a difference.
fn add_message_examples<T: Serialize + DeserializeOwned>(
    lines: &mut ExamplesByFormat,
    stored: &ExamplesByFormat,
    root: &str,
) {
    let show = |value: &T| format!("{} {}", hex(&codec::encode(value).unwrap()), serde_json::to_string(value).unwrap());
    let read = |text: &String| {
        let digits = text.split(' ').next()?.as_bytes().chunks(2);
        let bytes = digits.map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok());
        codec::decode::<T>(&bytes.collect::<Option<Vec<u8>>>()?).ok()
    };

    for (value, variants) in examples::examples_covering_all_variants::<T>()
        .iter()
        .filter(|(_, variants)| !variants.contains("Control::Next"))
    {
        for name in variants.iter().map(|variant| format!("{root} {variant}").trim_end().to_owned()) {
            let text = stored.get(&name).map(|text| read(text).as_ref().map_or("cannot be decoded".to_owned(), show));
            lines.insert(name, text.unwrap_or_else(|| show(value)));
        }
    }
}

/// Adds a JSON example of `T` for each nested enum variant. If the golden file already has the example, only checks
/// that it still parses. So `T` may gain a field that has a default.
fn add_json_file_examples<T: Serialize + DeserializeOwned>(
    lines: &mut ExamplesByFormat,
    stored: &ExamplesByFormat,
    extension: &str,
) {
    for (value, variants) in examples::examples_covering_all_variants::<T>() {
        for name in variants.iter().map(|variant| format!("file {extension} {variant}").trim_end().to_owned()) {
            let read =
                |text: &String| serde_json::from_str::<T>(text).map_or_else(|no| no.to_string(), |_| text.clone());
            let text = stored.get(&name).map_or_else(|| serde_json::to_string(&value).unwrap(), read);
            lines.insert(name, text);
        }
    }
}

/// Adds the digests that nodes compute independently and then compare.
fn add_digests(lines: &mut ExamplesByFormat, node: &mut Harness) {
    lines.insert("digest of values".to_owned(), node.run("DEBUG DIGEST"));
    let key = Key::new(node.node().store.database(0), b"{t}", 1);
    lines.insert("digest of a slot".to_owned(), digest_of(&node.node().store, key.slot).unwrap().to_string());
    lines.insert("digest of a key".to_owned(), format!("{} {}", key.hash, key.slot));
    lines.insert("digest of a user".to_owned(), User::new("u", false).id().to_string());

    let [owner, replica, learner] = [1, 2, 3].map(|id| Identity { generation: 4, id: NodeId(id) });
    let mut table = SlotTable::new(SLOTS);
    let claim = Claim { firm: 5, provisional: 6, is_empty: true };
    table.merge(&Row { replicas: vec![replica], learners: vec![learner], ..Row::first(7000, owner, claim) });
    let range = table.digests().iter().enumerate().find(|(_, digest)| **digest != 0);
    lines.insert("digest of a slot table".to_owned(), format!("{} {range:?}", table.digests().len()));

    add_hex_example(lines, "digest of secrets", |out| {
        out.extend(ClusterKey::new("n", "s").derive_combined_key(&[1; 32]))
    });

    let mut settings = Settings::default();
    let mut catalog = Catalog::new(NodeId(1), &Settings::default(), UnixTime::ZERO);
    for (name, value) in GOLDEN_SETTINGS {
        parameters::lookup(name).unwrap().set(&mut settings, value).unwrap();
    }
    for (item, hash) in explicitly_configured_items(&settings) {
        lines.insert(format!("digest of {item:?}"), hash.to_string());
        catalog.set(item, Some(hash.to_string()), UnixTime::from_ms(2));
    }
    lines.insert("digest of a catalog".to_owned(), catalog.digest().to_string());
}

fn add_hex_example(lines: &mut ExamplesByFormat, name: &str, write: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = Vec::new();
    write(&mut bytes);
    lines.insert(name.to_owned(), hex(&bytes));
}

fn add_replication_examples(lines: &mut ExamplesByFormat) {
    let at = SlotPosition { epoch: 1, seq: 2 };
    let write = WriteWithReply { id: WriteId { origin: 3, number: 4 }, reply: Some(b":5\r\n") };
    assert_eq!(stream::split_frame(b"\x01\0\0\0\0\0\0\0r"), Ok((1, &b"r"[..])));

    let head = EffectHead { slot: 6, at, db: 7, now: UnixTime::from_ms(8), write: Some(write) };
    add_hex_example(lines, "record effect", |out| stream::put_effect_words(out, &head, &[b"DEL", b"k"]));
    let key = KeyRecord {
        slot: 1,
        epoch: 2,
        db: 3,
        deadline: Some(UnixTime::from_ms(4)),
        access: 5,
        key: b"k",
        payload: b"v",
    };
    add_hex_example(lines, "record entry", |out| stream::put_key_record(out, &key));
    add_hex_example(lines, "record wrote", |out| stream::put_write_reply(out, 6, 7, &write));

    let rejoin = Some(PartialCopy { from: at, keys: vec![(3, 4)], row: b"r" });
    add_hex_example(lines, "record fill", |out| {
        stream::put_slot_copy_start(
            out,
            &SlotCopyStart { slot: 5, at, history: EpochHistory(vec![at]), dropped_at: 1, rejoin },
        )
    });
    add_hex_example(lines, "record fill end", |out| stream::put_slot_copy_end(out, 3, at));
    add_hex_example(lines, "record lead", |out| stream::put_epoch_start(out, 3, 4, at));
    add_hex_example(lines, "record drop", |out| stream::put_drop_replica(out, 3, 4));
    add_hex_example(lines, "record digest", |out| stream::put_digest(out, 3, at, 4));
    add_hex_example(lines, "record heartbeat", |out| stream::put_heartbeat(out, UnixTime::from_ms(1)));
    add_hex_example(lines, "record part", |out| stream::put_part(out, b"p", true));
    add_hex_example(lines, "record caught up", |out| stream::put_caught_up(out, 1));

    let changes =
        [Kind::Edit, Kind::Replace, Kind::Flush].map(|kind| Change { hash: 1, seq: 2, age_ms: 3, db: 4, kind });
    add_hex_example(lines, "record changes", |out| stream::put_changes(out, 5, 6, &changes));

    let refusals = [Refusal::Gap, Refusal::Epoch, Refusal::NoReplica, Refusal::Diverged];
    let refusals = refusals.map(|reason| Ack::Refused { slot: 3, position: 4, at, reason });
    for ack in refusals
        .into_iter()
        .chain([Ack::Applied { position: 1 }, Ack::Shed { share: 1, is_full: true, is_behind: false }])
    {
        add_hex_example(lines, &format!("ack {ack:?}"), |out| stream::put_ack(out, &ack));
    }
}

fn add_remote_requests(lines: &mut ExamplesByFormat) {
    use forward::kind::{FORWARD, INVALIDATE, PUBLISH, RELEASE, REPLY, REWRITTEN, TRACK, UNBLOCK, WRITTEN};
    add_hex_example(lines, "forward kinds", |out| {
        out.extend([FORWARD, REPLY, INVALIDATE, RELEASE, UNBLOCK, PUBLISH, TRACK, WRITTEN, REWRITTEN])
    });

    add_hex_example(lines, "forward requests", |out| {
        let mut encoder = ForwardEncoder::begin(out, 1, 2);
        for number in 0..9 {
            let [is_resp3, no_touch, is_retry, is_unit, is_watched, reads_replica, is_tracked] =
                std::array::from_fn(|flag| flag as u64 == number);
            let db = 3;
            let age_ms = 4;
            let client = number % 2;
            let reader = 5;
            let patience = LoadWaitMode::Retries;
            let user = number % 3;
            let request_options = RequestOptions {
                db,
                is_resp3,
                no_touch,
                is_retry,
                is_unit,
                is_watched,
                reads_replica,
                is_tracked,
                age_ms,
                client,
                reader,
                patience,
                user,
            };
            encoder.push_request(out, request_options, number, b"r");
        }
        encoder.finish(out);
    });

    add_hex_example(lines, "forward replies", |out| {
        use Status::{
            Done, Later, Leased, Lost, Moved, NotMine, Paused, Pending, TooFewReplicas, Unconfirmed, Unknown,
        };
        let mut encoder = ReplyEncoder::begin(out, 1, 11);
        out.push(b'r');
        for status in [Done, NotMine, Unknown, Moved, Later, Unconfirmed, TooFewReplicas, Lost, Pending, Paused] {
            encoder.end_reply(out, status);
        }
        encoder.finish(out, Leased);
    });

    add_hex_example(lines, "forward invalidations", |out| {
        use Invalidation::{All, Begun, Key, ReadBy};
        [Begun, All, Key(1, b"k"), ReadBy(2, b"k")].iter().for_each(|it| it.encode(out));
    });
    for kind in [ChannelKind::Plain, ChannelKind::Shard, ChannelKind::Event] {
        add_hex_example(lines, &format!("forward {kind:?}"), |out| {
            Publish { kind, channel: b"c", message: b"m" }.encode(out)
        });
    }

    let decoded = (forward::decode_track(&[1]), forward::decode_release(b"\x02\0\0\0\0\0\0\0"));
    assert_eq!((decoded, forward::decode_unblock(b"\x03\0\0\0\0\0\0\0\x01")), ((Ok(true), Ok(2)), Ok((3, true))));
    add_hex_example(lines, "forward rewritten", |out| forward::encode_rewritten(1, b"r", out));
    add_hex_example(lines, "forward written", |out| {
        forward::encode_written(1, [(2, SlotPosition { epoch: 3, seq: 4 })].into_iter(), out)
    });
}

/// Adds the framing of a snapshot file. Its values have the format of DUMP.
fn add_snapshots(lines: &mut ExamplesByFormat) {
    for format in [None, Some(Format::Redis), Some(Format::Valkey)] {
        let mut records = RecordBuffer::default();
        records.push_aux("a", b"b");
        records.push_library(b"l");
        records.push_db_size(1, 2);
        records.push_key(
            1,
            b"k",
            Some(UnixTime::from_ms(3)),
            Value::String(StringRef::Whole(b"v")),
            (format.unwrap_or(Format::Valkey), UnixTime::ZERO),
        );

        let mut writer = Writer::begin(Vec::new(), format).unwrap();
        writer.write(&mut records).unwrap();
        lines.insert(format!("snapshot {format:?}"), hex(&writer.finish().unwrap()));
    }
}

fn current_format_examples(stored: &ExamplesByFormat) -> ExamplesByFormat {
    let lines = &mut ExamplesByFormat::new();
    add_message_examples::<Control>(lines, stored, "control");
    add_message_examples::<Question>(lines, stored, "question");
    add_message_examples::<Answer>(lines, stored, "answer");
    add_message_examples::<GossipItem>(lines, stored, "gossip");
    add_message_examples::<hello::Purpose>(lines, stored, "handshake purpose");
    add_message_examples::<hello::Refusal>(lines, stored, "handshake refusal");

    add_json_file_examples::<SavedCluster>(lines, stored, ".cluster");
    add_json_file_examples::<saved_catalog::Content>(lines, stored, ".catalog");
    add_json_file_examples::<LastRun>(lines, stored, ".run");
    add_json_file_examples::<SnapshotHeader>(lines, stored, ".rdb");
    lines.insert("file heads".to_owned(), format!("{} {HEADER_AUX_FIELD}", saved::header_line("{}")));

    add_hex_example(lines, "frame kinds", |out| {
        out.extend([CONTROL_FRAME_KIND, QUESTION_FRAME_KIND, KIND_RECORDS, KIND_ACKS])
    });
    add_hex_example(lines, "frame", |out| frame::encode(out, 1, 2, b"payload", 100).unwrap());
    let mut sealer = Sealer::new(&DatagramKey::new([1; 32]), Identity { generation: 2, id: NodeId(3) });
    add_hex_example(lines, "datagram", |out| out.extend(sealer.seal(b"payload").unwrap()));

    add_replication_examples(lines);
    add_remote_requests(lines);

    let mut node =
        Harness::new(Settings { ttl_jitter_percent: 0, debug_command: DebugCommandAccess::Yes, ..Settings::default() });
    for (number, line) in GOLDEN_COMMANDS.split(", ").enumerate() {
        let line = line.replace("SHIELD SET r:", "SHIELD SET r: JITTER 0");
        let reply = node.run(&line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        lines.insert(
            format!("effect {number:02} {line}"),
            if line.starts_with("DUMP") { reply } else { node.take_effects().join(", ") },
        );
    }

    add_digests(lines, &mut node);
    add_snapshots(lines);

    node.run("SET r:2 v");
    let steps = std::iter::repeat_with(|| node.run_forwarded(&[b"INVALIDATE", b"r:"]));
    let reply = steps.take(SLOTS.into()).find(|reply| !reply.is_empty()).unwrap();
    let runs = Vec::from_iter(reply.chunk_by(u8::eq).map(|run| (run.len(), run[0])));
    lines.insert("reply to INVALIDATE".to_owned(), format!("{runs:?}"));

    for spec in command::all().filter(|spec| spec.flags.contains(Flags::WRITE)) {
        lines.insert(format!("write {}", spec.name), spec.arity.to_string());
    }
    for parameter in parameters::all().filter(|parameter| parameter.is_cluster_wide && parameter.since <= VERSIONS.1) {
        lines.insert(format!("setting {}", parameter.name), parameter.since.to_string());
    }

    std::mem::take(lines)
}

#[test]
fn formats_change_only_with_a_new_cluster_version() {
    let files =
        (1..=VERSIONS.1).filter_map(|version| fs::read_to_string(golden_file_path(version)).ok()).collect::<String>();
    let stored: ExamplesByFormat =
        files.lines().filter_map(|line| line.split_once('\t')).map(|(name, text)| (name.into(), text.into())).collect();
    let mut lines = current_format_examples(&stored);

    for (name, text) in &stored {
        assert_eq!(
            lines.remove(name).as_ref(),
            Some(text),
            "'{name}' has changed, and earlier releases would not understand it"
        );
    }

    let newest = golden_file_path(VERSIONS.1);
    if std::env::var_os("UPDATE_FORMATS").is_some() && !newest.exists() {
        let mut text = String::new();
        lines.iter().for_each(|(name, line)| writeln!(text, "{name}\t{line}").unwrap());
        return fs::write(newest, text).unwrap();
    }

    assert!(lines.is_empty(), "{:?} need a new cluster version: see CONTRIBUTING.md", lines.keys());
}
