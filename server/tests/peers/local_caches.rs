//! Client-side caches in a cluster, for libraries that understand only invalidations with a key's name.

use std::{collections::BTreeSet, net::SocketAddr};

use rondache_peers::routing::Route;
use rondache_protocol::{resp::value::Value, slot::slot_of};
use rondache_server::RunningNode;
use rondache_test_kit::wire::Wire;

use super::{formed::FormedCluster, support::Cluster};

/// A tracking connection, and the invalidations that it has received.
struct CachingClient {
    wire: Wire,
    invalidated: BTreeSet<String>,
    null_count: usize,
}

impl CachingClient {
    fn new(wire: Wire) -> Self {
        Self { wire, invalidated: BTreeSet::new(), null_count: 0 }
    }

    fn connect(addr: SocketAddr, options: &str) -> Self {
        let mut client = Self::new(Wire::connect_resp3(addr).0);
        assert_eq!(client.call(&format!("CLIENT TRACKING ON {options}")), "OK");
        client
    }

    /// Returns the next reply, or notes the next invalidation.
    fn receive(&mut self) -> Option<String> {
        let parts = match self.wire.receive().expect("a reply or an invalidation") {
            Value::Push(parts) => parts,
            Value::Array(parts) if parts[0].to_text() == "message" => parts,
            Value::Array(replies) => return replies.last().map(Value::to_text),
            reply => return Some(reply.to_text()),
        };

        match parts.last() {
            Some(Value::Array(keys)) => self.invalidated.extend(keys.iter().map(Value::to_text)),
            _ => self.null_count += 1,
        }
        None
    }

    /// Sends commands that are separated by `|`. Returns the last reply, or its last element.
    fn call(&mut self, commands: &str) -> String {
        self.wire.send(commands);

        let mut replies = std::iter::repeat_with(|| self.receive()).flatten();
        replies.nth(commands.matches('|').count()).expect("a reply")
    }

    fn expect_invalidation(&mut self, key: &str) {
        while !self.invalidated.remove(key) {
            assert_eq!(self.receive(), None);
        }
    }

    fn expect_null(&mut self) {
        while self.null_count == 0 {
            assert_eq!(self.receive(), None);
        }
        self.null_count = 0;
    }

    #[track_caller]
    fn assert_no_null(&mut self) {
        self.call("PING");
        assert_eq!(self.null_count, 0);
    }
}

/// Connects a client in broadcast mode, and waits until the owner of `key` reports its changes to that client's node.
fn start_witness(addr: SocketAddr, owner: &mut Wire, key: &str) -> CachingClient {
    let mut witness = CachingClient::connect(addr, "BCAST");
    for _ in 0..100_000 {
        owner.assert_reply(&format!("SET {key} 1"), "+OK|");
        witness.call("PING");
        if witness.invalidated.contains(key) {
            return witness;
        }
    }
    panic!("no change of {key} was reported");
}

fn replica_addr(running: &RunningNode) -> SocketAddr {
    running.node().settings.load().cluster.replica_listen[0]
}

#[test]
fn join_invalidates_all_keys_by_name_within_the_output_limit() {
    let mut formed = FormedCluster::start_single_node(|settings| settings.output_limits.pubsub.hard_bytes = 64 * 1024);
    let addr = formed.nodes[0].addr();
    let mut plain = CachingClient::connect(addr, "");

    let mut resp2_target = CachingClient::new(formed.connect(0));
    let mut redirecting = CachingClient::connect(addr, &format!("REDIRECT {}", resp2_target.call("CLIENT ID")));
    resp2_target.call("SUBSCRIBE __redis__:invalidate");

    let keys = Vec::from_iter((0..5_000).map(|number| format!("{number:0200}")));
    for chunk in keys.chunks(500) {
        let read = format!("MGET {}", chunk.join(" "));
        plain.call(&read);
        redirecting.call(&read);
    }

    formed.add_node(|_| {});

    for client in [&mut plain, &mut resp2_target] {
        keys.iter().for_each(|key| client.expect_invalidation(key));
        client.assert_no_null();
    }
}

#[test]
fn only_clients_with_unrecorded_reads_get_a_null_after_missed_changes() {
    let cluster = Cluster::start(2);
    let addr = cluster.nodes[0].addr();
    let [begun, key] = [0, 1].map(|number| cluster.key_owned_by(1, number));
    let _witness = start_witness(addr, &mut cluster.connect(1), &begun);

    let script = format!("EVAL return(redis.call(ARGV[1],KEYS[1])) 1 {key} GET");
    let read = |(options, commands): (&str, String)| {
        let mut client = CachingClient::connect(addr, options);
        assert_eq!(client.call(&commands), "Null", "{commands}");
        client
    };
    let recorded = [
        ("", format!("BLPOP {key} 0.001|GET {key}")),
        ("", format!("MULTI|DEL {key}|GET {key}|EXEC")),
        ("OPTIN", format!("{script}|CLIENT CACHING YES|MULTI|PTTL {key}|GET {key}|EXEC")),
    ];
    let unrecorded = [
        ("", format!("MULTI|{script}|EXEC")),
        ("", format!("{script}|CLIENT TRACKING ON|GET {key}")),
        ("", format!("XREAD BLOCK 1 STREAMS {key} 0")),
        ("NOLOOP", format!("GET {key}")),
        ("BCAST", format!("GET {key}")),
    ];
    let recorded = recorded.map(read);
    let unrecorded = unrecorded.map(read);

    // This name overflows the owner's queue of invalidations.
    cluster.connect(1).query(&["SET", &format!("{{{key}}}{}", "x".repeat(9 << 20)), "1"]);

    for mut client in unrecorded {
        client.expect_null();
    }
    for mut client in recorded {
        client.expect_invalidation(&key);
        client.assert_no_null();
    }
}

#[test]
fn key_of_another_node_stays_tracked_for_exactly_one_more_change() {
    let cluster = Cluster::start(2);
    let [begun, key, last] = [0, 1, 2].map(|number| cluster.key_owned_by(1, number));
    let mut owner = cluster.connect(1);
    let _witness = start_witness(cluster.nodes[0].addr(), &mut owner, &begun);
    let mut client = CachingClient::connect(cluster.nodes[0].addr(), "");
    client.call(&format!("MGET {key} {last}"));

    for _ in 0..2 {
        owner.assert_reply(&format!("SET {key} 1"), "+OK|");
        client.expect_invalidation(&key);
    }

    owner.assert_reply(&format!("SET {key} 1|SET {last} 1"), "+OK|+OK|");
    client.expect_invalidation(&last);
    assert_eq!(client.invalidated, BTreeSet::new());
}

#[test]
fn invalidation_follows_the_delayed_reply_of_its_read() {
    let cluster = Cluster::start_with(2, |settings| settings.cluster.request_deadline_ms = 60_000);
    let [begun, key, parked] = [0, 1, 2].map(|number| cluster.key_owned_by(1, number));
    let mut witness = start_witness(cluster.nodes[0].addr(), &mut cluster.connect(1), &begun);
    let mut client = CachingClient::connect(cluster.nodes[0].addr(), "");

    cluster.set_route(0, slot_of(parked.as_bytes()), Route::Parked);
    client.wire.send(&format!("GET {key}|SET {key} 1|GET {parked}"));
    witness.expect_invalidation(&key);
    cluster.set_owner_at_node(0, slot_of(parked.as_bytes()), 1);

    client.wire.expect("_|+OK|_|");
    client.expect_invalidation(&key);
}

#[test]
fn reply_that_waits_for_a_replica_invalidates_no_other_key() {
    let formed = FormedCluster::start(2, |settings| settings.cluster.write_acks = 1);
    let page = formed.key_with_owner_and_replica(1, 0);
    let mut writer = formed.connect(0);
    let _witness = start_witness(formed.nodes[0].addr(), &mut writer, &page);
    let mut client = CachingClient::connect(formed.nodes[0].addr(), "");
    client.call(&format!("MGET mine {{{page}}}x {{{page}}}last"));

    writer.assert_reply(&format!("DEL {page}|GET {{{page}}}x"), ":1|$-1|");
    writer.assert_reply(&format!("SET {{{page}}}last 1"), "+OK|");

    client.assert_no_null();
    client.expect_invalidation(&format!("{{{page}}}last"));
    assert_eq!(client.invalidated, BTreeSet::new());
}

#[test]
fn client_with_tracking_never_reads_from_a_replica() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let mut owner = cluster.connect(1);
    owner.assert_reply(&format!("SET {key} new"), "+OK|");

    // The first node becomes a replica that is behind: it gets no effects.
    let routing = &cluster.nodes[0].node().cluster.routing;
    let slot = slot_of(key.as_bytes());
    routing.set(slot, routing.route(slot), true);
    let addr = replica_addr(&cluster.nodes[0]);
    Wire::connect(addr).assert_reply(&format!("READONLY|GET {key}"), "+OK|$-1|");

    let reads = [
        ("", format!("GET {key}")),
        ("", format!("EVAL_RO return(redis.call(ARGV[1],KEYS[1])) 1 {key} GET")),
        ("OPTIN", format!("CLIENT CACHING YES|MULTI|PTTL {key}|GET {key}|EXEC")),
        ("BCAST", format!("MGET {key} {key}")),
    ];
    let _witness = start_witness(cluster.nodes[0].addr(), &mut owner, &cluster.key_owned_by(1, 1));
    for (options, read) in reads {
        let mut client = CachingClient::connect(addr, options);
        assert_eq!(client.call(&format!("READONLY|{read}")), "new", "{read}");

        owner.assert_reply(&format!("SET {key} new"), "+OK|");
        client.expect_invalidation(&key);
        assert!(client.call(&format!("MULTI|GET {key}|DEL {key}")).starts_with("MOVED "));
    }

    let mut redirected = CachingClient::connect(cluster.nodes[0].redirect_addrs()[0], "");
    assert!(redirected.call(&format!("READONLY|GET {key}")).starts_with("MOVED "));
}
