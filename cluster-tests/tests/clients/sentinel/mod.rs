//! Clients that are configured for Sentinel.
//!
//! Each script for TLS takes the file with the certificate, and the sentinel ports. For each line of its input it works until it
//! has succeeded once, and then prints the main port of its node.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use rondache_test_kit::{
    ports,
    process::{NodeProcess, wait_until_slot_tables_agree},
    programs,
    wire::{Wire, text_of},
};

use super::{javascript::node_js_with, remember::find_working_interpreter};

/// The offset from the client port to the sentinel port. It avoids the port ranges that the test kit assigns.
const SENTINEL_PORT_OFFSET: u16 = 500;
const TLS_PORT_OFFSET: u16 = 1500;

fn start_sentinel_cluster(arguments: impl Fn(u16) -> String) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for port in [(); 3].map(|()| ports::find_free()) {
        let join = nodes.first().map(|first| format!("|--join={}", first.addr())).unwrap_or_default();
        let line = format!(
            "--sentinel-port={}|--cluster-secret=a secret of these nodes, long enough for them|{}{join}",
            port + SENTINEL_PORT_OFFSET,
            arguments(port)
        );
        nodes.push(NodeProcess::start_on(port, &Vec::from_iter(line.split('|').map(str::to_owned))));
    }
    wait_until_slot_tables_agree(&mut nodes);
    nodes
}

fn connect_to_sentinel_port(node: &NodeProcess) -> Wire {
    Wire::connect((node.addr().ip(), node.port() + SENTINEL_PORT_OFFSET).into())
}

fn master_port(node: &NodeProcess) -> u16 {
    let mut wire = connect_to_sentinel_port(node);
    wire.assert_reply("AUTH hush", "+OK|");
    let Some(Value::Array(addr)) = wire.query(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]) else {
        panic!("no master")
    };
    text_of(&addr[1]).parse().expect("a port")
}

#[test]
fn sentinel_port_names_one_master_announces_the_next_and_gives_nothing_else() {
    let mut nodes = start_sentinel_cluster(|_| "--requirepass=hush|--user=shop on >word ~shop:* +get".to_owned());
    let old = master_port(&nodes[0]);
    assert!(nodes.iter().all(|node| master_port(node) == old));

    nodes.sort_by_key(|node| node.port() != old);
    let mut wire = connect_to_sentinel_port(&nodes[1]);
    assert!(["SENTINEL MASTERS", "INFO", "SUBSCRIBE c"].iter().all(|line| wire.query_text(line).starts_with("NOAUTH")));
    wire.assert_reply("AUTH shop word|SENTINEL GET-MASTER-ADDR-BY-NAME other", "+OK|*-1|");
    for line in ["GET k", "CLIENT KILL ID 1", "MULTI", "PUBLISH +switch-master x", "CONFIG GET *"] {
        assert!(wire.query_text(line).starts_with("ERR unknown command"), "{line}");
    }
    assert!(wire.query_text("SENTINEL SENTINELS mymaster").contains(&(old + SENTINEL_PORT_OFFSET).to_string()));

    wire.query_text("PSUBSCRIBE *");
    nodes[1].connect_raw().assert_reply("AUTH hush|PUBLISH +switch-master forged", "+OK|:0|");
    nodes[0].kill();
    let message = text_of(&wire.reply().expect("a message"));
    assert!(message.contains(&format!("mymaster 127.0.0.1 {old} 127.0.0.1 {}", master_port(&nodes[1]))), "{message}");
}

#[test]
fn sentinel_port_accepts_connection_options_and_shows_no_keys() {
    let port = ports::find_free();
    let arguments = [format!("--sentinel-port={}", port + SENTINEL_PORT_OFFSET), "--user=shop on >word".to_owned()];
    let mut node = NodeProcess::start_on(port, &arguments);
    node.wait_ready();

    let mut wire = connect_to_sentinel_port(&node);
    wire.assert_reply("CLIENT NO-EVICT ON|SENTINEL RESET my*|SENTINEL FLUSHCONFIG", "+OK|:1|+OK|");
    assert!(wire.query_text("CLIENT LIST").contains("addr="));
    assert!(!wire.query_text("INFO sentinel").contains("# Server"));

    wire.query_text("HELLO 3 AUTH shop word");
    for option in ["TRACKING ON OPTIN", "CACHING YES", "TRACKING OFF", "TRACKING ON BCAST", "CAPA redirect"] {
        wire.assert_reply(&format!("CLIENT {option}"), "+OK|");
    }
    node.connect_raw().assert_reply("SET secret 1|FLUSHALL", "+OK|+OK|");
    wire.assert_reply("CLIENT REPLY SKIP|ROLE|ACL WHOAMI", "$4|shop|");

    for line in ["CLIENT LIST", "ACL LIST", "ACL GETUSER default"] {
        assert!(wire.query_text(line).starts_with("NOPERM"), "{line}");
    }
}

#[test]
fn every_port_announces_the_advertised_name() {
    let mut nodes = start_sentinel_cluster(|_| "--advertise=localhost|--replicas=2".to_owned());
    let check = |addr, lines: &[&str]| {
        let mut wire = Wire::connect(addr);
        for line in lines {
            let reply = wire.query_text(line);
            assert!(reply.contains("localhost"), "{line}: {reply}");
            assert_eq!(reply.contains("127.0.0.1"), *line == "CLUSTER SHARDS", "{line}: {reply}");
        }
    };

    for node in &nodes {
        let at = |offset: u16| (node.addr().ip(), node.port() + offset).into();
        check(node.addr(), &["RONDACHE SLOTS", "ROLE", "INFO replication"]);
        check(node.redirect_addr(), &["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"]);
        check(at(3000), &["SET k v", "ROLE", "INFO replication", "CLUSTER NODES"]);
        let lines =
            ["SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "SENTINEL MASTERS", "SENTINEL SENTINELS mymaster", "INFO"];
        check(at(SENTINEL_PORT_OFFSET), &lines);
    }

    let info = connect_to_sentinel_port(&nodes[0]).query_text("INFO");
    nodes.sort_by_key(|node| !info.contains(&format!("localhost:{},", node.port())));
    let mut wire = connect_to_sentinel_port(&nodes[1]);
    wire.query_text("SUBSCRIBE +switch-master");
    nodes[0].kill();
    let message = text_of(&wire.reply().expect("a message"));
    assert!(message.contains(&format!("mymaster localhost {} localhost ", nodes[0].port())), "{message}");
}

#[test]
fn predis_reads_with_its_defaults() {
    let Some(mut php) = find_working_interpreter("php", ["-r", "require 'Predis/autoload.php';"]) else { return };
    let nodes = start_sentinel_cluster(|_| "--replicas=1".to_owned());
    let port = (nodes[1].port() + SENTINEL_PORT_OFFSET).to_string();
    let output = programs::run(php.args(["--", &port]), include_bytes!("predis.php"));
    assert_eq!(output.stdout, b"value", "{output:?}");
    let mut wire = connect_to_sentinel_port(&nodes[1]);
    wire.assert_reply("SENTINEL REPLICAS mymaster", "*0|");
    assert!(wire.query_text("INFO").contains("slaves=0,sentinels=3"));
}

#[test]
fn node_that_is_cut_off_names_a_master_only_if_it_accepts_writes() {
    for (policy, verdict) in [("majority", "NOQUORUM"), ("available", "OK 1 usable")] {
        let mut nodes = start_sentinel_cluster(|_| format!("--partition-policy={policy}"));
        let mut wire = connect_to_sentinel_port(&nodes[0]);

        nodes[1..].iter().for_each(NodeProcess::freeze);
        nodes[0].wait_until("it is alone", |node| node.status()["live_members"] == 1);
        assert!(wire.query_text("SENTINEL CKQUORUM mymaster").starts_with(verdict), "{policy}");
        for line in
            ["SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "SENTINEL MASTERS", "SENTINEL MASTER mymaster", "INFO"]
        {
            assert_eq!(wire.query_text(line).contains("127.0.0.1"), policy == "available", "{policy}: {line}");
        }

        nodes[1..].iter().for_each(NodeProcess::thaw);
        nodes[0].wait_until("all are back", |_| wire.query_text("SENTINEL CKQUORUM mymaster").starts_with("OK 3"));
    }
}

#[test]
fn libraries_with_password_and_tls_outlive_their_master() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).expect("a file");
    let pem = file.path().to_str().expect("text");

    let programs = [
        (programs::python_with("redis").map(Command::new), "redis_py.py"),
        (node_js_with("ioredis"), "ioredis.js"),
        (programs::find("sidekiq").and(programs::find("ruby")).map(Command::new), "sidekiq_jobs.rb"),
    ];
    if programs.iter().all(|(program, _)| program.is_none()) {
        return;
    }

    let mut nodes = start_sentinel_cluster(|port| {
        format!(
            "--requirepass=hush|--tls-port={}|--tls-cert-file={pem}|--tls-key-file={pem}|--tls-auth-clients=no",
            port + TLS_PORT_OFFSET
        )
    });

    let start = |(program, script): (Option<Command>, &'static str)| {
        let mut program = program?;
        program.args([&format!("{}/tests/clients/sentinel/{script}", env!("CARGO_MANIFEST_DIR")), pem]);
        program.args(nodes.iter().map(|node| (node.port() + SENTINEL_PORT_OFFSET).to_string()));
        Some((program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts"), script))
    };
    let mut clients = Vec::from_iter(programs.into_iter().filter_map(start));

    let mut work = || {
        clients.iter_mut().for_each(|(child, _)| writeln!(child.stdin.as_mut().expect("a pipe")).expect("it runs"));
        Vec::from_iter(clients.iter_mut().map(|(child, script)| {
            let line = BufReader::new(child.stdout.as_mut().expect("a pipe")).lines().next();
            line.and_then(|port| port.ok()?.parse::<u16>().ok()).unwrap_or_else(|| panic!("{script} has failed"))
        }))
    };

    let before = work();
    nodes.iter_mut().find(|node| before.iter().all(|port| *port == node.port())).expect("one master").kill();
    let killed = Instant::now();
    let after = work();
    eprintln!("all clients worked again after {:?}", killed.elapsed());
    assert!(!after.contains(&before[0]) && killed.elapsed() < Duration::from_secs(5));
    clients.iter_mut().for_each(|(child, script)| assert!(child.wait().expect("it ends").success(), "{script}"));
}
