//! The `rondache` binary: parses its command line, and runs a node until a signal ends it, or one of the tools.

mod allocator;
mod demo;

use std::{
    env,
    error::Error,
    fs,
    io::{self, Write as _},
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command, ExitCode, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
};

use rondache_cli::{self as cli, DemoOptions, Invocation};
use rondache_memory::Allocator as _;
use rondache_node::{
    Node,
    report::{log_queue, logging},
};
use rondache_runtime::lifecycle::{
    limits,
    member::{finish_merge, report_merge},
    reload::reload,
    start, systemd,
};
use rondache_server::{ConfigError, RunningNode, Settings};
use rondache_system::os;
use tokio::{
    runtime::Runtime,
    signal::unix::{Signal, SignalKind, signal},
};

/// The exit code for wrong usage that shells expect.
const EXIT_USAGE: u8 = 2;

/// The exit code after an interrupt that shells expect.
const EXIT_INTERRUPTED: i32 = 130;

/// Tells the binary, when it has started itself again for a merge, how many keys it has dropped.
const MERGED_KEYS_ENV_VAR: &str = "KEYS_DROPPED_BY_RONDACHE";

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    disable_nss_host_plugins();

    let invocation = match cli::parse(cli::arguments(), env::vars_os()) {
        Ok(invocation) => invocation,
        Err(ConfigError::Usage(usage)) => usage.exit(),
        Err(error) => {
            print_error(&error);
            return ExitCode::from(EXIT_USAGE);
        }
    };

    let ended = match invocation {
        Invocation::Serve(settings) => {
            let has_log_file = !settings.process.log_file.is_empty();
            serve(*settings).inspect_err(|error| {
                if has_log_file {
                    tracing::error!("{error}")
                }
            })
        }
        Invocation::Transfer(transfer) => run_transfer(&transfer),
        Invocation::Check(settings) => check_settings(*settings),
        Invocation::Demo(demo) => run_demo(demo),
        Invocation::Status(options) => cli::status::run(&options).map_err(Into::into),
        Invocation::Doctor(target) => cli::doctor::run(&target).map_err(Into::into),
        Invocation::Advise(target, is_json) => cli::advise::run(&target, is_json).map_err(Into::into),
        Invocation::Order(order) => cli::orders::run(&order).map_err(Into::into),
        Invocation::Secret => print_new_secret(),
        Invocation::Print(text) => io::stdout().write_all(&text).map_err(Into::into),
    };

    log_queue::flush();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Print the error regardless of the log level, because it explains why the program exits.
            print_error(&*error);
            ExitCode::FAILURE
        }
    }
}

/// Makes glibc resolve host names only by /etc/hosts and DNS. Otherwise the statically linked glibc would load the
/// other plugins that /etc/nsswitch.conf names. Those plugins are built for the machine's own glibc, and may crash this
/// binary.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "glibc's own interface")]
fn disable_nss_host_plugins() {
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const libc::c_char, services: *const libc::c_char) -> libc::c_int;
    }
    // SAFETY: both arguments are C strings, and no other thread resolves a name yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

fn print_error(error: &dyn Error) {
    // If the output cannot be written, for example on a full disk, the exit code is sufficient. Do not panic.
    let _ = writeln!(io::stderr(), "rondache: {error}");
}

fn serve(mut settings: Settings) -> Result<(), Box<dyn Error>> {
    // This thread only waits once the node runs, so its cache would keep the blocks that the start has freed.
    allocator::Jemalloc.bypass_thread_cache();
    // Install the signal handlers first, so that no signal gets the system's default handling once the node runs.
    let signals = Signals::new()?;
    let hangup = signals.listen(SignalKind::hangup())?;
    if settings.process.is_daemon && daemonize(&settings)? {
        return Ok(());
    }

    os::disable_huge_pages();
    thread::Builder::new().name("log".to_owned()).spawn(logging::install(&settings)?)?;
    tracing::info!("rondache {} starts", env!("CARGO_PKG_VERSION"));

    let started_in = env::current_dir().unwrap_or_else(|_| settings.dir.clone().into());
    start::enter_dir(&settings)?;
    settings.cluster.has_own_process = true;
    limits::default_memory_limits_from_container(&mut settings);

    let running = RunningNode::start(settings.clone())?;
    let node = running.node().clone();
    let keys = env::var(MERGED_KEYS_ENV_VAR).ok().and_then(|keys| keys.parse().ok()).unwrap_or(0);
    report_merge(&node, keys);
    node.memory.manage_process_memory(&allocator::Jemalloc);

    signals.runtime.spawn(systemd::report(node.clone()));
    signals.runtime.spawn(reload_config_on_signal(hangup, node.clone(), settings, started_in.clone()));
    let stopped = node.clone();
    signals.spawn_shutdown_handler(move || stopped.stop())?;

    let pid_file = Some(node.settings.load().process.pid_file.clone()).filter(|path| !path.is_empty());
    if let Some(Err(error)) = pid_file.as_ref().map(|path| fs::write(path, format!("{}\n", std::process::id()))) {
        tracing::warn!("cannot write the pidfile: {error}");
    }

    running.wait();
    // Best effort: the process exits anyway.
    let _ = pid_file.map(fs::remove_file);

    if finish_merge(&node)? {
        log_queue::flush();
        // To merge into another cluster, the node must restart. Do that with `exec`, so that no supervisor is needed.
        let mut args = cli::arguments();
        let mut again = Command::new(env::current_exe()?);
        again.env(MERGED_KEYS_ENV_VAR, node.count_keys().owned.to_string());
        return Err(again.arg0(args.next().unwrap_or_default()).args(args).current_dir(started_in).exec().into());
    }

    node.cluster.control.loss().map_or(Ok(()), |loss| Err(loss.into()))
}

/// Starts the binary again as a daemon. Returns `true` if it did, so that this process should exit. Returns `false` in
/// the daemon itself, and under systemd.
fn daemonize(settings: &Settings) -> Result<bool, Box<dyn Error>> {
    const DAEMON_MARKER_ENV_VAR: &str = "IS_RONDACHE_DAEMON";
    if env::var_os("NOTIFY_SOCKET").is_some() {
        return Ok(false);
    }
    if env::var_os(DAEMON_MARKER_ENV_VAR).is_some() {
        // Ignore the error: `setsid` fails if the daemon has re-executed itself, and so already leads a session.
        let _ = rustix::process::setsid();
        return Ok(false);
    }

    let mut args = cli::arguments();
    let mut daemon = Command::new(env::current_exe()?);
    daemon
        .arg0(args.next().unwrap_or_default())
        .args(args)
        .env(DAEMON_MARKER_ENV_VAR, "1")
        .current_dir(env::current_dir()?);

    // Validate the settings before detaching, while errors can still reach the terminal.
    start::enter_dir(settings)?;
    start::load_and_validate_settings(&mut settings.clone())?;
    daemon.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    Ok(true)
}

/// Reads the configuration again at each signal. `configured` is the configuration at startup.
async fn reload_config_on_signal(mut signal: Signal, node: Arc<Node>, mut configured: Settings, started_in: PathBuf) {
    while signal.recv().await.is_some() {
        let read = Settings::from_sources_relative_to(&started_in, cli::arguments(), env::vars_os());
        let reloaded = read.map_err(|error| error.to_string()).and_then(|mut read| {
            limits::default_memory_limits_from_container(&mut read);
            reload(&node, &configured, &read).map(|()| read)
        });

        match reloaded {
            Ok(read) => {
                configured = read;
                tracing::info!("SIGHUP received: the configuration was read again");
            }
            Err(error) => tracing::error!("SIGHUP received, but nothing has changed: {error}"),
        }
    }
}

fn check_settings(mut settings: Settings) -> Result<(), Box<dyn Error>> {
    start::enter_dir(&settings)?;
    start::load_and_validate_settings(&mut settings)?;
    let warnings = Vec::from_iter(settings.implausible_size_warnings().map(|what| format!("{what}; add a unit")));
    warnings.iter().try_for_each(|warning| writeln!(io::stderr(), "warning: {warning}"))?;
    let verdict = if warnings.is_empty() { "have no mistake" } else { "work, but see the warnings" };
    Ok(writeln!(io::stdout(), "The settings {verdict}. Ports and other nodes were not tried.")?)
}

fn print_new_secret() -> Result<(), Box<dyn Error>> {
    writeln!(io::stdout(), "{}", cli::secret::generate()?)?;
    Ok(())
}

/// Runs an import or export. The first SIGTERM or SIGINT stops it. A continuous transfer still copies the pending
/// changes before it stops.
fn run_transfer(transfer: &cli::transfer::Transfer) -> Result<(), Box<dyn Error>> {
    let is_stopped = Arc::new(AtomicBool::new(false));
    let stop = is_stopped.clone();
    Signals::new()?.spawn_shutdown_handler(move || stop.store(true, Ordering::Relaxed))?;
    Ok(cli::transfer::run(transfer, &is_stopped)?)
}

/// Runs a cluster in this process until the user presses `q`, or a signal arrives.
fn run_demo(demo: DemoOptions) -> Result<(), Box<dyn Error>> {
    let signals = Signals::new()?;
    let (keys, pressed) = mpsc::sync_channel(demo::QUEUED_KEY_PRESSES_MAX);
    let quit = keys.clone();
    signals.spawn_shutdown_handler(move || _ = quit.send(demo::QUIT_KEY))?;
    Ok(demo::run(demo, keys, &pressed)?)
}

/// The signals that end the node, and the runtime that waits for them.
struct Signals {
    runtime: Runtime,
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (terminate, interrupt) = {
            let _entered = runtime.enter();
            // SIGXFSZ means that the log has reached the size limit for files (`ulimit -f`). The default is to end the
            // process. With a handler, only log lines are lost.
            drop(signal(SignalKind::from_raw(libc::SIGXFSZ))?);
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
        };
        Ok(Self { runtime, terminate, interrupt })
    }

    fn listen(&self, kind: SignalKind) -> io::Result<Signal> {
        let _entered = self.runtime.enter();
        signal(kind)
    }

    /// The first SIGTERM or SIGINT stops the node in an orderly way, the second one at once.
    fn spawn_shutdown_handler(self, stop: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let Self { runtime, mut terminate, mut interrupt } = self;
        thread::Builder::new().name("signals".to_owned()).spawn(move || {
            runtime.block_on(async {
                let first = next_shutdown_signal(&mut terminate, &mut interrupt).await;
                tracing::info!("{first} received");
                stop();
                let second = next_shutdown_signal(&mut terminate, &mut interrupt).await;
                tracing::warn!("{second} received again: ending at once");
                std::process::exit(EXIT_INTERRUPTED);
            });
        })?;
        Ok(())
    }
}

async fn next_shutdown_signal(terminate: &mut Signal, interrupt: &mut Signal) -> &'static str {
    tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}
