//! How a node starts, refuses to start, and stops.

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    os::{
        fd::OwnedFd,
        unix::net::{UnixDatagram, UnixStream},
    },
    process::{Child, Command, Output, Stdio},
};

use rondache_test_kit::{
    process::{NodeProcess, SETTLE_TIMEOUT},
    programs,
    wire::Wire,
};

fn rondache_command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rondache"));
    command.args(args).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

fn run(args: &[&str]) -> Output {
    rondache_command(args).output().unwrap()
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
    if programs::skip_outside_linux("/dev/full") {
        return;
    }

    let full = || File::options().write(true).open("/dev/full").unwrap();
    let code = |args: &[&str]| rondache_command(args).stdout(full()).stderr(full()).status().unwrap().code();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_eq!(code(&["--ttl-jiter", "5"]), Some(2));
    assert_eq!(code(&["--config", "/nowhere/node.toml"]), Some(2));
    assert_eq!(code(&["--listen", &taken.local_addr().unwrap().to_string()]), Some(1));
}

#[test]
fn sigterm_stops_the_node() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.assert_reply("PING", "+PONG|");
    node.terminate();
    wire.expect_closed();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn sigterm_stops_a_node_with_a_blocked_client() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.send("BLPOP nothing 0");
    node.interrupt();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn shutdown_stops_the_node() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    wire.send("SHUTDOWN NOSAVE");
    wire.expect_closed();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn shutdown_cannot_be_aborted() {
    let mut node = NodeProcess::start_standalone(&[]);
    let mut wire = node.connect_raw();
    assert!(wire.query_line("SHUTDOWN ABORT").starts_with("-ERR No shutdown in progress"));
    node.terminate();
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn log_lines_can_be_json() {
    let mut node = NodeProcess::start_standalone(&["--log-format", "json"]);
    node.terminate();
    let log = node.log();
    let line = log.lines().find(|line| line.contains("ready to accept")).unwrap();
    assert!(line.starts_with('{') && line.trim_end().ends_with('}'), "{line}");
    assert!(line.contains("\"level\":\"INFO\""), "{line}");
    assert_eq!(node.wait().code(), Some(0));
}

/// A demo of three nodes, and its output.
struct Demo {
    process: Child,
    out: BufReader<UnixStream>,
}

impl Demo {
    /// Starts a demo on the first free ports. Returns it with its first port and its initial output.
    fn start() -> (Self, u16, String) {
        // Choose ports below the system's ephemeral ports, and different in each run of the tests.
        let first = 20_000 + (std::process::id() % 490) as u16;

        let start = |port: u16| {
            let mut command = rondache_command(&["demo", "--port", &port.to_string()]);
            // A socket instead of a pipe, so that a read can time out.
            let (out, stdout) = UnixStream::pair().unwrap();
            out.set_read_timeout(Some(SETTLE_TIMEOUT)).unwrap();
            let process = command.stdin(Stdio::piped()).stdout(OwnedFd::from(stdout)).spawn().unwrap();

            // `command` still holds the demo's end of the socket. While that is open, a read would not see end-of-file
            // when the demo exits.
            drop(command);
            let mut demo = Self { out: BufReader::new(out), process };
            demo.read_until_menu().map(|text| (demo, port, text))
        };

        (first..).step_by(500).take(4).find_map(start).unwrap()
    }

    /// The output up to the next menu. `None`: the demo has ended.
    fn read_until_menu(&mut self) -> Option<String> {
        let mut text = String::new();
        while !text.contains("[q] quit") {
            (self.out.read_line(&mut text).unwrap() > 0).then_some(())?;
        }
        Some(text)
    }

    fn press_key(&mut self, key: u8) -> String {
        self.process.stdin.as_ref().unwrap().write_all(&[key]).unwrap();
        self.read_until_menu().unwrap()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = ".ci/ignored heavy"]
fn demo_plays_its_scenes_until_it_is_interrupted() {
    let (mut demo, port, text) = Demo::start();
    assert!(text.contains(&format!("3 nodes on ports {port}, {}, {}.", port + 1, port + 2)), "{text}");
    Wire::connect(([127, 0, 0, 1], port + 2).into()).assert_reply("PING", "+PONG|");

    let text = demo.press_key(b'a');
    let summary = text.lines().find(|line| line.starts_with("The worst second")).unwrap();
    let peaks = summary.split(' ').filter_map(|word| word.parse::<u32>().ok());
    assert!(matches!(Vec::from_iter(peaks)[..], [exact, spread] if spread < exact), "{text}");

    let text = demo.press_key(b's');
    let counts = text.lines().filter(|line| line.starts_with("    queries"));
    let counts: Vec<usize> = counts.map(|line| line.matches('█').count()).collect();
    assert!(matches!(counts[..], [plain, shielded] if shielded < plain), "{text}");

    let text = demo.press_key(b'k');
    assert!(text.contains(" dead ") && text.contains(" reads, 0 errors, 0 misses."), "{text}");
    let text = demo.press_key(b'j');
    assert!(text.contains(": 3 members") && text.contains(" reads, 0 errors, 0 misses."), "{text}");

    let status =
        rondache_command(&["status", "--json", "--node", &format!("127.0.0.1:{port}")]).stdout(Stdio::piped()).output();
    let status: serde_json::Value = serde_json::from_slice(&status.unwrap().stdout).unwrap();
    assert_eq!(status["live_members"], 3);

    let interrupted = Command::new("kill").args(["-INT", &demo.process.id().to_string()]).status();
    assert!(interrupted.unwrap().success());
    assert_eq!(demo.process.wait().unwrap().code(), Some(0));
}

#[test]
fn node_that_would_join_other_machines_without_a_secret_names_the_variable() {
    let output = run(&["--listen", "0.0.0.0:0", "--advertise", "192.0.2.1", "--join", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("RONDACHE_CLUSTER_SECRET"), "{}", stderr(&output));
}

#[test]
fn check_reports_mistakes_and_starts_no_node() {
    assert_eq!(run(&["check", "--maxmemory", "1gb"]).status.code(), Some(0));
    assert_eq!(run(&["check", "--maxmemory", "much"]).status.code(), Some(2));
    let files = ["--aclfile", "--audit-log", "--logfile"].map(|flag| [flag, "/nowhere/file"]);
    for mistake in files.into_iter().chain([["--tls-port", "6380"]]) {
        assert_eq!(run(&["check", mistake[0], mistake[1]]).status.code(), Some(1), "{mistake:?}");
    }
}

#[test]
fn systemd_hears_that_the_node_is_ready_and_alive() {
    let dir = tempfile::tempdir().unwrap();
    let systemd = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    systemd.set_read_timeout(Some(SETTLE_TIMEOUT)).unwrap();
    let mut command = rondache_command(&[]);
    command.env("NOTIFY_SOCKET", dir.path().join("notify"));
    let _node = NodeProcess::start_with(command, ([127, 0, 0, 1], 0).into(), &[]);

    let mut messages = std::iter::repeat_with(|| {
        let mut message = [0; 1024];
        let len = systemd.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..len]).into_owned()
    });

    assert!(messages.by_ref().take(1000).any(|message| message.contains("READY=1")));
    assert!(messages.take(1000).any(|message| message == "STATUS=live members: 1; healthy\nWATCHDOG=1\n"));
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
