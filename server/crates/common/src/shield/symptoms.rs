//! Signs that a rule does not suit its clients. They only become advice, and never change a reply.
//!
//! | finding | what the owner sees |
//! |---|---|
//! | clients cannot wait | stampedes, and reads that give up their wait at once |
//! | waits exhaust a pool | the awaited SET comes just after the waits end, and the waiters' own loads are quicker |
//! | nobody reloads | stale reads go on, without a lease or after a lease that brought nothing |

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;

use super::load::WrappingTime;

/// How long a finding is reported after its last occurrence.
const REPORTED_FOR_MS: u64 = 300_000;

/// A read that gives up within this time could not wait. A client's timeout would come later.
const BRIEF_WAIT_MS: u32 = 50;

/// Clients count as unable to wait once this many more waits were cut short than have timed out.
const CUT_WAITS_MIN: u32 = 8;
/// The limit of that surplus, so that the finding follows a change of clients.
const CUT_WAITS_MAX: u32 = 64;

/// Up to three clients of a pool load a key without a wait. So the fourth SET is that of a client that has waited.
const FIRST_WAITERS_SET: u32 = 4;

/// A series of stale reads needs this many reads to be reported.
const STALE_READS_MIN: u32 = 10;
/// A longer pause ends a series of stale reads.
const STALE_READ_GAP_MS_MAX: u64 = 10_000;

/// A way in which a rule does not suit its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Missing keys have stampedes, because other requests queue behind their reads.
    ClientsCannotWait,
    /// Waiting reads take all connections of a pool, so the client that has loaded the value cannot store it.
    WaitsExhaustPool,
    /// Stale values are served, and no client replaces them.
    NobodyReloads,
}

/// The evidence for one rule's findings on this node.
#[derive(Debug, Default)]
pub struct Symptoms {
    /// The hash of the key in `Evidence::vain_wait`, so that a SET of another key takes no lock.
    awaited_hash: AtomicU64,
    /// Lock order: after a shard. No other lock is taken while it is held.
    evidence: Mutex<Evidence>,
}

#[derive(Debug, Default)]
struct Evidence {
    /// The waits that were cut short, minus those that timed out. It does not fade with time: under `WAIT auto` slow
    /// loads have no waits, and so bring no new evidence.
    cut_waits: u32,
    vain_wait: Option<VainWait>,
    stale_reads: StaleReads,
    /// The last occurrence of each finding.
    stampede_at: Option<UnixTime>,
    exhausted_at: Option<UnixTime>,
    unreloaded_at: Option<UnixTime>,
}

/// The waits for one key that have ended without a value. One key at a time is a sufficient sample.
#[derive(Clone, Copy, Debug)]
struct VainWait {
    ended_at: WrappingTime,
    waited_ms: u32,
    /// The key's SETs since then.
    sets: u32,
}

impl VainWait {
    /// Whether a SET at `now` fits an exhausted pool. The first one only needs a connection. The others need a load,
    /// which would outlast the wait if the origin were slow.
    fn expects_set(self, now: WrappingTime) -> bool {
        let margin_ms = self.waited_ms / 8;
        let window_ms = if self.sets == 0 { margin_ms } else { self.waited_ms - margin_ms };
        self.ended_at.is_within(window_ms, now)
    }
}

/// A series of reads of stale values that nobody was reloading.
#[derive(Debug, Default)]
struct StaleReads {
    first_at: UnixTime,
    last_at: UnixTime,
    count: u32,
}

impl Symptoms {
    /// Records that a read got nil after `waited_ms`, because its connection could not wait any longer.
    pub fn note_cut_wait(&self, waited_ms: u32) {
        if waited_ms < BRIEF_WAIT_MS {
            let mut evidence = self.evidence.lock();
            evidence.cut_waits = CUT_WAITS_MAX.min(evidence.cut_waits + 1);
        }
    }

    /// Records that a blocked read got nil after `waited_ms` of its `timeout_ms`.
    pub(super) fn note_vain_wait(&self, key_hash: u64, waited_ms: u32, timeout_ms: u32, now: WrappingTime) {
        let has_timed_out = waited_ms >= timeout_ms;
        if !has_timed_out {
            self.note_cut_wait(waited_ms);
        }
        if waited_ms < BRIEF_WAIT_MS {
            return;
        }

        let mut evidence = self.evidence.lock();
        evidence.cut_waits = evidence.cut_waits.saturating_sub(has_timed_out.into());

        match &mut evidence.vain_wait {
            Some(wait) if wait.expects_set(now) => {
                if self.awaited_hash.load(Relaxed) == key_hash {
                    wait.waited_ms = wait.waited_ms.max(waited_ms);
                }
            }
            outdated => {
                *outdated = Some(VainWait { ended_at: now, waited_ms, sets: 0 });
                self.awaited_hash.store(key_hash, Relaxed);
            }
        }
    }

    /// Records a SET.
    #[inline]
    pub fn note_set(&self, key_hash: u64, now: UnixTime) {
        if self.awaited_hash.load(Relaxed) == key_hash {
            self.note_awaited_set(now);
        }
    }

    #[cold]
    fn note_awaited_set(&self, now: UnixTime) {
        let evidence = &mut *self.evidence.lock();
        let Some(wait) = &mut evidence.vain_wait else { return };

        if wait.expects_set(WrappingTime::from_unix(now)) {
            wait.sets += 1;
            if wait.sets < FIRST_WAITERS_SET {
                return;
            }
            evidence.exhausted_at = Some(now);
        } else if wait.sets == 0 {
            // Loads do outlast the waits, so an earlier one may have ended just after them by chance.
            evidence.exhausted_at = None;
        }

        evidence.vain_wait = None;
        self.awaited_hash.store(0, Relaxed);
    }

    /// Records that several clients have loaded one missing key.
    pub fn note_stampede(&self, now: UnixTime) {
        let mut evidence = self.evidence.lock();
        if evidence.cut_waits >= CUT_WAITS_MIN {
            evidence.stampede_at = Some(now);
        }
    }

    /// Records a read of a stale value that nobody is reloading. Such reads must go on for two leases, because a single
    /// failed load is no finding.
    pub fn note_unreloaded_read(&self, lease_ms: u32, now: UnixTime) {
        // While the origin is down all reads come here, and they must not wait for each other.
        let Some(mut evidence) = self.evidence.try_lock() else { return };

        let reads = &mut evidence.stale_reads;
        if now.abs_diff(reads.last_at) > STALE_READ_GAP_MS_MAX {
            *reads = StaleReads { first_at: now, ..StaleReads::default() };
        }
        reads.last_at = now;
        reads.count = reads.count.saturating_add(1);

        if reads.count >= STALE_READS_MIN && now >= reads.first_at + 2 * u64::from(lease_ms) {
            evidence.unreloaded_at = Some(now);
        }
    }

    /// Whether a longer `WAIT` would be useless or harmful.
    pub(super) fn rules_out_longer_wait(&self) -> bool {
        let evidence = self.evidence.lock();
        evidence.cut_waits >= CUT_WAITS_MIN || evidence.exhausted_at.is_some()
    }

    /// The findings of the last minutes.
    pub(super) fn findings(&self, now: UnixTime) -> impl Iterator<Item = Finding> {
        let evidence = self.evidence.lock();
        let occurrences = [
            (Finding::ClientsCannotWait, evidence.stampede_at),
            (Finding::WaitsExhaustPool, evidence.exhausted_at),
            (Finding::NobodyReloads, evidence.unreloaded_at),
        ];

        let is_recent = move |time: UnixTime| now.abs_diff(time) < REPORTED_FOR_MS;
        occurrences.into_iter().filter_map(move |(finding, time)| time.is_some_and(is_recent).then_some(finding))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: u64 = 7;
    const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

    fn end_waits(symptoms: &Symptoms, waited_ms: u32) {
        (0..8).for_each(|_| symptoms.note_vain_wait(KEY, waited_ms, 2000, WrappingTime::from_unix(NOW)));
    }

    #[test]
    fn exhausted_pool_is_told_from_a_slow_origin() {
        let cases = [
            ([2, 3, 300, 301], Some(Finding::WaitsExhaustPool)),
            // Each load takes a little longer than the wait.
            ([20, 21, 2020, 2021], None),
            // Only the first load is slow.
            ([300, 301, 302, 1000], None),
        ];

        for (sets_after_ms, expected) in cases {
            let symptoms = Symptoms::default();
            end_waits(&symptoms, 2000);
            sets_after_ms.into_iter().for_each(|ms| symptoms.note_set(KEY, NOW + ms));

            assert_eq!(symptoms.findings(NOW + 3000).next(), expected, "{sets_after_ms:?}");
        }
    }

    #[test]
    fn stampede_is_blamed_on_connections_only_if_their_waits_end_at_once() {
        for (waited_ms, expected) in [(1, Some(Finding::ClientsCannotWait)), (250, None), (2000, None)] {
            let symptoms = Symptoms::default();
            end_waits(&symptoms, waited_ms);
            assert_eq!(symptoms.findings(NOW).next(), None);

            symptoms.note_stampede(NOW);
            assert_eq!(symptoms.findings(NOW).next(), expected, "{waited_ms}");
            assert_eq!(symptoms.findings(NOW + REPORTED_FOR_MS).next(), None);
        }
    }

    #[test]
    fn stale_reads_are_reported_only_if_they_go_on() {
        for (gap_ms, expected) in [(10, None), (500, Some(Finding::NobodyReloads)), (11_000, None)] {
            let symptoms = Symptoms::default();
            (0..20).for_each(|read| symptoms.note_unreloaded_read(3000, NOW + read * gap_ms));

            assert_eq!(symptoms.findings(NOW + 20 * gap_ms).next(), expected, "{gap_ms}");
        }
    }
}
