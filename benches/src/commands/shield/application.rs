//! The application and its database.
//!
//! The application is a script with ordinary libraries, which gets its plan as JSON. Its readers GET a random page; after
//! nil they query PostgreSQL and SET the page. Its writers change a row, and then DEL or SET the page. Each row has one
//! writer, because no cache can know the order of two writers that SET.
//!
//! Each line of the script's input says whether the writers work. The script replies with a [`Sample`].

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use clap::ValueEnum;

use super::{ShieldArgs, server_error};
use crate::error::{Context, Result};
use crate::proc::guard;

pub(super) const ORIGIN_CONNECTIONS: u32 = 20;
pub(super) const QUERY_MS: u32 = 50;
const READERS: u32 = 200;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The application's language.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Language {
    /// `node`, with ioredis and pg
    Node,
    /// `python3`, with redis and psycopg
    Python,
}

/// The application's work.
#[derive(Debug, Clone, Copy)]
pub(super) struct ApplicationPlan {
    pub(super) keys: u32,
    pub(super) ttl_s: u32,
    /// The number of writers. Each writes ten times a second.
    pub(super) writers: u32,
}

/// The application's counters since the previous sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The time since the application was ready.
    pub(super) at_s: f64,
    pub(super) hits: u64,
    /// Hits that took more than half as long as a database query, presumably waiting for another client's load.
    pub(super) held: u64,
    pub(super) loads: u64,
    pub(super) errors: u64,
    pub(super) writes: u64,
    /// The largest number of loads that ran or waited for a connection.
    pub(super) queue: u64,
    /// Writers that have not paused.
    pub(super) writers: u64,
}

/// The running script. Dropping it ends it.
pub(super) struct Application {
    pid: u32,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    began: Instant,
    pub(super) is_writing: bool,
    pub(super) samples: Vec<Sample>,
}

impl Application {
    /// Starts the script, and waits until it has its connections.
    pub(super) fn start(args: &ShieldArgs, plan: ApplicationPlan, ports: &[u16]) -> Result<Self> {
        let plan = serde_json::json!({
            "ports": ports, "keys": plan.keys, "ttl_s": plan.ttl_s, "held_ms": QUERY_MS / 2,
            "readers": READERS, "read_interval_ms": f64::from(1000 * READERS) / f64::from(args.rate),
            "writers": plan.writers, "write_interval_ms": 100,
            "connections": args.connections, "origin_connections": ORIGIN_CONNECTIONS,
            "select": format!("SELECT version, pg_sleep({QUERY_MS} / 1000.0) FROM rondache_bench WHERE id = $1"),
            "update": "UPDATE rondache_bench SET version = version + 1 WHERE id = $1 RETURNING version",
        });

        let (program, flag, script) = match args.language {
            Language::Node => ("node", "-e", include_str!("application.js")),
            Language::Python => ("python3", "-c", include_str!("application.py")),
        };
        let mut command = Command::new(program);
        command.args([flag, script, &plan.to_string()]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context(|| format!("starting {program}"))?;
        let (input, output) =
            child.stdin.take().zip(child.stdout.take()).ok_or_else(|| server_error(program, "no pipes"))?;

        let pid = guard::register(child);
        let output = BufReader::new(output);
        let mut application = Self { pid, input, output, began: Instant::now(), is_writing: true, samples: Vec::new() };
        application.sample()?;
        application.samples.clear();
        application.began = Instant::now();
        Ok(application)
    }

    /// The time since the application was ready.
    pub(super) fn elapsed_s(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    /// Takes the next sample.
    pub(super) fn sample(&mut self) -> Result<Sample> {
        let into_interval_ns = self.began.elapsed().as_nanos() % SAMPLE_INTERVAL.as_nanos();
        std::thread::sleep(SAMPLE_INTERVAL - Duration::from_nanos(into_interval_ns as u64));

        let mut line = String::new();
        writeln!(self.input, "{}", if self.is_writing { "write" } else { "pause" })
            .and_then(|()| self.output.read_line(&mut line))
            .context(|| "reading the application's counters".into())?;

        let counts: serde_json::Value = serde_json::from_str(&line)
            .map_err(|_| server_error("application", "it has ended: see its message above"))?;
        let [hits, held, loads, errors, writes, queue, writers] =
            ["hits", "held", "loads", "errors", "writes", "queue", "writers"]
                .map(|name| counts[name].as_u64().unwrap_or(0));
        let sample = Sample { at_s: self.elapsed_s(), hits, held, loads, errors, writes, queue, writers };
        self.samples.push(sample);
        Ok(sample)
    }

    /// Takes samples for some time, and returns them.
    pub(super) fn sample_for(&mut self, seconds: f64) -> Result<&[Sample]> {
        let first = self.samples.len();
        let until_s = self.elapsed_s() + seconds;
        while self.sample()?.at_s < until_s {}
        Ok(&self.samples[first..])
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        guard::kill(self.pid);
    }
}

/// Creates the table anew. All rows have version 0.
pub(super) fn create_rows(count: u32) -> Result<()> {
    psql(&format!(
        "DROP TABLE IF EXISTS rondache_bench;
         CREATE UNLOGGED TABLE rondache_bench (id int PRIMARY KEY, version int);
         INSERT INTO rondache_bench SELECT generate_series(0, {count} - 1), 0"
    ))
    .map(drop)
}

/// The version of each row, a line for each.
pub(super) fn row_versions() -> Result<String> {
    psql("SELECT version FROM rondache_bench ORDER BY id")
}

fn psql(statements: &str) -> Result<String> {
    let output = Command::new("psql").args(["-XAtc", statements]).output().context(|| "starting psql".into())?;
    if !output.status.success() {
        return Err(server_error("PostgreSQL", &String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
