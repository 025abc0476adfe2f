//! `rondache advise` and the console's JSON, with real nodes. The page itself is tested in `console.rs`.

use std::{
    io::{Read, Write},
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
};

use rondache_test_kit::{
    lines::{call, expect_error},
    process::{ClusterProcess, NodeProcess, binary},
    programs, wire,
};
use serde_json::Value;

use crate::operators::KillOnDrop;

fn advice(node: &NodeProcess) -> Value {
    serde_json::from_str(&call::<String>(&mut node.connect(), "RONDACHE ADVISE")).expect("JSON")
}

fn predicted_hit_ratio(advice: &Value, size: &str) -> f64 {
    let scenario = advice["scenarios"].as_array().into_iter().flatten().find(|it| it["name"] == size);
    scenario.and_then(|it| it["hit_ratio"].as_f64()).unwrap_or_else(|| panic!("no {size} in {advice}"))
}

/// Runs a cache-aside client on about 100 MB of keys, a few of which get most reads. Returns its hit ratio.
fn measure_hit_ratio(mut link: redis::Connection) -> f64 {
    const READS: usize = 64_000;
    let mut rng = fastrand::Rng::with_seed(1);
    let mut noise = vec![0; 8 << 20];
    rng.fill(&mut noise);

    let mut misses = 0;
    for _ in 0..READS / 32 {
        let numbers = Vec::from_iter((0..32).map(|_| (40_000.0 * rng.f64().powi(4)) as usize));
        let mut reads = redis::pipe();
        let mut writes = redis::pipe();
        numbers.iter().for_each(|number| _ = reads.get(format!("item:{number}")));
        let found: Vec<Option<Vec<u8>>> = reads.query(&mut link).expect("no error");

        for (number, _) in numbers.iter().zip(found).filter(|(_, value)| value.is_none()) {
            writes.set(format!("item:{number}"), &noise[number * 200..][..4000]);
            misses += 1;
        }
        writes.cmd("PING").exec(&mut link).expect("no error");
    }

    1.0 - f64::from(misses) / READS as f64
}

#[test]
fn prediction_for_a_fourth_node_is_what_a_fourth_node_brings() {
    let start = |count| ClusterProcess::start(count, &["--maxmemory", "32mb", "--threads", "1"]);
    let mut three = start(3);
    assert!(advice(&three.nodes[0])["lacking"].as_str().is_some_and(|it| it.starts_with("Not enough data yet")));

    let now = measure_hit_ratio(three.nodes[0].connect());
    let report = advice(&three.nodes[1]);
    assert!((predicted_hit_ratio(&report, "now") - now).abs() < 0.002, "{now}: {report}");

    let node = three.nodes[2].addr().to_string();
    let text = programs::run(Command::new(binary()).args(["advise", "--node", &node]), b"").stdout;
    let text = String::from_utf8_lossy(&text);
    assert!(text.contains("A fourth node would raise hits from") && text.contains("item:*"), "{text}");

    three.nodes[2].wait_until("has the metrics", |node| {
        let Ok((_, text)) = node.admin_get("/metrics") else { return false };
        let ratio = text.lines().find_map(|line| line.strip_prefix("rondache_predicted_hit_ratio{size=\"one_more\"} "));
        ratio.is_some_and(|ratio| ratio.starts_with("0.") && ratio != "0.0")
    });
    drop(three);

    let real = measure_hit_ratio(start(4).nodes[0].connect());
    assert!(real > now + 0.02 && (predicted_hit_ratio(&report, "one_more") - real).abs() < 0.02, "{real}: {report}");
}

#[test]
fn whole_database_gets_advice_for_memory_but_none_for_nodes() {
    let node = NodeProcess::start_standalone(&["--maxmemory", "32mb", "--threads", "1", "--replicas", "0"]);
    let mut link = node.connect();
    call::<()>(&mut link, "SELECT 8");
    let now = measure_hit_ratio(link);
    let report = advice(&node);
    let [one, two, double] = ["one_more", "two_more", "double"].map(|size| predicted_hit_ratio(&report, size) - now);
    assert!(one < 0.01 && two < 0.01 && double > 0.02, "{now}: {report}");
}

#[test]
fn node_with_a_password_says_that_a_second_one_needs_a_secret() {
    let node = NodeProcess::start_standalone(&[]);
    let mut link = node.connect();
    for (line, needs_secret) in [("PING", false), ("CONFIG SET requirepass pw", true)] {
        call::<()>(&mut link, line);
        assert_eq!(call::<String>(&mut link, "RONDACHE STATUS").contains("rondache secret"), needs_secret);
    }
}

/// An operator who pastes what the tools print. The nodes have a password, and an address that no other test uses.
struct Operator {
    addr: SocketAddr,
    home: tempfile::TempDir,
}

impl Operator {
    const SECRET: &str = "0123456789abcdefghijklmnopqrstuvwxyz";

    fn new() -> Self {
        let home = tempfile::tempdir().expect("a directory");
        std::fs::write(home.path().join("the password"), "pw\n").expect("a file");
        Self { addr: SocketAddr::from(([127, 72, fastrand::u8(..), fastrand::u8(1..255)], 15_432)), home }
    }

    fn start_node(&self, number: u16) -> NodeProcess {
        let join = if number > 0 { format!("--join {}", self.addr) } else { String::new() };
        let flags = format!(
            "--cluster-name shop --requirepass pw --cluster-secret {} --maxmemory 32mb --threads 1 {join}",
            Self::SECRET
        );
        let addr = SocketAddr::new(self.addr.ip(), self.addr.port() + number);
        NodeProcess::start_with(
            Command::new(binary()),
            addr,
            &Vec::from_iter(flags.split_whitespace().map(str::to_owned)),
        )
    }

    fn connect(&self) -> redis::Connection {
        redis::Client::open(format!("redis://:pw@{}", self.addr)).and_then(|it| it.get_connection()).expect("a node")
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("bash");
        shell
            .arg("-c")
            .arg(format!("rondache() {{ exec \"$0\" \"$@\"; }}; {line}"))
            .arg(binary())
            .current_dir(&self.home);
        shell
    }

    fn tool(&self, name: &str) -> Command {
        self.shell(&format!(
            "rondache {name} -h {} -p {} --password-file 'the password'",
            self.addr.ip(),
            self.addr.port()
        ))
    }

    fn read(&self, tool: &str) -> String {
        String::from_utf8_lossy(&self.tool(tool).output().expect("bash").stdout).into_owned()
    }

    /// Waits until a tool reports `problem`, and returns the next command that it prints.
    fn await_advice(&self, node: &mut NodeProcess, tool: &str, problem: &str) -> String {
        let mut line = None;
        node.wait_until(problem, |_| {
            let text = self.read(tool);
            let rest = text.split_once(problem).unwrap_or_default().1;
            line = rest.lines().find(|line| line.starts_with("    rondache")).map(str::to_owned);
            line.is_some()
        });
        line.unwrap_or_default()
    }

    /// Pastes the command for `problem`, and waits until the tool no longer reports that.
    fn mend(&self, node: &mut NodeProcess, tool: &str, problem: &str) {
        let line = self.await_advice(node, tool, problem);
        programs::run(&mut self.shell(&line), b"");
        node.wait_until(&line, |_| !self.read(tool).contains(problem));
    }
}

#[test]
fn advised_commands_work_as_printed() {
    let operator = Operator::new();
    let first = &mut operator.start_node(0);
    first.wait_ready();
    let mut link = operator.connect();
    let use_two_slots = || (0..12).for_each(|_| call::<()>(&mut operator.connect(), "LMOVE a b LEFT LEFT"));
    call::<()>(&mut link, "SHIELD SET slow:");
    call::<()>(&mut link, "GET slow:1");
    (0..3).for_each(|_| call::<()>(&mut operator.connect(), "GET slow:1"));
    call::<()>(&mut link, "SET slow:1 loaded");
    operator.mend(first, "doctor", "take longer than");
    use_two_slots();
    operator.mend(first, "doctor", "a cluster would refuse");
    use_two_slots();
    let mut second = operator.start_node(1);
    operator.mend(first, "doctor", "a second node waits");
    let mut third = operator.start_node(2);
    third.wait_ready();
    programs::run(&mut operator.tool("status --wait"), b"");

    redis::cmd("SHIELD").arg(&["SET", "it's $(false):", "LEASE", "0", "JITTER", "35"]).exec(&mut link).expect("a rule");
    for key in (0..200).map(|number| format!("it's $(false):{number}")) {
        (0..4).for_each(|_| redis::cmd("GET").arg(&key).exec(&mut link).expect("a miss"));
        (0..4).for_each(|_| redis::cmd("SET").arg(&key).arg(1).exec(&mut link).expect("no error"));
    }
    operator.mend(first, "advise", "loaded several times");
    assert!(call::<Vec<String>>(&mut link, "CONFIG GET shield-rules")[1].contains("JITTER 35"));

    measure_hit_ratio(operator.connect());
    let join = operator.await_advice(first, "advise", "A fourth node");
    let add_memory = operator.await_advice(first, "advise", "Twice the memory on each node");

    // Another policy resets the statistics, so the advice above would be gone.
    for (policy, is_problem) in [("noeviction", true), ("allkeys-s3fifo", false)] {
        call::<()>(&mut link, &format!("CONFIG SET maxmemory-policy {policy}"));
        first.wait_until(policy, |_| operator.read("doctor").contains("to replace the fullest") == is_problem);
    }

    programs::run(&mut operator.shell(&add_memory), b"");
    first.wait_until("has the new limits", |_| operator.read("status").matches("/64.00M").count() == 3);
    first.wait_until("drops the advice", |_| !operator.read("advise").contains("Twice the memory on each node"));

    call::<()>(&mut link, "CONFIG SET rebalance-bandwidth 1mb");
    let mut fourth = operator.shell(&join);
    let fourth = KillOnDrop(
        fourth.env("RONDACHE_CLUSTER_SECRET", Operator::SECRET).stderr(Stdio::null()).spawn().expect("bash"),
    );
    let wait = operator.await_advice(first, "doctor", "Stop no node");
    call::<()>(&mut link, "CONFIG SET rebalance-bandwidth 0");
    programs::run(&mut operator.shell(&wait), b"");
    assert!(operator.read("status").contains("4 members"));

    drop(fourth);
    operator.mend(first, "doctor", "is dead, frozen or cut off");
    call::<()>(&mut link, "CONFIG SET write-acks 1");
    second.kill();
    third.kill();
    first.wait_until("sees both deaths", |_| operator.read("doctor").matches("forget --force").count() == 2);
    assert!(!operator.tool("status").output().expect("bash").status.success());
    operator.mend(first, "status", "NO QUORUM");
    operator.mend(first, "doctor", "too few live members");
    call::<()>(&mut link, "SET a 1");
}

fn output_of(node: &NodeProcess, tool: &str) -> String {
    let output = Command::new(binary()).args([tool, "--node", &node.addr().to_string()]).output().expect("it starts");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn commands_in(text: &str) -> Vec<&str> {
    text.lines().filter(|line| line.starts_with("    rondache")).collect()
}

/// Runs a line in an empty folder, and checks that it makes no file there.
fn paste(shell: &Path, line: &str) {
    let folder = tempfile::tempdir().expect("a directory");
    let line = line.replacen("rondache", &format!("'{}'", binary().display()), 1);
    let output = programs::run(Command::new(shell).args(["-c", &line]).current_dir(&folder), b"");

    let has_made_a_file = std::fs::read_dir(&folder).expect("a directory").next().is_some();
    assert!(output.status.success() && !has_made_a_file, "{shell:?}: {line}: {output:?}");
}

fn cause_stampedes(link: &mut redis::Connection, prefix: &str) {
    for key in (0..20).map(|number| format!("{prefix}{number}")) {
        let mut stampede = redis::pipe();
        (0..4).for_each(|_| _ = stampede.get(&key));
        (0..4).for_each(|_| _ = stampede.set(&key, "value"));
        stampede.exec(link).expect("no error");
    }
}

#[test]
fn rule_above_sessions_is_advised_only_once_they_are_set_apart() {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut link = node.connect();
    (0..400).for_each(|number| call::<()>(&mut link, &format!("SET app:session:{number} ann EX 600")));
    cause_stampedes(&mut link, "app:");

    let text = output_of(&node, "advise");
    assert!(text.contains("also cover `app:session:`") && commands_in(&text).is_empty(), "{text}");

    call::<()>(&mut link, "SHIELD SET app:session: LEASE 0 JITTER 0");
    assert_eq!(commands_in(&output_of(&node, "advise")).len(), 1);
}

#[test]
fn rule_is_advised_for_cached_integers_but_not_above_markers() {
    for (writes, is_advised) in [
        (&["app:#:revoked_token 1"][..], false),
        (&["app:#:banned 1", "app:#:profile ann"][..], false),
        (&["app:jti:# 1"][..], false),
        (&["app:deny:# True"][..], false),
        (&["app:nonce:# x"][..], false),
        (&["app:page:# text"][..], true),
        (&["app:# 990"][..], true),
    ] {
        let node = NodeProcess::start_standalone(&["--threads", "1"]);
        let mut link = node.connect();
        for write in writes {
            for number in 100..500 {
                call::<()>(&mut link, &format!("SET {} EX 600", write.replace('#', &number.to_string())));
            }
        }
        cause_stampedes(&mut link, "app:");

        let text = output_of(&node, "advise");
        assert!(text.contains("loaded several times"), "{writes:?}: {text}");
        assert_eq!(text.contains("SHIELD SET app:"), is_advised, "{writes:?}: {text}");
    }
}

#[test]
fn note_on_a_rule_escapes_its_prefix() {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut link = node.connect();
    redis::cmd("SHIELD").arg(&["SET", "a';id;:", "LEASE", "60s"]).exec(&mut link).expect("a rule");

    let mut callers = redis::pipe();
    (0..20).for_each(|_| _ = callers.get("a';id;:1"));
    (0..20).for_each(|_| _ = callers.set("a';id;:1", "v"));
    callers.exec(&mut link).expect("no error");

    let text = output_of(&node, "advise");
    assert!(text.contains(r"missing keys of 'a\x27\x3bid\x3b:'") && !text.contains(";id"), "{text}");
}

#[test]
fn no_shell_interprets_the_name_of_a_key() {
    let node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut link = node.connect();
    let shells = Vec::from_iter(["sh", "bash", "zsh", "fish", "tcsh"].into_iter().filter_map(programs::find));

    for prefix in [r"a\';touch x;#", "b\"$(touch x)`touch x`!x:", "c’;%PATH%&\u{202e}\\xff:", "{d,e} [f]?", "-p:"] {
        cause_stampedes(&mut link, prefix);
        let text = output_of(&node, "advise");
        let [line] = commands_in(&text)[..] else { panic!("{text}") };
        for shell in &shells {
            redis::cmd("CONFIG").arg(&["SET", "shield-rules", ""]).exec(&mut link).expect("no error");
            paste(shell, line);

            let rule: redis::Value = redis::cmd("SHIELD").arg("GET").arg(prefix).query(&mut link).expect("no error");
            assert_ne!(rule, redis::Value::Nil, "{shell:?}: {line}");
        }

        // PowerShell, cmd and terminals interpret some more characters.
        assert!(line.is_ascii() && !line.contains(['%', '&', '$', '`', '!', '\'', ';']), "{line}");
        assert!(!text.replace(line, "").contains("touch x") && !text.contains('\u{202e}'), "{text}");
        call::<()>(&mut link, "CONFIG RESETSTAT");
    }
}

#[test]
fn doctor_names_evicted_collections_and_one_keep_for_all_members() {
    let flags =
        ["--maxmemory", "16mb", "--threads", "1", "--replicas", "0", "--compression", "no", "--keep", "9 cart:"];
    let mut cluster = ClusterProcess::start(2, &flags);
    let node = &cluster.nodes[0];
    let mut link = node.connect();

    let mut collections = redis::pipe();
    for number in 0..100 {
        collections.sadd(format!("tag:{number}"), format!("page:{number}"));
        collections.rpush(format!("jobs:{}:ready", String::from_iter((0..8).map(|_| fastrand::lowercase()))), 1);
        collections.sadd(format!("page:{number}:likes"), 1);
        collections.sadd(format!("user{number}"), 1);
        collections.sadd(format!("x 0 y:{number}"), 1);
    }
    collections.exec(&mut link).expect("no error");

    // Under this policy the pages push out most of the collections.
    call::<()>(&mut link, "CONFIG SET maxmemory-policy allkeys-random");
    let page = "x".repeat(30_000);
    (0..3000).for_each(|number| call::<()>(&mut link, &format!("SET page:{number} {page} EX 3600")));

    let text = output_of(node, "doctor");
    assert!(text.contains("lists of `jobs:`, sets of `tag:`") && text.contains("a flush no longer finds"), "{text}");
    assert!(text.contains("sets of `page:`") && text.contains("a prefix of their own"), "{text}");
    assert!(text.contains("sets of `user`") && text.contains("every key that begins with it"), "{text}");

    let public = node.admin_get("/cluster").expect("a response").1;
    let mut guest = node.connect();
    call::<()>(&mut guest, "ACL SETUSER guest on >pw ~page:* +@all");
    call::<()>(&mut guest, "AUTH guest pw");
    for status in [public, call(&mut guest, "RONDACHE STATUS")] {
        assert!(!status.contains("tag:") && !status.contains("cart:"), "{status}");
    }

    commands_in(&text).iter().filter(|line| line.contains("keep")).for_each(|line| paste(Path::new("sh"), line));
    assert_eq!(call::<Vec<String>>(&mut link, "CONFIG GET keep")[1], "9 cart: jobs: tag:");
    cluster.nodes[0].wait_until("keeps the tags", |node| !output_of(node, "doctor").contains("tag:"));
}

#[test]
fn serialised_java_keys_get_the_advice_to_use_strings() {
    let mut node = NodeProcess::start_standalone(&["--threads", "1"]);
    let mut writes = redis::pipe();
    for number in 100..600 {
        writes.set([b"\xac\xed\x00\x05t\x00\x08", format!("page:{number}").as_bytes()].concat(), "value");
    }
    let mut link = node.connect();
    writes.exec(&mut link).expect("no error");

    node.wait_until("has scanned its keys", |_| call::<String>(&mut link, "RONDACHE STATUS").contains("Java"));
    for tool in ["advise", "doctor"] {
        assert!(output_of(&node, tool).contains("StringRedisTemplate"), "{tool}");
    }
}

#[test]
fn rules_that_do_not_suit_their_clients_are_named_through_any_node() {
    let operator = Operator::new();
    let first = &mut operator.start_node(0);
    first.wait_ready();
    let mut link = operator.connect();
    for rule in ["cold: LEASE 60s", "atomic: STALE 5m LEASE 200ms", "twice: STALE 5m LEASE 500ms"] {
        call::<()>(&mut link, &format!("SHIELD SET {rule}"));
    }

    let mut second = operator.start_node(1);
    second.wait_ready();
    programs::run(&mut operator.tool("status --wait"), b"");

    // Twenty callers of one connection miss a key, and load it.
    let mut callers = redis::pipe();
    (0..20).for_each(|_| _ = callers.get("cold:1"));
    (0..20).for_each(|_| _ = callers.set("cold:1", "v"));
    callers.exec(&mut link).expect("no error");

    for addr in [first.addr(), second.addr()] {
        let line = format!("rondache advise --node {addr} --password-file 'the password'");
        let text = String::from_utf8_lossy(&programs::run(&mut operator.shell(&line), b"").stdout).into_owned();
        assert!(text.contains("missing keys of 'cold:'") && !text.contains("take longer than"), "{text}");
    }

    // A transaction never gets a lease. The other reader gets leases, and loads nothing.
    for (prefix, is_atomic) in [("atomic:", true), ("twice:", false)] {
        let finding = format!("the rule '{prefix}' has served stale");
        let key = format!("{prefix}1");
        let mut reads = redis::pipe();
        if is_atomic {
            reads.atomic();
        }
        (0..10).for_each(|_| _ = reads.get(&key));

        first.wait_until(&finding, |_| {
            // Just after the join a value is in doubt, and expires without becoming stale.
            let values: Vec<Option<String>> = reads.query(&mut link).expect("no error");
            if values.iter().all(Option::is_none) {
                call::<()>(&mut link, &format!("SET {key} old PX 1"));
            }
            operator.read("doctor").contains(&finding)
        });
        operator.mend(first, "doctor", &finding);
    }
}

#[test]
fn writes_are_neither_hits_nor_misses() {
    let node = NodeProcess::start_standalone(&[]);
    let mut link = node.connect();
    for line in [
        "HSET h f 1",
        "EXPIRE h 9",
        "PERSIST h",
        "EXPIRE none 9",
        "INCR n",
        "SET n 1 NX",
        "HEXPIRE h 9 FIELDS 1 f",
        "DEL h",
    ] {
        call::<()>(&mut link, line);
        assert_eq!(advice(&node)["reads"], 0, "{line}");
    }
}

#[test]
fn frozen_member_is_left_out_and_named() {
    let cluster = ClusterProcess::start(3, &["--threads", "1", "--suspicion-timeout", "60s"]);
    cluster.nodes[2].freeze();
    assert_eq!(advice(&cluster.nodes[0])["silent_members"].as_array().map(Vec::len), Some(1));
    cluster.nodes[2].thaw();
}

#[test]
fn transaction_and_script_cannot_ask_for_advice() {
    let node = NodeProcess::start_standalone(&[]);
    let mut link = node.connect();
    assert!(expect_error(&mut link, "EVAL return(redis.call('rondache','advise')) 0").contains("not allowed"));
    let mut transaction = redis::pipe();
    assert!(transaction.atomic().cmd("RONDACHE").arg("ADVISE").exec(&mut link).is_err());
}

/// Sends a request to the console, and returns the response's status code and body.
pub(crate) fn console_request(node: SocketAddr, line: &str, authorization: &str) -> (u16, String) {
    let mut socket = wire::connect_with_timeouts(node);
    let mut response = String::new();
    write!(socket, "{line} HTTP/1.0\r\nauthorization: {authorization}\r\n\r\n").expect("an open port");
    socket.read_to_string(&mut response).expect("a response");
    (response[9..12].parse().expect("a status"), response.split_once("\r\n\r\n").expect("a body").1.to_owned())
}

#[test]
fn token_shows_its_users_names_only_and_ends_with_the_password() {
    let node = NodeProcess::start_standalone(&[]);
    let admin = node.configured_addr("admin-listen");
    let mut link = node.connect();
    for prefix in ["public", "secret"] {
        (0..400).for_each(|number| call::<()>(&mut link, &format!("SET {prefix}:{number} hidden-value")));
        call::<()>(&mut link, &format!("SHIELD SET {prefix}:"));
    }

    call::<()>(&mut link, "CONFIG SET slowlog-log-slower-than 0");
    call::<()>(&mut link, "MSET secret:1 hidden-value");
    call::<()>(&mut link, "ACL SETUSER ann on >pw ~public:* +get +shield|list");
    call::<()>(&mut link, "ACL SETUSER default >root");

    for path in ["overview", "advice", "keys", "key?name=public:1"] {
        assert_eq!(console_request(admin, &format!("GET /api/{path}"), "").0, 401, "{path}");
    }
    assert_eq!(["/", "/livez", "/readyz"].map(|path| console_request(admin, &format!("GET {path}"), "").0), [200; 3]);

    // The credentials are `ann:no` and `ann:pw` in Base64.
    assert_eq!(console_request(admin, "POST /api/session", "Basic YW5uOm5v").0, 401);
    let session: Value =
        serde_json::from_str(&console_request(admin, "POST /api/session", "Basic YW5uOnB3").1).expect("JSON");
    let get = |path: &str| {
        console_request(admin, &format!("GET /api/{path}"), &format!("Bearer {}", session["token"].as_str().unwrap()))
    };

    for (status, body) in ["advice", "keys", "key?name=public:1"].map(get) {
        assert!(
            status == 200 && body.contains("public:") && !body.contains("secret") && !body.contains("hidden-value"),
            "{body}"
        );
    }
    assert_eq!(get("key?name=secret:1").0, 403);

    call::<()>(&mut link, "ACL SETUSER ann +@all -config");
    assert!(get("keys").1.contains(r#""rules":[]"#));
    call::<()>(&mut link, "ACL SETUSER ann resetpass >other");
    assert_eq!(get("overview").0, 401);
}
