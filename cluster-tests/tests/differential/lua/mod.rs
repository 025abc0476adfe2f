//! Compares the results and the errors of Lua's libraries. One run reports all functions that differ.

mod calls;

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use rondache_protocol::resp::value::Value;
use rondache_test_kit::{
    process::NodeProcess,
    wire::{Wire, encode_request},
};

use crate::differential::{
    accepted::{is_accepted_in_lua, without_script_name},
    seeds_until_deadline,
    valkey::Valkey,
};

const HARNESS: &str = include_str!("harness.lua");
/// The number of calls in one pipeline.
const CALLS_PER_PIPELINE: usize = 50;
/// The largest number of differences that are shown for each function.
const EXAMPLES_MAX: usize = 6;

#[test]
fn libraries_behave_as_in_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let node = NodeProcess::start_standalone(&[]);
    let [mut reference, mut subject] = [valkey.addr, node.addr()].map(|addr| Wire::connect_resp3(addr).0);

    // For each form of a call and each kind of difference, the shortest example.
    let mut differences: BTreeMap<&str, BTreeMap<[String; 2], String>> = BTreeMap::new();
    let mut seeds = seeds_until_deadline("lua").peekable();
    let mut count = 0;
    while seeds.peek().is_some() {
        let generate = |seed| (seed, calls::generate(&mut Rng::with_seed(seed)));
        let batch: Vec<_> = seeds.by_ref().take(CALLS_PER_PIPELINE).map(generate).collect();
        let requests: Vec<_> =
            batch.iter().map(|(_, (_, call))| encode_request(&["EVAL", &wrap_in_harness(call), "0"])).collect();
        reference.send_bytes(&requests.concat());
        subject.send_bytes(&requests.concat());
        count += batch.len();

        for (seed, (form, call)) in batch {
            let expected =
                read_normalized_reply(&mut reference).unwrap_or_else(|| panic!("Valkey ended after TEST_SEED={seed}"));
            let found =
                read_normalized_reply(&mut subject).unwrap_or_else(|| panic!("the node ended after TEST_SEED={seed}"));
            assert!(!expected.contains("Error compiling"), "{call} is not Lua: {expected}");

            if expected != found && !is_accepted_in_lua(&call, &expected, &found) {
                let example = format!("  {call}  -- seed {seed}\n    Valkey:   {expected}\n    Rondache: {found}\n");
                let kind = [outcome_category(&expected), outcome_category(&found)];
                let shortest = differences.entry(form).or_default().entry(kind).or_insert_with(|| example.clone());
                if example.len() < shortest.len() {
                    *shortest = example;
                }
            }
        }
    }
    eprintln!("lua: {count} calls");

    let section = |(form, kinds): (&&str, &BTreeMap<_, String>)| {
        let examples: BTreeSet<_> = kinds.values().map(|example| (example.len(), example.as_str())).collect();
        let examples: String = examples.iter().take(EXAMPLES_MAX).map(|(_, example)| *example).collect();
        format!("{form}: {} kinds\n{examples}", kinds.len())
    };
    assert!(differences.is_empty(), "differences:\n{}", differences.iter().map(section).collect::<String>());
}

fn wrap_in_harness(call: &str) -> String {
    match call.starts_with("return") {
        true => format!("{HARNESS}{call}"),
        false => format!("{HARNESS}return outcome(pcall(function() return all({call}) end))"),
    }
}

/// The next reply in a comparable form. `None`: the server has closed the connection.
fn read_normalized_reply(wire: &mut Wire) -> Option<String> {
    let text = match wire.reply()? {
        Value::Bulk(text) => text.escape_ascii().to_string().replace("\\'", "'").replace("\\\"", "\""),
        other => without_script_name(&format!("{other:?}")),
    };
    let names = ["Redis", "redis", "Valkey", "valkey"];
    Some(without_addresses(&names.iter().fold(text, |text, name| text.replace(name, "server"))))
}

/// Removes the memory addresses that `tostring` prints for tables and functions.
fn without_addresses(text: &str) -> String {
    let mut parts = text.split(": 0x");
    let first = parts.next().unwrap_or_default();
    let others = parts.map(|part| part.trim_start_matches(|letter: char| letter.is_ascii_hexdigit()));
    [first].into_iter().chain(others).collect::<Vec<_>>().join(": 0x")
}

/// Groups outcomes for the report. All successes share one category, as do errors that differ only in numbers and type
/// names.
fn outcome_category(outcome: &str) -> String {
    let text = if outcome.starts_with("returns") { "" } else { outcome.split(", got").next().unwrap_or_default() };
    text.chars().filter(char::is_ascii_alphabetic).collect()
}
