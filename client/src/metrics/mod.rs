//! The client's counters and latencies.
//!
//! [`Client::metrics`](crate::Client::metrics) and [`Cache::metrics`](crate::cache::Cache::metrics) return them. With
//! the feature `prometheus`, `PrometheusCollector` exports them.

#[cfg(feature = "cache")]
pub(crate) mod cache;
pub(crate) mod commands;
pub(crate) mod counters;
mod histogram;
#[cfg(feature = "prometheus")]
mod prometheus;

#[cfg(feature = "cache")]
pub use cache::{TableCounts, TableSnapshot};
pub use commands::{ClientSnapshot, CommandSnapshot, FamilySnapshot, NodeSnapshot};
pub use histogram::HistogramSnapshot;
#[cfg(feature = "prometheus")]
pub use prometheus::PrometheusCollector;
