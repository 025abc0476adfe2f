//! Runs the clients in turns on one cluster and compares what a request costs each of them.

use std::process::Command;

use clap::ValueEnum;

use super::drivers::Contender;
use super::worker::ClientRoundResult;
use super::{ClientArgs, client_error};
use crate::commands::servers::RONDACHE_NAME;
use crate::error::{Context, Result};
use crate::output::{Cell, Table, print_note};
use crate::proc::ServerSpec;
use crate::proc::deployment::{Conditions, Deployment, Topology};
use crate::stats::median;

/// One client's measurements, with one entry per round.
#[derive(Default)]
struct Samples {
    throughput: Vec<f64>,
    cpu_us: Vec<f64>,
    p50_us: Vec<f64>,
    p99_us: Vec<f64>,
    errors: u64,
}

pub(super) fn measure(args: &ClientArgs) -> Result<Table> {
    let spec = ServerSpec::new(RONDACHE_NAME, args.rondache.clone(), Vec::new());
    let cluster = Deployment::start(&spec, &Topology::Cluster(3), &Conditions::default())?;

    let contenders = Contender::value_variants();
    let mut samples: Vec<Samples> = contenders.iter().map(|_| Samples::default()).collect();
    for round in 0..args.rounds {
        for step in 0..contenders.len() {
            // Rotate the order in each round, so that no client always runs first.
            let at = (step + round as usize) % contenders.len();
            samples[at].add(&run_worker_process(args, &cluster, contenders[at])?, args.requests);
        }
        print_note(&format!("round {} of {}", round + 1, args.rounds));
    }
    Ok(results_table(args, contenders, &samples))
}

impl Samples {
    fn add(&mut self, turn: &ClientRoundResult, requests: u64) {
        let requests = requests as f64;
        self.throughput.push(requests / (turn.elapsed_ns as f64 / 1e9));
        self.cpu_us.push(turn.cpu_ns as f64 / 1e3 / requests);
        self.p50_us.push(turn.p50_ns as f64 / 1e3);
        self.p99_us.push(turn.p99_ns as f64 / 1e3);
        self.errors += turn.errors;
    }
}

/// Measures one client for one round, in a child process.
fn run_worker_process(args: &ClientArgs, cluster: &Deployment, contender: Contender) -> Result<ClientRoundResult> {
    let program = std::env::current_exe().context(|| "finding this binary".into())?;
    let figures = [
        ("--tasks", args.tasks.to_string()),
        ("--threads", args.threads.to_string()),
        ("--requests", args.requests.to_string()),
        ("--keys", args.keys.to_string()),
        ("--value-size", args.value_size.to_string()),
        ("--nodes", Vec::from_iter(cluster.entries().iter().map(ToString::to_string)).join(",")),
        ("--contender", contender.name().to_owned()),
    ];

    let mut command = Command::new(program);
    command.arg("client-worker").args(figures.iter().flat_map(|(name, value)| [*name, value.as_str()]));
    let done = command.output().context(|| "running a client".into())?;

    let wrong = || client_error(contender.name(), String::from_utf8_lossy(&done.stderr).trim());
    if !done.status.success() {
        return Err(wrong());
    }
    ClientRoundResult::parse(&String::from_utf8_lossy(&done.stdout)).ok_or_else(wrong)
}

fn results_table(args: &ClientArgs, contenders: &[Contender], samples: &[Samples]) -> Table {
    let title = format!(
        "Hits from {} tasks, {} B values, three nodes; medians of {} rounds",
        args.tasks, args.value_size, args.rounds
    );
    let columns = [
        "client",
        "requests/s",
        "CPU µs/request",
        "p50 µs",
        "p99 µs",
        "errors",
        "CPU, ours to theirs",
        "throughput, ours to theirs",
    ];
    let mut table = Table::new(&title, &columns);

    let cpu = |at: usize| median(&samples[at].cpu_us);
    let throughput = |at: usize| median(&samples[at].throughput);
    for (at, contender) in contenders.iter().enumerate() {
        let is_ours = *contender == Contender::Rondache;
        let ratio = |ours: f64, theirs: f64| match is_ours {
            true => Cell::Empty,
            false => Cell::Number(ours / theirs, 2),
        };

        table.push_row(vec![
            contender.name().into(),
            Cell::Number(throughput(at), 0),
            Cell::Number(cpu(at), 2),
            Cell::Number(median(&samples[at].p50_us), 0),
            Cell::Number(median(&samples[at].p99_us), 0),
            samples[at].errors.into(),
            ratio(cpu(0), cpu(at)),
            ratio(throughput(0), throughput(at)),
        ]);
    }
    table
}
