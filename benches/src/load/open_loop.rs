//! A cache-aside application in an open loop, on one thread.
//!
//! ```text
//! planned time ──► a connection has room ──► read ──► hit: check the value
//!                                                 └─► miss: write it, on the same connection
//! ```
//!
//! Reads are planned at a fixed rate, whatever the server does. Their latency counts from the planned time, so a
//! server that stalls cannot hide it by slowing down the load (coordinated omission).

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rondache_protocol::resp::client::ReplyReader;

use crate::error::{BenchError, Context, Result};
use crate::load::database::{Database, Item, Lookup};
use crate::load::outcome::Outcome;
use crate::net::Value;
use crate::net::poller::Poller;
use crate::net::stream::Stream;

/// A request that has no reply after this time ends the run.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// How the application connects, and how fast it reads.
#[derive(Debug, Clone)]
pub struct Clients {
    /// Connections are spread over these servers. A connection that breaks moves on to the next server.
    pub addrs: Vec<SocketAddr>,
    /// The number of connections.
    pub connections: usize,
    /// A connection with this many unanswered requests takes no further read: 1 in a pool.
    pub depth: usize,
    /// Reads a second. With infinity, only `depth` limits the load.
    pub rate: f64,
}

/// The replies that arrived in a span of time.
#[derive(Debug, Clone, Default)]
pub struct Window {
    /// The reads. Its nulls are the misses. Its errors include those of writes, and requests on broken connections.
    pub reads: Outcome,
    /// The writes. Their latency counts from the miss.
    pub writes: Outcome,
    /// The number of reads that returned a wrong value.
    pub wrong_values: u64,
    /// The key of the first wrong value.
    pub wrong_key: Option<String>,
}

impl Window {
    /// Extends the window by a later one.
    pub fn add(&mut self, later: &Self) {
        self.reads.add(&later.reads);
        self.writes.add(&later.writes);
        self.wrong_values += later.wrong_values;
        self.wrong_key = self.wrong_key.take().or_else(|| later.wrong_key.clone());
    }

    /// The share of reads that were no misses, from 0 to 100.
    pub fn hit_percent(&self) -> f64 {
        100.0 * (self.reads.requests - self.reads.nulls) as f64 / self.reads.requests.max(1) as f64
    }

    /// Succeeds if all values were right.
    ///
    /// # Errors
    /// [`BenchError::WrongValues`].
    pub fn check_values(&self) -> Result<()> {
        match self.wrong_key.clone() {
            Some(first_key) => Err(BenchError::WrongValues { count: self.wrong_values, first_key }),
            None => Ok(()),
        }
    }
}

impl Clients {
    /// Reads all `items`. Calls `on_window` after each `interval`; the last window lasts until the last reply.
    /// `on_window` delays the load, so it must be quick.
    ///
    /// # Errors
    /// No server accepts connections, or a server stalls or breaks the protocol.
    pub fn run(
        &self,
        database: &Database,
        items: impl Iterator<Item = Item>,
        interval: Duration,
        mut on_window: impl FnMut(Window),
    ) -> Result<()> {
        let mut application = Application::connect(self, database)?;
        let mut buffer = vec![0; 64 << 10];

        let start = Instant::now();
        let planned_times = (0u64..).map(|nth| start + Duration::from_secs_f64(nth as f64 / self.rate));
        let mut reads = planned_times.zip(items).peekable();
        let mut window_start = start;

        loop {
            let now = Instant::now();
            while let Some(index) = application.connection_with_room()
                && let Some((planned_at, item)) = reads.next_if(|(planned_at, _)| *planned_at <= now)
            {
                application.queue_read(index, item, planned_at);
            }
            application.flush(now)?;

            let window_end = window_start + interval;
            let deadline = match reads.peek() {
                None if application.is_idle() => break,
                None => now + interval,
                Some(_) if now >= window_end => {
                    on_window(application.take_window(interval));
                    window_start = window_end;
                    now
                }
                Some((planned_at, _)) if application.connection_with_room().is_some() => window_end.min(*planned_at),
                Some(_) => window_end,
            };

            for index in application.poller.wait_until(deadline).context(|| "waiting for sockets".into())? {
                application.receive(index, &mut buffer)?;
            }
        }

        on_window(application.take_window(window_start.elapsed()));
        Ok(())
    }
}

struct Request {
    planned_at: Instant,
    /// `None` for a write.
    read: Option<Item>,
}

struct Connection {
    /// An index into [`Clients::addrs`].
    server: usize,
    stream: Stream,
    reader: ReplyReader,
    unanswered: VecDeque<Request>,
}

struct Application<'a> {
    clients: &'a Clients,
    database: &'a Database,
    poller: Poller,
    connections: Vec<Connection>,
    /// The search for a connection with room begins here, so that all are used in turn.
    turn: usize,
    encoded: Vec<u8>,
    window: Window,
}

impl<'a> Application<'a> {
    fn connect(clients: &'a Clients, database: &'a Database) -> Result<Self> {
        let mut application = Self {
            clients,
            database,
            poller: Poller::new().context(|| "creating an epoll instance".into())?,
            connections: Vec::new(),
            turn: 0,
            encoded: Vec::new(),
            window: Window::default(),
        };

        for index in 0..clients.connections {
            application.connections.push(application.open(index, index)?);
        }

        Ok(application)
    }

    /// Connects to the first server that accepts, beginning with `first_server`.
    fn open(&self, index: usize, first_server: usize) -> Result<Connection> {
        let addrs = &self.clients.addrs;
        let mut failure = io::ErrorKind::AddrNotAvailable.into();

        for (server, addr) in addrs.iter().enumerate().cycle().skip(first_server).take(addrs.len()) {
            match Stream::connect(*addr, &self.poller, index) {
                Ok(stream) => {
                    return Ok(Connection {
                        server,
                        stream,
                        reader: ReplyReader::default(),
                        unanswered: VecDeque::new(),
                    });
                }
                Err(error) => failure = error,
            }
        }

        Err(failure).context(|| format!("connecting to {addrs:?}"))
    }

    fn reconnect(&mut self, index: usize) -> Result<()> {
        let broken = &self.connections[index];
        for _ in &broken.unanswered {
            self.window.reads.count_error(b"disconnected");
        }

        self.connections[index] = self.open(index, broken.server + 1)?;
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.connections.iter().all(|connection| connection.unanswered.is_empty())
    }

    fn connection_with_room(&self) -> Option<usize> {
        let mut indices = (self.turn..self.connections.len()).chain(0..self.turn);
        indices.find(|&index| self.connections[index].unanswered.len() < self.clients.depth)
    }

    fn take_window(&mut self, elapsed: Duration) -> Window {
        self.window.reads.elapsed = elapsed;
        std::mem::take(&mut self.window)
    }

    fn queue_read(&mut self, index: usize, item: Item, planned_at: Instant) {
        self.encoded.clear();
        item.push_read(&mut self.encoded);

        let connection = &mut self.connections[index];
        connection.stream.queue(&self.encoded);
        connection.unanswered.push_back(Request { planned_at, read: Some(item) });
        self.turn = index + 1;
    }

    fn queue_write(&mut self, index: usize, item: Item, planned_at: Instant) {
        self.encoded.clear();
        let count = self.database.push_write(item, &mut self.encoded);

        let connection = &mut self.connections[index];
        connection.stream.queue(&self.encoded);
        connection.unanswered.extend((0..count).map(|_| Request { planned_at, read: None }));
    }

    fn flush(&mut self, now: Instant) -> Result<()> {
        for index in 0..self.connections.len() {
            let connection = &mut self.connections[index];
            let Some(oldest) = connection.unanswered.front() else { continue };

            if now > oldest.planned_at + STALL_TIMEOUT {
                return Err(BenchError::Stalled {
                    addr: self.clients.addrs[connection.server],
                    seconds: STALL_TIMEOUT.as_secs(),
                    outstanding: connection.unanswered.len() as u64,
                });
            }
            if connection.stream.flush().is_err() {
                self.reconnect(index)?;
            }
        }

        Ok(())
    }

    fn receive(&mut self, index: usize, buffer: &mut [u8]) -> Result<()> {
        loop {
            let mut bytes = match self.connections[index].stream.read(buffer) {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return Ok(()),
                Err(_) => return self.reconnect(index),
            };

            let now = Instant::now();
            while !bytes.is_empty() {
                let reader = &mut self.connections[index].reader;
                let decoded = reader.feed(bytes).map_err(|error| BenchError::Protocol(error.to_string()))?;
                bytes = &bytes[decoded.consumed..];

                if let Some(reply) = decoded.value {
                    self.on_reply(index, &reply, now)?;
                }
            }
        }
    }

    fn on_reply(&mut self, index: usize, reply: &Value, now: Instant) -> Result<()> {
        let Some(request) = self.connections[index].unanswered.pop_front() else {
            return Err(BenchError::Protocol("more replies than requests".to_owned()));
        };
        if let Value::Error(line) = reply {
            self.window.reads.count_error(line);
            return Ok(());
        }

        let outcome = if request.read.is_some() { &mut self.window.reads } else { &mut self.window.writes };
        outcome.requests += 1;
        outcome.latencies.record((now - request.planned_at).as_nanos() as u64, 1);

        let Some(item) = request.read else { return Ok(()) };
        match self.database.check(item, reply) {
            Lookup::Hit => {}
            Lookup::Miss => {
                self.window.reads.nulls += 1;
                self.queue_write(index, item, now);
            }
            Lookup::Wrong => {
                self.window.wrong_values += 1;
                self.window.wrong_key.get_or_insert_with(|| item.key());
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::load::database::Shape;

    /// Reads three keys over one pooled connection. The server accepts a connection for each list of replies.
    fn read_three_keys(script: &'static [&[&str]]) -> Window {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let clients = Clients { addrs: vec![listener.local_addr().unwrap()], connections: 1, depth: 1, rate: 1e4 };

        std::thread::spawn(move || {
            for replies in script {
                let mut stream = BufReader::new(listener.accept().unwrap().0);
                let mut replies = replies.iter();
                while crate::net::read_value(&mut stream).is_ok()
                    && let Some(reply) = replies.next()
                {
                    stream.get_mut().write_all(reply.as_bytes()).unwrap();
                }
            }
        });

        let database = Database::from_lines(r#"{"a":1}"#).unwrap();
        let items = (0..3).map(|number| Item { shape: Shape::Record, number, ttl_s: 1 });
        let mut total = Window::default();
        clients.run(&database, items, Duration::from_secs(1), |window| total.add(&window)).unwrap();
        total
    }

    #[test]
    fn miss_is_written_and_wrong_value_fails_the_run() {
        const VALUE_OF_1: &str = "$14\r\n{\"id\":1,\"a\":1}\r\n";
        let total = read_three_keys(&[&["$-1\r\n", "+OK\r\n", VALUE_OF_1, VALUE_OF_1]]);

        assert_eq!((total.reads.requests, total.reads.nulls, total.writes.requests), (3, 1, 1));
        assert!(
            matches!(total.check_values(), Err(BenchError::WrongValues { count: 1, first_key }) if first_key.ends_with('2'))
        );
    }

    #[test]
    fn broken_connection_is_counted_and_replaced() {
        let total = read_three_keys(&[&[], &["-BUSY now\r\n", "$-1\r\n", "+OK\r\n"]]);

        assert_eq!(total.reads.errors_text(), "BUSY × 1, disconnected × 1");
        assert_eq!(total.reads.requests, 1);
    }
}
