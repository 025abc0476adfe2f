//! The future of a request.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Instant,
};

use rondache_protocol::command::{CommandSpec, Flags};

use super::{
    Conn,
    queue::{Outcome, Refusal},
};
use crate::Cmd;

/// The commands of a request.
#[derive(Clone, Copy)]
pub(crate) enum Payload<'a> {
    /// One command.
    One(&'a Cmd),
    /// Several commands that are sent together. Their replies are returned together.
    Many(&'a [&'a Cmd]),
    /// Several commands of a transaction. None is executed before the last one has arrived.
    Transaction(&'a [&'a Cmd]),
}

impl Payload<'_> {
    fn command_count(self) -> u32 {
        match self {
            Self::One(_) => 1,
            Self::Many(commands) | Self::Transaction(commands) => u32::try_from(commands.len()).unwrap_or(u32::MAX),
        }
    }

    /// Returns the length of the encoded arguments in bytes.
    #[inline]
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::One(cmd) => cmd.encoded_len(),
            Self::Many(commands) | Self::Transaction(commands) => commands.iter().map(|cmd| cmd.encoded_len()).sum(),
        }
    }

    /// Appends the commands to `out`. Returns how many of these bytes the node must receive before it executes
    /// anything: the first command, or the whole of a transaction.
    fn encode_to(self, out: &mut Vec<u8>) -> usize {
        let before = out.len();
        let mut first_len = None;
        let commands = match &self {
            Self::One(cmd) => std::slice::from_ref(cmd),
            Self::Many(commands) | Self::Transaction(commands) => commands,
        };

        for cmd in commands {
            cmd.encode_to(out);
            first_len.get_or_insert(out.len() - before);
        }

        match self {
            Self::Transaction(_) => out.len() - before,
            Self::One(_) | Self::Many(_) => first_len.unwrap_or(0),
        }
    }
}

/// Waits for the result of a request. The request is queued with the first poll. If the future is dropped after that,
/// the request is still sent, and its reply is dropped.
pub(crate) struct Request<'a> {
    conn: &'a Conn,
    payload: Payload<'a>,
    deadline: Instant,
    state: State,
}

enum State {
    New,
    Waiting(u32),
    Done,
}

impl<'a> Request<'a> {
    pub(super) fn new(conn: &'a Conn, payload: Payload<'a>, deadline: Instant) -> Self {
        Self { conn, payload, deadline, state: State::New }
    }

    fn enqueue(&mut self, cx: &Context<'_>) -> Result<Option<Outcome>, Refusal> {
        let payload = self.payload;
        if payload.command_count() == 0 {
            return Ok(Some(Outcome::Many(Vec::new())));
        }

        loop {
            let encode = |out: &mut Vec<u8>| payload.encode_to(out);
            let taken = match payload {
                Payload::One(cmd) if cmd.parent_spec().is_some_and(is_get) => {
                    self.conn.queue().enqueue_mergeable_get(self.deadline, cx.waker(), encode)
                }
                _ => self.conn.queue().enqueue(payload.command_count(), self.deadline, cx.waker(), encode),
            };

            match taken {
                Ok((slot, driver)) => {
                    self.state = State::Waiting(slot);
                    if let Some(driver) = driver {
                        driver.wake();
                    }
                    return Ok(None);
                }
                Err(Refusal::Idle | Refusal::Down(_)) if self.conn.begin_connecting() => {}
                Err(refusal) => return Err(refusal),
            }
        }
    }
}

/// Recognises GET without comparing names: it is the only `SHIELDED` command whose reply can be shared.
fn is_get(spec: &CommandSpec) -> bool {
    spec.can_share_reply() && spec.flags.contains(Flags::SHIELDED)
}

impl Future for Request<'_> {
    type Output = Result<Outcome, Refusal>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let outcome = match this.state {
            State::New => match this.enqueue(cx) {
                Ok(None) => return Poll::Pending,
                Ok(Some(outcome)) => Ok(outcome),
                Err(refusal) => Err(refusal),
            },
            State::Waiting(slot) => match this.conn.queue().poll_reply_slot(slot, cx.waker()) {
                Some(outcome) => Ok(outcome),
                None => return Poll::Pending,
            },
            State::Done => return Poll::Pending,
        };
        this.state = State::Done;
        Poll::Ready(outcome)
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        if let State::Waiting(slot) = self.state {
            self.conn.queue().abandon(slot);
        }
    }
}
