//! `rondache-bench shield`: what PostgreSQL sees behind a cache, with an application that only knows GET and SET.
//!
//! Each scenario starts each server anew and gives it the same application. All scenarios except `matrix` and
//! `invalidate` need PostgreSQL. They find it through libpq's variables (`PGHOST` …), and replace its table
//! `rondache_bench`. Debian's `pg_virtualenv` provides a temporary PostgreSQL server.

mod application;
mod cache;
mod callers;
mod invalidation;
mod matrix;

use clap::{Args, ValueEnum, value_parser};

use self::application::{Application, ApplicationPlan, Language, ORIGIN_CONNECTIONS, QUERY_MS, Sample};
use self::cache::{CacheServers, LEASE};
use super::servers::ServerArgs;
use crate::error::{BenchError, Result};
use crate::output::{self, Cell, Format, Table, print_note};
use crate::proc::ServerSpec;
use crate::proc::server::Dialect;

/// A TTL that does not end during a run.
const DAY_S: u32 = 86_400;

/// Options of `shield`.
#[derive(Debug, Clone, Args)]
pub struct ShieldArgs {
    /// The scenarios to run (default: all)
    #[arg(value_enum)]
    scenarios: Vec<Scenario>,
    #[command(flatten)]
    servers: ServerArgs,
    /// The application's language
    #[arg(long, value_enum, default_value = "node")]
    language: Language,
    /// Reads per second, of 200 readers together
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Client objects that the readers share: each is a connection in Node.js, and a pool in Python
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=200))]
    connections: u32,
    /// How long `together` and `writers` run. `together` has this TTL, and 250 keys for each
    /// second of it
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(10..=3600))]
    seconds: u32,
    /// The times that a load takes in `matrix`
    #[arg(long, value_delimiter = ',', value_name = "MS", default_value = "5,300,1500,8000")]
    loads: Vec<u64>,
    /// The keys of `invalidate`. A hundredth of them has the prefix
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1..))]
    keys: u64,
    /// Options of the rule, instead of the scenario's own
    #[arg(long)]
    rule: Option<String>,
    /// Also report the curves over time, which `benches/scripts/pictures.py` draws
    #[arg(long)]
    curves: bool,
    /// How the report is written
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// A hot key reaches the end of its TTL
    Expiry,
    /// A hot key is deleted
    Deletion,
    /// Keys with one TTL were filled at once
    Together,
    /// The whole cache restarts empty
    Restart,
    /// Rows change while they are loaded
    Writers,
    /// Each kind of client meets each event, with an origin that is a timer
    Matrix,
    /// INVALIDATE runs while another client reads
    Invalidate,
}

/// The result of a scenario for one server.
struct Outcome {
    figures: Vec<(&'static str, Cell)>,
    y_label: &'static str,
    points: Vec<(f64, f64)>,
}

/// Runs the scenarios, and prints a table for each.
///
/// # Errors
/// When a server, PostgreSQL or the application fails.
pub fn run(args: &ShieldArgs) -> Result<()> {
    let servers = args.servers.selected_servers()?;
    let scenarios = if args.scenarios.is_empty() { Scenario::value_variants() } else { &args.scenarios };

    let mut tables = Vec::new();
    for scenario in scenarios {
        match scenario {
            Scenario::Matrix => tables.extend(matrix::compare(&servers, &args.loads)?),
            Scenario::Invalidate => {
                for spec in servers.iter().filter(|spec| spec.dialect == Dialect::Rondache) {
                    tables.push(invalidation::measure(spec, args.keys)?);
                }
            }
            _ => tables.extend(scenario.compare(args, &servers)?),
        }
    }

    output::print(&tables, args.format)
}

impl Scenario {
    /// Measures all servers. Returns their figures, and with `--curves` their curves.
    fn compare(self, args: &ShieldArgs, servers: &[ServerSpec]) -> Result<Vec<Table>> {
        let described = self.to_possible_value().unwrap_or_default();
        let title = described.get_help().map(ToString::to_string).unwrap_or_default();
        let rule = args.rule.clone().unwrap_or_else(|| self.shield_rule_options(args));
        let subtitle = format!(
            "{} reads/s; PostgreSQL with {ORIGIN_CONNECTIONS} connections, {QUERY_MS} ms a query; SHIELD SET page: {rule}",
            args.rate
        );

        let mut curves = Table::new(format!("{title}: {subtitle}"), &["server", "second", "figure", "value"]);
        let mut columns = Vec::new();
        let mut rows = Vec::new();
        for spec in servers {
            print_note(&format!("{title}: {}", spec.name));
            let Outcome { figures, y_label, points } = self.measure(args, CacheServers::start(spec, &rule)?)?;

            let name = Cell::from(spec.name.as_str());
            for (second, value) in points {
                curves.push_row(vec![name.clone(), Cell::Number(second, 2), y_label.into(), Cell::Number(value, 0)]);
            }

            let cells;
            (columns, cells) = [("server", name)].into_iter().chain(figures).unzip();
            rows.push(cells);
        }

        let mut table = Table::new(title, &columns);
        rows.into_iter().for_each(|cells| table.push_row(cells));
        Ok(if args.curves { vec![table, curves] } else { vec![table] })
    }

    fn shield_rule_options(self, args: &ShieldArgs) -> String {
        match self {
            Self::Together => format!("JITTER 100 EARLY {}s LOADS 18 WAIT 800ms", args.seconds / 5),
            Self::Restart => "LOADS 20 WAIT 2s".to_owned(),
            _ => String::new(),
        }
    }

    fn measure(self, args: &ShieldArgs, mut cache: CacheServers) -> Result<Outcome> {
        let plan = match self {
            Self::Together => ApplicationPlan { keys: 250 * args.seconds, ttl_s: args.seconds, writers: 0 },
            Self::Restart => ApplicationPlan { keys: 5000, ttl_s: DAY_S, writers: 0 },
            Self::Writers => ApplicationPlan { keys: 200, ttl_s: DAY_S, writers: 10 },
            _ => ApplicationPlan { keys: 1, ttl_s: DAY_S, writers: 0 },
        };
        application::create_rows(plan.keys)?;
        cache.fill(plan)?;

        let mut ports = cache.ports();
        if self == Self::Writers {
            // Connect only to the first two nodes, because the third will be killed. A DEL sent to it could be lost and
            // leave a stale value, which would not be the cache's fault.
            ports.truncate(2);
        }

        let mut application = Application::start(args, plan, &ports)?;
        let mut outcome = match self {
            Self::Expiry => measure_hot_key(&cache, &mut application, &["EXPIRE", "page:0", "2"]),
            Self::Deletion => measure_hot_key(&cache, &mut application, &["DEL", "page:0"]),
            Self::Together => measure_mass_expiry(&mut application, plan),
            Self::Restart => measure_cold_restart(&mut cache, &mut application, plan),
            _ => measure_concurrent_writes(&mut cache, &mut application, args.seconds),
        }?;

        let reads = sum(&application.samples, |sample| sample.hits + sample.loads);
        outcome.figures.push(("reads/s", Cell::Number(reads as f64 / application.elapsed_s(), 0)));
        outcome.figures.push(("errors", sum(&application.samples, |sample| sample.errors).into()));
        Ok(outcome)
    }
}

fn sum(samples: &[Sample], count: impl Fn(&Sample) -> u64) -> u64 {
    samples.iter().map(count).sum()
}

fn longest_queue(samples: &[Sample]) -> (&'static str, Cell) {
    ("longest queue", samples.iter().map(|sample| sample.queue).max().unwrap_or(0).into())
}

/// An outcome whose plot shows the origin's queue.
fn outcome_with_queue_plot(figures: Vec<(&'static str, Cell)>, application: &Application) -> Outcome {
    let points = application.samples.iter().map(|sample| (sample.at_s, sample.queue as f64)).collect();
    Outcome { figures, y_label: "queries that run or wait", points }
}

fn measure_hot_key(cache: &CacheServers, application: &mut Application, event: &[&str]) -> Result<Outcome> {
    application.sample_for(2.0)?;
    cache.client()?.call_ok(event)?;
    let samples = application.sample_for(6.0)?;
    let figures = vec![
        ("loads", sum(samples, |sample| sample.loads).into()),
        longest_queue(samples),
        ("hits over 25 ms", sum(samples, |sample| sample.held).into()),
        ("TTL at the end", cache.client()?.call_ok(&["TTL", "page:0"])?.to_text().into()),
    ];
    Ok(outcome_with_queue_plot(figures, application))
}

/// Records the origin's queries per second for 1.5 TTLs, so that every key expires at least once.
fn measure_mass_expiry(application: &mut Application, plan: ApplicationPlan) -> Result<Outcome> {
    let mut points = Vec::new();
    while application.elapsed_s() < 1.5 * f64::from(plan.ttl_s) {
        let began_s = application.elapsed_s();
        let loads = sum(application.sample_for(0.95)?, |sample| sample.loads);
        points.push((began_s, loads as f64 / (application.elapsed_s() - began_s)));
    }

    let average = sum(&application.samples, |sample| sample.loads) as f64 / application.elapsed_s();
    let peak = points.iter().map(|point| point.1).fold(0.0, f64::max);
    let figures = vec![
        ("keys", u64::from(plan.keys).into()),
        ("loads/s", Cell::Number(average, 0)),
        ("in the worst second", Cell::Number(peak, 0)),
        ("ratio", Cell::Number(peak / average, 2)),
        longest_queue(&application.samples),
    ];
    Ok(Outcome { figures, y_label: "queries per second", points })
}

fn measure_cold_restart(
    cache: &mut CacheServers,
    application: &mut Application,
    plan: ApplicationPlan,
) -> Result<Outcome> {
    application.sample_for(2.0)?;
    cache.restart()?;
    let began_s = application.elapsed_s();
    let samples = application.sample_for(25.0)?;

    let is_cold = |some: &&[Sample]| sum(some, |sample| sample.hits) <= 9 * sum(some, |sample| sample.loads);
    let warm_s = samples.windows(5).rfind(is_cold).map_or(0.0, |some| some[2].at_s - began_s);
    let origin_s = 0.9 * f64::from(plan.keys * QUERY_MS) / f64::from(1000 * ORIGIN_CONNECTIONS);
    let figures = vec![
        ("loads", sum(samples, |sample| sample.loads).into()),
        longest_queue(samples),
        ("90 % hits after s", Cell::Number(warm_s, 1)),
        ("the origin needs s", Cell::Number(origin_s, 1)),
    ];
    Ok(outcome_with_queue_plot(figures, application))
}

/// In each round the writers work, a node dies, joins or leaves, and the writers pause. Three `LEASE`s later the
/// cache is compared with the database. The readers never pause.
fn measure_concurrent_writes(cache: &mut CacheServers, application: &mut Application, seconds: u32) -> Result<Outcome> {
    let mut wrong = 0;
    let mut rounds = 0;
    let mut points = vec![(0.0, 0.0)];

    while application.elapsed_s() < f64::from(seconds) {
        application.is_writing = true;
        application.sample_for(8.0)?;
        cache.stop_or_restart_last_node()?;
        application.sample_for(2.0 * fastrand::f64())?;

        application.is_writing = false;
        let until_s = application.elapsed_s() + 30.0;
        while application.sample()?.writers > 0 {
            if application.elapsed_s() > until_s {
                return Err(server_error("application", "a write has no end"));
            }
        }

        application.sample_for(3.0 * LEASE.as_secs_f64())?;
        wrong += cache.count_stale_pages(&application::row_versions()?)?;
        rounds += 1;
        points.push((application.elapsed_s(), wrong as f64));
    }

    let figures = vec![
        ("rounds", Cell::from(rounds)),
        ("writes", sum(&application.samples, |sample| sample.writes).into()),
        ("loads", sum(&application.samples, |sample| sample.loads).into()),
        ("wrong values", wrong.into()),
    ];
    Ok(Outcome { figures, y_label: "wrong values 9 s after the last write, summed", points })
}

fn server_error(name: &str, reason: &str) -> BenchError {
    BenchError::Server { name: name.to_owned(), reason: reason.trim().to_owned() }
}
