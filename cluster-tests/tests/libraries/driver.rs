//! Starts the programs in `java/` and `go/`, and calls their libraries.
//!
//! Such a *driver* prints the port on which it listens, and runs until its input ends. Each connection to it controls
//! one client. A request is a line of words with tabs between them, and the first is `open LIBRARY MODE ADDRESS…`.
//! The reply is the line `+RESULT` or `-ERROR`. The libraries' own logs are in `target/tmp`.

use std::{
    env,
    fs::File,
    io::{BufRead, BufReader, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::LazyLock,
    thread::sleep,
    time::{Duration, Instant},
};

use rondache_test_kit::{process::SETTLE_TIMEOUT, programs};

/// The time that a library gets to recover. Some try a dead node for many seconds.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

// All tests share the drivers, because a JVM takes seconds of CPU time to load the libraries.
static JAVA: LazyLock<Driver> = LazyLock::new(|| Driver::start_java("java", "classes:dependency/*"));
static JAVA_WITH_REDISSON_3: LazyLock<Driver> =
    LazyLock::new(|| Driver::start_java("redisson-3", "classes:redisson-3/*:dependency/*"));
static GO: LazyLock<Driver> = LazyLock::new(|| Driver::start("go", &mut Command::new(path_in("TEST_GO_DRIVER"))));

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Library {
    Lettuce,
    Jedis,
    Redisson,
    Redisson3,
    GoRedis,
    Rueidis,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Mode {
    Plain,
    /// Only for Redisson: without the setting that its locks need.
    PlainWithDefaults,
    Cluster,
    Sentinel,
}

/// Whether the test must be skipped. Prints that, too.
pub(super) fn drivers_are_missing() -> bool {
    let missing = ["TEST_JAVA_DRIVER", "TEST_GO_DRIVER"].into_iter().find(|name| env::var_os(name).is_none());
    missing.is_some_and(|name| programs::skip_for_missing(name).is_none())
}

fn path_in(variable: &str) -> PathBuf {
    env::var_os(variable).expect(variable).into()
}

struct Driver {
    /// Holds the driver's input open.
    _process: Child,
    port: u16,
}

impl Driver {
    fn start_java(name: &str, class_path: &str) -> Self {
        let mut java = Command::new("java");
        java.current_dir(path_in("TEST_JAVA_DRIVER"));
        // The optimising compiler and the parallel collector would take the cores from other tests.
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        // The JVM's warnings must not precede the port in the output.
        java.args(["-Xlog:disable", "-Xlog:all=warning:stderr", "-Dorg.slf4j.simpleLogger.showDateTime=true"]);

        Self::start(name, java.args(["-cp", class_path, "rondache.Driver"]))
    }

    fn start(name: &str, command: &mut Command) -> Self {
        let log_path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.log"));
        let log = File::create(&log_path).expect("a file for the log");
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn().expect(name);

        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().expect("a pipe")).read_line(&mut line).expect("text");
        let port = line.trim().parse().unwrap_or_else(|_| panic!("no port in {line:?}: see {}", log_path.display()));

        Self { _process: process, port }
    }
}

/// One client of a library. It is closed when the value is dropped.
pub(super) struct Client {
    name: String,
    driver: BufReader<TcpStream>,
}

impl Client {
    pub(super) fn open(library: Library, mode: Mode, addrs: &[SocketAddr]) -> Self {
        let (port, known_as) = match library {
            Library::Lettuce | Library::Jedis | Library::Redisson => (JAVA.port, library),
            Library::Redisson3 => (JAVA_WITH_REDISSON_3.port, Library::Redisson),
            Library::GoRedis | Library::Rueidis => (GO.port, library),
        };
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("the driver runs");
        stream.set_read_timeout(Some(SETTLE_TIMEOUT)).expect("a socket option");
        let mut client = Self { name: format!("{library:?} ({mode:?})"), driver: BufReader::new(stream) };

        let addrs = Vec::from_iter(addrs.iter().map(ToString::to_string)).join("\t");
        client.retry(&["open", &format!("{known_as:?}"), &format!("{mode:?}"), &addrs]);
        client
    }

    /// Returns the library's result, or its error.
    pub(super) fn try_call(&mut self, request: &[&str]) -> Result<String, String> {
        let line = request.join("\t") + "\n";
        self.driver.get_mut().write_all(line.as_bytes()).expect("the driver runs");

        let mut reply = String::new();
        let outcome = self.driver.read_line(&mut reply);
        match reply.trim_end().split_at_checked(1) {
            Some(("+", result)) => Ok(result.to_owned()),
            Some(("-", error)) => Err(format!("{}: {request:?}: {error}", self.name)),
            _ => panic!("{}: {request:?} got no reply: {outcome:?}", self.name),
        }
    }

    #[track_caller]
    pub(super) fn call(&mut self, request: &[&str]) -> String {
        self.try_call(request).expect("the library reports no error")
    }

    /// As [`Client::try_call`], but any other result than `expected` is an error, too.
    pub(super) fn check(&mut self, request: &[&str], expected: &str) -> Result<(), String> {
        let result = self.try_call(request)?;
        if result != expected {
            return Err(format!("{}: {request:?} returns {result}, not {expected}", self.name));
        }
        Ok(())
    }

    /// Repeats a request until it succeeds.
    #[track_caller]
    pub(super) fn retry(&mut self, request: &[&str]) -> String {
        eventually(|| self.try_call(request))
    }

    /// Repeats a request until it returns `expected`.
    #[track_caller]
    pub(super) fn wait_for(&mut self, request: &[&str], expected: &str) {
        eventually(|| self.check(request, expected));
    }
}

/// Repeats `attempt` until it succeeds. Panics with its last error after [`RECOVERY_TIMEOUT`].
#[track_caller]
pub(super) fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        sleep(POLL_INTERVAL);
    }
}

/// `prefix:0`, `prefix:1` and so on. They fall into different slots.
pub(super) fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}:{number}")).collect()
}
