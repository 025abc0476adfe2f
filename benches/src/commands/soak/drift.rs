//! Decides whether a figure has grown between the early and the late cycles. Medians of windows ignore single pauses.

use std::ops::Range;

use super::traffic::PHASES;
use super::{EARLY_CYCLES, LATE_CYCLES, WINDOWS_PER_CYCLE, WINDOWS_PER_PHASE};
use crate::error::{BenchError, Result};
use crate::output::{Cell, Table};
use crate::stats::median;

/// The figures of one window.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    /// Of the largest node.
    pub(super) resident_mib: f64,
    pub(super) p99_ms: f64,
    pub(super) errors: u64,
}

struct Rule {
    name: &'static str,
    figure: fn(&Reading) -> f64,
    /// The largest late median that is allowed for an early median.
    limit: fn(f64) -> f64,
}

const RULES: [Rule; 3] = [
    Rule { name: "RSS MiB", figure: |reading| reading.resident_mib, limit: |early| 1.1 * early },
    Rule { name: "p99 ms", figure: |reading| reading.p99_ms, limit: |early| 2.0 * early + 1.0 },
    // Otherwise a cluster that refuses every request would pass.
    Rule { name: "errors", figure: |reading| reading.errors as f64, limit: |_| 0.0 },
];

/// Returns the comparison, and [`BenchError::Drift`] if a figure exceeds its limit.
pub(super) fn judge(readings: &[Reading]) -> (Table, Result<()>) {
    let mut table = Table::new("medians of windows", &["figure", "early", "late", "limit"]);
    let mut drifted = Vec::new();

    for rule in RULES {
        for (index, phase) in PHASES.iter().enumerate() {
            let early = rule.median_in(readings, EARLY_CYCLES, index);
            let late = rule.median_in(readings, LATE_CYCLES, index);
            let limit = (rule.limit)(early);

            let name = format!("{} with {}", rule.name, phase.name);
            if late > limit {
                drifted.push(name.clone());
            }
            table.push_row(vec![name.into(), Cell::Number(early, 2), Cell::Number(late, 2), Cell::Number(limit, 2)]);
        }
    }

    (table, if drifted.is_empty() { Ok(()) } else { Err(BenchError::Drift { figures: drifted }) })
}

impl Rule {
    fn median_in(&self, readings: &[Reading], cycles: Range<usize>, phase: usize) -> f64 {
        let cycles = readings.chunks(WINDOWS_PER_CYCLE).take(cycles.end).skip(cycles.start);
        let windows = cycles.filter_map(|cycle| cycle.chunks(WINDOWS_PER_PHASE).nth(phase)).flatten();

        median(&Vec::from_iter(windows.map(self.figure)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The figures that drift, in a run whose phases differ widely and whose windows `change` has edited.
    fn drifted(change: fn(usize, &mut Reading)) -> Vec<String> {
        let reading = |window| {
            let phase = (window / WINDOWS_PER_PHASE % PHASES.len()) as f64;
            let mut reading = Reading { resident_mib: 60.0 + 20.0 * phase, p99_ms: 1.0 + 9.0 * phase, errors: 0 };
            change(window, &mut reading);
            reading
        };

        match judge(&Vec::from_iter((0..LATE_CYCLES.end * WINDOWS_PER_CYCLE).map(reading))).1 {
            Err(BenchError::Drift { figures }) => figures,
            _ => Vec::new(),
        }
    }

    #[test]
    fn phases_and_single_pauses_are_no_drift() {
        assert!(drifted(|window, reading| reading.p99_ms += if window == 250 { 5000.0 } else { 0.0 }).is_empty());
    }

    #[test]
    fn slow_growth_is_drift_even_below_the_figures_of_other_phases() {
        assert_eq!(
            drifted(|window, reading| reading.resident_mib += window as f64 / 30.0),
            ["RSS MiB with small values"]
        );
        assert_eq!(drifted(|window, reading| reading.p99_ms += window as f64 / 30.0), ["p99 ms with small values"]);
    }

    #[test]
    fn steady_errors_fail_the_run() {
        assert_eq!(drifted(|_, reading| reading.errors = 1).len(), PHASES.len());
    }
}
