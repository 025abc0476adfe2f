//! A single node as a cluster of one, as cluster clients and operators see it.

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::{Command, Output},
    time::Duration,
};

use rondache_test_kit::process::{ClusterProcess, NodeProcess};

fn connect_to_redirect_port(node: &NodeProcess) -> redis::Connection {
    let port = node.configured_addr("redirect-listen").port();
    redis::Client::open(format!("redis://127.0.0.1:{port}/")).unwrap().get_connection().unwrap()
}

fn command_from_line(line: &str) -> redis::Cmd {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().unwrap());
    command.arg(words.collect::<Vec<_>>());
    command
}

/// A node in the reply of CLUSTER SLOTS: host, port, id, and metadata.
type SlotNode = (String, u16, String, Vec<String>);

/// The response to a request, header and body.
fn send_http_request(port: u16, request: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut answer = Vec::new();
    // The node may close the connection while the request is still being sent.
    let _ = stream.write_all(request.as_bytes());
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

fn http_get(port: u16, path: &str) -> String {
    send_http_request(port, &format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"))
}

fn run_cli_tool(port: u16, command: &str, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_rondache"))
        .args([command, "--node", &format!("127.0.0.1:{port}")])
        .args(args)
        .output()
        .unwrap()
}

#[test]
fn cluster_slots_lists_the_redirect_port() {
    let node = NodeProcess::start_standalone(&[]);
    let slots: Vec<(u16, u16, SlotNode)> =
        command_from_line("CLUSTER SLOTS").query(&mut connect_to_redirect_port(&node)).unwrap();
    let [(0, 16_383, (host, port, id, _))] = &slots[..] else { panic!("{slots:?}") };
    assert_eq!((host.as_str(), *port, id.len()), ("127.0.0.1", node.configured_addr("redirect-listen").port(), 40));
}

#[test]
fn only_the_redirect_port_has_the_rules_of_redis_cluster() {
    let node = NodeProcess::start_standalone(&[]);
    let mut main = node.connect();
    let mut redirecting = connect_to_redirect_port(&node);

    assert_eq!(command_from_line("MSET a 1 b 2").query(&mut main), Ok("OK".to_owned()));
    let refused = command_from_line("MGET a b").query::<Vec<String>>(&mut redirecting).unwrap_err();
    assert_eq!(refused.code(), Some("CROSSSLOT"));
    assert_eq!(command_from_line("GET b").query(&mut redirecting), Ok("2".to_owned()));
    assert!(command_from_line("SELECT 1").query::<()>(&mut redirecting).is_err());

    let mode = |connection: &mut redis::Connection| {
        let info: String = command_from_line("INFO server").query(connection).unwrap();
        info.lines().find_map(|line| line.strip_prefix("redis_mode:").map(str::to_owned))
    };
    assert_eq!((mode(&mut main).as_deref(), mode(&mut redirecting).as_deref()), (Some("standalone"), Some("cluster")));
}

#[test]
fn main_port_looks_like_one_redis() {
    let node = NodeProcess::start_standalone(&[]);
    let port = node.configured_addr("redirect-listen").port();
    let refusal = format!("-ERR This instance has cluster support disabled. Cluster clients connect to port {port}");

    let mut main = node.connect_raw();
    for line in ["CLUSTER SLOTS", "CLUSTER NODES", "CLUSTER SHARDS", "CLUSTER INFO", "ASKING"] {
        assert_eq!(main.query_line(line), refusal, "{line}");
    }

    main.assert_reply("CONFIG GET cluster-enabled", "*2|$15|cluster-enabled|$2|no|");
    assert!(main.query_text("INFO").contains("cluster_enabled:0"));
    assert!(
        command_from_line("INFO")
            .query::<String>(&mut connect_to_redirect_port(&node))
            .unwrap()
            .contains("cluster_enabled:1")
    );

    let slots: Vec<(u16, u16, SlotNode)> = command_from_line("RONDACHE SLOTS").query(&mut node.connect()).unwrap();
    assert_eq!(slots[0].2.1, port);
}

#[test]
fn info_names_an_eviction_policy_only_with_a_memory_limit() {
    let node = NodeProcess::start_standalone(&[]);
    let mut main = node.connect_raw();
    assert!(main.query_text("INFO memory").contains("maxmemory_policy:noeviction"));
    main.assert_reply("CONFIG SET maxmemory 100mb", "+OK|");
    assert!(main.query_text("INFO memory").contains("maxmemory_policy:allkeys-s3fifo"));
}

#[test]
fn admin_port_serves_all_paths() {
    let node = NodeProcess::start_standalone(&[]);
    command_from_line("SET k v").exec(&mut node.connect()).unwrap();
    let port = node.configured_addr("admin-listen").port();

    assert!(http_get(port, "/livez").starts_with("HTTP/1.1 200 OK"));
    assert!(http_get(port, "/readyz").ends_with("ready\n"));

    let metrics = http_get(port, "/metrics");
    for line in [
        "rondache_commands_total{command=\"set\"} 1",
        "rondache_keys 1",
        "rondache_keys_copied 0",
        "rondache_gossip_refuted_deaths_total 0",
    ] {
        assert!(metrics.lines().any(|known| known == line), "no {line} in {metrics}");
    }

    let cluster = http_get(port, "/cluster");
    assert!(cluster.contains("application/json") && cluster.contains("\"slots_owned\":16384"), "{cluster}");
    assert!(http_get(port, "/nothing").starts_with("HTTP/1.1 404"));
    assert!(send_http_request(port, "POST /livez HTTP/1.1\r\nconnection: close\r\n\r\n").starts_with("HTTP/1.1 405"));
}

#[test]
fn endless_http_header_uses_little_memory() {
    let node = NodeProcess::start_standalone(&[]);
    let port = node.configured_addr("admin-listen").port();
    let answer = send_http_request(port, &format!("GET /livez HTTP/1.1\r\nx: {}", "y".repeat(1 << 20)));
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{answer}");
    assert!(http_get(port, "/livez").starts_with("HTTP/1.1 200"));
}

#[test]
fn status_shows_the_members() {
    let node =
        NodeProcess::start_standalone(&["--node-name", "shield", "--cluster-name", "tests", "--requirepass", "secret"]);
    let output = run_cli_tool(node.port(), "status", &["--password", "secret"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    // Match the headline in two parts, because the cluster's id may or may not be in it yet.
    let headline = text.lines().next().unwrap_or_default();
    assert!(output.status.success(), "{output:?}");
    assert!(headline.starts_with("cluster tests") && headline.contains(": 1 member,"), "{headline}");
    assert!(text.contains(&format!("*  shield  127.0.0.1:{}", node.port())) && text.contains("100.0 %"), "{text}");
    let refused = run_cli_tool(node.port(), "status", &[]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("NOAUTH"), "{refused:?}");
}

#[test]
fn status_fails_at_a_node_without_a_cluster() {
    let mut node = NodeProcess::start(&["--join", "127.0.0.1:1"].map(str::to_owned));
    node.wait_until("listens", |node| node.admin_get("/livez").is_ok());
    for flags in [&[][..], &["--json"], &["--wait", "--timeout", "1ms"]] {
        // With `--wait` the node has one second to reply, which a busy machine may exceed.
        node.wait_until("is reported to be without a cluster", |node| {
            let output = run_cli_tool(node.port(), "status", flags);
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            String::from_utf8_lossy(&output.stderr).contains("not in a cluster yet")
        });
    }
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn tools_stop_waiting_at_their_timeout() {
    let cluster = ClusterProcess::start(2, &["--suspicion-timeout", "60s"]);
    cluster.nodes[1].freeze();

    let frozen = run_cli_tool(cluster.nodes[1].port(), "status", &["--wait", "--timeout=1s"]);
    assert!(String::from_utf8_lossy(&frozen.stderr).contains("has not replied"), "{frozen:?}");

    let port = cluster.nodes[0].port();
    for output in [
        frozen,
        run_cli_tool(1, "status", &["--wait", "--timeout=1s"]),
        run_cli_tool(port, "leave", &["--timeout=1s"]),
        run_cli_tool(port, "stop", &["--cluster", "--timeout=1s"]),
    ] {
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("--timeout has passed"), "{output:?}");
    }
}

#[test]
fn weight_command_changes_the_weight() {
    let node = NodeProcess::start_standalone(&[]);
    assert!(run_cli_tool(node.port(), "weight", &["0.25"]).status.success());
    assert_eq!(String::from_utf8_lossy(&run_cli_tool(node.port(), "weight", &[]).stdout), "0.25\n");
    let refused = run_cli_tool(node.port(), "weight", &["heavy"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("must be auto, or a decimal number"), "{refused:?}");
}

#[test]
fn single_node_does_not_leave() {
    let node = NodeProcess::start_standalone(&[]);
    let output = run_cli_tool(node.port(), "leave", &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("this node is alone"), "{output:?}");
}

#[test]
fn tool_reports_an_unreachable_node() {
    // Use port 1 as a closed port: only root can listen on it, and its service (tcpmux) is not in use.
    let output = run_cli_tool(1, "status", &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("Connection refused"), "{output:?}");
}

#[test]
fn a_secret_is_not_shown_in_the_slow_log() {
    let node = NodeProcess::start_standalone(&["--slowlog-log-slower-than", "0"]);
    let mut connection = node.connect();
    assert!(
        command_from_line("CONFIG SET cluster-secret hush").query::<()>(&mut connection).is_err(),
        "it is too short"
    );
    let log: redis::Value = command_from_line("SLOWLOG GET").query(&mut connection).unwrap();
    assert!(!format!("{log:?}").contains("hush"), "{log:?}");
}
