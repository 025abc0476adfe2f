//! The errors that a client gets if the slot's owner sent no reply.

use crate::error::CommandError;

/// Why a remote request failed. The first word of the text is the error code that client libraries check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardFailure {
    /// The owner could not be reached until the deadline. Nothing was executed.
    #[error("CLUSTERDOWN The node that owns this slot could not be reached in time; nothing was executed")]
    Unreachable,
    /// The slot had no owner, or a changing one, until the deadline. Nothing was executed.
    #[error(
        "TRYAGAIN The slot has had no owner for too long; nothing was executed. 'rondache status' shows whether it waits for dead members"
    )]
    BetweenOwners,
    /// The slot's owner is dead, and without a quorum no replica takes over. Nothing was executed. The text starts as
    /// that of Redis Cluster does.
    #[error(
        "CLUSTERDOWN Hash slot not served: the node that owns it is dead, and none takes it over, since this node sees no \
         majority of the members, and partition-policy is 'majority'; nothing was executed"
    )]
    Down,
    /// Too many bytes of requests wait for owners. Nothing was executed.
    #[error("TRYAGAIN Too many requests wait for slots that are changing their owners; nothing was executed")]
    TooManyWaitingRequests,
    /// The write waited while its node was frozen or stalled, so its client may have given up. Nothing was executed.
    #[error("TRYAGAIN This node was paused while the write waited, so the write may be outdated; nothing was executed")]
    Late,
    /// The request was sent, and no reply came.
    #[error(
        "UNKNOWN The outcome of this command is not known: its slot's owner went away or did not answer in time, so the \
         command may or may not have been executed"
    )]
    OutcomeUnknown,
    /// The write was executed, but too few replicas have confirmed it.
    #[error(
        "UNKNOWN The command was executed, but too few replicas confirmed it in time: it is lost if its slot's \
         owner dies before they have it"
    )]
    Unconfirmed,
    /// The slot had fewer replicas than `write-acks` until the deadline. Nothing was executed.
    #[error(
        "NOREPLICAS Not enough good replicas to write: fewer are in sync than write-acks asks for, and no other was in time; \
         nothing was executed"
    )]
    TooFewReplicas,
    /// The owner is busy running a script. Nothing was executed.
    #[error(
        "BUSY The node that owns this slot is busy running a script. SCRIPT KILL or FUNCTION KILL at any node ends it"
    )]
    Busy,
    /// Two owners in a row have died while they had this read. The read may be what crashes them, so it is not sent to
    /// a third.
    #[error("ERR two nodes have died while they had this request, so it is not sent to a third")]
    TwoOwnersDied,
    /// The command was split over slots, and the replies to its other parts already fill the size limit.
    #[error("ERR the reply exceeds the maximum allowed size")]
    ReplyTooLarge,
    /// The request is longer than a frame between nodes may be.
    #[error("ERR the request is too long to be forwarded to the node that owns its slot")]
    TooLong,
}

impl ForwardFailure {
    /// Whether the same request may be sent again without being executed twice.
    #[cfg(any(test, feature = "testing"))]
    pub fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::Unreachable
                | Self::BetweenOwners
                | Self::Down
                | Self::TooManyWaitingRequests
                | Self::TooFewReplicas
                | Self::Late
                | Self::Busy
        )
    }
}

impl From<ForwardFailure> for CommandError {
    fn from(failure: ForwardFailure) -> Self {
        Self::Other(failure.to_string().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_code_shows_whether_the_command_may_have_run() {
        let code = |failure: ForwardFailure| CommandError::from(failure).code().into_owned();
        assert_eq!(code(ForwardFailure::Unreachable), "CLUSTERDOWN");
        assert_eq!(code(ForwardFailure::BetweenOwners), "TRYAGAIN");
        assert_eq!(code(ForwardFailure::Down), "CLUSTERDOWN");
        assert!(ForwardFailure::Down.is_retryable());
        assert_eq!(code(ForwardFailure::OutcomeUnknown), "UNKNOWN");
        assert!(!ForwardFailure::OutcomeUnknown.is_retryable());
    }
}
