//! CLIENT TRACKING for keys that other nodes own.

use rondache_test_kit::wire::Wire;

use super::support::Cluster;

/// A client with CLIENT TRACKING on, and the keys of the invalidations that it has received.
struct TrackingClient {
    client: Wire,
    told: Vec<String>,
}

impl TrackingClient {
    fn enable_tracking(mut client: Wire, options: &str) -> Self {
        client.send_all(&["HELLO 3", &format!("CLIENT TRACKING ON {options}")]);
        while client.read_line() != "+OK" {}
        Self { client, told: Vec::new() }
    }

    /// Reads the next reply's first line. Adds the keys of any invalidations before it to `told`.
    fn read_reply_line(&mut self) -> String {
        loop {
            let line = self.client.read_line();
            if line != ">2" {
                return line;
            }
            self.read_invalidation();
        }
    }

    fn read_invalidation(&mut self) {
        assert_eq!((self.client.read_line(), self.client.read_line()), ("$10".to_owned(), "invalidate".to_owned()));
        let keys: usize = self.client.read_line().trim_start_matches(['*', '_']).parse().unwrap_or(0);
        for _ in 0..keys {
            self.client.read_line();
            let key = self.client.read_line();
            self.told.push(key);
        }
    }

    /// Reads messages until there is an invalidation of the key.
    fn wait_for_invalidation(&mut self, key: &str) {
        while !self.told.iter().any(|told| told == key) {
            assert_eq!(self.client.read_line(), ">2");
            self.read_invalidation();
        }
    }

    fn call(&mut self, line: &str, expected: &str) {
        self.client.send_all(&[line]);
        assert_eq!(self.read_reply_line(), expected, "{line}");
    }

    fn get(&mut self, key: &str) {
        self.client.send_all(&[&format!("GET {key}")]);
        if self.read_reply_line().starts_with('$') {
            self.read_reply_line();
        }
    }

    /// Reads `key` and lets `other` change it, until an invalidation arrives. That shows that the key's owner now
    /// reports changes to this client's node.
    fn wait_until_remote_invalidations_arrive(&mut self, other: &mut Wire, key: &str) {
        while !self.told.iter().any(|told| told == key) {
            self.get(key);
            other.assert_reply(&format!("SET {key} 1"), "+OK\r\n");
            self.call("PING", "+PONG");
        }
        self.told.clear();
    }
}

#[test]
fn noloop_excludes_own_changes_at_any_node() {
    for options in ["NOLOOP", "BCAST NOLOOP"] {
        let cluster = Cluster::start(2);
        let mut tracker = TrackingClient::enable_tracking(cluster.connect(0), options);
        let mut other = cluster.connect(1);
        let [begun, key, last] = [0, 1, 2].map(|number| cluster.key_owned_by(1, number));
        tracker.wait_until_remote_invalidations_arrive(&mut other, &begun);

        tracker.get(&key);
        tracker.call(&format!("SET {key} 1"), "+OK");
        tracker.get(&key);
        tracker.client.send_all(&["MULTI", &format!("INCR {key}"), "EXEC"]);
        assert_eq!([(); 4].map(|()| tracker.read_reply_line()), ["+OK", "+QUEUED", "*1", ":2"]);
        tracker.get(&key);
        tracker.call(&format!("DEL {key}"), ":1");

        // Use another key as a barrier: its invalidation arrives after all earlier ones.
        tracker.get(&last);
        other.assert_reply(&format!("SET {last} 1"), "+OK\r\n");
        tracker.wait_for_invalidation(&last);
        assert!(!tracker.told.contains(&key), "{options}: {:?}", tracker.told);

        tracker.get(&key);
        other.assert_reply(&format!("SET {key} 2"), "+OK\r\n");
        tracker.wait_for_invalidation(&key);
    }
}

#[test]
fn broadcast_mode_at_a_redirect_port_covers_that_node_only() {
    let cluster = Cluster::start(2);
    let redirecting = |at: usize| Wire::connect(cluster.nodes[at].redirect_addrs()[0]);
    let mut trackers = [0, 1].map(|at| TrackingClient::enable_tracking(redirecting(at), "BCAST"));
    let mut witness = TrackingClient::enable_tracking(cluster.connect(0), "BCAST");
    let mut writer = cluster.connect(0);
    let [ours, begun, theirs] = [(0, 0), (1, 0), (1, 1)].map(|(owner, number)| cluster.key_owned_by(owner, number));
    witness.wait_until_remote_invalidations_arrive(&mut cluster.connect(1), &begun);

    writer.assert_reply(&format!("SET {theirs} 1"), "+OK\r\n");
    witness.wait_for_invalidation(&theirs);

    writer.assert_reply(&format!("SET {ours} 1"), "+OK\r\n");
    trackers[0].wait_for_invalidation(&ours);
    assert_eq!(trackers[0].told, [ours]);
    trackers[1].wait_for_invalidation(&theirs);
}
