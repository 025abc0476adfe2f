//! redis-cli in the modes that do not depend on a cluster.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use rondache_test_kit::{process::NodeProcess, programs};

/// redis-cli, and a node for it.
struct RedisCli {
    program: std::path::PathBuf,
    node: NodeProcess,
}

impl RedisCli {
    /// `None` means that the test is skipped.
    fn start() -> Option<Self> {
        programs::find("redis-cli").map(|program| Self { program, node: NodeProcess::start_standalone(&[]) })
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["-h", "127.0.0.1", "-p", &self.node.port().to_string()]).args(args);
        command
    }

    /// Runs redis-cli with `input`, and returns its output. Panics if it fails.
    fn output(&self, args: &[&str], input: &[u8]) -> String {
        let output = programs::run(&mut self.command(args), input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args:?}: {errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn fill_with_basic_types(&self) {
        let commands = "SET string:1 value\nRPUSH list:1 a b c\nSADD set:1 a b\nHSET hash:1 f v\nZADD zset:1 1 a 2 b\n";
        let replies = self.output(&[], commands.as_bytes());
        assert_eq!(replies, "OK\n3\n2\n1\n2\n");
    }
}

#[test]
fn it_runs_commands_in_both_protocols() {
    let Some(cli) = RedisCli::start() else { return };
    assert_eq!(cli.output(&["SET", "k", "v"], b""), "OK\n");
    for protocol in ["-2", "-3"] {
        assert_eq!(cli.output(&[protocol, "GET", "k"], b""), "v\n");
    }
    cli.output(&["HSET", "h", "f", "1"], b"");
    assert_eq!(cli.output(&["-3", "--json", "HGETALL", "h"], b""), "{\"f\":\"1\"}\n");
    assert_eq!(cli.output(&["-n", "5", "GET", "k"], b""), "\n");
    assert_eq!(cli.output(&["-x", "SET", "k"], b"from standard input"), "OK\n");
    assert_eq!(cli.output(&["--no-raw", "GET", "k"], b""), "\"from standard input\"\n");
}

#[test]
fn exit_code_reports_an_error_on_request() {
    let Some(cli) = RedisCli::start() else { return };
    let output = programs::run(&mut cli.command(&["-e", "NONSENSE"]), b"");
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("ERR unknown command 'NONSENSE'"), "{errors}");
}

#[test]
fn stat_mode_prints_statistics() {
    let Some(cli) = RedisCli::start() else { return };
    cli.fill_with_basic_types();
    let mut child = cli.command(&["--stat", "-i", "0.01"]).stdout(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
    let lines: Vec<String> = lines.map_while(Result::ok).take(4).collect();
    child.kill().and_then(|()| child.wait()).expect("it runs until it is killed");
    assert!(lines[1].starts_with("keys       mem      clients"), "{lines:?}");
    assert_eq!(lines[2].split_whitespace().next(), Some("5"), "{lines:?}");
}

#[test]
fn it_measures_latency() {
    let Some(cli) = RedisCli::start() else { return };
    // Four numbers: minimum, maximum, average, number of samples.
    let line = cli.output(&["--raw", "--latency", "-i", "0.05"], b"");
    assert_eq!(line.split_whitespace().count(), 4, "{line}");
}

#[test]
fn it_monitors() {
    let Some(cli) = RedisCli::start() else { return };
    let mut child = cli.command(&["MONITOR"]).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.take().expect("its output is a pipe")).lines();
    assert_eq!(lines.next().expect("a line").expect("of text"), "OK");
    cli.output(&["SET", "seen", "a \"b\""], b"");
    let line = lines.map_while(Result::ok).find(|line| line.contains("seen")).expect("the command is shown");
    child.kill().and_then(|()| child.wait()).expect("it runs until it is killed");
    assert!(line.ends_with("\"SET\" \"seen\" \"a \\\"b\\\"\""), "{line}");
}

#[test]
fn hints_find_the_documentation_of_commands() {
    let Some(cli) = RedisCli::start() else { return };
    // Request COMMAND DOCS, as redis-cli's interactive mode does at its start.
    let docs = cli.output(&["-3", "--json", "COMMAND", "DOCS", "get"], b"");
    assert!(docs.contains("\"summary\"") && docs.contains("\"group\":\"string\""), "{docs}");
    assert!(cli.output(&["COMMAND", "DOCS"], b"").lines().any(|line| line == "zadd"));
    let help = cli.output(&["HELP", "GET"], b"");
    assert!(!help.is_empty());
}

/// The port for cluster clients.
fn redirect_port(cli: &RedisCli) -> String {
    let addr = cli.output(&["CONFIG", "GET", "redirect-listen"], b"");
    addr.trim_end().rsplit(':').next().unwrap_or_default().to_owned()
}

#[test]
fn it_follows_the_cluster_on_either_port() {
    let Some(cli) = RedisCli::start() else { return };
    for port in [cli.node.port().to_string(), redirect_port(&cli)] {
        assert_eq!(cli.output(&["-c", "-p", &port, "SET", "k", "v"], b""), "OK\n");
        assert_eq!(cli.output(&["-c", "-p", &port, "GET", "k"], b""), "v\n");
    }
}
