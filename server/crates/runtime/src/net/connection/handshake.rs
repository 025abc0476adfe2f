//! The TLS handshake of a client's connection.

use std::{io, sync::Arc, time::Duration};

use rondache_node::tls::certificates::{explain_handshake_error, user_names_in_certificate};
use tokio::{sync::Semaphore, time::timeout};

use super::Connection;
use crate::net::{listener, transport::Transport};

/// The timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    /// A single permit, so that only one handshake per thread computes at a time.
    static HANDSHAKE_PERMIT: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

impl Connection {
    /// Performs the TLS handshake, if the port uses TLS. Then refuses a client that may not connect, or logs it in by
    /// its certificate. Returns `false` if the connection is closed, or must be.
    pub(super) async fn complete_tls_handshake(&mut self) -> bool {
        let Transport::Tls(stream) = &*self.transport else { return true };
        let away_until = self.node.cluster.guard.away_until();
        let turns = HANDSHAKE_PERMIT.with(Arc::clone);
        let outcome = tokio::select! {
            biased;
            // A new client has no messages, so anything in its mailbox is an order to close.
            () = Self::wait_for_input_or_message(&self.transport, &self.session, false) => return false,
            outcome = timeout(HANDSHAKE_TIMEOUT, stream.handshake(&turns)) => outcome,
        };

        let client = &self.session.client;
        let error = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(explain_handshake_error(error, &self.node.settings.load().tls)),
            Err(_) => Some(io::ErrorKind::TimedOut.into()),
        };
        if let Some(error) = error {
            self.node.incidents.log_failed_tls_handshake(client.addr, &error);
            return false;
        }

        // Check and reset the login with the current users. They may have changed during the handshake, for example
        // because the node has joined its cluster.
        let refusal = listener::connection_refusal(&self.node, client.addr.ip());
        self.session.log_out(&self.node.settings.load().users);

        // A refusal is sent only after the handshake, because the client could not read it earlier.
        let Some(refusal) = refusal else {
            if let Some(certificate) = stream.peer_certificate() {
                let names = user_names_in_certificate(&certificate, self.node.settings.load().tls.user_field);
                self.node.log_in_by_certificate(&mut self.session, &names);
            }
            // The client has sent no request before the handshake, however long it has waited for that.
            self.session.input_since = away_until;
            return true;
        };

        self.node.stats.count_refused_connection();
        self.unsent.extend(refusal.as_bytes());
        self.write_unsent().await;
        false
    }
}
