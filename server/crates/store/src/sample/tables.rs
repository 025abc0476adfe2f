//! Recognises the keys of the Rust client's tables among the sampled keys. A table's value has a TTL of its own, which
//! ends long before its key expires.

use std::borrow::Cow;

use rondache_protocol::{
    tables::{self, Freshness},
    time::UnixTime,
};

use crate::entry::EntryRef;

/// A scan decompresses at most this many values of a family that are no table's.
const VAIN_DECOMPRESSIONS_MAX: u8 = 4;

fn head_of(entry: EntryRef<'_>) -> Option<Cow<'_, [u8]>> {
    let string = entry.value().as_string()?;
    Some(string.substring(0..string.len().min(Freshness::HEAD_LEN)))
}

fn freshness_of(entry: EntryRef<'_>) -> Option<Freshness> {
    Freshness::of(&head_of(entry)?)
}

/// Whether a table's value has over a tenth of its TTL left. Its load is then no early one: a tag was invalidated.
pub(super) fn is_far_from_expiry(entry: EntryRef<'_>, now: UnixTime) -> bool {
    freshness_of(entry).is_some_and(|fresh| fresh.until > now + u64::from(fresh.ttl_ms() / 10))
}

/// Whether the entry is a tag's stamp. Loads extend its TTL, so that it outlasts the tagged values.
pub(super) fn is_stamp(entry: EntryRef<'_>) -> bool {
    !entry.is_compressed() && head_of(entry).is_some_and(|head| tables::is_stamp(entry.key(), &head))
}

/// Reads the TTLs of tables' values during one scan of the sample.
pub(super) struct FreshnessReader {
    vain_decompressions_by_family: [u8; 1 << u8::BITS],
}

impl FreshnessReader {
    pub(super) fn new() -> Self {
        Self { vain_decompressions_by_family: [0; 1 << u8::BITS] }
    }

    pub(super) fn read(&mut self, entry: EntryRef<'_>, family: u8) -> Option<Freshness> {
        let in_vain = &mut self.vain_decompressions_by_family[usize::from(family)];
        if entry.is_compressed() && *in_vain == VAIN_DECOMPRESSIONS_MAX {
            return None;
        }

        let freshness = freshness_of(entry);
        *in_vain += u8::from(entry.is_compressed() && freshness.is_none());
        freshness
    }
}
