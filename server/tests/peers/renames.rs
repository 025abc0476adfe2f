//! RENAME across slots, as Spring Session sends it at each login.

use rondache_peers::routing::Route;
use rondache_protocol::slot::slot_of;
use rondache_test_kit::wire::Wire;

use super::support::Cluster;

/// Three nodes, a session at the first, and a free name at the second.
fn cluster_with_session() -> (Cluster, String, String) {
    let cluster = Cluster::start_with(3, |settings| settings.cluster.request_deadline_ms = 30_000);
    let old = session_key(&cluster, 0, 0);
    let new = session_key(&cluster, 1, 0);

    cluster.connect(0).assert_reply(&format!("HSET {old} user ann"), ":1|");
    (cluster, old, new)
}

fn session_key(cluster: &Cluster, owner: usize, number: usize) -> String {
    format!("spring:session:sessions:{{{}}}", cluster.key_owned_by(owner, number))
}

fn wait_for_reply(client: &mut Wire, line: &str, part: &str) {
    assert!((0..100_000).any(|_| client.query_text(line).contains(part)), "{line} never replied {part}");
}

/// Sends a RENAME through the third node. Returns when it has read the source, and waits for [`resume_rename`].
fn begin_rename(cluster: &Cluster, old: &str, new: &str) -> Wire {
    cluster.set_route(2, slot_of(new.as_bytes()), Route::Parked);

    let mut client = cluster.connect(2);
    client.send(&format!("RENAME {old} {new}"));
    wait_for_reply(&mut cluster.connect(0), "INFO commandstats", "cmdstat_dump:");
    client
}

fn resume_rename(cluster: &Cluster, new: &str) {
    cluster.set_owner_at_node(2, slot_of(new.as_bytes()), 1);
}

#[test]
fn session_keeps_its_fields_and_deadline_through_any_node() {
    let (cluster, mut old, _) = cluster_with_session();
    cluster.connect(0).assert_reply(&format!("PEXPIREAT {old} 9000000000123"), ":1|");

    for at in 0..3 {
        let mut client = if at == 0 { cluster.connect(at) } else { Wire::connect_resp3(cluster.nodes[at].addr()).0 };
        for (number, owner) in (1..).zip([0, 1, 1, 2]) {
            let new = session_key(&cluster, owner, number);
            client.send(&format!("HLEN {old}|RENAME {old} {new}|HGET {new} user|PEXPIRETIME {new}|RENAME {old} {new}"));
            client.expect(":1|+OK|$3|ann|:9000000000123|-ERR no such key|");
            old = new;
        }
        client.assert_reply("DBSIZE", ":1|");
    }
}

#[test]
fn refused_rename_changes_nothing() {
    let (cluster, old, new) = cluster_with_session();
    let taken = session_key(&cluster, 2, 0);
    let mut client = cluster.connect(1);
    client.assert_reply(&format!("SETRANGE {taken} 1100000 x"), ":1100001|");

    for keys in [format!("{old} {taken}"), format!("{taken} {new}"), format!("{old} other"), format!("other {new}")] {
        assert!(client.query_line(&format!("RENAME {keys}")).starts_with("-CROSSSLOT "), "{keys}");
    }
    client.assert_reply(&format!("RENAMENX {old} {taken}|STRLEN {taken}|DBSIZE|MULTI"), ":0|:1100001|:2|+OK|");
    assert!(client.query_line(&format!("RENAME {old} {new}")).starts_with("-CROSSSLOT "));

    client.assert_reply("DISCARD|CONFIG SET rename-prefixes \"spring: other\"", "+OK|+OK|");
    cluster.connect(1).assert_reply(&format!("RENAMENX {old} other"), ":1|");
}

#[test]
fn user_needs_only_the_permissions_of_rename_and_cannot_send_a_step() {
    let (cluster, old, new) = cluster_with_session();
    let mut client = cluster.connect(2);
    assert!(client.query_line(&format!("RENAME.DISCARD {old}")).starts_with("-ERR unknown command"));

    client.assert_reply(&format!("ACL SETUSER app on >secret ~{old} ~{new} +rename"), "+OK|");
    client.assert_reply("AUTH app secret", "+OK|");
    assert!(client.query_line(&format!("RENAME {old} {new}x")).starts_with("-NOPERM "));
    client.assert_reply(&format!("RENAME {old} {new}"), "+OK|");
}

#[test]
fn logout_or_another_rename_wins_and_no_copy_stays() {
    for (rival, reply, key_count) in [("DEL OLD", ":1|", ":0|"), ("RENAME OLD spring:session:x", "+OK|", ":1|")] {
        let (cluster, old, new) = cluster_with_session();
        let mut renamer = begin_rename(&cluster, &old, &new);
        cluster.connect(1).assert_reply(&rival.replace("OLD", &old), reply);

        resume_rename(&cluster, &new);
        renamer.expect("-ERR no such key|");
        renamer.assert_reply("DBSIZE", key_count);
    }
}

#[test]
fn write_during_a_rename_is_kept_and_causes_no_further_event() {
    let (cluster, old, new) = cluster_with_session();
    (0..3).for_each(|at| cluster.connect(at).assert_reply("CONFIG SET notify-keyspace-events Kg", "+OK|"));
    let subscribers = [(0, &old, "rename_from"), (1, &new, "rename_to")].map(|(at, key, event)| {
        let mut subscriber = cluster.connect(at);
        subscriber.query_text(&format!("SUBSCRIBE __keyspace@0__:{key}"));
        (subscriber, key, event)
    });

    let mut renamer = begin_rename(&cluster, &old, &new);
    cluster.connect(1).assert_reply(&format!("HSET {old} user bob"), ":0|");
    resume_rename(&cluster, &new);
    renamer.expect("+OK|");
    renamer.assert_reply(&format!("HGET {new} user"), "$3|bob|");

    for (mut subscriber, key, event) in subscribers {
        renamer.assert_reply(&format!("SET {key} v|EXPIRE {key} 100"), "+OK|:1|");
        let events = subscriber.read_until("|expire|");
        assert!(events.contains(event) && events.matches("message").count() == 2, "{events}");
    }
}

#[test]
fn rename_outlasts_its_connection_and_invalidates_both_names() {
    let (cluster, old, new) = cluster_with_session();
    let readers = [(0, &old, ":1|"), (1, &new, ":0|")].map(|(at, key, len)| {
        let (mut reader, _) = Wire::connect_resp3(cluster.nodes[at].addr());
        reader.assert_reply("CLIENT TRACKING ON", "+OK|");
        reader.assert_reply(&format!("HLEN {key}"), len);
        (reader, key)
    });

    drop(begin_rename(&cluster, &old, &new));
    resume_rename(&cluster, &new);

    for (mut reader, key) in readers {
        reader.read_until(&format!("{key}|"));
    }
    wait_for_reply(&mut cluster.connect(0), &format!("TYPE {old}"), "none");
    cluster.connect(0).assert_reply(&format!("HGET {new} user"), "$3|ann|");
}

#[test]
fn session_cannot_escape_into_a_slot_that_a_flush_has_passed() {
    for (flush, covers_sessions) in
        [("FLUSHALL", true), ("INVALIDATE spring:", true), ("INVALIDATE spring:page:", false)]
    {
        let (cluster, old, new) = cluster_with_session();
        let page = new.replace("session:", "page:");
        let mut client = cluster.connect(1);
        client.assert_reply(&format!("SET {page} v"), "+OK|");

        cluster.set_route(2, slot_of(old.as_bytes()), Route::Parked);
        let mut flusher = cluster.connect(2);
        flusher.send(flush);
        wait_for_reply(&mut client, &format!("TYPE {page}"), "none");

        let reply = client.query_line(&format!("RENAME {old} {new}"));
        assert!(reply.starts_with(if covers_sessions { "-TRYAGAIN " } else { "+OK" }), "{flush}: {reply}");

        cluster.set_owner_at_node(2, slot_of(old.as_bytes()), 0);
        assert!(!flusher.read_line().starts_with('-'));
        client.assert_reply("DBSIZE", if covers_sessions { ":0|" } else { ":1|" });
    }
}
