//! One connection, which sorts what it receives into replies, messages and invalidations.

use std::{collections::BTreeMap, io::ErrorKind, net::SocketAddr, time::Duration};

use rondache_protocol::resp::value::Value;
use rondache_test_kit::wire::{Wire, text_of};

/// The command that marks the end of each step. Its reply has the same text in every state of a connection.
const BARRIER: &str = "PING barrier";

/// The replies and pushes of one connection during a step.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) replies: Vec<Value>,
    /// The Pub/Sub messages. They are sorted, because the order of a `message` and its `pmessage` is not defined.
    pub(super) messages: Vec<String>,
    /// The invalidated keys, each with the number of replies before its last invalidation. `*` stands for all keys.
    pub(super) invalidated: BTreeMap<String, usize>,
    pub(super) is_closed: bool,
}

pub(super) struct Client {
    wire: Wire,
    pub(super) id: i64,
    pub(super) received: Received,
    /// Whether the reply to `BARRIER`, the PING that ends each step, is still outstanding.
    pub(super) is_barrier_pending: bool,
}

impl Client {
    pub(super) fn connect(addr: SocketAddr, timeout: Duration) -> Self {
        let mut wire = Wire::connect(addr);
        let id = wire.query_text("CLIENT ID").parse().expect("an id");
        wire.transport().set_read_timeout(Some(timeout)).expect("a socket option");
        Self { wire, id, received: Received::default(), is_barrier_pending: false }
    }

    /// Sends the commands in one write, followed by the `BARRIER` PING whose reply marks their end.
    pub(super) fn send(&mut self, commands: &[String]) {
        self.wire.send_all(&commands.iter().map(String::as_str).chain([BARRIER]).collect::<Vec<_>>());
        self.is_barrier_pending = true;
    }

    /// Receives replies and pushes until the reply to the `BARRIER` PING, or until the timeout.
    pub(super) fn receive_until_barrier(&mut self) {
        while self.is_barrier_pending && self.receive() {}
        // Send a second PING: Valkey sends BCAST invalidations only after the reply to the first.
        if !self.is_barrier_pending {
            self.send(&[]);
            while self.is_barrier_pending && self.receive() {}
        }
    }

    /// Receives one value. Returns `false` after the timeout, and at the end of the connection.
    pub(super) fn receive(&mut self) -> bool {
        match self.wire.receive() {
            Ok(value) => {
                self.record_by_kind(value);
                return true;
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(_) => {
                self.received.is_closed = true;
                self.is_barrier_pending = false;
            }
        }
        false
    }

    fn record_by_kind(&mut self, value: Value) {
        let items = match &value {
            Value::Array(items) | Value::Push(items) => items.as_slice(),
            other => std::slice::from_ref(other),
        };
        let texts: Vec<String> = items.iter().map(text_of).collect();

        let received = &mut self.received;
        let mut invalidate = |key| _ = received.invalidated.insert(key, received.replies.len());
        match texts.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["barrier"] | ["pong", "barrier"] => self.is_barrier_pending = false,
            ["invalidate", _] | ["message", "__redis__:invalidate", _] => match items.last() {
                Some(Value::Array(keys)) => keys.iter().map(text_of).for_each(invalidate),
                _ => invalidate("*".to_owned()),
            },
            ["tracking-redir-broken", _] => invalidate(texts[0].clone()),
            ["message" | "pmessage", ..] => {
                received.messages.push(format!("{value:?}"));
                received.messages.sort();
            }
            _ => received.replies.push(value),
        }
    }
}
