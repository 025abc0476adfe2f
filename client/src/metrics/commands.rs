//! The counters of each node, by command and by command family.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use rondache_protocol::command::{self, CommandSpec, Flags};

use super::{
    counters::Counter,
    histogram::{Histogram, HistogramSnapshot},
};

/// The counter index that is shared by all commands which are not in the command table.
const UNKNOWN_COMMAND_INDEX: usize = command::COUNT;

/// The counters of one node. Recording a request takes two atomic additions.
#[derive(Debug)]
pub(crate) struct NodeMetrics {
    /// By index in the command table. Created on first use, because most nodes get only a few different commands.
    commands: Box<[OnceLock<Box<CommandLatencies>>]>,
    hedges: Counter,
}

#[derive(Debug, Default)]
struct CommandLatencies {
    succeeded: Histogram,
    failed: Histogram,
}

impl Default for NodeMetrics {
    fn default() -> Self {
        Self { commands: (0..=UNKNOWN_COMMAND_INDEX).map(|_| OnceLock::new()).collect(), hedges: Counter::default() }
    }
}

impl NodeMetrics {
    /// Records a finished request. `command` is its index in the command table, if it has one.
    #[inline]
    pub(crate) fn record(&self, command: Option<u16>, latency: Duration, is_ok: bool) {
        let place = command.map_or(UNKNOWN_COMMAND_INDEX, usize::from);
        if let Some(requests) = self.commands.get(place) {
            let requests = requests.get_or_init(Box::default);
            if is_ok { &requests.succeeded } else { &requests.failed }.record(latency);
        }
    }

    /// Counts a hedge: a read that is also sent to this node, because another one is slow.
    pub(crate) fn count_hedged_read(&self) {
        self.hedges.increment();
    }

    /// Returns the counters of the commands that were used, and of their families.
    pub(crate) fn snapshot(&self, node: Arc<str>) -> NodeSnapshot {
        let mut commands = Vec::new();
        let mut families: Vec<FamilySnapshot> = Vec::new();
        for (place, requests) in self.commands.iter().enumerate() {
            let Some(requests) = requests.get() else { continue };
            let spec = u16::try_from(place).ok().filter(|_| place != UNKNOWN_COMMAND_INDEX).map(command::spec);
            let succeeded = requests.succeeded.snapshot();
            let failed = requests.failed.snapshot();

            let name = family_of(spec);
            let known = families.iter().position(|family| family.family == name).unwrap_or_else(|| {
                families.push(FamilySnapshot { family: name, errors: 0, latency: HistogramSnapshot::default() });
                families.len() - 1
            });
            let family = &mut families[known];
            family.errors += failed.count();
            family.latency.merge(&succeeded);
            family.latency.merge(&failed);

            commands.push(CommandSnapshot { command: spec.map_or("other", |spec| spec.name), succeeded, failed });
        }

        families.sort_unstable_by_key(|family| family.family);
        NodeSnapshot { node, hedges: self.hedges.get(), families, commands }
    }
}

/// Returns the family of a command. Blocking commands are a separate family, because their duration says nothing about
/// the node.
fn family_of(spec: Option<&CommandSpec>) -> &'static str {
    match spec {
        None => "other",
        Some(spec) if spec.flags.contains(Flags::BLOCKING) => "blocking",
        Some(spec) => spec.group.name(),
    }
}

/// A snapshot of a client's counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientSnapshot {
    /// The nodes that requests were sent to.
    pub nodes: Vec<NodeSnapshot>,
}

/// The counters of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSnapshot {
    /// The node's address.
    pub node: Arc<str>,
    /// The number of reads that were also sent to this node because another one was slow.
    pub hedges: u64,
    /// The counters by command family, for the families that were used.
    pub families: Vec<FamilySnapshot>,
    /// The counters by command, for the commands that were used.
    pub commands: Vec<CommandSnapshot>,
}

/// The counters of one command on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommandSnapshot {
    /// The command's name in lower case. `other` stands for all commands that are not in the client's command table.
    pub command: &'static str,
    /// The duration of the successful requests.
    pub succeeded: HistogramSnapshot,
    /// The duration of the failed requests: error replies, redirections, lost connections and timeouts.
    pub failed: HistogramSnapshot,
}

/// The counters of one family of commands on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FamilySnapshot {
    /// The family's name, as in `COMMAND DOCS`. `other` stands for all commands that are not in the client's command
    /// table, and `blocking` for the blocking commands of all families. A transaction counts as one request of the
    /// family `transactions`.
    pub family: &'static str,
    /// The number of failed requests: error replies, redirections, lost connections and timeouts.
    pub errors: u64,
    /// The duration of all requests, including failed ones.
    pub latency: HistogramSnapshot,
}

impl FamilySnapshot {
    /// Returns the number of requests. Each retry counts as a request.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.latency.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_names_the_commands_and_families_that_were_used() {
        let metrics = NodeMetrics::default();
        for (name, is_ok) in [("hset", true), ("hget", false), ("blpop", true), ("nosuchcommand", true)] {
            metrics.record(command::lookup(name.as_bytes()), Duration::from_micros(80), is_ok);
        }
        let snapshot = metrics.snapshot("a:1".into());
        let families = snapshot.families.iter();
        let seen: Vec<_> = families.map(|family| (family.family, family.requests(), family.errors)).collect();
        assert_eq!(seen, [("blocking", 1, 0), ("hash", 2, 1), ("other", 1, 0)]);
        let commands = snapshot.commands.iter();
        let mut seen: Vec<_> = commands.map(|one| (one.command, one.succeeded.count(), one.failed.count())).collect();
        seen.sort_unstable();
        assert_eq!(seen, [("blpop", 1, 0), ("hget", 0, 1), ("hset", 1, 0), ("other", 1, 0)]);
    }
}
