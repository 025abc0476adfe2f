//! Users belong to the cluster.

use std::thread;

use rondache_test_kit::wire::Wire;

use super::formed::Formed;

/// Whether a node knows the user `app`.
fn knows_app(formed: &Formed, at: usize) -> bool {
    formed.nodes[at].node().settings.load().users.get("app").is_some()
}

/// A connection to a node, as `app`.
fn connect_as_app(formed: &Formed, at: usize) -> Wire {
    let mut client = formed.connect(at);
    client.call("AUTH app secret", "+OK\r\n");
    client
}

#[test]
fn users_hold_on_all_nodes_and_on_those_that_join_later() {
    let mut formed = Formed::start(2, |_| {});
    formed.connect(0).call("ACL SETUSER app on >secret ~* +get", "+OK\r\n");
    formed.add(|_| {});
    formed.wait_until("all nodes know the user", |formed| (0..3).all(|at| knows_app(formed, at)));
    let mut clients: Vec<Wire> = (0..3).map(|at| connect_as_app(&formed, at)).collect();
    for client in &mut clients {
        client.call("GET k", "$-1\r\n");
        client.call("SET k v", "-NOPERM User app has no permissions to run the 'set' command\r\n");
    }
    formed.connect(2).call("ACL DELUSER app", ":1\r\n");
    clients.iter_mut().for_each(Wire::expect_end);
    assert!((0..3).all(|at| !knows_app(&formed, at)));
}

#[test]
fn forwarded_scripts_have_the_permissions_of_their_caller() {
    let formed = Formed::start(2, |_| {});
    let key = formed.key_with(1, 0);
    let script = |name: &str| format!("EVAL return(redis.call('{name}',KEYS[1])) 1 {key}");
    let denied = "-ERR ACL failure in script: User app has no permissions to run the 'del' command";
    // The owner may learn of the user only after the first script has reached it.
    formed.connect(0).call("ACL SETUSER app on >secret ~* +eval +get +multi +exec", "+OK\r\n");
    let mut client = connect_as_app(&formed, 0);
    client.call(&script("get"), "$-1\r\n");
    assert!(client.ask(&script("del")).starts_with(denied));
    client.send_all(&["MULTI", &script("del"), "EXEC"]);
    client.expect("+OK\r\n+QUEUED\r\n*1\r\n");
    assert!(client.line().starts_with(denied));
}

#[test]
fn command_that_is_blocked_at_another_node_ends_when_it_is_denied() {
    let formed = Formed::start(2, |_| {});
    let key = formed.key_with(1, 0);
    let mut admin = formed.connect(0);
    admin.call("ACL SETUSER app on >secret ~* +blpop", "+OK\r\n");
    let mut client = connect_as_app(&formed, 0);
    client.send_all(&[&format!("BLPOP {key} 0")]);
    while formed.nodes[1].node().blocked.is_empty() {
        thread::yield_now();
    }
    admin.call("ACL SETUSER app +get", "+OK\r\n");
    admin.call("ACL SETUSER app -blpop", "+OK\r\n");
    assert!(client.line().starts_with("-UNBLOCKED "));
    client.call("GET k", "$-1\r\n");
}

#[test]
fn patterns_of_sort_reach_no_forbidden_key_through_any_node() {
    let formed = Formed::start(2, |_| {});
    formed.connect(0).call("ACL SETUSER app on >secret ~own +@all", "+OK|");
    formed.wait_until("all nodes know the user", |formed| knows_app(formed, 1));
    for at in 0..2 {
        let mut client = connect_as_app(&formed, at);
        client.call("SELECT 8", "+OK|");
        assert!(client.ask("SORT own GET hidden:*").starts_with("-ERR GET option of SORT denied"));
    }
}
