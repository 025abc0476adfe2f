//! A node names the applications that a cluster harms, and the settings that keep other nodes out.
//!
//! The requests have the shapes that the real libraries send. `frameworks/` runs Celery, RQ and BullMQ themselves.

use std::{fs, net::TcpStream, process::Command};

use rondache_test_kit::{
    ports,
    process::{ClusterProcess, NodeProcess, binary},
    programs,
};

const HOLDER: &str = "0b2f6c1e-5a3d-4c7b-9e10-7d8a4f2b6c55:31";
const PROBE: &str = r#"EVAL "redis.call('get', KEYS[1]) redis.call('get', KEYS[2])" 2 test1 test2"#;
const BATCH_SIZE: &str = "lockWatchdogBatchSize: 1";
const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// The output of `rondache doctor`, as one line.
fn doctor(node: &NodeProcess) -> String {
    let output = Command::new(binary()).args(["doctor", "--node", &node.addr().to_string()]).output().expect("it runs");
    Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ")
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in: {text}");
}

fn restart(node: &mut NodeProcess, arguments: &[String]) {
    node.terminate();
    node.wait();
    node.start_again(arguments);
    node.wait_ready();
}

#[test]
fn cluster_names_the_remedy_of_each_known_application_and_of_no_other() {
    let mut cluster = ClusterProcess::start(2, &["--whole-databases", "12"]);
    let node = &mut cluster.nodes[1];
    let mut client = node.connect_raw();
    client.assert_reply("CLIENT SETINFO LIB-NAME Lettuce", "+OK|");

    assert!(client.query_text(PROBE).starts_with("CROSSSLOT"));
    assert!(!node.status()["problems"].to_string().contains("in database"));

    let unknown_digest = "0".repeat(40);
    let session = "shop:sessions:0b2f6c1e-5a3d-4c7b-9e10-7d8a4f2b6c5";
    let known = [
        (&*format!("EVALSHA {unknown_digest} 2 a b 30000 {HOLDER} {HOLDER}:write"), BATCH_SIZE),
        (&*format!("EVAL return 4 a {{a}} b {{b}} 30000 1 {HOLDER} 1 {HOLDER}"), BATCH_SIZE),
        ("EVAL return 2 shop-a shop-b shop%- shop-tag:users:entries", "REDIS_CACHE_DB=12"),
        ("EVAL return 2 shop-queues:mail shop-queues:mail:notify job", "REDIS_QUEUE={default}"),
        (&*format!("RENAME {session}1 {session}2"), "rename-prefixes"),
        ("SINTER shop:people:name:ann shop:people:address.city:rome", "@RedisHash"),
        ("EVAL return 2 shop_kombu.binding.x shop_kombu.binding_deadlines", "result_backend with /12"),
        ("LMOVE rq:queue:mail rq:queue:mail:intermediate LEFT RIGHT", "rq worker"),
        ("EVAL return 2 shop:mail:meta shop:mail:marker", "prefix: '{bull}'"),
    ];
    for (request, remedy) in known {
        assert_says(&client.query_text(request), &["CROSSSLOT Keys in request don't hash to the same slot. ", remedy]);
        node.wait_until(remedy, |node| node.log().contains(remedy));
    }
    assert_says(&doctor(node), &known.map(|(_, remedy)| remedy));

    // With one entry, a flush is refused inside the script.
    let flush = "EVAL redis.call('ZREM',ARGV[2],1) 1 shop-a shop%- shop-tag:users:entries";
    assert_says(&client.query_text(flush), &["CROSSSLOT", "REDIS_CACHE_DB=12"]);

    let unknown = [
        &*format!("EVAL return 2 a b 30000 {HOLDER}"),
        "EVAL return 2 test1 test2",
        "EVAL return 2 queues:a queues:b",
        "SINTER user:1:friends user:2:followers",
        "SINTER user:ann:friends user:bob:friends",
        "SUNION tag:red tag:blue",
        "RENAME bull:a:b bear:a:b",
        "RENAME rq:1 rq:2",
    ];
    for request in unknown {
        assert_says(&client.query_text(request), &["a common hash tag"]);
    }
    assert_says(&node.connect_raw().query_text("SINTER car:colour:red car:make:fiat"), &["a common hash tag"]);
}

#[test]
fn one_call_means_not_yet_only_if_the_harm_is_silent() {
    let cluster = ClusterProcess::start(1, &[]);
    let node = &cluster.nodes[0];
    let answer_after = |requests: &str| {
        let mut client = node.connect_raw();
        client.send(&format!("CONFIG RESETSTAT|{requests}|PING"));
        client.read_until("+PONG|");
        doctor(node)
    };

    let lock = format!("EVAL return(1) 1 a 30000 {HOLDER}");
    let renewal = format!("EVAL return(2) 2 a b 30000 {HOLDER} {HOLDER}");
    assert_says(&answer_after(&lock), &["Yes, but note", BATCH_SIZE]);
    assert_says(&answer_after(&renewal), &["Not yet", "Redisson", "second holder", BATCH_SIZE]);
    assert_says(&answer_after(&format!("SELECT 8|{PROBE}|{renewal}")), &["Yes: "]);
    assert_says(&answer_after("EVAL return 2 test1 test2"), &["Yes, but note"]);

    let login = "SET spring:session:a 1|RENAME spring:session:a spring:session:b";
    assert_says(&answer_after(login), &["Yes: "]);
    // Now the new name is taken.
    assert_says(&answer_after(login), &["Yes, but note", "RENAME"]);

    let partly_known = "LMOVE rq:queue:a b LEFT LEFT|LMOVE a b LEFT LEFT";
    assert_says(&answer_after(partly_known), &["Yes, but note", "RQ"]);
    assert_says(&answer_after(&[partly_known; 5].join("|")), &["Not yet"]);

    let answer = answer_after(&format!("CLIENT SETNAME {}|RENAME rq:job:private b", "x".repeat(5000)));
    assert_says(&answer, &["xxx at 127.0.0.1"]);
    assert!(!answer.contains(&"x".repeat(100)) && !answer.contains("private"), "{answer}");
}

#[test]
fn start_of_redisson_keeps_a_second_node_waiting_also_after_a_restart() {
    let mut cluster = ClusterProcess::start(1, &[]);
    cluster.nodes[0].connect_raw().assert_reply(PROBE, "$-1|");
    restart(&mut cluster.nodes[0], &[]);
    assert_says(&doctor(&cluster.nodes[0]), &["Not yet", BATCH_SIZE]);

    cluster.add().wait_until("says why it waits", |node| node.log().contains(BATCH_SIZE));
    programs::run(Command::new(binary()).args(["admit", "--node", &cluster.nodes[0].addr().to_string()]), b"");
    cluster.wait_settled(2);
    assert_says(&doctor(&cluster.nodes[1]), &["Redisson", "restart the application", "CONFIG RESETSTAT"]);
}

#[test]
fn start_of_redisson_counts_also_if_its_user_may_not_read_the_keys() {
    let mut cluster = ClusterProcess::start(1, &[]);
    let mut client = cluster.nodes[0].connect_raw();
    client.assert_reply("ACL SETUSER shop on >word ~shop:* +@all|AUTH shop word", "+OK|+OK|");

    assert_says(&client.query_text(PROBE), &["NOPERM"]);
    assert_says(&doctor(&cluster.nodes[0]), &["Not yet", BATCH_SIZE]);

    client.assert_reply("CONFIG RESETSTAT", "+OK|");
    cluster.add();
    cluster.wait_settled(2);
    assert_says(&client.query_text(PROBE), &["CROSSSLOT"]);
    assert_says(&client.query_text("EVAL return 2 test1 test2"), &["NOPERM"]);
}

#[test]
fn node_with_redis_configuration_says_what_keeps_other_nodes_out() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("redis.conf");
    let with_file = |text: &str| {
        fs::write(&file, text).expect("a file");
        let mut command = Command::new(binary());
        command.arg(&file);
        command
    };

    let addr = ([127, 0, 0, 1], ports::find_free()).into();
    let renaming = with_file("rename-command FLUSHDB \"\"\nrename-command KEYS hidden\n");
    let mut first = NodeProcess::start_with(renaming, addr, &[]);
    first.wait_until("listens", |node| TcpStream::connect(node.addr()).is_ok());
    first.connect_raw().assert_reply("SET a 1|SAVE", "+OK|+OK|");

    let denial = "ACL SETUSER default -flushdb -keys";
    let answer = doctor(&first);
    assert_says(&answer, &["Not yet", "remove rename-command", denial, "RONDACHE_CLUSTER_SECRET"]);
    assert!(!answer.contains("hidden"), "{answer}");

    first.kill();
    let mut mended = with_file("");
    mended.env("RONDACHE_CLUSTER_SECRET", SECRET);
    first.start_again_with(mended, &[]);
    first.wait_ready();
    first.connect_raw().assert_reply(denial, "+OK|");
    assert_says(&doctor(&first), &["Yes: ", "on this machine"]);

    let mut second = NodeProcess::start(&[format!("--join={addr}"), format!("--cluster-secret={SECRET}")]);
    second.wait_ready();
    second.connect_raw().assert_reply("GET a|FLUSHDB", "$1|1|-NOPERM");
}

#[test]
fn node_with_an_unusual_bus_port_says_how_to_join_it() {
    let first = NodeProcess::start_standalone(&[]);
    let bus_port = first.configured_addr("bus-listen").port();

    // The system has chosen both ports, so by chance they may have the usual distance.
    if bus_port.checked_sub(first.port()) != Some(ports::BUS_OFFSET) {
        assert_says(&doctor(&first), &[&format!("--join {}@{bus_port}", first.addr())]);
    }
}
