//! Hashes, with optional deadlines per field.
//!
//! A small hash is one packed sequence of alternating fields and values. It becomes a table with an index when it
//! outgrows the limits, or when a field gets a deadline. It never becomes packed again, so that a scan's cursor stays
//! valid.
//!
//! A hash of few fields stays packed beyond the limits, and only *acts* as a table: it has a table's encoding name, order
//! and cursors. So no command can tell the two apart, and a replica may have either.
//!
//! A field whose deadline has passed is hidden from every read at once. It stays in memory until [`Hash::take_expired`]
//! or a write removes it.

mod pairs;
mod table;
#[cfg(test)]
mod tests;

use rondache_protocol::time::UnixTime;
use smallvec::SmallVec;

use super::{
    bytestr::ByteStr,
    flat::{Buffer, FlatEncoding, FlatForm, Flatten},
    limits::EncodingLimits,
    packed::PACKED_BYTES_MAX,
    sample::random_distinct_indexes,
};
use pairs::Pairs;
use table::FieldTable;

/// A map from fields to values.
#[derive(Clone, Debug)]
pub struct Hash(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Packed(Pairs),
    Table(Box<FieldTable>),
}

const _: () = assert!(size_of::<Hash>() <= 32);

/// A field with its value.
pub type FieldValue<'a> = (&'a [u8], &'a [u8]);

/// When a field expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldDeadline {
    /// There is no such field.
    Missing,
    /// The field has no deadline.
    Unset,
    /// The field expires at this unix time in milliseconds.
    At(UnixTime),
}

/// After this many random picks that hit an expired field, the live fields are listed instead.
const RANDOM_TRIES: usize = 16;

/// A hash beyond the `listpack` limits stays packed up to this many fields and bytes. That bounds the linear search,
/// and the bytes that a write moves.
const PACKED_AS_TABLE_FIELDS_MAX: usize = 32;
const PACKED_AS_TABLE_BYTES_MAX: usize = 32 * 1024;

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    /// An empty hash.
    pub fn new() -> Self {
        Self(Repr::Packed(Pairs::default()))
    }

    /// Number of fields that have not expired.
    #[inline]
    pub fn len(&self, now: UnixTime) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.len(),
            Repr::Table(table) => table.len_including_expired() - table.expired_len(now),
        }
    }

    /// Number of fields in memory, including expired ones. A key is deleted when this reaches zero.
    #[inline]
    pub fn len_including_expired(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.len(),
            Repr::Table(table) => table.len_including_expired(),
        }
    }

    /// Value of `field`.
    #[inline]
    pub fn get(&self, field: &[u8], now: UnixTime) -> Option<&[u8]> {
        match &self.0 {
            Repr::Packed(packed) => packed.get(field),
            Repr::Table(table) => table.get(field, now),
        }
    }

    /// Whether there is such a field.
    pub fn contains(&self, field: &[u8], now: UnixTime) -> bool {
        self.get(field, now).is_some()
    }

    /// Sets a field's value and removes its deadline. Returns whether the field is new.
    #[inline]
    pub fn insert(&mut self, field: &[u8], value: &[u8], now: UnixTime, limits: &EncodingLimits) -> bool {
        self.put(field, value, false, now, limits)
    }

    /// Sets a field's value and keeps its deadline. Returns whether the field is new.
    pub fn insert_keeping_deadline(
        &mut self,
        field: &[u8],
        value: &[u8],
        now: UnixTime,
        limits: &EncodingLimits,
    ) -> bool {
        self.put(field, value, true, now, limits)
    }

    #[inline]
    fn put(&mut self, field: &[u8], value: &[u8], keeps: bool, now: UnixTime, limits: &EncodingLimits) -> bool {
        match &mut self.0 {
            Repr::Table(table) => table.insert(field, value, keeps, now),
            Repr::Packed(packed) => {
                packed.acts_as_table |= field.len().max(value.len()) > limits.hash_max_listpack_value;
                let bytes_max = if packed.acts_as_table { PACKED_AS_TABLE_BYTES_MAX } else { PACKED_BYTES_MAX };
                let bytes = packed.buf.len() + field.len() + value.len();
                if bytes > bytes_max && bytes - packed.get(field).map_or(0, <[u8]>::len) > bytes_max {
                    return self.become_table().insert(field, value, keeps, now);
                }

                let is_new = packed.insert(field, value);
                packed.acts_as_table |= packed.len() > limits.hash_max_listpack_entries;
                if packed.acts_as_table && packed.len() > PACKED_AS_TABLE_FIELDS_MAX {
                    self.become_table();
                }
                is_new
            }
        }
    }

    /// Converts to a table if necessary.
    fn become_table(&mut self) -> &mut FieldTable {
        if !matches!(self.0, Repr::Table(_)) {
            let mut table = FieldTable::with_capacity(self.len_including_expired() + 1);
            for (field, value) in self.iter(UnixTime::ZERO) {
                table.insert(field, value, false, UnixTime::ZERO);
            }
            self.0 = Repr::Table(Box::new(table));
        }
        match &mut self.0 {
            Repr::Table(table) => table,
            Repr::Packed(_) => unreachable!("the hash was just made a table"),
        }
    }

    /// Removes a field. Returns whether it existed and had not expired.
    pub fn remove(&mut self, field: &[u8], now: UnixTime) -> bool {
        match &mut self.0 {
            Repr::Packed(packed) => packed.remove(field),
            Repr::Table(table) => table.remove(field, now),
        }
    }

    /// All fields that have not expired, with their values.
    pub fn iter(&self, now: UnixTime) -> HashIter<'_> {
        HashIter::new(self, now)
    }

    /// All fields in memory, including expired ones, with their deadlines. Inserting them into a new hash in this order
    /// keeps the cursors of scans valid.
    pub(crate) fn iter_with_deadlines(&self) -> impl Iterator<Item = (&[u8], &[u8], Option<UnixTime>)> {
        self.iter_stored_from(0)
    }

    /// As [`Hash::iter_with_deadlines`], without the first `from` fields.
    pub(crate) fn iter_stored_from(&self, from: usize) -> impl Iterator<Item = (&[u8], &[u8], Option<UnixTime>)> {
        let (packed, table) = match &self.0 {
            Repr::Packed(_) => (Some(self.iter(UnixTime::ZERO)), None),
            Repr::Table(table) => (None, Some(table)),
        };
        let packed = packed.into_iter().flatten().skip(from).map(|(field, value)| (field, value, None));
        let indexes = from..table.map_or(0, |table| table.len_including_expired());
        packed.chain(indexes.filter_map(move |index| table?.at_with_deadline(index)))
    }

    /// A random field that has not expired, with its value.
    pub fn random(&self, rng: &mut fastrand::Rng, now: UnixTime) -> Option<FieldValue<'_>> {
        let total = self.len_including_expired();
        if total == 0 {
            return None;
        }

        match &self.0 {
            Repr::Packed(packed) => packed.iter().nth(rng.usize(..total)),
            Repr::Table(table) => {
                let quick = (0..RANDOM_TRIES).find_map(|_| table.live_pair_at(rng.usize(..total), now));
                quick.or_else(|| {
                    let live: Vec<_> = self.iter(now).collect();
                    rng.choice(live)
                })
            }
        }
    }

    /// `count` distinct random fields that have not expired, with their values. Fewer if the hash has fewer.
    pub fn random_distinct(&self, rng: &mut fastrand::Rng, count: usize, now: UnixTime) -> Vec<FieldValue<'_>> {
        let len = self.len(now);
        let indexes = random_distinct_indexes(rng, len, count);
        match &self.0 {
            Repr::Table(table) if len == table.len_including_expired() => {
                indexes.into_iter().filter_map(|index| table.live_pair_at(index, now)).collect()
            }
            _ => {
                let mut wanted = indexes.into_iter().peekable();
                let pairs = self.iter(now).enumerate();
                pairs.filter(|(index, _)| wanted.next_if_eq(index).is_some()).map(|(_, pair)| pair).collect()
            }
        }
    }

    /// Visits about `count` fields, and returns the cursor for the next call. Cursor 0 starts a scan, and is returned
    /// at its end.
    ///
    /// A field that exists from the first call to the last is visited at least once. A `listpack` is visited
    /// completely in one call.
    pub fn scan(&self, cursor: u64, count: usize, now: UnixTime, mut visit: impl FnMut(&[u8], &[u8])) -> u64 {
        match &self.0 {
            Repr::Table(table) => table.scan(cursor, count, now, visit),
            Repr::Packed(packed) if packed.acts_as_table => {
                let from = if cursor == 0 { packed.len() } else { cursor.min(packed.len() as u64) as usize };
                let to = from.saturating_sub(count.max(1));
                let pairs: SmallVec<[_; PACKED_AS_TABLE_FIELDS_MAX]> = packed.iter().take(from).skip(to).collect();
                pairs.iter().rev().for_each(|&(field, value)| visit(field, value));
                to as u64
            }
            Repr::Packed(_) => {
                self.iter(now).for_each(|(field, value)| visit(field, value));
                0
            }
        }
    }

    /// When `field` expires.
    pub fn deadline(&self, field: &[u8], now: UnixTime) -> FieldDeadline {
        match &self.0 {
            Repr::Packed(packed) if packed.get(field).is_some() => FieldDeadline::Unset,
            Repr::Packed(_) => FieldDeadline::Missing,
            Repr::Table(table) => match table.find(field, now) {
                Some(index) => table.deadline(index).map_or(FieldDeadline::Unset, FieldDeadline::At),
                None => FieldDeadline::Missing,
            },
        }
    }

    /// Sets the deadline of `field`. Returns whether the field exists.
    pub fn set_deadline(&mut self, field: &[u8], deadline: UnixTime, now: UnixTime) -> bool {
        if !self.contains(field, now) {
            return false;
        }
        let table = self.become_table();
        if let Some(index) = table.find(field, now) {
            table.set_deadline(index, deadline);
        }
        true
    }

    /// Removes the deadline of `field`, and returns what it was.
    pub fn persist(&mut self, field: &[u8], now: UnixTime) -> FieldDeadline {
        let deadline = self.deadline(field, now);
        if let (FieldDeadline::At(_), Repr::Table(table)) = (deadline, &mut self.0)
            && let Some(index) = table.find(field, now)
        {
            table.clear_deadline(index);
        }
        deadline
    }

    /// Removes up to `limit` expired fields, earliest deadline first, and returns them.
    pub fn take_expired(&mut self, now: UnixTime, limit: usize) -> Vec<ByteStr> {
        let mut fields = Vec::new();
        if let Repr::Table(table) = &mut self.0 {
            table.take_expired(now, limit, |field| fields.push(ByteStr::new(field)));
        }
        fields
    }

    /// Removes a field if it has expired, and returns it.
    pub fn take_if_expired(&mut self, field: &[u8], now: UnixTime) -> Option<ByteStr> {
        let len_before = self.len_including_expired();
        if !self.contains(field, now) {
            self.remove(field, now);
        }
        (self.len_including_expired() < len_before).then(|| ByteStr::new(field))
    }

    /// The earliest deadline of any field, passed or not.
    #[inline]
    pub fn earliest_deadline(&self) -> Option<UnixTime> {
        match &self.0 {
            Repr::Packed(_) => None,
            Repr::Table(table) => table.earliest_deadline(),
        }
    }

    /// Number of fields that have a deadline, passed or not.
    pub(crate) fn deadline_count(&self) -> usize {
        match &self.0 {
            Repr::Packed(_) => 0,
            Repr::Table(table) => table.deadline_count(),
        }
    }

    /// Name of the encoding, as `OBJECT ENCODING` gives it.
    pub fn encoding(&self) -> &'static str {
        match &self.0 {
            Repr::Packed(packed) if !packed.acts_as_table => "listpack",
            _ => "hashtable",
        }
    }

    /// The hash's only heap block, or the largest block of its fields. Defragmentation checks this block's page.
    pub(crate) fn block_for_defrag_check(&self) -> Option<&[u8]> {
        match &self.0 {
            Repr::Packed(packed) => Some(&packed.buf[..]),
            Repr::Table(table) => table.largest_heap_block(),
        }
    }

    /// The encoding, the field count and the bytes of a packed hash, or `None` for a table. Unlike `flatten` it has no
    /// size limit, because a packed hash of any length may be compressed into its entry.
    pub(crate) fn as_packed(&self) -> Option<(FlatEncoding, u16, &[u8])> {
        let Repr::Packed(packed) = &self.0 else { return None };
        Some((packed.shape(), u16::try_from(packed.count).ok()?, &packed.buf[..]))
    }

    /// Heap bytes owned.
    pub fn memory_usage(&self) -> usize {
        match &self.0 {
            Repr::Packed(packed) => packed.buf.memory_usage(),
            Repr::Table(table) => table.memory_usage(),
        }
    }
}

impl Flatten for Hash {
    const EMPTY_ENCODING: FlatEncoding = FlatEncoding::Hash;

    #[inline]
    fn unflatten(shape: FlatEncoding, mut buf: Buffer, append: impl FnOnce(&mut Vec<u8>) -> usize) -> Self {
        let count = append(&mut buf.0) as u32;
        Self(Repr::Packed(Pairs { buf, count, acts_as_table: shape == FlatEncoding::HashAsTable }))
    }

    #[inline]
    fn flatten(&mut self) -> Option<FlatForm> {
        match &mut self.0 {
            Repr::Packed(packed) => FlatForm::take_if_small(packed.shape(), packed.len(), &mut packed.buf, 0),
            Repr::Table(_) => None,
        }
    }
}

/// Hashes are equal if they have the same fields, values and deadlines, whatever their encoding.
impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.len_including_expired() == other.len_including_expired()
            && self.deadline_count() == other.deadline_count()
            && self.iter_with_deadlines().all(|(field, value, deadline)| {
                let deadline = deadline.map_or(FieldDeadline::Unset, FieldDeadline::At);
                other.get(field, UnixTime::ZERO) == Some(value) && other.deadline(field, UnixTime::ZERO) == deadline
            })
    }
}

impl Eq for Hash {}

/// The fields of a hash that have not expired, with their values.
#[derive(Clone, Debug)]
pub struct HashIter<'a>(HashIterState<'a>);

#[derive(Clone, Debug)]
enum HashIterState<'a> {
    Packed(pairs::Iter<'a>),
    Table { table: &'a FieldTable, next: usize, now: UnixTime },
}

impl<'a> HashIter<'a> {
    fn new(hash: &'a Hash, now: UnixTime) -> Self {
        Self(match &hash.0 {
            Repr::Packed(packed) => HashIterState::Packed(packed.iter()),
            Repr::Table(table) => HashIterState::Table { table, next: 0, now },
        })
    }
}

impl<'a> Iterator for HashIter<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            HashIterState::Packed(packed) => packed.next(),
            HashIterState::Table { table, next, now } => {
                while *next < table.len_including_expired() {
                    *next += 1;
                    if let Some(pair) = table.live_pair_at(*next - 1, *now) {
                        return Some(pair);
                    }
                }
                None
            }
        }
    }
}
