//! Runs the throughput benchmarks. In each round, every server is measured once.

use crate::error::{BenchError, Result};
use crate::load::distribution::DistributionKind;
use crate::load::engine::{Engine, LoadPlan};
use crate::load::generator::Generator;
use crate::load::operation::{Mix, Operation};
use crate::load::outcome::Outcome;
use crate::load::prepare;
use crate::load::schedule::StopCondition;
use crate::output::{print_note, progress};
use crate::proc::{Server, usage};

use super::CompareSetup;
use super::cell::Cell;
use super::values::ValueResult;

/// How many times, 50 ms apart, a server is checked for being idle before a round starts anyway.
const IDLE_CHECKS_MAX: u32 = 60;

/// One server's measurements in one round of a benchmark case.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) throughput: f64,
    pub(crate) cpu_ns_per_request: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
}

/// One server's measurements in all rounds of a benchmark case (`cell`).
#[derive(Debug, Clone)]
pub(crate) struct LoadResult {
    pub(crate) cell: String,
    pub(crate) server: String,
    pub(crate) samples: Vec<Sample>,
    pub(crate) errors: String,
}

/// One server's bytes per key in each round of a memory benchmark.
#[derive(Debug, Clone)]
pub(crate) struct MemoryResult {
    pub(crate) cell: String,
    pub(crate) server: String,
    pub(crate) rss: Vec<f64>,
    pub(crate) used: Vec<f64>,
}

/// Everything that a comparison measured.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub(crate) loads: Vec<LoadResult>,
    pub(crate) memory: Vec<MemoryResult>,
    pub(crate) values: Vec<ValueResult>,
}

/// Measures one run of `plan` on a running server.
pub(crate) fn measure_sample(server: &Server, plan: &LoadPlan, generator: &mut Generator) -> Result<(Sample, Outcome)> {
    usage::wait_until_idle(server.pid, IDLE_CHECKS_MAX)?;
    let cpu_before_ns = server.cpu_ns()?;
    let outcome = Engine::run(plan, generator, |_| ())?;
    let cpu_ns = server.cpu_ns()?.saturating_sub(cpu_before_ns);
    let sample = Sample {
        throughput: outcome.throughput(),
        cpu_ns_per_request: cpu_ns as f64 / outcome.requests.max(1) as f64,
        p50_us: outcome.latencies.quantile_us(0.5),
        p99_us: outcome.latencies.quantile_us(0.99),
        p999_us: outcome.latencies.quantile_us(0.999),
    };
    Ok((sample, outcome))
}

/// Plans a closed loop: each connection sends its next batch when the previous one is answered.
pub(crate) fn closed_loop_plan(setting: &CompareSetup<'_>, server: &Server, pipeline: u64, requests: u64) -> LoadPlan {
    LoadPlan {
        addr: server.addr,
        connections: setting.args.connections,
        pipeline,
        stop: StopCondition::Requests(requests),

        resp3: false,
    }
}

/// Runs the throughput cases in `cells` on all servers, which are started and filled once. A case that fails, for
/// example for an unsupported command, is reported and skipped. Returns the number of failed cases.
pub(crate) fn measure_load_cells(setting: &CompareSetup<'_>, cells: &[Cell], results: &mut Results) -> Result<usize> {
    let loads: Vec<&Cell> = cells.iter().filter(|cell| matches!(cell, Cell::Load { .. })).collect();
    if loads.is_empty() {
        return Ok(0);
    }

    let mut failed = 0;
    let mut servers = Vec::new();
    for spec in &setting.servers {
        let server = Server::start(spec, &setting.placement)?;
        let config = setting.args.data.generator_config(Mix::only(Operation::Set), DistributionKind::Uniform, None);
        prepare::fill(&closed_loop_plan(setting, &server, 64, config.keys), &config, |_| ())?;
        servers.push(server);
    }

    let bar =
        progress::bar("compare", Some(loads.len() as u64 * u64::from(setting.args.rounds) * servers.len() as u64));
    for cell in loads {
        bar.set_prefix(cell.to_string());
        match measure_rounds(setting, cell, &servers, || bar.inc(1)) {
            Ok(measured) => results.loads.extend(measured),
            Err(error) => {
                print_note(&format!("{cell}: {error}"));
                failed += 1;
            }
        }
    }

    bar.finish_and_clear();
    Ok(failed)
}

fn measure_rounds(
    setting: &CompareSetup<'_>,
    cell: &Cell,
    servers: &[Server],
    on_turn: impl Fn(),
) -> Result<Vec<LoadResult>> {
    let Cell::Load { operation, pipeline, connections } = cell else {
        return Err(BenchError::Usage(format!("{cell} is no load")));
    };

    let requests = setting.args.requests.unwrap_or_else(|| cell.default_requests());
    let mut results: Vec<LoadResult> = servers
        .iter()
        .map(|server| LoadResult {
            cell: cell.to_string(),
            server: server.spec.name.clone(),
            samples: Vec::new(),
            errors: String::new(),
        })
        .collect();

    for round in 0..setting.args.rounds {
        let mut order: Vec<usize> = (0..servers.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }

        for at in order {
            let server = &servers[at];
            let mut config = setting.args.data.generator_config(Mix::only(*operation), DistributionKind::Uniform, None);
            config.seed = config.seed.wrapping_add(u64::from(round));
            prepare::reset_collections(&mut server.client()?, &config.mix, &config)?;

            let mut plan = closed_loop_plan(setting, server, *pipeline, requests);
            plan.connections = connections.unwrap_or(plan.connections);
            let (sample, outcome) = measure_sample(server, &plan, &mut Generator::new(&config)?)?;

            if outcome.error_count() > 0 {
                print_note(&format!("{cell} on {}: errors: {}", server.spec.name, outcome.errors_text()));
                results[at].errors = outcome.errors_text();
            }
            results[at].samples.push(sample);
            on_turn();
        }
    }
    Ok(results)
}
