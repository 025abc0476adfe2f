//! Reads PostgreSQL's logical replication stream, and deletes the keys of changed rows. docs/invalidator.md is its guide.
//!
//! ```text
//! connection ─► pgoutput ─► changes ─► passes ─► cache
//!   messages      rows        keys       └─ visibility
//! ```
//!
//! [`check`] decides whether the database is set up correctly, and [`servers`] finds the primary. [`slot`] covers gaps in
//! the stream, and [`tables`] the migrations that leave no rows in it. After any error [`commands`] begins anew at the
//! confirmed position, because a repeated deletion is harmless. All of it runs in one thread.

mod cache;
mod changes;
mod check;
mod commands;
mod config;
mod connection;
mod error;
mod metrics;
mod passes;
mod pgoutput;
mod servers;
mod slot;
mod tables;
mod template;
mod tls;
mod visibility;

use std::{io, net::SocketAddr, path::PathBuf, process::ExitCode};

use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    config::Config,
    error::{Error, Result},
};

/// Deletes keys from Rondache when their rows change in PostgreSQL.
#[derive(Parser)]
#[command(version, after_help = "PGPASSWORD has the password of PostgreSQL, and REDISCLI_AUTH that of the cache.")]
struct Options {
    /// The file that maps tables to keys
    #[arg(long, global = true, default_value = "invalidator.toml")]
    config: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Test the database and the cache, and print the SQL that is missing
    Check,
    /// Print the keys as rows change, and delete nothing
    DryRun,
    /// Delete the keys as rows change, or stand by while another instance does
    Run {
        /// Serve /metrics at this address, such as 127.0.0.1:8479
        #[arg(long)]
        metrics: Option<SocketAddr>,
    },
    /// Remove the replication slot, so that PostgreSQL holds no WAL for it
    DropSlot,
}

async fn execute(options: Options) -> Result<()> {
    let config: &'static Config = Box::leak(Box::new(Config::read(&options.config)?));
    match options.command {
        Command::Check => commands::check(config).await,
        Command::DropSlot => commands::drop_slot(config).await,
        Command::DryRun => run_until_signal(commands::dry_run(config)).await,
        Command::Run { metrics } => {
            if let Some(address) = metrics {
                metrics::serve(address, config).await.map_err(|error| Error::System("listen at --metrics", error))?;
            }
            run_until_signal(commands::run(config)).await
        }
    }
}

/// Runs `work` until a signal stops it. There is nothing to save, but a handler is needed: PID 1 of a container ignores
/// unhandled signals.
async fn run_until_signal<T>(work: impl Future<Output = Result<T>>) -> Result<()> {
    let listen = |kind| signal(kind).map_err(|error| Error::System("handle signals", error));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    tokio::select! {
        ended = work => ended.map(drop),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(false).with_target(false).init();
    let Err(error) = execute(Options::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::from(if error.is_transient() { 1 } else { 2 })
}
