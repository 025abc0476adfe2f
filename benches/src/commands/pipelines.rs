//! Times long pipelines of mixed commands over one connection, as a multiplexing client sends them.
//!
//! Rondache runs as a cluster, and the client uses one of its nodes. Every other server runs alone. A request that ends
//! the entry node's batch costs a round trip between the nodes, which loopback alone would hide.

use std::time::{Duration, Instant};

use clap::{Args, value_parser};

use crate::commands::servers::ServerArgs;
use crate::error::{BenchError, Result};
use crate::net::encode::push_request;
use crate::net::{Client, Reply};
use crate::output::{self, Cell, Format, Table};
use crate::proc::ServerSpec;
use crate::proc::deployment::{Conditions, Deployment, Topology};
use crate::proc::server::Dialect;
use crate::stats::median;

/// The first pipeline has only plain requests, and so shows the cost of the hop itself.
const PIPELINES: [Pipeline; 4] = [
    Pipeline { repetitions: 5_000, commands: &["SET a:# v", "GET b:#"] },
    Pipeline { repetitions: 5_000, commands: &["SET a:# v", "PUBLISH news #"] },
    Pipeline { repetitions: 3_000, commands: &["MULTI", "SET a:# v", "SET b:# v", "EXEC"] },
    Pipeline { repetitions: 3_000, commands: &["MGET a:# b:#", "SET a:# v"] },
];

/// Options of `pipelines`.
#[derive(Debug, Args)]
pub struct PipelinesArgs {
    #[command(flatten)]
    servers: ServerArgs,
    /// Nodes of Rondache
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    nodes: u16,
    /// The round trip between the client and a server, and between nodes
    #[arg(long, default_value_t = 1)]
    round_trip_ms: u64,
    /// How often each pipeline is sent; the median counts
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// How the report is written
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

struct Pipeline {
    repetitions: usize,
    /// `#` stands for the number of the repetition.
    commands: &'static [&'static str],
}

impl Pipeline {
    fn name(&self) -> String {
        format!("{} x {}", self.repetitions, self.commands.join(", "))
    }

    fn encode(&self) -> Vec<u8> {
        let mut requests = Vec::new();
        for number in 0..self.repetitions {
            for command in self.commands {
                let line = command.replace('#', &number.to_string());
                let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
                push_request(&mut requests, &words);
            }
        }

        requests
    }

    /// The time from the first request to the last reply.
    fn time_ms(&self, client: &mut Client) -> Result<f64> {
        let requests = self.encode();
        let mut refusal = None;

        let began = Instant::now();
        client.pipeline(&requests, self.repetitions * self.commands.len(), |reply| {
            if let Reply::Error(error) = reply {
                refusal = Some(String::from_utf8_lossy(error).into_owned());
            }
        })?;

        match refusal {
            Some(reply) => Err(BenchError::Refused { command: self.name(), reply }),
            None => Ok(began.elapsed().as_secs_f64() * 1e3),
        }
    }
}

/// Measures one server after the other, and prints their times beside those of the last one.
///
/// # Errors
/// A server does not start, or returns an error.
pub fn run(args: &PipelinesArgs) -> Result<()> {
    let servers = args.servers.selected_servers()?;
    let times_ms = servers.iter().map(|server| measure(server, args)).collect::<Result<Vec<_>>>()?;
    let last = servers.len() - 1;

    let title = format!("One pipeline, with round trips of {} ms", args.round_trip_ms);
    let ratio_column = format!("times {}", servers[last].name);
    let mut table = Table::new(title, &["pipeline", "server", "ms", &ratio_column]);
    for (index, pipeline) in PIPELINES.iter().enumerate() {
        for (server, own_ms) in servers.iter().zip(&times_ms) {
            table.push_row(vec![
                pipeline.name().into(),
                server.name.as_str().into(),
                Cell::Number(own_ms[index], 1),
                Cell::Number(own_ms[index] / times_ms[last][index], 1),
            ]);
        }
    }

    output::print(&[table], args.format)
}

/// Returns the median time of each pipeline in ms.
fn measure(server: &ServerSpec, args: &PipelinesArgs) -> Result<Vec<f64>> {
    let topology = match server.dialect {
        Dialect::Rondache => Topology::Cluster(args.nodes.into()),
        Dialect::Redis | Dialect::Verbatim => Topology::Single,
    };
    let conditions = Conditions {
        placement: args.servers.chosen_cores(),
        round_trip: Some(Duration::from_millis(args.round_trip_ms)),
        ..Conditions::default()
    };

    let deployment = Deployment::start(server, &topology, &conditions)?;
    let mut client = Client::connect(deployment.entries()[0])?;

    let mut medians_ms = Vec::new();
    for pipeline in &PIPELINES {
        let times_ms = (0..args.rounds).map(|_| pipeline.time_ms(&mut client)).collect::<Result<Vec<_>>>()?;
        medians_ms.push(median(&times_ms));
    }

    Ok(medians_ms)
}
