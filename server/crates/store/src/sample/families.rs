//! Groups keys by prefix, and keeps statistics for each group.
//!
//! A *family* is a key prefix. It ends before the key's first id-like segment, or else before its last segment:
//! `user:7:name` and `user:bob` both belong to `user:*`. Keys such as `user:bob:name` create one family per user. When
//! these fill the table, they are merged into their parent prefix.

pub use rondache_common::sample::Family;

use super::miniatures::SampledKey;

/// The index of the catch-all family, which has the empty prefix.
const CATCH_ALL_FAMILY: u8 = 0;
const FAMILIES_MAX: usize = 96;
/// Families are merged into their parent prefix only if at least this many share it.
const SIBLINGS_TO_MERGE_MIN: usize = 16;
const PREFIX_LEN_MAX: usize = 64;
/// A longer segment of a key counts as an id, not as part of a family's name.
const WORD_LEN_MAX: usize = 40;

/// Why a read has found no key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MissCause {
    /// The key was evicted. With more memory the read would have hit.
    Evicted,
    /// The key's TTL has ended.
    Expired,
    /// A client has deleted the key.
    Deleted,
    /// The key was never stored, or so long ago that the sample has forgotten it.
    #[default]
    NeverStored,
}

#[derive(Debug, Default)]
struct FamilyEntry {
    prefix: Box<str>,
    /// Whether families with longer prefixes were merged into this one.
    is_merged: bool,
    /// The counts of the current period and of the previous one.
    counts: [Family; 2],
}

impl FamilyEntry {
    fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(&other.counts).for_each(|(sum, counts)| sum.add(counts));
    }
}

/// The families that a node has seen. An index stays valid as long as a sampled key refers to it.
#[derive(Debug)]
pub(super) struct Families(Vec<Option<FamilyEntry>>);

impl Default for Families {
    fn default() -> Self {
        Self(vec![Some(FamilyEntry::default())])
    }
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b':' | b'/' | b'|' | b'.' | b'#' | b'=' | b'?')
}

/// The beginning of a key that names its family.
pub(super) fn family_prefix(key: &[u8]) -> &str {
    let head = key[..key.len().min(PREFIX_LEN_MAX)].utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let mut len = 0;
    let mut has_name = false;
    for word in head.split_inclusive(|it| u8::try_from(it).is_ok_and(is_separator)) {
        let is_odd = word.chars().any(|it| it.is_control() || it == '*');
        let word = word.as_bytes();
        let first_digit = word.iter().position(u8::is_ascii_digit);

        // Decide whether the segment is an id. `v2:`, `web01:`, `sha256:` and Django's version `:1:` are not.
        let is_hex = word.iter().all(|byte| byte.is_ascii_hexdigit() || is_separator(*byte));
        let is_id = match first_digit {
            Some(0) => has_name || word.len() > 2,
            Some(_) => word.iter().filter(|byte| byte.is_ascii_digit()).count() > 3 || is_hex && word.len() > 3,
            None => false,
        };

        if is_odd || is_id || word.len() > WORD_LEN_MAX || !word.last().copied().is_some_and(is_separator) {
            return &head[..len + if is_odd { 0 } else { stem_len(word) }];
        }
        len += word.len();
        has_name = has_name || word.iter().any(u8::is_ascii_alphabetic);
    }
    &head[..len]
}

/// The length of the name before the id in a key segment such as `item17`, `user_17` or `task-meta-5f0c…`. Returns 0 if
/// the whole segment is an id.
fn stem_len(word: &[u8]) -> usize {
    let (stem, rest) = word.split_at(word.iter().position(u8::is_ascii_digit).unwrap_or(0));
    let len = match stem.iter().rposition(|byte| matches!(byte, b'-' | b'_')) {
        _ if rest.iter().all(u8::is_ascii_digit) => stem.len(),
        Some(at) => at + 1,
        None => 0,
    };
    let is_name = len > 2 && !stem[..len].iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-');
    if is_name { len } else { 0 }
}

/// The prefix without its last word.
pub(super) fn parent_prefix(prefix: &str) -> &str {
    let words = prefix.as_bytes().split_last().map_or(&[][..], |(_, words)| words);
    &prefix[..words.iter().rposition(|byte| is_separator(*byte)).map_or(0, |at| at + 1)]
}

impl Families {
    fn indexed_entries(&self) -> impl Iterator<Item = (u8, &FamilyEntry)> {
        self.0.iter().zip(0..).filter_map(|(known, index)| Some((index, known.as_ref()?)))
    }

    fn find(&self, prefix: &str) -> Option<u8> {
        let has =
            |known: &FamilyEntry| *known.prefix == *prefix || known.is_merged && prefix.starts_with(&*known.prefix);
        self.indexed_entries().find(|(_, known)| has(known)).map(|(index, _)| index)
    }

    /// Returns the index of the key's family (its prefix group), and adds the family if it is new.
    ///
    /// If the table is full, the families that share a parent prefix with the key are merged into one, which the key
    /// joins. If too few families share a prefix, the key joins the catch-all family. With `may_displace`, the least
    /// read family is merged into the catch-all instead, and the key's own family takes its place. `on_merge` gets the
    /// indexes of the merged families, and the index that replaces them.
    pub(super) fn find_or_add(&mut self, key: &[u8], may_displace: bool, on_merge: impl FnOnce(&[u8], u8)) -> u8 {
        let prefix = family_prefix(key);
        if let Some(index) = self.find(prefix) {
            return index;
        }

        let new = Some(FamilyEntry { prefix: prefix.into(), ..FamilyEntry::default() });
        if let Some(free) = self.0.iter().position(Option::is_none) {
            self.0[free] = new;
            return free as u8;
        }
        if self.0.len() < FAMILIES_MAX {
            self.0.reserve_exact(1);
            self.0.push(new);
            return self.0.len() as u8 - 1;
        }

        let mut ancestors = std::iter::successors(Some(parent_prefix(prefix)), |prefix| Some(parent_prefix(prefix)));
        let below = |ancestor: &str| -> Vec<u8> {
            self.indexed_entries()
                .filter(|(_, known)| known.prefix.starts_with(ancestor))
                .map(|(index, _)| index)
                .collect()
        };
        let ancestor = ancestors.find(|ancestor| below(ancestor).len() >= SIBLINGS_TO_MERGE_MIN).unwrap_or_default();

        if ancestor.is_empty() {
            let reads =
                |known: &FamilyEntry| known.counts.iter().map(|counts| counts.hits + counts.misses).sum::<u64>();
            let least = may_displace
                .then(|| self.indexed_entries().skip(1).min_by_key(|(index, known)| (reads(known), !*index)));
            let Some((index, _)) = least.flatten() else { return CATCH_ALL_FAMILY };

            let displaced = std::mem::replace(&mut self.0[usize::from(index)], new);
            self.0[usize::from(CATCH_ALL_FAMILY)]
                .iter_mut()
                .zip(displaced)
                .for_each(|(others, displaced)| others.add(&displaced));
            on_merge(&[index], CATCH_ALL_FAMILY);
            return index;
        }

        let merged = below(ancestor);
        let mut parent = FamilyEntry { prefix: ancestor.into(), is_merged: true, ..FamilyEntry::default() };
        for sibling in merged.iter().filter_map(|index| self.0[usize::from(*index)].take()) {
            parent.add(&sibling);
        }
        self.0[usize::from(merged[0])] = Some(parent);
        on_merge(&merged, merged[0]);
        merged[0]
    }

    pub(super) fn prefix(&self, family: u8) -> &str {
        self.0[usize::from(family)].as_ref().map_or("", |known| &known.prefix)
    }

    fn update_counts(&mut self, family: u8, count: impl FnOnce(&mut Family)) {
        if let Some(known) = &mut self.0[usize::from(family)] {
            count(&mut known.counts[0]);
        }
    }

    pub(super) fn count_reads(&mut self, family: u8, are_hits: bool, reads: u64) {
        self.update_counts(family, |counts| *if are_hits { &mut counts.hits } else { &mut counts.misses } += reads);
    }

    pub(super) fn count_miss_cause(&mut self, family: u8, cause: MissCause, misses: u64) {
        self.update_counts(family, |counts| counts.causes[cause as usize] += misses);
    }

    pub(super) fn count_stampede(&mut self, family: u8) {
        self.update_counts(family, |counts| counts.stampedes += 1);
    }

    /// Starts a new counting period. Drops the families that had no counts in the last one and are not `in_use`.
    pub(super) fn begin_period(&mut self, in_use: impl Iterator<Item = u8>) {
        let mut is_used = [false; FAMILIES_MAX];
        in_use.chain([CATCH_ALL_FAMILY]).for_each(|family| is_used[usize::from(family)] = true);
        for (place, is_used) in self.0.iter_mut().zip(is_used) {
            place.take_if(|known| {
                known.counts[1] = std::mem::take(&mut known.counts[0]);
                !is_used && known.counts[1] == Family::default()
            });
        }
    }

    /// The families that have keys or counts. Each sampled key stands for `weight` keys.
    pub(super) fn report(&self, keys: impl Iterator<Item = SampledKey>, weight: f64) -> Vec<Family> {
        let mut families = vec![Family::default(); self.0.len()];
        for key in keys {
            let family = &mut families[usize::from(key.family)];
            family.keys += 1;
            family.bytes += u64::from(key.bytes);
            family.keys_without_ttl += u64::from(key.ttl_ms == 0);
            family.keys_never_read += u64::from(key.read_ms.is_none());
        }

        let complete = |(index, known): (u8, &FamilyEntry)| {
            let mut family = std::mem::take(&mut families[usize::from(index)]);
            for count in
                [&mut family.keys, &mut family.bytes, &mut family.keys_without_ttl, &mut family.keys_never_read]
            {
                *count = (*count as f64 * weight).round() as u64;
            }
            known.counts.iter().for_each(|counts| family.add(counts));
            (family != Family::default()).then(|| Family { prefix: known.prefix.to_string(), ..family })
        };

        self.indexed_entries().filter_map(complete).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_last_words_are_folded() {
        for (key, prefix) in [
            ("user:7:name", "user:"),
            ("user:bob", "user:"),
            ("shop:v2:cart:9f3a77", "shop:v2:cart:"),
            (":1:views.decorators.cache.5d41402a.en", ":1:views.decorators.cache."),
            ("views/products/5-20261224", "views/products/"),
            ("session:550e8400-e29b-41d4:data", "session:"),
            ("user_17", "user_"),
            ("app:item123", "app:item"),
            ("celery-task-meta-f50e8400-e29b-41d4-a716-446655440000", "celery-task-meta-"),
            ("tenant12:user:5", "tenant12:user:"),
            ("a:7:5", "a:"),
            ("deadbeef01", ""),
            ("sess:xkQz7Pa", "sess:"),
            ("12345:name", ""),
            ("greeting", ""),
            ("größe:1", "größe:"),
            ("a\n:b", ""),
        ] {
            assert_eq!(family_prefix(key.as_bytes()), prefix, "{key}");
        }
        assert_eq!(family_prefix(b"bin:\xff\x00:x"), "bin:");
    }

    #[test]
    fn siblings_are_merged_when_the_table_is_full() {
        let mut families = Families::default();
        let mut rng = fastrand::Rng::with_seed(1);
        let mut read = |key: String| {
            let family = families.find_or_add(key.as_bytes(), true, |_, _| {});
            families.count_reads(family, true, 1);
        };
        let mut name = || String::from_iter((0..8).map(|_| rng.lowercase()));

        (0..5).for_each(|_| read("app:page:1".to_owned()));
        (0..500).for_each(|_| read(format!("app:user:{}:name", name())));
        (0..500).for_each(|_| read(format!("{}:name", name())));
        (0..9).for_each(|_| read("late:1".to_owned()));

        let report = families.report(std::iter::empty(), 1.0);
        let hits = |prefix: &str| report.iter().find(|family| family.prefix == prefix).map(|family| family.hits);
        assert_eq!((hits("app:page:"), hits("app:user:"), report.len()), (Some(5), Some(500), FAMILIES_MAX));
        assert_eq!(hits("late:"), Some(9));
        assert_eq!(report.iter().map(|family| family.hits).sum::<u64>(), 1014);
    }
}
