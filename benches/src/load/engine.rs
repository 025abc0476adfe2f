//! The loop that drives all connections from one thread.
//!
//! One thread and one epoll set, so that a single core can saturate a server. A closed loop sends a batch of `pipeline`
//! requests on a connection once all replies to the previous batch have arrived. An open loop sends each request at its
//! scheduled time, whatever the server does, and measures the latency from that time, so that a stalled server cannot
//! hide its stall.

use std::collections::VecDeque;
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
/// The most unanswered requests per connection at a fixed rate. Further ones wait, which adds to their latency.
const OPEN_LOOP_OUTSTANDING_MAX: u64 = 1024;
/// A server that sends nothing for this long counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Busy-poll for this long before a request's scheduled time, because epoll's timer is too coarse.
const SPIN_WAIT_THRESHOLD: Duration = Duration::from_millis(2);
const PROGRESS_EVERY_NS: u64 = 100_000_000;

/// How a load is run.
#[derive(Debug, Clone)]
pub struct LoadPlan {
    /// The server.
    pub addr: SocketAddr,
    /// Number of connections.
    pub connections: usize,
    /// Without a `rate`: how many requests a connection sends at once before it waits for their replies.
    pub pipeline: u64,
    /// When to end.
    pub stop: StopCondition,
    /// Requests per second, sent without waiting for replies (an open loop). `None`: send as fast as replies arrive.
    pub rate: Option<f64>,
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
    /// At a fixed request rate, the index of the connection that sends next (round robin).
    turn: usize,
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
    /// For each unanswered batch, oldest first: its send time in nanoseconds, and the number of missing replies.
    due: VecDeque<(u64, u64)>,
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
            schedule: Schedule::new(plan.stop, plan.rate),
            outcome: Outcome::default(),
            start: Instant::now(),
            outstanding: 0,
            turn: 0,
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
        if !self.schedule.is_open_loop() {
            for index in 0..self.connections.len() {
                self.issue_batch(index, workload)?;
            }
        }
        loop {
            if self.schedule.is_open_loop() {
                self.issue_due_requests(workload)?;
            }
            let next_due_ns = self.schedule.next_due_ns();
            if self.outstanding == 0 && next_due_ns.is_none() {
                return Ok(());
            }
            let timeout = self.poll_timeout(next_due_ns);
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other.context(|| "waiting for sockets".into())?,
            }
            for event in &events {
                let index = event.token().0;
                self.flush(index)?;
                if event.is_readable() || event.is_read_closed() || event.is_error() {
                    self.read(index)?;
                    heard_ns = self.now_ns();
                    if self.connections[index].outstanding == 0 && !self.schedule.is_open_loop() {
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

    fn poll_timeout(&self, next_due_ns: Option<u64>) -> Duration {
        match next_due_ns {
            None => Duration::from_millis(500),
            Some(due_ns) => {
                let wait = Duration::from_nanos(due_ns.saturating_sub(self.now_ns()));
                wait.saturating_sub(SPIN_WAIT_THRESHOLD).min(Duration::from_millis(500))
            }
        }
    }

    /// Sends the next `pipeline` requests on a connection. Used when the load has no fixed rate.
    fn issue_batch(&mut self, index: usize, workload: &mut impl Workload) -> Result<()> {
        let now_ns = self.now_ns();
        let count = self.schedule.take_requests(self.plan.pipeline, now_ns);
        if count == 0 {
            return Ok(());
        }
        let connection = &mut self.connections[index];
        let count: u64 = (0..count).map(|_| connection.append_operation(workload)).sum();
        connection.outstanding += count;
        connection.due.push_back((now_ns, count));
        self.outstanding += count;
        self.flush(index)
    }

    /// Sends every request whose scheduled time has come. Used when the load has a fixed rate.
    fn issue_due_requests(&mut self, workload: &mut impl Workload) -> Result<()> {
        let now_ns = self.now_ns();
        let mut skipped = 0;
        while let Some(due_ns) = self.schedule.next_due_ns().filter(|&due_ns| due_ns <= now_ns) {
            let index = self.turn;
            self.turn = (self.turn + 1) % self.connections.len();
            let connection = &mut self.connections[index];
            if connection.outstanding >= OPEN_LOOP_OUTSTANDING_MAX {
                skipped += 1;
                if skipped == self.connections.len() {
                    break;
                }
                continue;
            }
            skipped = 0;
            let count = connection.append_operation(workload);
            connection.outstanding += count;
            connection.due.push_back((due_ns, count));
            self.outstanding += count;
            self.schedule.advance();
        }
        for index in 0..self.connections.len() {
            self.flush(index)?;
        }
        Ok(())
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
                match recv(&connection.stream, &mut self.discarded[..skippable], RecvFlags::TRUNC) {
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
        while completed > 0 {
            let Some((sent_ns, due)) = connection.due.front_mut() else {
                break;
            };
            let step = completed.min(*due);
            outcome.latencies.record(now_ns.saturating_sub(*sent_ns), step);
            *due -= step;
            completed -= step;
            if *due == 0 {
                connection.due.pop_front();
            }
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
            due: VecDeque::new(),
            outstanding: 0,
        })
    }
}
