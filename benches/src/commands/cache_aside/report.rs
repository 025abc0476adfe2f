//! The tables of `cache-aside`. All have the same figures.

use super::Rounds;
use super::measure::Sample;
use crate::output::{Cell, Table};
use crate::stats::median;

/// A column's title, its decimals, and its value. The value is NaN if it is unknown.
type Figure = (&'static str, usize, fn(&Sample) -> f64);

const FIGURES: [Figure; 15] = [
    ("GETs/s", 0, |sample| sample.window.reads.throughput()),
    ("hit %", 1, |sample| sample.window.hit_percent()),
    ("misses/s", 0, |sample| sample.per_second(sample.window.reads.nulls)),
    ("CPU µs/GET", 1, |sample| if_measured(sample.work.cpu_ns) / 1e3 / sample.window.reads.requests as f64),
    ("compactor cores", 3, |sample| sample.per_second(sample.work.compactor_ns) / 1e9),
    ("RSS MiB", 1, |sample| if_measured(sample.resident_bytes) / f64::from(1 << 20)),
    ("keys", 0, |sample| sample.keys.map_or(f64::NAN, |keys| keys as f64)),
    ("p50 ms", 2, |sample| sample.read_latency_ms(0.5)),
    ("p90 ms", 2, |sample| sample.read_latency_ms(0.9)),
    ("p99 ms", 2, |sample| sample.read_latency_ms(0.99)),
    ("p99.9 ms", 2, |sample| sample.read_latency_ms(0.999)),
    ("SET p99 ms", 2, |sample| sample.window.writes.latencies.quantile_us(0.99) / 1e3),
    ("throttled", 0, |sample| sample.work.throttled_periods as f64),
    ("errors", 0, |sample| sample.window.reads.error_count() as f64),
    ("wrong", 0, |sample| sample.window.wrong_values as f64),
];

type Figures = [f64; FIGURES.len()];

impl Sample {
    fn per_second(&self, count: u64) -> f64 {
        count as f64 / self.window.reads.elapsed.as_secs_f64()
    }

    fn read_latency_ms(&self, quantile: f64) -> f64 {
        self.window.reads.latencies.quantile_us(quantile) / 1e3
    }

    fn figures(&self) -> Figures {
        FIGURES.map(|(_, _, figure)| figure(self))
    }
}

/// A sum over no processes is 0.
fn if_measured(sum: u64) -> f64 {
    if sum == 0 { f64::NAN } else { sum as f64 }
}

pub(super) fn progress_line(sample: &Sample) -> String {
    let hits = sample.window.hit_percent();
    let p99 = sample.read_latency_ms(0.99);

    format!("  {hits:.1} % hits, p99 {p99:.2} ms, errors: {}", sample.window.reads.errors_text())
}

pub(super) fn tables(results: &[Rounds]) -> [Table; 4] {
    let mut over_time = table("over time", &["server", "round", "second"]);
    let mut totals = table("rounds", &["server", "round"]);
    let mut medians = table("medians", &["server"]);
    let mut ratios = table("ratios of the medians", &["servers"]);

    for (index, rounds) in results.iter().enumerate() {
        let name = || Cell::from(rounds.name.as_str());

        for (round, samples) in (1u64..).zip(&rounds.samples) {
            let mut second = 0.0;
            for sample in samples {
                second += sample.window.reads.elapsed.as_secs_f64();
                over_time.push_row(row(vec![name(), round.into(), Cell::Number(second, 0)], sample.figures()));
            }
            totals.push_row(row(vec![name(), round.into()], Sample::total(samples).figures()));
        }

        let own = median_figures(rounds);
        medians.push_row(row(vec![name()], own));

        for other in &results[index + 1..] {
            let mut cells = vec![format!("{} ÷ {}", rounds.name, other.name).into()];
            cells.extend(own.iter().zip(median_figures(other)).map(|(own, other)| cell(own / other, 2)));
            ratios.push_row(cells);
        }
    }

    [over_time, totals, medians, ratios]
}

fn median_figures(rounds: &Rounds) -> Figures {
    let totals: Vec<Sample> = rounds.samples.iter().map(Sample::total).collect();
    FIGURES.map(|(_, _, figure)| median(&Vec::from_iter(totals.iter().map(figure))))
}

fn table(title: &str, labels: &[&str]) -> Table {
    Table::new(title, &[labels, &FIGURES.map(|(title, ..)| title)].concat())
}

fn row(mut cells: Vec<Cell>, figures: Figures) -> Vec<Cell> {
    cells.extend(figures.into_iter().zip(FIGURES).map(|(figure, (_, decimals, _))| cell(figure, decimals)));
    cells
}

fn cell(figure: f64, decimals: usize) -> Cell {
    if figure.is_finite() { Cell::Number(figure, decimals) } else { Cell::Empty }
}
