//! Runs one scenario with real processes, and prints the result. The cluster's figures in the documentation come from
//! it.

#![allow(clippy::print_stdout, reason = "a program for people")]

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use rondache_cluster_tests::{
    scenario::{change, death},
    wire::WireError,
};

/// Measures what clients see when a cluster changes. Build the node first, in the same profile:
/// `cargo build --profile dist`.
#[derive(Debug, Parser)]
struct Arguments {
    #[command(subcommand)]
    scenario: Scenario,
}

#[derive(Clone, Debug, Subcommand)]
enum Scenario {
    /// In a large cluster a node joins, one leaves, and one is killed, each under load and in a cluster of its own.
    Large {
        /// The number of nodes.
        #[arg(long, default_value_t = 48, value_parser = clap::value_parser!(u16).range(4..))]
        nodes: u16,
    },
    /// One of three nodes is killed while clients of the others work.
    Kill {
        /// Replicas that must acknowledge a write.
        #[arg(long, default_value_t = 0)]
        write_acks: u32,
    },
    /// One of three nodes freezes, and continues six seconds later.
    Freeze {
        /// Replicas that must acknowledge a write.
        #[arg(long, default_value_t = 0)]
        write_acks: u32,
    },
    /// A fourth node joins under load.
    Join {
        /// The number of existing keys.
        #[arg(long, default_value_t = 300_000)]
        keys: u64,
        /// Writes per second.
        #[arg(long, default_value_t = 30_000)]
        rate: u64,
    },
    /// One of four nodes leaves on SIGTERM under load.
    Leave {
        /// The number of existing keys.
        #[arg(long, default_value_t = 300_000)]
        keys: u64,
        /// Writes per second.
        #[arg(long, default_value_t = 30_000)]
        rate: u64,
    },
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(Arguments::parse().scenario).await {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("failed: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(scenario: Scenario) -> Result<String, WireError> {
    let died = |end, write_acks| death::Plan { end, write_acks, ..death::Plan::default() };
    Ok(match scenario {
        Scenario::Large { nodes } => {
            let mut reports = String::new();
            for change in [change::Change::Join, change::Change::Leave, change::Change::Kill] {
                let mut plan = change::Plan { nodes: nodes.into(), ..change::Plan::new(change, 100_000, 2_000) };
                plan.schedule.writes_percent = 50;
                plan.arguments = vec!["--threads".into(), "1".into()];
                reports += &format!("{change:?}\n{}\n", change::run(&plan).await?);
            }
            reports
        }
        Scenario::Kill { write_acks } => death::run(&died(death::FailureKind::Killed, write_acks)).await?.to_string(),
        Scenario::Freeze { write_acks } => death::run(&died(death::FailureKind::Frozen, write_acks)).await?.to_string(),
        Scenario::Join { keys, rate } => {
            change::run(&change::Plan::new(change::Change::Join, keys, rate)).await?.to_string()
        }
        Scenario::Leave { keys, rate } => {
            change::run(&change::Plan::new(change::Change::Leave, keys, rate)).await?.to_string()
        }
    })
}
