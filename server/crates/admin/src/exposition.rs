//! Writes metrics in the text format of Prometheus, version 0.0.4, which every collector reads.

use std::fmt::{self, Display, Write as _};

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Builds the text of `/metrics`. Each metric gets the prefix `rondache_`.
#[derive(Default)]
pub(crate) struct MetricsWriter(pub(crate) String);

impl MetricsWriter {
    /// A value that only grows. `_total` is appended to the name.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl Display) -> fmt::Result {
        self.family(&format!("{name}_total"), help, "counter", [([], value)])
    }

    /// A value that can grow and shrink.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl Display) -> fmt::Result {
        self.family(name, help, "gauge", [([], value)])
    }

    /// One counter for each value of a label.
    pub(crate) fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &'a str,
        values: impl IntoIterator<Item = (&'a str, impl Display)>,
    ) -> fmt::Result {
        let samples = values.into_iter().map(|(of, value)| ([(label, of)], value));
        self.family(&format!("{name}_total"), help, "counter", samples)
    }

    /// One gauge for each value of a label.
    pub(crate) fn gauges<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &'a str,
        values: impl IntoIterator<Item = (&'a str, impl Display)>,
    ) -> fmt::Result {
        self.family(name, help, "gauge", values.into_iter().map(|(of, value)| ([(label, of)], value)))
    }

    /// Writes one histogram for each item of `values`: the label's value, the sum of all observations, and the buckets.
    /// A bucket is an upper bound and a count (not cumulative). The last bound is infinite.
    pub(crate) fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &'a str,
        values: impl IntoIterator<Item = (&'a str, f64, Vec<(f64, u64)>)>,
    ) -> fmt::Result {
        self.write_help_and_type(name, help, "histogram")?;
        for (of, sum, buckets) in values {
            let mut count = 0;
            for (bound, in_bucket) in buckets {
                count += in_bucket;
                let bound = if bound.is_finite() { bound.to_string() } else { "+Inf".to_owned() };
                self.sample(&format!("{name}_bucket"), &[(label, of), ("le", &bound)], count)?;
            }

            self.sample(&format!("{name}_sum"), &[(label, of)], sum)?;
            self.sample(&format!("{name}_count"), &[(label, of)], count)?;
        }
        Ok(())
    }

    /// A metric with any labels.
    pub(crate) fn family<'a, const LABELS: usize>(
        &mut self,
        name: &str,
        help: &str,
        kind: &str,
        samples: impl IntoIterator<Item = ([(&'a str, &'a str); LABELS], impl Display)>,
    ) -> fmt::Result {
        self.write_help_and_type(name, help, kind)?;
        samples.into_iter().try_for_each(|(labels, value)| self.sample(name, &labels, value))
    }

    fn write_help_and_type(&mut self, name: &str, help: &str, kind: &str) -> fmt::Result {
        writeln!(self.0, "# HELP rondache_{name} {help}\n# TYPE rondache_{name} {kind}")
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) -> fmt::Result {
        let escape = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let labels: Vec<String> = labels.iter().map(|(label, of)| format!("{label}=\"{}\"", escape(of))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        writeln!(self.0, "rondache_{name}{labels} {value}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_of_a_label_cannot_end_its_line() {
        let mut out = MetricsWriter::default();
        out.counters("loads", "Loads.", "prefix", [("a\"} 1\n\\", 2)]).unwrap();
        assert_eq!(out.0.lines().skip(2).collect::<Vec<_>>(), [r#"rondache_loads_total{prefix="a\"} 1\n\\"} 2"#]);
    }
}
