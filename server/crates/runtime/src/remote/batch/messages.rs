//! PUBLISH and SPUBLISH behind remote requests.
//!
//! A subscriber must find the writes that a message announces. So the message is *held* until all requests before it
//! have ended. The requests behind it do not wait, so that the batch still takes one round trip.
//!
//! ```text
//! SET a   PUBLISH 1   SET b   PUBLISH 2
//!   └───────────────────┴─► owners ─► replies ─► PUBLISH 1, PUBLISH 2 at the entry node
//! ```
//! As in Redis, a message is also published if a request before it has failed.

use rondache_commands::executor::batch::{BATCH_LEN_MAX, Runner};
use rondache_node::{Node, session::Session};
use rondache_request::{args::Args, encode::write_request};

use super::{NewRequest, RemoteBatch, State, Target};

impl RemoteBatch {
    /// Adds a message. It does not count as unresolved, so no deadline and no retry applies to it.
    pub(crate) fn hold_message(&mut self, new_request: NewRequest, args: &Args<'_>) {
        let index = self.items.len();
        let new_request = NewRequest { target: Target::Here, ..new_request };
        self.push(new_request, None, |requests| write_request(args.from(0), requests));

        self.items[index].state = State::Held;
        self.unresolved -= 1;
        self.held_messages += 1;
    }

    /// Whether a held message may be published now. A write that replicas have not confirmed may still be retried.
    #[inline]
    pub(crate) fn has_ready_message(&self) -> bool {
        self.held_messages > 0 && self.unacked.is_empty() && self.leading_messages().next().is_some()
    }

    /// Publishes up to [`BATCH_LEN_MAX`] messages that are ready, in their order.
    pub(crate) fn publish_ready_messages(&mut self, node: &Node, session: &mut Session, runner: &mut Runner) {
        let indexes: Vec<usize> = self.leading_messages().take(BATCH_LEN_MAX).collect();
        let requests = indexes.iter().map(|index| &self.requests[self.items[*index].request.clone()]);

        // The batch's own buffer may have reached the limit for replies.
        let mut out = Vec::new();
        let replies = runner.publish_held(node, session, requests, &mut out);

        for (index, reply) in indexes.into_iter().zip(replies) {
            self.items[index].state = State::Done { from: self.replies.len(), len: reply.len() };
            self.replies.extend_from_slice(&out[reply]);
            self.held_messages -= 1;
        }
    }

    /// The indexes of the held messages before the first unresolved request.
    fn leading_messages(&self) -> impl Iterator<Item = usize> {
        let leading = self.items.iter().take_while(|item| !matches!(item.state, State::Waiting | State::Sent { .. }));
        leading.enumerate().filter(|(_, item)| item.state == State::Held).map(|(index, _)| index)
    }
}
