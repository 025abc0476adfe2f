//! Users: their permissions, logins, ACL LOG and the audit log, over real sockets.

use std::{
    collections::HashMap,
    fs,
    time::{Duration, Instant},
};

use redis::{Connection, Value};
use rondache_test_kit::{
    TEST_TIMEOUT,
    lines::{call, expect_error, receive, send_and_wait_until_blocked},
    process::NodeProcess,
    wire::Wire,
};

const KEY_DENIED_REPLY: &str = "-NOPERM No permissions to access a key|";
const CHANNEL_DENIED_REPLY: &str = "-NOPERM No permissions to access a channel|";
const WRONG_PASSWORD_REPLY: &str = "-WRONGPASS invalid username-password pair or user is disabled.|";

/// A connection that is logged in as a new user with these ACL rules.
fn connect_with_acl_rules(node: &NodeProcess, rules: &str) -> Connection {
    let mut connection = node.connect();
    call::<()>(&mut connection, &format!("ACL SETUSER app on >secret {rules}"));
    call::<()>(&mut connection, "AUTH app secret");
    connection
}

#[test]
fn users_may_do_what_their_rules_say() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect_raw();
    let mut app = node.connect_raw();
    admin.assert_reply("ACL SETUSER app on >secret ~cache:* %R~user:* &news db=0 +@read +set +select +publish", "+OK|");
    app.assert_reply("AUTH app secret|SET cache:1 v|GET cache:1|GET user:1", "+OK|+OK|$1|v|$-1|");
    app.assert_reply("SET user:1 v|GET other", &KEY_DENIED_REPLY.repeat(2));
    app.assert_reply("DEL cache:1", "-NOPERM User app has no permissions to run the 'del' command|");
    app.assert_reply("PUBLISH news m|PUBLISH other m", &format!(":0|{CHANNEL_DENIED_REPLY}"));
    app.assert_reply("SELECT 1|SELECT 0", "-NOPERM No permissions to access database|+OK|");
    app.assert_reply("RESET|DEL cache:1", "+RESET|:1|");
}

#[test]
fn changes_apply_to_open_connections_at_once() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect_raw();
    let mut app = node.connect_raw();

    admin.assert_reply("ACL SETUSER app on nopass ~* +@all", "+OK|");
    app.assert_reply("AUTH app x|SET k v", "+OK|+OK|");

    admin.assert_reply("ACL SETUSER app -set", "+OK|");
    app.assert_reply("SET k v|GET k", "-NOPERM User app has no permissions to run the 'set' command|$1|v|");
    app.assert_reply("ACL SETUSER app -get|GET k", "+OK|-NOPERM User app has no permissions to run the 'get' command|");

    admin.assert_reply("ACL DELUSER app nobody", ":1|");
    app.skip_until_closed();
    admin.send("CLIENT LIST|PING");
    assert!(!admin.read_until("+PONG|").contains("user=app"));
    admin.assert_reply("ACL DELUSER default", "-ERR The 'default' user cannot be removed|");
}

#[test]
fn user_that_deletes_itself_gets_the_reply() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect_raw();
    let mut app = node.connect_raw();
    admin.assert_reply("ACL SETUSER app on nopass +acl", "+OK|");
    app.assert_reply("AUTH app x|ACL WHOAMI", "+OK|$3|app|");
    app.assert_reply("ACL DELUSER app", ":1|");
    app.skip_until_closed();
}

#[test]
fn subscribers_without_permission_are_closed() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect_raw();

    for subscribe in ["SUBSCRIBE news", "SSUBSCRIBE news", "PSUBSCRIBE news"] {
        admin.assert_reply("ACL SETUSER app on nopass +@all &news", "+OK|");
        let mut app = node.connect_raw();
        let mut other = node.connect_raw();
        for wire in [&mut app, &mut other] {
            wire.assert_reply("AUTH app x", "+OK|");
        }
        app.send(subscribe);
        app.read_until(":1|");

        admin.assert_reply("ACL SETUSER app &more", "+OK|");
        app.assert_reply("PING", "*2|$4|pong|$0||");

        admin.assert_reply("ACL SETUSER app resetchannels", "+OK|");
        app.skip_until_closed();
        other.assert_reply("PING", "+PONG|");
        other.assert_reply(subscribe, CHANNEL_DENIED_REPLY);
    }
}

#[test]
fn blocked_command_ends_when_it_is_denied() {
    let node = NodeProcess::start_standalone(&[]);
    let mut app = connect_with_acl_rules(&node, "~l +@all");
    send_and_wait_until_blocked(&node, &mut app, "BLPOP l 0", 0);
    let mut admin = node.connect();
    call::<()>(&mut admin, "ACL SETUSER app +get");
    call::<()>(&mut admin, "ACL SETUSER app resetkeys");
    call::<()>(&mut admin, "RPUSH l a");
    assert!(receive(&mut app).unwrap_err().to_string().contains("No permissions to access a key"));
    assert_eq!(call::<usize>(&mut admin, "LLEN l"), 1);
}

#[test]
fn transaction_is_checked_again_if_users_have_changed() {
    let node = NodeProcess::start_standalone(&[]);
    let mut admin = node.connect_raw();
    let mut app = node.connect_raw();

    admin.assert_reply("ACL SETUSER app on nopass +@all ~a db=0,1", "+OK|");
    app.assert_reply(
        "AUTH app x|MULTI|SET a 1|SET b 1|EXEC",
        &format!("+OK|+OK|+QUEUED|{KEY_DENIED_REPLY}-EXECABORT Transaction discarded because of previous errors.|"),
    );

    app.assert_reply("MULTI|SELECT 1|SET a 1", "+OK|+QUEUED|+QUEUED|");
    admin.assert_reply("ACL SETUSER app db=0", "+OK|");
    app.assert_reply(
        "EXEC|GET a",
        "-NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is \
         no longer allowed for the following reason: no permission to access the database|$-1|",
    );
}

#[test]
fn scripts_have_the_permissions_of_their_caller() {
    let node = NodeProcess::start_standalone(&[]);
    let mut app = connect_with_acl_rules(&node, "~a +eval +set +acl");
    call::<()>(&mut app, "EVAL return(redis.call('set',KEYS[1],1)) 1 a");
    let error = expect_error(&mut app, "EVAL return(redis.call('set','b',1)) 0");
    assert!(error.contains("ACL failure in script: No permissions to access a key"), "{error}");
    for (check, expected) in [("'set','a','1'", Some(1)), ("'set','b','1'", None), ("'get','a'", None)] {
        let may: Option<i64> = call(&mut app, &format!("EVAL return(redis.acl_check_cmd({check})) 0"));
        assert_eq!(may, expected, "{check}");
    }
    let log: Vec<HashMap<String, Value>> = call(&mut node.connect(), "ACL LOG 1");
    assert_eq!(log[0]["context"], Value::BulkString(b"lua".to_vec()));
}

#[test]
fn sort_with_patterns_needs_all_keys() {
    let node = NodeProcess::start_standalone(&[]);
    let mut app = connect_with_acl_rules(&node, "~l ~w* +sort +sort_ro +rpush");
    call::<()>(&mut app, "RPUSH l 2 1");
    assert_eq!(call::<Vec<String>>(&mut app, "SORT l BY nosort GET #"), ["2", "1"]);
    for (line, option) in [("SORT l BY w*", "BY"), ("SORT_RO l GET w*", "GET")] {
        let error = expect_error(&mut app, line);
        assert!(error.contains(&format!("{option} option of SORT denied due to insufficient ACL")), "{error}");
    }
}

#[test]
fn subcommands_show_users_without_their_passwords() {
    let node = NodeProcess::start_standalone(&[]);
    let mut connection = node.connect();
    call::<()>(&mut connection, "ACL SETUSER app on >secret ~a* resetchannels -@all +config|get (%R~b +get)");

    let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    assert_eq!(
        call::<Vec<String>>(&mut connection, "ACL LIST"),
        [
            format!("user app on #{hash} ~a* resetchannels -@all +config|get (%R~b resetchannels -@all +get)"),
            "user default on nopass ~* &* +@all".to_owned(),
        ]
    );

    let mut user: HashMap<String, Value> = call(&mut connection, "ACL GETUSER app");
    let mut text = |field: &str| match user.remove(field) {
        Some(Value::BulkString(bytes)) => String::from_utf8(bytes).unwrap(),
        other => panic!("{field}: {other:?}"),
    };
    assert_eq!(
        (text("keys"), text("commands"), text("databases")),
        ("~a*".into(), "-@all +config|get".into(), "alldbs".into())
    );
    let Some(Value::Array(selectors)) = user.remove("selectors") else { panic!("no selectors") };
    assert_eq!((selectors.len(), user.len()), (1, 3));
    assert_eq!(call::<Option<String>>(&mut connection, "ACL GETUSER nobody"), None);

    let dryrun =
        |connection: &mut Connection, line: &str| call::<String>(connection, &format!("ACL DRYRUN app {line}"));
    assert_eq!(dryrun(&mut connection, "GET b"), "OK");
    assert_eq!(dryrun(&mut connection, "GET a"), "User app has no permissions to access the 'a' key");
    assert_eq!(
        dryrun(&mut connection, "CONFIG SET timeout 1"),
        "User app has no permissions to run the 'config|set' command"
    );

    let commands: Vec<String> = call(&mut connection, "ACL CAT scripting");
    assert!(commands.contains(&"eval".to_owned()) && commands.contains(&"function|load".to_owned()), "{commands:?}");

    let password: String = call(&mut connection, "ACL GENPASS 5");
    assert_eq!((password.len(), call::<String>(&mut connection, "ACL GENPASS").len()), (2, 64));
}

#[test]
fn denied_calls_and_failed_logins_are_logged() {
    let node = NodeProcess::start_standalone(&[]);
    let mut app = connect_with_acl_rules(&node, "~a +get");
    for _ in 0..3 {
        expect_error(&mut app, "GET b");
    }
    expect_error(&mut app, "AUTH somebody wrong");

    let mut admin = node.connect();
    let log: Vec<HashMap<String, Value>> = call(&mut admin, "ACL LOG");
    let text = |at: usize, field: &str| match &log[at][field] {
        Value::BulkString(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("{field}: {other:?}"),
    };
    let shown = |at| ["reason", "context", "object", "username"].map(|field| text(at, field));
    assert_eq!(shown(0), ["auth", "toplevel", "AUTH", "somebody"]);
    assert_eq!(shown(1), ["key", "toplevel", "b", "app"]);
    assert!(log[1]["count"] == Value::Int(3) && text(1, "client-info").contains(" cmd=get user=app "), "{log:?}");

    let stats: String = call(&mut admin, "INFO stats");
    assert!(stats.contains("acl_access_denied_auth:1\r\n") && stats.contains("acl_access_denied_key:3\r\n"), "{stats}");

    call::<()>(&mut admin, "ACL LOG RESET");
    assert!(call::<Vec<Value>>(&mut admin, "ACL LOG").is_empty());
}

#[test]
fn guessing_passwords_becomes_slow() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    let mut other = node.connect_raw();
    other.assert_reply("CONFIG SET requirepass secret", "+OK|");
    wire.assert_reply(&["AUTH wrong"; 10].join("|"), &WRONG_PASSWORD_REPLY.repeat(10));

    let began = Instant::now();
    // After ten failures each reply is delayed: these four by 10, 20, 40 and 80 ms.
    wire.assert_reply(&["AUTH wrong"; 4].join("|"), &WRONG_PASSWORD_REPLY.repeat(4));
    assert!(began.elapsed() >= Duration::from_millis(150), "{:?}", began.elapsed());

    wire.send("AUTH wrong|AUTH secret|PING");
    other.assert_reply("AUTH secret", "+OK|");
    wire.expect(&format!("{WRONG_PASSWORD_REPLY}+OK|+PONG|"));
    other.assert_reply("MULTI|AUTH secret|EXEC", "+OK|+QUEUED|*1|-ERR a transaction cannot log in|");
}

#[test]
fn acl_file_holds_the_users() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users.acl");
    let path = path.to_str().unwrap();
    fs::write(path, "user default on >hush ~* &* +@all\nuser app on nopass +ping\n").unwrap();
    let node = NodeProcess::start_standalone(&["--aclfile", path]);
    let mut admin = node.connect_raw();
    let mut app = node.connect_raw();

    admin.assert_reply(
        "PING|AUTH hush|ACL SETUSER new on nopass +echo|ACL SAVE",
        "-NOAUTH Authentication required.|+OK|+OK|+OK|",
    );
    app.assert_reply("AUTH app x|PING", "+OK|+PONG|");

    let saved = fs::read_to_string(path).unwrap();
    assert!(saved.contains("user new on nopass resetchannels -@all +echo\n") && !saved.contains("hush"));

    fs::write(path, saved.replace("user app", "user application")).unwrap();
    admin.assert_reply("ACL LOAD|ACL USERS", "+OK|*3|$11|application|$7|default|$3|new|");
    app.skip_until_closed();

    fs::write(path, "user a +nonsense").unwrap();
    admin.send("ACL LOAD");
    assert!(admin.read_until("|").contains("no change to the previously active ACL rules"));
    admin.assert_reply("ACL USERS", "*3|$11|application|$7|default|$3|new|");
}

#[test]
fn users_of_the_configuration_survive_a_rewrite() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    fs::write(&path, "user = [\"app on >secret +ping\"]\n").unwrap();

    for _ in 0..2 {
        let node = NodeProcess::start_standalone(&["--config", path.to_str().unwrap()]);
        let mut wire = node.connect_raw();
        wire.assert_reply(
            "AUTH app secret|PING|RESET|ACL SETUSER app +echo|CONFIG REWRITE",
            "+OK|+PONG|+RESET|+OK|+OK|",
        );
        wire.assert_reply("ACL LOAD", "-ERR This instance is not configured to use an ACL file. You may want to");
    }

    assert!(!fs::read_to_string(&path).unwrap().contains("secret"));
}

#[test]
fn audit_log_lists_what_concerns_security() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let node = NodeProcess::start_standalone(&["--audit-log", path.to_str().unwrap()]);
    let mut admin = node.connect_raw();
    let mut app = node.connect_raw();

    admin.assert_reply(
        "ACL SETUSER app on >secret ~a +get|CONFIG SET requirepass hush|FLUSHALL|PING",
        "+OK|+OK|+OK|+PONG|",
    );
    app.assert_reply("AUTH app wrong|AUTH app secret|GET b", &format!("{WRONG_PASSWORD_REPLY}+OK|{KEY_DENIED_REPLY}"));
    admin.assert_reply("ACL DELUSER app", ":1|");
    admin.query(&["EVAL", "redis.call('FLUSHDB')", "0"]);

    let expected = [
        "user-changed app",
        "command acl|setuser",
        "setting-changed requirepass",
        "user-changed default",
        "command config|set",
        "command flushall",
        "login-failed app",
        "login app",
        "denied get",
        "user-deleted app",
        "command acl|deluser",
        "command flushdb",
    ];

    let deadline = Instant::now() + TEST_TIMEOUT;
    let text = loop {
        let text = fs::read_to_string(&path).unwrap_or_default();
        if text.lines().count() >= expected.len() {
            break text;
        }
        assert!(Instant::now() < deadline, "{text}");
        std::thread::sleep(Duration::from_millis(1));
    };

    let shown = text.lines().map(|line| {
        let event: HashMap<String, String> = serde_json::from_str(line).unwrap();
        let about = ["changed", "deleted", "setting", "command", "user"].iter().find_map(|field| event.get(*field));
        format!("{} {}", event["event"], about.unwrap())
    });
    assert_eq!(shown.collect::<Vec<_>>(), expected);
    assert!(!text.contains("secret") && !text.contains("hush") && !text.contains("\"b\""), "{text}");
}

#[test]
fn config_set_changes_neither_the_audit_log_nor_the_list_of_users() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = NodeProcess::start_standalone(&["--aclfile", file.path().to_str().unwrap()]);
    let mut admin = node.connect();
    for setting in ["audit-log stdout", "user intruder"] {
        assert!(expect_error(&mut admin, &format!("CONFIG SET {setting}")).contains("immutable"), "{setting}");
    }
}

#[test]
fn unknown_subcommand_is_no_denial() {
    let node = NodeProcess::start_standalone(&[]);
    assert!(expect_error(&mut connect_with_acl_rules(&node, "+get"), "CLIENT NEWER ON").contains("unknown subcommand"));
    assert!(!node.connect_raw().query_text("ACL LOG").contains("\"client\""));
}

#[test]
fn rules_may_name_commands_that_only_other_servers_have() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    let rules = "+@all -migrate +psync -replconf|ack -cluster|syncslots -JSON.SET -@search";
    assert_eq!(wire.query_text(&format!("ACL SETUSER u {rules}")), "OK");
    assert!(wire.query_text("ACL GETUSER u").contains(&rules.to_ascii_lowercase()));
    assert!(wire.query_line("ACL SETUSER u -migrade").contains("Unknown command"));
}

#[test]
fn select_that_fails_in_a_transaction_opens_no_other_database() {
    let node = NodeProcess::start_standalone(&[]);
    node.connect_raw().assert_reply("SET k hidden|ACL SETUSER one on >p ~* +@all db=1,8", "+OK|+OK|");
    for (addr, db) in
        [(node.addr(), "01"), (node.addr(), "+1"), (node.addr(), "08"), (node.configured_addr("redirect-listen"), "1")]
    {
        let mut wire = Wire::connect(addr);
        wire.send(&format!("AUTH one p|MULTI|SELECT {db}|GET k|EXEC|PING"));
        let replies = wire.read_until("+PONG|");
        assert!(replies.contains("-EXECABORT") && !replies.contains("hidden"), "{replies}");
    }
}

#[test]
fn right_to_read_allows_no_script() {
    let node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("ACL SETUSER reader on >p ~* +@read|AUTH reader p", "+OK|+OK|");
    for command in ["EVAL_RO", "EVALSHA_RO", "FCALL_RO"] {
        assert!(wire.query_text(&format!("{command} return 0")).starts_with("NOPERM"), "{command}");
    }
}
