//! The results of the rounds, as tables and as a plot.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use porcupine_rs::CheckResult;

use crate::{
    cluster::{ConsistencyMode, FaultTimeline},
    history::{self, Request},
    losses::{self, Loss},
    promise::{self, Promise},
    workload::KeyHistory,
};

const TABLE_HEADER: &str =
    "| fault | requests | errors | slowest | not linearizable | lost | stale in caches | promise |
|---|--:|--:|--:|--:|---|--:|---|";

/// The plot's geometry, in pixels.
const LEFT_MARGIN_PX: u32 = 60;
const PLOT_WIDTH_PX: u32 = 820;
const PANEL_HEIGHT_PX: u32 = 160;
const PLOT_HEIGHT_PX: u32 = 100;
/// The horizontal resolution of the plot: the requests within this width are combined into one point.
const PIXELS_PER_POINT: u32 = 4;

/// The recorded histories of one fault, and the results of checking them.
pub(crate) struct RoundResult {
    mode: ConsistencyMode,
    event: FaultTimeline,
    pub(crate) records: Vec<KeyHistory>,
    /// The linearizability checker's verdicts on the raw histories, without excusing allowed anomalies.
    verdicts: Vec<CheckResult>,
    losses: Vec<(Loss, Duration)>,
    /// Each key that breaks the promise, and how.
    pub(crate) breaches: Vec<String>,
}

impl RoundResult {
    pub(crate) fn evaluate(mode: ConsistencyMode, event: FaultTimeline, records: Vec<KeyHistory>) -> Self {
        let checked = records.iter().filter(|record| !record.workload.is_cache());
        let verdicts = checked.map(|record| history::check_linearizable(&record.history)).collect();
        let losses = records.iter().flat_map(losses::find_in).collect();
        let breach =
            |record: &KeyHistory| Some(format!("{}: {}", record.key, promise::find_breach(mode, &event, record)?));
        let breaches = records.iter().filter_map(breach).chain(event.breaches.iter().cloned()).collect();
        Self { mode, event, records, verdicts, losses, breaches }
    }

    fn requests(&self) -> impl Iterator<Item = &Request> {
        self.records.iter().flat_map(|record| &record.history)
    }

    pub(crate) fn markdown_row(&self) -> String {
        let mut counts = BTreeMap::<Loss, usize>::new();
        self.losses.iter().for_each(|(loss, _)| *counts.entry(*loss).or_default() += 1);
        let stale = [Loss::StaleCopy, Loss::StaleAside, Loss::StaleShielded].map(|loss| counts.remove(&loss));
        let lost: Vec<_> = counts.iter().map(|(loss, count)| format!("{}: {count}", loss.name())).collect();

        let verdicts = |wanted| self.verdicts.iter().filter(|verdict| **verdict == wanted).count();
        let undecided = match verdicts(CheckResult::Unknown) {
            0 => String::new(),
            count => format!(", {count} timed out"),
        };
        let kept = if self.breaches.is_empty() { "kept" } else { "**BROKEN**" };

        let cells = [
            self.event.fault.name(),
            self.requests().count().to_string(),
            self.requests().filter(|request| !request.is_acknowledged()).count().to_string(),
            format!("{:.1} s", self.requests().map(latency).max().unwrap_or_default().as_secs_f64()),
            format!("{} of {}{undecided}", verdicts(CheckResult::Illegal), self.verdicts.len()),
            lost.join(", "),
            stale.map(|count| count.unwrap_or(0).to_string()).join(" / "),
            format!("{}: {kept}", Promise::of(self.mode, self.event.fault).name()),
        ];
        format!("| {} |", cells.join(" | "))
    }

    /// The details needed to debug a broken guarantee.
    pub(crate) fn history_dump(&self) -> String {
        let mut text = format!("{:?}\n{:?}\n{}\n", self.mode, self.event, self.breaches.join("\n"));
        for record in &self.records {
            text.extend(record.history.iter().map(|request| format!("{} {request:?}\n", record.key)));
        }
        text
    }
}

fn latency(request: &Request) -> Duration {
    request.ended - request.sent
}

/// A table for each mode.
pub(crate) fn tables(modes: &[Vec<RoundResult>]) -> String {
    let mut text = String::new();
    for rounds in modes {
        let mut sorted: Vec<_> = rounds.iter().collect();
        sorted.sort_by_key(|round| round.event.fault);
        text += &format!("\n### {}\n\n{TABLE_HEADER}\n", rounds[0].mode.title());
        text.extend(sorted.iter().map(|round| round.markdown_row() + "\n"));
        text.extend(rounds.iter().flat_map(|round| &round.breaches).map(|breach| format!("\n- {breach}\n")));
    }
    text
}

/// An SVG plot with one panel for each mode, on a white background.
pub(crate) fn plot(modes: &[Vec<RoundResult>]) -> String {
    let end =
        modes.iter().flatten().flat_map(RoundResult::requests).map(|request| request.ended).max().unwrap_or_default();
    let x = |time: Duration| LEFT_MARGIN_PX + (time.div_duration_f64(end) * f64::from(PLOT_WIDTH_PX)) as u32;
    let height = 70 + PANEL_HEIGHT_PX * modes.len() as u32;

    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 {height}" font-family="system-ui, sans-serif" font-size="12" fill="#222">
<rect width="100%" height="100%" fill="#fff"/>
<text x="{LEFT_MARGIN_PX}" y="22" font-size="13"><tspan fill="#0072b2">━ slowest request</tspan><tspan dx="20" fill="#777">━ median</tspan><tspan dx="20" fill="#c00">▮ errors</tspan><tspan dx="20" fill="#b36b00">● anomalies (without those of the cache that has no rule)</tspan></text>
"##
    );

    for (at, rounds) in modes.iter().enumerate() {
        svg += &format!(
            "<g transform=\"translate(0 {})\">\n{}</g>\n",
            72 + PANEL_HEIGHT_PX * at as u32,
            panel_svg(rounds, x)
        );
    }

    for seconds in (0..=end.as_secs()).step_by(20) {
        let x = x(Duration::from_secs(seconds));
        let y = height - 20;
        svg += &format!("<text x=\"{x}\" y=\"{y}\" text-anchor=\"middle\">{seconds} s</text>\n");
    }
    svg + "</svg>\n"
}

fn panel_svg(rounds: &[RoundResult], x: impl Fn(Duration) -> u32) -> String {
    // The y axis is logarithmic, from 0.1 ms to 10 s.
    let y =
        |time: Duration| ((1.0 - time.as_secs_f64().log10()).clamp(0.0, 5.0) * f64::from(PLOT_HEIGHT_PX / 5)) as u32;
    let column = |time| x(time) / PIXELS_PER_POINT * PIXELS_PER_POINT;

    let mut svg = format!(
        r#"<text x="{LEFT_MARGIN_PX}" y="-20" font-size="14" font-weight="600">{}</text>"#,
        rounds[0].mode.title()
    );

    for RoundResult { event, .. } in rounds {
        let left = x(event.onset.start);
        let name = event.fault.name();
        let width = (x(event.calm) - left).max(1);
        svg += &format!(r##"<rect x="{left}" width="{width}" height="{PLOT_HEIGHT_PX}" fill="#e9e4f5"/>"##);
        svg += &format!("<text x=\"{left}\" y=\"-4\">{name}</text>\n");
    }

    for (label, ms) in [("1 ms", 1), ("30 ms", 30), ("1 s", 1000)] {
        let y = y(Duration::from_millis(ms));
        svg += &format!(r##"<path d="M{LEFT_MARGIN_PX} {y}h{PLOT_WIDTH_PX}" stroke="#ccc"/>"##);
        svg += &format!("<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{label}</text>\n", LEFT_MARGIN_PX - 6, y + 4);
    }

    let requests = || rounds.iter().flat_map(RoundResult::requests);
    let mut latencies = BTreeMap::<u32, Vec<Duration>>::new();
    requests().for_each(|request| latencies.entry(column(request.sent)).or_default().push(latency(request)));
    latencies.values_mut().for_each(|column| column.sort());
    for (percentile, colour) in [(50, "#777"), (100, "#0072b2")] {
        let point = |(x, all): (&u32, &Vec<_>)| format!("{x},{} ", y(all[(all.len() - 1) * percentile / 100]));
        let points: String = latencies.iter().map(point).collect();
        svg += &format!("<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\"/>\n");
    }

    let losses = rounds.iter().flat_map(|round| &round.losses).filter(|(loss, _)| *loss != Loss::StaleAside);
    let dots: BTreeSet<_> = losses.map(|(_, time)| column(*time)).collect();
    let dots: String = dots.iter().map(|x| format!("M{x} {}h.1", PLOT_HEIGHT_PX + 16)).collect();
    let errors: BTreeSet<_> = requests().filter(|one| !one.is_acknowledged()).map(|one| column(one.sent)).collect();
    let errors: String = errors.iter().map(|x| format!("M{x} {}v8", PLOT_HEIGHT_PX + 2)).collect();
    svg += &format!(r##"<path d="{errors}" stroke="#c00" stroke-width="3"/>"##);
    svg + &format!(r##"<path d="{dots}" stroke="#b36b00" stroke-width="6" stroke-linecap="round"/>"##)
}
