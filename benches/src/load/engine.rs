//! The closed loop, which drives all connections from one thread.
//!
//! One thread and one epoll set, so that a single core can saturate a server. It sends a batch of `pipeline`
//! requests on a connection once all replies to the previous batch have arrived.

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Token};
use rustix::net::{RecvFlags, recv};

use crate::error::{BenchError, Context, Result};
use crate::load::Workload;
use crate::load::outcome::Outcome;
use crate::load::schedule::{Schedule, StopCondition};
use crate::net::encode::push_request;
use crate::net::{Reply, ReplySkipper, Value};

/// Bytes of one read.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// The most bytes of a long reply that one `recv` with `MSG_TRUNC` discards without copying them.
const DISCARD_BYTES_MAX: usize = 8 << 20;
/// The fewest remaining bytes of a string that are discarded with `MSG_TRUNC`. Fewer bytes are read normally, because
/// discarding costs a system call of its own.
const DISCARD_BYTES_MIN: usize = 4 << 10;
/// Only Linux discards with `MSG_TRUNC`. Other systems copy the bytes.
const DISCARD_FLAGS: RecvFlags = cfg_select! {
    target_os = "linux" => RecvFlags::TRUNC,
    _ => RecvFlags::empty(),
};
/// A server that sends nothing for this long counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
const PROGRESS_EVERY_NS: u64 = 100_000_000;

/// How a load is run.
#[derive(Debug, Clone)]
pub struct LoadPlan {
    /// The server.
    pub addr: SocketAddr,
    /// Number of connections.
    pub connections: usize,
    /// How many requests a connection sends at once before it waits for their replies.
    pub pipeline: u64,
    /// When to end.
    pub stop: StopCondition,
    /// Send `HELLO 3` first.
    pub resp3: bool,
}

/// A run in progress.
#[derive(Debug)]
pub struct Engine {
    plan: LoadPlan,
    poll: Poll,
    connections: Vec<Connection>,
    schedule: Schedule,
    outcome: Outcome,
    start: Instant,
    outstanding: u64,
    buffer: Vec<u8>,
    /// The buffer for `recv` with `MSG_TRUNC`, which discards bytes. It is never written, so it takes no resident
    /// memory.
    discarded: Vec<u8>,
}

#[derive(Debug)]
struct Connection {
    stream: mio::net::TcpStream,
    out: Vec<u8>,
    /// A shared value that is sent after `out`, without being copied.
    body: Option<Arc<[u8]>>,
    /// Bytes of `out` and `body` that are already written to the socket.
    written: usize,
    skipper: ReplySkipper,
    /// When the unanswered batch was sent, since the start of the run.
    sent_ns: u64,
    outstanding: u64,
}

impl Engine {
    /// Runs `workload` against the plan's server. Calls `on_progress` with the number of replies so far, about ten
    /// times a second.
    ///
    /// # Errors
    /// Connection failures, malformed replies and stalls. Error replies are counted in the outcome instead.
    pub fn run(plan: &LoadPlan, workload: &mut impl Workload, on_progress: impl FnMut(u64)) -> Result<Outcome> {
        if plan.connections == 0 || plan.pipeline == 0 {
            return Err(BenchError::Usage("connections and pipeline must be at least 1".to_owned()));
        }
        let mut engine = Engine::connect(plan)?;
        engine.start = Instant::now();
        engine.run_event_loop(workload, on_progress)?;
        engine.outcome.elapsed = engine.start.elapsed();
        Ok(engine.outcome)
    }

    fn connect(plan: &LoadPlan) -> Result<Self> {
        let poll = Poll::new().context(|| "creating an epoll instance".into())?;
        let mut connections = Vec::with_capacity(plan.connections);
        for index in 0..plan.connections {
            let mut connection = Connection::open(plan)?;
            poll.registry()
                .register(&mut connection.stream, Token(index), Interest::READABLE | Interest::WRITABLE)
                .context(|| "registering a socket".into())?;
            connections.push(connection);
        }

        Ok(Self {
            plan: plan.clone(),
            poll,
            connections,
            schedule: Schedule::new(plan.stop),
            outcome: Outcome::default(),
            start: Instant::now(),
            outstanding: 0,
            buffer: vec![0; READ_BUFFER_BYTES],
            discarded: vec![0; DISCARD_BYTES_MAX],
        })
    }

    fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    fn run_event_loop(&mut self, workload: &mut impl Workload, mut on_progress: impl FnMut(u64)) -> Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut heard_ns = 0;
        let mut progress_ns = PROGRESS_EVERY_NS;

        for index in 0..self.connections.len() {
            self.issue_batch(index, workload)?;
        }

        loop {
            if self.outstanding == 0 {
                return Ok(());
            }

            match self.poll.poll(&mut events, Some(POLL_TIMEOUT)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other.context(|| "waiting for sockets".into())?,
            }

            for event in &events {
                let index = event.token().0;
                self.flush(index)?;
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read(index)?;
                    heard_ns = self.now_ns();
                    if self.connections[index].outstanding == 0 {
                        self.issue_batch(index, workload)?;
                    }
                }
            }

            let now_ns = self.now_ns();
            if now_ns >= progress_ns {
                progress_ns = now_ns + PROGRESS_EVERY_NS;
                on_progress(self.outcome.requests);
            }

            if self.outstanding == 0 {
                heard_ns = now_ns;
            }
            if now_ns.saturating_sub(heard_ns) > STALL_TIMEOUT.as_nanos() as u64 {
                return Err(BenchError::Stalled {
                    addr: self.plan.addr,
                    seconds: STALL_TIMEOUT.as_secs(),
                    outstanding: self.outstanding,
                });
            }
        }
    }

    /// Sends the next `pipeline` requests on a connection.
    fn issue_batch(&mut self, index: usize, workload: &mut impl Workload) -> Result<()> {
        let now_ns = self.now_ns();
        let count = self.schedule.take_requests(self.plan.pipeline, now_ns);
        if count == 0 {
            return Ok(());
        }
        let connection = &mut self.connections[index];
        let count: u64 = (0..count).map(|_| connection.append_operation(workload)).sum();
        connection.outstanding += count;
        connection.sent_ns = now_ns;
        self.outstanding += count;
        self.flush(index)
    }

    fn flush(&mut self, index: usize) -> Result<()> {
        let addr = self.plan.addr;
        let connection = &mut self.connections[index];
        while connection.has_unsent() {
            match connection.write() {
                Ok(n) => {
                    connection.written += n;
                    self.outcome.bytes_out += n as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context(|| format!("writing to {addr}")),
            }
        }

        connection.out.clear();
        connection.body = None;
        connection.written = 0;
        Ok(())
    }

    fn read(&mut self, index: usize) -> Result<()> {
        loop {
            let connection = &mut self.connections[index];
            let skippable = connection.skipper.skippable_bytes().min(DISCARD_BYTES_MAX);
            if skippable >= DISCARD_BYTES_MIN {
                match recv(&connection.stream, &mut self.discarded[..skippable], DISCARD_FLAGS) {
                    // The server has closed the connection. The ordinary read below reports that as an error.
                    Ok((_, 0)) => {}
                    Ok((_, n)) => {
                        connection.skipper.skip(n);
                        self.outcome.bytes_in += n as u64;
                        continue;
                    }
                    Err(rustix::io::Errno::AGAIN) => return Ok(()),
                    Err(rustix::io::Errno::INTR) => continue,
                    Err(error) => {
                        return Err(io::Error::from(error)).context(|| format!("reading from {}", self.plan.addr));
                    }
                }
            }

            match connection.stream.read(&mut self.buffer) {
                Ok(0) => {
                    return Err(BenchError::ConnectionClosed {
                        addr: self.plan.addr,
                        outstanding: self.connections[index].outstanding,
                    });
                }
                Ok(n) => {
                    self.outcome.bytes_in += n as u64;
                    self.count_replies(index, n)?;
                    // A short read means that the socket is drained. Edge-triggered epoll reports any further data.
                    if n < self.buffer.len() {
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let addr = self.plan.addr;
                    return Err(error).context(|| format!("reading from {addr}"));
                }
            }
        }
    }

    /// Counts the replies in the first `n` bytes of the buffer and records their latencies.
    fn count_replies(&mut self, index: usize, n: usize) -> Result<()> {
        let now_ns = self.now_ns();
        let connection = &mut self.connections[index];
        let outcome = &mut self.outcome;

        let mut completed = 0;
        connection.skipper.feed(&self.buffer[..n], |reply| {
            completed += 1;
            match reply {
                Reply::Value => {}
                Reply::Null => outcome.nulls += 1,
                Reply::Error(line) => outcome.count_error(line),
            }
        })?;
        if completed > connection.outstanding {
            return Err(BenchError::Protocol("more replies than requests".to_owned()));
        }

        connection.outstanding -= completed;
        self.outstanding -= completed;
        outcome.requests += completed;
        if completed > 0 {
            outcome.latencies.record(now_ns.saturating_sub(connection.sent_ns), completed);
        }
        Ok(())
    }
}

impl Connection {
    /// Appends an operation, and returns its number of requests. A pending `body` is first copied to `out`, to keep the
    /// order.
    fn append_operation(&mut self, workload: &mut impl Workload) -> u64 {
        if let Some(body) = self.body.take() {
            self.out.extend_from_slice(&body);
        }
        workload.encode(&mut self.out);
        self.body = workload.take_shared_body();
        workload.last_request_count()
    }

    fn has_unsent(&self) -> bool {
        self.written < self.out.len() + self.body.as_ref().map_or(0, |body| body.len())
    }

    fn write(&mut self) -> io::Result<usize> {
        let Some(body) = &self.body else {
            return self.stream.write(&self.out[self.written..]);
        };
        let out = &self.out[self.written.min(self.out.len())..];
        let body = &body[self.written.saturating_sub(self.out.len())..];
        self.stream.write_vectored(&[IoSlice::new(out), IoSlice::new(body)])
    }

    fn open(plan: &LoadPlan) -> Result<Self> {
        let addr = plan.addr;
        let mut stream = std::net::TcpStream::connect_timeout(&addr, Duration::from_secs(5))
            .context(|| format!("connecting to {addr}"))?;
        stream.set_nodelay(true).context(|| "setting TCP_NODELAY".into())?;

        if plan.resp3 {
            let mut hello = Vec::new();
            push_request(&mut hello, &[b"HELLO", b"3"]);
            stream.write_all(&hello).context(|| format!("saying HELLO to {addr}"))?;
            let mut reader = io::BufReader::with_capacity(4096, &stream);
            if let reply @ Value::Error(_) =
                crate::net::read_value(&mut reader).context(|| format!("saying HELLO to {addr}"))?
            {
                return Err(BenchError::Refused { command: "HELLO 3".to_owned(), reply: reply.to_text() });
            }
        }

        stream.set_nonblocking(true).context(|| "making a socket non-blocking".into())?;
        Ok(Self {
            stream: mio::net::TcpStream::from_std(stream),
            out: Vec::new(),
            body: None,
            written: 0,
            skipper: ReplySkipper::new(),
            sent_ns: 0,
            outstanding: 0,
        })
    }
}
