//! Runs one scenario with real processes, and prints the result. The cluster's figures in the documentation come from
//! it.

#![allow(clippy::print_stdout, reason = "a program for people")]

use std::{process::ExitCode, time::Duration};

use clap::{Parser, Subcommand};
use rondache_cluster_tests::{
    scenario::{
        blackout, change, death,
        faults_in_a_row::{self, Faults},
        flapping, hammer, isolation, parted, registers, restart, saturation, settling, stall,
    },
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
    /// A counter is incremented through every node while a fourth node joins and leaves.
    Hammer {
        /// The number of increments.
        #[arg(long, default_value_t = 100_000)]
        total: u64,
    },
    /// A few keys are read and changed through every node while a fourth node joins and leaves. Each key's history must
    /// be linearizable.
    Registers {
        /// The seed of the clients' choices.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// One of three nodes, each in its own network namespace (needs root), is cut off and reconnected.
    Isolate {
        /// The duration of the cut in seconds.
        #[arg(long, default_value_t = 60)]
        seconds: u64,
    },
    /// Two of four nodes, each in a network namespace of its own (needs root), cannot reach each other for a while.
    Part {
        /// The duration of the partition in seconds.
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// One of five nodes freezes for about two seconds, continues for a moment, and is killed.
    Falter {
        /// The number of repetitions, each with a new cluster.
        #[arg(long, default_value_t = 10)]
        rounds: u32,
    },
    /// The network of one of three nodes (needs root) fails several times in a row, while clients of the others write.
    Flap {
        /// The number of cuts.
        #[arg(long, default_value_t = 10)]
        cuts: u64,
    },
    /// Of four nodes one after the other is killed, until one is left.
    Dwindle {
        /// The number of repetitions, each with a new cluster.
        #[arg(long, default_value_t = 3)]
        rounds: u32,
    },
    /// Each of three nodes is stopped and started again in turn, while clients of the others work.
    Restart {
        /// The number of existing keys.
        #[arg(long, default_value_t = 100_000)]
        keys: u64,
    },
    /// All three nodes are killed, and started again with the same command lines, in every order.
    Blackout,
    /// Three empty nodes start, and a fourth joins them when they have 100,000 keys. There is no load.
    Settle,
    /// One of three nodes runs a command that does not end and has locked every key.
    Stall,
    /// Clients saturate every processor. No node may be considered dead.
    Saturate {
        /// The duration in seconds.
        #[arg(long, default_value_t = 600)]
        seconds: u64,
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
                (plan.schedule.writes_percent, plan.arguments) = (50, vec!["--threads".into(), "1".into()]);
                reports += &format!("{change:?}\n{}\n", change::run(&plan).await?);
            }
            reports
        }
        Scenario::Kill { write_acks } => death::run(&died(death::End::Killed, write_acks)).await?.to_string(),
        Scenario::Freeze { write_acks } => death::run(&died(death::End::Frozen, write_acks)).await?.to_string(),
        Scenario::Hammer { total } => hammer::run(total, true).await?.to_string(),
        Scenario::Registers { seed } => registers::run(seed).await?.to_string(),
        Scenario::Isolate { seconds } => isolation::run(Duration::from_secs(seconds), 10).await?.to_string(),
        Scenario::Part { seconds } => parted::run(Duration::from_secs(seconds), 10).await?.to_string(),
        Scenario::Falter { rounds } => faults_in_a_row::run(Faults::Falter, rounds).await?.to_string(),
        Scenario::Flap { cuts } => flapping::run(cuts).await?.to_string(),
        Scenario::Dwindle { rounds } => faults_in_a_row::run(Faults::Dwindle, rounds).await?.to_string(),
        Scenario::Restart { keys } => {
            restart::run(&restart::Plan { keys, ..restart::Plan::default() }).await?.to_string()
        }
        Scenario::Blackout => tokio::task::block_in_place(blackout::run).to_string(),
        Scenario::Settle => settling::run().await?.to_string(),
        Scenario::Stall => stall::run().await?.to_string(),
        Scenario::Saturate { seconds } => saturation::run(Duration::from_secs(seconds)).await?.to_string(),
        Scenario::Join { keys, rate } => {
            change::run(&change::Plan::new(change::Change::Join, keys, rate)).await?.to_string()
        }
        Scenario::Leave { keys, rate } => {
            change::run(&change::Plan::new(change::Change::Leave, keys, rate)).await?.to_string()
        }
    })
}
