//! The one error type of the load generator.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Everything that can stop a run.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A socket, pipe or output operation failed.
    #[error("{context}: {source}")]
    Io {
        /// The step that failed.
        context: String,
        /// The system's reason.
        source: io::Error,
    },
    /// The server closed a connection while replies were outstanding.
    #[error("{addr} closed a connection with {outstanding} replies outstanding")]
    ConnectionClosed {
        /// The server's address.
        addr: SocketAddr,
        /// Requests sent on that connection without a reply.
        outstanding: u64,
    },
    /// No reply arrived for a long time although some were outstanding.
    #[error("{addr} sent nothing for {seconds} s with {outstanding} replies outstanding")]
    Stalled {
        /// The server's address.
        addr: SocketAddr,
        /// How long nothing arrived, in seconds.
        seconds: u64,
        /// Requests without a reply.
        outstanding: u64,
    },
    /// The server sent bytes that are not RESP.
    #[error("malformed reply: {0}")]
    Protocol(String),
    /// The server returned an error for a housekeeping command.
    #[error("{command} was refused: {reply}")]
    Refused {
        /// The command, as sent.
        command: String,
        /// The error reply.
        reply: String,
    },
    /// An invalid value on the command line.
    #[error("{0}")]
    Usage(String),
    /// A server could not be started or did not reply in time.
    #[error("server {name}: {reason}")]
    Server {
        /// The server's display name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A server exceeded the limit of its memory cgroup.
    #[error("server {name}: the kernel has killed it for lack of memory")]
    OomKill {
        /// The server's display name.
        name: String,
    },
    /// Reads returned values that do not belong to their keys.
    #[error("{count} wrong values, the first for {first_key}")]
    WrongValues {
        /// The number of such reads.
        count: u64,
        /// The key of the first.
        first_key: String,
    },
    /// Figures have grown during a soak.
    #[error("drift in {}", figures.join(", "))]
    Drift {
        /// Their names.
        figures: Vec<String>,
    },
    /// Some measurements failed; the others have been reported.
    #[error("{failed} of the cells could not be measured; see above")]
    Incomplete {
        /// The number of failed measurements.
        failed: usize,
    },
    /// A trace file could not be read.
    #[error("trace {path}: {reason}")]
    Trace {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
}

/// Shorthand used throughout the crate.
pub type Result<T> = std::result::Result<T, BenchError>;

/// Adds what was being done to an I/O error.
pub(crate) trait Context<T> {
    /// Wraps the error with `context`, which is called only if there is an error.
    fn context(self, context: impl FnOnce() -> String) -> Result<T>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, context: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|source| BenchError::Io { context: context(), source })
    }
}
