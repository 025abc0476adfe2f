//! Compares every command on keys with one Valkey, through any node, while slots move without a pause.
//!
//! One thread lets a node join and leave, and changes weights. Another thread sends rounds of commands to spread
//! databases and to a single-slot database. Keys and cursors outlive a round, so their slots move while they are in
//! use.

mod connections;
mod templates;

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use fastrand::Rng;
use rondache_protocol::resp::value::Value;
use rondache_test_kit::{
    process::ClusterProcess,
    wire::{Wire, text_of},
};

use self::templates::{ComparedCommand, HASH_TAGS, LIBRARY, ReplyComparison, SCRIPT};
use super::{accepted::without_script_name, number_from_env, seeds_until_deadline, valkey::Valkey};

/// The database that is flushed. The other databases keep their keys.
const FLUSHED_DB: u8 = 1;
/// The database of the collections whose scans last for several rounds.
const LONG_SCAN_DB: u8 = 2;
const MEMBERS_PER_COLLECTION: usize = 700;

#[test]
fn cluster_behaves_as_valkey_while_slots_move() {
    let Some(valkey) = Valkey::start() else { return };
    let mut cluster = ClusterProcess::start(3, &["--ttl-jitter", "0"]);
    let mut pair = ValkeyAndCluster::new(valkey.addr, &cluster.addrs(&[0, 1, 2]));
    let mut cursors = Vec::from_iter((0..3 * HASH_TAGS).map(|number| CollectionScan::new(number, &mut pair)));
    let mut connections = connections::OldConnections::new(valkey.addr, &cluster.addrs(&[0, 1, 2]));

    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let comparing = scope.spawn(|| {
            let first = number_from_env("TEST_SEED").unwrap_or(1);
            let rounds = (first..).take_while(|_| !has_ended.load(Relaxed)).map(|seed| {
                pair.run_round(seed);
                connections.run_round(&mut pair.rng);
                cursors[seed as usize % (3 * HASH_TAGS)].scan_next_page(&mut pair, 40);
            });
            eprintln!("{} rounds while slots moved", rounds.count());
            cursors.iter_mut().for_each(|cursor| cursor.scan_next_page(&mut pair, 10 * MEMBERS_PER_COLLECTION));
        });

        let moving = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for turn in seeds_until_deadline("moving").take_while(|_| !comparing.is_finished()) {
                cluster.join_and_leave();
                cluster.nodes.pop();
                let weight = format!("RONDACHE WEIGHT {}", 1 + turn % 2 * 2);
                assert_eq!(cluster.nodes[turn as usize % 3].connect_raw().query_text(&weight), "OK");
            }
        }));

        has_ended.store(true, Relaxed);
        assert!(moving.is_ok() && comparing.join().is_ok());
    });
}

/// A connection to Valkey, and one to each node except the one that joins and leaves.
struct ValkeyAndCluster {
    valkey: Wire,
    nodes: Vec<Wire>,
    rng: Rng,
    digest: String,
}

impl ValkeyAndCluster {
    fn new(valkey: SocketAddr, nodes: &[SocketAddr]) -> Self {
        let mut valkey = Wire::connect_resp3(valkey).0;
        let mut nodes = Vec::from_iter(nodes.iter().map(|addr| Wire::connect_resp3(*addr).0));
        let [digest, _] = [&mut valkey, &mut nodes[0]].map(|wire| {
            wire.query(&["FUNCTION", "LOAD", LIBRARY]);
            wire.query_text(&format!("SCRIPT LOAD {SCRIPT}"))
        });
        Self { valkey, nodes, rng: Rng::with_seed(0), digest }
    }

    fn any_node(&mut self) -> &mut Wire {
        let at = self.rng.usize(..self.nodes.len());
        &mut self.nodes[at]
    }

    fn select(&mut self, db: u8) {
        self.nodes
            .iter_mut()
            .chain([&mut self.valkey])
            .for_each(|wire| wire.assert_reply(&format!("SELECT {db}"), "+OK|"));
    }

    fn run_round(&mut self, seed: u64) {
        self.rng.seed(seed);
        let is_whole = seed.is_multiple_of(4);
        self.select(if is_whole { 8 } else { 0 });
        for _ in 0..8 {
            let calls = templates::random_pipeline(&mut self.rng, &self.digest, is_whole);
            self.assert_same_replies(&calls);
        }

        self.select(FLUSHED_DB);
        let keys = Vec::from_iter((0..500).map(|_| format!("k{} v", self.rng.u16(..))));
        self.assert_same_replies(&[ComparedCommand::parse(&format!("MSET {}", keys.join(" ")))]);

        // Scan only in some rounds: a scan needs one call for each range of slots with one owner, so it is slow.
        for line in
            templates::KEYSPACE_COMMAND_TEMPLATES.split(" , ").filter(|line| !line.starts_with('*') || seed % 32 == 8)
        {
            self.assert_same_replies(&[ComparedCommand::parse(line)]);
        }
    }

    fn assert_same_replies(&mut self, calls: &[ComparedCommand]) {
        let run = |wire: &mut Wire, lines: Vec<&str>| {
            if let [ComparedCommand { check: ReplyComparison::Scan, .. }] = calls {
                return vec![scan_to_end(wire, lines[0])];
            }
            wire.send_all(&lines);
            Vec::from_iter(lines.iter().map(|_| wire.reply().expect("a reply")))
        };

        let expected = run(&mut self.valkey, calls.iter().map(|call| &*call.for_valkey).collect());
        let found = run(self.any_node(), calls.iter().map(|call| &*call.line).collect());
        for (call, (expected, found)) in calls.iter().zip(expected.iter().zip(&found)) {
            assert_eq!(
                normalize_reply(found, call.check),
                normalize_reply(expected, call.check),
                "{} in {calls:?}",
                call.line
            );
        }
    }
}

/// The part of a reply that both servers must have in common.
fn normalize_reply(reply: &Value, check: ReplyComparison) -> String {
    let mut parts: Vec<String> = match reply {
        Value::Error(_) => return without_script_name(&text_of(reply)),
        Value::Array(items) | Value::Set(items) => items.iter().map(|item| normalize_reply(item, check)).collect(),
        Value::Map(pairs) => {
            pairs.iter().map(|(name, item)| normalize_reply(name, check) + &normalize_reply(item, check)).collect()
        }
        Value::Integer(0..) | Value::Bulk(_) | Value::Double(_) if check == ReplyComparison::Shape => {
            return "?".to_owned();
        }
        other => return format!("{other:?}"),
    };
    if check != ReplyComparison::Equal || !matches!(reply, Value::Array(_)) {
        parts.sort();
    }
    format!("[{}]", parts.join(" "))
}

/// Runs one call of a scan, with the cursor in place of `@`. Returns the next cursor, and the elements.
fn scan_page(wire: &mut Wire, line: &str, cursor: &str) -> (String, Vec<Value>) {
    wire.send_all(&[&line.replace('@', cursor)]);
    match &wire.reply().expect("a reply") {
        Value::Array(page) if let [cursor, Value::Array(elements)] = &page[..] => (text_of(cursor), elements.clone()),
        other => panic!("{line}: {other:?}"),
    }
}

fn scan_to_end(wire: &mut Wire, line: &str) -> Value {
    let (mut cursor, mut all) = scan_page(wire, line, "0");
    while cursor != "0" {
        let (next, elements) = scan_page(wire, line, &cursor);
        cursor = next;
        all.extend(elements);
    }
    all.sort_by_cached_key(text_of);
    all.dedup();
    Value::Array(all)
}

/// A slow scan of a collection whose members were added and removed out of order.
struct CollectionScan {
    line: String,
    cursor: String,
    seen: BTreeSet<String>,
}

impl CollectionScan {
    fn new(number: usize, pair: &mut ValkeyAndCluster) -> Self {
        let (add, remove, scan, words) =
            [("SADD", "SREM", "SSCAN", 1), ("HSET", "HDEL", "HSCAN", 2), ("ZADD", "ZREM", "ZSCAN", 2)][number % 3];
        let mut members =
            Vec::from_iter((0..2 * MEMBERS_PER_COLLECTION).map(|member| format!(" {member}").repeat(words)));
        pair.rng.shuffle(&mut members);

        pair.select(LONG_SCAN_DB);
        pair.assert_same_replies(&[ComparedCommand::parse(&format!("{add} c{number}{}", members.concat()))]);
        pair.assert_same_replies(&[ComparedCommand::parse(&format!(
            "{remove} c{number}{}",
            members[..MEMBERS_PER_COLLECTION].concat()
        ))]);

        let mut cursor = Self { line: format!("{scan} c{number} @"), cursor: "0".to_owned(), seen: BTreeSet::new() };
        cursor.scan_next_page(pair, MEMBERS_PER_COLLECTION / 2);
        cursor
    }

    fn scan_next_page(&mut self, pair: &mut ValkeyAndCluster, count: usize) {
        pair.select(LONG_SCAN_DB);
        let (cursor, members) = scan_page(pair.any_node(), &format!("{} COUNT {count}", self.line), &self.cursor);
        self.seen.extend(members.iter().map(text_of));
        if cursor == "0" {
            assert_eq!(std::mem::take(&mut self.seen).len(), MEMBERS_PER_COLLECTION, "{}", self.line);
        }
        self.cursor = cursor;
    }
}
