//! Random pipelines, each sent in one write, get the same replies from a cluster as from a single node.
//!
//! In the templates, `@` is a key of any node, and `^` is the key that the pipeline watches. Push messages are not
//! compared, because those of other nodes may be late.

use fastrand::Rng;
use rondache_protocol::{resp::value::Value, slot::slot_of};
use rondache_server::Node;
use rondache_test_kit::wire::Wire;

use super::{formed::FormedCluster, support::settings};

const SCRIPT: &str = "return(redis.call('INCR',KEYS[1]))";
const LIBRARY: &str =
    "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)";

/// Templates of pipeline steps that may also be sent between MULTI and EXEC.
const QUEUEABLE_STEPS: &[&str] = &[
    "GET @",
    "SET @ 5",
    "INCR @",
    "INCR ^",
    "HGETALL @",
    "MGET @ @ @",
    "MSET @ 1 @ 2",
    "DEL @ @",
    "RPUSH ^list x|BLPOP ^list 0",
    "SELECT 0",
    "SELECT 1",
    "UNWATCH",
    "EVAL <script> 1 @",
    "EVALSHA <sha> 1 @",
    "FCALL f 1 @",
    "PUBLISH nobody m",
    "INCR @|SPUBLISH nobody m|INCR @",
    "MGET ^ @|INCR ^",
    "GET ^|GET ^|INCR ^",
    "CLIENT SETNAME x",
    "CLIENT GETNAME",
    "GET",
];

const NON_QUEUEABLE_STEPS: &[&str] = &[
    "WATCH ^",
    "UNWATCH|WATCH ^",
    "MULTI|INCR @|DISCARD",
    "EXEC",
    "RESET",
    "HELLO 2",
    "HELLO 3",
    "AUTH app p",
    "CLIENT REPLY SKIP|INCR @",
    "CLIENT REPLY OFF|DEL @ @|MULTI|INCR @|EXEC|CLIENT REPLY ON",
    "CLIENT TRACKING ON NOLOOP",
    "CLIENT TRACKING OFF|SUBSCRIBE c|GET @|UNSUBSCRIBE",
    "CLIENT TRACKING OFF|INCR @|PUBLISH c m|SUBSCRIBE c|UNSUBSCRIBE",
    "CLIENT REPLY OFF|MULTI|INCR @|INCR @|EXEC|PUBLISH nobody m|CLIENT REPLY ON",
    "MULTI|INCR @|MGET @ @|EXEC|DEL @ @|MULTI|INCR @|INCR @|EXEC",
    "DBSIZE",
    "SCRIPT LOAD <script>",
    "RPUSH ^list x|BLPOP @empty ^list 0",
];

/// Generates the steps of a random pipeline. It uses only a few templates, so that each combination of them is likely.
fn generate_steps(rng: &mut Rng, keys: &[String], sha: &str) -> Vec<String> {
    let [queueable, others] =
        [QUEUEABLE_STEPS, NON_QUEUEABLE_STEPS].map(|all| rng.choose_multiple(all.iter().copied(), 4));
    let watched = &keys[rng.usize(..keys.len())];

    let step = |_| {
        let [first, second, other] = [&queueable, &queueable, &others].map(|from| from[rng.usize(..from.len())]);
        let mut step = match rng.u8(..8) {
            0 => "WATCH ^|SET ^ 7".to_owned(),
            1 | 2 => format!("MULTI|{first}|{second}|EXEC"),
            3 | 4 => first.to_owned(),
            _ => other.to_owned(),
        };

        while step.contains('@') {
            step = step.replacen('@', &keys[rng.usize(..keys.len())], 1);
        }
        step.replace('^', watched).replace("<script>", SCRIPT).replace("<sha>", sha)
    };

    (0..16).map(step).collect()
}

/// Runs the steps, and returns their replies and the final values of `keys`. Then deletes the keys, and resets the
/// connection.
fn run_steps(client: &mut Wire, steps: &[String], keys: &[String]) -> Vec<Value> {
    let take_keys = format!("MGET {0}|DEL {0}", keys.join(" "));
    client.send(&format!("{}|RESET|SELECT 1|{take_keys}|SELECT 0|{take_keys}|ECHO end", steps.join("|")));
    let describes_server = |reply: &Value| match reply {
        Value::Array(fields) => fields.first().and_then(Value::as_bytes) == Some(b"server"),
        Value::Map(fields) => fields.first().and_then(|(name, _)| name.as_bytes()) == Some(b"server"),
        _ => false,
    };
    let replies = std::iter::from_fn(|| client.reply()).take_while(|reply| reply.as_bytes() != Some(b"end"));
    replies.filter(|reply| !describes_server(reply)).collect()
}

#[test]
fn random_pipelines_get_the_replies_of_a_single_node() {
    let formed = FormedCluster::start(3, |_| {});
    let single = Node::start(settings()).expect("loopback has ports");
    let keys = [0, 1, 2].map(|at| {
        let mut keys = (0..1000).map(|number| format!("{{{number}}}"));
        keys.find(|key| formed.owner(slot_of(key.as_bytes())) == Some(at)).expect("each node has slots")
    });

    let mut clients = [formed.connect(0), Wire::connect(single.addr())];
    let [sha, _] = clients.each_mut().map(|client| {
        client.assert_reply("ACL SETUSER app on >p ~* &* +@all -incr", "+OK|");
        client.query(&["FUNCTION", "LOAD", LIBRARY]);
        client.query_text(&format!("SCRIPT LOAD {SCRIPT}"))
    });
    formed.wait_until("all nodes know the user", |formed| {
        formed.nodes.iter().all(|node| node.node().settings.load().users.get("app").is_some())
    });

    let mut find_difference = |steps: &[String]| {
        let [found, expected] = clients.each_mut().map(|client| run_steps(client, steps, &keys));
        (found != expected).then(|| format!("{}\ncluster: {found:?}\nsingle:  {expected:?}", steps.join("|")))
    };

    let first_seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    for seed in (first_seed..).take(800) {
        let mut steps = generate_steps(&mut Rng::with_seed(seed), &keys, &sha);
        let Some(mut difference) = find_difference(&steps) else { continue };

        for at in (0..steps.len()).rev() {
            let removed = steps.remove(at);
            match find_difference(&steps) {
                Some(shorter) => difference = shorter,
                None => steps.insert(at, removed),
            }
        }
        panic!("TEST_SEED={seed}, the entry node owns {}: {difference}", keys[0]);
    }

    single.shutdown();
}
