//! Passes values that the node already counts to the encoder of `prometheus-client`, with one call for each metric.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeLabelSet, EncodeMetric, NoLabelSet},
    metrics::{MetricType, TypedMetric, counter::ConstCounter, gauge::ConstGauge},
};

pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Writes the metrics of one scrape. The encoder escapes the values of labels, but not the help.
pub(crate) struct MetricsWriter<'a>(pub(crate) DescriptorEncoder<'a>);

impl MetricsWriter<'_> {
    /// A value that only grows. `_total` is appended to the name.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl EncodeCounterValue) -> fmt::Result {
        ConstCounter::new(value).encode(self.0.encode_descriptor(name, help, None, MetricType::Counter)?)
    }

    /// A value that can grow and shrink.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) -> fmt::Result {
        ConstGauge::new(value).encode(self.0.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }

    /// One counter for each value of a label.
    pub(crate) fn counters<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, impl EncodeCounterValue)>,
    ) -> fmt::Result {
        self.family(name, help, values.into_iter().map(|(of, value)| ([(label, of)], ConstCounter::new(value))))
    }

    /// One gauge for each value of a label.
    pub(crate) fn gauges<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, impl EncodeGaugeValue)>,
    ) -> fmt::Result {
        self.family(name, help, values.into_iter().map(|(of, value)| ([(label, of)], ConstGauge::new(value))))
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
    pub(crate) fn family<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (impl EncodeLabelSet, M)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, M::TYPE)?;
        series.into_iter().try_for_each(|(labels, metric)| metric.encode(family.encode_family(&labels)?))
    }
}
