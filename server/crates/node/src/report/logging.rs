//! The log: its output, its level, and limits for lines that clients can cause.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::OnceLock,
};

use parking_lot::Mutex;
use rondache_config::settings::{LogFormat, Settings};
use rondache_protocol::time::BootClock;
use rondache_system::{clock, log_limit::LogRateLimiter};
use tracing_subscriber::{Registry, filter::LevelFilter, layer::SubscriberExt, reload, util::SubscriberInitExt};

use super::log_queue;

/// Changes the log level at run time. Global, because the process has only one `tracing` subscriber.
static LEVEL_RELOAD_HANDLE: OnceLock<reload::Handle<LevelFilter, Registry>> = OnceLock::new();

/// Sends log lines to `logfile`, or else to a standard stream. The caller must run the returned closure on a new
/// thread. Only the binary calls this function: a service that embeds a node has its own `tracing` subscriber, which
/// this function would not replace.
///
/// # Errors
/// The file cannot be opened.
pub fn install(settings: &Settings) -> io::Result<impl FnOnce() + Send + use<>> {
    let path = Path::new(&settings.dir).join(&settings.process.log_file);
    let open = move || File::options().create(true).append(true).open(&path);
    let name = &settings.process.log_file;
    let uses_stdout = settings.as_redis.is_some();
    let has_file = !name.is_empty();
    if has_file {
        open().map_err(|error| io::Error::other(format!("cannot open the logfile {name}: {error}")))?;
    }

    let is_terminal = !has_file && if uses_stdout { io::stdout().is_terminal() } else { io::stderr().is_terminal() };
    let writer = log_queue::log_thread_body(move |lines| match (has_file, uses_stdout) {
        (true, _) => open()?.write_all(lines),
        (false, true) => io::stdout().write_all(lines),
        (false, false) => io::stderr().write_all(lines),
    });

    let (filter, handle) = reload::Layer::new(level_filter(settings.log_level));
    let registry = tracing_subscriber::registry().with(filter);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| log_queue::QueueWriter)
        .with_ansi(is_terminal)
        .with_target(false);
    let installed = match settings.log_format {
        LogFormat::Text => registry.with(lines).try_init(),
        LogFormat::Json => registry.with(lines.json().flatten_event(true)).try_init(),
    };

    if installed.is_ok() {
        // Cannot fail, because only the first installation succeeds.
        let _ = LEVEL_RELOAD_HANDLE.set(handle);
    }
    Ok(writer)
}

/// Warns that settings have no effect, although a user who knows Redis may rely on them.
pub fn warn_of_ignored_settings(names: &[&str]) {
    if !names.is_empty() {
        tracing::warn!("known for the sake of compatibility, and without effect here: {}", names.join(", "));
    }
}

/// Warns that `appendonly yes` gives frequent snapshots and no append-only file.
pub fn warn_of_append_only(settings: &Settings) {
    if settings.snapshots.is_append_only {
        tracing::warn!(
            "'appendonly yes': there is no append-only file here. Instead a snapshot is saved every ten seconds, or less \
             often if it takes long, and a crash loses the writes since the last one"
        );
    }
}

/// Logs that the node accepts connections. Startup scripts wait for this line, and scripts written for Redis depend on
/// its exact wording.
pub fn log_ready(settings: &Settings) {
    let threads = settings.threads;
    let pid = std::process::id();
    let ready = if settings.as_redis.is_some() { "Ready" } else { "ready" };
    if !settings.unix_socket.is_empty() {
        tracing::info!(threads, pid, "{ready} to accept connections on {}", settings.unix_socket);
    }
    for addr in settings.main_addrs() {
        tracing::info!(threads, pid, "{ready} to accept connections on {addr}");
    }
}

/// Changes the level. Does nothing if [`install`] was not called.
pub(crate) fn set_level(level: usize) {
    if let Some(handle) = LEVEL_RELOAD_HANDLE.get() {
        let wanted = level_filter(level);
        if handle.with_current(|current| *current != wanted).unwrap_or(false) {
            let _ = handle.reload(wanted);
        }
    }
}

fn level_filter(level: usize) -> LevelFilter {
    match level {
        0 => LevelFilter::TRACE,
        1 => LevelFilter::DEBUG,
        2 => LevelFilter::INFO,
        3 => LevelFilter::WARN,
        _ => LevelFilter::OFF,
    }
}

/// The kinds of client misbehaviour that are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Incident {
    ForeignRequest,
    WrongPassword,
    FailedHandshake,
}

/// Logs misbehaving clients: each kind of incident at most once a minute per address.
#[derive(Debug, Default)]
pub struct IncidentLogger {
    quiet: Mutex<LogRateLimiter<Incident, BootClock>>,
}

impl IncidentLogger {
    /// Logs that a client has sent a request of another protocol, such as HTTP.
    pub fn log_cross_protocol_request(&self, client: SocketAddr) {
        if self.may_log(client.ip(), Incident::ForeignRequest) {
            tracing::warn!(
                %client,
                "possible attack: an HTTP or other foreign request came in on a port for clients, and its connection was \
                 closed. Web pages can make browsers send such requests"
            );
        }
    }

    /// Logs that a client has failed to authenticate.
    pub(crate) fn log_wrong_password(&self, client: SocketAddr) {
        if self.may_log(client.ip(), Incident::WrongPassword) {
            tracing::warn!(%client, "a client gave a wrong user name or password; further attempts are not logged for a minute");
        }
    }

    /// Logs that a client's TLS handshake has failed.
    pub fn log_failed_tls_handshake(&self, client: SocketAddr, error: &io::Error) {
        if self.may_log(client.ip(), Incident::FailedHandshake) {
            // The error comes last, because it may end with a command.
            tracing::info!("further failures of {client} are not logged for a minute; a TLS handshake failed: {error}");
        }
    }

    fn may_log(&self, from: IpAddr, incident: Incident) -> bool {
        self.quiet.lock().may_log(from.to_canonical(), incident, clock::boot_time())
    }
}
