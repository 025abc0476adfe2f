//! The invalidator's errors, and which of them are transient.

use std::{io, path::PathBuf};

use rondache_client::ClientError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
    /// The database is not set up correctly. Each entry is an SQL comment on a problem, followed by the statement that
    /// fixes it, if there is one.
    #[error("the database is not ready:\n{}", .0.join("\n"))]
    NotReady(Vec<String>),
    #[error("cannot reach PostgreSQL at {0}: {1}")]
    Unreachable(String, io::Error),
    #[error("the connection to PostgreSQL has failed: {0}")]
    Connection(#[from] io::Error),
    #[error("cannot log in to PostgreSQL: {0}")]
    Login(&'static str),
    #[error(
        "TLS to PostgreSQL has failed: {0}. Its certificate must be signed by `ca-file`, and name the host: sign it with \
         `openssl x509 -req … -extfile <(echo subjectAltName=DNS:HOST)`"
    )]
    Tls(String),
    #[error("PostgreSQL: {message} ({code}){}", hint_for_sqlstate(code))]
    Postgres { code: String, message: String },
    #[error("PostgreSQL has sent an unexpected {0}")]
    Protocol(&'static str),
    #[error("none of `hosts` that can be reached is a primary")]
    NoPrimary,
    #[error("{0} has changed: beginning anew")]
    Changed(String),
    #[error("an instance uses the replication slot: stop all instances first")]
    SlotInUse,
    #[error(
        "the cache: {0}. If that lasts, check `[cache]` and REDISCLI_AUTH. The user needs \
         +release +del +invalidate +config|get +@hash, and ~rondache:invalidator* beside your prefixes"
    )]
    Cache(#[from] ClientError),
    #[error("the cache's replicas do not acknowledge deletions in time: see `rondache doctor`")]
    SlowReplicas,
    #[error("the prefix {prefix:?} would delete keys that the cache keeps by `keep {kept}`: change one of the two")]
    KeptKeys { prefix: String, kept: String },
    #[error("cannot {0}: {1}")]
    System(&'static str, io::Error),
}

fn hint_for_sqlstate(sqlstate: &str) -> &'static str {
    match sqlstate {
        "28P01" => ". Set PGPASSWORD to the password of `user`",
        "28000" => ". Check `user` and pg_hba.conf. For TLS, set `ca-file`",
        "3D000" => ". Correct `database`",
        "42501" => ". The user needs REPLICATION, and CONNECT on the database",
        _ => "",
    }
}

impl Error {
    /// Whether a retry may succeed with the same configuration.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable(..) | Self::Connection(_) | Self::SlotInUse | Self::SlowReplicas => true,
            Self::NoPrimary | Self::Changed(_) => true,
            // A lost connection, too many connections, an object in use, a shutdown.
            Self::Postgres { code, .. } => ["08", "53300", "55", "57"].iter().any(|class| code.starts_with(class)),
            // Search the text: the client reports a refused login only in the error's message.
            Self::Cache(error) => {
                !matches!(error, ClientError::Config(_))
                    && !["NOPERM", "NOAUTH", "WRONGPASS"].iter().any(|code| error.to_string().contains(code))
            }
            _ => false,
        }
    }
}

impl From<bytes::TryGetError> for Error {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Protocol("end of a message")
    }
}
