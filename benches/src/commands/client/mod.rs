//! `rondache-bench client`: what the Rust client costs, and what its callers notice, on a cluster of three real nodes.
//!
//! | case | what is measured |
//! |---|---|
//! | `throughput` | GET and the hit of a table, from many tasks: requests a second and CPU per request, against redis-rs |
//! | `local` | hits of local memory, and the delay until it shows a write that another client made |
//! | `kill` | errors and the slowest call of idempotent commands while a node is killed |

mod cluster;
mod death;
mod drivers;
mod local;
mod throughput;
pub mod worker;

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::error::{BenchError, Result};
use crate::output::{self, Format, Table};

/// A measured operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Case {
    /// CPU and throughput against other clients
    Throughput,
    /// Hits and staleness of local memory
    Local,
    /// Calls while a node is killed
    Kill,
}

/// Arguments of `client`.
#[derive(Debug, Clone, Args)]
pub struct ClientArgs {
    /// Operations to measure; all by default
    #[arg(value_enum)]
    cases: Vec<Case>,
    /// This project's server
    #[arg(long, default_value = "target/dist/rondache")]
    rondache: PathBuf,
    /// Tasks that share a client
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// Threads of a client's runtime
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Requests a round
    #[arg(long, default_value_t = 500_000)]
    requests: u64,
    /// Rounds in which all clients take their turn
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Bytes of a value
    #[arg(long, default_value_t = 64)]
    value_size: usize,
    /// Report format
    #[arg(long, value_enum, default_value_t)]
    output: Format,
}

/// Runs the subcommand.
///
/// # Errors
/// A cluster that does not come together, or a client that fails.
pub fn run(args: &ClientArgs) -> Result<()> {
    let all = [Case::Throughput, Case::Local, Case::Kill];
    let cases = if args.cases.is_empty() { &all[..] } else { &args.cases };
    let mut tables: Vec<Table> = Vec::new();
    for case in cases {
        // Each case has a cluster of its own, so that no data of another case is left in it.
        tables.push(match case {
            Case::Throughput => throughput::measure(args)?,
            Case::Local => local::measure(args)?,
            Case::Kill => death::measure(args)?,
        });
    }
    output::print(&tables, args.output)
}

/// Runs a case's asynchronous part.
fn block_on<T>(threads: usize, work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut builder = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder.worker_threads(threads.max(1)).enable_all().build();
    runtime.map_err(|error| BenchError::Io { context: "starting a runtime".into(), source: error })?.block_on(work)
}

/// Converts a client's error to a `BenchError`.
fn client_error(client: &str, error: impl std::fmt::Display) -> BenchError {
    BenchError::Server { name: client.to_owned(), reason: error.to_string() }
}
