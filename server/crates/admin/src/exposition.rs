//! Passes values that the node already counts to the encoder of `prometheus-client`, with one call for each metric.
//!
//! The text is in Prometheus's format 0.0.4, which every collector reads. The encoder is made for OpenMetrics, where a
//! counter's `TYPE` line lacks the `_total` of its samples, and older collectors drop such counters. So a counter is
//! described with its full name, and its samples are encoded like a gauge's, which get no suffix.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet, NoLabelSet},
    metrics::MetricType,
};

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Writes the metrics of one scrape. The encoder escapes the values of labels, but not the help.
pub(crate) struct MetricsWriter<'a>(pub(crate) DescriptorEncoder<'a>);

impl MetricsWriter<'_> {
    /// A value that only grows. `_total` is appended to the name.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.0.encode_descriptor(&format!("{name}_total"), help, None, MetricType::Counter)?.encode_gauge(&value)
    }

    /// A value that can grow and shrink.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        self.0.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)
    }

    /// One counter for each value of a label.
    pub(crate) fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let series = values.into_iter().map(|(of, value)| ([(label, of)], value));
        self.family(&format!("{name}_total"), help, MetricType::Counter, series)
    }

    /// One gauge for each value of a label.
    pub(crate) fn gauges<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let series = values.into_iter().map(|(of, value)| ([(label, of)], value));
        self.family(name, help, MetricType::Gauge, series)
    }

    /// Writes one histogram for each item of `values`: the label's value, the sum of all observations, and the buckets.
    /// A bucket is an upper bound and a count (not cumulative). The last bound is infinite.
    pub(crate) fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, f64, Vec<(f64, u64)>)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (of, sum, buckets) in values {
            let count = buckets.iter().map(|(_, count)| count).sum();
            family.encode_family(&[(label, of)])?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }

    /// A metric with any labels.
    pub(crate) fn family(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        series.into_iter().try_for_each(|(labels, value)| family.encode_family(&labels)?.encode_gauge(&value))
    }
}
