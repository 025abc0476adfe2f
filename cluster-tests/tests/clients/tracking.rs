//! Clients with client-side caching get invalidations for all keys, whichever node owns them.

use std::{
    sync::mpsc::{Receiver, channel},
    time::Instant,
};

use redis::{Client, Connection, PushInfo, PushKind, Value, cmd};
use rondache_test_kit::process::{NodeProcess, SETTLE_TIMEOUT};

use super::shared;

/// A tracking connection, and its invalidations.
pub(crate) struct TrackingClient {
    connection: Connection,
    invalidation_pushes: Receiver<PushInfo>,
    accepts_null: bool,
}

impl TrackingClient {
    pub(crate) fn start(node: &NodeProcess, options: &[&str]) -> Self {
        let client = Client::open(format!("redis://{}/?protocol=resp3", node.addr())).expect("a well-formed address");
        let mut connection = client.get_connection().expect("a connection");
        let (sender, invalidation_pushes) = channel();
        connection.set_push_sender(sender);
        cmd("CLIENT").arg("TRACKING").arg("ON").arg(options).exec(&mut connection).expect("CLIENT TRACKING");
        Self { connection, invalidation_pushes, accepts_null: false }
    }

    /// For the shared cluster. The null for another node's part of the flush can arrive after the first reads.
    fn start_after_flush(node: &NodeProcess, options: &[&str]) -> Self {
        Self { accepts_null: true, ..Self::start(node, options) }
    }

    pub(crate) fn query<T: redis::FromRedisValue>(&mut self, words: &[&str]) -> T {
        cmd(words[0]).arg(&words[1..]).query(&mut self.connection).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    /// Waits for an invalidation of each of `keys`. A null counts for all keys, if the client accepts it.
    pub(crate) fn wait_for_invalidations(&mut self, mut keys: Vec<String>) {
        let began = Instant::now();
        while !keys.is_empty() {
            assert!(began.elapsed() < SETTLE_TIMEOUT, "not told of {keys:?}");

            // Send a PING, because redis-rs reads push messages only while it waits for a reply.
            self.query::<Value>(&["PING"]);
            for info in self.invalidation_pushes.try_iter().filter(|info| info.kind == PushKind::Invalidate) {
                match info.data.first() {
                    Some(Value::Array(stale)) => {
                        let stale: Vec<String> =
                            stale.iter().map(|key| redis::from_redis_value(key.clone()).expect("a key")).collect();
                        keys.retain(|key| !stale.contains(key));
                    }
                    _ if self.accepts_null => keys.clear(),
                    _ => {}
                }
            }
        }
    }
}

pub(crate) fn keys(prefix: &str) -> Vec<String> {
    (0..30).map(|number| format!("{prefix}{number}")).collect()
}

/// Writes keys through a node.
pub(crate) fn write(node: &NodeProcess, keys: &[String], value: &str) {
    let mut connection = node.connect();
    for key in keys {
        cmd("SET").arg(key).arg(value).exec(&mut connection).expect("SET");
    }
}

#[test]
fn reader_at_any_node_gets_invalidations_of_changes_through_any_other() {
    let cluster = shared::lock_empty_cluster();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let mut reader = TrackingClient::start_after_flush(node, &[]);
        for (by, writer) in cluster.nodes.iter().enumerate() {
            let keys = keys(&format!("{at}:{by}:"));
            for value in ["one", "two"] {
                for key in &keys {
                    reader.query::<Option<String>>(&["GET", key]);
                }
                write(writer, &keys, value);
                reader.wait_for_invalidations(keys.clone());
                assert_eq!(reader.query::<String>(&["GET", &keys[0]]), value);
            }
        }
    }
}

#[test]
fn keys_read_by_one_command_over_many_slots_or_in_a_transaction_are_tracked() {
    let cluster = shared::lock_empty_cluster();
    let mut reader = TrackingClient::start_after_flush(&cluster.nodes[0], &[]);

    let keys = keys("m");
    let mut words = vec!["MGET"];
    words.extend(keys.iter().map(String::as_str));
    let values: Vec<Option<String>> = reader.query(&words);
    assert_eq!(values, vec![None; keys.len()]);
    write(&cluster.nodes[1], &keys, "v");
    reader.wait_for_invalidations(keys);

    for number in 0..10 {
        let key = format!("t{number}");
        reader.query::<()>(&["MULTI"]);
        reader.query::<Value>(&["GET", &key]);
        reader.query::<Vec<Option<String>>>(&["EXEC"]);
        write(&cluster.nodes[2], std::slice::from_ref(&key), "v");
        reader.wait_for_invalidations(vec![key]);
    }
}

#[test]
fn client_in_broadcast_mode_gets_every_key_with_its_prefix() {
    let cluster = shared::lock_empty_cluster();
    let mut listener = TrackingClient::start_after_flush(&cluster.nodes[2], &["BCAST", "PREFIX", "b:"]);
    let keys = keys("b:");
    for writer in &cluster.nodes {
        write(writer, &keys, "v");
        listener.wait_for_invalidations(keys.clone());
    }
}

#[test]
fn flush_through_another_node_invalidates_all_keys() {
    let cluster = shared::lock_empty_cluster();
    let mut reader = TrackingClient::start_after_flush(&cluster.nodes[0], &[]);
    write(&cluster.nodes[0], &keys("f"), "v");
    for key in keys("f") {
        reader.query::<String>(&["GET", &key]);
    }
    cmd("FLUSHALL").exec(&mut cluster.nodes[1].connect()).expect("FLUSHALL");
    reader.wait_for_invalidations(vec!["everything".to_owned()]);
    assert_eq!(reader.query::<Option<String>>(&["GET", "f1"]), None);
}
