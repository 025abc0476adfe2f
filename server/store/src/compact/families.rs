//! Decides which dictionary compresses a string, and when one is trained.
//!
//! A *family* is the strings whose keys share a prefix. Short and long strings form separate families. The first few
//! families that have a large part of the bytes get a dictionary of their own. All others share one, so the number of
//! prefixes costs nothing.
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

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::train::train;
use crate::compressed::{Context, Dictionary, Encoder, Totals};

/// The approximate memory that a family with a dictionary needs.
const FAMILY_BYTES: u64 = 640 * 1024;
/// The families' dictionaries may use `1 / LIMIT_SHARE` of the memory limit, not counting the two shared ones.
const LIMIT_SHARE: u64 = 64;
const FAMILIES_MAX: usize = 32;
/// Only this many bytes of a key decide its family.
const PREFIX_LEN_MAX: usize = 64;
/// From this length on a string counts as long.
const LONG_LEN_MIN: usize = 4096;

/// The maximum size of a training sample. It keeps a training run to about 10 ms.
const SAMPLE_LEN_MAX: usize = 768 * 1024;
/// A smaller sample is not worth a dictionary.
const SAMPLE_LEN_MIN: usize = 96 * 1024;
/// The maximum number of bytes that one string contributes to a sample.
const PIECE_LEN_MAX: usize = 8 * 1024;
/// One in this many pieces is held out from training, to evaluate the new dictionary.
const TRIAL_EVERY: usize = 4;

/// A string stays plain if it compresses to more than this percentage of its length. Base64 compresses to 75 %.
pub(super) const COMPRESSED_PERCENT_MAX: usize = 70;
/// A new dictionary replaces the old one if its output is at most this percentage of the old one's.
const BETTER_PERCENT: usize = 92;
/// A family is sampled for retraining when its compressed strings exceed their expected size by this many bytes in
/// total.
const EXCESS_BYTES_MAX: usize = 128 * 1024;
/// The shortest and the longest pause after a training.
const PAUSE_MS: Range<u64> = 250..32_000;
/// A dictionary without strings is dropped after this time.
const UNUSED_MS_MAX: u64 = 2_000;

/// Identifies a family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// The hash of the keys' beginning. `None` stands for all keys without a family of their own.
    prefix: Option<u64>,
    is_long: bool,
}

impl Name {
    /// The prefix is the words before the key's last colon, without those that contain a digit.
    pub(super) fn of(key: &[u8], len: usize) -> Self {
        let mut words = key[..key.len().min(PREFIX_LEN_MAX)].split(|&byte| byte == b':');
        words.next_back();
        let words = words.filter(|word| !word.iter().any(u8::is_ascii_digit));
        let prefix = words.fold(0, |hash, word| xxh3_64_with_seed(word, hash));
        Self { prefix: Some(prefix), is_long: len >= LONG_LEN_MIN }
    }

    fn shared(self) -> Self {
        Self { prefix: None, ..self }
    }
}

#[derive(Default)]
struct Family {
    /// The family's dictionary. `None` if its strings do not compress, or were not sampled yet.
    encoder: Option<Encoder>,
    /// The expected compressed size in percent of the plain size: the result on held-out strings, plus a tolerance.
    expected_percent: usize,
    /// The running total of bytes above the expected size. It never falls below zero, so a change shows at once (Page's
    /// CUSUM, 1954).
    excess_bytes: usize,
    trained_ms: u64,
    pause_ms: u64,
}

impl Family {
    fn wants_sample(&self, now_ms: u64) -> bool {
        (self.encoder.is_none() || self.excess_bytes > EXCESS_BYTES_MAX) && now_ms >= self.trained_ms + self.pause_ms
    }
}

/// Pieces of strings whose families want a dictionary. Bound: [`SAMPLE_LEN_MAX`].
#[derive(Default)]
struct Sample {
    bytes: Vec<u8>,
    pieces: Vec<(Name, Range<usize>)>,
}

/// The treatment of a plain string.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Sample,
    Compress,
    Nothing,
}

/// The families and their dictionaries.
#[derive(Default)]
pub(super) struct Families {
    /// The families by name. Bound: [`FAMILIES_MAX`], and the two that are shared.
    families: BTreeMap<Name, Family>,
    /// Replaced dictionaries that may still have strings, the oldest first. Bound: see [`Families::train`].
    replaced: VecDeque<Weak<Dictionary>>,
    sample: Sample,
    context: Option<Context>,
}

impl Families {
    /// The family that is responsible for the strings with this name.
    fn resolve(&self, name: Name) -> Name {
        if self.families.contains_key(&name) { name } else { name.shared() }
    }

    pub(super) fn use_of(&self, name: Name, now_ms: u64) -> Use {
        match self.families.get(&self.resolve(name)) {
            Some(family) if !family.wants_sample(now_ms) => {
                family.encoder.as_ref().map_or(Use::Nothing, |_| Use::Compress)
            }
            _ => Use::Sample,
        }
    }

    /// Appends the compressed form of a string. Returns its dictionary, or `None` if the family has none.
    pub(super) fn encode(&mut self, name: Name, plain: &[u8], out: &mut Vec<u8>) -> Option<Arc<Dictionary>> {
        let family = self.families.get_mut(&self.resolve(name))?;
        let encoder = family.encoder.as_ref()?;
        let len = encoder.encode(self.context.get_or_insert_default(), plain, out);
        family.excess_bytes = (family.excess_bytes + len).saturating_sub(plain.len() * family.expected_percent / 100);
        Some(encoder.dictionary.clone())
    }

    /// Adds a string to the sample, unless that is full.
    pub(super) fn add_to_sample(&mut self, name: Name, plain: &[u8]) {
        let Sample { bytes, pieces } = &mut self.sample;
        let piece = plain.chunks(PIECE_LEN_MAX).nth(pieces.len() % (plain.len() / PIECE_LEN_MAX).max(1));
        if let Some(piece) = piece.filter(|_| bytes.len() < SAMPLE_LEN_MAX) {
            bytes.reserve_exact(SAMPLE_LEN_MAX + PIECE_LEN_MAX - bytes.len());
            pieces.push((name, bytes.len()..bytes.len() + piece.len()));
            bytes.extend_from_slice(piece);
        }
    }

    pub(super) fn sample_bytes(&self) -> usize {
        self.sample.bytes.capacity() + self.sample.pieces.capacity() * size_of::<(Name, Range<usize>)>()
    }

    pub(super) fn is_sample_full(&self) -> bool {
        self.sample.bytes.len() >= SAMPLE_LEN_MAX
    }

    /// Trains a dictionary for the largest family in the sample, and empties the sample. Returns whether the new
    /// dictionary was adopted.
    pub(super) fn train(&mut self, totals: &Arc<Totals>, limit_bytes: u64, now_ms: u64) -> bool {
        let families_max = ((limit_bytes / LIMIT_SHARE / FAMILY_BYTES) as usize).clamp(2, FAMILIES_MAX);
        let sample = std::mem::take(&mut self.sample);
        let Some(chosen) = self.choose(&sample, families_max) else { return false };
        let belongs = |name: Name| name == chosen || self.resolve(name) == chosen;
        let pieces = sample.pieces.iter().filter(|(name, _)| belongs(*name)).map(|(_, at)| &sample.bytes[at.clone()]);
        let pieces: Vec<&[u8]> = pieces.collect();
        // Do not train while too many replaced dictionaries are still in use. The walk will soon recompress the strings
        // of the oldest.
        let may_train = self.replaced.len() < 2 * families_max && may_shrink(&pieces);
        let for_training = pieces.iter().enumerate().filter(|(at, _)| at % TRIAL_EVERY != 0).map(|(_, piece)| *piece);
        let new = may_train.then(|| Encoder::new(&train(for_training)?, totals)).flatten();

        let (trial, context) = (|| pieces.iter().step_by(TRIAL_EVERY), self.context.get_or_insert_default());
        let plain_len: usize = trial().map(|piece| piece.len()).sum();
        let mut len_with = |encoder: &Option<Encoder>| match encoder {
            Some(encoder) => trial().map(|piece| encoder.encode(context, piece, &mut Vec::new())).sum(),
            None => plain_len,
        };
        let family = self.families.entry(chosen).or_default();
        let (old_len, new_len) = (len_with(&family.encoder), len_with(&new));
        // The dictionary is worth keeping even if only some strings compress well: an eighth of the bytes is enough.
        let is_better = new_len * 100 <= old_len * BETTER_PERCENT
            && new.as_ref().is_some_and(|new| shrinking_len(new, context, trial()) * 8 >= plain_len);
        family.expected_percent = (if is_better { new_len } else { old_len } * 115).div_ceil(plain_len);
        family.pause_ms = if is_better { 0 } else { family.pause_ms * 4 }.clamp(PAUSE_MS.start, PAUSE_MS.end);
        (family.trained_ms, family.excess_bytes) = (now_ms, 0);
        if is_better && let Some(old) = std::mem::replace(&mut family.encoder, new) {
            self.replaced.push_back(Arc::downgrade(&old.dictionary));
            self.replaced.iter().rev().skip(families_max).for_each(withdraw);
        }
        is_better
    }

    /// The family with the most bytes in a sample. One with enough bytes for a dictionary of its own leaves the shared
    /// family, if there is room.
    fn choose(&self, sample: &Sample, families_max: usize) -> Option<Name> {
        let largest = |name_of: &dyn Fn(Name) -> Name| {
            let mut lens = BTreeMap::new();
            sample.pieces.iter().for_each(|(name, at)| *lens.entry(name_of(*name)).or_insert(0) += at.len());
            lens.into_iter().filter(|&(_, len)| len >= SAMPLE_LEN_MIN).max_by_key(|&(_, len)| len).map(|(name, _)| name)
        };
        let has_room = self.families.keys().filter(|name| name.prefix.is_some()).count() < families_max;
        has_room.then(|| largest(&|name| name)).flatten().or_else(|| largest(&|name| self.resolve(name)))
    }

    /// Drops dictionaries without strings, and families that have not been seen for a long time.
    pub(super) fn drop_unused(&mut self, now_ms: u64) {
        self.replaced.retain(|dictionary| dictionary.strong_count() > 0);
        self.families.retain(|_, family| match &family.encoder {
            Some(encoder) => Arc::strong_count(&encoder.dictionary) > 1 || now_ms < family.trained_ms + UNUSED_MS_MAX,
            None => now_ms < family.trained_ms + 2 * PAUSE_MS.end,
        });
        if self.families.values().all(|family| family.encoder.is_none()) {
            self.context = None;
        }
    }

    /// Drops a sample that is not complete.
    pub(super) fn drop_sample(&mut self) {
        self.sample = Sample::default();
    }

    /// Drops all families and the sample, and withdraws all dictionaries.
    pub(super) fn forget(&mut self) {
        let Self { families, replaced, .. } = std::mem::take(self);
        let encoders = families.into_values().filter_map(|family| family.encoder);
        replaced
            .into_iter()
            .chain(encoders.map(|encoder| Arc::downgrade(&encoder.dictionary)))
            .for_each(|it| withdraw(&it));
    }
}

/// A quick test, which spares the training for bytes that are random, encrypted or compressed already.
fn may_shrink(pieces: &[&[u8]]) -> bool {
    let some = pieces.iter().step_by(TRIAL_EVERY).copied().collect::<Vec<_>>().concat();
    zstd::bulk::compress(&some, 1).is_ok_and(|packed| packed.len() * 100 <= some.len() * BETTER_PERCENT)
}

/// The plain bytes of those pieces that are worth compressing.
fn shrinking_len<'a>(encoder: &Encoder, context: &mut Context, pieces: impl Iterator<Item = &'a &'a [u8]>) -> usize {
    let mut shrinks =
        |piece| encoder.encode(context, piece, &mut Vec::new()) * 100 <= <[u8]>::len(piece) * COMPRESSED_PERCENT_MAX;
    pieces.filter(|piece| shrinks(piece)).map(|piece| piece.len()).sum()
}

fn withdraw(dictionary: &Weak<Dictionary>) {
    if let Some(dictionary) = dictionary.upgrade() {
        dictionary.is_withdrawn.store(true, Relaxed);
    }
}
