//! Databases that live in one slot, where a command may use any keys.

use rondache_protocol::slot::WholeDatabases;
use rondache_test_kit::wire::Wire;

use super::{formed::FormedCluster, support::Cluster};

fn select_database_8(mut client: Wire) -> Wire {
    client.assert_reply("SELECT 8", "+OK\r\n");
    client
}

#[test]
fn commands_and_scripts_use_any_keys_through_any_node() {
    let cluster = Cluster::start(3);
    for at in 0..3 {
        let mut client = cluster.connect(at);
        client.send_all(&[
            "SET a spread",
            "SELECT 8",
            "RPUSH a 1 2",
            "LMOVE a b LEFT LEFT",
            "SELECT 0",
            "GET a",
            "SELECT 8",
        ]);
        client.expect("+OK\r\n+OK\r\n:2\r\n$1\r\n1\r\n+OK\r\n$6\r\nspread\r\n+OK\r\n");

        client.assert_reply("EVAL return(redis.call('mset','name1','x','name2','y')) 0", "+OK\r\n");
        client.assert_reply("SORT a GET name*", "*1\r\n$1\r\ny\r\n");
        client.assert_reply("EVAL return#redis.call('keys','*') 0", ":4\r\n");
        client.assert_reply("SCAN 0 MATCH b COUNT 100", "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nb\r\n");

        client.assert_reply("FLUSHDB", "+OK\r\n");
        client.assert_reply("RANDOMKEY", "$-1\r\n");
    }
}

#[test]
fn transaction_watches_any_keys() {
    let cluster = Cluster::start(2);
    for at in 0..2 {
        let [mut client, mut other] = [at, 1 - at].map(|at| select_database_8(cluster.connect(at)));
        client.assert_reply("WATCH a b", "+OK\r\n");
        other.assert_reply("SET b 1", "+OK\r\n");
        client.send_all(&["MULTI", "SET c 1", "EXEC"]);
        client.expect("+OK\r\n+QUEUED\r\n*-1\r\n");
        client.send_all(&["WATCH a b", "MULTI", "RENAME b c", "DBSIZE", "EXEC"]);
        client.expect("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n:1\r\n");
    }
}

#[test]
fn error_for_several_slots_names_both_ways_out() {
    let cluster = Cluster::start(2);
    for command in ["RENAME a b", "EVAL return 2 a b", "MOVE a 8"] {
        let error = cluster.connect(0).query_line(command);
        assert!(["-CROSSSLOT ", "hash tag", "whole database"].iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn keys_change_their_databases_on_a_single_node() {
    let formed = FormedCluster::start_single_node(|_| {});
    let mut client = formed.connect(0);
    client.send_all(&["SET a 1 EX 1000", "SET b 2", "MOVE a 8", "COPY b c DB 9", "SWAPDB 8 9", "SWAPDB 0 9"]);
    client.expect("+OK\r\n+OK\r\n:1\r\n:1\r\n+OK\r\n+OK\r\n");
    client.send_all(&["PERSIST a", "DBSIZE", "MULTI", "SELECT 8", "GET c", "SELECT 9", "GET b", "EXEC"]);
    client.expect(&format!(":1\r\n:1\r\n+OK\r\n{}*4\r\n+OK\r\n$1\r\n2\r\n+OK\r\n$1\r\n2\r\n", "+QUEUED\r\n".repeat(4)));
}

#[test]
fn database_of_the_first_node_is_replicated_and_outlives_its_owner() {
    let whole = WholeDatabases::from_bits(1 << 3);
    let slot = whole.database(3).whole_slot().expect("it is whole");
    let mut formed = FormedCluster::start_single_node(|settings| settings.cluster.whole_databases = whole);
    let mut client = formed.connect(0);
    client.send_all(&["SELECT 3", "EVAL for\ti=1,20000\tdo\tredis.call('set',i,i)end 0"]);
    client.expect("+OK\r\n$-1\r\n");

    formed.add_node(|_| {});
    formed.wait_until("the slots are in their places", |formed| {
        formed.replica(slot).is_some() && formed.nodes.iter().all(|node| node.node().cluster_status().is_settled)
    });

    for at in 0..2 {
        let mut client = formed.connect_to_redirect_port(at);
        assert!(client.query_line("SELECT 8").starts_with("-ERR"));
        client.send_all(&["SELECT 3", "EXISTS 1 2 20000", "DBSIZE"]);
        client.expect("+OK\r\n:3\r\n:20000\r\n");
    }

    client.assert_reply("EVAL redis.call('set','a',1);redis.call('flushdb');redis.call('set','b',2) 0", "$-1\r\n");
    client.assert_reply("WAIT 1 0", ":1\r\n");
    formed.nodes.remove(formed.owner(slot).expect("an owner")).shutdown();
    formed.wait_until("the replica has taken over", |formed| formed.owner(slot).is_some());

    let mut client = formed.connect(0);
    client.send_all(&["SELECT 3", "KEYS *"]);
    client.expect("+OK\r\n*1\r\n$1\r\nb\r\n");
}

#[test]
fn database_0_can_be_whole() {
    let formed = FormedCluster::start(2, |settings| settings.cluster.whole_databases = WholeDatabases::from_bits(1));
    for at in 0..2 {
        for mut client in [formed.connect(at), formed.connect_to_redirect_port(at)] {
            client.assert_reply("EVAL redis.call('set','a',1);redis.call('rename','a','b') 0", "$-1|");
            client.assert_reply("RENAME b c|DBSIZE|GETDEL c", "+OK|:1|$1|1|");
            client.assert_reply("RONDACHE SLOTS", "$-1|");
        }
    }
}
