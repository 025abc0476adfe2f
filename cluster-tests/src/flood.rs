//! Clients that send as fast as they get replies, with deep pipelines. Together they saturate all CPUs.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rondache_protocol::resp::value::Value;
use tokio::task::JoinHandle;

use crate::wire::{Conn, WireError, push_request};

/// Requests in flight per connection.
const PIPELINE_DEPTH: u64 = 64;
const KEYS: u64 = 100_000;
const VALUE: [u8; 64] = [b'v'; 64];

/// The clients' results.
#[derive(Clone, Debug, Default)]
pub struct FloodStats {
    /// The number of replies that are not errors.
    pub answered: u64,
    /// The number of errors, including broken connections.
    pub errors: u64,
    /// The first error's text.
    pub first_error: Option<String>,
}

impl FloodStats {
    fn record_error(&mut self, error: impl ToString) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| error.to_string());
    }
}

/// The running clients.
#[derive(Debug)]
pub struct Flood {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<FloodStats>>,
}

impl Flood {
    /// Starts `clients` clients per address. Half of their requests are SET and half GET, spread over all slots.
    pub fn start(addrs: &[SocketAddr], clients: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let all = addrs.iter().flat_map(|&addr| (0..clients as u64).map(move |seed| (addr, seed)));
        Self { clients: all.map(|(addr, seed)| tokio::spawn(run_client(addr, seed, stop.clone()))).collect(), stop }
    }

    /// Stops the clients after their present requests, and returns the results.
    pub async fn finish(self) -> FloodStats {
        self.stop.store(true, Ordering::Relaxed);

        let mut all = FloodStats::default();
        for client in self.clients {
            match client.await {
                Ok(seen) => {
                    all.answered += seen.answered;
                    all.errors += seen.errors;
                    all.first_error = all.first_error.or(seen.first_error);
                }
                Err(error) => all.record_error(error),
            }
        }
        all
    }
}

async fn run_client(addr: SocketAddr, seed: u64, stop: Arc<AtomicBool>) -> FloodStats {
    let mut seen = FloodStats::default();
    if let Err(error) = send_pipelines(addr, seed, &stop, &mut seen).await {
        seen.record_error(error);
    }
    seen
}

async fn send_pipelines(
    addr: SocketAddr,
    seed: u64,
    stop: &AtomicBool,
    seen: &mut FloodStats,
) -> Result<(), WireError> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut conn = Conn::open(addr).await?;

    while !stop.load(Ordering::Relaxed) {
        conn.send(|out| {
            for _ in 0..PIPELINE_DEPTH {
                let key = format!("flood:{}", rng.u64(..KEYS));
                if rng.bool() {
                    push_request(out, &[b"SET", key.as_bytes(), &VALUE]);
                } else {
                    push_request(out, &[b"GET", key.as_bytes()]);
                }
            }
        })
        .await?;

        for _ in 0..PIPELINE_DEPTH {
            match conn.read().await? {
                Value::Error(text) => seen.record_error(String::from_utf8_lossy(&text)),
                _ => seen.answered += 1,
            }
        }
    }
    Ok(())
}
