//! A client's connection. It never retries a request. If its node dies, it returns an error instead of panicking.

use std::{
    io::{self, ErrorKind, Write},
    net::{SocketAddr, TcpStream},
};

use rondache_protocol::resp::value::Value;
use rondache_test_kit::{TEST_TIMEOUT, wire};

use crate::history::{Command, Outcome};

const UNLOCK_SCRIPT: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

pub(crate) struct Connection {
    wire: wire::Wire,
    /// The client-side cache, which holds the reply to one `GET`. An invalidation empties it, but only one
    /// that names keys: Lettuce's cache ignores the others, too.
    pub(crate) cached: Option<Outcome>,
}

impl Connection {
    pub(crate) fn open(addr: SocketAddr, database: usize, is_tracking: bool) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&addr, TEST_TIMEOUT)?;
        stream.set_read_timeout(Some(TEST_TIMEOUT))?;
        let mut connection = Self { wire: wire::Wire::new(stream), cached: None };
        let tracking = if is_tracking { "ON" } else { "OFF" };
        for words in [&["HELLO", "3"][..], &["SELECT", &database.to_string()], &["CLIENT", "TRACKING", tracking]] {
            if let Value::Error(text) = connection.query(words)? {
                return Err(io::Error::other(text.escape_ascii().to_string()));
            }
        }
        Ok(connection)
    }

    /// Applies the invalidations that have arrived. Returns whether the connection is still open.
    pub(crate) fn poll_invalidations(&mut self) -> bool {
        self.wire.transport().set_nonblocking(true).is_ok()
            && self.reply().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            && self.wire.transport().set_nonblocking(false).is_ok()
    }

    /// Sends a command. `ttl_s` applies to `Set` and `Lock`. After an error the connection is of no use.
    pub(crate) fn execute(&mut self, key: &str, command: Command, ttl_s: Option<&str>) -> io::Result<Outcome> {
        let ttl = ttl_s.map_or(Vec::new(), |seconds| vec!["EX", seconds]);
        let reply = match command {
            Command::Get => self.query(&["GET", key]),
            Command::Set(value) => self.query(&[&["SET", key, &value.to_string()], &ttl[..]].concat()),
            Command::Del => self.query(&["DEL", key]),
            Command::Incr => self.query(&["INCR", key]),
            Command::Push(job) => self.query(&["RPUSH", key, &job.to_string()]),
            Command::Pop => self.query(&["LPOP", key]),
            Command::Lock(token) => self.query(&[&["SET", key, &token.to_string(), "NX"], &ttl[..]].concat()),
            Command::Unlock(token) => self.query(&["EVAL", UNLOCK_SCRIPT, "1", key, &token.to_string()]),
        }?;

        let text = wire::text_of(&reply);
        let is_refusal =
            text.contains("nothing was executed") || text.starts_with("LOADING") || text.starts_with("BUSY");
        Ok(match reply {
            Value::Error(_) if is_refusal => Outcome::Refused,
            Value::Error(_) => Outcome::Unknown,
            Value::Null => Outcome::Reply(None),
            _ if text == "OK" => Outcome::Reply(Some(1)),
            _ => Outcome::Reply(Some(text.parse().expect("clients write only numbers"))),
        })
    }

    fn query(&mut self, words: &[&str]) -> io::Result<Value> {
        self.wire.transport().write_all(&wire::encode_request(words))?;
        self.reply()
    }

    fn reply(&mut self) -> io::Result<Value> {
        loop {
            match self.wire.receive()? {
                Value::Push(parts) if matches!(parts.last(), Some(Value::Null)) => {}
                Value::Push(_) => self.cached = None,
                reply => return Ok(reply),
            }
        }
    }
}
