//! Compares every command on keys with one Valkey, through any node, while slots move without a pause.
//!
//! One thread lets a node join and leave, and changes weights. The other runs rounds in spread databases and a whole
//! one. Keys and cursors stay from round to round, so that their slots move under them.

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

use self::templates::{Call, Check, LIBRARY, SCRIPT, TAGS};
use super::{accepted::without_script_name, number_from_env, seeds, valkey::Valkey};

/// The database that is flushed. The other databases keep their keys.
const FLUSHED_DB: u8 = 1;
/// The database of the collections whose scans last for several rounds.
const LASTING_DB: u8 = 2;
const MEMBERS: usize = 700;

#[test]
fn cluster_behaves_as_valkey_while_slots_move() {
    let Some(valkey) = Valkey::start() else { return };
    let mut cluster = ClusterProcess::start(3, &["--ttl-jitter", "0"]);
    let mut pair = Pair::new(valkey.addr, &cluster.addrs(&[0, 1, 2]));
    let mut cursors = Vec::from_iter((0..3 * TAGS).map(|number| Cursor::new(number, &mut pair)));
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let comparing = scope.spawn(|| {
            let first = number_from_env("TEST_SEED").unwrap_or(1);
            let rounds = (first..).take_while(|_| !has_ended.load(Relaxed)).map(|seed| {
                pair.round(seed);
                cursors[seed as usize % (3 * TAGS)].step(&mut pair, 40);
            });
            eprintln!("{} rounds while slots moved", rounds.count());
            cursors.iter_mut().for_each(|cursor| cursor.step(&mut pair, 10 * MEMBERS));
        });
        let moving = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for turn in seeds("moving").take_while(|_| !comparing.is_finished()) {
                cluster.join_and_leave();
                cluster.nodes.pop();
                let weight = format!("RONDACHE WEIGHT {}", 1 + turn % 2 * 2);
                assert_eq!(cluster.nodes[turn as usize % 3].wire().text(&weight), "OK");
            }
        }));
        has_ended.store(true, Relaxed);
        assert!(moving.is_ok() && comparing.join().is_ok());
    });
}

/// A connection to Valkey, and one to each node that stays.
struct Pair {
    valkey: Wire,
    nodes: Vec<Wire>,
    rng: Rng,
    digest: String,
}

impl Pair {
    fn new(valkey: SocketAddr, nodes: &[SocketAddr]) -> Self {
        let (mut valkey, mut nodes) =
            (Wire::connect_resp3(valkey).0, Vec::from_iter(nodes.iter().map(|addr| Wire::connect_resp3(*addr).0)));
        let [digest, _] = [&mut valkey, &mut nodes[0]].map(|wire| {
            wire.query(&["FUNCTION", "LOAD", LIBRARY]);
            wire.text(&format!("SCRIPT LOAD {SCRIPT}"))
        });
        Self { valkey, nodes, rng: Rng::with_seed(0), digest }
    }

    fn any_node(&mut self) -> &mut Wire {
        let at = self.rng.usize(..self.nodes.len());
        &mut self.nodes[at]
    }

    fn select(&mut self, db: u8) {
        self.nodes.iter_mut().chain([&mut self.valkey]).for_each(|wire| wire.call(&format!("SELECT {db}"), "+OK|"));
    }

    fn round(&mut self, seed: u64) {
        self.rng.seed(seed);
        let is_whole = seed.is_multiple_of(4);
        self.select(if is_whole { 8 } else { 0 });
        for _ in 0..8 {
            let calls = templates::pipeline(&mut self.rng, &self.digest, is_whole);
            self.compare(&calls);
        }
        self.select(FLUSHED_DB);
        let keys = Vec::from_iter((0..500).map(|_| format!("k{} v", self.rng.u16(..))));
        self.compare(&[Call::parse(&format!("MSET {}", keys.join(" ")))]);
        // Scan only in some rounds: a scan needs one call for each range of slots with one owner, so it is slow.
        for line in templates::ON_ALL_KEYS.split(" , ").filter(|line| !line.starts_with('*') || seed % 32 == 8) {
            self.compare(&[Call::parse(line)]);
        }
    }

    fn compare(&mut self, calls: &[Call]) {
        let run = |wire: &mut Wire, lines: Vec<&str>| {
            if let [Call { check: Check::Scan, .. }] = calls {
                return vec![scan_to_end(wire, lines[0])];
            }
            wire.send_all(&lines);
            Vec::from_iter(lines.iter().map(|_| wire.reply().expect("a reply")))
        };
        let expected = run(&mut self.valkey, calls.iter().map(|call| &*call.for_valkey).collect());
        let found = run(self.any_node(), calls.iter().map(|call| &*call.line).collect());
        for (call, (expected, found)) in calls.iter().zip(expected.iter().zip(&found)) {
            assert_eq!(essence(found, call.check), essence(expected, call.check), "{} in {calls:?}", call.line);
        }
    }
}

/// The part of a reply that both servers must have in common.
fn essence(reply: &Value, check: Check) -> String {
    let mut parts: Vec<String> = match reply {
        Value::Error(_) => return without_script_name(&text_of(reply)),
        Value::Array(items) | Value::Set(items) => items.iter().map(|item| essence(item, check)).collect(),
        Value::Map(pairs) => pairs.iter().map(|(name, item)| essence(name, check) + &essence(item, check)).collect(),
        Value::Integer(0..) | Value::Bulk(_) | Value::Double(_) if check == Check::Shape => return "?".to_owned(),
        other => return format!("{other:?}"),
    };
    if check != Check::Equal || !matches!(reply, Value::Array(_)) {
        parts.sort();
    }
    format!("[{}]", parts.join(" "))
}

/// Runs one call of a scan, with the cursor in place of `@`. Returns the next cursor, and the elements.
fn scan(wire: &mut Wire, line: &str, cursor: &str) -> (String, Vec<Value>) {
    wire.send_all(&[&line.replace('@', cursor)]);
    match &wire.reply().expect("a reply") {
        Value::Array(page) if let [cursor, Value::Array(elements)] = &page[..] => (text_of(cursor), elements.clone()),
        other => panic!("{line}: {other:?}"),
    }
}

fn scan_to_end(wire: &mut Wire, line: &str) -> Value {
    let (mut cursor, mut all) = scan(wire, line, "0");
    while cursor != "0" {
        let (next, elements) = scan(wire, line, &cursor);
        cursor = next;
        all.extend(elements);
    }
    all.sort_by_cached_key(text_of);
    all.dedup();
    Value::Array(all)
}

/// A slow scan of a collection whose members were added and removed out of order.
struct Cursor {
    line: String,
    cursor: String,
    seen: BTreeSet<String>,
}

impl Cursor {
    fn new(number: usize, pair: &mut Pair) -> Self {
        let (add, remove, scan, words) =
            [("SADD", "SREM", "SSCAN", 1), ("HSET", "HDEL", "HSCAN", 2), ("ZADD", "ZREM", "ZSCAN", 2)][number % 3];
        let mut members = Vec::from_iter((0..2 * MEMBERS).map(|member| format!(" {member}").repeat(words)));
        pair.rng.shuffle(&mut members);
        pair.select(LASTING_DB);
        pair.compare(&[Call::parse(&format!("{add} c{number}{}", members.concat()))]);
        pair.compare(&[Call::parse(&format!("{remove} c{number}{}", members[..MEMBERS].concat()))]);
        let mut cursor = Self { line: format!("{scan} c{number} @"), cursor: "0".to_owned(), seen: BTreeSet::new() };
        cursor.step(pair, MEMBERS / 2);
        cursor
    }

    fn step(&mut self, pair: &mut Pair, count: usize) {
        pair.select(LASTING_DB);
        let (cursor, members) = scan(pair.any_node(), &format!("{} COUNT {count}", self.line), &self.cursor);
        self.seen.extend(members.iter().map(text_of));
        if cursor == "0" {
            assert_eq!(std::mem::take(&mut self.seen).len(), MEMBERS, "{}", self.line);
        }
        self.cursor = cursor;
    }
}
