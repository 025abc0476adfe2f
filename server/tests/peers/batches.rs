//! Which requests of a pipeline share a round trip to the owners, and which order they keep.
//!
//! In the templates, the entry node owns the key `<own>`, and the other node owns `<far>` and `<stuck>`.

use rondache_peers::routing::Route;
use rondache_protocol::slot::slot_of;
use rondache_test_kit::wire::Wire;

use super::support::Cluster;

fn expand(cluster: &Cluster, template: &str) -> String {
    let keys = [("<own>", 0, 0), ("<marker>", 0, 1), ("<far>", 1, 0), ("<stuck>", 1, 1)];
    keys.into_iter().fold(template.to_owned(), |text, (name, owner, number)| {
        text.replace(name, &cluster.key_owned_by(owner, number))
    })
}

/// Makes the requests for `<stuck>` wait at the entry node. Returns its slot.
fn park(cluster: &Cluster) -> u16 {
    let slot = slot_of(expand(cluster, "<stuck>").as_bytes());
    cluster.set_route(0, slot, Route::Parked);
    slot
}

fn subscribe(cluster: &Cluster) -> Wire {
    let mut subscriber = cluster.connect(0);
    subscriber.assert_reply("SUBSCRIBE c", "*3|$9|subscribe|$1|c|:1|");
    subscriber
}

#[track_caller]
fn expect_messages(subscriber: &mut Wire, messages: &[&str]) {
    for message in messages {
        subscriber.expect(&format!("*3|$7|message|$1|c|${}|{message}|", message.len()));
    }
}

/// The first request cannot end before the last one has run. A second batch would make it fail at its deadline.
#[test]
fn everyday_requests_share_one_batch() {
    let cluster = Cluster::start(2);
    let mut observer = cluster.connect(0);

    for steps in [
        "SET <far> 1|PUBLISH c m",
        "DEL <own> <far>|SPUBLISH c m|PING|CLIENT GETNAME",
        "MULTI|SET <own> 1|SET <far> 1|EXEC|PUBLISH c m",
        "MULTI|PTTL <own>|PTTL <far>|MGET <own> <far>|EXEC",
        "MULTI|RPUSH {<own>}q 1|EXPIRE {<own>}q 99|ZADD {<far>}z 1 m|EXEC",
        "MGET <own> <far>|SET <own> 1",
        "MSET <own> 1 <far> 1|GET <own>|EVAL return(1) 1 <own>|MULTI|INCR <own>|EXEC",
        "FETCH <far> WAIT 0|XREAD STREAMS {<far>}s 0",
    ] {
        let slot = park(&cluster);
        let mut client = cluster.connect(0);
        client.send(&expand(&cluster, &format!("SET <stuck> 1|{steps}|{steps}|RPUSH <marker> 1|ECHO end")));

        observer.query_text(&expand(&cluster, "BLPOP <marker> 0"));
        cluster.assign_slot(slot, 1);

        let replies = client.read_until("|end|");
        assert!(replies.starts_with("+OK|") && !replies.contains("|-"), "{steps}: {replies}");
    }
}

#[test]
fn message_waits_for_the_requests_before_it_and_for_no_later_one() {
    let cluster = Cluster::start(2);
    let mut subscriber = subscribe(&cluster);
    let mut client = cluster.connect(0);
    let mut other = cluster.connect(0);

    let slot = park(&cluster);
    client.send(&expand(&cluster, "SET <far> 1|PUBLISH c first|SET <stuck> 2|PUBLISH c last"));
    expect_messages(&mut subscriber, &["first"]);
    other.assert_reply(&expand(&cluster, "GET <far>|PUBLISH c between"), "$1|1|:1|");

    cluster.assign_slot(slot, 1);
    expect_messages(&mut subscriber, &["between", "last"]);
    other.assert_reply(&expand(&cluster, "GET <stuck>"), "$1|2|");
    client.expect("+OK|:1|+OK|:1|");
}

#[test]
fn message_is_published_although_the_write_before_it_has_timed_out() {
    let cluster = Cluster::start_with(2, |settings| settings.cluster.request_deadline_ms = 100);
    let mut subscriber = subscribe(&cluster);
    let mut client = cluster.connect(0);

    park(&cluster);
    client.send(&expand(&cluster, "SET <stuck> 1|PUBLISH c m"));

    assert!(client.read_line().starts_with('-'));
    client.expect(":1|");
    expect_messages(&mut subscriber, &["m"]);
}

#[test]
fn messages_keep_their_order_whatever_publishes_them() {
    let cluster = Cluster::start(2);
    let mut subscriber = subscribe(&cluster);
    let mut client = cluster.connect(0);

    for second in [
        "PUBLISH c 2",
        "EVAL redis.call('PUBLISH','c',2) 0",
        "MULTI|PUBLISH c 2|EXEC",
        "MULTI|EVAL redis.call('PUBLISH','c',2) 1 <own>|SET <far> 1|EXEC",
    ] {
        client.send(&expand(&cluster, &format!("SET <far> 1|PUBLISH c 1|{second}|PUBLISH c 3")));
        expect_messages(&mut subscriber, &["1", "2", "3"]);
    }
}

#[test]
fn held_message_is_checked_and_counted_like_any_other() {
    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    client.assert_reply("ACL SETUSER app on >p ~* &c +@all|AUTH app p", "+OK|+OK|");

    client.assert_reply(&expand(&cluster, "SET <far> 1|PUBLISH c m|PUBLISH secret m"), "+OK|:0|-NOPERM");
    client.read_line();
    assert!(client.query_text("INFO commandstats").contains("cmdstat_publish:calls=1,"));
}

#[test]
fn commands_without_keys_see_what_the_pipeline_has_done_before() {
    let cluster = Cluster::start(2);
    let _subscriber = subscribe(&cluster);
    let mut client = cluster.connect(0);

    let own = expand(&cluster, "<own>");
    client.send(&expand(&cluster, "MGET <own> <far>|SET <own> 1|SCAN 0 COUNT 100000|PING"));
    assert!(client.read_until("+PONG|").contains(&own));

    client.assert_reply(&expand(&cluster, "SET <far> 1|PUBLISH c m|CLIENT KILL TYPE pubsub"), "+OK|:1|:1|");
    client.assert_reply(&expand(&cluster, "SET <far> 1|PUBLISH d m|SUBSCRIBE d"), "+OK|:0|*3|$9|subscribe|$1|d|:1|");
}

#[test]
fn long_pipeline_keeps_the_order_of_each_slot_and_of_its_messages() {
    let cluster = Cluster::start(2);
    let mut subscriber = subscribe(&cluster);
    let mut client = cluster.connect(0);
    let steps = expand(&cluster, "MULTI|INCR <own>|INCR <far>|EXEC|INCR <own>|PUBLISH c");

    client.send(&Vec::from_iter((1..=300).map(|round| format!("{steps} {round}"))).join("|"));

    for round in 1..=300 {
        client.expect(&format!("+OK|+QUEUED|+QUEUED|*2|:{}|:{round}|:{}|:1|", 2 * round - 1, 2 * round));
        expect_messages(&mut subscriber, &[&round.to_string()]);
    }
}

#[test]
fn large_replies_behind_a_split_command_are_made_only_as_the_client_reads() {
    const ROUNDS: usize = 60;
    const VALUE_LEN: usize = 1 << 20;

    let cluster = Cluster::start(2);
    let mut client = cluster.connect(0);
    let mut observer = cluster.connect(0);
    let value = "v".repeat(VALUE_LEN);
    client.assert_reply(&format!("{} {value}", expand(&cluster, "SET <own>")), "+OK|");

    let reads = "GET <own>|".repeat(ROUNDS);
    client.assert_reply(&expand(&cluster, &format!("EXISTS <own> <far>|PUBLISH c m|{reads}DEL <own>")), ":1|:0|");
    observer.assert_reply(&expand(&cluster, "EXISTS <own>"), ":1|");

    for _ in 0..ROUNDS {
        assert!(client.reply().is_some_and(|reply| reply.as_bytes() == Some(value.as_bytes())));
    }
    client.expect(":1|");
}
