//! CLIENT TRACKING for keys that other nodes own.

use rondache_test_kit::wire::Wire;

use super::support::Cluster;

/// A tracking client, and its invalidations.
struct Tracker {
    client: Wire,
    told: Vec<String>,
}

impl Tracker {
    fn begin(mut client: Wire, options: &str) -> Self {
        client.send_all(&["HELLO 3", &format!("CLIENT TRACKING ON {options}")]);
        while client.line() != "+OK" {}
        Self { client, told: Vec::new() }
    }

    /// Reads the next reply's first line. Keeps messages that precede it.
    fn reply(&mut self) -> String {
        loop {
            let line = self.client.line();
            if line != ">2" {
                return line;
            }
            self.message();
        }
    }

    fn message(&mut self) {
        assert_eq!((self.client.line(), self.client.line()), ("$10".to_owned(), "invalidate".to_owned()));
        let keys: usize = self.client.line().trim_start_matches(['*', '_']).parse().unwrap_or(0);
        for _ in 0..keys {
            self.client.line();
            let key = self.client.line();
            self.told.push(key);
        }
    }

    /// Reads messages until there is an invalidation of the key.
    fn wait_for(&mut self, key: &str) {
        while !self.told.iter().any(|told| told == key) {
            assert_eq!(self.client.line(), ">2");
            self.message();
        }
    }

    fn call(&mut self, line: &str, expected: &str) {
        self.client.send_all(&[line]);
        assert_eq!(self.reply(), expected, "{line}");
    }

    fn get(&mut self, key: &str) {
        self.client.send_all(&[&format!("GET {key}")]);
        if self.reply().starts_with('$') {
            self.reply();
        }
    }

    /// Waits until the other nodes send their changes to this one.
    fn wait_until_it_hears(&mut self, other: &mut Wire, key: &str) {
        while !self.told.iter().any(|told| told == key) {
            self.get(key);
            other.call(&format!("SET {key} 1"), "+OK\r\n");
            self.call("PING", "+PONG");
        }
        self.told.clear();
    }
}

#[test]
fn noloop_excludes_own_changes_at_any_node() {
    for options in ["NOLOOP", "BCAST NOLOOP"] {
        let cluster = Cluster::start(2);
        let mut tracker = Tracker::begin(cluster.connect(0), options);
        let mut other = cluster.connect(1);
        let [begun, key, last] = [0, 1, 2].map(|number| cluster.key_of(1, number));
        tracker.wait_until_it_hears(&mut other, &begun);
        tracker.get(&key);
        tracker.call(&format!("SET {key} 1"), "+OK");
        tracker.get(&key);
        tracker.client.send_all(&["MULTI", &format!("INCR {key}"), "EXEC"]);
        assert_eq!([(); 4].map(|()| tracker.reply()), ["+OK", "+QUEUED", "*1", ":2"]);
        tracker.get(&key);
        tracker.call(&format!("DEL {key}"), ":1");
        // Use another key as a barrier: its invalidation arrives after all earlier ones.
        tracker.get(&last);
        other.call(&format!("SET {last} 1"), "+OK\r\n");
        tracker.wait_for(&last);
        assert!(!tracker.told.contains(&key), "{options}: {:?}", tracker.told);
        tracker.get(&key);
        other.call(&format!("SET {key} 2"), "+OK\r\n");
        tracker.wait_for(&key);
    }
}

#[test]
fn broadcast_mode_at_a_redirect_port_covers_that_node_only() {
    let cluster = Cluster::start(2);
    let redirecting = |at: usize| Wire::connect(cluster.nodes[at].redirect_addrs()[0]);
    let mut trackers = [0, 1].map(|at| Tracker::begin(redirecting(at), "BCAST"));
    let mut witness = Tracker::begin(cluster.connect(0), "BCAST");
    let mut writer = cluster.connect(0);
    let [ours, begun, theirs] = [(0, 0), (1, 0), (1, 1)].map(|(owner, number)| cluster.key_of(owner, number));
    witness.wait_until_it_hears(&mut cluster.connect(1), &begun);
    writer.call(&format!("SET {theirs} 1"), "+OK\r\n");
    witness.wait_for(&theirs);
    writer.call(&format!("SET {ours} 1"), "+OK\r\n");
    trackers[0].wait_for(&ours);
    assert_eq!(trackers[0].told, [ours]);
    trackers[1].wait_for(&theirs);
}
