//! Runs clusters through faults, judges what their clients saw, and writes the results into docs/consistency.md.
//!
//! | module | holds |
//! |---|---|
//! | [`cluster`] | the modes, the faults, and the course of a round |
//! | [`workload`], [`connection`] | the clients |
//! | [`probes`] | untouched keys, clients that give up, and a subscriber |
//! | [`redirects`] | a cluster client that gives up after three redirections |
//! | [`history`] | the recorded requests, and the model for Porcupine |
//! | [`losses`] | counts what was lost |
//! | [`promise`] | decides whether that was allowed |
//! | [`report`] | the tables and the plot |

mod cluster;
mod connection;
mod history;
mod losses;
mod probes;
mod promise;
mod redirects;
mod report;
#[cfg(test)]
mod tests;
mod workload;

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    thread,
    time::Instant,
};

use clap::Parser;
use fastrand::Rng;
use rondache_test_kit::{netns::Network, process::binary};

use crate::{
    cluster::{Cluster, ConsistencyMode, Fault, MACHINES, TestEnvironment},
    report::RoundResult,
};

/// The number of clusters that run at the same time.
const CONCURRENT_CLUSTERS: usize = 3;
/// The line of docs/consistency.md after which this program writes its results.
const RESULTS_MARKER: &str = "<!-- The program writes the rest of this page. -->\n";

/// Checks what each mode loses in each fault. Needs root, `ip`, `nft` and libfaketime.
#[derive(Parser)]
struct Options {
    /// Chooses the order of the faults, their nodes, and the clients' commands [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// The nodes' binary [default: TEST_NODE_BINARY, or the `rondache` beside this binary]
    #[arg(long)]
    program: Option<PathBuf>,
    /// The binary that replaces it in the upgrade [default: the same]
    #[arg(long)]
    upgrade_to: Option<PathBuf>,
    /// The library that steps a node's clock
    #[arg(long, default_value_t = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", env::consts::ARCH))]
    libfaketime: String,
    /// The folder with consistency.md
    #[arg(long, default_value = "docs")]
    docs: PathBuf,
    /// The folder for all histories and the nodes' logs
    #[arg(long, default_value = "target/consistency")]
    evidence: PathBuf,
}

fn main() -> io::Result<ExitCode> {
    let options = Options::parse();
    let began = Instant::now();
    let page = canonical_path(options.docs.join("consistency.md"))?;
    let program = canonical_path(options.program.unwrap_or_else(binary))?;
    let upgrade_to = canonical_path(options.upgrade_to.unwrap_or_else(|| program.clone()))?;
    let libfaketime = canonical_path(options.libfaketime.into())?;
    let site = &TestEnvironment {
        network: Network::new(ConsistencyMode::ALL.len() * MACHINES)?,
        program,
        upgrade_to,
        libfaketime,
    };
    let seed = options.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    eprintln!(
        "seed {seed}: {:?} in {} modes",
        Fault::random_order(&mut Rng::with_seed(seed)),
        ConsistencyMode::ALL.len()
    );

    let mut modes = Vec::new();
    let evidence = &options.evidence;
    for first in (0..ConsistencyMode::ALL.len()).step_by(CONCURRENT_CLUSTERS) {
        thread::scope(|scope| {
            let numbers = (first..ConsistencyMode::ALL.len()).take(CONCURRENT_CLUSTERS);
            let runs: Vec<_> = numbers.map(|at| scope.spawn(move || run_mode(site, at, seed, evidence))).collect();
            modes.extend(runs.into_iter().map(|run| run.join().expect("the run ends")));
        });
    }
    let modes = modes.into_iter().collect::<io::Result<Vec<_>>>()?;

    let breaches = modes.iter().flatten().flat_map(|round| &round.breaches).count();
    let delays = modes.iter().flatten().flat_map(|round| &round.records).map(|record| record.delay);
    let summary = format!(
        "Seed {seed}, {} s on {} CPUs, upgrade to {} binary. A client woke up {} ms late at most. \
         **Keys that break a promise: {breaches}.**",
        began.elapsed().as_secs(),
        thread::available_parallelism()?,
        if site.program == site.upgrade_to { "the same" } else { "another" },
        delays.max().unwrap_or_default().as_millis(),
    );
    let old = fs::read_to_string(&page)?;
    let (prose, _) =
        old.split_once(RESULTS_MARKER).ok_or_else(|| io::Error::other("the page has no place for results"))?;
    let picture = "![Latency, errors and anomalies of each mode over time](consistency/timeline.svg)";
    fs::write(&page, format!("{prose}{RESULTS_MARKER}\n{summary}\n\n{picture}\n{}", report::tables(&modes)))?;
    fs::create_dir_all(options.docs.join("consistency"))?;
    fs::write(options.docs.join("consistency/timeline.svg"), report::plot(&modes))?;
    eprintln!("{summary}\nThe report is {}. Histories and logs are in {}.", page.display(), evidence.display());
    Ok(if breaches == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn canonical_path(path: PathBuf) -> io::Result<PathBuf> {
    path.canonicalize().map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

/// Runs a cluster with the settings `ConsistencyMode::ALL[number]` through all faults.
fn run_mode(site: &TestEnvironment, number: usize, seed: u64, evidence: &Path) -> io::Result<Vec<RoundResult>> {
    let mode = ConsistencyMode::ALL[number];
    let mut rng = Rng::with_seed(seed);
    let folder = evidence.join(mode.title().replace(", ", "-").replace(' ', "-"));
    fs::create_dir_all(&folder)?;

    let mut cluster = Cluster::start(site, mode, number * MACHINES)?;
    let mut rounds = Vec::new();
    for fault in Fault::random_order(&mut rng) {
        let (event, records) = cluster.run_round(fault, &mut rng)?;
        let round = RoundResult::evaluate(mode, event, records);
        eprintln!("{:44} {}", mode.title(), round.markdown_row());
        round.breaches.iter().for_each(|breach| eprintln!("  {breach}"));

        fs::write(folder.join(format!("{}.txt", fault.name())), round.history_dump())?;
        for (machine, log) in cluster.logs() {
            fs::write(folder.join(format!("machine-{machine}.log")), log)?;
        }
        rounds.push(round);
    }
    Ok(rounds)
}
