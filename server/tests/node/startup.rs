//! How a node starts, refuses to start, and stops.

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    process::{Child, Command, Output, Stdio},
};

use rondache_test_kit::{process::NodeProcess, wire::Wire};

fn rondache(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rondache"));
    command.args(args).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

fn run(args: &[&str]) -> Output {
    rondache(args).output().unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn unknown_flag_suggests_a_similar_one() {
    let output = run(&["--ttl-jiter", "5"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--ttl-jitter"), "{}", stderr(&output));
}

#[test]
fn invalid_flag_value_names_the_expected_form() {
    let output = run(&["--ttl-jitter", "lots"]);
    assert_eq!(output.status.code(), Some(2));
    assert_eq!(
        stderr(&output),
        "rondache: --ttl-jitter: argument couldn't be parsed into an integer (expected an integer from 0 to 100, got \
         'lots')\n"
    );
}

#[test]
fn error_in_the_file_is_reported_with_line_and_key() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"timeout = 5\nmaxmemry = \"1gb\"\n").unwrap();
    let output = run(&["--config", file.path().to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(2));
    let expected =
        format!("rondache: {}:2: maxmemry: unknown parameter (did you mean 'maxmemory'?)\n", file.path().display());
    assert_eq!(stderr(&output), expected);
}

#[test]
fn missing_file_is_reported() {
    let output = run(&["--config", "/nowhere/node.toml"]);
    assert_eq!(stderr(&output), "rondache: /nowhere/node.toml: No such file or directory (os error 2)\n");
}

#[test]
fn address_in_use_is_reported() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    let output = run(&["--listen", &addr]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains(&format!("cannot listen on {addr}: Address already in use")));
}

#[test]
fn full_disk_does_not_hide_the_exit_code() {
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let code = |args: &[&str]| rondache(args).stdout(full()).stderr(full()).status().unwrap().code();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_eq!(code(&["--ttl-jiter", "5"]), Some(2));
    assert_eq!(code(&["--config", "/nowhere/node.toml"]), Some(2));
    assert_eq!(code(&["--listen", &taken.local_addr().unwrap().to_string()]), Some(1));
}

#[test]
fn sigterm_stops_the_node() {
    let mut node = NodeProcess::alone(&[]);
    let mut wire = node.wire();
    wire.call("PING", "+PONG|");
    node.terminate();
    wire.expect_end();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn sigterm_stops_a_node_with_a_blocked_client() {
    let mut node = NodeProcess::alone(&[]);
    let mut wire = node.wire();
    wire.send("BLPOP nothing 0");
    node.interrupt();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn shutdown_stops_the_node() {
    let mut node = NodeProcess::alone(&[]);
    let mut wire = node.wire();
    wire.send("SHUTDOWN NOSAVE");
    wire.expect_end();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn shutdown_save_is_refused() {
    let mut node = NodeProcess::alone(&[]);
    let mut wire = node.wire();
    assert!(wire.ask("SHUTDOWN SAVE").starts_with("-ERR nothing is kept on disk"));
    assert!(wire.ask("SHUTDOWN ABORT").starts_with("-ERR No shutdown in progress"));
    node.terminate();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn log_lines_can_be_json() {
    let mut node = NodeProcess::alone(&["--log-format", "json"]);
    node.terminate();
    let log = node.log();
    let line = log.lines().find(|line| line.contains("ready to accept")).unwrap();
    assert!(line.starts_with('{') && line.trim_end().ends_with('}'), "{line}");
    assert!(line.contains("\"level\":\"INFO\""), "{line}");
    assert_eq!(node.wait().code(), Some(0));
}

/// A demo whose first port is `port`. `None` if one of its ports is in use.
fn demo_on(port: u16) -> Option<(Child, String)> {
    let mut process =
        rondache(&["demo", "--nodes", "2", "--port", &port.to_string()]).stdout(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(process.stdout.take().unwrap());
    let mut text = String::new();
    while !text.contains("Ctrl-C") {
        if out.read_line(&mut text).unwrap() == 0 {
            process.wait().unwrap();
            return None;
        }
    }
    Some((process, text))
}

#[test]
fn a_demo_runs_several_nodes_until_it_is_interrupted() {
    // Below the system's ephemeral ports, and different in each run of the tests.
    let first = 20_000 + (std::process::id() % 500) as u16;
    let (port, (mut process, text)) =
        (first..).step_by(500).take(12).find_map(|port| Some((port, demo_on(port)?))).unwrap();
    assert!(text.contains("540 to 550 s  █") && text.contains("590 to 600 s  █"), "{text}");
    assert!(text.contains(&format!("2 nodes on ports {port}, {}.", port + 1)), "{text}");
    for port in [port, port + 1] {
        Wire::connect(([127, 0, 0, 1], port).into()).call("PING", "+PONG|");
    }
    let status = Command::new("kill").args(["-INT", &process.id().to_string()]).status();
    assert!(status.unwrap().success());
    assert_eq!(process.wait().unwrap().code(), Some(0));
}

#[test]
fn other_port_in_use_is_reported() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    let any = "127.0.0.1:0";
    let output = run(&["--listen", any, "--bus-listen", any, "--admin-listen", any, "--redirect-listen", &addr]);
    assert_eq!(output.status.code(), Some(1));
    let expected = format!("cannot listen on {addr} for cluster clients: Address already in use");
    assert!(
        stderr(&output).contains(&expected) && stderr(&output).contains("--redirect-listen"),
        "{}",
        stderr(&output)
    );
}
