//! `rondache-bench client`: the throughput and CPU time of the Rust client beside redis-rs, on three real nodes.

mod drivers;
mod throughput;
pub mod worker;

use std::path::PathBuf;

use clap::Args;

use crate::error::{BenchError, Result};
use crate::output::{self, Format};

/// Arguments of `client`.
#[derive(Debug, Clone, Args)]
pub struct ClientArgs {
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
    output::print(&[throughput::measure(args)?], args.output)
}

/// Runs `work` on a new runtime.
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
