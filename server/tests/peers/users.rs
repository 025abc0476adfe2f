//! Users belong to the cluster.

use std::thread;

use rondache_test_kit::wire::Wire;

use super::formed::FormedCluster;

/// Whether a node knows the user `app`.
fn knows_app_user(formed: &FormedCluster, at: usize) -> bool {
    formed.nodes[at].node().settings.load().users.get("app").is_some()
}

/// A connection to a node, as `app`.
fn connect_as_app(formed: &FormedCluster, at: usize) -> Wire {
    let mut client = formed.connect(at);
    client.assert_reply("AUTH app secret", "+OK\r\n");
    client
}

#[test]
fn users_hold_on_all_nodes_and_on_those_that_join_later() {
    let mut formed = FormedCluster::start(2, |_| {});
    formed.connect(0).assert_reply("ACL SETUSER app on >secret ~* +get", "+OK\r\n");
    formed.add_node(|_| {});
    formed.wait_until("all nodes know the user", |formed| (0..3).all(|at| knows_app_user(formed, at)));
    let mut clients: Vec<Wire> = (0..3).map(|at| connect_as_app(&formed, at)).collect();
    for client in &mut clients {
        client.assert_reply("GET k", "$-1\r\n");
        client.assert_reply("SET k v", "-NOPERM User app has no permissions to run the 'set' command\r\n");
    }
    formed.connect(2).assert_reply("ACL DELUSER app", ":1\r\n");
    clients.iter_mut().for_each(Wire::expect_closed);
    assert!((0..3).all(|at| !knows_app_user(&formed, at)));
}

#[test]
fn forwarded_scripts_have_the_permissions_of_their_caller() {
    let formed = FormedCluster::start(2, |_| {});
    let key = formed.key_with_owner_and_replica(1, 0);
    let script = |name: &str| format!("EVAL return(redis.call('{name}',KEYS[1])) 1 {key}");
    let denied = "-ERR ACL failure in script: User app has no permissions to run the 'del' command";

    // The test does not wait for the new user to reach the key's owner. So the first script may arrive at the owner
    // before the user does.
    formed.connect(0).assert_reply("ACL SETUSER app on >secret ~* +eval +get +multi +exec", "+OK\r\n");
    let mut client = connect_as_app(&formed, 0);
    client.assert_reply(&script("get"), "$-1\r\n");
    assert!(client.query_line(&script("del")).starts_with(denied));

    client.send_all(&["MULTI", &script("del"), "EXEC"]);
    client.expect("+OK\r\n+QUEUED\r\n*1\r\n");
    assert!(client.read_line().starts_with(denied));
}

#[test]
fn command_that_is_blocked_at_another_node_ends_when_it_is_denied() {
    let formed = FormedCluster::start(2, |_| {});
    let key = formed.key_with_owner_and_replica(1, 0);
    let mut admin = formed.connect(0);
    admin.assert_reply("ACL SETUSER app on >secret ~* +blpop", "+OK\r\n");

    let mut client = connect_as_app(&formed, 0);
    client.send_all(&[&format!("BLPOP {key} 0")]);
    while formed.nodes[1].node().blocked.is_empty() {
        thread::sleep(std::time::Duration::from_millis(1));
    }

    admin.assert_reply("ACL SETUSER app +get", "+OK\r\n");
    admin.assert_reply("ACL SETUSER app -blpop", "+OK\r\n");
    assert!(client.read_line().starts_with("-UNBLOCKED "));
    client.assert_reply("GET k", "$-1\r\n");
}

#[test]
fn patterns_of_sort_reach_no_forbidden_key_through_any_node() {
    let formed = FormedCluster::start(2, |_| {});
    formed.connect(0).assert_reply("ACL SETUSER app on >secret ~own +@all", "+OK|");
    formed.wait_until("all nodes know the user", |formed| knows_app_user(formed, 1));
    for at in 0..2 {
        let mut client = connect_as_app(&formed, at);
        client.assert_reply("SELECT 8", "+OK|");
        assert!(client.query_line("SORT own GET hidden:*").starts_with("-ERR GET option of SORT denied"));
    }
}
