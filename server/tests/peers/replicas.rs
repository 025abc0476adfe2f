//! Replicas as clients see them: writes that wait for acknowledgements, reads from replicas, and writes that need a
//! quorum.

use rondache_config::parameters;
use rondache_protocol::resp::request::RequestLimits;

use super::formed::FormedCluster;

fn require_one_write_ack(settings: &mut rondache_server::Settings) {
    settings.cluster.write_acks = 1;
}

#[test]
fn acknowledged_write_is_on_the_replica_through_any_node() {
    let formed = FormedCluster::start(2, require_one_write_ack);
    for number in 0..40 {
        let at = number % 2;
        let key = format!("w{number}");
        let slot = rondache_protocol::slot::slot_of(key.as_bytes());
        formed.connect(at).assert_reply(&format!("SET {key} v{number}"), "+OK\r\n");
        let replica = formed.replica(slot).expect("the slot has a replica");
        let mut reader = formed.connect_to_redirect_port(replica);
        reader.assert_reply("READONLY", "+OK\r\n");
        let value = format!("v{number}");
        reader.assert_reply(&format!("GET {key}"), &format!("${}\r\n{value}\r\n", value.len()));
    }
}

#[test]
fn pipeline_keeps_its_order_while_writes_wait_for_acknowledgements() {
    let formed = FormedCluster::start(3, require_one_write_ack);
    for at in 0..3 {
        let mut client = formed.connect(at);
        let mut lines = Vec::new();
        let mut expected = String::new();
        for number in 0..100 {
            lines.extend([format!("SET p{number} {number}"), format!("INCR p{number}"), format!("ECHO e{number:03}")]);
            lines.extend(["MULTI".to_owned(), format!("INCR p{number}"), format!("INCR p{number}"), "EXEC".to_owned()]);
            expected += &format!("+OK\r\n:{}\r\n$4\r\ne{number:03}\r\n", number + 1);
            expected += &format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:{}\r\n:{}\r\n", number + 2, number + 3);
        }

        client.send_all(&lines.iter().map(String::as_str).collect::<Vec<_>>());
        client.expect(&expected);
    }
}

#[test]
fn blocked_pop_waits_for_the_acknowledgement() {
    let formed = FormedCluster::start(2, require_one_write_ack);
    let key = formed.key_with_owner_and_replica(0, 1);
    for at in 0..2 {
        let mut waiting = formed.connect(at);
        let mut pushing = formed.connect(1 - at);
        waiting.send_all(&[&format!("BLPOP {key} 0")]);
        formed.wait_until("it waits", |formed| !formed.nodes[0].node().blocked.is_empty());
        pushing.assert_reply(&format!("RPUSH {key} a"), ":1\r\n");
        waiting.expect(&format!("*2\r\n${}\r\n{key}\r\n$1\r\na\r\n", key.len()));
    }
}

#[test]
fn wait_counts_replicas_with_the_connections_writes() {
    let formed = FormedCluster::start(2, |_| {});
    for at in 0..2 {
        let mut client = formed.connect(at);
        client.assert_reply(&format!("SET {} 1", formed.key_with_owner_and_replica(0, 1)), "+OK\r\n");
        client.assert_reply(&format!("SET {} 1", formed.key_with_owner_and_replica(1, 0)), "+OK\r\n");
        client.assert_reply("WAIT 1 20000", ":1\r\n");
        client.send_all(&[&format!("INCR {}", formed.key_with_owner_and_replica(0, 1)), "WAIT 1 20000", "ECHO after"]);
        client.read_line();
        client.expect(":1\r\n$5\r\nafter\r\n");
    }
}

#[test]
fn wait_returns_the_present_count_at_its_timeout() {
    let formed = FormedCluster::start(2, |_| {});
    for at in 0..2 {
        let mut client = formed.connect(at);
        let key = formed.key_with_owner_and_replica(0, 1);
        client.send_all(&[&format!("SET {key} 1"), "WAIT 2 2000", &format!("GET {key}")]);
        client.expect("+OK\r\n:1\r\n$1\r\n1\r\n");
        assert!(client.query_line("WAIT 1 -1").starts_with("-ERR timeout is negative"));
    }
}

#[test]
#[ignore = ".ci/ignored large"]
fn longest_accepted_value_is_forwarded_and_replicated() {
    let formed = FormedCluster::start(2, |settings| {
        parameters::lookup("proto-max-bulk-len").unwrap().set(settings, "2gb").unwrap();
        settings.query_buffer_len_max = 1 << 31;
        settings.cluster.request_deadline_ms = 60_000;
        settings.cluster.suspicion_ms = 60_000;
    });
    let mut client = formed.connect(1);
    let key = formed.key_with_owner_and_replica(0, 1);
    let len = RequestLimits::BULK_LEN_CEILING;
    client.transport().set_read_timeout(Some(10 * rondache_test_kit::TEST_TIMEOUT)).unwrap();

    let reply = client.query(&["SET", &key, &"v".repeat(len)]).unwrap();
    assert!(reply.as_error().is_none(), "{reply:?}");
    client.assert_reply(&format!("WAIT 1 0|STRLEN {key}"), &format!(":1|:{len}|"));
    assert!(client.query_line(&format!("APPEND {key} v")).contains("proto-max-bulk-len"));
}

#[test]
fn write_without_enough_replicas_is_refused_before_its_execution() {
    let formed = FormedCluster::start(2, |settings| settings.cluster.write_acks = 2);
    let key = formed.key_with_owner_and_replica(0, 1);
    for at in 0..2 {
        let mut client = formed.connect(at);
        assert!(client.query_line(&format!("SET {key} 1")).starts_with("-NOREPLICAS "));
        client.assert_reply("MULTI", "+OK\r\n");
        client.assert_reply(&format!("SET {key} 1"), "+QUEUED\r\n");
        assert!(client.query_line("EXEC").starts_with("-NOREPLICAS "));
        client.assert_reply(&format!("GET {key}"), "$-1\r\n");
    }
}

#[test]
fn single_node_refuses_writes_that_need_a_replica() {
    let formed = FormedCluster::start_single_node(require_one_write_ack);
    let mut client = formed.connect(0);
    assert!(client.query_line("SET k 1").starts_with("-NOREPLICAS "));
    client.assert_reply("GET k", "$-1\r\n");
    client.assert_reply("CONFIG SET write-acks 0", "+OK\r\n");
    client.assert_reply("SET k 1", "+OK\r\n");
}

#[test]
fn write_waits_for_the_replacement_of_a_dead_replica() {
    let formed = FormedCluster::start(3, |settings| {
        require_one_write_ack(settings);
        settings.cluster.request_deadline_ms = 60_000;
    });

    let watched = formed.key_with_owner_and_replica(0, 2);
    let mut clients = [formed.connect(0), formed.connect(1)];
    clients[0].assert_reply(&format!("SET {watched} 1"), "+OK\r\n");
    clients[0].assert_reply(&format!("WATCH {watched}"), "+OK\r\n");

    // This node stops at once, without handing its slots over.
    formed.nodes[2].node().shutdown.cancel();
    formed.wait_until("its replicas are missed", |formed| {
        let routing = &formed.nodes[0].node().cluster.routing;
        routing.peers().iter().any(|peer| peer.is_dead)
    });

    clients[0].send_all(&["MULTI", &format!("INCR {watched}"), "EXEC", &format!("GET {watched}")]);
    clients[0].expect("+OK\r\n+QUEUED\r\n*1\r\n:2\r\n$1\r\n2\r\n");

    for number in 0..400 {
        let key = format!("waits:{number}");
        let client = &mut clients[number % 2];
        client.send_all(&[
            &format!("INCR {key}"),
            &format!("INCR {key}"),
            &format!("GET {key}"),
            &format!("MSET {key} 7 k{key} 8"),
        ]);
        client.expect(":1\r\n:2\r\n$1\r\n2\r\n+OK\r\n");
    }
    clients[1].assert_reply(&format!("GET {watched}"), "$1\r\n2\r\n");
}

#[test]
fn node_that_lost_its_only_peer_refuses_writes_at_once() {
    let formed = FormedCluster::start(2, |settings| {
        require_one_write_ack(settings);
        // Make the deadline longer than the client's timeout, so that the test fails if a write waits.
        settings.cluster.request_deadline_ms = 60_000;
    });

    let key = formed.key_with_owner_and_replica(0, 1);
    let mut client = formed.connect(0);
    client.assert_reply(&format!("SET {key} 1"), "+OK\r\n");

    formed.nodes[1].node().shutdown.cancel();
    let slot = rondache_protocol::slot::slot_of(key.as_bytes());
    // Wait until the dead replica is removed from the slot. Before that, a write would still wait for it.
    formed.wait_until("the death is known", |formed| {
        let node = formed.nodes[0].node();
        node.cluster.awaited.achievable_replica_count() == 0
            && node.store.with_slot_control(slot, |control| control.required_ack_positions(&[]).is_empty())
    });

    assert!(client.query_line(&format!("SET {key} 2")).starts_with("-NOREPLICAS "));
    client.assert_reply(&format!("GET {key}"), "$1\r\n1\r\n");
}

#[test]
fn flush_waits_for_all_replicas_and_is_refused_if_there_are_too_few() {
    let formed = FormedCluster::start(2, require_one_write_ack);
    for (at, flush) in [(0, "FLUSHALL"), (1, "FLUSHDB")] {
        let mut client = formed.connect(at);
        let keys = [formed.key_with_owner_and_replica(0, 1), formed.key_with_owner_and_replica(1, 0)];
        keys.iter().for_each(|key| client.assert_reply(&format!("SET {key} 1"), "+OK\r\n"));
        client.assert_reply(flush, "+OK\r\n");

        for (replica, key) in [1, 0].into_iter().zip(&keys) {
            let mut reader = formed.connect_to_redirect_port(replica);
            reader.assert_reply("READONLY", "+OK\r\n");
            reader.assert_reply(&format!("GET {key}"), "$-1\r\n");
        }
    }

    let mut client = formed.connect(0);
    client.assert_reply("SET k 1", "+OK\r\n");
    client.assert_reply("CONFIG SET write-acks 2", "+OK\r\n");
    // Wait until the setting has reached all nodes, because each owner reads its own copy.
    formed.wait_until("the setting is everywhere", |formed| {
        formed.nodes.iter().all(|node| node.node().settings.load().cluster.write_acks == 2)
    });

    for at in 0..2 {
        for flush in ["FLUSHALL", "FLUSHDB"] {
            assert!(formed.connect(at).query_line(flush).starts_with("-NOREPLICAS "));
        }
    }
    client.assert_reply("GET k", "$1\r\n1\r\n");
}

#[test]
fn without_a_quorum_writes_are_refused_and_reads_served() {
    let formed = FormedCluster::start(2, |settings| {
        settings.cluster.partition_policy = rondache_server::PartitionPolicy::Majority;
    });
    let key = formed.key_with_owner_and_replica(0, 1);
    let mut client = formed.connect(0);
    client.assert_reply(&format!("SET {key} 1"), "+OK\r\n");
    // Stop the node abruptly, so that it stays a member and the survivor has no majority.
    formed.nodes[1].node().shutdown.cancel();
    formed.wait_until("the node knows that it is left alone", |formed| !formed.nodes[0].node().cluster.may_write());
    let refusal = client.query_line(&format!("SET {key} 2"));
    assert!(refusal.starts_with("-CLUSTERDOWN ") && refusal.contains("majority"), "{refusal}");
    client.assert_reply(&format!("GET {key}"), "$1\r\n1\r\n");
}

#[test]
fn read_from_makes_the_main_port_read_replicas() {
    let formed = FormedCluster::start(2, require_one_write_ack);
    let key = formed.key_with_owner_and_replica(0, 1);
    let mut client = formed.connect(1);
    client.assert_reply("CONFIG SET read-from nearest", "+OK\r\n");
    client.assert_reply(&format!("SET {key} 1"), "+OK\r\n");

    let hits = || formed.nodes[1].node().stats.sum(|worker| worker.hits.get());
    let before = hits();
    client.assert_reply(&format!("GET {key}"), "$1\r\n1\r\n");
    assert_eq!(hits(), before + 1, "the replica itself answered");

    // In one pipeline, a read sees the write before it.
    client.send_all(&[&format!("SET {key} 2"), &format!("GET {key}")]);
    client.expect("+OK\r\n$1\r\n2\r\n");

    client.assert_reply("MULTI", "+OK\r\n");
    client.assert_reply(&format!("GET {key}"), "+QUEUED\r\n");
    client.assert_reply("EXEC", "*1\r\n$1\r\n2\r\n");
}

#[test]
fn replica_on_another_node_is_read_unless_the_client_watches() {
    let formed = FormedCluster::start(3, |settings| {
        require_one_write_ack(settings);
        settings.cluster.read_from = rondache_server::ReadFrom::Replica;
    });

    let key = formed.key_with_owner_and_replica(0, 1);
    let slot = rondache_protocol::slot::slot_of(key.as_bytes());
    formed.wait_until("the replica is chosen", |formed| {
        let cluster = &formed.nodes[2].node().cluster;
        let chosen = cluster.read_routes.peer(slot).and_then(|peer| cluster.routing.peer(peer));
        chosen.is_some_and(|peer| peer.identity == formed.nodes[1].node().cluster.identity)
    });

    let mut client = formed.connect(2);
    let hits = |at: usize| formed.nodes[at].node().stats.sum(|worker| worker.hits.get());
    client.assert_reply(&format!("SET {key} 1"), "+OK\r\n");

    let before = (hits(0), hits(1));
    client.assert_reply(&format!("GET {key}"), "$1\r\n1\r\n");
    client.assert_reply(&format!("MGET {key} {key}"), "*2\r\n$1\r\n1\r\n$1\r\n1\r\n");
    assert_eq!((hits(0), hits(1)), (before.0, before.1 + 3), "the replica answered");

    // Reads and writes of a pipeline keep their order, although they go to different nodes.
    let lines = [format!("GET {key}"), format!("INCR {key}"), format!("GET {key}"), format!("INCR {key}")];
    client.send_all(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    client.expect("$1\r\n1\r\n:2\r\n$1\r\n2\r\n:3\r\n");

    let before = hits(1);
    client.assert_reply(&format!("WATCH {key}"), "+OK\r\n");
    client.assert_reply(&format!("GET {key}"), "$1\r\n3\r\n");
    assert_eq!(hits(1), before, "the owner answered");
    client.assert_reply("UNWATCH", "+OK\r\n");

    client.assert_reply("FLUSHALL", "+OK\r\n");
    client.assert_reply(&format!("SET {key} 4"), "+OK\r\n");
    let mut cursor = "0".to_owned();
    let mut found = false;
    loop {
        client.send_all(&[&format!("SCAN {cursor} COUNT 10000")]);
        client.read_line();
        client.read_line();
        cursor = client.read_line();
        let count: usize = client.read_line().trim_start_matches('*').parse().expect("a count");
        for _ in 0..count {
            client.read_line();
            found |= client.read_line() == key;
        }
        if cursor == "0" {
            break;
        }
    }
    assert!(found, "walks ask owners");

    formed.nodes[1].node().shutdown.cancel();
    client.assert_reply(&format!("GET {key}"), "$1\r\n4\r\n");
}

#[test]
fn replica_hides_expired_keys() {
    let formed = FormedCluster::start(2, require_one_write_ack);
    let key = formed.key_with_owner_and_replica(0, 1);
    let mut client = formed.connect(1);
    client.assert_reply("CONFIG SET read-from replica", "+OK\r\n");
    client.assert_reply(&format!("SET {key} 1 PX 30"), "+OK\r\n");
    let mut redirecting = formed.connect_to_redirect_port(1);
    redirecting.assert_reply("READONLY", "+OK\r\n");

    let deadline = std::time::Instant::now() + std::time::Duration::from_millis(31);
    while std::time::Instant::now() < deadline {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }

    client.assert_reply(&format!("GET {key}"), "$-1\r\n");
    redirecting.assert_reply(&format!("GET {key}"), "$-1\r\n");
}
