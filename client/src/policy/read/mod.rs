//! Chooses the node that serves a read.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

/// Which nodes of a slot serve reads. Only the owner always has the latest value. With all other policies, a read may
/// miss a recent write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadPolicy {
    /// The owner. Operations on each key are linearizable.
    #[default]
    OwnerOnly,
    /// The owner and its replicas in turn.
    RoundRobin,
    /// A random node among the owner and its replicas.
    Random,
    /// A random node, where nodes with greater weights are chosen more often.
    Weighted,
    /// The node with the fewest requests of this client in flight.
    LeastOutstanding,
    /// The faster of two random nodes. If all clients chose the fastest of all nodes, they would overload it.
    Fastest,
    /// The faster of two random nodes in the client's zone. Other zones are used only if that zone has no usable node.
    SameZoneFirst,
}

/// A node that can serve a read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Candidate {
    /// Whether the node owns the slot.
    pub(crate) is_owner: bool,
    /// Whether the node is known to reply.
    pub(crate) is_available: bool,
    /// Whether the node is in the client's zone.
    pub(crate) is_same_zone: bool,
    /// The node's weight in the cluster. Negative weights count as zero.
    pub(crate) weight: f64,
    /// The number of this client's requests in flight to the node.
    pub(crate) outstanding: u32,
    /// The node's average latency, if known.
    pub(crate) latency: Option<Duration>,
}

/// Chooses the node for each read. `turn` counts the reads for round robin.
#[derive(Debug, Default)]
pub(crate) struct ReadSelector {
    policy: ReadPolicy,
    turn: AtomicUsize,
}

impl ReadSelector {
    /// Creates a selector for a policy.
    #[must_use]
    pub(crate) fn new(policy: ReadPolicy) -> Self {
        Self { policy, turn: AtomicUsize::new(0) }
    }

    /// Returns the policy.
    #[must_use]
    pub(crate) fn policy(&self) -> ReadPolicy {
        self.policy
    }

    /// Returns the index of the node for a read, or `None` if `nodes` is empty. Falls back to the owner if none is
    /// available.
    pub(crate) fn choose(&self, nodes: &[Candidate], rng: &mut fastrand::Rng) -> Option<usize> {
        self.choose_among(nodes, rng, |_| true)
    }

    /// Returns the index of the node for a hedge. Like [`choose`](Self::choose), but excludes the node that already has
    /// the read and all unavailable nodes.
    pub(crate) fn choose_other(&self, nodes: &[Candidate], taken: usize, rng: &mut fastrand::Rng) -> Option<usize> {
        let is_possible = |at: usize| at != taken && nodes.get(at).is_some_and(|node| node.is_available);
        if self.policy == ReadPolicy::OwnerOnly || !(0..nodes.len()).any(is_possible) {
            return None;
        }
        self.choose_among(nodes, rng, is_possible).filter(|at| *at != taken)
    }

    fn choose_among(
        &self,
        nodes: &[Candidate],
        rng: &mut fastrand::Rng,
        is_allowed: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let owner = nodes.iter().position(|node| node.is_owner);
        let fallback = owner.or((!nodes.is_empty()).then_some(0));
        let usable = || (0..nodes.len()).filter(|at| nodes[*at].is_available && is_allowed(*at));

        let chosen = match self.policy {
            ReadPolicy::OwnerOnly => owner,
            ReadPolicy::RoundRobin => {
                let turn = self.turn.fetch_add(1, Ordering::Relaxed);
                nth_wrapping(usable, turn)
            }
            ReadPolicy::Random => nth_wrapping(usable, rng.usize(..)),
            ReadPolicy::Weighted => choose_by_weight(usable, nodes, rng),
            ReadPolicy::LeastOutstanding => {
                // Ties are frequent under low load. They are resolved at random, because otherwise the first node would
                // get all reads.
                usable().min_by_key(|at| (nodes[*at].outstanding, rng.u32(..)))
            }
            ReadPolicy::Fastest => faster_of_two(usable, nodes, rng),
            ReadPolicy::SameZoneFirst => {
                let near = || usable().filter(|at| nodes[*at].is_same_zone);
                faster_of_two(near, nodes, rng).or_else(|| faster_of_two(usable, nodes, rng))
            }
        };
        chosen.or(fallback)
    }
}

fn nth_wrapping<I: Iterator<Item = usize>>(usable: impl Fn() -> I, turn: usize) -> Option<usize> {
    let count = usable().count();
    usable().nth(turn.checked_rem(count)?)
}

fn choose_by_weight<I: Iterator<Item = usize>>(
    usable: impl Fn() -> I,
    nodes: &[Candidate],
    rng: &mut fastrand::Rng,
) -> Option<usize> {
    // `max` turns NaN into zero.
    let weight = |at: usize| nodes[at].weight.max(0.0);
    let mut left = usable().map(weight).sum::<f64>() * rng.f64();
    let found = usable().find(|at| {
        left -= weight(*at);
        left < 0.0
    });

    // Fall back to a uniform choice if all weights are zero, or rounding left no node chosen.
    found.or_else(|| nth_wrapping(&usable, rng.usize(..)))
}

/// Chooses two different nodes at random, and returns the one with the shorter expected reply time.
fn faster_of_two<I: Iterator<Item = usize>>(
    usable: impl Fn() -> I,
    nodes: &[Candidate],
    rng: &mut fastrand::Rng,
) -> Option<usize> {
    let count = usable().count();
    if count < 2 {
        return usable().next();
    }

    let first = rng.usize(..count);
    let second = (first + rng.usize(1..count)) % count;
    let first = usable().nth(first)?;
    let second = usable().nth(second)?;
    Some(if expected_latency_s(&nodes[second]) < expected_latency_s(&nodes[first]) { second } else { first })
}

/// Returns the expected reply time in seconds, which grows with the requests in flight. A node without a known latency
/// is expected to be fast, so that it gets requests and is measured.
fn expected_latency_s(node: &Candidate) -> f64 {
    node.latency.unwrap_or_default().as_secs_f64() * (f64::from(node.outstanding) + 1.0)
}

#[cfg(test)]
mod tests;
