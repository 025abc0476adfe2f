//! Error replies of nodes.

use std::fmt;

/// An error reply of a node: a code and a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    text: Box<str>,
    kind: ServerErrorKind,
}

/// The meaning of an error reply for the call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerErrorKind {
    /// Another node owns the slot.
    Moved {
        /// The slot.
        slot: u16,
        /// The address of the owner. An empty host stands for the node that replied.
        addr: Box<str>,
    },
    /// The slot is moving, and another node has the key already.
    Ask {
        /// The slot.
        slot: u16,
        /// The address of that node.
        addr: Box<str>,
    },
    /// The slot is moving, and the command's keys are on two nodes. The command will work when the slot has moved.
    TryAgain,
    /// The cluster cannot serve the slot at present.
    ClusterDown,
    /// The node is starting and still loads its data.
    Loading,
    /// The node is a replica that has lost the connection to its master.
    MasterDown,
    /// The node does not accept writes.
    ReadOnly,
    /// Too few replicas are up to date to accept the write.
    NoReplicas,
    /// The node has no memory left for the write.
    OutOfMemory,
    /// The node forwarded the command to another node, and does not know whether it was executed.
    OutcomeUnknown,
    /// The keys are in different slots.
    CrossSlot,
    /// The value of the key has another type.
    WrongType,
    /// The login is missing or wrong, or the user lacks a permission.
    Credentials,
    /// The transaction was not executed because a command in it was invalid.
    ExecAborted,
    /// A script runs for too long and blocks the node.
    Busy,
    /// The node does not have the script with this digest.
    NoScript,
    /// Any other error.
    Other,
}

impl ServerError {
    /// Parses the text of an error reply, without the leading `-`.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        let (code, rest) = text.split_once(' ').unwrap_or((&text, ""));
        let kind = match code {
            "MOVED" => parse_redirection(rest, |slot, addr| ServerErrorKind::Moved { slot, addr }),
            "ASK" => parse_redirection(rest, |slot, addr| ServerErrorKind::Ask { slot, addr }),
            "TRYAGAIN" => ServerErrorKind::TryAgain,
            "CLUSTERDOWN" => ServerErrorKind::ClusterDown,
            "LOADING" => ServerErrorKind::Loading,
            "MASTERDOWN" => ServerErrorKind::MasterDown,
            "READONLY" => ServerErrorKind::ReadOnly,
            "NOREPLICAS" => ServerErrorKind::NoReplicas,
            "OOM" => ServerErrorKind::OutOfMemory,
            "UNKNOWN" | "OUTCOMEUNKNOWN" => ServerErrorKind::OutcomeUnknown,
            "CROSSSLOT" => ServerErrorKind::CrossSlot,
            "WRONGTYPE" => ServerErrorKind::WrongType,
            "WRONGPASS" | "NOAUTH" | "NOPERM" => ServerErrorKind::Credentials,
            "EXECABORT" => ServerErrorKind::ExecAborted,
            "BUSY" => ServerErrorKind::Busy,
            "NOSCRIPT" => ServerErrorKind::NoScript,
            _ if rest.contains("outcome unknown") || rest.contains("outcome is unknown") => {
                ServerErrorKind::OutcomeUnknown
            }
            _ => ServerErrorKind::Other,
        };
        Self { text: text.into(), kind }
    }

    /// Returns the first word of the reply: `ERR`, `WRONGTYPE`, `MOVED` ….
    #[must_use]
    pub fn code(&self) -> &str {
        self.text.split(' ').next().unwrap_or_default()
    }

    /// Returns the whole reply, including the code.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns what the reply means for the call.
    #[must_use]
    pub fn kind(&self) -> &ServerErrorKind {
        &self.kind
    }

    /// Whether the command was certainly not executed and may succeed later.
    #[must_use]
    pub fn is_retry_safe(&self) -> bool {
        use ServerErrorKind as Kind;
        matches!(
            self.kind,
            Kind::Moved { .. }
                | Kind::Ask { .. }
                | Kind::TryAgain
                | Kind::ClusterDown
                | Kind::Loading
                | Kind::MasterDown
                | Kind::ReadOnly
                | Kind::Busy
        )
    }

    /// Whether the command may have been executed although the reply is an error.
    #[must_use]
    pub fn may_have_executed(&self) -> bool {
        self.kind == ServerErrorKind::OutcomeUnknown
    }

    /// Whether the cause is the state of the node, and not the command.
    #[must_use]
    pub fn is_node_fault(&self) -> bool {
        use ServerErrorKind as Kind;
        matches!(self.kind, Kind::ClusterDown | Kind::Loading | Kind::MasterDown | Kind::OutcomeUnknown | Kind::Busy)
    }

    /// Whether the login or a permission is missing. Repeating the command does not help then.
    #[must_use]
    pub fn is_credentials(&self) -> bool {
        self.kind == ServerErrorKind::Credentials
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ServerError {}

/// Parses `SLOT HOST:PORT`. A redirection that cannot be parsed becomes [`ServerErrorKind::Other`].
fn parse_redirection(rest: &str, kind: impl FnOnce(u16, Box<str>) -> ServerErrorKind) -> ServerErrorKind {
    let mut words = rest.split(' ');
    let slot = words.next().and_then(|word| word.parse().ok()).filter(|slot| *slot < rondache_protocol::slot::SLOTS);
    match (slot, words.next()) {
        (Some(slot), Some(addr)) if addr.contains(':') => kind(slot, addr.into()),
        _ => ServerErrorKind::Other,
    }
}
