//! Decides which dictionary compresses a string, and when one is trained.
//!
//! A *family* is the strings whose keys have the same *prefix*: their parts between colons, without the last one and
//! those with a digit. `user:42:cart:items` has `user:cart`. Short and long strings form separate families. The first
//! few families that have a large part of the bytes get a dictionary of their own. All others share one, so the number
//! of prefixes costs nothing.
//!
//! ```text
//! no dictionary, or one that fits less than it did ─► sample ─► train on 3/4 ─► try on 1/4 ─┬─ better: replace
//!                        ▲                                                                   │
//!                        └───────────────── after a pause that grows ◄───────────────────────┴─ not better
//! ```

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use hashbrown::HashSet;
use rondache_protocol::time::BootTime;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{train::train, written::KeyHandle};
use crate::compressed::{Context, Dictionary, Encoder, Totals};

/// The approximate memory that a family with a dictionary needs. For families see `FamilyId`.
const MEMORY_BYTES_PER_FAMILY: u64 = 640 * 1024;
/// Per-prefix dictionaries may use the memory limit divided by this. The two fallback dictionaries do not count.
const DICTIONARY_MEMORY_DIVISOR: u64 = 64;
const FAMILIES_MAX: usize = 32;
/// Only this many bytes of a key decide its family.
const PREFIX_LEN_MAX: usize = 64;
/// Strings of at least this length use other dictionaries than shorter strings with the same key prefix.
const LONG_STRING_LEN_MIN: usize = 4096;

/// The maximum size of a training sample. It keeps a training run to about 10 ms.
const TRAINING_SAMPLE_BYTES_MAX: usize = 768 * 1024;
/// No dictionary is trained on a sample of fewer bytes than this.
const TRAINING_SAMPLE_BYTES_MIN: usize = 96 * 1024;
/// The maximum number of bytes that one string contributes to a sample.
const SAMPLED_BYTES_PER_STRING_MAX: usize = 8 * 1024;
/// One in this many sampled strings is not used for training, but to test the new dictionary.
const HOLD_OUT_EVERY: usize = 4;

/// A string stays plain if it compresses to more than this percentage of its length. Base64 compresses to 75 %.
pub(super) const COMPRESSED_PERCENT_MAX: usize = 70;
/// A new dictionary replaces the old one if its output is at most this percentage of the old one's.
const IMPROVED_SIZE_PERCENT_MAX: usize = 92;
/// A family is sampled for retraining when its compressed strings exceed their expected size by this many bytes in
/// total.
const EXCESS_BYTES_BEFORE_RETRAIN: usize = 128 * 1024;
/// If fewer than one in this many strings of a family shrink, only one in this many is tried.
const PROBE_ONE_IN: u16 = 16;
/// That begins after this many failures in a row.
const FAILURES_BEFORE_PROBING: u16 = 128;
/// The shortest and the longest pause before a family's dictionary is trained again.
const RETRAIN_BACKOFF_MS: Range<u64> = 250..32_000;
/// A dictionary that no string uses is dropped once this time has passed since its family's last training.
const UNUSED_DICTIONARY_TTL_MS: u64 = 2_000;

/// Identifies a family: strings with the same key prefix and length class, which share a compression dictionary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FamilyId {
    /// The hash of the keys' beginning. `None` stands for all keys without a family of their own.
    prefix: Option<u64>,
    is_long: bool,
}

impl FamilyId {
    /// The family of a string of `len` bytes under `key`. The key's prefix consists of its colon-separated parts,
    /// except the last part and any with a digit: `user:42:cart:items` has the prefix `user:cart`.
    pub(super) fn of(key: &[u8], len: usize) -> Self {
        let mut words = key[..key.len().min(PREFIX_LEN_MAX)].split(|&byte| byte == b':');
        words.next_back();
        let words = words.filter(|word| !word.iter().any(u8::is_ascii_digit));
        let prefix = words.fold(0, |hash, word| xxh3_64_with_seed(word, hash));
        Self { prefix: Some(prefix), is_long: len >= LONG_STRING_LEN_MIN }
    }

    fn to_shared_family(self) -> Self {
        Self { prefix: None, ..self }
    }
}

#[derive(Default)]
struct CompressionFamily {
    /// The family's dictionary. `None` if its strings do not compress, or were not sampled yet.
    encoder: Option<Encoder>,
    /// The expected compressed size in percent of the plain size: the result on held-out strings, plus a tolerance.
    expected_percent: usize,
    /// The bytes by which compressed strings have exceeded their expected size, summed up. A high sum triggers
    /// retraining. A string that compresses better lowers the sum, but never below zero, so that earlier good results
    /// cannot hide a decline (Page's CUSUM, 1954).
    excess_bytes: usize,
    /// Rises by one for a string that has not shrunk enough, and falls by [`PROBE_ONE_IN`] for one that has.
    failures: u16,
    trained_at: BootTime,
    pause_ms: u64,
}

impl CompressionFamily {
    fn is_worth_trying(&self, key: KeyHandle) -> bool {
        self.encoder.is_some()
            && (self.failures < FAILURES_BEFORE_PROBING || key.hash.is_multiple_of(PROBE_ONE_IN.into()))
    }

    fn wants_sample(&self, now: BootTime) -> bool {
        (self.encoder.is_none() || self.excess_bytes > EXCESS_BYTES_BEFORE_RETRAIN)
            && now >= self.trained_at + self.pause_ms
    }
}

/// The data for training dictionaries: pieces of strings, each with its `FamilyId`. Bound:
/// [`TRAINING_SAMPLE_BYTES_MAX`].
#[derive(Default)]
struct TrainingSample {
    bytes: Vec<u8>,
    pieces: Vec<(FamilyId, Range<usize>)>,
    /// The keys of the sampled strings, which stay plain until the training.
    keys: HashSet<KeyHandle>,
    /// The whole length of these strings.
    waiting_bytes: u64,
}

/// The result of a training.
pub(super) struct Training {
    pub(super) has_new_dictionary: bool,
    /// The keys that have waited for the training.
    pub(super) sampled_keys: HashSet<KeyHandle>,
}

/// What the compactor does with an uncompressed string.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StringAction {
    Sample,
    Compress,
    Nothing,
}

/// The families and their dictionaries.
#[derive(Default)]
pub(super) struct CompressionFamilies {
    /// The families by id. Bound: [`FAMILIES_MAX`], plus the two (short and long strings) for all other prefixes.
    families: BTreeMap<FamilyId, CompressionFamily>,
    /// Replaced dictionaries that may still have strings, the oldest first. Bound: see [`CompressionFamilies::train`].
    replaced: VecDeque<Weak<Dictionary>>,
    sample: TrainingSample,
    context: Option<Context>,
}

impl CompressionFamilies {
    /// Returns `name` if that family exists, and otherwise the fallback family that all other key prefixes share.
    fn own_or_shared_family(&self, name: FamilyId) -> FamilyId {
        if self.families.contains_key(&name) { name } else { name.to_shared_family() }
    }

    pub(super) fn action_for(&self, key: KeyHandle, name: FamilyId, now: BootTime) -> StringAction {
        match self.families.get(&self.own_or_shared_family(name)) {
            Some(family) if !family.wants_sample(now) => {
                if family.is_worth_trying(key) {
                    StringAction::Compress
                } else {
                    StringAction::Nothing
                }
            }
            _ => StringAction::Sample,
        }
    }

    /// Appends the compressed form of a string. Returns its dictionary, or `None` if the family has none.
    pub(super) fn encode(&mut self, name: FamilyId, plain: &[u8], out: &mut Vec<u8>) -> Option<Arc<Dictionary>> {
        let family = self.families.get_mut(&self.own_or_shared_family(name))?;
        let encoder = family.encoder.as_ref()?;
        let len = encoder.encode(self.context.get_or_insert_default(), plain, out);
        family.excess_bytes = (family.excess_bytes + len).saturating_sub(plain.len() * family.expected_percent / 100);
        family.failures = match len * 100 <= plain.len() * COMPRESSED_PERCENT_MAX {
            true => family.failures.saturating_sub(PROBE_ONE_IN),
            false => (family.failures + 1).min(2 * FAILURES_BEFORE_PROBING),
        };
        Some(encoder.dictionary.clone())
    }

    /// Adds a piece of a string to the sample, which must not be full. A key is sampled only once, because a dictionary
    /// must not be tested on the strings that it was trained on.
    pub(super) fn add_to_sample(&mut self, key: KeyHandle, name: FamilyId, plain: &[u8]) {
        let TrainingSample { bytes, pieces, keys, waiting_bytes } = &mut self.sample;
        let whole_pieces = (plain.len() / SAMPLED_BYTES_PER_STRING_MAX).max(1);
        let piece = plain.chunks(SAMPLED_BYTES_PER_STRING_MAX).nth(pieces.len() % whole_pieces);

        if let Some(piece) = piece.filter(|_| keys.insert(key)) {
            bytes.reserve_exact(TRAINING_SAMPLE_BYTES_MAX + SAMPLED_BYTES_PER_STRING_MAX - bytes.len());
            pieces.push((name, bytes.len()..bytes.len() + piece.len()));
            bytes.extend_from_slice(piece);
            *waiting_bytes += plain.len() as u64;
        }
    }

    /// The memory of the sample.
    pub(super) fn sample_bytes(&self) -> usize {
        let TrainingSample { bytes, pieces, keys, .. } = &self.sample;
        bytes.capacity() + pieces.capacity() * size_of::<(FamilyId, Range<usize>)>() + keys.allocation_size()
    }

    /// The length of the strings that stay plain until the next training.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.sample.waiting_bytes
    }

    pub(super) fn is_sample_full(&self) -> bool {
        self.sample.bytes.len() >= TRAINING_SAMPLE_BYTES_MAX
    }

    /// Trains a dictionary for the largest family in the sample, and empties the sample. `None`: no family has enough
    /// strings in it. The sample then goes on growing, unless it is full.
    pub(super) fn train(&mut self, totals: &Arc<Totals>, limit_bytes: u64, now: BootTime) -> Option<Training> {
        let families_max =
            ((limit_bytes / DICTIONARY_MEMORY_DIVISOR / MEMORY_BYTES_PER_FAMILY) as usize).clamp(2, FAMILIES_MAX);
        let Some(chosen) = self.choose_family_to_train(&self.sample, families_max) else {
            if self.is_sample_full() {
                self.drop_sample();
            }
            return None;
        };

        let sample = std::mem::take(&mut self.sample);
        let belongs = |name: FamilyId| name == chosen || self.own_or_shared_family(name) == chosen;
        let pieces = sample.pieces.iter().filter(|(name, _)| belongs(*name)).map(|(_, at)| &sample.bytes[at.clone()]);
        let pieces: Vec<&[u8]> = pieces.collect();
        // Do not train while too many replaced dictionaries are still in use. The compactor will soon recompress the
        // strings that use the oldest ones, which frees these dictionaries.
        let may_train = self.replaced.len() < 2 * families_max && looks_compressible(&pieces);
        let for_training =
            pieces.iter().enumerate().filter(|(at, _)| at % HOLD_OUT_EVERY != 0).map(|(_, piece)| *piece);
        let new = may_train.then(|| Encoder::new(&train(for_training)?, totals)).flatten();

        let trial = || pieces.iter().step_by(HOLD_OUT_EVERY);
        let context = self.context.get_or_insert_default();
        let plain_len: usize = trial().map(|piece| piece.len()).sum();
        let mut len_with = |encoder: &Option<Encoder>| match encoder {
            Some(encoder) => trial().map(|piece| encoder.encode(context, piece, &mut Vec::new())).sum(),
            None => plain_len,
        };
        let family = self.families.entry(chosen).or_default();
        let old_len = len_with(&family.encoder);
        let new_len = len_with(&new);
        // Adopt the new dictionary if it clearly beats the old one, and enough test strings compress well with it. An
        // eighth of the test bytes is enough, so that a family with mixed contents gets a dictionary, too.
        let is_better = new_len * 100 <= old_len * IMPROVED_SIZE_PERCENT_MAX
            && new.as_ref().is_some_and(|new| compressible_bytes(new, context, trial()) * 8 >= plain_len);
        family.expected_percent = (if is_better { new_len } else { old_len } * 115).div_ceil(plain_len);
        family.pause_ms =
            if is_better { 0 } else { family.pause_ms * 4 }.clamp(RETRAIN_BACKOFF_MS.start, RETRAIN_BACKOFF_MS.end);
        family.trained_at = now;
        family.excess_bytes = 0;
        if is_better && let Some(old) = std::mem::replace(&mut family.encoder, new) {
            family.failures = 0;
            self.replaced.push_back(Arc::downgrade(&old.dictionary));
            self.replaced.iter().rev().skip(families_max).for_each(retire_dictionary);
        }
        Some(Training { has_new_dictionary: is_better, sampled_keys: sample.keys })
    }

    /// Returns the family with the most bytes in the sample. While there are fewer than `families_max` families, a key
    /// prefix with enough bytes becomes a family of its own instead of using the shared dictionary.
    fn choose_family_to_train(&self, sample: &TrainingSample, families_max: usize) -> Option<FamilyId> {
        let largest = |name_of: &dyn Fn(FamilyId) -> FamilyId| {
            let mut lens = BTreeMap::new();
            sample.pieces.iter().for_each(|(name, at)| *lens.entry(name_of(*name)).or_insert(0) += at.len());
            lens.into_iter()
                .filter(|&(_, len)| len >= TRAINING_SAMPLE_BYTES_MIN)
                .max_by_key(|&(_, len)| len)
                .map(|(name, _)| name)
        };
        let has_room = self.families.keys().filter(|name| name.prefix.is_some()).count() < families_max;
        has_room.then(|| largest(&|name| name)).flatten().or_else(|| largest(&|name| self.own_or_shared_family(name)))
    }

    /// Drops dictionaries without strings, and families that have not been seen for a long time.
    pub(super) fn drop_unused(&mut self, now: BootTime) {
        self.replaced.retain(|dictionary| dictionary.strong_count() > 0);
        self.families.retain(|_, family| match &family.encoder {
            Some(encoder) => {
                Arc::strong_count(&encoder.dictionary) > 1 || now < family.trained_at + UNUSED_DICTIONARY_TTL_MS
            }
            None => now < family.trained_at + 2 * RETRAIN_BACKOFF_MS.end,
        });
        if self.families.values().all(|family| family.encoder.is_none()) {
            self.context = None;
        }
    }

    /// Drops a sample that is not complete.
    pub(super) fn drop_sample(&mut self) {
        self.sample = TrainingSample::default();
    }

    /// Drops all families and the sample, and flags all dictionaries so that their strings get recompressed.
    pub(super) fn reset(&mut self) {
        let Self { families, replaced, .. } = std::mem::take(self);
        let encoders = families.into_values().filter_map(|family| family.encoder);
        replaced
            .into_iter()
            .chain(encoders.map(|encoder| Arc::downgrade(&encoder.dictionary)))
            .for_each(|it| retire_dictionary(&it));
    }
}

/// Whether some of the pieces shrink without a dictionary. This quick test avoids training on data that is random,
/// encrypted or already compressed.
fn looks_compressible(pieces: &[&[u8]]) -> bool {
    let some = pieces.iter().step_by(HOLD_OUT_EVERY).copied().collect::<Vec<_>>().concat();
    zstd::bulk::compress(&some, 1).is_ok_and(|packed| packed.len() * 100 <= some.len() * IMPROVED_SIZE_PERCENT_MAX)
}

/// The total uncompressed length of the pieces that `encoder` shrinks enough to be stored compressed.
fn compressible_bytes<'a>(
    encoder: &Encoder,
    context: &mut Context,
    pieces: impl Iterator<Item = &'a &'a [u8]>,
) -> usize {
    let mut shrinks =
        |piece| encoder.encode(context, piece, &mut Vec::new()) * 100 <= <[u8]>::len(piece) * COMPRESSED_PERCENT_MAX;
    pieces.filter(|piece| shrinks(piece)).map(|piece| piece.len()).sum()
}

fn retire_dictionary(dictionary: &Weak<Dictionary>) {
    if let Some(dictionary) = dictionary.upgrade() {
        dictionary.is_withdrawn.store(true, Relaxed);
    }
}
