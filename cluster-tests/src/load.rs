//! Clients that send continuously, and remember what was acknowledged.

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rondache_protocol::resp::value::Value;
use tokio::task::JoinHandle;

use crate::{
    progress::Progress,
    wire::{Conn, WireError},
};

/// A client's results.
#[derive(Clone, Debug, Default)]
pub struct ClientResults {
    /// The number of replies that are not errors.
    pub answered: u64,
    /// The error messages, each with its count.
    pub errors: BTreeMap<String, u64>,
    /// The longest duration of a command.
    pub slowest: Duration,
    /// The name of the slowest command.
    pub slowest_command: &'static str,
    /// Acknowledged increments by counter.
    pub increments: BTreeMap<String, i64>,
    /// Acknowledged pushes by list.
    pub pushes: BTreeMap<String, i64>,
    /// The last acknowledged value of each key.
    pub values: BTreeMap<String, String>,
    /// Reads that did not find an acknowledged key, or returned another value.
    pub wrong: Vec<String>,
}

/// The format in the scenarios' reports.
impl fmt::Display for ClientResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "commands answered        {}", self.answered)?;
        writeln!(f, "errors                   {}", self.error_count())?;
        writeln!(f, "slowest command          {:?} ({})", self.slowest, self.slowest_command)?;
        write!(f, "wrong reads              {}", self.wrong.len())
    }
}

impl ClientResults {
    /// Writes up to 20 lines: first the errors, then the wrong reads, then the caller's lines in `others`.
    ///
    /// # Errors
    /// Writing to `f` fails.
    pub fn write_details(&self, f: &mut fmt::Formatter<'_>, others: &[String]) -> fmt::Result {
        let errors = self.errors.iter().map(|(error, count)| format!("{count} × {error}"));
        errors.chain(self.wrong.iter().chain(others).cloned()).take(20).try_for_each(|line| write!(f, "\n  {line}"))
    }

    /// The number of errors.
    pub fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Adds the results of another client.
    pub fn add(&mut self, other: Self) {
        self.answered += other.answered;
        for (error, count) in other.errors {
            *self.errors.entry(error).or_default() += count;
        }
        if other.slowest > self.slowest {
            self.slowest = other.slowest;
            self.slowest_command = other.slowest_command;
        }

        for (counter, count) in other.increments {
            *self.increments.entry(counter).or_default() += count;
        }
        for (list, count) in other.pushes {
            *self.pushes.entry(list).or_default() += count;
        }
        self.values.extend(other.values);
        self.wrong.extend(other.wrong);
    }

    fn record_error(&mut self, command: &'static str, error: &WireError) {
        *self.errors.entry(format!("{command}: {error}")).or_default() += 1;
    }
}

/// The running clients.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    progress: Arc<Progress>,
    clients: Vec<JoinHandle<ClientResults>>,
}

impl Load {
    /// Starts `clients` clients per address. Each has one command in flight: SET, GET, INCR, LPUSH, HSET, DEL in turn,
    /// on its own keys in all slots. It checks the values that it reads.
    pub fn start(addrs: &[SocketAddr], clients: usize) -> Self {
        Self::start_with_key_prefix("", addrs, clients)
    }

    /// As [`Load::start`], with keys that differ from those of a load with another `name`.
    pub fn start_with_key_prefix(name: &str, addrs: &[SocketAddr], clients: usize) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let progress = Arc::new(Progress::new(addrs.len() * clients));
        let of = |addr: SocketAddr, keys: String| {
            let stop = stop.clone();
            let progress = progress.clone();
            tokio::spawn(async move {
                let seen = run_mixed_workload(addr, keys, stop, &progress).await;
                progress.record_client_end();
                seen
            })
        };

        let clients = addrs.iter().flat_map(|&addr| (0..clients).map(move |index| (addr, index)));
        let clients = clients.map(|(addr, index)| of(addr, format!("{name}{addr}-{index}"))).collect();
        Self { stop, progress, clients }
    }

    /// Waits for `answers` more replies, or until all clients have ended.
    pub async fn wait_for_replies(&self, answers: u64) {
        self.progress.wait_for_steps(answers).await;
    }

    /// Stops the clients after their present commands, and returns the results.
    pub async fn finish(self) -> ClientResults {
        self.stop.store(true, Ordering::Relaxed);
        let mut seen = ClientResults::default();
        for client in self.clients {
            match client.await {
                Ok(of_one) => seen.add(of_one),
                Err(error) => *seen.errors.entry(format!("a client panicked: {error}")).or_default() += 1,
            }
        }
        seen
    }
}

/// The number of keys per client, which it uses again and again.
const KEYS_PER_CLIENT: u64 = 2000;

async fn run_mixed_workload(
    addr: SocketAddr,
    name: String,
    stop: Arc<AtomicBool>,
    progress: &Progress,
) -> ClientResults {
    let mut seen = ClientResults::default();
    let mut conn = match Conn::open(addr).await {
        Ok(conn) => conn,
        Err(error) => {
            seen.record_error("connect", &error);
            return seen;
        }
    };

    let mut round: u64 = 0;
    while !stop.load(Ordering::Relaxed) {
        progress.pace().await;
        round += 1;
        let at = round / 6 % KEYS_PER_CLIENT;
        let command = ["SET", "GET", "INCR", "LPUSH", "HSET", "DEL"][(round % 6) as usize];

        let began = Instant::now();
        let result = send_and_record(&mut conn, &mut seen, command, &name, at, round).await;
        let took = began.elapsed();
        if took > seen.slowest {
            seen.slowest = took;
            seen.slowest_command = command;
        }
        progress.record_step();

        match result {
            Ok(()) => seen.answered += 1,
            Err(error) => {
                seen.record_error(command, &error);
                if !matches!(error, WireError::Refused(_)) {
                    // A broken connection is one error, and ends this client.
                    return seen;
                }
            }
        }
    }
    seen
}

async fn send_and_record(
    conn: &mut Conn,
    seen: &mut ClientResults,
    command: &'static str,
    name: &str,
    at: u64,
    round: u64,
) -> Result<(), WireError> {
    let key = |family: &str| format!("{family}:{name}:{at}");
    match command {
        "SET" => {
            let key = key("value");
            let value = format!("{round}");
            conn.call(&[b"SET", key.as_bytes(), value.as_bytes()]).await?;
            seen.values.insert(key, value);
        }
        "GET" => {
            let key = key("value");
            let reply = conn.call(&[b"GET", key.as_bytes()]).await?;
            let expected = seen.values.get(&key).map(String::as_bytes);
            if reply.as_bytes() != expected {
                seen.wrong.push(format!("{key}: {reply:?} instead of {expected:?}"));
            }
        }
        "INCR" => {
            let key = key("counter");
            conn.call(&[b"INCR", key.as_bytes()]).await?;
            *seen.increments.entry(key).or_default() += 1;
        }
        "LPUSH" => {
            let key = key("list");
            conn.call(&[b"LPUSH", key.as_bytes(), b"element"]).await?;
            *seen.pushes.entry(key).or_default() += 1;
        }
        "HSET" => {
            let key = key("hash");
            conn.call(&[b"HSET", key.as_bytes(), b"field", b"value"]).await?;
        }
        _ => {
            let key = key("gone");
            conn.call(&[b"DEL", key.as_bytes()]).await?;
        }
    }
    Ok(())
}

/// Writes `count` keys `prefix:0 …`, whose values follow from their names, with deep pipelines.
///
/// # Errors
/// A write fails.
pub async fn fill(addr: SocketAddr, prefix: &str, count: u64, value_len: usize) -> Result<(), WireError> {
    const DEPTH: u64 = 200;

    let mut conn = Conn::open(addr).await?;
    let mut next = 0;
    while next < count {
        let end = (next + DEPTH).min(count);
        conn.send(|out| {
            for index in next..end {
                let key = format!("{prefix}:{index}");
                let value = value_of(index, value_len);
                crate::wire::push_request(out, &[b"SET", key.as_bytes(), value.as_bytes()]);
            }
        })
        .await?;

        for _ in next..end {
            if let Value::Error(text) = conn.read().await? {
                return Err(WireError::Refused(String::from_utf8_lossy(&text).into_owned()));
            }
        }
        next = end;
    }
    Ok(())
}

/// The number of keys written by [`fill`] that are missing or have another value.
///
/// # Errors
/// A read fails.
pub async fn count_missing_or_changed(
    addr: SocketAddr,
    prefix: &str,
    count: u64,
    value_len: usize,
) -> Result<u64, WireError> {
    const DEPTH: u64 = 200;

    let mut conn = Conn::open(addr).await?;
    let mut next = 0;
    let mut wrong = 0;
    while next < count {
        let end = (next + DEPTH).min(count);
        conn.send(|out| {
            for index in next..end {
                crate::wire::push_request(out, &[b"GET", format!("{prefix}:{index}").as_bytes()]);
            }
        })
        .await?;

        for index in next..end {
            let reply = conn.read().await?;
            if let Value::Error(text) = &reply {
                return Err(WireError::Refused(String::from_utf8_lossy(text).into_owned()));
            }
            wrong += u64::from(reply.as_bytes() != Some(value_of(index, value_len).as_bytes()));
        }
        next = end;
    }
    Ok(wrong)
}

fn value_of(index: u64, len: usize) -> String {
    let mut value = format!("{index}:");
    value.extend(std::iter::repeat_n('x', len.saturating_sub(value.len())));
    value
}

/// Compares counters, strings and the lengths of lists with the acknowledged writes. Returns the differences.
///
/// # Errors
/// A read fails.
pub async fn mismatches_with_acknowledged(addr: SocketAddr, seen: &ClientResults) -> Result<Vec<String>, WireError> {
    let mut conn = Conn::open(addr).await?;
    let mut found = Vec::new();

    for (counter, &acknowledged) in &seen.increments {
        let reply = conn.call(&[b"GET", counter.as_bytes()]).await?;
        let value = reply.as_bytes().and_then(|text| std::str::from_utf8(text).ok()?.parse::<i64>().ok());
        if value != Some(acknowledged) {
            found.push(format!("{counter}: {value:?} after {acknowledged} acknowledged increments"));
        }
    }

    for (list, &acknowledged) in &seen.pushes {
        let reply = conn.call(&[b"LLEN", list.as_bytes()]).await?;
        if reply != Value::Integer(acknowledged) {
            found.push(format!("{list}: {reply:?} after {acknowledged} acknowledged pushes"));
        }
    }

    for (key, value) in &seen.values {
        let reply = conn.call(&[b"GET", key.as_bytes()]).await?;
        if reply.as_bytes() != Some(value.as_bytes()) {
            found.push(format!("{key}: {reply:?} instead of {value:?}"));
        }
    }

    Ok(found)
}
