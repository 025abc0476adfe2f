//! Replies, errors and effects.

use rondache_config::settings::{DebugCommandAccess, Settings};

use super::HANDLERS;
use crate::executor::harness::{Harness, NOW, effects_of_last};

fn node_with_stream_and_group() -> Harness {
    let mut node = Harness::without_ttl_jitter();
    for line in ["XADD s 1-1 a 1", "XADD s 2-0 a 2", "XADD s 3-0 b 3", "XGROUP CREATE s g 0"] {
        node.run_flattened(line);
    }
    node.take_effects();
    node
}

#[test]
fn new_ids_follow_the_clock_and_the_last_id() {
    let mut node = Harness::without_ttl_jitter();
    let now = |seq| format!("{NOW}-{seq}");
    assert_eq!([node.run_flattened("XADD s * f v"), node.run_flattened("XADD s * f v")], [now(0), now(1)]);
    assert_eq!(node.run_flattened(&format!("XADD s {NOW}-* f v")), now(2));
    assert_eq!(node.run_flattened("XADD z 0-* f v"), "0-1");
    assert_eq!(node.run_flattened("XADD z 5 f v"), "5-0");
    assert_eq!(node.run_flattened("XADD z 9-* f v"), "9-0");
    assert!(node.run_flattened("XADD z 8-* f v").contains("equal or smaller"));
    node.run_flattened("XADD z 18446744073709551615-18446744073709551615 f v");
    assert!(node.run_flattened("XADD z * f v").contains("exhausted the last possible ID"));
}

#[test]
fn ranges_may_exclude_their_ends() {
    let mut node = node_with_stream_and_group();
    assert_eq!(node.run_flattened("XRANGE s - +"), "1-1 a 1 2-0 a 2 3-0 b 3");
    assert_eq!(node.run_flattened("XRANGE s (1-1 (3"), "2-0 a 2 3-0 b 3");
    assert_eq!(node.run_flattened("XREVRANGE s (3-0 -"), "2-0 a 2 1-1 a 1");
    assert_eq!(node.run("XREVRANGE s + - COUNT 1"), "*1|*2|$3|3-0|*2|$1|b|$1|3|");
    assert_eq!(node.run("XRANGE s - + COUNT 0"), "*-1|");
    assert_eq!(node.run("XRANGE none - + COUNT 0"), "*0|");
}

#[test]
fn invalid_arguments_are_refused_with_the_texts_of_valkey() {
    let mut node = node_with_stream_and_group();
    let invalid_id = "-ERR Invalid stream ID specified as stream command argument";
    let no_group = "-NOGROUP No such key 's' or consumer group 'none'";
    for (line, refusal) in [
        ("XADD s * f", "-ERR wrong number of arguments for 'xadd' command"),
        ("XADD s * f v f", "-ERR wrong number of arguments for 'xadd' command"),
        ("XADD s 0-0 f v", "-ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD s 1-2-* f v", invalid_id),
        ("XADD s + f v", invalid_id),
        ("XADD s MAXLEN -1 * f v", "-ERR The MAXLEN argument must be >= 0."),
        (
            "XADD s MAXLEN 5 MINID 5 * f v",
            "-ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
        ),
        ("XADD s LIMIT 0 * f v", "-ERR syntax error, LIMIT cannot be used without the special ~ option"),
        ("XTRIM s LIMIT 5", "-ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"),
        ("XTRIM s MAXLEN = 5 LIMIT 5", "-ERR syntax error, LIMIT cannot be used without the special ~ option"),
        ("XTRIM s LENGTH 5", "-ERR syntax error"),
        ("XRANGE s (+ +", invalid_id),
        ("XRANGE s (18446744073709551615-18446744073709551615 +", "-ERR invalid start ID for the interval"),
        ("XRANGE s - (0-0", "-ERR invalid end ID for the interval"),
        ("XSETID s 1-1", "-ERR The ID specified in XSETID is smaller than the target stream top item"),
        ("XSETID none 1-1", "-ERR no such key"),
        ("XREAD BLOCK 1.5 STREAMS s 0", "-ERR timeout is not an integer or out of range"),
        (
            "XREAD COUNT 1 STREAMS s s 0",
            "-ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
        ),
        ("XREAD NOACK STREAMS s 0", "-ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead."),
        ("XREADGROUP COUNT 1 NOACK STREAMS s >", "-ERR Missing GROUP option for XREADGROUP"),
        (
            "XREADGROUP GROUP none c STREAMS s >",
            "-NOGROUP No such key 's' or consumer group 'none' in XREADGROUP with GROUP option",
        ),
        ("XGROUP CREATE s g 0", "-BUSYGROUP Consumer Group name already exists"),
        (
            "XGROUP CREATE s h 0 MKSTREAMS",
            "-ERR unknown subcommand or wrong number of arguments for 'CREATE'. Try XGROUP HELP.",
        ),
        ("XGROUP CREATE s h 0 ENTRIESREAD -2", "-ERR value for ENTRIESREAD must be positive or -1"),
        ("XGROUP SETID s none 0", "-NOGROUP No such consumer group 'none' for key name 's'"),
        ("XGROUP CREATECONSUMER s", "-ERR wrong number of arguments for 'xgroup|createconsumer' command"),
        ("XPENDING s none", no_group),
        ("XPENDING s g - +", "-ERR syntax error"),
        ("XCLAIM s none c 0 1-1", no_group),
        ("XCLAIM s g c x 1-1", "-ERR Invalid min-idle-time argument for XCLAIM"),
        ("XCLAIM s g c 0 1-1 IDLE x", "-ERR Invalid IDLE option argument for XCLAIM"),
        ("XCLAIM s g c 0 1-1 NOW", "-ERR Unrecognized XCLAIM option 'NOW'"),
        ("XAUTOCLAIM s g c 0 0 COUNT 0", "-ERR COUNT must be > 0"),
        ("XINFO STREAM s ALL", "-ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP."),
        ("XINFO CONSUMERS s none", "-NOGROUP No such consumer group 'none' for key name 's'"),
        ("XACK s g x", invalid_id),
        ("XDEL s 1-1 x", invalid_id),
    ] {
        assert_eq!(node.run_flattened(line), refusal, "{line}");
    }

    assert!(node.run_flattened("XGROUP CREATE none g 0").contains("requires the key to exist"));
    assert_eq!((node.run_flattened("XLEN s"), node.run_flattened("EXISTS none")), (":3".to_owned(), ":0".to_owned()));
    assert_eq!(
        (node.run_flattened("XACK none g x"), node.run_flattened("XDEL none x")),
        (":0".to_owned(), ":0".to_owned())
    );
}

#[test]
fn entries_of_a_group_stay_pending_until_they_are_acknowledged() {
    let mut node = node_with_stream_and_group();
    assert_eq!(
        node.run("XREADGROUP GROUP g c COUNT 2 STREAMS s >"),
        "*1|*2|$1|s|*2|*2|$3|1-1|*2|$1|a|$1|1|*2|$3|2-0|*2|$1|a|$1|2|"
    );
    assert_eq!(node.run_flattened("XREADGROUP GROUP g d STREAMS s s > >"), "s 3-0 b 3");
    assert_eq!(node.run("XREADGROUP GROUP g d STREAMS s >"), "*-1|");
    assert_eq!(node.run_flattened("XPENDING s g"), ":3 1-1 3-0 c 2 d 1");

    node.run_flattened("XDEL s 1-1");
    assert_eq!(node.run("XREADGROUP GROUP g c STREAMS s 0"), "*1|*2|$1|s|*2|*2|$3|1-1|*-1|*2|$3|2-0|*2|$1|a|$1|2|");
    assert_eq!(node.run_flattened("XACK s g 1-1 3-0 9-9"), ":2");

    node.now += 10;
    assert_eq!(node.run_flattened("XPENDING s g - + 10"), "2-0 c :10 :2");
    assert_eq!(node.run_flattened("XPENDING s g IDLE 11 - + 10"), "");
    assert_eq!(node.run_flattened("XPENDING s g - + 10 d"), "");
    assert_eq!(node.run("XREADGROUP GROUP g d STREAMS s 0"), "*1|*2|$1|s|*0|");
}

#[test]
fn claimed_entries_change_their_consumer() {
    let mut node = node_with_stream_and_group();
    node.run_flattened("XREADGROUP GROUP g c STREAMS s >");
    node.run_flattened("XDEL s 2-0");
    node.now += 100;

    assert_eq!(node.run_flattened("XCLAIM s g d 200 1-1"), "");
    assert_eq!(node.run_flattened("XCLAIM s g d 100 1-1 2-0 9-9"), "1-1 a 1");
    assert_eq!(node.run_flattened("XPENDING s g - + 10"), "1-1 d :0 :2 3-0 c :100 :1");
    assert_eq!(node.run_flattened("XCLAIM s g d 0 3-0 JUSTID IDLE 7 RETRYCOUNT 9"), "3-0");
    assert_eq!(node.run_flattened("XPENDING s g - + 10 d"), "1-1 d :0 :2 3-0 d :7 :9");

    node.run_flattened("XACK s g 1-1");
    assert_eq!(node.run_flattened("XCLAIM s g c 0 1-1"), "");
    assert_eq!(node.run_flattened("XCLAIM s g c 0 1-1 FORCE JUSTID"), "1-1");

    assert_eq!(node.run_flattened("XAUTOCLAIM s g e 0 - COUNT 1"), "3-0 1-1 a 1");
    node.run_flattened("XDEL s 3-0");
    assert_eq!(node.run("XAUTOCLAIM s g e 0 2 JUSTID"), "*3|$3|0-0|*0|*1|$3|3-0|");
}

#[test]
fn streams_are_a_map_in_resp3() {
    let mut node = Harness::without_ttl_jitter().with_resp3();
    node.run_flattened("XADD s 1-1 f v");
    assert_eq!(node.run("XREAD STREAMS s none 0 0"), "%1|$1|s|*1|*2|$3|1-1|*2|$1|f|$1|v|");
    assert_eq!(node.run("XREAD STREAMS s $"), "_|");
    assert!(node.run("XINFO STREAM s").starts_with("%10|$6|length|:1|"));
}

#[test]
fn reader_waits_only_if_it_asks_for_that_and_finds_nothing() {
    let mut node = node_with_stream_and_group();
    assert_eq!(node.run_flattened("XREAD BLOCK 0 STREAMS s 2"), "s 3-0 b 3");
    assert_eq!(node.run_flattened("XREAD BLOCK 0 STREAMS s +"), "s 3-0 b 3");

    for waiting in [
        "XREAD BLOCK 0 STREAMS s $",
        "XREAD BLOCK 5 STREAMS none +",
        "XREAD BLOCK 5 STREAMS s 18446744073709551615-18446744073709551615",
    ] {
        assert_eq!(node.run_flattened(waiting), "(blocked)", "{waiting}");
    }

    node.run_flattened("XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(node.run_flattened("XREADGROUP GROUP g c BLOCK 0 STREAMS s >"), "(blocked)");
    assert_eq!(node.run("XREADGROUP GROUP g new BLOCK 0 STREAMS s 0"), "*1|*2|$1|s|*0|");
}

#[test]
fn effects_have_fixed_ids_and_exact_lengths() {
    assert_eq!(effects_of_last(&["XADD s * f v"]), [format!("XADD s {NOW}-0 f v")]);
    assert_eq!(effects_of_last(&["XADD s 1 f v", "XADD s MINID 2 3 f v"]), ["XADD s MAXLEN = 1 3-0 f v"]);
    assert_eq!(effects_of_last(&["XADD s 1 f v", "XADD s MAXLEN ~ 5 2-* f v"]), ["XADD s 2-0 f v"]);
    assert_eq!(effects_of_last(&["XADD s 1 f v", "XADD s 2 f v", "XTRIM s MINID 2"]), ["XTRIM s MAXLEN = 1"]);
    assert_eq!(effects_of_last(&["XADD s 1 f v", "XTRIM s MAXLEN 1"]), [""; 0]);
}

#[test]
fn reading_for_a_group_has_one_effect_per_stream() {
    let mut node = node_with_stream_and_group();
    for line in ["XADD t 7 f v", "XGROUP CREATE t g $"] {
        node.run_flattened(line);
    }
    node.take_effects();

    node.run_flattened("XREADGROUP GROUP g c COUNT 2 BLOCK 5 STREAMS s t > >");
    assert_eq!(node.take_effects(), ["XREADGROUP GROUP g c COUNT 2 STREAMS s >", "XGROUP CREATECONSUMER t g c"]);

    node.run_flattened("XREADGROUP GROUP g c NOACK STREAMS s >");
    assert_eq!(node.take_effects(), ["XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >"]);

    node.run_flattened("XREADGROUP GROUP g c STREAMS s 1-1");
    assert_eq!(node.take_effects(), ["XREADGROUP GROUP g c COUNT 1 STREAMS s 1-1"]);

    node.run_flattened("XREADGROUP GROUP g c STREAMS s 3-0");
    node.run_flattened("XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(node.take_effects(), [""; 0]);
}

#[test]
fn replica_has_the_same_streams_after_any_commands() {
    const WORDS: [&str; 34] = [
        "s", "s", "s", "g", "g", "h", "c", "d", "*", "5-*", "5", "6-1", "0", "0", "$", ">", ">", "-", "+", "f", "v",
        "MAXLEN", "MINID", "~", "1", "2", "COUNT", "GROUP", "STREAMS", "NOACK", "JUSTID", "FORCE", "IDLE", "CREATE",
    ];
    let harness = || {
        Harness::new(Settings { ttl_jitter_percent: 0, debug_command: DebugCommandAccess::Yes, ..Settings::default() })
    };

    for seed in 0..20 {
        let mut node = harness();
        let mut copy = harness();
        let mut rng = fastrand::Rng::with_seed(seed);

        for _ in 0..300 {
            for line in [
                "XADD s * f v",
                "XGROUP CREATE s g 0 MKSTREAM",
                "XREADGROUP GROUP g c COUNT 2 STREAMS s >",
                "XREADGROUP GROUP g d COUNT 1 STREAMS s 0",
                "XAUTOCLAIM s g d 2 0 COUNT 1",
                "XTRIM s MAXLEN 9",
            ] {
                if rng.u8(..4) == 0 {
                    node.run_flattened(line);
                }
            }

            let (name, _) = HANDLERS[rng.usize(..HANDLERS.len())];
            let words: Vec<&str> = (0..rng.usize(2..7)).map(|_| WORDS[rng.usize(..WORDS.len())]).collect();
            node.run_flattened(&format!("{name} {}", words.join(" ")));

            node.replicate_to(&mut copy);
            node.now += rng.u64(..3);
            copy.now = node.now;
        }

        let digest = node.run_flattened("DEBUG DIGEST-VALUE s g");
        assert_eq!(node.run_flattened("EXISTS s"), ":1");
        assert_eq!(digest, copy.run_flattened("DEBUG DIGEST-VALUE s g"), "seed {seed}");
        assert!(digest.starts_with('+') && !digest.starts_with(&format!("+{:040}", 0)), "{digest}");
    }
}
