//! Starts servers on free loopback ports with persistence off.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::error::{BenchError, Context, Result};
use crate::net::{Client, Value};
use crate::proc::affinity::{CorePlacement, pin_current_thread};
use crate::proc::{guard, usage};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Below the ephemeral range, where an outgoing connection could take the port of a server that restarts.
const PORTS: Range<u16> = 3000..6000;
/// Binaries that are looked for on PATH.
const KNOWN_SERVERS: [&str; 4] = ["valkey-server", "redis-server", "keydb-server", "dragonfly"];

/// The command-line options that a server understands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// This project's own.
    Rondache,
    /// redis-server and its forks.
    Redis,
    /// The command line is complete; `{port}` in it stands for the port.
    Verbatim,
}

/// A server that can be started: `NAME=COMMAND [ARGUMENT …]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSpec {
    /// The name in reports.
    pub name: String,
    /// The binary.
    pub program: PathBuf,
    /// The arguments that the user gave. Those for the port and the threads are added according to `dialect`.
    pub arguments: Vec<String>,
    /// How the port and the settings are passed.
    pub dialect: Dialect,
    /// Worker threads, for servers that have such an option.
    pub threads: usize,
    /// A command that gets the server's command line as its last arguments, and replaces itself with the server.
    pub launcher: Vec<String>,
    /// The working directory. By default the system's temporary one, so that no files are left in the user's.
    pub folder: Option<PathBuf>,
    /// A file to which the server's output is appended.
    pub log: Option<PathBuf>,
}

impl FromStr for ServerSpec {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        let (name, line) = text.split_once('=').ok_or("expected NAME=COMMAND_LINE")?;
        let mut words = line.split_whitespace().map(str::to_owned);
        let program = words.next().ok_or("the command line is empty")?;
        Ok(Self::new(name, program.into(), words.collect()))
    }
}

impl ServerSpec {
    /// A server that `program` starts. Its dialect follows from the binary's name and the arguments.
    pub fn new(name: &str, program: PathBuf, arguments: Vec<String>) -> Self {
        let file = program.file_name().map(|file| file.to_string_lossy().into_owned()).unwrap_or_default();
        let dialect = if arguments.iter().any(|argument| argument.contains("{port}")) {
            Dialect::Verbatim
        } else if name == "rondache" || file.starts_with("rondache") {
            Dialect::Rondache
        } else {
            Dialect::Redis
        };
        Self {
            name: name.to_owned(),
            program,
            arguments,
            dialect,
            threads: 1,
            launcher: Vec::new(),
            folder: None,
            log: None,
        }
    }

    /// The RESP servers found on PATH, under their own names.
    pub fn find_on_path() -> Vec<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        KNOWN_SERVERS
            .iter()
            .filter_map(|name| {
                let program = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())?;
                let mut spec = Self::new(name.trim_end_matches("-server"), program, Vec::new());
                if *name == "dragonfly" {
                    spec.arguments = ["--bind=127.0.0.1", "--port={port}", "--proactor_threads=1", "--dbfilename="]
                        .map(str::to_owned)
                        .to_vec();
                    spec.dialect = Dialect::Verbatim;
                }
                Some(spec)
            })
            .collect()
    }

    /// The same server with further arguments.
    pub fn with_arguments(&self, arguments: &[String]) -> Self {
        let mut spec = self.clone();
        spec.arguments.extend_from_slice(arguments);
        spec
    }

    fn full_arguments(&self, port: u16) -> Vec<String> {
        let threads = self.threads.to_string();
        let listen = format!("127.0.0.1:{port}");
        let port = port.to_string();

        let own: Vec<&str> = match self.dialect {
            Dialect::Verbatim => {
                return self.arguments.iter().map(|argument| argument.replace("{port}", &port)).collect();
            }
            Dialect::Rondache => self.rondache_arguments(&listen, &threads),
            Dialect::Redis => vec![
                "--bind",
                "127.0.0.1",
                "--port",
                &port,
                "--save",
                "",
                "--appendonly",
                "no",
                "--io-threads",
                &threads,
                "--daemonize",
                "no",
            ],
        };
        own.into_iter().map(str::to_owned).chain(self.arguments.iter().cloned()).collect()
    }

    /// The arguments for a Rondache node. The operating system chooses the ports that the caller has not set. The
    /// default ports are not used, because they are derived from the client port and may be in use.
    fn rondache_arguments<'a>(&self, listen: &'a str, threads: &'a str) -> Vec<&'a str> {
        let mut arguments = vec!["--listen", listen, "--threads", threads];
        for flag in ["--redirect-listen", "--admin-listen", "--bus-listen"] {
            let is_chosen = |argument: &String| argument.split('=').next() == Some(flag);
            if !self.arguments.iter().any(is_chosen) {
                arguments.extend([flag, "127.0.0.1:0"]);
            }
        }
        arguments
    }
}

/// A running server; dropping it ends it.
#[derive(Debug)]
pub struct Server {
    /// The binary and arguments that the server was started with.
    pub spec: ServerSpec,
    /// Where the server listens.
    pub addr: SocketAddr,
    /// The server's process id.
    pub pid: u32,
}

impl Drop for Server {
    fn drop(&mut self) {
        guard::kill(self.pid);
    }
}

impl Server {
    /// Starts `spec` on the placement's server cores and waits until it answers PING; the calling thread ends up on the
    /// generator's cores.
    ///
    /// # Errors
    /// [`BenchError::Server`] when the server does not start, ends early or stays silent.
    pub fn start(spec: &ServerSpec, placement: &CorePlacement) -> Result<Self> {
        Self::start_at(spec, placement, free_address()?)
    }

    /// As [`Server::start`], at a given address.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_at(spec: &ServerSpec, placement: &CorePlacement, addr: SocketAddr) -> Result<Self> {
        pin_current_thread(&placement.server)?;
        let spawned = spawn(spec, addr.port());
        pin_current_thread(&placement.generator)?;
        let server = Self { spec: spec.clone(), addr, pid: spawned? };
        server.wait_until_ready()?;
        Ok(server)
    }

    fn wait_until_ready(&self) -> Result<()> {
        let start = Instant::now();
        let failed = |reason: String| BenchError::Server { name: self.spec.name.clone(), reason };
        while start.elapsed() < START_TIMEOUT {
            if !guard::is_running(self.pid) {
                return Err(failed(format!(
                    "{} ended at once; run it by hand to see why",
                    self.spec.program.display()
                )));
            }

            if let Ok(mut client) = Client::connect(self.addr) {
                match client.call(&["PING"]) {
                    Ok(reply @ Value::Error(_)) if !reply.to_text().starts_with("LOADING") => {
                        return Err(failed(reply.to_text()));
                    }
                    Ok(Value::Simple(_)) => return Ok(()),
                    _ => {}
                }
            }
            std::thread::sleep(Duration::from_millis(10));
        }

        Err(failed(format!("no answer within {} s", START_TIMEOUT.as_secs())))
    }

    /// Opens a blocking connection for set-up and sampling commands.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn client(&self) -> Result<Client> {
        Client::connect(self.addr)
    }

    /// CPU time used so far, in nanoseconds.
    ///
    /// # Errors
    /// As [`usage::cpu_ns`].
    pub fn cpu_ns(&self) -> Result<u64> {
        usage::cpu_ns(self.pid)
    }
}

fn spawn(spec: &ServerSpec, port: u16) -> Result<u32> {
    match command(spec, port).and_then(|mut command| command.spawn()) {
        Ok(child) => Ok(guard::register(child)),
        Err(error) => Err(BenchError::Server {
            name: spec.name.clone(),
            reason: format!("{} does not start: {error}", spec.program.display()),
        }),
    }
}

fn command(spec: &ServerSpec, port: u16) -> std::io::Result<Command> {
    let is_on_path = spec.program.components().count() == 1;
    let program = if is_on_path { spec.program.clone() } else { std::path::absolute(&spec.program)? };
    let words: Vec<PathBuf> = spec.launcher.iter().map(PathBuf::from).chain([program]).collect();

    let output = || match &spec.log {
        Some(log) => File::options().create(true).append(true).open(log).map(Stdio::from),
        None => Ok(Stdio::null()),
    };

    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).args(spec.full_arguments(port));
    command.current_dir(spec.folder.clone().unwrap_or_else(std::env::temp_dir));
    command.stdin(Stdio::null()).stdout(output()?).stderr(output()?);
    Ok(command)
}

/// A loopback address that is free now.
///
/// # Errors
/// No port is free.
pub fn free_address() -> Result<SocketAddr> {
    static TRIED: AtomicUsize = AtomicUsize::new(0);

    // Concurrent runs begin at different ports.
    let first = std::process::id() as usize * 97;
    let offsets = PORTS.map(|_| (first + TRIED.fetch_add(1, Relaxed)) % PORTS.len());
    let mut addrs = offsets.map(|offset| SocketAddr::from((Ipv4Addr::LOCALHOST, PORTS.start + offset as u16)));

    let free = addrs.find(|addr| TcpListener::bind(addr).is_ok());
    free.ok_or(std::io::ErrorKind::AddrInUse.into()).context(|| "looking for a free port".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dialect_follows_from_program_and_arguments() {
        let dialect = |text: &str| text.parse::<ServerSpec>().map(|spec| spec.dialect);
        assert_eq!(dialect("a=target/release/rondache"), Ok(Dialect::Rondache));
        assert_eq!(dialect("valkey=/opt/valkey-server --maxmemory 1gb"), Ok(Dialect::Redis));
        assert_eq!(dialect("x=some-server -p {port}"), Ok(Dialect::Verbatim));
        assert!(dialect("nothing").is_err());
        assert!(dialect("name=").is_err());
    }

    #[test]
    fn redis_servers_are_started_without_persistence() {
        let spec: ServerSpec = "v=valkey-server --maxmemory 1gb".parse().expect("well formed");
        let arguments = spec.full_arguments(7000).join(" ");
        assert!(arguments.contains("--port 7000 --save  --appendonly no"), "{arguments}");
        assert!(arguments.ends_with("--maxmemory 1gb"));
    }

    #[test]
    fn ports_without_an_argument_are_chosen_by_the_system() {
        let spec: ServerSpec = "r=rondache --bus-listen 127.0.0.1:7".parse().expect("well formed");
        let arguments = spec.full_arguments(7000).join(" ");
        assert!(arguments.contains("--redirect-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0"), "{arguments}");
        assert!(arguments.ends_with("--bus-listen 127.0.0.1:7") && !arguments.contains("--bus-listen 127.0.0.1:0"));
    }

    #[test]
    fn missing_program_is_reported() {
        let spec: ServerSpec = "x=/nonexistent/valkey-server".parse().expect("well formed");
        let error = Server::start(&spec, &CorePlacement::unpinned()).expect_err("cannot start");
        assert!(error.to_string().contains("does not start"), "{error}");
    }
}
