//! Errors of commands, and their texts for clients.

use std::borrow::Cow;

use rondache_common::errors::{HllError, LcsError, RestoreError, WrongType};

/// Why a command failed. The text starts with the error's code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The options are unknown, or contradict each other.
    #[error("ERR syntax error")]
    Syntax,
    /// An argument (or a stored value) is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// An argument (or a stored value) is not a float.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The key holds another type than the command needs.
    #[error(transparent)]
    WrongType(#[from] WrongType),
    /// The command needs an existing key.
    #[error("ERR no such key")]
    NoSuchKey,
    /// An index beyond either end.
    #[error("ERR index out of range")]
    IndexOutOfRange,
    /// Wrong number of arguments. Contains the command's full name, such as `config|get`.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(Cow<'static, str>),
    /// A TTL that is zero, negative or too large. Contains the command's name.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(Cow<'static, str>),
    /// The write would exceed `maxmemory`.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// A request or a value is larger than this many bytes, so no eviction could make room for it.
    #[error("OOM command not allowed: this node has no room for a request or value of more than {0} bytes")]
    NoRoom(usize),
    /// The write would add to the keys that `keep` protects from eviction, which already use half of `maxmemory`.
    #[error("OOM command not allowed when the keys of 'keep' use more than half of 'maxmemory'.")]
    KeptKeysFull,
    /// The client must authenticate first.
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    /// A command of the transaction could not be queued.
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAbort,
    /// The reply would need too much memory.
    #[error("ERR the reply exceeds the maximum allowed size, and was dropped after the command had run")]
    ReplyTooLarge,
    /// The command has no reply yet, and must run again a little later. No client gets this error.
    #[error("TRYAGAIN the command has no reply yet")]
    Pending,
    /// A read on a replica must be repeated at the key's owner, for example to get a lease. No client gets this error.
    #[error("TRYAGAIN only the owner can reply")]
    NeedsOwner,
    /// Any other error: the text with its code, such as `ERR …` or `BUSYKEY …`.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl CommandError {
    /// An error with the generic code `ERR`.
    pub fn err(text: impl std::fmt::Display) -> Self {
        Self::Other(Cow::Owned(format!("ERR {text}")))
    }

    /// An error whose text contains its own code.
    pub const fn coded(text: &'static str) -> Self {
        Self::Other(Cow::Borrowed(text))
    }

    /// The first word of the text, by which clients distinguish errors, or `ERR` if that word is no code.
    pub fn code(&self) -> Cow<'static, str> {
        match self {
            Self::WrongType(_) => Cow::Borrowed("WRONGTYPE"),
            Self::OutOfMemory | Self::NoRoom(_) | Self::KeptKeysFull => Cow::Borrowed("OOM"),
            Self::NoAuth => Cow::Borrowed("NOAUTH"),
            Self::ExecAbort => Cow::Borrowed("EXECABORT"),
            Self::Other(text) => Cow::Owned(leading_code(text).unwrap_or("ERR").to_owned()),
            _ => Cow::Borrowed("ERR"),
        }
    }
}

/// Scripts choose the text of their errors, and codes are kept for `INFO` and for labels of metrics. So only a short,
/// printable word counts as one.
fn leading_code(text: &str) -> Option<&str> {
    const CODE_BYTES_MAX: usize = 32;

    let word = text.split([' ', '\r', '\n']).next()?;
    let is_short = (1..=CODE_BYTES_MAX).contains(&word.len());
    (is_short && word.bytes().all(|byte| byte.is_ascii_graphic())).then_some(word)
}

impl From<rondache_protocol::resp::request::ProtocolError> for CommandError {
    fn from(error: rondache_protocol::resp::request::ProtocolError) -> Self {
        Self::err(format_args!("Protocol error: {error}"))
    }
}

impl From<RestoreError> for CommandError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Footer => Self::coded("ERR DUMP payload version or checksum are wrong"),
            RestoreError::Format => Self::coded("ERR Bad data format"),
            RestoreError::TooLarge(len_max) => Self::NoRoom(len_max),
        }
    }
}

impl From<HllError> for CommandError {
    fn from(error: HllError) -> Self {
        Self::Other(error.to_string().into())
    }
}

impl From<LcsError> for CommandError {
    fn from(error: LcsError) -> Self {
        Self::err(error)
    }
}

/// The error for all failed logins, so that it does not reveal which users exist.
pub const WRONG_PASSWORD: CommandError =
    CommandError::coded("WRONGPASS invalid username-password pair or user is disabled.");

/// The result of a handler.
pub type CommandResult = Result<(), CommandError>;
