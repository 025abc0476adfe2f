//! Requests for slots that other nodes own. The entry node sends them to the owners and returns the replies, so that
//! clients can use any node.
//!
//! ```text
//! client ─► batch ─► requests for slots of this node run here
//!                └─► remote requests ─► links, one per worker and peer ─► a worker of the owner runs them
//! client ◄─ replies in order ◄───────────────── replies ◄───────────────────────┘
//! ```
//! | module | holds |
//! |---|---|
//! | `entry` | collects the remote requests of a batch, and drives them until each has a reply |
//! | `batch` | the state of these requests, and their replies in order; a module for each kind of batch with steps of its own |
//! | [`worker`] | the state of a worker thread |
//! | `links` | a worker's queues to its peers: sends, merges equal reads, takes replies, schedules retries |
//! | `socket` | the tasks that move a link's bytes |
//! | `merge` | the reply of a command that was split over slots or nodes |
//! | `owner` | the other end: runs the requests that arrive |
//! | `late` | replies and invalidations that are sent later |
//! | `broadcast` | messages for the subscribers of other nodes |
//! | `counts` | the numbers of those subscribers, for the reply of PUBLISH |
//!
//! 1. The entry node's worker executes a batch. `executor::place` finds the requests for slots of other nodes, which are
//!    collected in a `RemoteBatch` instead. Each write gets a write id.
//! 2. One frame per peer and batch goes over the worker's own link to that peer. Many connections share the link, and
//!    one write sends all frames that wait. Nothing is locked, and no other thread is woken.
//! 3. The owner executes the frame's requests as a batch, on one of its workers.
//! 4. When all replies have arrived, the client gets them in the order of its requests.
//! 5. A request that was rejected, or whose link broke, waits for the slot's next owner and is sent there with the same
//!    write id. Owners keep the ids and replies of recent writes for longer than `request-deadline`, and replicas learn
//!    them with the effects. So a retry gets the first reply and is not executed twice. If the write may have been
//!    forgotten, the client gets `UNKNOWN`.
//!
//! A remote request is never forwarded again. A node that does not own the slot rejects it, and the entry node sends it
//! to the new owner once its routes have changed. So a request makes one hop at most.

pub mod batch;
pub(crate) mod broadcast;
pub(crate) mod counts;
pub mod entry;
pub(crate) mod late;
pub mod links;
pub(crate) mod merge;
#[cfg(test)]
mod moving_tests;
pub mod owner;
#[cfg(test)]
mod retry_tests;
pub mod socket;
pub mod worker;

/// Bytes in one link's queue beyond which connections that want to use it wait, and read no more from their clients.
pub(crate) const LINK_QUEUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Bytes of requests that may wait on one worker for slots without a reachable owner. Further requests fail at once.
pub(crate) const PARKED_BYTES_MAX: usize = 64 * 1024 * 1024;
