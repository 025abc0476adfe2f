//! Transactions through any node.

use rondache_peers::routing::Route;
use rondache_protocol::slot::slot_of;

use super::support::Cluster;

#[test]
fn a_transaction_runs_at_the_owner_of_its_slot() {
    let cluster = Cluster::start(2);
    for at in 0..2 {
        let mut client = cluster.connect(at);
        client.send_all(&["DEL {t}a {t}b", "MULTI", "INCR {t}a", "INCRBY {t}b 5", "GET {t}a", "EXEC", "GET {t}b"]);
        client.read_line();
        client.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:1\r\n:5\r\n$1\r\n1\r\n$1\r\n5\r\n");
    }
}

#[test]
fn transaction_over_several_slots_replies_in_the_order_of_its_commands() {
    let cluster = Cluster::start(3);
    for at in 0..3 {
        let mut client = cluster.connect(at);
        client.send_all(&[
            "SET before 1",
            "MULTI",
            "MSET a 1 b 2 c 3",
            "INCR b",
            "RPUSH l x y",
            "PING",
            "MGET c nil a b",
            "HGET a f",
        ]);
        client.expect("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");

        client.send_all(&["LRANGE l 0 -1", "DEL a b c l", "EXEC", "EXISTS a b c l"]);
        client.expect("+QUEUED\r\n+QUEUED\r\n*8\r\n+OK\r\n:3\r\n:2\r\n+PONG\r\n");
        client.expect("*4\r\n$1\r\n3\r\n$-1\r\n$1\r\n1\r\n$1\r\n3\r\n");
        client.expect("-WRONGTYPE Operation against a key holding the wrong kind of value\r\n");
        client.expect("*2\r\n$1\r\nx\r\n$1\r\ny\r\n:4\r\n:0\r\n");
    }
}

#[test]
fn command_that_cannot_be_split_is_refused_in_a_transaction() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    client.send_all(&["MULTI", "RENAME a b", "EXEC"]);
    client.expect("+OK\r\n");
    assert!(client.read_line().starts_with("-CROSSSLOT "));
    client.expect("-EXECABORT Transaction discarded because of previous errors.\r\n");
}

#[test]
fn change_of_the_watched_key_aborts_a_transaction_over_several_slots() {
    let cluster = Cluster::start(2);
    for (at, owner) in [(0, 0), (0, 1)] {
        let watched = cluster.key_owned_by(owner, 0);
        let others = [cluster.key_owned_by(0, 1), cluster.key_owned_by(1, 1)];
        let mut client = cluster.connect(at);
        let mut other = cluster.connect(1 - at);
        let sets = others.each_ref().map(|key| format!("SET {key} {owner}"));

        client.send_all(&[&format!("WATCH {watched}"), "MULTI", &sets[0], &sets[1]]);
        client.expect("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n");
        other.assert_reply(&format!("SET {watched} 9"), "+OK\r\n");
        client.assert_reply("EXEC", "*-1\r\n");
        client.assert_reply(&format!("EXISTS {} {}", others[0], others[1]), ":0\r\n");

        client.send_all(&[&format!("WATCH {watched}"), "MULTI", &sets[0], &sets[1], "EXEC"]);
        client.expect("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n");
        other.assert_reply(&format!("SET {watched} 9"), "+OK\r\n");
        client.send_all(&["MULTI", &format!("DEL {} {}", others[0], others[1]), "EXEC"]);
        client.expect("+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
    }
}

#[test]
fn keys_in_several_slots_cannot_be_watched_together() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    client.send_all(&["WATCH a", "WATCH b", "MULTI", "SET c 1", "EXEC"]);
    client.expect("+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n");
    assert!(client.read_line().starts_with("-CROSSSLOT "));
}

#[test]
fn select_in_a_transaction_applies_to_the_commands_after_it() {
    let cluster = Cluster::start(2);
    let keys = [cluster.key_owned_by(0, 0), cluster.key_owned_by(1, 0)];
    for keys in [&keys[..], &keys[1..]] {
        let mut client = cluster.connect(0);
        for key in keys {
            client.send_all(&["MULTI", &format!("SET {key} 0"), "SELECT 3", &format!("SET {key} 3"), "EXEC"]);
            client.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n+OK\r\n+OK\r\n+OK\r\n");
            client.send_all(&[&format!("GET {key}"), "SELECT 0", &format!("GET {key}")]);
            client.expect("$1\r\n3\r\n+OK\r\n$1\r\n0\r\n");
        }

        let all = keys.join(" ");
        client.send_all(&["MULTI", "SELECT 3", &format!("DEL {all}"), "SELECT 0", &format!("DEL {all}"), "EXEC"]);
        client.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
        client.expect(&format!("*4\r\n+OK\r\n:{0}\r\n+OK\r\n:{0}\r\n", keys.len()));
    }
}

#[test]
fn change_of_a_watched_key_through_any_node_aborts_the_transaction() {
    let cluster = Cluster::start(2);
    for at in 0..2 {
        let mut client = cluster.connect(at);
        let mut other = cluster.connect(1 - at);
        client.send_all(&["SET {w}k 1", "WATCH {w}k", "MULTI", "SET {w}k 2"]);
        client.expect("+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n");
        other.assert_reply("SET {w}k 9", "+OK\r\n");
        client.assert_reply("EXEC", "*-1\r\n");
        client.send_all(&["WATCH {w}k", "MULTI", "SET {w}k 3", "EXEC", "GET {w}k"]);
        client.expect("+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n$1\r\n3\r\n");
    }
}

#[test]
fn change_after_unwatch_does_not_abort_the_transaction() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(1);
    client.send_all(&[&format!("WATCH {key}"), "UNWATCH"]);
    client.expect("+OK\r\n+OK\r\n");
    other.assert_reply(&format!("SET {key} 1"), "+OK\r\n");
    client.send_all(&["MULTI", &format!("INCR {key}"), "EXEC"]);
    client.expect("+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
}

#[test]
fn a_transaction_whose_watched_slot_has_moved_is_aborted() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let mut client = cluster.connect(0);
    client.send_all(&[&format!("WATCH {key}"), "MULTI", &format!("SET {key} 1")]);
    client.expect("+OK\r\n+OK\r\n+QUEUED\r\n");
    cluster.assign_slot(rondache_protocol::slot::slot_of(key.as_bytes()), 0);
    client.assert_reply("EXEC", "*-1\r\n");
}

#[test]
fn commands_over_all_nodes_are_not_queued() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    client.assert_reply("MULTI", "+OK\r\n");
    assert!(client.query_line("FLUSHALL").starts_with("-ERR FLUSHALL is not allowed in a transaction"));
}

#[test]
fn watch_that_waits_until_its_entry_node_owns_the_slot_is_kept() {
    let cluster = Cluster::start(2);
    let watched = cluster.key_owned_by(1, 0);
    let marker = cluster.key_owned_by(0, 0);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(0);
    let slot = slot_of(watched.as_bytes());

    for (between, outcome) in [("EXISTS", "*1|+OK|"), ("DEL", "*-1|")] {
        cluster.set_route(0, slot, Route::Parked);
        client.send(&format!("RPUSH {marker} sent|WATCH {watched}"));
        other.query_text(&format!("BLPOP {marker} 0"));
        cluster.assign_slot(slot, 0);
        client.expect(":1|+OK|");
        other.query_text(&format!("{between} {watched}"));
        client.assert_reply(&format!("MULTI|SET {watched} 1|EXEC"), &format!("+OK|+QUEUED|{outcome}"));
    }
}

#[test]
fn transaction_runs_whole_although_the_owner_has_reason_to_stop_its_batch() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let large = cluster.key_owned_by(1, 1);
    let mut client = cluster.connect(0);
    let mut owner = cluster.connect(1);
    owner.query_text(&format!("SETRANGE {large} 300000 x"));

    for (at_owner, before, count) in
        [("PING", &*format!("GET {large}"), 1), ("CLIENT PAUSE 200 WRITE", "PING", 1), ("PING", "PING", 30_000)]
    {
        owner.query_text(at_owner);
        client.send(&format!("{before}|MULTI|{}EXEC", format!("INCR {key}|").repeat(count)));
        client.reply();
        client.expect(&format!("+OK|{}*{count}|", "+QUEUED|".repeat(count)));
        client.read_until(&format!(":{count}|"));
        assert_eq!(owner.query_text(&format!("GETDEL {key}")), count.to_string());
    }
}

#[test]
fn second_watch_does_not_hide_that_the_slot_has_moved() {
    let cluster = Cluster::start(3);
    let slot = slot_of(b"{t}");
    let mut client = cluster.connect(0);

    for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
        cluster.assign_slot(slot, from);
        client.assert_reply("WATCH {t}a", "+OK|");
        if from != to {
            cluster.connect(from).assert_reply("SET {t}a changed", "+OK|");
            cluster.assign_slot(slot, to);
        }
        let outcome = if from == to { "*1|+OK|" } else { "*-1|" };
        client.assert_reply("WATCH {t}b|MULTI|SET {t}a 1|EXEC", &format!("+OK|+OK|+QUEUED|{outcome}"));
    }
}

#[test]
fn message_does_not_overtake_the_write_before_it() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let marker = cluster.key_owned_by(0, 0);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(0);
    let slot = slot_of(key.as_bytes());

    for write in ["SET K v", "EVAL redis.call('SET',KEYS[1],1) 1 K", "MULTI|SET K v|EXEC"] {
        cluster.set_route(0, slot, Route::Parked);
        client.send(&format!("{}|RPUSH {marker} sent|PUBLISH c m|PING", write.replace(" K", &format!(" {key}"))));
        other.query_text(&format!("BLPOP {marker} 0"));
        other.assert_reply("SUBSCRIBE c", "*3|$9|subscribe|$1|c|:1|");
        cluster.assign_slot(slot, 1);
        other.expect("*3|$7|message|$1|c|$1|m|");
        other.assert_reply("RESET", "+RESET|");
        client.read_until("+PONG|");
    }
}

#[test]
fn split_command_in_the_pipeline_changes_nothing_for_a_local_watch() {
    let cluster = Cluster::start(2);
    let local = cluster.key_owned_by(0, 0);
    let mut client = cluster.connect(0);
    let split = format!("MSET {{{local}}}x 1 {} 1", cluster.key_owned_by(1, 0));
    for first in [format!("WATCH {local}|{split}"), format!("{split}|WATCH {local}")] {
        client.assert_reply(&format!("{first}|MULTI|SET {local} 1|EXEC"), "+OK|+OK|+OK|+QUEUED|*1|+OK|");
    }
}

#[test]
fn delayed_script_runs_as_the_user_who_sent_it() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    let marker = cluster.key_owned_by(0, 0);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(0);
    let slot = slot_of(key.as_bytes());
    client.assert_reply("ACL SETUSER app on >p ~* +@all -set|AUTH app p", "+OK|+OK|");
    cluster.set_route(0, slot, Route::Parked);
    client.send(&format!("EVAL redis.call('SET',KEYS[1],1) 1 {key}|RPUSH {marker} sent|RESET"));
    other.query_text(&format!("BLPOP {marker} 0"));
    cluster.assign_slot(slot, 0);
    assert!(client.read_line().contains("no permissions"));
}

#[test]
fn watch_that_has_ended_in_the_same_pipeline_aborts_nothing() {
    let cluster = Cluster::start(2);
    let key = cluster.key_owned_by(1, 0);
    for next in [&*format!("WATCH {key}"), "CLIENT TRACKING ON NOLOOP"] {
        let mut client = cluster.connect(0);
        client.assert_reply(&format!("WATCH {key}|SET {key} 1"), "+OK|+OK|");
        client.assert_reply(&format!("UNWATCH|{next}|MULTI|INCR {key}|EXEC"), "+OK|+OK|+OK|+QUEUED|*1|:2|");
    }
}
