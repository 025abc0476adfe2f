//! A connection without a client library. It can send any bytes, and compare all bytes that arrive.
//!
//! A command is a line whose words are separated by spaces. In the texts of [`Wire::send`] and [`Wire::expect`], `|`
//! stands for a line end.

use std::{
    io::{self, BufRead, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
};

pub use rondache_protocol::resp::client::encode_request;
use rondache_protocol::resp::{client::ReplyReader, decoder::DecodeError, value::Value};

use crate::TEST_TIMEOUT;

/// One connection: over TCP, TLS or a Unix socket.
pub struct Wire<S = TcpStream> {
    stream: BufReader<S>,
    replies: ReplyReader,
}

/// Opens a socket with timeouts, so that a node that hangs fails the test.
pub fn connect_with_timeouts(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).expect("the node accepts connections");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a socket option");
    stream.set_write_timeout(Some(TEST_TIMEOUT)).expect("a socket option");
    stream.set_nodelay(true).expect("a socket option");
    stream
}

impl Wire {
    /// Connects over TCP.
    pub fn connect(addr: SocketAddr) -> Self {
        Self::new(connect_with_timeouts(addr))
    }

    /// Connects with RESP3. Returns the client's id, too.
    pub fn connect_resp3(addr: SocketAddr) -> (Self, u64) {
        let mut wire = Self::connect(addr);
        wire.query_text("HELLO 3");
        let id = wire.query_text("CLIENT ID").parse().expect("an id");
        (wire, id)
    }

    /// A second handle of the socket, for another thread.
    pub fn clone_stream(&self) -> TcpStream {
        self.stream.get_ref().try_clone().expect("a second handle of the socket")
    }
}

impl<S: Read + Write> Wire<S> {
    /// Uses an open stream.
    pub fn new(stream: S) -> Self {
        Self { stream: BufReader::with_capacity(64 * 1024, stream), replies: ReplyReader::default() }
    }

    /// The stream.
    pub fn transport(&mut self) -> &mut S {
        self.stream.get_mut()
    }

    /// The bytes that the node sends.
    pub fn reader(&mut self) -> &mut impl BufRead {
        &mut self.stream
    }

    /// Sends bytes. If the node has closed the connection, the next read shows that.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        let _ = self.transport().write_all(bytes);
    }

    /// Sends commands in one write. A line with double quotes is sent as an inline command, so that the node parses the
    /// quotes.
    pub fn send_all(&mut self, lines: &[&str]) {
        let encode = |line: &&str| match line.contains('"') {
            true => format!("{line}\r\n").into_bytes(),
            false => encode_request(&line.trim_end_matches(' ').split(' ').collect::<Vec<_>>()),
        };
        self.send_bytes(&lines.iter().map(encode).collect::<Vec<_>>().concat());
    }

    /// Sends commands that are separated by `|`.
    pub fn send(&mut self, commands: &str) {
        self.send_all(&commands.split('|').collect::<Vec<_>>());
    }

    /// Reads exactly the expected bytes.
    #[track_caller]
    pub fn expect(&mut self, expected: &str) {
        let expected = expected.replace('|', "\r\n");
        let mut read = Vec::new();
        // Ignore a read error: the assertion below shows how much of the reply arrived.
        let _ = self.reader().take(expected.len() as u64).read_to_end(&mut read);
        assert_eq!(String::from_utf8_lossy(&read), expected);
    }

    /// Sends commands, and reads exactly the expected bytes.
    #[track_caller]
    pub fn assert_reply(&mut self, commands: &str, expected: &str) {
        self.send(commands);
        self.expect(expected);
    }

    /// Reads up to the first `end`, inclusive.
    #[track_caller]
    pub fn read_until(&mut self, end: &str) -> String {
        let end = end.replace('|', "\r\n").into_bytes();
        let mut read = Vec::new();
        while !read.ends_with(&end) {
            let len = self.stream.read_until(end[end.len() - 1], &mut read);
            assert!(matches!(len, Ok(1..)), "{len:?} after {}", read.escape_ascii());
        }
        String::from_utf8_lossy(&read).replace("\r\n", "|")
    }

    fn try_read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            if self.stream.read_until(b'\n', &mut line)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Reads a line.
    #[track_caller]
    pub fn read_line(&mut self) -> String {
        self.try_read_line().expect("a line")
    }

    /// Sends a command, and returns the first line of the reply.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn try_query_line(&mut self, line: &str) -> io::Result<String> {
        self.send_all(&[line]);
        self.try_read_line()
    }

    /// Sends a command, and returns the first line of the reply.
    #[track_caller]
    pub fn query_line(&mut self, line: &str) -> String {
        self.try_query_line(line).expect("a reply")
    }

    /// The next reply, without push messages. `None`: the node has closed the connection.
    pub fn reply(&mut self) -> Option<Value> {
        loop {
            match self.receive() {
                Ok(Value::Push(_)) => {}
                Ok(reply) => return Some(reply),
                Err(error) => {
                    len_or_zero_if_closed(Err(error));
                    return None;
                }
            }
        }
    }

    /// The next reply or push message.
    ///
    /// # Errors
    /// The connection is closed, or the socket's timeout has passed.
    pub fn receive(&mut self) -> io::Result<Value> {
        let received = self.replies.read(&mut self.stream);
        received
            .inspect_err(|error| assert!(!error.get_ref().is_some_and(|cause| cause.is::<DecodeError>()), "{error}"))
    }

    /// Sends a request, and returns its reply. `None`: the node has closed the connection.
    pub fn query(&mut self, args: &[impl AsRef<[u8]>]) -> Option<Value> {
        self.send_bytes(&encode_request(args));
        self.reply()
    }

    /// Sends a command, and returns its reply as [`text_of`] shows it.
    #[track_caller]
    pub fn query_text(&mut self, line: &str) -> String {
        self.send_all(&[line]);
        text_of(&self.reply().unwrap_or_else(|| panic!("{line} closed the connection")))
    }

    /// Reads replies until the node closes the connection. Returns the last one as text.
    pub fn last_reply_before_close(&mut self) -> String {
        std::iter::from_fn(|| self.reply()).last().as_ref().map(text_of).unwrap_or_default()
    }

    /// Reads until the node closes the connection.
    #[track_caller]
    pub fn skip_until_closed(&mut self) {
        len_or_zero_if_closed(self.stream.read_to_end(&mut Vec::new()));
    }

    /// The node must close the connection without a further byte.
    #[track_caller]
    pub fn expect_closed(&mut self) {
        assert_eq!(len_or_zero_if_closed(self.stream.read(&mut [0])), 0, "the connection goes on");
    }
}

/// The length of a read. A reset counts as the end of the stream.
#[track_caller]
fn len_or_zero_if_closed(read: io::Result<usize>) -> usize {
    let is_late = read.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
    assert!(!is_late, "the node neither replies nor closes the connection");
    read.unwrap_or(0)
}

/// A short form of a reply: texts and errors unchanged, all others in Rust's debug format.
pub fn text_of(reply: &Value) -> String {
    reply.to_text()
}
