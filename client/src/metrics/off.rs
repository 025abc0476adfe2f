//! Replaces the metrics if the feature is off. Nothing is counted.

pub(crate) mod commands {
    use std::time::Duration;

    #[derive(Debug, Default)]
    pub(crate) struct NodeMetrics {}

    impl NodeMetrics {
        #[inline]
        pub(crate) fn record(&self, _: Option<u16>, _: Duration, _: bool) {}

        #[inline]
        pub(crate) fn count_hedged_read(&self) {}
    }
}
