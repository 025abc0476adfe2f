//! Sums up how long requests have waited for background work or for the kernel, and reports waits that last.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use rondache_system::quota;

use super::Node;

/// The time between two calls of [`WaitMonitor::check`].
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Waits are a problem if they take this long in this many of the last eight checks. They then show in a p99.
const HARMFUL_WAIT: Duration = Duration::from_millis(50);
const HARMFUL_CHECKS_MIN: u32 = 3;
/// How long the problem stays listed afterwards.
const PROBLEM_TTL: Duration = Duration::from_mins(1);

/// Why requests wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCause {
    /// The kernel has stopped the process, because its container has used up its CPU quota.
    CpuQuota,
    /// Writes are slowed for defragmentation, near the container's memory limit.
    MemoryLimit,
    /// Writes to kept keys wait for their compression.
    KeptKeys,
    /// Writes to a full node wait for the memory of removed keys.
    Freeing,
    /// Another thread holds a command's shard for 10 ms or more.
    Locks,
}

impl WaitCause {
    /// All causes.
    pub const ALL: [Self; 5] = [Self::CpuQuota, Self::MemoryLimit, Self::KeptKeys, Self::Freeing, Self::Locks];

    /// The name in INFO and in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::CpuQuota => "cpu_quota",
            Self::MemoryLimit => "memory_limit",
            Self::KeptKeys => "kept_keys",
            Self::Freeing => "freeing",
            Self::Locks => "locks",
        }
    }

    const fn problem_and_remedy(self) -> (&'static str, &'static str) {
        match self {
            Self::CpuQuota => (
                "requests wait because the kernel throttles this node: its container uses up its CPU quota",
                "raise or remove the container's CPU limit, or add a node",
            ),
            Self::MemoryLimit => (
                "writes wait for defragmentation, because this node is near its container's memory limit",
                "that passes if values have changed their size; otherwise raise the limit, or lower maxmemory",
            ),
            Self::KeptKeys => (
                "writes to kept keys wait for compression, because these keys fill half of maxmemory",
                "name fewer keys in 'keep', or raise maxmemory; more CPU time shortens the wait",
            ),
            Self::Freeing => (
                "writes wait until the memory of flushed keys or of deleted large collections is free",
                "flush less often, or keep collections smaller",
            ),
            Self::Locks => (
                "requests wait for keys that another thread has locked",
                "look for long commands and scripts with SLOWLOG GET; if there are none, give the node more CPU time",
            ),
        }
    }
}

impl Node {
    /// How long requests have waited for this cause since the start of the node, or of its container.
    pub fn wait_time(&self, cause: WaitCause) -> Duration {
        match cause {
            WaitCause::CpuQuota => quota::current().map_or(Duration::ZERO, |quota| quota.throttled),
            WaitCause::MemoryLimit => self.memory.waits.container_limit.total(),
            WaitCause::KeptKeys => self.memory.waits.kept_keys.total(),
            WaitCause::Freeing => self.memory.waits.freeing.total(),
            WaitCause::Locks => self.store.shard_wait_time(),
        }
    }
}

/// Watches the waits for one cause.
#[derive(Debug)]
pub struct WaitMonitor {
    cause: WaitCause,
    total: Duration,
    /// One bit for each of the last checks: whether it has found harmful waits.
    harmful_checks: u8,
}

impl WaitMonitor {
    /// A monitor that ignores the waits so far.
    pub fn new(node: &Node, cause: WaitCause) -> Self {
        Self { cause, total: node.wait_time(cause), harmful_checks: 0 }
    }

    /// Raises a problem if clients suffer.
    pub fn check(&mut self, node: &Node) {
        // The quota also runs out while a snapshot is loaded, or for other processes of the container.
        let has_clients = self.cause != WaitCause::CpuQuota || node.rates.commands.load(Relaxed) > 0;
        if self.is_harmful(node.wait_time(self.cause)) && has_clients {
            let (what, remedy) = self.cause.problem_and_remedy();
            node.cluster.problems.raise(PROBLEM_TTL, what.to_owned(), remedy);
        }
    }

    fn is_harmful(&mut self, total: Duration) -> bool {
        let is_harmful_now = total.saturating_sub(self.total) >= HARMFUL_WAIT;
        self.total = total;
        self.harmful_checks = self.harmful_checks << 1 | u8::from(is_harmful_now);
        is_harmful_now && self.harmful_checks.count_ones() >= HARMFUL_CHECKS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds_harm(waits_ms: &[u64]) -> bool {
        let mut monitor = WaitMonitor { cause: WaitCause::Locks, total: Duration::ZERO, harmful_checks: 0 };
        waits_ms.iter().any(|&ms| monitor.is_harmful(monitor.total + Duration::from_millis(ms)))
    }

    #[test]
    fn only_waits_that_are_long_and_recur_are_a_problem() {
        assert!(finds_harm(&[60, 0, 0, 60, 0, 60]));
        assert!(!finds_harm(&[10; 100]));
        assert!(!finds_harm(&[900, 0, 0, 0, 0].repeat(20)));
    }
}
