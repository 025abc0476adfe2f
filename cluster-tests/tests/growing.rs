//! How adding nodes affects an application. `differential/moving` compares the replies of commands.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use rondache_test_kit::{
    ports,
    process::{ClusterProcess, NodeProcess, wait_until_slot_tables_agree},
    wire::Wire,
};

fn info_number(node: &NodeProcess, field: &str) -> usize {
    let info = node.connect_raw().query_text("INFO clients replication");
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).expect("a number")
}

fn wait_for_blocked(cluster: &mut ClusterProcess, count: usize) {
    let (first, others) = cluster.nodes.split_first_mut().expect("a node");
    first.wait_until("the clients wait at their owners", |first| {
        others.iter().chain([first]).map(|node| info_number(node, "blocked_clients")).sum::<usize>() == count
    });
}

#[test]
fn waiting_clients_keep_their_turns_and_scripts_stay_known_when_a_node_joins() {
    const QUEUES: usize = 40;

    let mut cluster = ClusterProcess::start(2, &[]);
    let mut control = cluster.nodes[0].connect_raw();
    let mut waiting = Vec::new();
    let digest = control.query_text("EVAL return(redis.sha1hex('return(7)')) 0");
    control.assert_reply(&format!("EVAL return(7) 0|EVALSHA {digest} 0"), ":7|:7|");

    for turn in 0..4 {
        for queue in 0..QUEUES {
            let mut client = cluster.nodes[turn % 2].connect_raw();
            client.send(&format!("BLPOP q{queue} 0"));
            waiting.push((client, turn));
        }
        wait_for_blocked(&mut cluster, waiting.len());
    }

    cluster.add();
    wait_until_slot_tables_agree(&mut cluster.nodes);
    wait_for_blocked(&mut cluster, waiting.len());

    (0..QUEUES).for_each(|queue| control.assert_reply(&format!("RPUSH q{queue} t0 t1 t2 t3"), ":4|"));
    for (mut client, turn) in waiting {
        client.read_until("|t");
        client.expect(&turn.to_string());
    }

    cluster.nodes[2]
        .wait_until("knows the script", |node| node.connect_raw().query_text(&format!("EVALSHA {digest} 0")) == "7");
}

#[test]
fn three_nodes_look_like_one_server() {
    let mut cluster = ClusterProcess::start(3, &[]);
    wait_until_slot_tables_agree(&mut cluster.nodes);
    let entry = &cluster.nodes[0];
    let other = &cluster.nodes[1];
    let mut client = entry.connect_raw();
    let mut redirected = Wire::connect(entry.redirect_addr());

    other.connect_raw().assert_reply("CONFIG SET slowlog-log-slower-than 0", "+OK|");
    client.assert_reply("CLIENT SETNAME shop", "+OK|");
    (0..300).for_each(|key| client.assert_reply(&format!("SET page:{key} v|SET other:{key} v"), "+OK|+OK|"));

    let log = other.connect_raw().query_text("SLOWLOG GET 100");
    let addr = client.clone_stream().local_addr().expect("an address");
    let found = [
        (log.contains("shop") && log.contains(&addr.to_string())).to_string(),
        info_number(entry, "connected_slaves").to_string(),
        redirected.query_text("INVALIDATE page:"),
        redirected.query_text("FLUSHDB"),
        client.query_text("DBSIZE"),
    ];
    assert_eq!(found, ["true", "1", "300", "OK", "0"]);
}

#[test]
fn single_node_names_what_a_cluster_will_refuse() {
    let refused = [
        ("RENAME a b", "RENAME (keys of several slots; from shop at 127.0.0.1)"),
        ("EVAL return(redis.call('GET','b')) 1 a", "undeclared keys"),
        ("EVAL return(redis.call('SCAN',0)) 0", "all keys in a script"),
        ("WATCH a|WATCH b|MULTI|EXEC", "WATCH over several slots"),
        ("MULTI|SUNION a b|EXEC", "SUNION"),
        ("COPY a b DB 1", "COPY (needs a single node"),
        ("SWAPDB 1 2", "SWAPDB (needs a single node"),
    ];

    let run = |node: &NodeProcess, lines: &str| {
        let mut client = node.connect_raw();
        client.send(&format!("CLIENT SETNAME shop|{lines}|PING"));
        client.read_until("+PONG|");
    };
    let wait_for_all = |node: &mut NodeProcess, list: &str| {
        for (_, text) in refused {
            node.wait_until(text, |node| node.status()[list].to_string().contains(text));
        }
    };

    let mut cluster = ClusterProcess::start(1, &[]);
    let single = &mut cluster.nodes[0];
    run(single, "SELECT 1|MGET a b|MULTI|DEL a b|EXEC|RENAME {t}a {t}b|KEYS *|SELECT 8|RENAME a b");
    refused.iter().for_each(|(lines, _)| run(single, lines));
    wait_for_all(single, "growth");

    let status = single.status();
    assert!(status["growth"]["obstacles"].as_array().is_some_and(|all| all.len() == 4), "{status}");
    assert!(status["growth"].to_string().contains("in database 1 a cluster would run, but isolate"), "{status}");
    assert!(!status["problems"].to_string().contains("refuse"), "{status}");

    cluster.add();
    cluster.wait_settled(2);
    assert!(cluster.nodes[0].log().contains("the cluster refuses"));
    cluster.nodes[0].connect_raw().assert_reply("CONFIG RESETSTAT", "+OK|");

    // Also run the script without keys, so that it runs on node 1. With the key `a` it may run on either node.
    run(&cluster.nodes[1], "EVAL return(redis.call('GET','b')) 0");
    refused.iter().for_each(|(lines, _)| run(&cluster.nodes[1], lines));
    wait_for_all(&mut cluster.nodes[1], "problems");
}

#[test]
fn second_node_waits_for_an_application_that_it_would_break_and_its_leave_mends_that() {
    let mut cluster = ClusterProcess::start(1, &[]);
    let first = &mut cluster.nodes[0];
    first.connect_raw().assert_reply(&["LMOVE a b LEFT LEFT"; 12].join("|"), &"$-1|".repeat(12));
    first.terminate();
    first.wait();
    first.start_again(&[]);
    first.wait_ready();
    let mut client = first.connect_raw();
    cluster.add();
    cluster.nodes.iter_mut().for_each(|node| node.wait_until("says why", |node| node.log().contains("must wait")));
    client.assert_reply("LMOVE a b LEFT LEFT", "$-1|");

    client.assert_reply("RONDACHE ADMIT", "+OK|");
    cluster.wait_settled(2);
    assert!(client.query_text("LMOVE a b LEFT LEFT").starts_with("CROSSSLOT"));
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait();
    cluster.nodes[0].wait_until("is alone", |node| node.log().contains("runs every command again"));
    client.assert_reply("SET a 1|WATCH a|WATCH b|MULTI|RENAME a b|EXEC", "+OK|+OK|+OK|+OK|+QUEUED|*1|+OK|");
    client.assert_reply("EVAL return(redis.call('INCR','b')) 0|SWAPDB 0 1", ":2|+OK|");

    // The application has lived with the errors, so it does not hold up a member's restart.
    client.assert_reply(&["LMOVE a b LEFT LEFT"; 12].join("|"), &"$-1|".repeat(12));
    cluster.restart(1);
    cluster.wait_settled(2);
    cluster.nodes[0].kill();
    cluster.nodes[1].connect_raw().assert_reply("SELECT 1|GET b", "+OK|$1|2|");
}

#[test]
fn former_member_that_must_wait_does_not_take_the_place_of_a_node_that_restarts() {
    let mut cluster = ClusterProcess::start(2, &[]);
    let stop = |node: &mut NodeProcess| {
        node.terminate();
        assert!(node.wait().success());
    };
    let restart_alone = |node: &mut NodeProcess| {
        let count = |node: &NodeProcess| node.log().matches("runs every command again").count();
        let before = count(node);
        node.start_again(&[]);
        node.wait_until("is alone", |node| count(node) > before);
    };

    cluster.nodes.iter_mut().rev().for_each(stop);
    restart_alone(&mut cluster.nodes[0]);
    cluster.nodes[0].connect_raw().assert_reply(&["SET a 1|RENAME a b"; 12].join("|"), &"+OK|".repeat(24));

    cluster.restart(1);
    cluster.nodes[1].wait_until("waits", |node| node.log().contains("must wait"));
    stop(&mut cluster.nodes[0]);
    cluster.nodes[1].leave_alone_for(Duration::from_secs(3));
    assert!(!cluster.nodes[1].log().contains("starting the cluster again"));

    restart_alone(&mut cluster.nodes[0]);
    cluster.nodes[0].connect_raw().assert_reply("RENAME b a", "+OK|");
}

#[test]
fn ids_pauses_and_waits_hold_in_the_whole_cluster() {
    let mut cluster = ClusterProcess::start(2, &[]);
    let [(mut first, id), (mut second, _)] = [0, 1].map(|at| Wire::connect_resp3(cluster.nodes[at].addr()));
    assert!(id < 1 << 53 && id.abs_diff(second.query_text("CLIENT ID").parse().expect("an id")) > 1 << 20);
    second.assert_reply(&format!("CLIENT KILL ID {id}"), ":0|");
    (0..50).for_each(|key| second.assert_reply(&format!("SET lock:{key} 1"), "+OK|"));
    first.assert_reply("CONFIG SET request-deadline 1s|CLIENT PAUSE 600000 WRITE", "+OK|+OK|");

    // The third node has not heard of the pause.
    cluster.add().wait_until("forwards", |node| {
        node.admin_get("/readyz").is_ok() && node.connect_raw().query_text("GET lock:1") == "1"
    });
    let mut writers = Vec::from_iter((0..30).map(|at| cluster.nodes[at % 3].connect_raw()));
    writers.iter_mut().zip(0..).for_each(|(writer, key)| writer.send(&format!("MULTI|SET k{key} v|EXEC")));
    cluster.nodes[2].leave_alone_for(Duration::from_secs(2));
    second.assert_reply("CONFIG SET request-deadline 20s|DBSIZE|CLIENT UNPAUSE", "+OK|:50|+OK|");
    writers.iter_mut().for_each(|writer| writer.expect("+OK|+QUEUED|*1|+OK|"));
    cluster.wait_settled(3);
    second.assert_reply("SET lock:new 1|WAIT 1 20000", "+OK|:1|");
}

/// Forwards bytes with the one-way delay of a 150 ms round trip, without limiting the bandwidth. Forwards nothing
/// before `not_before`.
fn forward_with_delay(mut from: TcpStream, mut to: TcpStream, not_before: Instant) {
    let (sender, receiver) = mpsc::sync_channel(1024);
    thread::spawn(move || {
        let mut buf = vec![0; 1 << 16];
        while let Ok(len @ 1..) = from.read(&mut buf) {
            _ = sender.send((Instant::now() + Duration::from_millis(75), buf[..len].to_vec()));
        }
    });

    thread::spawn(move || {
        for (due, bytes) in receiver {
            while let Some(rest) = due.max(not_before).checked_duration_since(Instant::now()) {
                thread::sleep(rest);
            }
            _ = to.set_nodelay(true).and_then(|()| to.write_all(&bytes));
        }
        _ = to.shutdown(Shutdown::Both);
    });
}

/// What the relays of [`start_high_latency_node`] share.
#[derive(Default)]
struct Relays {
    accepted: Vec<TcpStream>,
    /// For how long a new connection carries nothing.
    handshake_stall: Duration,
}

/// Starts a node whose bus is reached only through a relay that delays all traffic.
fn start_high_latency_node(seed: Option<&NodeProcess>, relays: Arc<Mutex<Relays>>) -> NodeProcess {
    let port = ports::find_free();
    let relay = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let advertised = format!("--advertise=127.0.0.1:{port}@{}", relay.local_addr().expect("an address").port());

    thread::spawn(move || {
        for outer in relay.incoming().map_while(Result::ok) {
            let Ok(inner) = TcpStream::connect((Ipv4Addr::LOCALHOST, port + ports::BUS_OFFSET)) else { continue };
            let mut relays = relays.lock().expect("no panic");
            relays.accepted.push(outer.try_clone().expect("a socket"));
            let not_before = Instant::now() + relays.handshake_stall;
            forward_with_delay(outer.try_clone().expect("a socket"), inner.try_clone().expect("a socket"), not_before);
            forward_with_delay(inner, outer, not_before);
        }
    });

    let join = seed.map(|seed| format!("--join={}", seed.addr()));
    let patience = "--suspicion-timeout=5s".to_owned();
    NodeProcess::start_on(port, &Vec::from_iter([advertised, patience].into_iter().chain(join)))
}

#[test]
fn join_of_a_distant_node_does_not_wait_for_each_round_trip() {
    let mut first = start_high_latency_node(None, Arc::default());
    first.wait_ready();
    let mut second = start_high_latency_node(Some(&first), Arc::default());
    let mut client = first.connect_raw();
    let began = Instant::now();
    // Keep the first node busy with PINGs, because a busy node hands its slots off at the slowest pace.
    second.wait_until("has its share", |second| {
        client.assert_reply(&["PING"; 300].join("|"), &"+PONG|".repeat(300));
        second.admin_get("/readyz").is_ok_and(|(code, _)| code == 200)
    });
    eprintln!("the join took {:?}", began.elapsed());
    assert!(began.elapsed() < Duration::from_secs(45));
}

#[test]
fn members_reconnect_with_handshakes_that_are_slow_but_within_the_suspicion_timeout() {
    let relays = Arc::new(Mutex::new(Relays::default()));
    let mut first = start_high_latency_node(None, relays.clone());
    first.wait_ready();
    let second = start_high_latency_node(Some(&first), relays.clone());
    let mut nodes = [first, second];
    wait_until_slot_tables_agree(&mut nodes);

    // As on a machine that is short of CPU time. By default a handshake may take 2 s.
    let stalling = Relays { accepted: Vec::new(), handshake_stall: Duration::from_millis(2100) };
    let before = std::mem::replace(&mut *relays.lock().expect("no panic"), stalling);
    before.accepted.iter().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    nodes[0].connect_raw().assert_reply("MSET a 1 b 2 c 3 d 4 e 5 f 6 g 7 h 8", "+OK|");
    nodes[1].connect_raw().assert_reply("EXISTS a b c d e f g h", ":8|");
    for log in nodes.map(|node| node.log()) {
        assert!(!log.contains("no answer in time") && !log.contains("is dead"), "{log}");
    }
}

#[test]
fn move_that_has_waited_since_before_the_first_join_loses_no_element() {
    let mut cluster = ClusterProcess::start(1, &[]);
    let mut workers = [(); 40].map(|()| cluster.nodes[0].connect_raw());
    workers.iter_mut().zip(0..).for_each(|(worker, at)| worker.send(&format!("BRPOPLPUSH s{at} d{} 0", 7 * at)));
    wait_for_blocked(&mut cluster, workers.len());

    cluster.nodes[0].connect_raw().assert_reply("RONDACHE ADMIT", "+OK|");
    cluster.add();
    wait_until_slot_tables_agree(&mut cluster.nodes);

    let mut control = cluster.nodes[0].connect_raw();
    for (worker, at) in workers.iter_mut().zip(0..) {
        control.assert_reply(&format!("RPUSH s{at} job"), ":1|");
        worker.reply();
        control.assert_reply(&format!("EXISTS s{at} d{}", 7 * at), ":1|");
    }
}
