//! The shield's rules: which keys it protects, and how.

use std::sync::Arc;

use rondache_protocol::time::UnixTime;

use super::{
    load::{DELETE_TO_COMMIT_GRACE_MS, WrappingTime},
    symptoms::Finding,
    tally::{LoadPercentiles, Report, RuleStats},
};
use crate::options::EvictionExemptions;

/// The longest `LEASE`.
pub const LEASE_MS_MAX: u32 = 60_000;

/// The shortest `LEASE auto`.
pub const AUTO_LEASE_MS_MIN: u32 = 3000;

/// The longest `LAG`.
pub const LAG_MS_MAX: u32 = 600_000;

/// The wait under `WAIT auto`. It is short, because a waiting read occupies a pooled connection, and clients often time
/// out after 250 ms.
const AUTO_WAIT_MS: u32 = 100;

/// A longer `WAIT` is advised only after at least this many nil replies without a lease.
const NILS_FOR_WAIT_ADVICE_MIN: u64 = 3;

/// How the keys of one prefix are protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// `EARLY`: a key is due in this last part of its TTL (ms). 0: never.
    pub early_ms: u32,
    /// `WAIT`: the longest time that a read waits for another client's load (ms). `None`: derived from measured load
    /// times.
    pub wait_ms: Option<u32>,
    /// `LEASE`: the time in which a client should load a value and SET it (ms). `None`: derived from measured load
    /// times. 0: the shield is off, and only the jitter applies.
    pub lease_ms: Option<u32>,
    /// `STALE`: how long a value is still served after its TTL, while one client reloads it (ms).
    pub stale_ms: u32,
    /// `LOADS`: how many clients of the whole cluster may load at once. 0: no limit.
    pub loads_max: u32,
    /// `JITTER`: the largest share, in percent, by which a relative TTL is shortened.
    pub jitter_percent: u8,
    /// `LAG`: how long after a change the origin may still return the stale value (ms).
    pub lag_ms: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            early_ms: 10_000,
            wait_ms: None,
            lease_ms: None,
            stale_ms: 0,
            loads_max: 0,
            jitter_percent: 10,
            lag_ms: 0,
        }
    }
}

impl Options {
    /// The shortest TTL that gets an early refresh: 5 × `EARLY`, minus what jitter may have taken off. With a shorter
    /// TTL, early refreshes would make the key's loads more than 1.25 times as frequent.
    #[inline]
    pub fn early_refresh_ttl_ms_min(&self) -> u64 {
        u64::from(self.early_ms) * 5 * u64::from(100 - self.jitter_percent.min(100)) / 100
    }

    /// The effective `LEASE`, `WAIT` and `LAG`, with `auto` resolved from the measured load times.
    #[inline]
    pub fn effective_times(&self, pace: LoadPercentiles) -> RuleTimes {
        RuleTimes {
            lease_ms: self.lease_ms.unwrap_or(pace.slow_ms.saturating_mul(2).clamp(AUTO_LEASE_MS_MIN, LEASE_MS_MAX)),
            wait_ms: self.wait_ms.unwrap_or(if pace.median_ms > AUTO_WAIT_MS { 0 } else { AUTO_WAIT_MS }),
            lag_ms: self.lag_ms,
        }
    }

    /// How long a client waits for a free lease when the rule's `LOADS` limit is reached (ms).
    #[inline]
    pub fn queue_wait_ms(&self) -> u32 {
        self.wait_ms.unwrap_or(AUTO_WAIT_MS)
    }
}

/// The effective `LEASE`, `WAIT` and `LAG`, with `auto` resolved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleTimes {
    /// `LEASE`: the time in which a client should load a value and SET it (ms).
    pub lease_ms: u32,
    /// `WAIT`: the longest time that a read waits for another client's load (ms).
    pub wait_ms: u32,
    /// `LAG`: how long after a change the origin may still return the stale value (ms).
    pub lag_ms: u32,
}

impl RuleTimes {
    /// The time from which a new load is sure to see a change made at `changed`.
    #[inline]
    pub fn change_visible_at(self, changed: WrappingTime) -> WrappingTime {
        changed.after_ms(self.lag_ms.max(DELETE_TO_COMMIT_GRACE_MS))
    }

    /// The TTL of a possibly outdated value (ms): `doubt_ms` until it is due for a reload, plus two `LEASE`s for that
    /// reload.
    #[inline]
    pub fn doubtful_value_ttl_ms(self, doubt_ms: u32) -> u64 {
        u64::from(doubt_ms) + 2 * u64::from(self.lease_ms)
    }
}

/// The rule of one prefix.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The prefix of the keys that the rule covers.
    pub prefix: Box<[u8]>,
    /// How the rule protects its keys.
    pub options: Options,
    /// The rule's counters on this node.
    pub tally: Arc<RuleStats>,
    /// The index of the rule with the longest proper prefix of this rule's prefix.
    parent: Option<usize>,
}

impl Rule {
    /// The rule's effective `LEASE`, `WAIT` and `LAG` on this node.
    #[inline]
    pub fn effective_times(&self) -> RuleTimes {
        self.options.effective_times(self.tally.load_percentiles())
    }

    /// How long before its deadline a key becomes due (ms). With `LOADS` each key has a time of its own between `EARLY`
    /// and one `LEASE`, which `seed` chooses. Otherwise keys that expire together would all be due together, and a fast
    /// origin would only get their avalanche earlier.
    pub fn early_ms(&self, seed: u64) -> u64 {
        let Options { early_ms, loads_max, .. } = self.options;
        let span_ms = if loads_max == 0 { 0 } else { early_ms.saturating_sub(self.effective_times().lease_ms) };
        u64::from(early_ms) - seed % (u64::from(span_ms) + 1)
    }

    /// Suggests a `WAIT` (ms) if `WAIT auto` is shorter than the slow loads, and has let duplicate loads through.
    pub fn advised_wait_ms(&self, now: UnixTime) -> Option<u32> {
        let slow_ms = self.tally.load_percentiles().slow_ms;
        let is_too_short = self.options.wait_ms.is_none() && slow_ms > AUTO_WAIT_MS;
        let may_help = is_too_short && !self.tally.symptoms.rules_out_longer_wait();

        (may_help && self.report(now).unleased >= NILS_FOR_WAIT_ADVICE_MIN)
            .then(|| slow_ms.saturating_mul(2).min(LEASE_MS_MAX).next_multiple_of(AUTO_WAIT_MS))
    }

    /// Returns the rule's recent findings, except those that a change of its options has fixed.
    pub fn findings(&self, now: UnixTime) -> impl Iterator<Item = Finding> {
        self.tally.symptoms.findings(now).filter(move |finding| match finding {
            Finding::ClientsCannotWait => true,
            Finding::WaitsExhaustPool => self.options.wait_ms.is_some_and(|wait_ms| wait_ms > AUTO_WAIT_MS),
            Finding::NobodyReloads => self.options.stale_ms > 0,
        })
    }

    /// The counters at this node.
    pub fn report(&self, now: UnixTime) -> Report {
        self.tally.report(self.effective_times(), WrappingTime::from_unix(now))
    }
}

/// All rules. The longest prefix wins.
#[derive(Clone, Debug)]
pub struct Rules {
    /// Sorted by prefix.
    rules: Vec<Rule>,
    due_window_ms: u64,
    /// The default rule for FETCH of keys that match no other rule.
    fallback: Rule,
    /// A copy of the setting `keep`, which acts as the rule `LEASE 0 JITTER 0`.
    pub keep: EvictionExemptions,
}

impl Default for Rules {
    fn default() -> Self {
        let options = Options { early_ms: 0, ..Options::default() };
        let fallback = Rule { prefix: Box::default(), options, tally: Arc::default(), parent: None };
        Self { rules: Vec::new(), due_window_ms: 0, fallback, keep: EvictionExemptions::default() }
    }
}

/// The largest number of rules.
pub const RULES_MAX: usize = 1024;

impl Rules {
    /// Builds the rules from prefixes and their options. If a prefix occurs twice, the last one counts. A prefix that
    /// is also in `before` keeps its statistics.
    pub fn new(wanted: impl IntoIterator<Item = (Box<[u8]>, Options)>, before: &Self) -> Self {
        let mut rules: Vec<Rule> = Vec::new();
        for (prefix, options) in wanted {
            let tally = before.by_exact_prefix(&prefix).map(|rule| rule.tally.clone()).unwrap_or_default();
            let rule = Rule { prefix, options, tally, parent: None };
            match rules.binary_search_by(|other| other.prefix.cmp(&rule.prefix)) {
                Ok(at) => rules[at] = rule,
                Err(at) => rules.insert(at, rule),
            }
        }

        for index in 1..rules.len() {
            rules[index].parent = longest_match(&rules[..index], &rules[index].prefix);
        }

        let due_window_ms = |rule: &Rule| match rule.options {
            Options { lease_ms: Some(0), .. } => 0,
            Options { early_ms, .. } => early_ms.max(1),
        };
        let due_window_ms = rules.iter().map(due_window_ms).max().unwrap_or(0).into();
        Self { rules, due_window_ms, fallback: before.fallback.clone(), keep: before.keep.clone() }
    }

    /// A key with more TTL left than this (ms) is not due under any rule.
    #[inline]
    pub fn due_window_ms(&self) -> u64 {
        self.due_window_ms
    }

    /// The rule with the longest prefix of the key, even if its `LEASE 0` turns the shield off.
    #[inline]
    pub fn matching_rule(&self, key: &[u8]) -> Option<&Rule> {
        self.rules.get(longest_match(&self.rules, key)?)
    }

    /// The rule that applies to a key. A kept key has one only if the rule's prefix is not empty, and at least as long
    /// as that in `keep`.
    #[inline]
    pub fn applying_rule(&self, db: usize, key: &[u8]) -> Option<&Rule> {
        let overrides_keep =
            |rule: &Rule| self.keep.prefix_len(db, key).is_none_or(|len| rule.prefix.len() >= len.max(1));
        self.matching_rule(key).filter(|rule| self.keep.is_empty() || overrides_keep(rule))
    }

    /// The rule that applies to a key. `None` if there is none, or if its `LEASE 0` turns the shield off.
    #[inline]
    pub fn protecting_rule(&self, db: usize, key: &[u8]) -> Option<&Rule> {
        self.applying_rule(db, key).filter(|rule| rule.options.lease_ms != Some(0))
    }

    /// The rule for a FETCH of the key: the rule that protects it, or else the default rule.
    #[inline]
    pub fn rule_for_fetch(&self, db: usize, key: &[u8]) -> &Rule {
        self.protecting_rule(db, key).unwrap_or(&self.fallback)
    }

    /// The rule with exactly this prefix.
    pub fn by_exact_prefix(&self, prefix: &[u8]) -> Option<&Rule> {
        let at = self.rules.binary_search_by(|rule| (*rule.prefix).cmp(prefix)).ok()?;
        self.rules.get(at)
    }

    /// All rules, sorted by prefix.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Rule> {
        self.rules.iter()
    }

    /// Whether a rule has a `LAG`.
    pub fn has_lag(&self) -> bool {
        self.iter().any(|rule| rule.options.lag_ms > 0)
    }

    /// The number of rules.
    pub fn len(&self) -> usize {
        self.rules.len()
    }

    /// Whether there are no rules.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }
}

/// The index of the rule with the longest prefix of `key`.
///
/// The last rule that does not sort after the key is the match, or one of its parents is. That holds because all rules
/// that sort between the match and the key begin with the match's prefix. For example, with the rules `a:` and `a:b:`,
/// the search for `a:c` finds `a:b:`, and goes on to its parent `a:`.
#[inline]
fn longest_match(rules: &[Rule], key: &[u8]) -> Option<usize> {
    // Keep the empty prefix away from `memcmp`, whose AVX-512 version is slow on a dangling pointer.
    let mut index = rules.partition_point(|rule| rule.prefix.is_empty() || *rule.prefix <= *key).checked_sub(1)?;
    while !rules[index].prefix.is_empty() && !key.starts_with(&rules[index].prefix) {
        index = rules[index].parent?;
    }
    Some(index)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rules(prefixes: &[&str]) -> Rules {
        let wanted = prefixes.iter().map(|prefix| (prefix.as_bytes().into(), Options::default()));
        Rules::new(wanted, &Rules::default())
    }

    #[test]
    fn rule_keeps_its_tally_when_others_change() {
        let before = rules(&["a:", "b:"]);
        let after = Rules::new([(b"b:"[..].into(), Options { early_ms: 7, ..Options::default() })], &before);
        let tally = |rules: &Rules| Arc::as_ptr(&rules.matching_rule(b"b:1").unwrap().tally);
        assert_eq!(tally(&after), tally(&before));
        assert_eq!((after.len(), after.matching_rule(b"b:1").unwrap().options.early_ms), (1, 7));
    }

    #[test]
    fn rule_without_a_lease_only_exempts_its_keys() {
        let off = Options { lease_ms: Some(0), ..Options::default() };
        let rules =
            Rules::new([(b"page:"[..].into(), Options::default()), (b"page:lock:"[..].into(), off)], &Rules::default());
        assert!(rules.protecting_rule(0, b"page:1").is_some() && rules.protecting_rule(0, b"page:lock:1").is_none());
        assert_eq!(Rules::new([(b"x"[..].into(), off)], &rules).due_window_ms(), 0);
    }

    #[test]
    fn automatic_times_follow_the_loads_within_their_limits() {
        let times = [0, 100, 600, 8000, u32::MAX]
            .map(|ms| Options::default().effective_times(LoadPercentiles { median_ms: ms, slow_ms: ms }));
        assert_eq!(times.map(|times| times.wait_ms), [100, 100, 0, 0, 0]);
        assert_eq!(times.map(|times| times.lease_ms), [3000, 3000, 3000, 16_000, LEASE_MS_MAX]);
    }

    proptest! {
        #[test]
        fn longest_prefix_wins(prefixes in prop::collection::vec("[ab]{0,5}", 0..12), key in "[abc]{0,7}") {
            let prefixes: Vec<&str> = prefixes.iter().map(String::as_str).collect();
            let found = rules(&prefixes).matching_rule(key.as_bytes()).map(|rule| rule.prefix.len());
            let wanted = prefixes.iter().filter(|prefix| key.starts_with(**prefix)).map(|prefix| prefix.len()).max();
            prop_assert_eq!(found, wanted);
        }
    }
}
