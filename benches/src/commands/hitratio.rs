//! `rondache-bench hitratio`: compares eviction policies on real traces at equal memory.
//!
//! **Choice of sizes.** A process needs a few MiB before it holds a single key, and with small caches that would
//! dominate the comparison. So by default the value size makes every trace's footprint (different keys × size) about
//! 160 MiB, within 256 B and 8 KiB, and `maxmemory` is a share of the footprint plus 4 MiB for the process itself. All
//! servers get the same `maxmemory`. How many entries each fits into it is part of the result.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::error::{BenchError, Result};
use crate::output::{self, Cell, Format, Table, print_note, progress};
use crate::proc::server::Dialect;
use crate::proc::{Server, ServerSpec};
use crate::trace::{self, Trace};

use super::lookaside::{LookAsideReplay, ReplayResult, hash_to_index};
use super::servers::{ServerArgs, parse_bytes, rss_limit_bytes, with_memory_limit};

/// Memory that a process needs besides its entries.
const PROCESS_ALLOWANCE_BYTES: u64 = 4 << 20;
/// Key, entry header and table space, roughly.
const ENTRY_OVERHEAD_BYTES: u64 = 80;
/// The default value size is chosen so that the values of all distinct keys of a trace total this many bytes.
const FOOTPRINT_BYTES: u64 = 160 << 20;
const VALUE_BYTES_MIN: u64 = 256;
const VALUE_BYTES_MAX: u64 = 8192;
/// Policies that servers of the Redis family are measured with. The better one is the reference.
const REDIS_POLICIES: [&str; 2] = ["allkeys-lru", "allkeys-lfu"];

/// How the sizes of random values vary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ValueSizePattern {
    /// All are equal
    Equal,
    /// From an eighth of the value size to four times of it, by key
    Mixed,
    /// A quarter of the value size in the first half of the trace. Then values that are loaded have four times of it,
    /// apart from those of every fourth key
    Changing,
}

impl ValueSizePattern {
    const FACTOR_MAX: usize = 4;

    fn apply(self, trace: &mut Trace, size: usize) {
        let half = trace.accesses.len() / 2;
        for (at, access) in trace.accesses.iter_mut().enumerate() {
            let size = match self {
                Self::Equal => size,
                Self::Mixed => (size * Self::FACTOR_MAX) >> hash_to_index(access.key, 6),
                Self::Changing if at >= half && hash_to_index(access.key, 4) > 0 => size * Self::FACTOR_MAX,
                Self::Changing => size / 4,
            };
            access.size = u32::try_from(size).ok();
        }
    }
}

/// Arguments of `hitratio`.
#[derive(Debug, Clone, Args)]
pub struct HitRatioArgs {
    #[command(flatten)]
    servers: ServerArgs,
    /// A directory with traces
    #[arg(long)]
    traces: PathBuf,
    /// Only traces whose name contains this
    #[arg(long)]
    only: Option<String>,
    /// Memory limits, such as 16mb,64mb (default: from --shares)
    #[arg(long, value_delimiter = ',', value_parser = parse_bytes)]
    maxmemory: Vec<u64>,
    /// Percent of each trace's footprint that the cache gets, besides 4 MiB for the process
    #[arg(long, value_delimiter = ',', default_value = "5,10,20")]
    shares: Vec<f64>,
    /// Value size in bytes (default: by trace, so that its footprint is about 160 MiB)
    #[arg(long)]
    value_size: Option<usize>,
    /// How the sizes vary; each kind is a run of its own
    #[arg(long, value_enum, value_delimiter = ',', default_value = "equal")]
    sizes: Vec<ValueSizePattern>,
    /// A file with real values, one on each line, such as benches/scripts/values.py prints
    #[arg(long, conflicts_with_all = ["sizes", "value_size"])]
    values: Option<PathBuf>,
    /// The other servers get this many times the memory
    #[arg(long, default_value_t = 1.0)]
    others_memory: f64,
    /// At most this many accesses per second
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Requests in flight together
    #[arg(long, default_value_t = 16)]
    window: usize,
    /// Policies of this project's server (default: only its default policy)
    #[arg(long, value_delimiter = ',')]
    rondache_policies: Vec<String>,
    /// Report format
    #[arg(long, value_enum, default_value_t)]
    output: Format,
}

/// Runs the subcommand.
///
/// # Errors
/// Unreadable traces, servers that do not start, or the connection's errors.
pub fn run(args: &HitRatioArgs) -> Result<()> {
    let unreadable = |error| BenchError::Usage(format!("cannot read the values: {error}"));
    let text = args.values.as_ref().map(std::fs::read).transpose().map_err(unreadable)?.unwrap_or_default();
    let values: Vec<&[u8]> = text.split(|&byte| byte == b'\n').filter(|line| !line.is_empty()).collect();
    let args = &HitRatioArgs { value_size: text.len().checked_div(values.len()).or(args.value_size), ..args.clone() };

    let servers = args.servers.selected_servers()?;
    let placement = args.servers.core_placement()?;
    let mut table = Table::new(
        "hit ratio, cold start",
        &[
            "trace",
            "value B",
            "sizes",
            "maxmemory MiB",
            "server",
            "policy",
            "hit %",
            "entries",
            "% of keys",
            "peak RSS MiB",
            "RSS limit MiB",
            "RSS",
            "errors",
        ],
    );

    let mut files = trace::files_in(&args.traces)?;
    files.retain(|file| args.only.as_ref().is_none_or(|part| file.to_string_lossy().contains(part.as_str())));
    if files.is_empty() {
        return Err(BenchError::Usage(format!("{} has no traces to replay", args.traces.display())));
    }

    for (file, &sizes) in files.iter().flat_map(|file| args.sizes.iter().map(move |sizes| (file, sizes))) {
        let mut trace = Trace::load(file, None)?;
        let size = args.value_size_for(&trace);
        sizes.apply(&mut trace, size);

        for maxmemory_bytes in args.memory_limits(&trace) {
            for spec in &servers {
                let factor = if spec.dialect == Dialect::Rondache { 1.0 } else { args.others_memory };
                let maxmemory_bytes = (maxmemory_bytes as f64 * factor) as u64;
                for policy in args.policies(spec) {
                    let Some(limited) = with_memory_limit(spec, maxmemory_bytes, policy.as_deref()) else {
                        print_note(&format!("{} cannot be given a memory limit; left out", spec.name));
                        continue;
                    };

                    let server = Server::start(&limited, &placement)?;
                    let replayed = replay(args, &server, &trace, &values)?;
                    table.push_row(result_row(args, (&trace, sizes), maxmemory_bytes, &limited, &replayed));
                }
            }
        }
    }

    output::print(&[table], args.output)
}

fn replay(args: &HitRatioArgs, server: &Server, trace: &Trace, values: &[&[u8]]) -> Result<ReplayResult> {
    let look_aside = LookAsideReplay {
        window: args.window,
        connections: 1,
        value_size: args.value_size_for(trace),
        trace_sizes_max: Some(args.value_size_for(trace) * ValueSizePattern::FACTOR_MAX),
        values,
        rate: args.rate,
        samples: 400,
    };

    let bar = progress::bar(&format!("{} {}", trace.name, server.spec.name), Some(trace.accesses.len() as u64));
    let replayed = look_aside.replay(trace, &mut server.client()?, Some(server.pid), |done| bar.set_position(done))?;
    bar.finish_and_clear();
    Ok(replayed)
}

impl HitRatioArgs {
    fn value_size_for(&self, trace: &Trace) -> usize {
        let by_trace = (FOOTPRINT_BYTES / trace.distinct_keys.max(1)).clamp(VALUE_BYTES_MIN, VALUE_BYTES_MAX);
        self.value_size.unwrap_or(by_trace as usize)
    }

    fn memory_limits(&self, trace: &Trace) -> Vec<u64> {
        if !self.maxmemory.is_empty() {
            return self.maxmemory.clone();
        }
        let footprint = trace.distinct_keys * (self.value_size_for(trace) as u64 + ENTRY_OVERHEAD_BYTES);
        let limit = |share: &f64| PROCESS_ALLOWANCE_BYTES + (footprint as f64 * share.max(0.0) / 100.0) as u64;
        self.shares.iter().map(limit).collect()
    }

    fn policies(&self, spec: &ServerSpec) -> Vec<Option<String>> {
        match spec.dialect {
            Dialect::Rondache if self.rondache_policies.is_empty() => vec![None],
            Dialect::Rondache => self.rondache_policies.iter().cloned().map(Some).collect(),
            _ => REDIS_POLICIES.iter().map(|&policy| Some(policy.to_owned())).collect(),
        }
    }
}

fn result_row(
    args: &HitRatioArgs,
    (trace, sizes): (&Trace, ValueSizePattern),
    maxmemory_bytes: u64,
    spec: &ServerSpec,
    replayed: &ReplayResult,
) -> Vec<Cell> {
    let after = spec.arguments.iter().skip_while(|argument| *argument != "--maxmemory-policy").nth(1);
    let policy = after.map_or("default", String::as_str);
    let hit_percent = 100.0 * replayed.hit_ratio();
    let entries = replayed.entries_mean.round() as usize;
    let limit_bytes = rss_limit_bytes(maxmemory_bytes);

    vec![
        trace.name.as_str().into(),
        (args.value_size_for(trace) as u64).into(),
        if args.values.is_some() { "real".into() } else { format!("{sizes:?}").to_lowercase().as_str().into() },
        Cell::mib(maxmemory_bytes),
        spec.name.as_str().into(),
        policy.into(),
        Cell::Number(hit_percent, 2),
        (entries as u64).into(),
        Cell::Number(100.0 * replayed.entries_mean / trace.distinct_keys.max(1) as f64, 1),
        Cell::mib(replayed.peak_rss_bytes),
        Cell::mib(limit_bytes),
        if replayed.peak_rss_bytes <= limit_bytes { "ok" } else { "OVER" }.into(),
        replayed.outcome.errors_text().into(),
    ]
}
