//! A tracking client, and the encoding of its invalidations.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rondache_config::settings::OutputLimit;
use rondache_protocol::resp::writer::{ReplyWriter, RespVersion};

use crate::{client::Client, hub::encode};

/// The channel for redirected invalidations of RESP2 clients.
const INVALIDATION_CHANNEL: &[u8] = b"__redis__:invalidate";

/// The options of CLIENT TRACKING.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Send invalidations for all keys with some prefixes, instead of the keys that were read.
    pub broadcast: bool,
    /// Record only keys that are read after CLIENT CACHING YES.
    pub optin: bool,
    /// Do not record keys that are read after CLIENT CACHING NO.
    pub optout: bool,
    /// Send no invalidations for the client's own writes.
    pub noloop: bool,
}

/// A tracking client.
#[derive(Debug)]
pub struct Tracker {
    /// The client.
    pub client: Arc<Client>,
    /// The client that gets the invalidations instead (REDIRECT).
    pub redirect: Option<Arc<Client>>,
    /// The options of the client's CLIENT TRACKING.
    pub options: Options,
    /// Whether the client gets invalidations only for changes at this node. That applies to broadcast mode at the
    /// redirect port, where a client has a connection to each node, as in Redis Cluster.
    pub gets_local_changes_only: bool,
    /// Whether the client has sent a request whose reads the owner has to report. Such a report can be lost.
    pub(super) relies_on_read_reports: AtomicBool,
}

/// The keys of an invalidation.
#[derive(Clone, Copy)]
pub(super) enum InvalidatedKeys<'a> {
    /// One key.
    Key(&'a [u8]),
    /// An encoded array of keys.
    Keys(&'a [u8]),
    /// All keys.
    All,
}

impl InvalidatedKeys<'_> {
    fn write(self, reply: &mut ReplyWriter<'_>) {
        match self {
            InvalidatedKeys::Key(key) => {
                reply.array(1);
                reply.bulk(key);
            }
            InvalidatedKeys::Keys(encoded) => reply.raw(encoded),
            InvalidatedKeys::All => reply.null(),
        }
    }
}

impl Tracker {
    /// A tracking client that has read nothing yet.
    pub fn new(
        client: Arc<Client>,
        redirect: Option<Arc<Client>>,
        options: Options,
        gets_local_changes_only: bool,
    ) -> Self {
        Self { client, redirect, options, gets_local_changes_only, relies_on_read_reports: AtomicBool::new(false) }
    }

    /// Records that another node has to report some of the client's reads.
    pub fn expect_read_reports(&self) {
        self.relies_on_read_reports.store(true, Ordering::Relaxed);
    }

    /// Whether the client may have cached keys that are not in the table.
    pub(super) fn may_have_unrecorded_reads(&self) -> bool {
        self.options.broadcast || self.relies_on_read_reports.load(Ordering::Relaxed)
    }

    /// Whether an invalidation that could wait may be sent now.
    pub(super) fn has_room(&self, limit: &OutputLimit) -> bool {
        // The client's own mailbox gets a message for each invalidation if the redirect is broken.
        self.redirect.iter().chain([&self.client]).all(|client| client.mailbox.has_room(limit))
    }

    /// Sends an invalidation to the client, or to its REDIRECT target. If that target has closed, reports the broken
    /// redirect instead. A RESP2 connection gets invalidations only as a subscribed REDIRECT target.
    pub(super) fn send(&self, stale: InvalidatedKeys<'_>, limit: &OutputLimit) {
        let target = match &self.redirect {
            Some(redirect) if redirect.mailbox.is_disconnected() || redirect.mailbox.is_closing() => {
                return self.report_broken_redirect(redirect.id, limit);
            }
            Some(redirect) => redirect,
            None => &self.client,
        };

        let message = if target.is_resp3() {
            encode(RespVersion::V3, |reply| {
                reply.push_message_header(2);
                reply.bulk(b"invalidate");
                stale.write(reply);
            })
        } else if self.redirect.is_some() && target.is_subscribed() {
            encode(RespVersion::V2, |reply| {
                reply.push_message_header(3);
                reply.bulk(b"message");
                reply.bulk(INVALIDATION_CHANNEL);
                stale.write(reply);
            })
        } else {
            // Drop the invalidation: a RESP2 client would mistake it for a reply.
            return;
        };
        target.mailbox.push(message.into(), limit);
    }

    fn report_broken_redirect(&self, redirect: u64, limit: &OutputLimit) {
        self.client.has_broken_redirect.store(true, Ordering::Relaxed);
        if self.client.is_resp3() {
            let message = encode(RespVersion::V3, |reply| {
                reply.push_message_header(2);
                reply.bulk(b"tracking-redir-broken");
                reply.integer(i64::try_from(redirect).unwrap_or(i64::MAX));
            });
            self.client.mailbox.push(message.into(), limit);
        }
    }
}
