//! Messages reach the subscribers of every node.

use std::time::{Duration, Instant};

use rondache_peers::routing::Route;
use rondache_protocol::slot::slot_of;
use rondache_server::Settings;
use rondache_store::observer::EventClass;
use rondache_test_kit::wire::Wire;

use super::support::Cluster;

/// How long an UNSUBSCRIBE waits for other nodes, according to the guarantees.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(250);

/// Waits until the first node broadcasts to its peers, publishes once, and checks that `listener` gets `expected`.
fn publish_and_expect_message(cluster: &Cluster, line: &str, expected: &str, mut listener: Wire) {
    let mut publisher = cluster.connect(0);
    while !cluster.nodes[0].node().hub.broadcasts.has_peers() {
        std::thread::sleep(Duration::from_millis(1));
    }
    publisher.query_line(line);
    listener.expect(expected);
}

#[test]
fn a_published_message_reaches_subscribers_of_another_node() {
    let cluster = Cluster::start(2);
    let mut listener = cluster.connect(1);
    listener.assert_reply("SUBSCRIBE news", "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");
    publish_and_expect_message(
        &cluster,
        "PUBLISH news hello",
        "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n",
        listener,
    );
}

#[test]
fn a_message_of_a_shard_channel_reaches_subscribers_of_another_node() {
    let cluster = Cluster::start(2);
    let mut listener = cluster.connect(1);
    listener.assert_reply("SSUBSCRIBE news", "*3\r\n$10\r\nssubscribe\r\n$4\r\nnews\r\n:1\r\n");
    publish_and_expect_message(
        &cluster,
        "SPUBLISH news hello",
        "*3\r\n$8\r\nsmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n",
        listener,
    );
}

#[test]
fn a_keyspace_event_reaches_a_subscriber_once_on_either_port() {
    let events = |settings: &mut Settings| settings.notify_events = EventClass::KEYEVENT | EventClass::STRING;
    let cluster = Cluster::start_with(2, events);
    while !cluster.nodes[1].node().hub.broadcasts.has_peers() {
        std::thread::sleep(Duration::from_millis(1));
    }

    // A cluster client subscribes to keyspace events at every node, so each node sends it only its own events. A client
    // of the main port subscribes at one node, and must get the events of all nodes there.
    let redirect = |at: usize| Wire::connect(cluster.nodes[at].redirect_addrs()[0]);
    let mut plain = cluster.connect(0);
    let mut far = redirect(0);
    let mut near = redirect(1);
    for listener in [&mut plain, &mut far, &mut near] {
        listener.send_all(&["PSUBSCRIBE __keyevent*", "SUBSCRIBE end"]);
        (0..9).for_each(|_| drop(listener.read_line()));
        listener.expect("$3\r\nend\r\n:2\r\n");
    }

    let key = cluster.key_owned_by(1, 0);
    cluster.connect(1).send_all(&[&format!("SET {key} v"), "PUBLISH end x"]);

    let event = format!(
        "*4\r\n$8\r\npmessage\r\n$11\r\n__keyevent*\r\n$18\r\n__keyevent@0__:set\r\n${}\r\n{key}\r\n",
        key.len()
    );
    let end = "*3\r\n$7\r\nmessage\r\n$3\r\nend\r\n$1\r\nx\r\n";
    plain.expect(&format!("{event}{end}"));
    near.expect(&format!("{event}{end}"));
    far.expect(end);
}

#[test]
fn subscribers_of_all_nodes_are_counted() {
    let cluster = Cluster::start(3);
    let _listeners = [(0, "news"), (1, "news"), (2, "jobs")].map(|(at, channel)| {
        let mut listener = cluster.connect(at);
        listener.query_text(&format!("SUBSCRIBE {channel}"));
        listener
    });
    let mut client = cluster.connect(0);
    client.assert_reply("PUBSUB NUMSUB news none jobs", "*6|$4|news|:2|$4|none|:0|$4|jobs|:1|");
    client.assert_reply("PUBSUB CHANNELS|PUBSUB NUMSUB", "*2|$4|jobs|$4|news|*0|");
}

/// Repeats a request until it returns `count`.
fn wait_for_count(publisher: &mut Wire, line: &str, count: usize) {
    let began = Instant::now();
    while publisher.query_line(line) != format!(":{count}") {
        assert!(began.elapsed() < Duration::from_secs(20), "{line} never returns {count}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn publish_counts_the_subscribers_of_all_nodes_until_they_disconnect() {
    let cluster = Cluster::start(3);
    let subscribe = |at, line| {
        let mut listener = cluster.connect(at);
        listener.query_text(line);
        listener
    };
    let _local = subscribe(0, "SUBSCRIBE news");
    let _staying = ["SUBSCRIBE news", "SSUBSCRIBE news", "PSUBSCRIBE other*"].map(|line| subscribe(1, line));
    let leaving = [subscribe(1, "SUBSCRIBE news"), subscribe(2, "PSUBSCRIBE n*")];

    let mut publisher = cluster.connect(0);
    let script = format!("EVAL return(redis.call('publish','news','m')) 1 {}", cluster.key_owned_by(2, 0));
    wait_for_count(&mut publisher, &script, 4);
    wait_for_count(&mut publisher, "PUBLISH news m", 4);
    wait_for_count(&mut publisher, "SPUBLISH news m", 1);
    Wire::connect(cluster.nodes[0].redirect_addrs()[0]).assert_reply("PUBLISH news m", ":1|");

    drop(leaving);
    wait_for_count(&mut publisher, "PUBLISH news m", 2);
}

#[test]
fn subscription_beyond_the_limit_is_counted_once_the_others_have_ended() {
    let cluster = Cluster::start(2);
    let patterns = Vec::from_iter((0..100).map(|number| format!("{number}:*"))).join(" ");
    let mut listener = cluster.connect(1);

    listener.send(&format!("PSUBSCRIBE {patterns} news*|PUNSUBSCRIBE {patterns}"));

    wait_for_count(&mut cluster.connect(0), "PUBLISH news m", 1);
}

#[test]
fn subscription_is_not_counted_once_its_end_is_confirmed() {
    let cluster = Cluster::start(2);
    let mut publisher = cluster.connect(0);
    let before_remote_read = format!("UNSUBSCRIBE|GET {}", cluster.key_owned_by(0, 0));

    for (subscribe, publish, end, confirmation) in [
        ("SUBSCRIBE a", "PUBLISH a m", "UNSUBSCRIBE a", ":0|"),
        ("PSUBSCRIBE b*", "PUBLISH b m", "PUNSUBSCRIBE", ":0|"),
        ("SSUBSCRIBE c", "SPUBLISH c m", "SUNSUBSCRIBE c", ":0|"),
        ("SUBSCRIBE d", "PUBLISH d m", "MULTI|UNSUBSCRIBE|EXEC", ":0|"),
        ("SUBSCRIBE e", "PUBLISH e m", "RESET", "+RESET|"),
        ("SUBSCRIBE f", "PUBLISH f m", &before_remote_read, "_|"),
    ] {
        let (mut listener, _) = Wire::connect_resp3(cluster.nodes[1].addr());
        let began = Instant::now();
        listener.send(subscribe);
        wait_for_count(&mut publisher, publish, 1);

        listener.send(end);
        listener.read_until(confirmation);
        let may_have_timed_out = began.elapsed() >= CONFIRMATION_TIMEOUT;
        assert!(publisher.query_line(publish).starts_with(":0") || may_have_timed_out, "{end}");
    }
}

#[test]
fn shard_subscription_outlasts_the_move_of_its_slot_and_ends_where_it_began() {
    let cluster = Cluster::start(2);
    let redirect = |at: usize| cluster.nodes[at].redirect_addrs()[0];
    let slot = slot_of(b"news");
    let mut publisher = Wire::connect(redirect(1));

    for (route, end) in [
        (Route::Mine, "SUNSUBSCRIBE news"),
        (Route::Parked, "SUNSUBSCRIBE"),
        (Route::Down, "MULTI|SUNSUBSCRIBE news|EXEC"),
    ] {
        let (mut listener, _) = Wire::connect_resp3(redirect(0));
        cluster.set_route(0, slot, route);
        listener.assert_reply("SSUBSCRIBE news", ">3|$10|ssubscribe|$4|news|:1|");

        cluster.assign_slot(slot, 1);
        wait_for_count(&mut publisher, "SPUBLISH news m", 1);
        publisher.query_line("SPUBLISH news last");
        listener.read_until("last|");

        listener.send(end);
        listener.read_until("sunsubscribe|$4|news|:0|");
        listener.assert_reply("PUBSUB SHARDNUMSUB news", "*2|$4|news|:0|");
        assert!(listener.query_line("SSUBSCRIBE news").starts_with("-MOVED "));
    }
}
