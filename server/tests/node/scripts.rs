//! Scripts and functions over real sockets.

use std::{
    fs,
    io::Read,
    time::{Duration, Instant},
};

use redis::{Commands, ErrorKind, RedisResult, Script, ServerErrorKind, Value, cmd};
use rondache_test_kit::{TEST_TIMEOUT, process::NodeProcess};

#[test]
fn scripts_run_by_text_and_by_digest() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let script = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
    let counts: Vec<i64> = (0..3).map(|_| script.key("n").arg(2).invoke(&mut client).expect("a count")).collect();
    assert_eq!(counts, [2, 4, 6]);
    let hash: String = cmd("SCRIPT").arg("LOAD").arg("return 'loaded'").query(&mut client).unwrap();
    assert_eq!(cmd("EVALSHA").arg(&hash).arg(0).query::<String>(&mut client).unwrap(), "loaded");
    let known: Vec<bool> = cmd("SCRIPT").arg("EXISTS").arg(&hash).arg("0".repeat(40)).query(&mut client).unwrap();
    assert_eq!(known, [true, false]);
    let _: () = cmd("SCRIPT").arg("FLUSH").query(&mut client).unwrap();
    let refusal = cmd("EVALSHA").arg(&hash).arg(0).query::<Value>(&mut client).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::Server(ServerErrorKind::NoScript));
}

#[test]
fn a_script_is_one_step_for_other_clients() {
    const ROUNDS: usize = 200;
    let node = NodeProcess::start_standalone(&[]);
    let script = "local a = redis.call('INCR', KEYS[1]) local b = redis.call('INCR', KEYS[2]) return a - b";

    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = node.connect();
                for _ in 0..ROUNDS {
                    let difference: i64 =
                        cmd("EVAL").arg(script).arg(2).arg("a").arg("b").query(&mut client).expect("a number");
                    assert_eq!(difference, 0);
                    let (a, b): (Option<i64>, Option<i64>) = client.mget(&["a", "b"]).unwrap();
                    assert_eq!(a, b);
                }
            });
        }
    });
}

/// Polls until `ask` returns a value.
fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Some(found) = ask() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn an_endless_script_can_be_killed_from_any_connection() {
    // With one worker, the connections share the thread that the script keeps busy.
    for threads in ["1", "4"] {
        let node = NodeProcess::start_standalone(&["--busy-reply-threshold", "50", "--threads", threads]);
        let mut others: Vec<_> = (0..4).map(|_| node.connect()).collect();
        let mut victim = node.connect();

        std::thread::scope(|scope| {
            let running = scope.spawn(move || {
                let endless = "while true do pcall(function() while true do redis.call('PING') end end) end";
                cmd("EVAL").arg(endless).arg(0).query::<Value>(&mut victim).unwrap_err().to_string()
            });
            for other in &mut others {
                wait_for("BUSY", || {
                    let reply: RedisResult<String> = cmd("GET").arg("k").query(other);
                    reply.err().filter(|error| error.code() == Some("BUSY"))
                });
            }

            let _: () = cmd("SCRIPT").arg("KILL").query(&mut others[0]).expect("the script is killed");
            let error = running.join().unwrap();
            assert!(error.contains("killed by user"), "{error}");
        });

        for other in &mut others {
            wait_for("an answer", || cmd("PING").query::<String>(other).ok());
        }
        let refusal = cmd("SCRIPT").arg("KILL").query::<Value>(&mut others[0]).unwrap_err();
        assert_eq!(refusal.code(), Some("NOTBUSY"));
    }
}

#[test]
fn functions_are_called_by_name() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let library = "#!lua name=counters\n\
                   redis.register_function('add', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)\n\
                   redis.register_function{function_name='peek', flags={'no-writes'}, \
                   callback=function(keys) return redis.call('GET', keys[1]) end}";

    assert_eq!(cmd("FUNCTION").arg("LOAD").arg(library).query::<String>(&mut client).unwrap(), "counters");
    assert_eq!(cmd("FCALL").arg("add").arg(1).arg("n").arg(5).query::<i64>(&mut client).unwrap(), 5);
    assert_eq!(cmd("FCALL_RO").arg("peek").arg(1).arg("n").query::<String>(&mut client).unwrap(), "5");
    let refusal = cmd("FCALL_RO").arg("add").arg(1).arg("n").arg(5).query::<Value>(&mut client).unwrap_err();
    assert!(refusal.to_string().contains("Can not execute a script with write flag"), "{refusal}");

    let dump: Vec<u8> = cmd("FUNCTION").arg("DUMP").query(&mut client).unwrap();
    let _: () = cmd("FUNCTION").arg("FLUSH").query(&mut client).unwrap();
    cmd("FCALL").arg("add").arg(1).arg("n").arg(5).query::<Value>(&mut client).expect_err("it is gone");
    let _: () = cmd("FUNCTION").arg("RESTORE").arg(dump).query(&mut client).unwrap();
    assert_eq!(cmd("FCALL").arg("ADD").arg(1).arg("n").arg(5).query::<i64>(&mut client).unwrap(), 10);
}

#[test]
fn unpack_of_a_huge_range_is_an_error() {
    let node = NodeProcess::start_standalone(&[]);
    let mut client = node.connect();
    let mut unpack = |range: &str| -> RedisResult<Vec<i64>> {
        cmd("EVAL").arg(format!("return {{unpack({{1, 2, 3}}, {range})}}")).arg(0).query(&mut client)
    };
    for range in ["-2, 2^31 - 1", "0, 2^31 - 1", "-2^31", "'-2147483648', '5'", "2^31, 2^32", "0/0, 2^31 - 2"] {
        assert!(unpack(range).unwrap_err().to_string().contains("too many results to unpack"), "{range}");
    }
    assert_eq!(unpack("2").unwrap(), [2, 3]);
    assert!(unpack("3, 2").unwrap().is_empty());
}

#[test]
fn sort_without_an_order_sorts_a_set_for_scripts() {
    let node = NodeProcess::start_standalone(&[]);
    let script = "redis.call('SADD', KEYS[1], 'c', 'a', 'b') return redis.call('SORT', KEYS[1], 'BY', 'none')";
    assert_eq!(Script::new(script).key("s").invoke::<Vec<String>>(&mut node.connect()).unwrap(), ["a", "b", "c"]);
}

#[test]
fn transaction_on_the_thread_of_an_endless_script_runs_whole_or_not_at_all() {
    let node = NodeProcess::start_standalone(&["--busy-reply-threshold", "10", "--threads", "1"]);
    let [mut runner, mut killer, mut ended, mut broken, mut opened] = [(); 5].map(|()| node.connect_raw());
    [&mut runner, &mut killer, &mut opened].into_iter().for_each(|wire| wire.assert_reply("PING", "+PONG|"));
    for wire in [&mut ended, &mut broken] {
        assert_eq!([wire.query_line("MULTI"), wire.query_line("INCR k")], ["+OK", "+QUEUED"]);
    }

    runner.send(r#"EVAL "while true do end" 0"#);
    wait_for("BUSY", || killer.query_line("PING").starts_with("-BUSY").then_some(()));
    assert!(ended.query_line("EXEC").starts_with("-EXECABORT Transaction discarded because of: BUSY"));
    assert!(broken.query_line("INCR k").starts_with("-BUSY"));
    assert_eq!(["MULTI", "DISCARD", "MULTI"].map(|line| opened.query_line(line)), ["+OK"; 3]);

    assert_eq!(killer.query_line("SCRIPT KILL"), "+OK");
    assert!(runner.read_line().contains("killed"));
    assert_eq!(ended.query_line("GET k"), "$-1");
    assert!(broken.query_line("EXEC").contains("previous errors"));
    assert_eq!(opened.query_line("INCR k"), "+QUEUED");
    opened.assert_reply("EXEC", "*1|:1|");
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn texts_of_scripts_evict_no_key() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "32mb"]);
    let mut wire = node.connect_raw();
    wire.assert_reply("SET k v", "+OK|");
    for number in 0..150 {
        let script = format!("return({number})--{}", "x".repeat(300_000));
        assert_eq!(wire.query_text(&format!("EVAL {script} 0")), number.to_string());
        wire.query(&["SCRIPT", "LOAD", &script]);
    }
    wire.assert_reply("SET other v|GET k", "+OK|$1|v|");
}

#[test]
fn client_gets_every_busy_reply_or_is_closed() {
    let node = NodeProcess::start_standalone(&["--busy-reply-threshold", "10", "--threads", "1"]);
    let [mut runner, mut killer, mut silent] = [(); 3].map(|()| node.connect_raw());
    [&mut runner, &mut killer, &mut silent].into_iter().for_each(|wire| wire.assert_reply("PING", "+PONG|"));

    runner.send(r#"EVAL "while true do end" 0"#);
    wait_for("BUSY", || killer.query_line("PING").starts_with("-BUSY").then_some(()));
    for _ in 0..35 {
        silent.send_bytes(&b"a\n".repeat(2000));
        killer.query_line("PING");
    }

    assert_eq!(killer.query_line("SCRIPT KILL"), "+OK");
    assert!(runner.read_line().contains("killed"));

    silent.send("QUIT");
    let mut replies = String::new();
    // The node may reset the connection.
    let _ = silent.reader().read_to_string(&mut replies);
    assert!(!replies.ends_with("+OK\r\n") || replies.lines().count() == 35 * 2000 + 1);
}

#[test]
fn command_takes_as_many_arguments_as_unpack_returns() {
    let node = NodeProcess::start_standalone(&[]);
    let script = "local t = {} for i = 1, 7999 do t[i] = i end return redis.call('RPUSH', KEYS[1], unpack(t))";
    assert_eq!(Script::new(script).key("list").invoke::<u32>(&mut node.connect()).unwrap(), 7999);
}

#[test]
fn function_that_is_loaded_between_a_save_and_sigterm_is_saved() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = NodeProcess::start_standalone(&["--dir", dir.path().to_str().unwrap(), "--save", "3600 1"]);
    let mut wire = node.connect_raw();
    wait_for("a save", || (wire.query_line("SAVE") == "+OK").then_some(()));
    wire.query(&["FUNCTION", "LOAD", "#!lua name=late\nredis.register_function('f', function() end)"]);
    node.terminate();
    assert!(node.wait().success());
    assert!(String::from_utf8_lossy(&fs::read(dir.path().join("dump.rdb")).unwrap()).contains("name=late"));
}
