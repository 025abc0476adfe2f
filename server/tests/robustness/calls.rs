//! Every command with random arguments.

use rondache_protocol::{
    command::{self, BeginSearch, CommandSpec, Flags},
    resp::value::Value,
};
use rondache_test_kit::wire::{Wire, text_of};

use super::victim::NodeUnderTest;

/// Commands that return more or less than one reply, or end the connection or the node, by design.
const SKIPPED_COMMANDS: [&str; 11] = [
    "shutdown",
    "quit",
    "monitor",
    "debug",
    "subscribe",
    "psubscribe",
    "ssubscribe",
    "unsubscribe",
    "punsubscribe",
    "sunsubscribe",
    "wait",
];

/// Subcommands that would disturb the test itself.
const SKIPPED_SUBCOMMANDS: [(&str, &str); 6] = [
    ("client", "kill"),
    ("client", "pause"),
    ("client", "reply"),
    ("config", "set"),
    ("config", "rewrite"),
    ("rondache", "stop"),
];

/// Commands that create keys of all types. They are sent repeatedly, because random commands delete and rename keys.
const KEY_SETUP_COMMANDS: [&str; 17] = [
    "SELECT 0",
    "SHIELD SET s LOADS 1 WAIT 0",
    "SET s1 value",
    "SET s2 12",
    "SET {t}s 1.5",
    "RPUSH l1 a b c 1 2 3",
    "RPUSH {t}l 3 1 2",
    "SADD set1 a b c",
    "SADD {t}set 1 2 3",
    "HSET h1 f v g 5",
    "HSET {t}h f 1.5",
    "ZADD z1 1 a 2 b 3 c",
    "ZADD {t}z 0 a 0 b 0 c",
    "PFADD hll a b c",
    "XADD x1 * f v g 5",
    "XADD {t}x * f v",
    "XGROUP CREATE x1 a 0",
];

const KEYS: [&str; 16] = [
    "s1", "s2", "{t}s", "l1", "{t}l", "set1", "{t}set", "h1", "{t}h", "z1", "{t}z", "hll", "x1", "{t}x", "none",
    "{t}none",
];

/// Arguments that are special for some command, and huge numbers, which must not cause a huge amount of work.
const INTERESTING_ARGUMENTS: &str = "0 1 -1 2 3 -2 7 10 85 100 180 16384 1.5 -0.0 9223372036854775807 -9223372036854775808 4294967296 \
    18446744073709551616 1e308 inf -inf nan (1 [a - + * a f nosort ~ = > $ 1-1 5-* m km i8 u63 i64 u64 #1";

/// A random argument. The options come from the command's own syntax, so a new command needs no change here.
fn random_argument(spec: &CommandSpec, rng: &mut fastrand::Rng) -> Vec<u8> {
    let words = spec.syntax.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    let options = Vec::from_iter(words.filter(|word| word.starts_with(char::is_uppercase)));
    match rng.u8(..20) {
        0 => (0..rng.usize(..40)).map(|_| rng.u8(..)).collect(),
        1 => vec![b'x'; rng.usize(..3000)],
        2 => Vec::new(),
        3..=5 => KEYS[rng.usize(..KEYS.len())].into(),
        6..=11 if !options.is_empty() => options[rng.usize(..options.len())].into(),
        _ => rng.choice(Vec::from_iter(INTERESTING_ARGUMENTS.split(' '))).expect("a value").into(),
    }
}

/// A call with a valid number of arguments. Most of its keys exist.
fn random_call(spec: &CommandSpec, rng: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    let mut args = vec![spec.name.as_bytes().to_vec()];
    if !spec.subcommands.is_empty() && rng.u8(..10) > 0 {
        let subcommand = &spec.subcommands[rng.usize(..spec.subcommands.len())];
        args.push(subcommand.name.into());
        return append_random_arguments(args, subcommand, rng);
    }
    append_random_arguments(args, spec, rng)
}

fn append_random_arguments(mut args: Vec<Vec<u8>>, spec: &CommandSpec, rng: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    let least = usize::from(spec.arity.unsigned_abs());
    let argc = if spec.arity < 0 { least + rng.usize(..8) } else { least };
    let begins: Vec<usize> = spec
        .keys
        .iter()
        .filter_map(|keys| match keys.begin {
            BeginSearch::Index(at) => usize::try_from(at).ok(),
            _ => None,
        })
        .collect();

    while args.len() < argc {
        let is_key = begins.contains(&args.len());
        args.push(if is_key && rng.u8(..10) > 0 {
            KEYS[rng.usize(..KEYS.len())].into()
        } else {
            random_argument(spec, rng)
        });
    }
    args
}

fn is_skipped_command(args: &[Vec<u8>]) -> bool {
    let is = |at: usize, name: &str| args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    SKIPPED_COMMANDS.iter().any(|name| is(0, name))
        || SKIPPED_SUBCOMMANDS.iter().any(|(name, sub)| is(0, name) && is(1, sub))
}

fn format_call(args: &[Vec<u8>]) -> String {
    args.iter().map(|arg| format!("\"{}\"", arg.escape_ascii())).collect::<Vec<_>>().join(" ")
}

/// Sends a call and reads its reply. A call that may block is sent in a transaction, where it returns at once.
fn send_call(wire: &mut Wire, args: &[Vec<u8>], may_block: bool) {
    let replies = if may_block {
        vec![wire.query(&["MULTI"]), wire.query(args), wire.query(&["EXEC"])]
    } else {
        vec![wire.query(args)]
    };
    for reply in replies {
        let reply = reply.unwrap_or_else(|| panic!("the connection was closed by {}", format_call(args)));
        assert!(!text_of(&reply).contains("internal error"), "{}", format_call(args));
    }
}

/// Sends several calls as one transaction.
fn send_transaction(wire: &mut Wire, calls: &[Vec<Vec<u8>>]) {
    let shown = || calls.iter().map(|args| format_call(args)).collect::<Vec<_>>().join(", ");
    assert_eq!(wire.query_text("MULTI"), "OK");
    for args in calls {
        assert!(wire.query(args).is_some(), "the connection was closed by {}", shown());
    }
    let reply = wire.query(&["EXEC"]).unwrap_or_else(|| panic!("the connection was closed by {}", shown()));
    assert!(!text_of(&reply).contains("internal error"), "{}", shown());
}

fn call_randomly(wire: &mut Wire, seed: u64, calls: usize) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let specs: Vec<&CommandSpec> = command::all().collect();
    for number in 0..calls {
        if number % 50 == 0 {
            for line in KEY_SETUP_COMMANDS {
                let words: Vec<&str> = line.split(' ').collect();
                assert!(wire.query(&words).is_some(), "{line} closed the connection");
            }
        }

        let spec = specs[rng.usize(..specs.len())];
        let args = random_call(spec, &mut rng);
        if !is_skipped_command(&args) {
            send_call(wire, &args, spec.flags.contains(Flags::BLOCKING));
        }
    }
}

#[test]
fn every_command_without_arguments_gets_a_reply() {
    let victim = NodeUnderTest::start();
    for spec in command::all().filter(|spec| spec.name != "shutdown" && spec.name != "quit") {
        let mut wire = victim.connect();
        let reply = wire.query(&[spec.name]).unwrap_or_else(|| panic!("{} closed the connection", spec.name));
        let reply = text_of(&reply);
        if !spec.accepts_arg_count(1) {
            let arity_error = format!("ERR wrong number of arguments for '{}' command", spec.name);
            assert_eq!(reply, arity_error);
        }
        assert!(!reply.contains("internal error") && !reply.contains("unknown command"), "{}: {reply}", spec.name);
    }
}

#[test]
fn every_subcommand_without_arguments_gets_a_reply() {
    let victim = NodeUnderTest::start();
    let subcommands = command::all().flat_map(|spec| spec.subcommands.iter().map(move |sub| (spec, sub)));
    for (spec, subcommand) in subcommands {
        let args = [spec.name.as_bytes().to_vec(), subcommand.name.as_bytes().to_vec()];
        if is_skipped_command(&args) && subcommand.accepts_arg_count(2) {
            continue;
        }

        let mut wire = victim.connect();
        let reply = wire.query(&args).unwrap_or_else(|| panic!("{} closed the connection", format_call(&args)));
        let is_error = matches!(reply, Value::Error(_));
        let reply = text_of(&reply);
        let is_refused = is_error && (reply.contains("internal error") || reply.contains("unknown"));
        assert!(!is_refused, "{}: {reply}", format_call(&args));

        if !subcommand.accepts_arg_count(2) {
            let name = format!("{}|{}", spec.name, subcommand.name);
            assert_eq!(reply, format!("ERR wrong number of arguments for '{name}' command"));
        }
    }
}

#[test]
#[ignore = ".ci/ignored long"]
fn every_command_with_random_arguments_gets_a_reply() {
    let seed = fastrand::u64(..);
    eprintln!("seed {seed}");
    let victim = NodeUnderTest::start();
    call_randomly(&mut victim.connect(), seed, 30_000);
    call_randomly(&mut victim.connect_as_cluster_client(), seed, 10_000);
    assert!(victim.rss_bytes() < 512 << 20, "{} bytes", victim.rss_bytes());
}

#[test]
#[ignore = ".ci/ignored long"]
fn random_commands_of_several_clients_get_replies() {
    let seed = fastrand::u64(..);
    eprintln!("seed {seed}");
    let victim = NodeUnderTest::start_with(&["--threads", "2"]);
    std::thread::scope(|scope| {
        let victim = &victim;
        for client in 0..4 {
            scope.spawn(move || call_randomly(&mut victim.connect(), seed.wrapping_add(client), 2_500));
        }
    });
}

#[test]
#[ignore = ".ci/ignored long"]
fn random_commands_in_a_transaction_get_replies() {
    let seed = fastrand::u64(..);
    eprintln!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);

    let victim = NodeUnderTest::start();
    let mut wire = victim.connect();
    // Keep the transactions short, because one call that cannot be queued aborts the whole transaction.
    let ends_queue = ["multi", "exec", "discard", "reset", "hello", "auth"];
    let specs: Vec<&CommandSpec> = command::all().filter(|spec| !ends_queue.contains(&spec.name)).collect();

    for _ in 0..3000 {
        let calls = (0..rng.usize(1..4)).map(|_| random_call(specs[rng.usize(..specs.len())], &mut rng));
        let calls: Vec<_> = calls.filter(|args| !is_skipped_command(args)).collect();
        send_transaction(&mut wire, &calls);
    }
}
