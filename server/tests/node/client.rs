//! Connections: HELLO, AUTH, CLIENT, MONITOR, and how a connection ends.

use rondache_test_kit::{process::NodeProcess, wire::Wire};

#[test]
fn hello_changes_the_protocol_before_its_reply() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("GET k", "$-1|");
    wire.send("HELLO 3 SETNAME me");
    assert!(wire.read_until("modules|*0|").starts_with("%7|$6|server|$5|redis|"));
    wire.assert_reply("GET k|CLIENT GETNAME", "_|$2|me|");
    wire.assert_reply("HELLO 4", "-NOPROTO unsupported protocol version|");
    wire.send("HELLO 2");
    assert!(wire.read_until("modules|*0|").starts_with("*14|"));
}

#[test]
fn clients_must_give_the_password() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect_raw();
    admin.assert_reply("CONFIG SET requirepass secret", "+OK|");
    admin.assert_reply("PING", "+PONG|");
    let mut wire = node.connect_raw();
    wire.assert_reply("GET k", "-NOAUTH Authentication required.|");
    wire.assert_reply("AUTH wrong", "-WRONGPASS invalid username-password pair or user is disabled.|");
    wire.assert_reply("AUTH default secret|GET k", "+OK|$-1|");
    wire.assert_reply("RESET|GET k", "+RESET|-NOAUTH Authentication required.|");
}

#[test]
fn killed_client_is_unregistered() {
    let node = NodeProcess::start_standalone(&[]);
    let (mut victim, id) = Wire::connect_resp3(node.addr());
    let mut other = node.connect_raw();
    victim.assert_reply("SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|");
    other.assert_reply(&format!("CLIENT KILL ID {id}"), ":1|");
    victim.skip_until_closed();
    other.assert_reply("PUBLISH a x", ":0|");
    other.assert_reply("CLIENT KILL 127.0.0.1:1", "-ERR No such client|");
    other.assert_reply("CLIENT KILL TYPE normal SKIPME no", ":1|");
    other.skip_until_closed();
}

#[test]
fn client_pause_delays_writes_only() {
    let node = NodeProcess::start_standalone(&[]);
    let mut writer = node.connect_raw();
    let mut other = node.connect_raw();
    other.assert_reply("CLIENT PAUSE 100000 WRITE", "+OK|");
    writer.assert_reply("GET k", "$-1|");
    writer.send("SET k v|GET k");
    other.assert_reply("GET k", "$-1|");
    other.assert_reply("CLIENT UNPAUSE", "+OK|");
    writer.expect("+OK|$1|v|");
}

#[test]
fn a_pause_ends_by_itself() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("CLIENT PAUSE 50|GET k", "+OK|$-1|");
}

#[test]
fn monitor_shows_commands_without_secrets() {
    let node = NodeProcess::start_standalone(&[]);
    let mut monitor = node.connect_raw();
    let mut other = node.connect_raw();
    monitor.assert_reply("MONITOR", "+OK|");

    other.assert_reply("SET k v|CONFIG GET port|MULTI|GET k|EXEC", "+OK|*2|$4|port|$");
    other.read_until("*1|$1|v|");
    other.send("AUTH secret");

    let lines: Vec<_> = (0..5).map(|_| monitor.read_until("|")).collect();
    let commands: Vec<_> = lines.iter().map(|line| line.split("] ").nth(1).unwrap_or_default()).collect();
    assert_eq!(
        commands,
        ["\"SET\" \"k\" \"v\"|", "\"MULTI\"|", "\"GET\" \"k\"|", "\"EXEC\"|", "\"AUTH\" \"(redacted)\"|"]
    );
}

#[test]
fn reset_ends_monitor() {
    let node = NodeProcess::start_standalone(&[]);
    let mut monitor = node.connect_raw();
    let mut other = node.connect_raw();
    monitor.assert_reply("MONITOR|RESET|PING|GET k", "+OK|+RESET|+PONG|$-1|");
    for _ in 0..50 {
        monitor.assert_reply("MONITOR", "+OK|");
        other.send(&vec!["PING"; 100].join("|"));
        monitor.send("RESET|PING");
        monitor.read_until("+RESET|");
        monitor.expect("+PONG|");
        other.expect(&"+PONG|".repeat(100));
    }
}

#[test]
fn client_reply_suppresses_replies() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("CLIENT REPLY SKIP|PING one|PING two", "$3|two|");
    wire.assert_reply("CLIENT REPLY OFF|PING|CLIENT REPLY ON|PING", "+OK|+PONG|");
}

#[test]
fn reset_restores_the_initial_state() {
    let node = NodeProcess::start_standalone(&[]);
    let (mut wire, id) = Wire::connect_resp3(node.addr());
    let mut other = node.connect_raw();
    wire.assert_reply("CLIENT TRACKING ON|SUBSCRIBE a|SELECT 3|MULTI", "+OK|>3|$9|subscribe|$1|a|:1|+OK|+OK|");
    wire.assert_reply("RESET|GET k|CLIENT GETREDIR", "+RESET|$-1|:-1|");
    other.assert_reply("PUBLISH a x|SET k v", ":0|+OK|");
    other.send(&format!("CLIENT LIST ID {id}|PING"));
    let line = other.read_until("+PONG|");
    assert!(line.contains(" flags=N ") && line.contains(" db=0 ") && line.contains(" resp=2 "), "{line}");
}

#[test]
fn idle_clients_are_closed_except_subscribers() {
    let node = NodeProcess::start_standalone(&[]);
    let mut idle = node.connect_raw();
    let mut listener = node.connect_raw();
    listener.assert_reply("SUBSCRIBE a", "*3|$9|subscribe|$1|a|:1|");
    idle.assert_reply("CONFIG SET timeout 1", "+OK|");
    idle.skip_until_closed();
    listener.assert_reply("PING", "*2|$4|pong|$0||");
}

#[test]
fn clients_beyond_maxclients_are_refused() {
    let node = NodeProcess::start_standalone(&[]);
    let mut first = node.connect_raw();
    first.assert_reply("CONFIG SET maxclients 1", "+OK|");
    let mut second = node.connect_raw();
    second.expect("-ERR max number of clients reached|");
    second.skip_until_closed();
    first.assert_reply("PING", "+PONG|");
}

#[test]
fn a_client_that_never_reads_its_replies_stops_being_served() {
    let node = NodeProcess::start_standalone(&[]);
    let mut greedy = node.connect_raw();
    let mut other = node.connect_raw();
    let value = "x".repeat(60 * 1024);
    other.assert_reply(&format!("SET k {value}"), "+OK|");
    // A gigabyte of replies to some kilobytes of requests.
    greedy.send(&vec!["GET k"; 16 * 1024].join("|"));
    other.assert_reply("PING", "+PONG|");
    other.send("CLIENT LIST|PING");
    let list = other.read_until("+PONG|");
    let waiting = list.split([' ', '\n']).filter_map(|field| field.strip_prefix("omem=")?.parse::<usize>().ok());
    assert!(waiting.sum::<usize>() < 1024 * 1024, "{list}");
}

#[test]
fn list_and_kill_select_clients_by_the_same_filters() {
    let node = NodeProcess::start_standalone(&[]);
    let (mut other, id) = Wire::connect_resp3(node.addr());
    other.assert_reply(
        "CLIENT SETNAME w|CLIENT SETINFO LIB-NAME l|CLIENT CAPA redirect|SELECT 3|MULTI",
        "+OK|+OK|+OK|+OK|+OK|",
    );

    let mut client = node.connect();
    let mut list = |filter: &str| {
        let words: Vec<&str> = filter.split(' ').collect();
        let text: String = redis::cmd("CLIENT").arg("LIST").arg(words).query(&mut client).expect(filter);
        text.lines().map(|line| line.contains(" name=w ")).collect::<Vec<_>>()
    };

    for filter in ["NAME w", "LIB-NAME l", "CAPA r", "DB 3", "FLAGS x", &format!("ID 999 {id} TYPE normal")] {
        assert_eq!(list(filter), [true], "{filter}");
        assert_eq!(list(&format!("NOT-{filter}")), [false], "{filter}");
    }
    assert_eq!(list("IP 127.0.0.1 USER default SKIPME yes"), [true]);
    assert!(list("NAME w IDLE 1000").is_empty());

    let mut admin = node.connect_raw();
    admin.assert_reply("CLIENT KILL DB 16", "-ERR DB number should be between 0 and 15|");
    admin.assert_reply("CLIENT KILL NAME w DB|CLIENT KILL NAME w NOT-DB 0", "-ERR syntax error|:1|");
    other.skip_until_closed();
}

#[test]
fn commands_that_cannot_be_queued_abort_the_transaction() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    for line in ["MULTI", "WATCH k", "CLIENT REPLY OFF", "HOTKEYS GET"] {
        wire.assert_reply(&format!("MULTI|{line}|EXEC"), "+OK|-ERR Command '");
        wire.read_until("' not allowed inside a transaction|");
        wire.expect("-EXECABORT Transaction discarded because of previous errors.|");
    }
}

#[test]
fn pause_of_writes_lets_scripts_without_writes_run() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    let eval = r##"EVAL "#!lua flags=no-writes\nreturn 7" 0"##;
    wire.assert_reply(&format!("CLIENT PAUSE 600000 WRITE|{eval}|MULTI|{eval}|EXEC"), "+OK|:7|+OK|+QUEUED|*1|:7|");
}

#[test]
fn client_that_writes_while_its_replies_wait_is_not_idle() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    let mut other = node.connect_raw();
    let list = format!("CLIENT LIST ID {}", wire.query_text("CLIENT ID"));
    other.query(&["SET", "big", &"v".repeat(16 << 20)]);
    wire.send("GET big");
    node.wait_until("sees an idle client", |_| !other.query_text(&list).contains(" idle=0 "));
    node.wait_until("sees an active client", |_| {
        wire.send("PING");
        other.query_text(&list).contains(" idle=0 ")
    });
}
