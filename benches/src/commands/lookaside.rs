//! Replays an access trace against one server: a GET for each access, and a SET after each miss.

use crate::error::{BenchError, Result};
use crate::load::outcome::Outcome;
use crate::load::values::{SizeRange, SizeSpread, ValuePool};
use crate::net::encode::{push_bulk_header, push_decimal};
use crate::net::{Client, Reply};
use crate::proc::usage;
use crate::stats::mean;
use crate::trace::{Access, Trace};

/// How a trace is replayed.
#[derive(Debug, Clone)]
pub struct LookAsideReplay<'a> {
    /// The most GETs that are sent as one batch. A repeated key starts a new batch, so that its second GET sees the SET
    /// that follows a miss of the first.
    pub window: usize,
    /// The number of connections. A key always uses the same one.
    pub connections: usize,
    /// Size of values in bytes, if the trace has no sizes or they are not used.
    pub value_size: usize,
    /// If set, values have the sizes that the trace records, capped at this many bytes.
    pub trace_sizes_max: Option<usize>,
    /// How many times during the run the server's key count and memory are sampled.
    pub samples: usize,
    /// Real values; a key always gets the same one. If empty, values are random.
    pub values: &'a [&'a [u8]],
    /// At most this many accesses per second.
    pub rate: Option<u32>,
}

/// The result of a replay.
#[derive(Debug, Clone, Default)]
pub struct ReplayResult {
    /// The number of GETs that found their key.
    pub hits: u64,
    /// Counts and latencies of the GETs, and all error replies.
    pub outcome: Outcome,
    /// SETs that the server refused.
    pub refused_sets: u64,
    /// Mean number of keys held, over the samples.
    pub entries_mean: f64,
    /// The peak RSS: the maximum of all samples and of the kernel's high-water mark at the end.
    pub peak_rss_bytes: u64,
}

impl ReplayResult {
    /// Hits among all accesses, 0 to 1.
    pub fn hit_ratio(&self) -> f64 {
        self.hits as f64 / self.outcome.requests.max(1) as f64
    }
}

struct ReplayState<'a> {
    options: &'a LookAsideReplay<'a>,
    clients: Vec<Client>,
    /// Unsent requests of each connection: SETs for the previous batch's misses, then the next batch's GETs.
    out: Vec<Vec<u8>>,
    /// For each connection, how many SETs precede the GETs in `out`.
    sets: Vec<usize>,
    /// For each connection, the trace's record for each GET in `out`.
    asked: Vec<Vec<Access>>,
    values: ValuePool,
    rng: fastrand::Rng,
    result: ReplayResult,
}

impl LookAsideReplay<'_> {
    /// Replays `trace` on the server that `sampler` is connected to. With the server's `pid`, also measures its RSS.
    ///
    /// # Errors
    /// A connection fails.
    pub fn replay(
        &self,
        trace: &Trace,
        sampler: &mut Client,
        pid: Option<u32>,
        mut on_progress: impl FnMut(u64),
    ) -> Result<ReplayResult> {
        let mut run = ReplayState::new(self, sampler)?;
        let sample_every = (trace.accesses.len() / self.samples.max(1)).max(1);
        let mut next_sample = sample_every;
        let mut entries = Vec::new();

        let start = std::time::Instant::now();
        let mut at = 0;
        while at < trace.accesses.len() {
            at += run.replay_window(&trace.accesses[at..])?;
            if let Some(rate) = self.rate {
                std::thread::sleep((std::time::Duration::from_secs(at as u64) / rate).saturating_sub(start.elapsed()));
            }

            if at >= next_sample {
                next_sample = at + sample_every;
                entries.push(sampler.dbsize()? as f64);
                if let Some(pid) = pid {
                    run.result.peak_rss_bytes = run.result.peak_rss_bytes.max(usage::memory(pid)?.rss_bytes);
                }
                on_progress(at as u64);
            }
        }
        run.finish()?;

        let mut result = run.result;
        result.outcome.elapsed = start.elapsed();
        result.entries_mean = mean(&entries);
        if let Some(pid) = pid {
            result.peak_rss_bytes = result.peak_rss_bytes.max(usage::memory(pid)?.peak_rss_bytes);
        }
        Ok(result)
    }

    fn value_size_of(&self, access: &Access) -> usize {
        match (self.trace_sizes_max, access.size) {
            (Some(max), Some(size)) => (size as usize).clamp(1, max.max(1)),
            _ => self.value_size,
        }
    }
}

impl<'a> ReplayState<'a> {
    fn new(options: &'a LookAsideReplay<'a>, sampler: &Client) -> Result<Self> {
        if options.window == 0 || options.connections == 0 {
            return Err(BenchError::Usage("window and connections must be at least 1".to_owned()));
        }

        let connections = options.connections;
        let clients = (0..connections).map(|_| Client::connect(sampler.addr())).collect::<Result<_>>()?;
        let largest = options.value_size.max(options.trace_sizes_max.unwrap_or(0));
        let mut rng = fastrand::Rng::with_seed(1);
        let sizes = SizeRange { min: 0, max: largest };

        Ok(Self {
            options,
            clients,
            out: vec![Vec::new(); connections],
            sets: vec![0; connections],
            asked: vec![Vec::new(); connections],
            values: ValuePool::new(sizes, SizeSpread::Uniform, &mut rng),
            rng,
            result: ReplayResult::default(),
        })
    }

    /// Sends one batch of GETs, which ends after `window` accesses or before a repeated key. Returns its length.
    fn replay_window(&mut self, accesses: &[Access]) -> Result<usize> {
        let mut taken = 0;
        for access in accesses.iter().take(self.options.window) {
            let connection = hash_to_index(access.key, self.clients.len());
            if self.asked[connection].iter().any(|other| other.key == access.key) {
                break;
            }

            self.asked[connection].push(*access);
            self.out[connection].extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
            push_key(&mut self.out[connection], access.key);
            taken += 1;
        }

        self.exchange()?;
        Ok(taken)
    }

    /// Sends the requests queued in `out`, reads every reply, and queues a SET for each miss.
    fn exchange(&mut self) -> Result<()> {
        let start = std::time::Instant::now();
        for (client, out) in self.clients.iter_mut().zip(&mut self.out) {
            if !out.is_empty() {
                client.send(out)?;
                out.clear();
            }
        }

        for connection in 0..self.clients.len() {
            let sets = std::mem::take(&mut self.sets[connection]);
            let asked = std::mem::take(&mut self.asked[connection]);
            let mut missed = Vec::new();
            let mut seen = 0;
            let result = &mut self.result;

            self.clients[connection].receive(sets + asked.len(), |reply| {
                let get = seen >= sets;
                match reply {
                    Reply::Error(line) => {
                        result.outcome.count_error(line);
                        result.refused_sets += u64::from(!get);
                    }
                    Reply::Null if get => missed.push(asked[seen - sets]),
                    Reply::Value if get => result.hits += 1,
                    _ => {}
                }
                seen += 1;
            })?;

            self.result.outcome.requests += asked.len() as u64;
            self.result.outcome.latencies.record(start.elapsed().as_nanos() as u64, asked.len() as u64);
            for access in &missed {
                self.push_set(connection, access);
            }
        }
        Ok(())
    }

    fn push_set(&mut self, connection: usize, access: &Access) {
        let value = match self.options.values {
            [] => self.values.random_slice(self.options.value_size_of(access), &mut self.rng),
            real => real[hash_to_index(access.key, real.len())],
        };
        let out = &mut self.out[connection];
        out.extend_from_slice(b"*3\r\n$3\r\nSET\r\n");
        push_key(out, access.key);
        push_bulk_header(out, value.len());
        out.extend_from_slice(value);
        out.extend_from_slice(b"\r\n");
        self.sets[connection] += 1;
    }

    /// Sends the SETs for the misses of the last batch.
    fn finish(&mut self) -> Result<()> {
        self.exchange()
    }
}

/// Appends the key as a bulk string, zero-padded to 16 digits so that small and large numbers cost the same.
fn push_key(out: &mut Vec<u8>, key: u64) {
    let mut name = Vec::with_capacity(24);
    push_decimal(&mut name, key);
    let width = name.len().max(16);
    push_bulk_header(out, width);
    out.resize(out.len() + width - name.len(), b'0');
    out.extend_from_slice(&name);
    out.extend_from_slice(b"\r\n");
}

/// Hashes a key to a number below `count`, which scatters neighbouring keys.
pub(super) fn hash_to_index(key: u64, count: usize) -> usize {
    (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) as usize % count
}
