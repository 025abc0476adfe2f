//! The matrix: measures every combination of client kind, event and load time.
//!
//! Each combination (a *cell*) has its own key, shield rule and hundred callers. They all read at once, twice a second,
//! unless they are still loading. A sleep simulates the origin. Cells with the same load time run together.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use clap::ValueEnum;
use redis::aio::MultiplexedConnection;
use redis::cmd;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::cache::CacheServers;
use super::callers::{CALLERS, Callers, ClientKind, Fallible, Origin, connect};
use super::server_error;
use crate::error::{Context, Result};
use crate::output::{Table, print_note};
use crate::proc::ServerSpec;
use crate::proc::server::Dialect;

const READ_WAVE_INTERVAL: Duration = Duration::from_millis(500);
/// How many times the writer changes the origin's row, deletes the key, and changes the row again during the reload.
const WRITE_ROUNDS: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum KeyEvent {
    Cold,
    Deleted,
    Expired,
    Absent,
    /// The value has expired, and loads fail. The rule has `STALE 5m`.
    OriginDown,
    WritersDel,
    WritersSet,
}

#[derive(Clone, Copy)]
struct Cell {
    kind: ClientKind,
    event: KeyEvent,
    load_time: Duration,
    is_shielded: bool,
}

/// The measurements for one combination of client kind, event and load time.
#[derive(Default)]
struct CellStats {
    loads: u64,
    /// Requests that ended with an error.
    failures: u64,
    /// The duration of the slowest request, minus the time of one load. Requests of the first second are ignored.
    delay: Duration,
    /// Whether a caller got an outdated value three `LEASE`s after the last write.
    saw_outdated_value: bool,
}

/// Measures all servers. Returns a table for each load time.
pub(super) fn compare(servers: &[ServerSpec], loads_ms: &[u64]) -> Result<Vec<Table>> {
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    let runtime = tokio::runtime::Runtime::new().context(|| "starting a runtime".into())?;

    let mut tables = Vec::new();
    for load_ms in loads_ms {
        let mut results = Vec::new();
        for spec in servers {
            print_note(&format!("Loads of {load_ms} ms: {}", spec.name));
            let cache = CacheServers::start(spec, "")?;
            let addrs = cache.ports().into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
            let cells = run_all_cells(addrs, Duration::from_millis(*load_ms), spec.dialect == Dialect::Rondache);
            results.push(runtime.block_on(cells).map_err(|error| server_error(&spec.name, &error.to_string()))?);
        }

        let names: Vec<&str> = servers.iter().map(|spec| spec.name.as_str()).collect();
        tables.push(results_table(format!("Loads of {load_ms} ms: loads behind {}", names.join(" / ")), &results));
    }
    Ok(tables)
}

fn variant_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().unwrap_or_default().get_name().to_owned()
}

fn results_table(title: String, results: &[Vec<CellStats>]) -> Table {
    let events = KeyEvent::value_variants();
    let columns: Vec<String> = ["client".to_owned()].into_iter().chain(events.iter().map(variant_name)).collect();
    let mut table = Table::new(title, &Vec::from_iter(columns.iter().map(String::as_str)));
    for (row, kind) in ClientKind::value_variants().iter().enumerate() {
        let cells = events.iter().enumerate().map(|(column, event)| {
            let of_servers = results.iter().map(|cells| cells[row * events.len() + column].describe(*event));
            Vec::from_iter(of_servers).join(" / ").into()
        });
        table.push_row([variant_name(kind).into()].into_iter().chain(cells).collect());
    }
    table
}

impl CellStats {
    fn describe(&self, event: KeyEvent) -> String {
        let remarks = [
            self.saw_outdated_value.then(|| " wrong".to_owned()),
            (self.failures > 0).then(|| format!(" ({} fail)", self.failures)),
            (event == KeyEvent::Absent && self.delay.as_millis() > 50)
                .then(|| format!(" (+{} ms)", self.delay.as_millis())),
        ];
        self.loads.to_string() + &String::from_iter(remarks.into_iter().flatten())
    }
}

/// Runs every combination of client kind and event at once. Returns the results ordered by kind, then by event.
async fn run_all_cells(addrs: Vec<SocketAddr>, load_time: Duration, is_shielded: bool) -> Fallible<Vec<CellStats>> {
    let mut prepared = Vec::new();
    let mut control = connect(addrs[0]).await?;
    for kind in ClientKind::value_variants() {
        for event in KeyEvent::value_variants() {
            let prefix = format!("cell{}:", prepared.len());
            if is_shielded {
                let stale = if *event == KeyEvent::OriginDown { "5m" } else { "0" };
                cmd("SHIELD").arg(&["SET", &prefix, "WAIT", "800ms", "STALE", stale]).exec_async(&mut control).await?;
            }

            let kind = if *kind == ClientKind::Recipe && !is_shielded { ClientKind::Shared } else { *kind };
            let callers = Arc::new(Callers::connect(kind, &addrs, format!("{prefix}other")).await?);
            prepared.push((Cell { kind, event: *event, load_time, is_shielded }, prefix + "key", callers));
        }
    }

    // Start the test cases at staggered times, so that their bursts of reads do not coincide.
    let began = Instant::now() + READ_WAVE_INTERVAL;
    let step = READ_WAVE_INTERVAL / prepared.len() as u32;
    let spawn = |(nth, (cell, key, callers)): (u32, (Cell, _, _))| {
        tokio::spawn(cell.run(key, callers, control.clone(), began + step * nth))
    };

    let mut results = Vec::new();
    for task in Vec::from_iter((0..).zip(prepared).map(spawn)) {
        results.push(task.await??);
    }
    Ok(results)
}

impl Cell {
    /// The time between two rounds of writes: a multiple of the read interval, long enough for a load to finish.
    fn write_round_duration(self) -> Duration {
        READ_WAVE_INTERVAL * (self.load_time.div_duration_f64(READ_WAVE_INTERVAL) as u32 + 2)
    }

    /// How long the callers read.
    fn duration(self) -> Duration {
        let lease = (2 * self.load_time).max(Duration::from_secs(3));
        self.write_round_duration() * WRITE_ROUNDS + 3 * lease + 4 * READ_WAVE_INTERVAL
    }

    async fn run(
        self,
        key: String,
        callers: Arc<Callers>,
        control: MultiplexedConnection,
        at: Instant,
    ) -> Fallible<CellStats> {
        let origin = Arc::new(Origin { load_time: self.load_time, ..Origin::default() });
        sleep_until(at).await;
        origin.is_absent.store(self.event == KeyEvent::Absent, Relaxed);

        // Warm up with one load, unless the event needs a cold or absent key.
        if !matches!(self.event, KeyEvent::Cold | KeyEvent::Absent) {
            callers.get_or_load(0, &key, &origin).await?;
            origin.loads.store(0, Relaxed);
        }

        let began = at + self.write_round_duration() + Duration::from_secs(3);
        let mut tasks = JoinSet::new();
        for caller in 0..CALLERS {
            tasks.spawn(self.run_caller(caller, key.clone(), callers.clone(), origin.clone(), began));
        }
        self.trigger_event(&key, &callers, &origin, control, began).await?;

        let mut all = CellStats::default();
        for seen in tasks.join_all().await {
            all.failures += seen.failures;
            all.delay = all.delay.max(seen.delay);
            all.saw_outdated_value |= seen.saw_outdated_value;
        }
        Ok(CellStats { loads: origin.loads.load(Relaxed), ..all })
    }

    async fn trigger_event(
        self,
        key: &str,
        callers: &Callers,
        origin: &Origin,
        mut control: MultiplexedConnection,
        began: Instant,
    ) -> Fallible<()> {
        let before = Duration::from_millis(50);
        sleep_until(began - before).await;
        origin.is_down.store(self.event == KeyEvent::OriginDown, Relaxed);

        match self.event {
            KeyEvent::Cold | KeyEvent::Absent => {}
            KeyEvent::Deleted => cmd("DEL").arg(key).exec_async(&mut control).await?,
            KeyEvent::Expired => cmd("PEXPIRE").arg(key).arg(10_000).exec_async(&mut control).await?,
            KeyEvent::OriginDown => cmd("PEXPIRE").arg(key).arg(1).exec_async(&mut control).await?,
            KeyEvent::WritersDel | KeyEvent::WritersSet => {
                for round in 0..WRITE_ROUNDS {
                    sleep_until(began + self.write_round_duration() * round - before).await;
                    origin.version.fetch_add(1, Relaxed);
                    cmd("DEL").arg(key).exec_async(&mut control).await?;

                    sleep(before + self.load_time / 2).await;
                    let version = origin.version.fetch_add(1, Relaxed) + 1;
                    match self.event {
                        KeyEvent::WritersSet => callers.store(0, key, &format!("{version} written")).await?,
                        _ => cmd("DEL").arg(key).exec_async(&mut control).await?,
                    }
                }
            }
        }
        Ok(())
    }

    async fn run_caller(
        self,
        caller: usize,
        key: String,
        callers: Arc<Callers>,
        origin: Arc<Origin>,
        began: Instant,
    ) -> CellStats {
        let mut seen = CellStats::default();
        let end = began + self.duration();
        for wave in (0..).map(|nth| began + READ_WAVE_INTERVAL * nth).take_while(|wave| *wave < end) {
            if wave + READ_WAVE_INTERVAL / 2 < Instant::now() {
                continue;
            }

            sleep_until(wave).await;
            let asked = Instant::now();
            match callers.get_or_load(caller, &key, &origin).await {
                Ok(Some(value)) if wave + 4 * READ_WAVE_INTERVAL >= end => {
                    seen.saw_outdated_value |= !value.starts_with(&format!("{} ", origin.version.load(Relaxed)));
                }
                Ok(_) => {}
                Err(_) => seen.failures += 1,
            }

            // Record delays only for clients that the server blocks. `Recipe` and `Rust` wait in their own process
            // instead.
            let holds_connection = !matches!(self.kind, ClientKind::Recipe | ClientKind::Rust);
            if self.is_shielded && holds_connection && wave >= began + 2 * READ_WAVE_INTERVAL {
                seen.delay = seen.delay.max(asked.elapsed().saturating_sub(self.load_time));
            }
        }
        seen
    }
}
