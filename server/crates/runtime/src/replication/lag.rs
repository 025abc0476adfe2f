//! Decides when an owner drops the replicas on a peer that is behind.
//!
//! Writes wait for such a peer, so one slow node would otherwise slow the whole cluster. But a lag has two ends. If the
//! owner is the sick one, it is about to be failed over, and its replicas are all that is left of its keys. So time
//! counts against a peer only while the owner runs well, and at least half of its other peers keep up.
//!
//! ```text
//! writes wait ── 2.5 s ──► named in gossip ── 1 s ──► dropped ── 10 s without a lag ──► gets replicas again
//! ```

use std::{collections::BTreeMap, sync::Arc};

use rondache_protocol::{
    bus::identity::Identity,
    time::{BootTime, UnixTime},
};
use rondache_store::replicate::outgoing::Outgoing;

/// A peer that is behind by more than this does not keep up. It is TCP's shortest retransmission timeout, so an owner
/// that loses packets finds no peer that keeps up.
const PROMPT_LAG_MS_MAX: u64 = 200;
/// A peer keeps up if it has been prompt for this long, and is silent if it has acknowledged nothing for this long.
/// Idle streams carry a heartbeat each second, so there is always something to acknowledge.
const OBSERVATION_MS: u64 = 1_000;
const ANNOUNCE_AFTER_MS: u64 = 2_500;
/// Less than the default wait for replicas, so that the waiting writes still succeed.
const DROP_AFTER_MS: u64 = 3_500;
const PROBATION_MS: u64 = 10_000;
/// A peer that seems dead counts for this long as one that does not keep up: the fault may be this node's network.
const DEAD_PEER_RETENTION_MS: u64 = 10_000;

/// The state of all streams to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LagSample {
    /// The sum of the acknowledged positions.
    acked: u64,
    lag_ms: u64,
    /// Whether writes have to wait for the peer.
    pub(super) is_lagging: bool,
    /// Whether a client waits for the peer now.
    holds_up_clients: bool,
}

impl LagSample {
    /// Also updates [`Outgoing::is_lagging`].
    pub(super) fn of(streams: &[Arc<Outgoing>], now: UnixTime) -> Self {
        let mut sample = Self::default();
        for stream in streams {
            let is_lagging = stream.check_lag(now);
            sample.acked += stream.acked_position();
            sample.lag_ms = sample.lag_ms.max(stream.lag(now).ms);
            sample.is_lagging |= is_lagging;
            sample.holds_up_clients |= is_lagging && stream.holds_up_clients();
        }
        sample
    }

    pub(super) fn is_prompt(&self) -> bool {
        self.lag_ms <= PROMPT_LAG_MS_MAX
    }
}

/// The recent lag of each peer.
#[derive(Debug, Default)]
pub(super) struct LagMonitor {
    /// Bound: the peers that have streams, or have lately had some.
    peers: BTreeMap<Identity, PeerLag>,
    updated_at: BootTime,
}

#[derive(Debug, Default)]
struct PeerLag {
    sample: LagSample,
    sampled_at: BootTime,
    /// When the peer last acknowledged something.
    acked_at: BootTime,
    /// When the peer was last not prompt.
    behind_at: BootTime,
    /// Since when the peer's lag counts against it.
    blamed_since: Option<BootTime>,
    probation_until: BootTime,
}

impl LagMonitor {
    /// Takes a sample of each live peer, several times a second. Returns the peers that lose their replicas now.
    pub(super) fn update(
        &mut self,
        samples: &[(Identity, LagSample)],
        runs_well: bool,
        now: BootTime,
    ) -> Vec<Identity> {
        self.updated_at = now;
        for (identity, sample) in samples {
            let peer = self.peers.entry(*identity).or_insert_with(|| PeerLag::without_streams(now, now));
            peer.record(*sample, now);
        }

        self.peers.retain(|_, peer| now < peer.sampled_at + DEAD_PEER_RETENTION_MS);
        for dead in self.peers.values_mut().filter(|peer| peer.sampled_at < now) {
            *dead = PeerLag::without_streams(dead.sampled_at, now);
        }

        let keeping_up = self.peers.values().filter(|peer| now >= peer.behind_at + OBSERVATION_MS).count();
        let other_peers = self.peers.len().saturating_sub(1);
        let may_blame = runs_well && 2 * keeping_up >= other_peers;

        let dropped =
            self.peers.iter_mut().filter_map(|(identity, peer)| peer.judge(may_blame, now).then_some(*identity));
        dropped.collect()
    }

    /// If writes are held up: the peers that lose their replicas within a second.
    pub(super) fn holding_up_writes(&self) -> Vec<Identity> {
        let are_held_up = self.peers.values().any(|peer| peer.sample.holds_up_clients);
        self.select(|peer| are_held_up && peer.blamed_ms(self.updated_at) >= ANNOUNCE_AFTER_MS)
    }

    /// The peers that have lost their replicas, and get no new ones yet.
    pub(super) fn on_probation(&self) -> Vec<Identity> {
        self.select(|peer| self.updated_at < peer.probation_until)
    }

    fn select(&self, is_selected: impl Fn(&PeerLag) -> bool) -> Vec<Identity> {
        self.peers.iter().filter(|(_, peer)| is_selected(peer)).map(|(identity, _)| *identity).collect()
    }
}

impl PeerLag {
    /// A new or dead peer. It is not blamed, and has yet to show that it keeps up.
    fn without_streams(sampled_at: BootTime, now: BootTime) -> Self {
        Self { sampled_at, acked_at: now, behind_at: now, ..Self::default() }
    }

    fn record(&mut self, sample: LagSample, now: BootTime) {
        if sample.acked != self.sample.acked {
            self.acked_at = now;
        }
        if !sample.is_prompt() {
            self.behind_at = now;
        }

        self.sample = sample;
        self.sampled_at = now;
    }

    /// Returns whether the peer loses its replicas now.
    fn judge(&mut self, may_blame: bool, now: BootTime) -> bool {
        let is_blamed = may_blame && self.sample.is_lagging;
        self.blamed_since = is_blamed.then(|| self.blamed_since.unwrap_or(now));

        let is_silent = now >= self.acked_at + OBSERVATION_MS;
        let is_dropped = self.blamed_ms(now) >= DROP_AFTER_MS && (is_silent || self.sample.holds_up_clients);
        let fails_probation = self.sample.is_lagging && now < self.probation_until;
        if is_dropped || fails_probation {
            self.probation_until = now + PROBATION_MS;
        }
        is_dropped
    }

    fn blamed_ms(&self, now: BootTime) -> u64 {
        self.blamed_since.map_or(0, |since| now - since)
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::identity::NodeId;

    use super::*;

    const PROMPT: u64 = 1;
    const RETRANSMITTING: u64 = 400;
    const STUCK: u64 = 2_000;

    fn peer(number: u128) -> Identity {
        Identity { generation: 1, id: NodeId(number) }
    }

    /// Lets time pass, in which peer 0, 1, … have these lags, and clients write.
    fn run(monitor: &mut LagMonitor, duration_ms: u64, runs_well: bool, lags_ms: &[u64]) {
        let sample =
            |&lag_ms| LagSample { acked: 0, lag_ms, is_lagging: lag_ms == STUCK, holds_up_clients: lag_ms == STUCK };
        let samples = Vec::from_iter((0..).map(peer).zip(lags_ms.iter().map(sample)));

        for _ in 0..duration_ms / 100 {
            monitor.update(&samples, runs_well, monitor.updated_at + 100);
        }
    }

    fn monitor_of_prompt_peers(count: usize) -> LagMonitor {
        let mut monitor = LagMonitor::default();
        run(&mut monitor, 2_000, true, &vec![PROMPT; count]);
        monitor
    }

    #[test]
    fn slow_peer_is_announced_then_dropped_then_taken_back() {
        for lags_ms in [&[STUCK][..], &[STUCK, PROMPT], &[STUCK, PROMPT, RETRANSMITTING]] {
            let mut monitor = monitor_of_prompt_peers(lags_ms.len());

            run(&mut monitor, 3_000, true, lags_ms);
            assert_eq!((monitor.holding_up_writes(), monitor.on_probation()), (vec![peer(0)], vec![]));

            run(&mut monitor, 600, true, lags_ms);
            assert_eq!(monitor.on_probation(), [peer(0)]);

            run(&mut monitor, PROBATION_MS, true, &vec![PROMPT; lags_ms.len()]);
            assert_eq!(monitor.on_probation(), []);
        }
    }

    #[test]
    fn sick_owner_blames_no_peer() {
        let blocked_worker = (false, &[STUCK, PROMPT][..]);
        let thin_link = (true, &[STUCK, STUCK][..]);
        let lossy_link = (true, &[STUCK, RETRANSMITTING][..]);
        let other_peer_seems_dead = (true, &[STUCK][..]);

        for (runs_well, lags_ms) in [blocked_worker, thin_link, lossy_link, other_peer_seems_dead] {
            let mut monitor = monitor_of_prompt_peers(2);
            run(&mut monitor, 9_000, runs_well, lags_ms);
            assert_eq!((monitor.holding_up_writes(), monitor.on_probation()), (vec![], vec![]), "{lags_ms:?}");
        }
    }

    #[test]
    fn owner_must_be_well_all_the_time() {
        let mut monitor = monitor_of_prompt_peers(2);
        for _ in 0..3 {
            run(&mut monitor, 3_000, true, &[STUCK, PROMPT]);
            run(&mut monitor, 100, false, &[STUCK, PROMPT]);
        }
        assert_eq!(monitor.on_probation(), []);
    }
}
