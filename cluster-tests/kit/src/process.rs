//! Nodes as separate processes.

use std::{
    fs::File,
    io::{self, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tempfile::TempDir;

use crate::{
    TEST_TIMEOUT, lines,
    ports::{self, ADMIN_OFFSET, BUS_OFFSET, REDIRECT_OFFSET},
    wire::Wire,
};

/// The timeout for a node to be ready, to leave, or to agree with the others. It usually takes seconds, but can take
/// longer for an unoptimised node that shares its CPUs with clients.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause between two checks of another process, for which there is no event to wait for.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The same for a cluster's status, which takes milliseconds to make and to parse.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(60);

/// The name of a node's log in its directory.
const LOG_FILE_NAME: &str = "log";

/// A node in a separate process, which is killed when the value is dropped.
#[derive(Debug)]
pub struct NodeProcess {
    child: Child,
    addr: SocketAddr,
    /// Contains the files that the node needs after a restart, and its log.
    dir: TempDir,
    /// The binary that `start_again` runs. A test changes it to upgrade the node.
    pub program: PathBuf,
}

/// The `rondache` binary: that in `TEST_NODE_BINARY`, or the one next to this binary.
///
/// # Panics
/// If the binary does not exist. `cargo build` creates it.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("TEST_NODE_BINARY") {
        return path.into();
    }
    let own = std::env::current_exe().expect("a running program has a path");
    let found = own.ancestors().skip(1).take(2).map(|dir| dir.join("rondache")).find(|path| path.is_file());
    found.unwrap_or_else(|| {
        panic!("no `rondache` beside {}: run `cargo build` in the same profile first", own.display())
    })
}

impl NodeProcess {
    /// Starts a node that no other one will join, and waits until it accepts connections.
    ///
    /// The OS chooses all its ports, so the usual port offsets do not apply. Use `configured_addr` to find them.
    pub fn start_standalone(arguments: &[&str]) -> Self {
        let mut node = Self::start_on(0, &arguments.iter().map(ToString::to_string).collect::<Vec<_>>());
        let mut port = None;
        node.wait_until("listens", |node| {
            port = logged_port(&node.log());
            port.is_some()
        });
        node.addr.set_port(port.unwrap_or_default());
        node
    }

    /// Opens a connection with redis-rs. A missing reply is an error after `TEST_TIMEOUT`.
    pub fn connect(&self) -> redis::Connection {
        let client = redis::Client::open(format!("redis://{}/", self.addr)).expect("a well-formed address");
        let connection = client.get_connection().expect("the node accepts connections");
        connection.set_read_timeout(Some(TEST_TIMEOUT)).expect("a socket option");
        connection
    }

    /// A new connection without a client library.
    pub fn connect_raw(&self) -> Wire {
        Wire::connect(self.addr)
    }

    /// Starts a node on free ports. Its log is written to a file. If a wait for the node fails, the end of the log is
    /// printed.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start(arguments: &[String]) -> Self {
        Self::start_on(ports::find_free(), arguments)
    }

    /// As [`NodeProcess::start`], with a given port.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start_on(port: u16, arguments: &[String]) -> Self {
        Self::start_with(Command::new(binary()), SocketAddr::from((Ipv4Addr::LOCALHOST, port)), arguments)
    }

    /// As [`NodeProcess::start`], with a given address, and a command that execs the binary.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start_with(command: Command, addr: SocketAddr, arguments: &[String]) -> Self {
        let dir = TempDir::with_prefix("rondache-").expect("the temporary directory is writable");
        Self { child: spawn(command, addr, arguments, dir.path()), addr, dir, program: binary() }
    }

    /// Starts a stopped node again, with the same address and directory. Returns before the node is ready.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start_again(&mut self, arguments: &[String]) {
        self.start_again_at(self.addr, arguments);
    }

    /// As [`NodeProcess::start_again`], with another address.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start_again_at(&mut self, addr: SocketAddr, arguments: &[String]) {
        self.child = spawn(Command::new(&self.program), addr, arguments, self.dir.path());
        self.addr = addr;
    }

    /// As [`NodeProcess::start_again`], but runs `command`, which must exec the node's binary.
    pub fn start_again_with(&mut self, command: Command, arguments: &[String]) {
        self.child = spawn(command, self.addr, arguments, self.dir.path());
    }

    /// The file in which the node remembers its cluster across restarts.
    pub fn cluster_file(&self) -> PathBuf {
        self.dir.path().join(format!("rondache-{}.cluster", self.port() + BUS_OFFSET))
    }

    /// The cluster's status as the node knows it. `Null` if it does not respond.
    pub fn status(&self) -> serde_json::Value {
        self.admin_get("/cluster").ok().and_then(|(_, body)| serde_json::from_str(&body).ok()).unwrap_or_default()
    }

    /// The id of the node's cluster. `None`: it is in none yet.
    pub fn cluster_id(&self) -> Option<String> {
        self.status()["cluster_id"].as_str().filter(|id| !id.is_empty()).map(str::to_owned)
    }

    /// The address for clients.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The address for cluster clients.
    pub fn redirect_addr(&self) -> SocketAddr {
        SocketAddr::new(self.addr.ip(), self.addr.port() + REDIRECT_OFFSET)
    }

    /// The address that a parameter such as `redirect-listen` names.
    pub fn configured_addr(&self, parameter: &str) -> SocketAddr {
        let (_, addr): (String, String) = lines::call(&mut self.connect(), &format!("CONFIG GET {parameter}"));
        addr.parse().expect("one address")
    }

    /// The client port.
    pub fn port(&self) -> u16 {
        self.addr.port()
    }

    /// The process's id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The CPU time of the process so far, user and system.
    pub fn cpu_time(&self) -> Duration {
        cpu_time_of(self.child.id())
    }

    /// Kills the process (SIGKILL).
    pub fn kill(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Freezes the process (SIGSTOP). Its sockets stay open and do not respond.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        // Wait until the process has stopped: its threads keep running until one of them handles the signal.
        let stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let _ = waitid(WaitId::Pid(Pid::from_child(&self.child)), stopped);
    }

    /// Continues a frozen process (SIGCONT).
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Leaves the node as it is, for a time that is part of a fault or of a client's pace. Events need `wait_until`.
    pub fn leave_alone_for(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    /// Sends SIGTERM, so that the node leaves the cluster and stops.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGHUP, and waits until the node has reloaded its configuration. Returns what it logged meanwhile.
    pub fn reload_config(&mut self) -> String {
        let len = self.log().len();
        self.signal(Signal::HUP);
        self.wait_until("has reloaded", |node| node.log()[len..].contains("SIGHUP received"));
        self.log().split_off(len)
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn interrupt(&self) {
        self.signal(Signal::INT);
    }

    /// Waits for the end of the process.
    ///
    /// # Panics
    /// If the process does not end within [`SETTLE_TIMEOUT`].
    pub fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().expect("a child process") {
                return status;
            }
            assert!(Instant::now() < deadline, "the node does not end; its log ends so:\n{}", self.log_tail());
            sleep(POLL_INTERVAL);
        }
    }

    /// Sends a request to the admin port. Returns the status code and the body.
    ///
    /// # Errors
    /// There is no response.
    pub fn admin_get(&self, path: &str) -> io::Result<(u16, String)> {
        let addr = SocketAddr::new(self.addr.ip(), self.addr.port() + ADMIN_OFFSET);
        let mut stream = TcpStream::connect_timeout(&addr, Duration::from_secs(2))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: {addr}\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let bad = || io::Error::new(io::ErrorKind::InvalidData, "no HTTP answer");
        let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(bad)?;
        let (_, body) = answer.split_once("\r\n\r\n").ok_or_else(bad)?;
        Ok((status, body.to_owned()))
    }

    /// Waits until the node is ready (`/readyz`).
    ///
    /// # Panics
    /// If the node does not become ready, or has ended.
    pub fn wait_ready(&mut self) {
        self.wait_until("is ready", |node| matches!(node.admin_get("/readyz"), Ok((200, _))));
    }

    /// Waits until `holds` returns true, by polling.
    ///
    /// # Panics
    /// If that does not happen within [`SETTLE_TIMEOUT`], or if the node has ended.
    pub fn wait_until(&mut self, what: &str, holds: impl FnMut(&Self) -> bool) {
        self.poll(what, POLL_INTERVAL, holds);
    }

    fn poll(&mut self, what: &str, interval: Duration, mut holds: impl FnMut(&Self) -> bool) {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while !holds(self) {
            if let Some(status) = self.child.try_wait().expect("a child process") {
                panic!("the node ended ({status}) before it {what}; its log ends so:\n{}", self.log_tail());
            }
            assert!(Instant::now() < deadline, "no node that {what}; its log ends so:\n{}", self.log_tail());
            sleep(interval);
        }
    }

    /// Waits until the node is ready, sees `live` live members, and no slots are moving.
    ///
    /// # Panics
    /// If the node does not settle in time, or has ended.
    pub fn wait_settled(&mut self, live: usize) {
        self.poll("has settled", STATUS_POLL_INTERVAL, |node| node.slot_table_if_settled(live).is_some());
    }

    /// The node's slot table, or `None` until it has settled as in [`NodeProcess::wait_settled`].
    fn slot_table_if_settled(&self, live: usize) -> Option<serde_json::Value> {
        let Ok((200, body)) = self.admin_get("/cluster") else { return None };
        let mut status: serde_json::Value = serde_json::from_str(&body).ok()?;
        let is_settled = status["settled"] == true && status["live_members"] == live;
        (is_settled && matches!(self.admin_get("/readyz"), Ok((200, _)))).then(|| status["ranges"].take())
    }

    /// Whether the process is still running.
    ///
    /// # Panics
    /// If the system does not know the process.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("a child process").is_none()
    }

    /// The node's log so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.dir.path().join(LOG_FILE_NAME)).unwrap_or_default()).into_owned()
    }

    /// The last lines of the node's log.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    fn signal(&self, signal: Signal) {
        if let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            // The process may have ended already.
            let _ = kill_process(pid, signal);
        }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.thaw();
        self.kill();
        // Keep the node's log if the test has failed.
        self.dir.disable_cleanup(std::thread::panicking());
    }
}

/// Waits until no slots are moving, and all nodes agree on each slot's owner and replicas.
///
/// # Panics
/// If the nodes do not agree in time, or if a node has ended.
pub fn wait_until_slot_tables_agree(nodes: &mut [NodeProcess]) {
    let live = nodes.len();
    let Some((first, others)) = nodes.split_first_mut() else { return };
    first.poll("agrees with the others", STATUS_POLL_INTERVAL, |first| {
        let slots = first.slot_table_if_settled(live);
        slots.is_some() && others.iter().all(|other| other.slot_table_if_settled(live) == slots)
    });
}

/// Parses the client port from the log line "ready to accept connections". `None`: that line is not complete yet.
fn logged_port(log: &str) -> Option<u16> {
    let (line, _) = log.split_once("ready to accept connections on 127.0.0.1:")?.1.split_once('\n')?;
    line.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

fn spawn(mut command: Command, addr: SocketAddr, arguments: &[String], dir: &Path) -> Child {
    let file = File::options()
        .create(true)
        .append(true)
        .open(dir.join(LOG_FILE_NAME))
        .expect("the temporary directory is writable");
    if !arguments.iter().any(|argument| argument == "--dir") {
        command.arg("--dir").arg(dir);
    }
    command
        .args(["--listen", &addr.to_string()])
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(file)
        .spawn()
        .expect("the binary starts")
}

/// The CPU time of a process so far, user and system.
pub fn cpu_time_of(pid: u32) -> Duration {
    /// `_SC_CLK_TCK` on every Linux system.
    const TICKS_PER_SECOND: u64 = 100;
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat")).unwrap_or_default();
    // Count fields from the last `)`, because the process name before it may contain spaces.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND)
}

/// Several nodes that form a cluster.
#[derive(Debug)]
pub struct ClusterProcess {
    /// The nodes in order of their start. A killed one stays in the list.
    pub nodes: Vec<NodeProcess>,
    arguments: Vec<String>,
}

impl ClusterProcess {
    /// Starts `count` nodes with the same additional arguments, and waits until they have formed a cluster.
    ///
    /// # Panics
    /// If the nodes do not form a cluster in time.
    pub fn start(count: usize, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let mut cluster = Self { nodes: Vec::new(), arguments };
        for _ in 0..count {
            cluster.add();
        }
        cluster.wait_settled(count);
        cluster
    }

    /// Freezes all nodes for some time, as a pause of their machine does.
    pub fn freeze_for(&self, duration: Duration) {
        self.nodes.iter().for_each(NodeProcess::freeze);
        std::thread::sleep(duration);
        self.nodes.iter().for_each(NodeProcess::thaw);
    }

    /// Starts one more node, which joins the others. Does not wait for it.
    pub fn add(&mut self) -> &mut NodeProcess {
        self.add_with(&[])
    }

    /// As [`ClusterProcess::add`], with additional arguments.
    pub fn add_with(&mut self, own: &[&str]) -> &mut NodeProcess {
        let mut arguments = self.join_arguments(self.nodes.len());
        arguments.extend(own.iter().map(|&argument| argument.to_owned()));
        let at = self.nodes.len();
        self.nodes.push(NodeProcess::start(&arguments));
        &mut self.nodes[at]
    }

    /// Starts one more node, waits until it owns its share of the slots, and makes it leave.
    ///
    /// # Panics
    /// If the join or the leave fails, or if the other nodes do not settle afterwards.
    pub fn join_and_leave(&mut self) {
        let others = self.nodes.len();
        self.add();
        self.wait_settled(others + 1);
        self.nodes[others].terminate();
        self.nodes[others].wait();
        self.wait_settled(others);
    }

    /// Starts a stopped node again, with the same address, and so with the same name. It joins the others as a new
    /// node. Does not wait for it.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn restart(&mut self, at: usize) {
        let arguments = self.join_arguments(at);
        self.nodes[at].start_again(&arguments);
    }

    /// The arguments for node `at`, with up to eight other nodes as seeds. More seeds would overload one machine with
    /// handshakes when there are dozens of nodes.
    fn join_arguments(&self, at: usize) -> Vec<String> {
        let mut arguments = self.arguments.clone();
        let others = self.nodes.iter().enumerate().filter(|(other, _)| *other != at);
        let seeds: Vec<_> = others.take(8).map(|(_, node)| node.addr().to_string()).collect();
        if !seeds.is_empty() {
            arguments.extend(["--join".to_owned(), seeds.join(",")]);
        }
        arguments
    }

    /// Waits until every live node is ready, sees `live` live members, and no slots are moving.
    ///
    /// # Panics
    /// If a node does not settle in time.
    pub fn wait_settled(&mut self, live: usize) {
        for node in &mut self.nodes {
            if node.is_running() {
                node.wait_settled(live);
            }
        }
    }

    /// The client addresses of the nodes with these indexes.
    pub fn addrs(&self, nodes: &[usize]) -> Vec<SocketAddr> {
        nodes.iter().map(|&node| self.nodes[node].addr()).collect()
    }
}
