//! The command line.

use clap::{Parser, Subcommand};

use crate::commands;
use crate::error::Result;
use crate::proc::guard;

/// Load generator and measuring bench for RESP servers.
#[derive(Debug, Parser)]
#[command(name = "rondache-bench", version)]
pub struct Cli {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Measure full caches under a cache-aside load at a fixed rate, and check every value
    CacheAside(Box<commands::cache_aside::CacheAsideArgs>),
    /// Load three full nodes in cgroups for an hour, through a snapshot, a join and a rolling restart. Needs root
    Soak(commands::soak::SoakArgs),
    /// Load one server and print throughput and latencies
    Run(commands::run::RunArgs),
    /// Give several servers the same load in turns and print ratios
    Compare(commands::compare::CompareArgs),
    /// Time long pipelines through one node of a cluster, with a round trip, beside single servers
    Pipelines(commands::pipelines::PipelinesArgs),
    /// Compare eviction policies on traces at equal memory
    Hitratio(commands::hitratio::HitRatioArgs),
    /// Show what PostgreSQL sees behind the shield and behind other servers, with unmodified clients
    Shield(commands::shield::ShieldArgs),
    /// Measure the Rust client on a cluster of three nodes, also against redis-rs
    Client(commands::client::ClientArgs),
    /// The load of one client for `client`, in a process of its own
    #[command(hide = true)]
    ClientWorker(commands::client::worker::WorkerArgs),
}

impl Cli {
    /// Runs the chosen subcommand and ends every server that it started, also on SIGINT and SIGTERM.
    ///
    /// # Errors
    /// The subcommand fails.
    pub fn execute(&self) -> Result<()> {
        guard::install_signal_handler();
        let result = match &self.command {
            Subcommands::CacheAside(args) => commands::cache_aside::run(args),
            Subcommands::Soak(args) => commands::soak::run(args),
            Subcommands::Run(args) => commands::run::run(args),
            Subcommands::Compare(args) => commands::compare::run(args),
            Subcommands::Pipelines(args) => commands::pipelines::run(args),
            Subcommands::Hitratio(args) => commands::hitratio::run(args),
            Subcommands::Shield(args) => commands::shield::run(args),
            Subcommands::Client(args) => commands::client::run(args),
            Subcommands::ClientWorker(args) => commands::client::worker::run(args),
        };
        guard::kill_all();
        result
    }
}
