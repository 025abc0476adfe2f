//! The events of a connection, for the parts of the client that depend on them.

use std::task::{Context, Poll};

use rondache_protocol::resp::value::Value;

use crate::Cmd;

/// Receives the events of connections. For example, the in-process cache uses it to receive invalidations, and to learn
/// when some may have been missed. The methods run in the task of the connection, so they must return quickly.
pub(crate) trait ConnectionObserver: Send + Sync {
    /// Returns commands for each new connection, such as CLIENT TRACKING. They are sent after the handshake and before
    /// any request. If one returns an error, the connection fails.
    fn setup_commands(&self) -> Vec<Cmd> {
        Vec::new()
    }

    /// Whether there is room for more push messages. Until then the connection reads nothing.
    fn poll_ready(&self, _cx: &Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Called for each push message, with its kind, such as `invalidate`, and its other elements. Earlier replies have
    /// been delivered, but the tasks that wait for them may not have run yet.
    fn on_push_message(&self, kind: &[u8], message: &[Value]);

    /// Called when an established connection has ended. A failed attempt to connect does not call it.
    fn on_disconnect(&self);
}
