//! Lists the deadlines of the sampled keys, and how long ago each key was read. The forecast of avalanches is made of that.

use std::collections::BTreeMap;

use rondache_common::sample::{Expirations, ExpiringKey};
use rondache_protocol::{tables::Freshness, time::UnixTime};

use super::{
    miniatures::KeyId,
    tables::{FreshnessReader, is_stamp},
};
use crate::{
    Store,
    entry::{EntryRef, Marks, Value},
    jitter::may_be_cached_value,
    object::Kind,
    shield::rules::Rules,
    types::hash::Hash,
    util::number,
};

/// Later deadlines are left out. It is a little more than the common TTL of a day.
const HORIZON_MS: u64 = 25 * 3_600_000;
/// A family that was not read for this time is expected to cause no loads.
const FAMILY_IDLE_MS_MAX: u32 = 60_000;
/// The same for one key.
const KEY_IDLE_MS_MAX: u32 = 600_000;
/// A read does not count if the key got its deadline later, or less than this before. Reads renew such a key, as they
/// do a session.
const RENEWAL_MS_MAX: u32 = 250;
/// The time over which a family's writes are counted.
const WRITES_WINDOW_S: u32 = 2;

/// A key, and how many ms ago it got its deadline.
type KeyAndAge = (ExpiringKey, u32);

/// What a scan has found in one family.
#[derive(Default)]
struct ScannedFamily {
    keys: Vec<KeyAndAge>,
    has_exempt_names: bool,
    has_markers: bool,
    has_cached_values: bool,
}

/// What the settings and a key's name say about the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPurpose {
    /// It needs its whole TTL, as a session does.
    Exempt,
    /// The operator has named its prefix as one of cached values.
    Cached,
    /// Only its value can tell.
    Unknown,
}

/// Whether jitter or a rule could change an entry's TTL.
fn may_end_early(entry: EntryRef<'_>) -> bool {
    matches!(entry.value().kind(), Kind::String | Kind::Hash) && !entry.marks().contains(Marks::NEVER_DUE)
}

/// Whether the entry is a small hash with only integers, as rate limits use.
fn is_hash_of_counters(entry: EntryRef<'_>, now: UnixTime) -> bool {
    const BYTES_MAX: usize = 256;
    let is_small = matches!(entry.value(), Value::Flat(_)) && entry.memory_usage() <= BYTES_MAX;
    let has_only_integers = |hash: &Hash| hash.iter(now).all(|(_, value)| number::parse_i64(value).is_some());
    is_small && entry.value().as_typed::<Hash>().is_ok_and(|hash| has_only_integers(&hash))
}

/// Whether a value says no more than that its key exists.
fn is_flag(entry: EntryRef<'_>) -> bool {
    const LEN_MAX: usize = 16;
    // The last two are PHP's serialised `true` and 1.
    const WORDS: [&str; 14] = [
        "true", "false", "yes", "no", "on", "ok", "used", "seen", "revoked", "banned", "blocked", "locked", "b:1;",
        "i:1;",
    ];

    let Some(string) = entry.value().as_string().filter(|string| string.len() <= LEN_MAX) else { return false };
    let bytes = string.joined();
    let unquoted = bytes.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(&bytes[..]);
    unquoted.len() <= 1 || WORDS.iter().any(|word| unquoted.eq_ignore_ascii_case(word.as_bytes()))
}

/// Whether a value looks like that of a marker or a counter.
fn looks_like_marker(entry: EntryRef<'_>, now: UnixTime) -> bool {
    !may_be_cached_value(entry) || is_flag(entry) || is_hash_of_counters(entry, now)
}

impl Store {
    /// The coming expirations of the cached values that this node owns, by family. `purpose_of` gets a database and a
    /// key. The caller must not hold any shard.
    ///
    /// A family of nothing but integers or flags may yet be one of cached values. If names or a mix of values speak
    /// against that, its exempt keys are also reported as a family below it, such as `user:*` below `user:`.
    pub fn expirations(
        &self,
        rules: &Rules,
        purpose_of: &dyn Fn(usize, &[u8]) -> KeyPurpose,
        now: UnixTime,
    ) -> Vec<Expirations> {
        if self.sampler.state.lock().miniatures.stored_keys().all(|key| key.ttl_ms == 0) {
            return Vec::new();
        }

        let mut freshness_reader = FreshnessReader::new();
        let age_ms = |at_ms: u32| u32::try_from((now.as_ms() as u32).wrapping_sub(at_ms).cast_signed()).unwrap_or(0);
        let mut families = BTreeMap::<u8, ScannedFamily>::new();
        self.scan_sampled_keys(&mut |db, hash, entry| {
            let Some(deadline) = entry.deadline().filter(|_| may_end_early(entry)) else { return };
            let purpose = purpose_of(db, entry.key());
            let is_marker = purpose == KeyPurpose::Unknown && looks_like_marker(entry, now);
            let is_exempt = purpose == KeyPurpose::Exempt || is_marker;

            let miniatures = &self.sampler.state.lock().miniatures;
            let Some(key) = miniatures.find(KeyId::new(hash, db)).and_then(|at| miniatures.stored_key(at)) else {
                return;
            };
            let scanned = families.entry(key.family).or_default();
            scanned.has_exempt_names |= purpose == KeyPurpose::Exempt;
            scanned.has_markers |= is_marker;
            scanned.has_cached_values |= !is_exempt;

            let freshness = freshness_reader.read(entry, key.family);
            let expiry = freshness.map_or(deadline, |fresh| fresh.until.min(deadline));
            if is_exempt || is_stamp(entry) || expiry > now + HORIZON_MS {
                return;
            }

            let can_load_early = entry.marks().is_empty() && entry.value().as_string().is_some();
            let rule = rules.protecting_rule(db, entry.key()).filter(|_| can_load_early);
            let due_at = deadline.saturating_sub(rule.map_or(0, |rule| rule.early_ms(hash))).min(expiry);
            let written_ms = age_ms((deadline.as_ms() as u32).wrapping_sub(key.ttl_ms));
            let idle_ms = key.read_ms.map(age_ms).filter(|ms| ms + RENEWAL_MS_MAX < written_ms.min(KEY_IDLE_MS_MAX));
            let expiring = ExpiringKey {
                due_at,
                ttl_ms: freshness.map_or(key.ttl_ms, Freshness::ttl_ms),
                idle_ms,
                can_load_early: can_load_early && freshness.is_none(),
            };
            scanned.keys.push((expiring, written_ms));
        });

        let weight = self.sampler.keys_per_sampled_key().round() as u32;
        let report = |(family, scanned): (u8, ScannedFamily)| {
            let ScannedFamily { keys, has_exempt_names, has_markers, has_cached_values } = scanned;
            let has_exempt_keys = has_exempt_names || has_markers;
            let is_mixed = has_exempt_names || has_markers && has_cached_values;

            // Look at the family as of its last read, so that a pause of its clients changes nothing.
            let pause_ms = keys.iter().filter_map(|(key, _)| key.idle_ms).min().filter(|ms| *ms < FAMILY_IDLE_MS_MAX);
            let writes = keys.iter().filter(|(_, ms)| *ms < pause_ms.unwrap_or(0) + WRITES_WINDOW_S * 1000).count();
            let keys = keys.iter().map(|(key, _)| *key).filter(|key| key.due_at > now);
            let prefix = self.sampler.state.lock().families.prefix(family).to_owned();

            let exempt_part = is_mixed.then(|| Expirations {
                prefix: format!("{prefix}*"),
                weight,
                has_exempt_keys,
                ..Expirations::default()
            });
            let whole = Expirations {
                has_load_limit: rules
                    .protecting_rule(0, prefix.as_bytes())
                    .is_some_and(|rule| rule.options.loads_max > 0),
                has_exempt_keys,
                prefix,
                weight,
                writes_per_s: (writes as u32).saturating_mul(weight) / WRITES_WINDOW_S,
                keys: keys
                    .map(|key| ExpiringKey { idle_ms: key.idle_ms.zip(pause_ms).map(|(ms, pause)| ms - pause), ..key })
                    .collect(),
            };
            std::iter::once(whole).chain(exempt_part)
        };
        families.into_iter().flat_map(report).collect()
    }
}
