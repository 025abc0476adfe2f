//! The client's errors. They say whether the command may have been executed, and whether a retry can help.

mod server;
pub(crate) mod shared;

use std::{fmt, io, sync::Arc, time::Duration};

use rondache_protocol::resp::decoder::DecodeError;

pub use server::{ServerError, ServerErrorKind};
pub use shared::SharedError;

use crate::convert::ConvertError;

/// Why a call failed.
///
/// After a failure the caller has to know: *may the command have been executed?* The variants tell these cases apart.
///
/// | variant | executed? | [`is_retry_safe`](Self::is_retry_safe) |
/// |---|---|---|
/// | [`Config`](Self::Config), [`Request`](Self::Request), [`Closed`](Self::Closed) | no | no: it would fail again |
/// | [`NotSent`](Self::NotSent), [`Busy`](Self::Busy) | no | yes |
/// | [`Timeout`](Self::Timeout) | only if `sent` | unless `sent` |
/// | [`MaybeExecuted`](Self::MaybeExecuted) | perhaps | no |
/// | [`Server`](Self::Server) | usually not: see the code | by the code |
/// | [`Redirects`](Self::Redirects) | no | yes, later |
/// | [`Convert`](Self::Convert) | yes | no |
///
/// The client already retries within the call's deadline whatever is safe to retry. A returned error is the last one.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The client's settings are invalid.
    #[error("configuration: {0}")]
    Config(#[from] ConfigError),
    /// The call is invalid. Nothing was sent.
    #[error("request: {0}")]
    Request(#[from] RequestError),
    /// No part of the command was sent.
    #[error("the command was not sent to {node}: {reason}")]
    NotSent {
        /// The node's address.
        node: Arc<str>,
        /// Why it was not sent.
        #[source]
        reason: LinkError,
    },
    /// The connection was lost while or after the command was sent. The node may have executed it.
    #[error("the connection to {node} was lost, the command may have been executed: {reason}")]
    MaybeExecuted {
        /// The node's address.
        node: Arc<str>,
        /// How the connection was lost.
        #[source]
        reason: LinkError,
    },
    /// The call's deadline passed before a reply arrived.
    #[error("no reply from {node} within {after:?}{}", if *.sent { ", the command may have been executed" } else { ", the command was not sent" })]
    Timeout {
        /// The node's address.
        node: Arc<str>,
        /// Whether the command may have been sent, and so may have been executed.
        sent: bool,
        /// How long the call waited.
        after: Duration,
    },
    /// Too many requests or bytes are waiting for this node. Send less, or raise the limit.
    #[error("too much waits for {node} already: {limit}")]
    Busy {
        /// The node's address.
        node: Arc<str>,
        /// The limit that was reached.
        limit: BusyLimit,
    },
    /// The node replied with an error.
    #[error("{0}")]
    Server(#[source] ServerError),
    /// The nodes redirected the command too often, because they do not agree on the owner of its slot.
    #[error("gave up after {count} redirections, the last to {last}")]
    Redirects {
        /// How many redirections were followed.
        count: u32,
        /// The address in the last redirection.
        last: Arc<str>,
    },
    /// The command was executed, but its reply cannot be converted to the requested type.
    #[error("{0}")]
    Convert(#[from] ConvertError),
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
}

impl ClientError {
    /// Whether repeating the call may succeed, without the risk that the command is executed twice.
    #[must_use]
    pub fn is_retry_safe(&self) -> bool {
        match self {
            Self::NotSent { reason, .. } => reason.may_pass(),
            Self::Busy { .. } | Self::Redirects { .. } => true,
            Self::Timeout { sent, .. } => !sent,
            Self::Server(error) => error.is_retry_safe(),
            Self::MaybeExecuted { .. } | Self::Config(_) | Self::Request(_) | Self::Convert(_) | Self::Closed => false,
        }
    }

    /// Whether the command may have been executed although the call failed.
    #[must_use]
    pub fn may_have_executed(&self) -> bool {
        match self {
            Self::MaybeExecuted { .. } | Self::Convert(_) => true,
            Self::Timeout { sent, .. } => *sent,
            Self::Server(error) => error.may_have_executed(),
            _ => false,
        }
    }

    /// Whether the cause is the node or the connection to it, and not the call. A circuit breaker counts these errors.
    #[must_use]
    pub fn is_node_fault(&self) -> bool {
        match self {
            Self::NotSent { .. } | Self::MaybeExecuted { .. } | Self::Timeout { .. } => true,
            Self::Server(error) => error.is_node_fault(),
            _ => false,
        }
    }

    #[cfg(feature = "cache")]
    pub(crate) fn is_unknown_command(&self) -> bool {
        matches!(self, Self::Server(error) if error.text().contains("unknown command"))
    }

    /// Whether an ACL or a `rename-command` forbids the command, or the server does not have it.
    #[cfg(feature = "cache")]
    pub(crate) fn is_command_unavailable(&self) -> bool {
        let is_disabled = matches!(self, Self::Server(error) if error.text().contains("command is disabled"));
        is_disabled || self.is_unknown_command() || self.code() == Some("NOPERM")
    }

    /// Returns the code of an error reply, such as `WRONGTYPE` or `OOM`. Returns `None` for all other errors.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Server(error) => Some(error.code()),
            _ => None,
        }
    }
}

/// The limit that caused a [`ClientError::Busy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BusyLimit {
    /// The number of requests on one connection that wait for a reply.
    InFlight(usize),
    /// The number of bytes that wait to be written to one connection.
    QueuedBytes(usize),
    /// The number of connections for blocking commands.
    Connections(usize),
}

impl fmt::Display for BusyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InFlight(count) => write!(f, "{count} requests in flight"),
            Self::QueuedBytes(bytes) => write!(f, "{bytes} bytes queued"),
            Self::Connections(count) => write!(f, "{count} blocking connections"),
        }
    }
}

/// Why there is no connection, or why it ended.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// An error of the operating system.
    #[error("{text}")]
    Io {
        /// The kind of the error.
        kind: io::ErrorKind,
        /// The text of the error.
        text: Arc<str>,
    },
    /// Connecting, including TLS and login, took longer than this limit.
    #[error("no connection within {0:?}")]
    ConnectTimeout(Duration),
    /// The peer closed the connection.
    #[error("the node closed the connection")]
    ClosedByPeer,
    /// Requests were outstanding, and no byte arrived for this time.
    #[error("silent for {0:?} with requests outstanding")]
    Silent(Duration),
    /// The node sent something that is not RESP, or a reply beyond the size limits.
    #[error("malformed reply: {0}")]
    Malformed(Arc<str>),
    /// A reply arrived although no request was outstanding.
    #[error("a reply without a request")]
    Unexpected,
    /// The node refused the login or another setting of the connection: a wrong password, a database that does not
    /// exist, too many clients.
    #[error("the node refused the connection: {0}")]
    Refused(#[source] ServerError),
    /// The node at this address does not belong to the client's cluster.
    #[error("the node does not belong to the client's cluster")]
    OtherCluster,
    /// The callback of [`ClientBuilder::credentials`](crate::ClientBuilder::credentials) has failed.
    #[error("the credentials are not available: {0}")]
    Credentials(#[source] SharedError<Box<dyn std::error::Error + Send + Sync>>),
    /// The node's certificate is not trusted: it is from an unknown CA, for another name, or expired.
    #[error("{0}; check the CA certificates that the client was given, and that the seed is a name in the certificate")]
    Certificate(Arc<str>),
    /// The TLS handshake failed.
    #[error("TLS: {0}; is it a port for TLS?")]
    Tls(Arc<str>),
    /// The client is waiting before it reconnects. Contains the error of the last attempt.
    #[error("not reachable a moment ago ({0})")]
    BackingOff(#[source] SharedError<LinkError>),
    /// The call was made outside of a Tokio runtime, and the runtime that served the connections has ended.
    #[error("there is no Tokio runtime to connect in")]
    NoRuntime,
    /// The runtime that served the connection has ended.
    #[error("the runtime that served the connection has ended")]
    RuntimeEnded,
    /// The client closed the connection.
    #[error("the connection was shut down")]
    ShutDown,
}

impl LinkError {
    pub(crate) fn of_credentials(error: Box<dyn std::error::Error + Send + Sync>) -> Self {
        Self::Credentials(SharedError::new(error, |error| Some(&**error)))
    }

    /// Whether a later attempt may succeed. It will not after a wrong password or an untrusted certificate.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Refused(error) => !error.is_credentials(),
            Self::Certificate(_) | Self::Tls(_) | Self::NoRuntime => false,
            _ => true,
        }
    }
}

impl From<DecodeError> for LinkError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error.to_string().into())
    }
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::Io { kind: error.kind(), text: error.to_string().into() }
    }
}

/// The call is invalid, whatever node receives it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The keys are in different slots, and the command cannot be split.
    #[error("the keys of {0} are in different slots; give them one hash tag, as in {{user1}}.a and {{user1}}.b")]
    CrossSlot(String),
    /// The command has the wrong number of keys or arguments.
    #[error("wrong arguments for {0}")]
    Arguments(String),
    /// The encoded command is longer than nodes accept.
    #[error("the command has {len} bytes; the limit is {limit}")]
    TooLarge {
        /// The length of the command in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The command would change the state of a connection that other tasks share. Contains the command's name and what
    /// to use instead.
    #[error("{0} changes the connection, which others share: {1}")]
    ChangesConnection(String, &'static str),
}

/// Why the settings of a client are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A seed is not a valid address.
    #[error("seed {seed:?}: {problem}; write it as host:port or redis://user:password@host:port/db")]
    Seed {
        /// The seed as it was given, without the password.
        seed: String,
        /// The reason why the seed is invalid.
        problem: &'static str,
    },
    /// No seed was given.
    #[error("no seed was given; name at least one node")]
    NoSeeds,
    /// Two seeds contradict each other, for example in the password or the database.
    #[error("the seeds differ in {0}; they must be nodes of one cluster")]
    SeedsDiffer(&'static str),
    /// A seed begins with `rediss://`, but the feature `tls` is off.
    #[error("rediss:// needs the crate's feature `tls`")]
    NoTls,
    /// The TLS settings are missing or invalid.
    #[error("TLS: {0}")]
    Tls(&'static str),
    /// The value of a setting is invalid.
    #[error("{name}: {problem}")]
    Value {
        /// The name of the setting.
        name: &'static str,
        /// The reason why the value is invalid.
        problem: &'static str,
    },
}

#[cfg(test)]
mod tests;
