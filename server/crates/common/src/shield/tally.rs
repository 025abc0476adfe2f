//! A rule's loads and counters on this node.
//!
//! `LEASE auto` follows a percentile of the load times, not their maximum. Otherwise one late SET would lengthen the
//! lease so much that values would count as possibly outdated for minutes.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use rondache_protocol::time::UnixTime;

use super::{
    load::{Lease, WrappingTime},
    rules::RuleTimes,
    symptoms::Symptoms,
};

/// Only one hit in this many is counted, with this weight, to keep hits cheap.
pub const HITS_PER_SAMPLE: u64 = 64;

/// How long a lease without a token counts against `LOADS` while no load was measured (ms).
const DEFAULT_LOAD_TIME_MS: u32 = 1000;

/// A lease without a token counts against `LOADS` for the 90th percentile of the measured load times, plus this slack
/// (ms).
const LOAD_SLACK_MS: u32 = 50;

/// The state of one rule that all threads share.
#[derive(Debug, Default)]
pub struct RuleStats {
    hits: AtomicU64,
    saved: AtomicU64,
    in_doubt: AtomicU64,
    unleased: AtomicU64,
    waiting: AtomicU64,
    /// The median and (in `slow_ms`) the 99th percentile of the load times. Commands read them without the lock.
    median_ms: AtomicU32,
    slow_ms: AtomicU32,
    /// Guards the leases. Locked when a load begins or ends. Lock order: after a shard. No other lock is taken while it
    /// is held.
    loads: Mutex<Leases>,
    /// Signs that the rule does not suit its clients.
    pub symptoms: Symptoms,
}

/// The outstanding leases of a rule.
#[derive(Debug, Default)]
struct Leases {
    /// The number of leases granted at each moment, oldest first. Index 0 counts leases without a token, index 1 those
    /// with one.
    given: [VecDeque<(WrappingTime, u32)>; 2],
    outstanding: u32,
    begun: u64,
    loaded: u64,
    times: LoadTimeHistogram,
    /// The 90th percentile of the load times (ms).
    p90_ms: Option<u32>,
    /// Keys whose clients wait because of the `LOADS` limit, with the end of their wait.
    ///
    /// Bound: the waiting clients, and those that have stopped waiting within the last `WAIT`.
    queue: VecDeque<(WrappingTime, usize, Box<[u8]>)>,
}

/// How long recent loads have taken. 0: none was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadPercentiles {
    /// The median load time.
    pub median_ms: u32,
    /// The 99th percentile of the load times. With several loads, the slowest is always left out, because it may be no
    /// load at all: if a client misses a key and the key is created much later, that looks like a slow load.
    pub slow_ms: u32,
}

/// How a lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadEnd {
    /// The client stored a value, or reported that the origin has none.
    Loaded,
    /// The lease ended without a value.
    Fruitless,
    /// A FETCH replaces the lease of a plain GET. The two leases count as one load.
    Exchanged,
}

/// The counters of a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Reads that found a value, estimated from a sample.
    pub hits: u64,
    /// Leases given: loads that the shield let through.
    pub loads: u64,
    /// Avoided loads: reads that got a value while another client was loading the key.
    pub saved: u64,
    /// Nils without a lease: loads that the shield could not prevent.
    pub unleased: u64,
    /// Leases that ended or timed out without a value.
    pub fruitless: u64,
    /// Values that were stored for a short time only, because they may be outdated.
    pub in_doubt: u64,
    /// Clients that wait for a value now.
    pub waiting: u64,
    /// Leases that are outstanding now.
    pub loading: u64,
    /// The median time from granting a lease to receiving the value (ms).
    pub load_p50_ms: u64,
    /// The 99th percentile of the load times (ms).
    pub load_p99_ms: u64,
    /// `LEASE` at present (ms).
    pub lease_ms: u64,
    /// `WAIT` at present (ms).
    pub wait_ms: u64,
}

/// A guard that counts one waiting client until it is dropped.
#[derive(Debug)]
pub struct WaitGuard {
    stats: Arc<RuleStats>,
    key_hash: u64,
    began_at: WrappingTime,
    timeout_ms: u32,
}

impl WaitGuard {
    /// Counts a wait that has ended with nil.
    pub fn count_nil(&self, now: UnixTime) {
        let now = WrappingTime::from_unix(now);

        self.stats.count_nil_without_lease();
        self.stats.symptoms.note_vain_wait(self.key_hash, now.since_ms(self.began_at), self.timeout_ms, now);
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.stats.waiting.fetch_sub(1, Relaxed);
    }
}

impl RuleStats {
    /// Counts a sampled hit.
    #[inline]
    pub fn count_sampled_hit(&self) {
        self.hits.fetch_add(HITS_PER_SAMPLE, Relaxed);
    }

    /// Counts a read that got a value, although the key was being loaded.
    #[inline]
    pub fn count_avoided_load(&self) {
        self.saved.fetch_add(1, Relaxed);
    }

    /// Counts a value that was stored as possibly outdated.
    #[inline]
    pub fn count_doubtful_value(&self) {
        self.in_doubt.fetch_add(1, Relaxed);
    }

    /// Counts a nil reply to a client that got no lease: a load that the shield could not prevent.
    #[inline]
    pub fn count_nil_without_lease(&self) {
        self.unleased.fetch_add(1, Relaxed);
    }

    /// How long recent loads have taken.
    #[inline]
    pub(crate) fn load_percentiles(&self) -> LoadPercentiles {
        LoadPercentiles { median_ms: self.median_ms.load(Relaxed), slow_ms: self.slow_ms.load(Relaxed) }
    }

    /// Records how long a load has taken.
    pub fn record_load_time(&self, load_ms: u32, now: WrappingTime) {
        let loads = &mut *self.loads.lock();
        let times = &mut loads.times;
        times.record(load_ms, now);
        loads.p90_ms = Some(times.percentile_ms(90));
        self.median_ms.store(times.percentile_ms(50), Relaxed);
        self.slow_ms.store(times.nth_fastest_ms(times.sample_count() * 99 / 100), Relaxed);
    }

    /// Counts a client as waiting until the returned guard is dropped.
    #[must_use]
    pub fn begin_wait(self: &Arc<Self>, key_hash: u64, timeout_ms: u32, now: WrappingTime) -> WaitGuard {
        self.waiting.fetch_add(1, Relaxed);
        WaitGuard { stats: self.clone(), key_hash, began_at: now, timeout_ms }
    }

    /// Grants a lease and returns `true`, unless `share` leases are already outstanding. A `share` of 0 means no limit.
    pub fn try_begin_load(&self, share: u32, has_token: bool, lease_ms: u32, now: WrappingTime) -> bool {
        let mut loads = self.loads.lock();
        loads.forget_expired(lease_ms, now);
        if share > 0 && loads.outstanding >= share {
            return false;
        }

        let given = &mut loads.given[usize::from(has_token)];
        match given.back_mut() {
            Some((at, count)) if *at == now => *count += 1,
            _ => given.push_back((now, 1)),
        }
        loads.outstanding += 1;
        loads.begun += 1;
        true
    }

    /// Records that a lease has ended.
    pub fn end_load(&self, lease: Lease, end: LoadEnd, lease_ms: u32, now: WrappingTime) {
        let loads = &mut *self.loads.lock();
        loads.forget_expired(lease_ms, now);

        // Remove the latest lease recorded at or before `lease.given`. An exact match may not exist: if a key gets two
        // leases within one ms, `give_lease` postdates the second one, but it is recorded here under the real time.
        let mut given = loads.given[usize::from(lease.has_token)].iter_mut().rev();
        if let Some((_, count)) = given.find(|(at, count)| !at.is_after(lease.given) && *count > 0) {
            *count -= 1;
            loads.outstanding -= 1;
        }

        match end {
            LoadEnd::Loaded => loads.loaded += 1,
            LoadEnd::Fruitless => {}
            LoadEnd::Exchanged => loads.begun = loads.begun.saturating_sub(1),
        }
    }

    /// Queues a key for the next free lease. Its wait ends at `until`.
    pub fn queue_for_lease(&self, db: usize, key: &[u8], until: WrappingTime, now: WrappingTime) {
        let queue = &mut self.loads.lock().queue;
        while queue.front().is_some_and(|(until, ..)| !until.is_after(now)) {
            queue.pop_front();
        }
        queue.push_back((until, db, key.into()));
    }

    /// Takes the key that has waited longest, if a lease is free for it.
    pub fn pop_queued_if_lease_free(&self, share: u32, lease_ms: u32, now: WrappingTime) -> Option<(usize, Box<[u8]>)> {
        let mut loads = self.loads.lock();
        loads.forget_expired(lease_ms, now);
        while share == 0 || loads.outstanding < share {
            let (until, db, key) = loads.queue.pop_front()?;
            if until.is_after(now) {
                return Some((db, key));
            }
        }
        None
    }

    /// Returns the rule's current counters, after dropping the leases that have timed out.
    pub fn report(&self, times: RuleTimes, now: WrappingTime) -> Report {
        let mut loads = self.loads.lock();
        loads.forget_expired(times.lease_ms, now);
        Report {
            hits: self.hits.load(Relaxed),
            loads: loads.begun,
            saved: self.saved.load(Relaxed),
            unleased: self.unleased.load(Relaxed),
            fruitless: loads.begun.saturating_sub(loads.loaded + u64::from(loads.outstanding)),
            in_doubt: self.in_doubt.load(Relaxed),
            waiting: self.waiting.load(Relaxed),
            loading: loads.outstanding.into(),
            load_p50_ms: loads.times.percentile_ms(50).into(),
            load_p99_ms: loads.times.percentile_ms(99).into(),
            lease_ms: times.lease_ms.into(),
            wait_ms: times.wait_ms.into(),
        }
    }
}

impl Leases {
    /// Drops the leases that have timed out, so that they no longer count against `LOADS`. A client without a token
    /// never reports that the origin has no value, so its lease times out after a typical load time.
    fn forget_expired(&mut self, lease_ms: u32, now: WrappingTime) {
        let plain_ms = self.p90_ms.map_or(DEFAULT_LOAD_TIME_MS, |ms| ms.saturating_add(LOAD_SLACK_MS)).min(lease_ms);
        for (given, lasts_ms) in self.given.iter_mut().zip([plain_ms, lease_ms]) {
            while let Some((_, count)) = given.pop_front_if(|(at, count)| *count == 0 || !at.is_within(lasts_ms, now)) {
                self.outstanding -= count;
            }
        }
    }
}

/// The base-2 logarithm of the number of histogram buckets per doubling of the load time.
const SUB_BUCKET_BITS: u32 = 2;
const SUB_BUCKETS: u32 = 1 << SUB_BUCKET_BITS;
const HISTOGRAM_BUCKETS: usize = (33 - SUB_BUCKET_BITS as usize) << SUB_BUCKET_BITS;

/// When there are this many samples, all counts are halved, so that recent loads outweigh old ones.
const SAMPLES_MAX: u32 = 1024;

/// The histogram's counts are also halved after this time, so that old load times fade even if loads are rare.
const HALF_LIFE_MS: u32 = 3_600_000;

/// A histogram of recent load times. Longer times get wider buckets, so that a time is recorded to within 25 %.
#[derive(Debug)]
struct LoadTimeHistogram {
    counts: [u32; HISTOGRAM_BUCKETS],
    longest_ms: u32,
    halved_at: WrappingTime,
}

impl Default for LoadTimeHistogram {
    fn default() -> Self {
        Self { counts: [0; HISTOGRAM_BUCKETS], longest_ms: 0, halved_at: WrappingTime::default() }
    }
}

impl LoadTimeHistogram {
    fn record(&mut self, ms: u32, now: WrappingTime) {
        let bucket = match ms.checked_ilog2() {
            Some(exponent) if exponent >= SUB_BUCKET_BITS => {
                let sub = (ms >> (exponent - SUB_BUCKET_BITS)) & (SUB_BUCKETS - 1);
                (exponent - SUB_BUCKET_BITS + 1) << SUB_BUCKET_BITS | sub
            }
            _ => ms,
        };

        if self.sample_count() >= SAMPLES_MAX || !self.halved_at.is_within(HALF_LIFE_MS, now) {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.halved_at = now;
        }

        self.counts[bucket as usize] += 1;
        self.longest_ms = self.longest_ms.max(ms);
    }

    fn sample_count(&self) -> u32 {
        self.counts.iter().sum()
    }

    /// The time that `percent` of the loads do not exceed.
    fn percentile_ms(&self, percent: u32) -> u32 {
        self.nth_fastest_ms((self.sample_count() * percent).div_ceil(100))
    }

    /// The duration of the `rank`-th quickest load. Rank 0 counts as 1.
    fn nth_fastest_ms(&self, rank: u32) -> u32 {
        let mut seen = 0;
        for (bucket, count) in (0_u64..).zip(self.counts) {
            seen += count;
            if seen >= rank.max(1) {
                let group = bucket >> SUB_BUCKET_BITS;
                let sub = bucket & (u64::from(SUB_BUCKETS) - 1);
                let end_ms = if group == 0 { sub } else { ((u64::from(SUB_BUCKETS) + sub + 1) << (group - 1)) - 1 };
                return end_ms.min(self.longest_ms.into()) as u32;
            }
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE_MS: u32 = 3000;

    fn at(ms: u64) -> WrappingTime {
        WrappingTime::from_unix(UnixTime::from_ms(1_700_000_000_000 + ms))
    }

    fn end_lease(tally: &RuleStats, given_ms: u64, ended_ms: u64) {
        tally.end_load(Lease { given: at(given_ms), has_token: true }, LoadEnd::Loaded, LEASE_MS, at(ended_ms));
    }

    #[test]
    fn leases_are_limited_until_one_ends_or_expires() {
        let tally = RuleStats::default();
        let begin = |ms| tally.try_begin_load(2, true, LEASE_MS, at(ms));
        assert!(begin(0) && begin(0) && !begin(10));
        end_lease(&tally, 0, 50);
        assert!(begin(50) && !begin(60));
        assert!(begin(3000), "the first lease has expired");
        let report = tally.report(RuleTimes { lease_ms: LEASE_MS, ..RuleTimes::default() }, at(3000));
        assert_eq!((report.loads, report.fruitless, report.loading), (4, 1, 2));
    }

    #[test]
    fn lease_without_a_token_counts_for_as_long_as_a_load_takes() {
        let tally = RuleStats::default();
        tally.record_load_time(5, at(0));
        let begin = |ms| tally.try_begin_load(1, false, LEASE_MS, at(ms));
        assert!(begin(0) && !begin(54) && begin(55));
    }

    #[test]
    fn lease_that_has_expired_ends_only_once() {
        let tally = RuleStats::default();
        let begin = |ms| tally.try_begin_load(1, true, LEASE_MS, at(ms));
        assert!(begin(0) && begin(4000));
        end_lease(&tally, 0, 4001);
        assert!(!begin(4002));
    }

    #[test]
    fn keys_wait_in_order_for_a_free_lease() {
        let tally = RuleStats::default();
        assert!(tally.try_begin_load(1, true, LEASE_MS, at(0)));
        tally.queue_for_lease(0, b"late", at(100), at(1));
        tally.queue_for_lease(1, b"a", at(500), at(1));
        tally.queue_for_lease(0, b"b", at(500), at(2));
        assert_eq!(tally.pop_queued_if_lease_free(1, LEASE_MS, at(150)), None);
        end_lease(&tally, 0, 200);
        assert_eq!(tally.pop_queued_if_lease_free(1, LEASE_MS, at(200)), Some((1, b"a"[..].into())));
    }

    #[test]
    fn slow_loads_count_only_if_they_are_no_exception() {
        for (quick, slow, slow_ms) in [(1000, 1, 5), (1000, 10, 5), (3, 1, 5), (0, 1, 31_000), (900, 20, 31_000)] {
            let tally = RuleStats::default();
            (0..quick).for_each(|_| tally.record_load_time(5, at(0)));
            (0..slow).for_each(|_| tally.record_load_time(31_000, at(0)));
            assert_eq!(tally.load_percentiles().slow_ms, slow_ms, "{quick} {slow}");
            (1..6).for_each(|hours| tally.record_load_time(5, at(hours * u64::from(HALF_LIFE_MS))));
            assert_eq!(tally.load_percentiles().slow_ms, 5, "{quick} {slow}");
        }
    }

    #[test]
    fn load_times_are_exact_to_a_quarter() {
        for ms in (0..300).chain([5000, 60_000, u32::MAX]) {
            let mut times = LoadTimeHistogram::default();
            times.record(ms, at(0));
            times.record(u32::MAX, at(0));
            let ms = u64::from(ms);
            let shown = u64::from(times.percentile_ms(50));
            assert!(shown >= ms && shown <= ms + ms / 4, "{ms} {shown}");
        }
        assert_eq!(LoadTimeHistogram::default().percentile_ms(99), 0);
    }
}
