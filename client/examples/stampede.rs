//! A web service in front of a simulated slow table. Measures how many queries the table gets when cached values
//! expire, for three ways of caching: a simple cache, a cache with random TTLs, and all protections of a [`Table`].
//!
//! ```text
//! cargo run --release -p rondache-client --example stampede [-- --nodes host:port,…]
//! ```
//!
//! All products are cached at the same moment, for two seconds. Then 5,000 HTTP requests arrive per second. Half of
//! them are for the same product. Each way is measured for five seconds.
#![allow(clippy::print_stdout, reason = "an example prints its figures")]

mod support;

use std::{
    net::SocketAddr,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use parking_lot::Mutex;
use rondache_client::{
    Client,
    cache::{Cache, Table},
};
use support::{Error, Nodes, quantiles};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{interval, sleep},
};

const PRODUCTS: u32 = 200;
const HOT_PRODUCT_ID: u32 = 1;
const TTL: Duration = Duration::from_secs(2);
const QUERY_TIME: Duration = Duration::from_millis(50);
const MEASURED_FOR: Duration = Duration::from_secs(5);
const CONNECTIONS: u32 = 250;
const REQUESTS_PER_S: u32 = 5_000;
/// The length of the intervals in which queries are counted, to find the one with the most.
const QUERY_COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// The ways of caching. Each has its own HTTP path.
const CACHING_STRATEGIES: [&str; 3] = ["naive", "jitter", "shield"];

/// Stands for a slow table, and counts its queries.
struct Origin {
    began: Mutex<Instant>,
    parts: Vec<AtomicUsize>,
    hot: AtomicUsize,
}

struct Service {
    origin: Arc<Origin>,
    client: Client,
    names: Table<u32, Option<String>, std::io::Error>,
}

#[tokio::main]
async fn main() -> ExitCode {
    support::run(&["--nodes"], compare_strategies()).await
}

async fn compare_strategies() -> Result<(), Error> {
    let nodes = Nodes::from_args_or_start()?;
    let client = nodes.client_builder().build().await?;
    let origin = Arc::new(Origin::new());
    let database = Arc::clone(&origin);
    let names = Cache::new(client.clone()).table("shield", TTL).loader(move |id| Arc::clone(&database).query(id));
    let service = Arc::new(Service { origin, client, names });

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    let app = Router::new()
        .route("/naive/{id}", get(get_with_fixed_ttl))
        .route("/jitter/{id}", get(get_with_jittered_ttl))
        .route("/shield/{id}", get(get_through_table))
        .with_state(Arc::clone(&service));
    tokio::spawn(async move { axum::serve(listener, app).await });

    println!("nodes: {}; {REQUESTS_PER_S} requests/s, half of them for one product; TTL {TTL:?}", nodes.describe());
    println!(
        "        requests   queries   worst {QUERY_COUNT_INTERVAL:?}   of the hot key   median       p99          slowest"
    );

    for way in CACHING_STRATEGIES {
        warm_cache(addr, way).await?;
        service.origin.reset();
        let mut times = generate_load(addr, way).await?;

        let requests = times.len();
        let [median, p99, slowest] = quantiles(&mut times, [0.5, 0.99, 1.0]);
        let [queries, worst, hot] = service.origin.total_peak_and_hot_queries();
        println!(
            "{way:<7} {requests:>8} {queries:>9} {worst:>13} {hot:>16}   {:<12} {:<12} {:?}",
            format!("{median:.2?}"),
            format!("{p99:.2?}"),
            slowest
        );
    }

    let counts = service.names.metrics().counts;
    println!("the shield counted: {counts:?}");
    Ok(())
}

impl Origin {
    fn new() -> Self {
        let parts = (0..600).map(|_| AtomicUsize::new(0)).collect();
        let began = Mutex::new(Instant::now());
        Self { began, parts, hot: AtomicUsize::new(0) }
    }

    /// Queries the table. This is as slow as a join over large tables.
    async fn query(self: Arc<Self>, id: u32) -> Result<Option<String>, std::io::Error> {
        let part = self.began.lock().elapsed().as_millis() / QUERY_COUNT_INTERVAL.as_millis();
        if let Some(part) = self.parts.get(part as usize) {
            part.fetch_add(1, Ordering::Relaxed);
        }
        self.hot.fetch_add(usize::from(id == HOT_PRODUCT_ID), Ordering::Relaxed);
        sleep(QUERY_TIME).await;
        Ok((id < PRODUCTS).then(|| format!("product number {id}")))
    }

    fn reset(&self) {
        self.parts.iter().chain([&self.hot]).for_each(|count| count.store(0, Ordering::Relaxed));
        *self.began.lock() = Instant::now();
    }

    /// Returns the number of queries: in total, in the worst interval, and for the hot product.
    fn total_peak_and_hot_queries(&self) -> [usize; 3] {
        let parts = || self.parts.iter().map(|part| part.load(Ordering::Relaxed));
        [parts().sum(), parts().max().unwrap_or(0), self.hot.load(Ordering::Relaxed)]
    }
}

impl Service {
    /// Plain cache-aside: GET, and after a miss query the table and SET.
    async fn look_aside(&self, key: String, id: u32, ttl: Duration) -> Result<Option<String>, Error> {
        if let Some(name) = self.client.get::<Option<String>>(key.as_str()).await? {
            return Ok(Some(name));
        }
        let name = Arc::clone(&self.origin).query(id).await?;
        if let Some(name) = &name {
            self.client.set_for(key.as_str(), name.as_str(), ttl).await?;
        }
        Ok(name)
    }
}

async fn get_with_fixed_ttl(State(service): State<Arc<Service>>, Path(id): Path<u32>) -> Result<String, StatusCode> {
    to_http_response(service.look_aside(format!("naive:{id}"), id, TTL).await)
}

async fn get_with_jittered_ttl(State(service): State<Arc<Service>>, Path(id): Path<u32>) -> Result<String, StatusCode> {
    let ttl = TTL.mul_f64(1.0 - 0.1 * fastrand::f64());
    to_http_response(service.look_aside(format!("jitter:{id}"), id, ttl).await)
}

async fn get_through_table(State(service): State<Arc<Service>>, Path(id): Path<u32>) -> Result<String, StatusCode> {
    to_http_response(service.names.get(&id).await.map_err(Into::into))
}

fn to_http_response(name: Result<Option<String>, Error>) -> Result<String, StatusCode> {
    match name {
        Ok(Some(name)) => Ok(name),
        Ok(None) => Err(StatusCode::NOT_FOUND),
        Err(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
    }
}

/// Requests every product once, all at the same time, as after a deployment.
async fn warm_cache(addr: SocketAddr, way: &'static str) -> Result<(), Error> {
    let mut asking = JoinSet::new();
    for id in 0..PRODUCTS {
        asking.spawn(async move { HttpClient::connect(addr).await?.get(way, id).await });
    }
    while let Some(asked) = asking.join_next().await {
        asked??;
    }
    Ok(())
}

/// Sends requests at a constant rate, and returns how long each took.
async fn generate_load(addr: SocketAddr, way: &'static str) -> Result<Vec<Duration>, Error> {
    let until = Instant::now() + MEASURED_FOR;
    let mut users = JoinSet::new();
    for number in 0..CONNECTIONS {
        users.spawn(async move {
            let mut http = HttpClient::connect(addr).await?;
            // The connections start at different times. Otherwise all would send their requests at the same moment.
            sleep(Duration::from_secs(1) * number / REQUESTS_PER_S).await;

            let mut pace = interval(Duration::from_secs(1) * CONNECTIONS / REQUESTS_PER_S);
            let mut times = Vec::new();
            while Instant::now() < until {
                pace.tick().await;
                let id = if fastrand::bool() { HOT_PRODUCT_ID } else { fastrand::u32(..PRODUCTS) };
                let asked_at = Instant::now();
                http.get(way, id).await?;
                times.push(asked_at.elapsed());
            }
            Ok::<_, Error>(times)
        });
    }

    let mut times = Vec::new();
    while let Some(user) = users.join_next().await {
        times.append(&mut user??);
    }
    Ok(times)
}

/// A minimal HTTP client for this service.
struct HttpClient {
    stream: TcpStream,
    reply: Vec<u8>,
}

impl HttpClient {
    async fn connect(addr: SocketAddr) -> Result<Self, Error> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, reply: vec![0; 4096] })
    }

    async fn get(&mut self, way: &str, id: u32) -> Result<(), Error> {
        let request = format!("GET /{way}/{id} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        self.stream.write_all(request.as_bytes()).await?;
        let mut filled = 0;
        while !is_response_complete(&self.reply[..filled]) {
            match self.stream.read(&mut self.reply[filled..]).await? {
                0 => return Err("the service closed the connection, or its reply is too long".into()),
                read => filled += read,
            }
        }
        let is_ok = self.reply.starts_with(b"HTTP/1.1 200");
        if is_ok { Ok(()) } else { Err(String::from_utf8_lossy(&self.reply[..filled]).into_owned().into()) }
    }
}

/// Whether the reply and its body have arrived completely.
fn is_response_complete(reply: &[u8]) -> bool {
    let Some(head) = reply.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
        return false;
    };
    let text = String::from_utf8_lossy(&reply[..head]).to_ascii_lowercase();
    let body = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
    reply.len() >= head + 4 + body.unwrap_or(0)
}
