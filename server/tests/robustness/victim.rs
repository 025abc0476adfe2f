//! The node that gets the bad input.

use std::{fs, process::Command};

use rondache_system::limits;
use rondache_test_kit::{process::NodeProcess, wire::Wire};

/// A node that must survive. When the value is dropped, the node must still reply, and its log must not contain a
/// panic.
pub(crate) struct NodeUnderTest {
    node: NodeProcess,
    password: Option<String>,
}

impl NodeUnderTest {
    /// Starts a node with one worker, so that all connections share a thread.
    pub(crate) fn start() -> Self {
        Self::start_with(&["--threads", "1"])
    }

    /// Starts a node with these arguments.
    pub(crate) fn start_with(args: &[&str]) -> Self {
        // These tests open hundreds of connections, and a shell on macOS allows 256 open files.
        limits::raise_open_files_limit();

        let node = NodeProcess::start_standalone(args);
        let password = args.iter().position(|&arg| arg == "--requirepass").map(|at| args[at + 1].to_owned());
        Self { node, password }
    }

    /// A new connection.
    pub(crate) fn connect(&self) -> Wire {
        self.node.connect_raw()
    }

    /// A new connection to the redirect port.
    pub(crate) fn connect_as_cluster_client(&self) -> Wire {
        Wire::connect(self.node.configured_addr("redirect-listen"))
    }

    /// The resident memory of the process, in bytes.
    pub(crate) fn rss_bytes(&self) -> u64 {
        let pid = self.node.pid().to_string();

        // Some tests measure thousands of times, and /proc is much quicker than `ps`.
        let kib = if cfg!(target_os = "linux") {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the node runs");
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the kernel tells VmRSS");
            line.trim_end_matches(" kB").to_owned()
        } else {
            let output = Command::new("ps").args(["-o", "rss=", "-p", &pid]).output().expect("ps starts");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };

        kib.trim().parse::<u64>().expect("a number of KiB") * 1024
    }

    /// Fails unless the node replies on a new connection.
    pub(crate) fn assert_alive(&self) {
        let mut wire = self.connect();
        if let Some(password) = &self.password {
            assert_eq!(wire.query_text(&format!("AUTH {password}")), "OK");
        }
        assert_eq!(wire.query_text("PING"), "PONG");
    }

    fn logged_panics(&self) -> String {
        let text = self.node.log();
        let lines: Vec<&str> = text.lines().collect();
        let is_panic = |line: &&str| line.contains("panicked at");
        let panics =
            (0..lines.len()).filter(|&at| is_panic(&lines[at])).map(|at| lines[at..lines.len().min(at + 2)].join("\n"));
        panics.collect::<Vec<_>>().join("\n")
    }
}

impl Drop for NodeUnderTest {
    fn drop(&mut self) {
        let panics = self.logged_panics();
        if std::thread::panicking() {
            eprintln!("the node's panics: {panics}");
        } else {
            assert!(panics.is_empty(), "the node panicked: {panics}");
            self.assert_alive();
        }
    }
}
