//! The TLS handshake of a client's connection.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rondache_node::tls::certificates::names_in;
use tokio::{sync::Semaphore, time::timeout};

use super::Connection;
use crate::net::{listener, transport::Transport};

/// The timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    /// A single permit, so that only one handshake per thread computes at a time.
    static TURNS: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

impl Connection {
    /// Performs the TLS handshake, if the port uses TLS. Then refuses a client that may not connect, or logs it in by
    /// its certificate. Returns `false` if the connection is closed, or must be.
    pub(super) async fn shake_hands(&mut self) -> bool {
        let Transport::Tls(stream) = &*self.transport else { return true };
        let turns = TURNS.with(Arc::clone);
        let outcome = tokio::select! {
            biased;
            // A new client has no messages, so anything in its mailbox is an order to close.
            () = Self::input_or_mail(&self.transport, &self.session, false) => return false,
            outcome = timeout(HANDSHAKE_TIMEOUT, stream.handshake(&turns)) => outcome,
        };
        let client = &self.session.client;
        let error = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error),
            Err(_) => Some(io::ErrorKind::TimedOut.into()),
        };
        if let Some(error) = error {
            self.node.incidents.failed_handshake(client.addr, &error);
            return false;
        }
        // The users may have changed during the handshake, for example because the node has joined its cluster.
        let refusal = listener::refusal(&self.node, client.addr.ip());
        self.session.log_out(&self.node.settings.load().users);
        // A refusal is sent only after the handshake, because the client could not read it earlier.
        let Some(refusal) = refusal else {
            if let Some(certificate) = stream.peer_certificate() {
                let names = names_in(&certificate, self.node.settings.load().tls.user_field);
                self.node.log_in_certified(&mut self.session, &names);
            }
            return true;
        };
        self.node.stats.connections_refused.fetch_add(1, Ordering::Relaxed);
        self.unsent.extend(refusal.as_bytes());
        self.write_unsent().await;
        false
    }
}
