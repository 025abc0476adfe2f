//! Measures how long commands take, without reading the clock for each.
//!
//! A command without the flag FAST is measured individually. FAST commands, and those on a single string (SET has no
//! flag FAST), take less time than reading the clock twice. So they share the rest of their batch's time evenly. If the
//! slow log has a threshold below 1 ms, or the latency monitor is on, every command is measured.

use rondache_config::settings::Settings;
use rondache_node::{Node, report::stats::WorkerStats, session::Session};
use rondache_protocol::command::{CommandSpec, Flags, Group};
use rondache_request::args::Args;
use rondache_system::clock;

/// If the slow log's threshold is below this (in µs), every command is measured individually.
const PRECISE_TIMING_THRESHOLD_US: i64 = 1000;

/// The commands of a batch that are not measured individually. Each pair holds a command's index in the statistics, and
/// the number of its consecutive calls.
pub(crate) type UntimedCommandCounts = Vec<(u16, u32)>;

/// Measures one batch.
pub(crate) struct BatchTimer<'w> {
    started_ns: u64,
    /// The sum of the times that `lap_ms` has returned so far.
    reported_ms: u64,
    is_precise: bool,
    is_tracking: bool,
    /// The total time of the batch's individually measured commands, in ns.
    individually_timed_ns: u64,
    /// The commands that are not timed individually. They split the batch's remaining time evenly. The buffer is
    /// reused.
    untimed_commands: &'w mut UntimedCommandCounts,
}

impl<'w> BatchTimer<'w> {
    pub(crate) fn start(settings: &Settings, untimed_commands: &'w mut UntimedCommandCounts) -> Self {
        untimed_commands.clear();
        Self {
            started_ns: clock::monotonic_ns(),
            reported_ms: 0,
            is_precise: should_time_every_command(settings),
            is_tracking: settings.latency_tracking,
            individually_timed_ns: 0,
            untimed_commands,
        }
    }

    /// Returns the whole milliseconds that have passed since the last call, or at first since the start of the batch.
    pub(crate) fn lap_ms(&mut self) -> u64 {
        let elapsed_ms = (clock::monotonic_ns() - self.started_ns) / 1_000_000;
        elapsed_ms - std::mem::replace(&mut self.reported_ms, elapsed_ms)
    }

    /// Called before a command. Returns the present time in ns if the command is measured individually.
    #[inline]
    pub(crate) fn begin_command(&self, spec: &CommandSpec) -> Option<u64> {
        (self.is_precise || !is_too_fast_to_time(spec)).then(clock::monotonic_ns)
    }

    /// Called after a command that is not measured individually.
    #[inline]
    pub(crate) fn count_untimed_command(&mut self, stats_index: u16) {
        match self.untimed_commands.last_mut() {
            Some((last, count)) if *last == stats_index => *count += 1,
            _ => self.untimed_commands.push((stats_index, 1)),
        }
    }

    /// Called after a command that is measured individually. Returns its duration in ns.
    pub(crate) fn end_timed_command(&mut self, stats: &WorkerStats, stats_index: u16, began_ns: u64) -> u64 {
        let ns = clock::monotonic_ns() - began_ns;
        self.individually_timed_ns += ns;
        stats.add_time(stats_index, ns, 1, self.is_tracking);
        ns
    }

    /// Called after the batch. Divides its remaining time evenly among the commands that were not measured
    /// individually.
    pub(crate) fn finish(self, stats: &WorkerStats) {
        let count: u64 = self.untimed_commands.iter().map(|(_, count)| u64::from(*count)).sum();
        if count == 0 {
            return;
        }
        let each_ns = (clock::monotonic_ns() - self.started_ns).saturating_sub(self.individually_timed_ns) / count;
        for (stats_index, count) in self.untimed_commands.iter() {
            stats.add_time(*stats_index, each_ns, u64::from(*count), self.is_tracking);
        }
    }
}

/// Reports an individually measured command to the slow log and the latency monitor.
#[inline]
pub(crate) fn report_if_slow(
    node: &Node,
    settings: &Settings,
    session: &Session,
    spec: &'static CommandSpec,
    args: &Args<'_>,
    ns: u64,
) {
    let us = ns / 1000;
    let is_slow = us >= settings.slow_log.effective_threshold();
    let is_late = settings.latency_threshold_ms > 0 && us / 1000 >= settings.latency_threshold_ms;
    // Always call `report_slow` for administrative commands. After a CONFIG SET the thresholds in `settings` may be
    // outdated, and `report_slow` checks the current ones.
    if is_slow || is_late || spec.flags.contains(Flags::AUDITED) {
        report_slow(node, session, spec, args, us);
    }
}

#[cold]
fn report_slow(node: &Node, session: &Session, spec: &'static CommandSpec, args: &Args<'_>, us: u64) {
    let settings = node.settings.load();
    let time_s = clock::unix_time().as_secs();
    node.command_logs.slow.add_if_over_threshold(spec, args, || session.client_addr_and_name(), us, settings.slow_log);
    if settings.latency_threshold_ms > 0 && us / 1000 >= settings.latency_threshold_ms {
        let kind = if spec.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
        node.latency.add(kind, time_s, us / 1000);
    }
}

/// Whether a command is measured individually. Only then can it enter the slow log.
#[inline]
pub fn is_timed_individually(settings: &Settings, spec: &CommandSpec) -> bool {
    should_time_every_command(settings) || !is_too_fast_to_time(spec)
}

/// Whether every command is measured individually.
#[inline]
fn should_time_every_command(settings: &Settings) -> bool {
    (0..PRECISE_TIMING_THRESHOLD_US).contains(&settings.slow_log.threshold) || settings.latency_threshold_ms > 0
}

/// Whether a command costs less than reading the clock twice.
#[inline]
fn is_too_fast_to_time(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::FAST) || spec.single_key && spec.group == Group::String
}
