//! The queue of one connection: the requests to send, and the callers that wait for replies. It performs no I/O and
//! reads no clock.
//!
//! Replies arrive in the order of the requests, so requests need no id: the next reply belongs to the front of
//! `in_flight`. Each caller waits on a *slot* of this queue (not a slot of the cluster). Slots are reused, so a request
//! allocates no memory. If a caller stops waiting, its slot is free at once, and its reply is dropped when it arrives.
//!
//! Equal GETs that are queued one after the other, before any of them is sent, are sent once and share the reply. A
//! null is not shared, because it may be the shield's order to load the value. Other reads are not merged: the reply is
//! cloned under the queue's lock, which is cheap only for a string.

use std::{collections::VecDeque, sync::Arc, task::Waker, time::Instant};

use rondache_protocol::resp::value::Value;

use crate::error::{BusyLimit, LinkError};

/// The result of a request.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The reply of one command.
    One(Value),
    /// The replies of several commands, in order.
    Many(Vec<Value>),
    /// The request failed.
    Failed(Failure),
}

impl Outcome {
    /// Whether the command was successful. For several commands, whether the last one was.
    #[inline]
    pub(crate) fn is_ok(&self) -> bool {
        match self {
            Self::One(reply) => reply.as_error().is_none(),
            Self::Many(replies) => replies.last().is_some_and(|reply| reply.as_error().is_none()),
            Self::Failed(_) => false,
        }
    }
}

/// Why a request failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    /// Whether the node may have executed at least a part of the request.
    pub(crate) sent: bool,
    /// The replies that had already arrived. Their commands were executed.
    pub(crate) replies: Vec<Value>,
}

impl Failure {
    /// Whether the request was sent, but no reply arrived in time.
    pub(crate) fn is_timeout_after_send(&self) -> bool {
        self.sent && matches!(self.kind, FailureKind::Timeout)
    }
}

#[derive(Clone, Debug)]
pub(crate) enum FailureKind {
    Timeout,
    Link(LinkError),
}

/// Why the queue did not accept a request.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    Busy(BusyLimit),
    /// There is no connection. Start one, and try again.
    Idle,
    Down(LinkError),
    Closed,
}

/// The state of the connection.
#[derive(Clone, Debug)]
pub(crate) enum Status {
    /// There is no connection. A new one may be started.
    Idle,
    /// The connection is being established. The queue already accepts requests.
    Connecting,
    Up,
    /// The last attempt to connect failed. The next one may start at `until`.
    Down {
        until: Instant,
        why: LinkError,
        /// Whether the connection could not be established at all.
        is_refused: bool,
    },
    /// The connection was closed and will not be established again.
    Closed,
}

/// The limits of a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    pub(crate) in_flight: usize,
    pub(crate) bytes: usize,
}

/// A request whose replies have not all arrived.
#[derive(Debug)]
struct PendingRequest {
    /// The index in `Queue::slots` where the caller waits for the reply. `NO_WAITER` drops the reply.
    slot: u32,
    replies_left: u32,
    /// The node cannot execute the request before this many bytes were written to the connection, in total. If the
    /// connection ends earlier, the request counts as not sent.
    executable_after_bytes: u64,
    deadline: Instant,
    /// The encoded request of a GET that was not sent, because it shares the reply of an equal GET before it. If that
    /// reply is null, these bytes are sent after all.
    merged: Option<Arc<[u8]>>,
}

const NO_WAITER: u32 = u32::MAX;

#[derive(Debug)]
enum ReplySlot {
    Vacant,
    Waiting {
        /// The request's sequence number. Its index in `in_flight` is `number - first_number`.
        number: u64,
        waker: Waker,
        /// The replies that have arrived, if the request has several.
        gathered: Option<Vec<Value>>,
    },
    Done(Outcome),
}

/// The unsent requests of one connection, and the callers that wait for replies.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) status: Status,
    limits: QueueLimits,
    /// Encoded requests that the socket's task (the driver) has not taken for writing yet.
    out: Vec<u8>,
    /// The offset in `out` of the last request, if it is a GET. An equal GET that follows shares its reply.
    mergeable_at: Option<usize>,
    /// The number of bytes that the driver has taken but may not have written yet.
    taken_len: usize,
    /// The number of bytes that were added to `out` since the connection started.
    enqueued_bytes: u64,
    in_flight: VecDeque<PendingRequest>,
    /// The sequence number of the first request in `in_flight`.
    first_number: u64,
    slots: Vec<ReplySlot>,
    vacant: Vec<u32>,
    /// A lower bound of the waiting callers' deadlines. Until then, no request needs a check for a timeout.
    earliest: Option<Instant>,
    /// Wakes the task that owns the socket. `driver_awake` is set once it was woken, to avoid further wake-ups.
    driver: Option<Waker>,
    driver_awake: bool,
    /// Wakes the callers that wait for room in the queue.
    room_waiters: Vec<Waker>,
    /// The number of failed attempts to connect in a row.
    pub(crate) failures: u32,
    /// Forbids reconnecting, because the node holds state for this connection, such as watched keys.
    pub(crate) is_pinned: bool,
}

impl Queue {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        Self {
            status: Status::Idle,
            limits,
            out: Vec::new(),
            mergeable_at: None,
            taken_len: 0,
            enqueued_bytes: 0,
            in_flight: VecDeque::new(),
            first_number: 0,
            slots: Vec::new(),
            vacant: Vec::new(),
            earliest: None,
            driver: None,
            driver_awake: false,
            room_waiters: Vec::new(),
            failures: 0,
            is_pinned: false,
        }
    }

    /// Queues a request of `commands` commands. `encode` appends the request to the output, and returns how many of its
    /// bytes the node must receive before it executes anything.
    ///
    /// Returns the index for `poll_reply_slot`. Also returns the socket task's waker if the caller must wake that task.
    #[inline]
    pub(crate) fn enqueue(
        &mut self,
        commands: u32,
        deadline: Instant,
        waker: &Waker,
        encode: impl FnOnce(&mut Vec<u8>) -> usize,
    ) -> Result<(u32, Option<Waker>), Refusal> {
        self.check_can_enqueue()?;

        let number = self.first_number + self.in_flight.len() as u64;
        let gathered = (commands != 1).then(|| Vec::with_capacity(commands.min(1024) as usize));
        let waiting = ReplySlot::Waiting { number, waker: waker.clone(), gathered };
        let slot = self.allocate_reply_slot(waiting);
        self.append(slot, commands, deadline, encode);
        Ok((slot, self.mark_driver_awake()))
    }

    /// Like [`Queue::enqueue`], for one GET. Equal GETs that are queued in a row are sent once, and share the reply.
    #[inline]
    pub(crate) fn enqueue_mergeable_get(
        &mut self,
        deadline: Instant,
        waker: &Waker,
        encode: impl FnOnce(&mut Vec<u8>) -> usize,
    ) -> Result<(u32, Option<Waker>), Refusal> {
        let before = self.mergeable_at;
        let at = self.out.len();
        self.enqueue(1, deadline, waker, encode).inspect(|_| self.merge_last_if_duplicate(before, at))
    }

    /// If the last request equals the previous one, removes it from `out`. The last request then shares the previous
    /// one's reply. `at` is the offset in `out` of the last request, and `before` that of the previous one.
    fn merge_last_if_duplicate(&mut self, before: Option<usize>, at: usize) {
        let Some(before) = before.filter(|&before| self.out.get(before..at) == self.out.get(at..)) else {
            self.mergeable_at = Some(at);
            return;
        };
        let earlier = self.in_flight.iter().nth_back(1).and_then(|pending| pending.merged.clone());
        let request = earlier.unwrap_or_else(|| self.out[at..].into());
        let len = (at - before) as u64;
        self.out.truncate(at);
        self.mergeable_at = Some(before);
        self.enqueued_bytes -= len;
        if let Some(pending) = self.in_flight.back_mut() {
            pending.merged = Some(request);
            pending.executable_after_bytes = self.enqueued_bytes;
        }
    }

    /// Copies a GET's reply to the equal GETs behind it that were not sent. If the reply is null, each of those GETs is
    /// sent instead: the node may use a null to pick the one caller that must load the value from the origin.
    fn share_reply_with_merged_gets(&mut self, reply: &Value, wakers: &mut Vec<Waker>) {
        while self.in_flight.front().is_some_and(|pending| pending.merged.is_some())
            && let Some(PendingRequest { slot, deadline, merged: Some(request), .. }) = self.in_flight.pop_front()
        {
            self.first_number += 1;
            let next_number = self.first_number + self.in_flight.len() as u64;
            match self.slots.get_mut(slot as usize) {
                Some(ReplySlot::Waiting { number, .. }) if matches!(reply, Value::Null) => {
                    *number = next_number;
                    self.append(slot, 1, deadline, |out| {
                        out.extend_from_slice(&request);
                        request.len()
                    });
                    wakers.extend(self.driver.clone());
                }
                Some(slot) => store_reply(slot, reply.clone(), true, wakers),
                None => {}
            }
        }
    }

    /// Adds a request whose reply is dropped.
    pub(crate) fn enqueue_without_caller(&mut self, deadline: Instant, bytes: &[u8]) {
        self.append(NO_WAITER, 1, deadline, |out| {
            out.extend_from_slice(bytes);
            bytes.len()
        });
    }

    fn append(&mut self, slot: u32, commands: u32, deadline: Instant, encode: impl FnOnce(&mut Vec<u8>) -> usize) {
        let before = self.out.len();
        let first_len = encode(&mut self.out);
        let executable_after_bytes = self.enqueued_bytes + first_len as u64;
        self.enqueued_bytes += (self.out.len() - before) as u64;

        self.in_flight.push_back(PendingRequest {
            slot,
            replies_left: commands,
            executable_after_bytes,
            deadline,
            merged: None,
        });
        self.mergeable_at = None;
        if self.earliest.is_none_or(|earliest| deadline < earliest) {
            self.earliest = Some(deadline);
        }
    }

    #[inline]
    fn check_can_enqueue(&self) -> Result<(), Refusal> {
        match &self.status {
            Status::Up | Status::Connecting => {}
            Status::Idle => return Err(Refusal::Idle),
            Status::Down { why, .. } => return Err(Refusal::Down(why.clone())),
            Status::Closed => return Err(Refusal::Closed),
        }
        if self.in_flight.len() >= self.limits.in_flight {
            return Err(Refusal::Busy(BusyLimit::InFlight(self.limits.in_flight)));
        }
        // Do not count the new request's bytes. Otherwise a command larger than the limit could never be sent.
        if self.out.len() + self.taken_len >= self.limits.bytes {
            return Err(Refusal::Busy(BusyLimit::QueuedBytes(self.limits.bytes)));
        }
        Ok(())
    }

    fn allocate_reply_slot(&mut self, slot: ReplySlot) -> u32 {
        if let Some(index) = self.vacant.pop()
            && let Some(place) = self.slots.get_mut(index as usize)
        {
            *place = slot;
            return index;
        }
        self.slots.push(slot);
        // `in_flight_max` keeps the number of slots far below 2³².
        (self.slots.len() - 1) as u32
    }

    fn mark_driver_awake(&mut self) -> Option<Waker> {
        if self.driver_awake {
            return None;
        }
        self.driver_awake = true;
        self.driver.clone()
    }

    /// Takes the result of the request for which `enqueue` returned `index`. If there is none yet, registers `waker`.
    #[inline]
    pub(crate) fn poll_reply_slot(&mut self, index: u32, waker: &Waker) -> Option<Outcome> {
        let slot = self.slots.get_mut(index as usize)?;
        match slot {
            ReplySlot::Waiting { waker: known, .. } => {
                known.clone_from(waker);
                None
            }
            ReplySlot::Vacant => None,
            ReplySlot::Done(_) => {
                let ReplySlot::Done(outcome) = std::mem::replace(slot, ReplySlot::Vacant) else {
                    return None;
                };
                self.vacant.push(index);
                Some(outcome)
            }
        }
    }

    /// Frees the `ReplySlot` of a caller that has stopped waiting. Its replies will be dropped.
    pub(crate) fn abandon(&mut self, index: u32) {
        let Some(slot) = self.slots.get_mut(index as usize) else {
            return;
        };
        if let ReplySlot::Waiting { number, .. } = slot {
            let place = usize::try_from(*number - self.first_number).unwrap_or(usize::MAX);
            if let Some(pending) = self.in_flight.get_mut(place) {
                pending.slot = NO_WAITER;
            }
        }
        *slot = ReplySlot::Vacant;
        self.vacant.push(index);
    }

    /// Whether there is room for a request. If not, `waker` is woken later.
    pub(crate) fn poll_has_room(&mut self, waker: &Waker) -> bool {
        if !matches!(self.check_can_enqueue(), Err(Refusal::Busy(_))) {
            return true;
        }
        if !self.room_waiters.iter().any(|known| known.will_wake(waker)) {
            self.room_waiters.push(waker.clone());
        }
        false
    }

    /// Hands replies to the oldest requests, in order. Adds the callers of completed requests to `wakers`.
    pub(crate) fn deliver_replies(
        &mut self,
        replies: impl Iterator<Item = Value>,
        wakers: &mut Vec<Waker>,
    ) -> Result<(), LinkError> {
        for value in replies {
            let pending = self.in_flight.front_mut().ok_or(LinkError::Unexpected)?;
            pending.replies_left = pending.replies_left.saturating_sub(1);
            let index = pending.slot;
            let is_last = pending.replies_left == 0;
            if is_last {
                self.in_flight.pop_front();
                self.first_number += 1;
                self.share_reply_with_merged_gets(&value, wakers);
            }

            if let Some(slot) = self.slots.get_mut(index as usize) {
                store_reply(slot, value, is_last, wakers);
            }
        }

        if self.in_flight.is_empty() {
            self.earliest = None;
        }
        wakers.append(&mut self.room_waiters);
        Ok(())
    }

    /// Fails all requests whose deadline has passed. They stay in `in_flight`, and their replies will be dropped.
    /// A request that is still in the buffer counts as sent, because it will be written.
    pub(crate) fn fail_timed_out_requests(&mut self, now: Instant, wakers: &mut Vec<Waker>) {
        if self.earliest.is_none_or(|earliest| earliest > now) {
            return;
        }

        self.earliest = None;
        for pending in self.in_flight.iter_mut().filter(|pending| pending.slot != NO_WAITER) {
            if pending.deadline <= now {
                let slot = self.slots.get_mut(pending.slot as usize);
                pending.slot = NO_WAITER;
                if let Some(slot) = slot {
                    let failure = |replies| Failure { kind: FailureKind::Timeout, sent: true, replies };
                    store_failure(slot, failure, wakers);
                }
            } else if self.earliest.is_none_or(|earliest| pending.deadline < earliest) {
                self.earliest = Some(pending.deadline);
            }
        }
    }

    /// Fails all requests and resets the queue, after the connection has ended. `written` is the number of bytes that
    /// were written.
    pub(crate) fn fail_all(&mut self, why: &LinkError, written: u64, wakers: &mut Vec<Waker>) {
        self.first_number += self.in_flight.len() as u64;
        for pending in self.in_flight.drain(..) {
            if let Some(slot) = self.slots.get_mut(pending.slot as usize) {
                let kind = FailureKind::Link(why.clone());
                store_failure(
                    slot,
                    |replies| Failure { kind, sent: written >= pending.executable_after_bytes, replies },
                    wakers,
                );
            }
        }

        self.out = Vec::new();
        self.mergeable_at = None;
        self.taken_len = 0;
        self.enqueued_bytes = 0;
        self.earliest = None;
        self.driver = None;
        self.driver_awake = false;
        wakers.append(&mut self.room_waiters);
    }

    /// Swaps the queued bytes into `empty`, for writing to the socket. Call this only after all bytes from the previous
    /// call have been written.
    pub(crate) fn take_output(&mut self, empty: &mut Vec<u8>) {
        std::mem::swap(&mut self.out, empty);
        self.taken_len = empty.len();
        self.mergeable_at = None;
    }

    /// Records that the output which the driver has taken was written.
    pub(crate) fn mark_output_written(&mut self) {
        self.taken_len = 0;
    }

    /// Whether a request among the first `written` bytes of the connection has no reply yet.
    pub(crate) fn awaits_reply(&self, written: u64) -> bool {
        self.in_flight.front().is_some_and(|pending| pending.executable_after_bytes <= written)
    }

    /// Whether encoded requests wait to be taken for writing.
    pub(crate) fn has_output(&self) -> bool {
        !self.out.is_empty()
    }

    /// Registers the waker of the socket's task, so that the next request wakes it.
    pub(crate) fn register_driver_waker(&mut self, waker: &Waker) {
        self.driver_awake = false;
        match &mut self.driver {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Returns the driver's waker if the driver must be woken, for example to close the connection.
    pub(crate) fn take_driver_waker(&mut self) -> Option<Waker> {
        self.mark_driver_awake()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(crate) fn earliest_deadline(&self) -> Option<Instant> {
        self.earliest
    }
}

/// Stores a reply for the caller that waits on `slot`. Drops the reply if no caller waits.
#[inline]
fn store_reply(slot: &mut ReplySlot, value: Value, is_last: bool, wakers: &mut Vec<Waker>) {
    let ReplySlot::Waiting { gathered, .. } = slot else {
        return;
    };

    let outcome = match gathered {
        None => Outcome::One(value),
        Some(values) => {
            values.push(value);
            if !is_last {
                return;
            }
            Outcome::Many(std::mem::take(values))
        }
    };

    if let ReplySlot::Waiting { waker, .. } = std::mem::replace(slot, ReplySlot::Done(outcome)) {
        wakers.push(waker);
    }
}

fn store_failure(slot: &mut ReplySlot, failure: impl FnOnce(Vec<Value>) -> Failure, wakers: &mut Vec<Waker>) {
    let ReplySlot::Waiting { gathered, .. } = slot else {
        return;
    };
    let replies = gathered.take().unwrap_or_default();
    let done = ReplySlot::Done(Outcome::Failed(failure(replies)));
    if let ReplySlot::Waiting { waker, .. } = std::mem::replace(slot, done) {
        wakers.push(waker);
    }
}

#[cfg(test)]
mod tests;
