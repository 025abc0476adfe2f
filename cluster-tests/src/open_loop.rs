//! Clients that send at a fixed rate, without waiting for replies. So a pause of the cluster shows in the latency of
//! every request that was scheduled during it.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use rondache_protocol::resp::value::Value;
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::mpsc,
    task::JoinHandle,
};

use crate::{
    progress::Progress,
    wire::{push_request, read_reply},
};

/// At this interval, all requests whose scheduled time has come are sent together.
const TICK: Duration = Duration::from_millis(1);
/// The largest number of requests in flight per connection. Beyond it requests are sent late, which increases their
/// latencies.
const UNANSWERED_MAX: usize = 100_000;

/// The rate and the kind of requests.
#[derive(Clone, Debug)]
pub struct Schedule {
    /// Requests per second, over all connections.
    pub rate: u64,
    /// Connections per address.
    pub connections: usize,
    /// The percentage of SET requests. The others are GET.
    pub writes_percent: u64,
    /// The prefix of the keys `prefix:0 …`. All of them must exist, because a GET that finds none counts as a miss.
    pub prefix: String,
    /// The number of keys.
    pub keys: u64,
    /// The length of a value in bytes.
    pub value_len: usize,
}

/// The latencies, errors and misses of one measurement interval.
#[derive(Clone, Debug)]
pub struct WindowStats {
    /// Latencies in µs, measured from each request's scheduled send time.
    pub latency_us: Histogram<u64>,
    /// The number of errors, including broken connections.
    pub errors: u64,
    /// The number of GETs that returned nil, although their key had been written.
    pub misses: u64,
    /// The first error's text.
    pub first_error: Option<String>,
}

impl Default for WindowStats {
    fn default() -> Self {
        let latency_us = Histogram::new_with_bounds(1, 60_000_000, 3).expect("constant bounds");
        Self { latency_us, errors: 0, misses: 0, first_error: None }
    }
}

impl WindowStats {
    fn add(&mut self, other: &Self) {
        self.latency_us.add(&other.latency_us).expect("equal bounds");
        self.errors += other.errors;
        self.misses += other.misses;
        self.first_error = self.first_error.take().or_else(|| other.first_error.clone());
    }

    /// The latency that `percent` percent of the requests did not exceed.
    pub fn percentile(&self, percent: f64) -> Duration {
        Duration::from_micros(self.latency_us.value_at_percentile(percent))
    }
}

/// The running clients.
#[derive(Debug)]
pub struct OpenLoop {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    progress: Arc<Progress>,
    windows: Vec<Arc<parking_lot::Mutex<WindowStats>>>,
    tasks: Vec<JoinHandle<()>>,
}

/// A request in flight: its scheduled send time, and whether it is a read.
type InFlightRequest = (Instant, bool);

impl OpenLoop {
    /// Connects and starts.
    ///
    /// # Errors
    /// A node does not accept the connection.
    pub async fn start(addrs: &[SocketAddr], schedule: &Schedule) -> std::io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let sent = Arc::new(AtomicU64::new(0));
        let mut windows = Vec::new();
        let mut tasks = Vec::new();
        let count = (addrs.len() * schedule.connections) as u64;
        let progress = Arc::new(Progress::new(count as usize));

        for index in 0..count {
            let stream = TcpStream::connect(addrs[index as usize % addrs.len()]).await?;
            stream.set_nodelay(true)?;
            let (read, write) = stream.into_split();

            let window = Arc::new(parking_lot::Mutex::new(WindowStats::default()));
            let (due, dues) = mpsc::channel(UNANSWERED_MAX);
            let interval = Duration::from_nanos(1_000_000_000 * count / schedule.rate.max(1));
            let asker =
                RequestSender { schedule: schedule.clone(), interval, due, stop: stop.clone(), sent: sent.clone() };

            tasks.push(tokio::spawn(asker.run(write, index)));
            tasks.push(tokio::spawn({
                let progress = progress.clone();
                let window = window.clone();
                async move {
                    record_replies(read, dues, &window, &progress).await;
                    progress.record_client_end();
                }
            }));
            windows.push(window);
        }

        Ok(Self { stop, sent, progress, windows, tasks })
    }

    /// The results since the last call.
    pub fn take_window(&self) -> WindowStats {
        let mut sum = WindowStats::default();
        for window in &self.windows {
            sum.add(&std::mem::take(&mut *window.lock()));
        }
        sum
    }

    /// Waits for `answers` more replies, or until all connections are broken.
    pub async fn wait_for_replies(&self, answers: u64) {
        self.progress.wait_for_steps(answers).await;
    }

    /// The number of requests so far.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Stops sending, waits for the replies, and returns the results since the last `take_window`.
    pub async fn finish(mut self) -> WindowStats {
        self.stop.store(true, Ordering::Relaxed);
        for task in std::mem::take(&mut self.tasks) {
            if tokio::time::timeout(crate::wire::IO_TIMEOUT, task).await.is_err() {
                self.windows[0].lock().errors += 1;
            }
        }
        self.take_window()
    }
}

struct RequestSender {
    schedule: Schedule,
    interval: Duration,
    due: mpsc::Sender<InFlightRequest>,
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
}

impl RequestSender {
    async fn run(self, mut write: OwnedWriteHalf, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut ticks = tokio::time::interval(TICK);
        let value = vec![b'v'; self.schedule.value_len];
        let mut out = Vec::new();
        let mut due = Instant::now();

        while !self.stop.load(Ordering::Relaxed) {
            ticks.tick().await;
            out.clear();
            let now = Instant::now();
            while due <= now {
                let key = format!("{}:{}", self.schedule.prefix, rng.u64(..self.schedule.keys));
                let is_read = rng.u64(..100) >= self.schedule.writes_percent;
                if is_read {
                    push_request(&mut out, &[b"GET", key.as_bytes()]);
                } else {
                    push_request(&mut out, &[b"SET", key.as_bytes(), &value]);
                }

                if self.due.send((due, is_read)).await.is_err() {
                    return;
                }
                self.sent.fetch_add(1, Ordering::Relaxed);
                due += self.interval;
            }

            if !out.is_empty() && write.write_all(&out).await.is_err() {
                return;
            }
        }
    }
}

async fn record_replies(
    read: OwnedReadHalf,
    mut dues: mpsc::Receiver<InFlightRequest>,
    window: &parking_lot::Mutex<WindowStats>,
    progress: &Progress,
) {
    let mut read = BufReader::new(read);
    while let Some((due, is_read)) = dues.recv().await {
        let Ok(reply) = read_reply(&mut read).await else {
            let mut window = window.lock();
            window.errors += 1;
            window.first_error.get_or_insert_with(|| "the connection broke".to_owned());
            return;
        };
        progress.record_step();

        let mut window = window.lock();
        match reply {
            Value::Error(text) => {
                window.errors += 1;
                window.first_error.get_or_insert_with(|| String::from_utf8_lossy(&text).into_owned());
            }
            Value::Null if is_read => window.misses += 1,
            _ => {}
        }
        window.latency_us.saturating_record(due.elapsed().as_micros().max(1) as u64);
    }
}
