//! Messages reach the subscribers of every node.

use rondache_server::Settings;
use rondache_store::observer::EventClass;
use rondache_test_kit::wire::Wire;

use super::support::Cluster;

/// Waits until the first node broadcasts to its peers, publishes once, and checks that `listener` gets `expected`.
fn publish_and_expect_message(cluster: &Cluster, line: &str, expected: &str, mut listener: Wire) {
    let mut publisher = cluster.connect(0);
    while !cluster.nodes[0].node().hub.broadcasts.has_peers() {
        std::thread::yield_now();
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
        std::thread::yield_now();
    }
    // A cluster client subscribes to keyspace events at every node, so each node sends it only its own events. A client
    // of the main port subscribes at one node, and must get the events of all nodes there.
    let redirect = |at: usize| Wire::connect(cluster.nodes[at].redirect_addrs()[0]);
    let (mut plain, mut far, mut near) = (cluster.connect(0), redirect(0), redirect(1));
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
