//! Memory, and CPU of SET and GET, by the size of the values.

use crate::error::{BenchError, Result};
use crate::load::distribution::DistributionKind;
use crate::load::generator::{Generator, GeneratorConfig};
use crate::load::operation::{Mix, Operation};
use crate::load::prepare;
use crate::load::values::SizeRange;
use crate::output::{Cell as Shown, Table};
use crate::proc::Server;
use crate::stats::median;

use super::measure::{Results, closed_loop_plan, measure_sample};
use super::memory::wait_for_stable_memory;
use super::{CompareArgs, CompareSetup};

/// The total bytes of values that each server is filled with. The total is large, so that the size of an empty server
/// process hardly affects the memory per key.
const DATA_BYTES: u64 = 256 << 20;
const KEYS_MIN: u64 = 16;
const KEYS_MAX: u64 = 500_000;

/// The most requests in a round. With large values, `ROUND_BYTES` lowers the number.
const REQUESTS_MAX: u64 = 40_000;
const REQUESTS_MIN: u64 = 60;
const ROUND_BYTES: u64 = 1 << 30;

/// Bytes of values that may be in flight on all connections together.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// The operations that are measured on each server.
const OPERATIONS: [Operation; 2] = [Operation::Set, Operation::Get];

/// The figures of one server with values of one size.
#[derive(Debug, Clone)]
pub(crate) struct ValueResult {
    size: usize,
    server: String,
    /// Resident bytes per key.
    bytes_per_key: f64,
    /// CPU nanoseconds per request in each round: one list for each entry of [`OPERATIONS`].
    cpu_ns: [Vec<f64>; 2],
}

/// Measures memory and CPU with values of `size` bytes. Starts and fills all servers first. Each round then loads one
/// server after the other.
pub(crate) fn measure(setting: &CompareSetup<'_>, size: usize, results: &mut Results) -> Result<()> {
    let keys = (DATA_BYTES / size as u64).clamp(KEYS_MIN, KEYS_MAX);
    let connections = (IN_FLIGHT_BYTES_MAX / size).clamp(1, setting.args.connections);
    let requests = setting.args.requests.unwrap_or((ROUND_BYTES / size as u64).clamp(REQUESTS_MIN, REQUESTS_MAX));

    let config = |operation| GeneratorConfig {
        keys,
        value_size: SizeRange { min: size, max: size },
        ..setting.args.data.generator_config(Mix::only(operation), DistributionKind::Uniform, None)
    };
    let plan = |server: &Server, requests| {
        let mut plan = closed_loop_plan(setting, server, 1, requests);
        plan.connections = connections;
        plan
    };

    let mut servers = Vec::new();
    let mut found = Vec::new();
    for spec in &setting.servers {
        let server = Server::start(spec, &setting.placement)?;
        let mut client = server.client()?;
        let (before, _) = wait_for_stable_memory(&server, &mut client)?;
        prepare::fill(&plan(&server, keys), &config(Operation::Set), |_| ())?;
        let (after, _) = wait_for_stable_memory(&server, &mut client)?;

        found.push(ValueResult {
            size,
            server: spec.name.clone(),
            bytes_per_key: after.saturating_sub(before) as f64 / keys as f64,
            cpu_ns: Default::default(),
        });
        servers.push(server);
    }

    for round in 0..setting.args.rounds {
        for (nth, operation) in OPERATIONS.into_iter().enumerate() {
            let mut order: Vec<usize> = (0..servers.len()).collect();
            if round % 2 == 1 {
                order.reverse();
            }

            for at in order {
                let mut config = config(operation);
                config.seed = config.seed.wrapping_add(u64::from(round));
                let (sample, outcome) =
                    measure_sample(&servers[at], &plan(&servers[at], requests), &mut Generator::new(&config)?)?;

                if outcome.error_count() + outcome.nulls > 0 {
                    let reply = format!("{} nulls {}", outcome.nulls, outcome.errors_text());
                    return Err(BenchError::Refused { command: format!("{operation} on {}", found[at].server), reply });
                }
                found[at].cpu_ns[nth].push(sample.cpu_ns_per_request);
            }
        }
    }

    results.values.extend(found);
    Ok(())
}

/// One row for each size, with the servers side by side.
pub(crate) fn table(results: &[ValueResult], baseline: &str, args: &CompareArgs) -> Table {
    let mut servers: Vec<&str> = Vec::new();
    for result in results {
        if !servers.contains(&result.server.as_str()) {
            servers.push(&result.server);
        }
    }
    // The baseline first: the others are relative to it.
    servers.sort_by_key(|name| *name != baseline);

    let mut columns = vec!["value B".to_owned()];
    columns.extend(servers.iter().map(|name| format!("memory × data, {name}")));
    for operation in ["SET", "GET"] {
        columns.extend(servers.iter().map(|name| {
            let figure = if *name == baseline { "µs" } else { "×" };
            format!("CPU of {operation}, {name}, {figure}")
        }));
    }

    let title = format!(
        "by value size, CPU as medians of {} rounds; data is keys of {} B and values; ratios against {baseline}",
        args.rounds, args.data.key_size
    );
    let mut table = Table::new(title, &columns.iter().map(String::as_str).collect::<Vec<_>>());

    let mut sizes: Vec<usize> = results.iter().map(|result| result.size).collect();
    sizes.dedup();
    for size in sizes {
        let of = |name: &str| results.iter().find(|result| result.size == size && result.server == name);
        let data = (size + args.data.key_size) as f64;
        let mut row = vec![Shown::from(size as u64)];
        row.extend(servers.iter().map(|name| match of(name) {
            Some(result) => Shown::Number(result.bytes_per_key / data, 3),
            None => Shown::Empty,
        }));

        for nth in 0..OPERATIONS.len() {
            let cpu_ns = |name: &str| of(name).map(|result| median(&result.cpu_ns[nth]));
            row.extend(servers.iter().map(|name| match (cpu_ns(name), cpu_ns(baseline)) {
                (Some(own), _) if *name == baseline => Shown::Number(own / 1000.0, 2),
                (Some(own), Some(base)) if base > 0.0 => Shown::Number(own / base, 2),
                _ => Shown::Empty,
            }));
        }
        table.push_row(row);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: CompareArgs,
    }

    #[test]
    fn servers_stand_side_by_side_with_ratios_against_the_baseline() {
        let result = |server: &str, bytes_per_key, set_ns, get_ns| ValueResult {
            size: 84,
            server: server.to_owned(),
            bytes_per_key,
            cpu_ns: [vec![set_ns], vec![get_ns]],
        };
        let results = [result("rondache", 110.0, 500.0, 300.0), result("valkey", 150.0, 1000.0, 1000.0)];
        let line = TestCli::parse_from(["compare"]);
        let csv = table(&results, "valkey", &line.args).to_csv();
        assert!(csv.ends_with(",84,1.500,1.100,1.00,0.50,1.00,0.30\n"), "{csv}");
    }
}
