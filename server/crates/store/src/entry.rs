//! One key with its value, in a single heap block.
//!
//! ```text
//! 0        8            16            24
//! | header | [deadline] | [long key]  | [payload] | key … | string value … | slack to the size class
//! ```
//! - header: flags (8 bits), access clock (24 bits), key length (8), shape (8), length of an embedded string (16);
//! - deadline: Unix time in ms, only if the key has a TTL;
//! - long key: the key's length, only if it does not fit into 8 bits;
//! - payload: a reference to a long string, the collection, the rest of a split value, or a reference to the
//!   dictionary of a compressed string, 8-byte aligned.
//!
//! A string of up to [`EMBEDDED_LEN_MAX`] bytes is embedded. So a lookup loads one cache line for the bucket and one or
//! two for the entry.
//!
//! A small collection is flat: its bytes are embedded, split or compressed like those of a string.
//! Only the shape in the header distinguishes it from one.
//!
//! Blocks have exactly the allocator's size classes, so a value can change its length in place within its class.
//! Classes are up to a quarter apart. If one block would leave too much unused, the value fills the next smaller class,
//! and the rest of it is in a second block.
//!
//! Offsets follow from the flags. A change of a flag that moves them therefore needs a new block.
#![allow(unsafe_code)]

use std::{
    alloc::{Layout, alloc, dealloc, handle_alloc_error},
    borrow::Cow,
    marker::PhantomData,
    mem::{ManuallyDrop, size_of},
    ptr::{self, NonNull},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use bitflags::bitflags;
use rondache_protocol::time::UnixTime;

use crate::{
    compressed::{COMPRESSED_LEN_MAX, Compressed, Dictionary},
    object::{CollectionType, Kind, Object, WrongType},
    size_class::{round_down, round_up},
    string::{LongString, SharedString, StringRef},
    types::flat::{
        Buffer, EMPTY_FORM_LEN_MAX, FLAT_HASH_BYTES_MAX, FlatEncoding, FlatForm, Flatten, TRAILER_LEN, encode_trailer,
        read_trailer,
    },
};

/// The longest string that is stored inside its entry. A longer one is shared by reference, so that the shard need not
/// be locked while a reply or a replica's copy of it is being sent.
pub const EMBEDDED_LEN_MAX: usize = 16 * 1024;

/// The allocator rounds a block up to its size class. A value is split over two blocks only if that rounding would
/// waste more than this many bytes plus 1/20 of the bytes in use.
const TOLERATED_SLACK_BYTES: usize = 20;
const TOLERATED_SLACK_DIVISOR: usize = 20;

/// Smaller blocks are never split, because their size classes are close enough.
const UNSPLIT_LEN_MAX: usize = 256;

const HEADER_LEN: usize = 8;
const SHAPE_OFFSET: usize = 5;
const _: () = assert!(size_of::<Option<FlatEncoding>>() == 1);
const KIND_MASK: u32 = 0b11;
const KIND_EMBEDDED: u32 = 0;
const KIND_SHARED: u32 = 1;
const KIND_OBJECT: u32 = 2;
/// A value in two blocks: its start fills the entry's block, and the payload points to the rest.
const KIND_SPLIT: u32 = 3;
/// Never stored in the two kind bits: a compressed entry is a [`KIND_SHARED`] with a non-zero embedded length.
const KIND_COMPRESSED: u32 = 4;
const _: () = assert!(size_of::<Arc<Dictionary>>() == size_of::<SharedString>());
const HAS_DEADLINE: u32 = 1 << 2;
const LONG_KEY: u32 = 1 << 3;
const RAW_ENCODING_FLAG: u32 = 1 << 4;
const MARKS_SHIFT: u32 = 5;
const ACCESS_SHIFT: u32 = 8;

bitflags! {
    /// Per-value flags that control how the [shield](crate::shield) refreshes and expires a key. A SET replaces them.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Marks: u8 {
        /// The key is never refreshed early and never served after its TTL, because it may be a lock.
        const NEVER_DUE = 1;
        /// The value may be outdated, so no command can extend its TTL.
        const IN_DOUBT = 1 << 1;
        /// The TTL is too short for the rule's `EARLY` option, so the key is not refreshed before it expires.
        const TTL_TOO_SHORT_FOR_EARLY = 1 << 2;
    }
}

impl Marks {
    const fn as_flags(self) -> u32 {
        (self.bits() as u32) << MARKS_SHIFT
    }
}

/// The bytes of a split value that are not in the entry.
type ValueTail = Box<[u8]>;

/// A lookup table in one word: byte `n` is the payload's length for the entry kind `n`.
const PAYLOAD_LENS: u32 = ((size_of::<SharedString>() as u32) << (8 * KIND_SHARED))
    | ((size_of::<Object>() as u32) << (8 * KIND_OBJECT))
    | ((size_of::<ValueTail>() as u32) << (8 * KIND_SPLIT));

const ACCESS_BITS: u32 = 24;

/// The access field's largest value.
pub const ACCESS_MAX: u32 = (1 << ACCESS_BITS) - 1;

/// An owned entry: outside of the table, or on its way into or out of it.
pub(crate) struct EntryBox(NonNull<u8>);

// SAFETY: an entry owns its block, and everything in it (bytes, `Arc`s, `Object`) is `Send`.
unsafe impl Send for EntryBox {}
// SAFETY: shared access changes only the header word, which is atomic.
unsafe impl Sync for EntryBox {}

/// A shared view of an entry.
#[derive(Clone, Copy)]
pub struct EntryRef<'a> {
    block: NonNull<u8>,
    life: PhantomData<&'a [u8]>,
}

impl EntryBox {
    /// Builds an entry. `access` is the 24-bit access clock.
    #[inline]
    pub(crate) fn new(key: &[u8], payload: Payload<'_>, deadline: Option<UnixTime>, access: u32) -> Self {
        #[cfg(feature = "testing")]
        if let Payload::Bytes(bytes) = payload
            && let Some((dictionary, form)) = crate::compressed::compress_for_test(bytes)
        {
            let payload = Payload::Compressed(Compressed { dictionary, form: &form });
            return Self::build(key, payload, None, deadline, access);
        }
        match payload {
            Payload::Object(object) => Self::of_object(key, object, deadline, access),
            payload => Self::new_split_if_smaller(key, payload, deadline, access),
        }
    }

    /// Builds an entry for a collection. A small collection is serialised into the entry itself ("flat").
    pub(crate) fn of_object(key: &[u8], mut object: Object, deadline: Option<UnixTime>, access: u32) -> Self {
        let Some(mut form) = object.flatten() else {
            Buffer::replenish_thread_spare();
            return Self::build(key, Payload::Object(object), None, deadline, access);
        };
        Self::new(key, Payload::Bytes(form.finish(0)), deadline, access).with_shape(Some(form.shape))
    }

    #[inline]
    fn new_split_if_smaller(key: &[u8], payload: Payload<'_>, deadline: Option<UnixTime>, access: u32) -> Self {
        if let Payload::Bytes(bytes) = payload
            && bytes.len() <= EMBEDDED_LEN_MAX
        {
            let fixed_len = payload_offset(layout_flags(key, deadline)) + key.len();
            if let Some(len) = value_split_point(fixed_len, bytes.len()) {
                let (embedded, rest) = bytes.split_at(len);
                return Self::build(key, Payload::Bytes(embedded), Some(rest.into()), deadline, access);
            }
        }
        Self::build(key, payload, None, deadline, access)
    }

    /// Builds an entry whose value, if embedded, is in one block, so that it can be changed in place.
    pub(crate) fn new_unsplit(key: &[u8], payload: Payload<'_>, deadline: Option<UnixTime>, access: u32) -> Self {
        Self::build(key, payload, None, deadline, access)
    }

    /// Builds an entry with the key and metadata of `old`, and with another encoding of its value.
    pub(crate) fn with_metadata_of(old: EntryRef<'_>, payload: Payload<'_>) -> Self {
        Self::new(old.key(), payload, old.deadline(), old.access_clock()).with_marks(old.marks())
    }

    /// Builds an entry with the key and metadata of `old`, and with `compressed` as its string or hash.
    pub(crate) fn compressed(old: EntryRef<'_>, compressed: Compressed<'_>) -> Self {
        let shape = match old.value() {
            Value::Object(Object::Hash(hash)) => hash.as_packed().map(|(shape, ..)| shape),
            _ => old.shape(),
        };
        if shape.is_some() {
            compressed.dictionary.retain_compression_tables();
        }
        Self::with_metadata_of(old, Payload::Compressed(compressed)).with_shape(shape)
    }

    /// Builds the replacement for the compressed entry `old`, with `object` as its value. Compresses it with the same
    /// dictionary if it is still a packed hash.
    #[cold]
    pub(crate) fn recompressed(old: EntryRef<'_>, object: Object) -> Self {
        if let Object::Hash(hash) = &object
            && let Some((shape, count, pairs)) = hash.as_packed()
            && let Some(Compressed { dictionary, .. }) = old.as_compressed()
            && let Some(form) = dictionary.compress(&[pairs, &encode_trailer(count, 0)].concat())
        {
            return Self::with_metadata_of(old, Payload::Compressed(Compressed { dictionary, form: &form }))
                .with_shape(Some(shape));
        }
        Self::with_metadata_of(old, Payload::Object(object))
    }

    /// Builds a decompressed copy of the entry `old`.
    pub(crate) fn uncompressed(old: EntryRef<'_>) -> Self {
        match old.value() {
            Value::Flat(flat) => Self::with_metadata_of(old, Payload::Object(flat.to_object())),
            value => Self::with_metadata_of(old, Payload::Bytes(&value.as_bytes().unwrap_or_default())),
        }
    }

    /// Records which kind of serialised collection the entry's bytes hold. `None`: they are no collection.
    fn with_shape(self, shape: Option<FlatEncoding>) -> Self {
        // SAFETY: the header has one byte for the shape, and `self` is owned.
        unsafe { self.0.as_ptr().add(SHAPE_OFFSET).cast::<Option<FlatEncoding>>().write(shape) };
        self
    }

    /// Overwrites the collection that is serialised in this entry. If `form` does not fit, returns a replacement entry.
    #[inline]
    pub(crate) fn rewrite_flat_collection(&mut self, form: &mut FlatForm) -> Option<Self> {
        let view = self.as_ref();
        let shape = Some(form.shape);
        let flags = view.flags();
        let old_len = view.embedded_len();
        let has_same_shape = view.shape() == shape;
        let place = payload_offset(flags);
        let key_len = view.key().len();

        let bytes = match flags & KIND_MASK {
            KIND_EMBEDDED if has_same_shape => {
                let bytes = form.finish(old_len);
                let start = place + key_len;
                if bytes.len() == old_len || round_up(start + bytes.len()) == round_up(start + old_len) {
                    // SAFETY: the new length needs the same size class, so the block has room. The length of a
                    // `FlatForm` fits into 16 bits. Access is unique.
                    unsafe {
                        ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.as_ptr().add(start), bytes.len());
                        self.0.as_ptr().add(6).cast::<u16>().write(bytes.len() as u16);
                    }
                    return None;
                }
                bytes
            }
            KIND_SPLIT if has_same_shape => {
                // SAFETY: the flags say that a `ValueTail` is at the payload offset, followed by the key and `old_len`
                // bytes of the value. Access is unique.
                let (embedded, rest) = unsafe {
                    let rest = self.0.as_ptr().add(place);
                    let start = rest.add(size_of::<ValueTail>() + key_len);
                    (std::slice::from_raw_parts_mut(start, old_len), &mut *rest.cast::<ValueTail>())
                };
                let bytes = form.finish(old_len + rest.len());
                if let Some((begin, end)) = bytes.split_at_checked(old_len)
                    && end.len() <= old_len
                {
                    embedded.copy_from_slice(begin);
                    if end.len() == rest.len() {
                        rest.copy_from_slice(end)
                    } else {
                        *rest = end.into()
                    }
                    return None;
                }
                bytes
            }
            _ => form.finish(0),
        };

        Some(Self::with_metadata_of(self.as_ref(), Payload::Bytes(bytes)).with_shape(shape))
    }

    /// Makes a split or compressed string one piece, so that it can be changed in place.
    pub(crate) fn into_contiguous(self) -> Self {
        let view = self.as_ref();
        let value = view.value().as_bytes().unwrap_or_default();
        Self::new_unsplit(view.key(), Payload::Bytes(&value), view.deadline(), view.access_clock())
            .with_marks(view.marks())
    }

    /// Sets the shield's per-value flags on a new entry.
    pub(crate) fn with_marks(self, marks: Marks) -> Self {
        self.as_ref().set_marks(marks);
        self
    }

    fn build(
        key: &[u8],
        payload: Payload<'_>,
        rest: Option<ValueTail>,
        deadline: Option<UnixTime>,
        access: u32,
    ) -> Self {
        let (kind, payload_len, value_len) = match &payload {
            Payload::Bytes(bytes) if rest.is_some() => (KIND_SPLIT, size_of::<ValueTail>(), bytes.len()),
            Payload::Bytes(bytes) if bytes.len() <= EMBEDDED_LEN_MAX => (KIND_EMBEDDED, 0, bytes.len()),
            Payload::Bytes(bytes) => {
                let string = Arc::new(LongString::copy_from_slice(bytes));
                return Self::build(key, Payload::Shared(string), None, deadline, access);
            }
            Payload::Shared(_) => (KIND_SHARED, size_of::<SharedString>(), 0),
            Payload::Object(_) => (KIND_OBJECT, size_of::<Object>(), 0),
            Payload::Compressed(Compressed { form, .. }) => {
                assert!((1..=COMPRESSED_LEN_MAX).contains(&form.len()));
                (KIND_SHARED, size_of::<Arc<Dictionary>>(), form.len())
            }
        };

        let flags = kind | layout_flags(key, deadline);
        let long_key = flags & LONG_KEY != 0;
        let size = round_up(payload_offset(flags) + payload_len + key.len() + value_len);

        // SAFETY: the block of `size` bytes is allocated with alignment 8 and every write below stays within the sum
        // that `size` was computed from; offsets of wide fields are multiples of 8.
        unsafe {
            let block = allocate(size);
            let base = block.as_ptr();

            base.cast::<u32>().write(flags | (access & ACCESS_MAX) << ACCESS_SHIFT);
            let short_key_len = if long_key { 0 } else { key.len() as u8 };
            base.add(4).write(short_key_len);
            base.add(SHAPE_OFFSET).cast::<Option<FlatEncoding>>().write(None);
            base.add(6).cast::<u16>().write(value_len as u16);
            if let Some(deadline) = deadline {
                base.add(HEADER_LEN).cast::<u64>().write(deadline.as_ms());
            }
            if long_key {
                base.add(payload_offset(flags) - 8).cast::<u64>().write(key.len() as u64);
            }

            let payload_place = base.add(payload_offset(flags));
            let key_place = payload_place.add(payload_len);
            ptr::copy_nonoverlapping(key.as_ptr(), key_place, key.len());
            match payload {
                Payload::Bytes(bytes) => {
                    if let Some(rest) = rest {
                        payload_place.cast::<ValueTail>().write(rest);
                    }
                    ptr::copy_nonoverlapping(bytes.as_ptr(), key_place.add(key.len()), bytes.len());
                }
                Payload::Shared(shared) => payload_place.cast::<SharedString>().write(shared),
                Payload::Object(object) => payload_place.cast::<Object>().write(object),
                Payload::Compressed(Compressed { dictionary, form }) => {
                    dictionary.add_to_totals(form);
                    payload_place.cast::<Arc<Dictionary>>().write(dictionary.clone());
                    ptr::copy_nonoverlapping(form.as_ptr(), key_place.add(key.len()), form.len());
                }
            }
            Self(block)
        }
    }

    /// A shared view of the entry.
    pub(crate) fn as_ref(&self) -> EntryRef<'_> {
        EntryRef { block: self.0, life: PhantomData }
    }

    /// Gives up ownership. The table stores only the address.
    pub(crate) fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).0
    }

    /// Takes ownership back.
    ///
    /// # Safety
    /// `block` came from [`EntryBox::into_raw`], and has no other owner.
    pub(crate) unsafe fn from_raw(block: NonNull<u8>) -> Self {
        Self(block)
    }

    /// Returns the collection for mutation. `None` for a string, or a collection that is serialised inside the entry.
    pub(crate) fn object_mut(&mut self) -> Option<&mut Object> {
        let view = self.as_ref();
        if view.flags() & KIND_MASK != KIND_OBJECT {
            return None;
        }
        // SAFETY: the flags say that an `Object` is at the payload offset, and `&mut self` makes access unique.
        Some(unsafe { &mut *self.0.as_ptr().add(payload_offset(view.flags())).cast::<Object>() })
    }

    /// Returns a long string's bytes for mutation. Copies them first if a reply still references them.
    pub(crate) fn long_string_mut(&mut self) -> Option<&mut Vec<u8>> {
        let view = self.as_ref();
        if view.kind() != KIND_SHARED {
            return None;
        }
        // SAFETY: the flags say that a `SharedString` is at the payload offset, and access is unique.
        let shared = unsafe { &mut *self.0.as_ptr().add(payload_offset(view.flags())).cast::<SharedString>() };
        Some(Arc::make_mut(shared).make_contiguous())
    }

    /// Returns an embedded string's bytes for mutation in place.
    pub(crate) fn embedded_mut(&mut self) -> Option<&mut [u8]> {
        let view = self.as_ref();
        if view.flags() & KIND_MASK != KIND_EMBEDDED || view.shape().is_some() {
            return None;
        }
        let start = payload_offset(view.flags()) + view.key().len();
        // SAFETY: an embedded value of `embedded_len` bytes follows the key, inside the block.
        Some(unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr().add(start), view.embedded_len()) })
    }

    /// Overwrites a split or shared string in place. Returns `false` for any other value, if the lengths differ, or if
    /// a reply still uses the string.
    pub(crate) fn overwrite(&mut self, bytes: &[u8]) -> bool {
        let view = self.as_ref();
        match view.kind() {
            KIND_SPLIT if view.shape().is_none() => {}
            KIND_SHARED => {
                // SAFETY: the flags say that a `SharedString` is at the payload offset, and access is unique.
                let shared = unsafe { &mut *self.0.as_ptr().add(payload_offset(view.flags())).cast::<SharedString>() };
                return match Arc::get_mut(shared) {
                    Some(string) if string.len() == bytes.len() => {
                        string.overwrite(bytes);
                        true
                    }
                    _ => false,
                };
            }
            _ => return false,
        }

        let place = payload_offset(view.flags());
        let embedded_len = view.embedded_len();
        let start = place + size_of::<ValueTail>() + view.key().len();
        // SAFETY: the flags say that a `ValueTail` is at the payload offset, followed by the key and `embedded_len`
        // bytes of the value. `&mut self` makes access unique.
        let (embedded, rest) = unsafe {
            let base = self.0.as_ptr();
            (std::slice::from_raw_parts_mut(base.add(start), embedded_len), &mut *base.add(place).cast::<ValueTail>())
        };

        if bytes.len() != embedded_len + rest.len() {
            return false;
        }

        let (begin, end) = bytes.split_at(embedded_len);
        embedded.copy_from_slice(begin);
        rest.copy_from_slice(end);
        true
    }

    /// Changes an embedded string's length in place. Returns `false` if the block's size class does not allow it. New
    /// bytes are zero.
    pub(crate) fn resize_embedded(&mut self, len: usize) -> bool {
        let view = self.as_ref();
        if view.flags() & KIND_MASK != KIND_EMBEDDED || view.shape().is_some() || len > EMBEDDED_LEN_MAX {
            return false;
        }
        if len == view.embedded_len() {
            return true;
        }

        let fixed = payload_offset(view.flags()) + view.key().len();
        if round_up(fixed + len) != round_up(fixed + view.embedded_len()) {
            return false;
        }

        let grown_from = view.embedded_len().min(len);
        // SAFETY: the class, and so the block, is large enough; the length field is ours alone under `&mut self`.
        // Grown bytes are zeroed, because the unused bytes after a value were never written.
        unsafe {
            ptr::write_bytes(self.0.as_ptr().add(fixed + grown_from), 0, len - grown_from);
            self.0.as_ptr().add(6).cast::<u16>().write(len as u16);
        }
        true
    }

    /// Changes the deadline in place. Returns `false` if a deadline would be added or removed, which needs a new block.
    pub(crate) fn set_deadline_in_place(&mut self, deadline: Option<UnixTime>) -> bool {
        match (self.as_ref().flags() & HAS_DEADLINE != 0, deadline) {
            (false, None) => true,
            (true, Some(deadline)) => {
                // SAFETY: the flag says that the deadline's 8 bytes follow the header.
                unsafe { self.0.as_ptr().add(HEADER_LEN).cast::<u64>().write(deadline.as_ms()) };
                true
            }
            _ => false,
        }
    }

    /// Moves key and value to a new block, with or without a deadline, and optionally with another key.
    pub(crate) fn rebuild(self, key: Option<&[u8]>, deadline: Option<UnixTime>) -> Self {
        let view = self.as_ref();
        let access = view.access_clock();
        let is_raw = view.is_raw();
        let marks = view.marks();
        let key = key.unwrap_or(view.key());
        let shape = view.shape();

        let built = match view.stored_representation() {
            Value::String(StringRef::Whole(bytes)) if is_raw => {
                Self::new_unsplit(key, Payload::Bytes(bytes), deadline, access)
            }
            Value::String(StringRef::Whole(bytes)) => Self::new(key, Payload::Bytes(bytes), deadline, access),
            Value::String(string @ StringRef::Split(..)) => {
                let mut bytes = Buffer::take_spare_or_allocate(string.len());
                string.append_to(&mut bytes);
                Self::new(key, Payload::Bytes(&bytes), deadline, access)
            }
            Value::String(StringRef::Compressed(compressed)) => {
                Self::new(key, Payload::Compressed(compressed), deadline, access)
            }
            _ => {
                let key = key.to_vec();
                let payload = match self.into_value() {
                    OwnedValue::String(string) => Payload::Shared(string),
                    OwnedValue::Object(object) => Payload::Object(object),
                };
                Self::build(&key, payload, None, deadline, access)
            }
        };

        if is_raw {
            built.as_ref().mark_raw();
        }
        built.with_marks(marks).with_shape(shape)
    }

    /// Returns the value. An embedded or compressed one is copied.
    pub(crate) fn into_value(self) -> OwnedValue {
        if let Value::Flat(flat) = self.as_ref().value() {
            return OwnedValue::Object(flat.to_object());
        }

        let kind = self.as_ref().kind();
        if kind != KIND_SHARED && kind != KIND_OBJECT {
            let bytes = self.as_ref().value().as_bytes().unwrap_or_default();
            return OwnedValue::String(Arc::new(LongString::copy_from_slice(&bytes)));
        }

        let this = ManuallyDrop::new(self);
        let view = this.as_ref();
        // SAFETY: the kind gives the payload's type. The payload is moved out once, and the block is freed without
        // being dropped.
        unsafe {
            let place = this.0.as_ptr().add(payload_offset(view.flags()));
            let value = match kind {
                KIND_SHARED => OwnedValue::String(place.cast::<SharedString>().read()),
                _ => OwnedValue::Object(place.cast::<Object>().read()),
            };
            free(this.0, view.block_size());
            value
        }
    }

    /// Defragments the entry: reallocates each of its blocks for which `must_move(address, length)` returns true.
    pub(crate) fn relocate(mut self, mut must_move: impl FnMut(*const u8, usize) -> bool) -> Self {
        let kind = self.as_ref().kind();
        let size = self.as_ref().block_size();
        let place = payload_offset(self.as_ref().flags());

        if kind == KIND_SPLIT {
            // SAFETY: the kind says that a `ValueTail` is at the payload offset, and `self` is owned.
            let rest = unsafe { &mut *self.0.as_ptr().add(place).cast::<ValueTail>() };
            if !rest.is_empty() && must_move(rest.as_ptr(), rest.len()) {
                *rest = rest.clone();
            }
        } else if kind == KIND_SHARED {
            // SAFETY: the kind says that a `SharedString` is at the payload offset, and `self` is owned.
            let shared = unsafe { &mut *self.0.as_ptr().add(place).cast::<SharedString>() };
            Arc::get_mut(shared).into_iter().for_each(|string| string.relocate_last_piece_if(&mut must_move));
        }

        let moves = must_move(self.0.as_ptr(), size);
        // Also reallocate the collection if the entry moves. Their blocks were mostly allocated together, so the
        // collection's pages are probably as sparse as the entry's.
        if let Some(object) = self.object_mut().filter(|object| object.is_quick_to_copy())
            && object
                .block_for_defrag_check()
                .filter(|block| !block.is_empty())
                .is_some_and(|block| must_move(block.as_ptr(), block.len()))
                | moves
        {
            *object = object.clone();
        }

        if !moves {
            return self;
        }

        let old = self.into_raw();
        // SAFETY: both blocks have `size` bytes. The copy moves the payload, so the old block is freed without being
        // dropped.
        unsafe {
            let new = allocate(size);
            ptr::copy_nonoverlapping(old.as_ptr(), new.as_ptr(), size);
            free(old, size);
            Self(new)
        }
    }

    /// Call after overwriting the whole string: clears the `raw` encoding flag, and replaces the shield's flags.
    #[inline]
    pub(crate) fn mark_overwritten(&self, marks: Marks) {
        const FLAGS_RESET_ON_OVERWRITE: u32 = RAW_ENCODING_FLAG | Marks::all().as_flags();
        let flags = self.as_ref().flags();
        if flags & FLAGS_RESET_ON_OVERWRITE != marks.as_flags() {
            self.as_ref().header().fetch_and(!FLAGS_RESET_ON_OVERWRITE, Relaxed);
            self.as_ref().set_marks(marks);
        }
    }
}

impl Drop for EntryBox {
    fn drop(&mut self) {
        let view = self.as_ref();
        let size = view.block_size();
        let place = payload_offset(view.flags());

        // SAFETY: the flags give the payload's type. The payload is dropped once, then the block is freed with the size
        // it was allocated with (a function of its lengths).
        unsafe {
            match view.kind() {
                KIND_SHARED => ptr::drop_in_place(self.0.as_ptr().add(place).cast::<SharedString>()),
                KIND_OBJECT => ptr::drop_in_place(self.0.as_ptr().add(place).cast::<Object>()),
                KIND_SPLIT => ptr::drop_in_place(self.0.as_ptr().add(place).cast::<ValueTail>()),
                KIND_COMPRESSED => {
                    let dictionary = self.0.as_ptr().add(place).cast::<Arc<Dictionary>>().read();
                    dictionary.subtract_from_totals(view.embedded());
                }
                _ => {}
            }
            free(self.0, size);
        }
    }
}

impl<'a> EntryRef<'a> {
    /// A view of the entry at `block`.
    ///
    /// # Safety
    /// `block` came from [`EntryBox::into_raw`], and the entry is neither changed nor freed during `'a`.
    pub(crate) unsafe fn from_raw(block: NonNull<u8>) -> Self {
        Self { block, life: PhantomData }
    }

    fn header(self) -> &'a AtomicU32 {
        // SAFETY: the block starts with the header word, 8-byte aligned, only ever accessed atomically after building.
        unsafe { AtomicU32::from_ptr(self.block.as_ptr().cast()) }
    }

    #[inline]
    fn flags(self) -> u32 {
        self.header().load(Relaxed) & 0xff
    }

    fn embedded_len(self) -> usize {
        // SAFETY: the header holds the length at offset 6.
        usize::from(unsafe { self.block.as_ptr().add(6).cast::<u16>().read() })
    }

    #[inline]
    fn kind(self) -> u32 {
        match self.flags() & KIND_MASK {
            KIND_SHARED if self.embedded_len() > 0 => KIND_COMPRESSED,
            kind => kind,
        }
    }

    #[inline]
    fn shape(self) -> Option<FlatEncoding> {
        // SAFETY: this byte of the header is only ever written as an `Option<FlatEncoding>`.
        unsafe { self.block.as_ptr().add(SHAPE_OFFSET).cast::<Option<FlatEncoding>>().read() }
    }

    /// The compressed form of a string or a hash.
    pub(crate) fn as_compressed(self) -> Option<Compressed<'a>> {
        if let Value::String(StringRef::Compressed(compressed)) = self.stored_representation() {
            Some(compressed)
        } else {
            None
        }
    }

    /// Whether the value is compressed.
    #[inline]
    pub fn is_compressed(self) -> bool {
        self.kind() == KIND_COMPRESSED
    }

    /// The address of the entry's block.
    pub(crate) fn address(self) -> *const u8 {
        self.block.as_ptr()
    }

    /// The bytes of the value that are stored in the entry's own block, after the key.
    #[inline]
    fn embedded(self) -> &'a [u8] {
        let start = payload_offset(self.flags()) + self.payload_len() + self.key().len();
        // SAFETY: `embedded_len` bytes follow the key, inside the block.
        unsafe { std::slice::from_raw_parts(self.block.as_ptr().add(start), self.embedded_len()) }
    }

    #[inline]
    fn payload_len(self) -> usize {
        (PAYLOAD_LENS >> (8 * (self.flags() & KIND_MASK)) & 0xff) as usize
    }

    /// The key.
    #[inline]
    pub fn key(self) -> &'a [u8] {
        let flags = self.flags();
        // SAFETY: the key of this length follows the payload (see the module's drawing).
        unsafe {
            let base = self.block.as_ptr();
            let len = if flags & LONG_KEY == 0 {
                usize::from(base.add(4).read())
            } else {
                base.add(payload_offset(flags) - 8).cast::<u64>().read() as usize
            };
            std::slice::from_raw_parts(base.add(payload_offset(flags) + self.payload_len()), len)
        }
    }

    /// The value.
    #[inline]
    pub fn value(self) -> Value<'a> {
        match self.shape() {
            None => self.stored_representation(),
            Some(shape) => Value::Flat(Flat { entry: self, shape }),
        }
    }

    /// The value as it is stored: a collection that is serialised inside the entry is returned as a string.
    #[inline(always)]
    pub(crate) fn stored_representation(self) -> Value<'a> {
        let flags = self.flags();
        // SAFETY: the flags determine the payload's type and offset.
        unsafe {
            let payload = self.block.as_ptr().add(payload_offset(flags));
            match flags & KIND_MASK {
                KIND_EMBEDDED => Value::String(StringRef::Whole(self.embedded())),
                KIND_SPLIT => Value::String(StringRef::Split(self.embedded(), &*payload.cast::<ValueTail>())),
                KIND_OBJECT => Value::Object(&*payload.cast::<Object>()),
                _ if self.is_compressed() => {
                    let dictionary = &*payload.cast::<Arc<Dictionary>>();
                    Value::String(StringRef::Compressed(Compressed { dictionary, form: self.embedded() }))
                }
                _ => Value::String(StringRef::Long(&*payload.cast::<SharedString>())),
            }
        }
    }

    /// When the key expires.
    #[inline]
    pub fn deadline(self) -> Option<UnixTime> {
        if self.flags() & HAS_DEADLINE == 0 {
            return None;
        }
        // SAFETY: the flag says that the deadline follows the header.
        Some(UnixTime::from_ms(unsafe { self.block.as_ptr().add(HEADER_LEN).cast::<u64>().read() }))
    }

    /// The 24-bit access clock. Depending on the eviction policy it holds seconds for LRU, or minutes and a counter for
    /// LFU.
    #[inline]
    pub fn access_clock(self) -> u32 {
        self.header().load(Relaxed) >> ACCESS_SHIFT
    }

    /// Packs the access clock (low bits) and the shield's marks (high bits), to send them to a new replica.
    pub(crate) fn packed_access_and_marks(self) -> u32 {
        self.access_clock() | u32::from(self.marks().bits()) << ACCESS_BITS
    }

    /// Sets the access clock. Writes nothing if it is unchanged, so that a hot key's cache line stays clean.
    #[inline]
    pub(crate) fn set_access_clock(self, access: u32) {
        let word = self.header().load(Relaxed);
        if word >> ACCESS_SHIFT != access {
            self.header().store((word & 0xff) | (access & ACCESS_MAX) << ACCESS_SHIFT, Relaxed);
        }
    }

    /// Whether the string stays uncompressed until it is replaced, because it was changed in place (APPEND, SETRANGE,
    /// SETBIT …) or does not compress well. OBJECT ENCODING then reports `raw`. A client cannot tell from this that
    /// compression has failed: every string that is long enough to be compressed reports `raw` anyway.
    pub fn is_raw(self) -> bool {
        self.flags() & RAW_ENCODING_FLAG != 0
    }

    /// Excludes the value from compression. A string then reports the encoding `raw`: see [`EntryRef::is_raw`].
    pub(crate) fn mark_raw(self) {
        self.header().fetch_or(RAW_ENCODING_FLAG, Relaxed);
    }

    /// Clears the flag that excludes the value from compression: a changed collection may compress better.
    #[inline]
    pub(crate) fn unmark_raw(self) {
        if self.is_raw() {
            self.header().fetch_and(!RAW_ENCODING_FLAG, Relaxed);
        }
    }

    /// The flags that control how the shield refreshes and expires this value.
    #[inline]
    pub fn marks(self) -> Marks {
        Marks::from_bits_truncate((self.flags() >> MARKS_SHIFT) as u8)
    }

    /// Restores the access clock and the marks that [`EntryRef::packed_access_and_marks`] packed.
    pub(crate) fn restore_access_and_marks(self, history: u32) {
        self.set_access_clock(history & ACCESS_MAX);
        self.set_marks(Marks::from_bits_truncate((history >> ACCESS_BITS) as u8));
    }

    /// Replaces the shield's flags for this value.
    #[inline]
    pub(crate) fn set_marks(self, marks: Marks) {
        if self.marks() != marks {
            self.header().fetch_and(!Marks::all().as_flags(), Relaxed);
            self.header().fetch_or(marks.as_flags(), Relaxed);
        }
    }

    /// The size of the entry's block in bytes.
    pub(crate) fn block_size(self) -> usize {
        round_up(payload_offset(self.flags()) + self.payload_len() + self.key().len() + self.embedded_len())
    }

    /// All heap bytes of the key: the block and everything that it refers to.
    pub fn memory_usage(self) -> usize {
        let behind = match self.stored_representation() {
            Value::String(StringRef::Whole(_) | StringRef::Compressed(_)) | Value::Flat(_) => 0,
            Value::String(StringRef::Split(_, rest)) => round_up(rest.len()),
            Value::String(StringRef::Long(string)) => {
                string.memory_usage() + round_up(size_of::<LongString>() + 2 * size_of::<usize>())
            }
            Value::Object(object) => object.memory_usage(),
        };
        self.block_size() + behind
    }

    /// As [`EntryRef::memory_usage`], but as if the value were not compressed. The compressed length is a side channel:
    /// it would let one user test guesses about another user's values, on which the dictionary was trained.
    pub fn uncompressed_memory_usage(self) -> usize {
        let Some(compressed) = self.as_compressed() else { return self.memory_usage() };
        if self.shape().is_some() && compressed.len() > FLAT_HASH_BYTES_MAX + TRAILER_LEN {
            let block_len = payload_offset(self.flags()) + size_of::<Object>() + self.key().len();
            return round_up(block_len) + round_up(compressed.len() - TRAILER_LEN);
        }
        EntryBox::new_split_if_smaller(self.key(), Payload::Bytes(&vec![0; compressed.len()]), self.deadline(), 0)
            .as_ref()
            .memory_usage()
    }
}

/// The header flags that say which optional fields a block has: the deadline, and the length of a long key.
#[inline]
fn layout_flags(key: &[u8], deadline: Option<UnixTime>) -> u32 {
    let deadline = if deadline.is_some() { HAS_DEADLINE } else { 0 };
    deadline | if key.len() > usize::from(u8::MAX) { LONG_KEY } else { 0 }
}

/// Decides whether to split a value of `len` bytes. Returns how many of its bytes fill the entry's block, or `None` if
/// one block for all of it does not waste too much. `fixed_len` bytes precede the value in the block.
#[inline]
fn value_split_point(fixed_len: usize, len: usize) -> Option<usize> {
    let whole_len = fixed_len + len;
    if whole_len <= UNSPLIT_LEN_MAX
        || round_up(whole_len) - whole_len <= TOLERATED_SLACK_BYTES + whole_len / TOLERATED_SLACK_DIVISOR
    {
        return None;
    }
    let block_len = round_down(whole_len + size_of::<ValueTail>());
    let embedded_len = block_len.checked_sub(fixed_len + size_of::<ValueTail>())?;
    let split_len = block_len + round_up(len.checked_sub(embedded_len)?);
    (split_len < round_up(whole_len)).then_some(embedded_len)
}

/// Where the payload starts in a block with these flags.
const fn payload_offset(flags: u32) -> usize {
    HEADER_LEN + if flags & HAS_DEADLINE != 0 { 8 } else { 0 } + if flags & LONG_KEY != 0 { 8 } else { 0 }
}

/// # Safety
/// `size` is not zero.
unsafe fn allocate(size: usize) -> NonNull<u8> {
    // SAFETY: every class is at least 8 bytes and a key's length is bounded far below isize::MAX by the protocol.
    unsafe {
        let layout = Layout::from_size_align_unchecked(size, 8);
        NonNull::new(alloc(layout)).unwrap_or_else(|| handle_alloc_error(layout))
    }
}

/// # Safety
/// `block` was allocated by [`allocate`] with the same `size` and is not used again.
unsafe fn free(block: NonNull<u8>, size: usize) {
    // SAFETY: as promised by the caller.
    unsafe { dealloc(block.as_ptr(), Layout::from_size_align_unchecked(size, 8)) }
}

/// The value for a new entry.
pub(crate) enum Payload<'v> {
    /// A string's bytes, which are copied.
    Bytes(&'v [u8]),
    /// A long string, which is moved.
    Shared(SharedString),
    /// A compressed string, which is copied.
    Compressed(Compressed<'v>),
    /// A collection, which is moved.
    Object(Object),
}

/// A value that was removed from the store.
#[derive(Clone, Debug)]
pub enum OwnedValue {
    /// A string.
    String(SharedString),
    /// A collection.
    Object(Object),
}

/// A borrowed value.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A string.
    String(StringRef<'a>),
    /// A collection with blocks of its own.
    Object(&'a Object),
    /// A small or compressed collection that is serialised inside its entry. [`Value::as_object`] and
    /// [`Value::as_typed`] handle both this variant and `Object`.
    Flat(Flat<'a>),
}

/// A borrowed flat collection.
#[derive(Clone, Copy)]
pub struct Flat<'a> {
    entry: EntryRef<'a>,
    shape: FlatEncoding,
}

impl Flat<'_> {
    #[inline]
    pub(crate) fn kind(self) -> Kind {
        match self.shape {
            FlatEncoding::List => Kind::List,
            FlatEncoding::IntSet | FlatEncoding::Set => Kind::Set,
            FlatEncoding::ZSet => Kind::ZSet,
            FlatEncoding::Hash | FlatEncoding::HashAsTable => Kind::Hash,
        }
    }

    /// The encoding's name for `OBJECT ENCODING`.
    pub fn encoding(self) -> &'static str {
        match self.shape {
            FlatEncoding::IntSet => "intset",
            FlatEncoding::HashAsTable => "hashtable",
            FlatEncoding::List | FlatEncoding::Set | FlatEncoding::ZSet | FlatEncoding::Hash => "listpack",
        }
    }

    pub(crate) fn is_empty(self) -> bool {
        let form = self.entry.stored_representation().as_string().unwrap_or_default();
        form.len() <= EMPTY_FORM_LEN_MAX && read_trailer(&form.joined()).0 == 0
    }

    /// Decodes the flat collection into an owned `T`, which must be the type that [`Flat::kind`] names.
    #[inline]
    pub(crate) fn to_collection<T: Flatten>(self) -> T {
        let form = self.entry.stored_representation().as_string().unwrap_or_default();
        T::unflatten(self.shape, Buffer::take_spare_or_allocate(form.len()), |buf| {
            match form {
                StringRef::Whole(bytes) => buf.extend_from_slice(bytes),
                StringRef::Split(begin, rest) => {
                    buf.extend_from_slice(begin);
                    buf.extend_from_slice(rest);
                }
                _ => form.append_to(buf),
            }
            let (count, end) = read_trailer(buf);
            buf.truncate(end);
            count
        })
    }

    /// A copy of the collection.
    pub fn to_object(self) -> Object {
        match self.shape {
            FlatEncoding::List => Object::List(self.to_collection()),
            FlatEncoding::IntSet | FlatEncoding::Set => Object::Set(self.to_collection()),
            FlatEncoding::ZSet => Object::ZSet(self.to_collection()),
            FlatEncoding::Hash | FlatEncoding::HashAsTable => Object::Hash(self.to_collection()),
        }
    }
}

impl std::fmt::Debug for Flat<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Flat({:?})", self.to_object())
    }
}

impl<'a> Value<'a> {
    /// Whether freeing the value takes longer than handing it to another thread.
    pub(crate) fn is_slow_to_free(self) -> bool {
        /// Collections with up to this many elements are quick to free, because they have only a few allocations.
        const QUICK_FREE_LEN_MAX: usize = 512;
        matches!(self, Self::Object(object) if object.len() > QUICK_FREE_LEN_MAX)
    }

    /// Returns the collection if it is too large to encode in one go under the shard's lock.
    pub(crate) fn as_large_collection(self) -> Option<&'a Object> {
        const SMALL_COLLECTION_LEN_MAX: usize = 4096;
        const SMALL_COLLECTION_BYTES_MAX: usize = 1024 * 1024;
        let Self::Object(object) = self else { return None };
        let is_one_block = matches!(object.encoding(), "listpack" | "intset");
        (!is_one_block
            && (object.len() > SMALL_COLLECTION_LEN_MAX || object.memory_usage() > SMALL_COLLECTION_BYTES_MAX))
            .then_some(object)
    }

    /// The type of the value.
    pub fn kind(self) -> Kind {
        match self {
            Value::String(_) => Kind::String,
            Value::Object(object) => object.kind(),
            Value::Flat(flat) => flat.kind(),
        }
    }

    /// The collection, or `None` for a string. One that is serialised inside its entry is decoded into a copy.
    pub fn as_object(self) -> Option<Cow<'a, Object>> {
        match self {
            Value::String(_) => None,
            Value::Object(object) => Some(Cow::Borrowed(object)),
            Value::Flat(flat) => Some(Cow::Owned(flat.to_object())),
        }
    }

    /// The collection as a `T`. One that is serialised inside its entry is decoded into a copy.
    ///
    /// # Errors
    /// The value has another type.
    #[inline]
    pub fn as_typed<T: CollectionType + Flatten + Clone>(self) -> Result<Cow<'a, T>, WrongType> {
        match self {
            Value::Flat(flat) if flat.kind() == T::KIND => Ok(Cow::Owned(flat.to_collection::<T>())),
            Value::Object(object) => T::from_object(object).map(Cow::Borrowed).ok_or(WrongType),
            _ => Err(WrongType),
        }
    }

    /// The string, or `None` for a collection.
    #[inline]
    pub fn as_string(self) -> Option<StringRef<'a>> {
        match self {
            Value::String(string) => Some(string),
            Value::Object(_) | Value::Flat(_) => None,
        }
    }

    /// The string's bytes in one contiguous slice, or `None` for a collection.
    pub fn as_bytes(self) -> Option<Cow<'a, [u8]>> {
        self.as_string().map(StringRef::joined)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at_ms(ms: u64) -> UnixTime {
        UnixTime::from_ms(ms)
    }

    #[test]
    fn a_short_string_is_read_back_from_one_block() {
        let entry = EntryBox::new(b"key", Payload::Bytes(b"value"), None, 7);
        let view = entry.as_ref();
        assert_eq!(view.key(), b"key");
        assert_eq!(view.value().as_bytes().as_deref(), Some(&b"value"[..]));
        assert_eq!((view.deadline(), view.access_clock(), view.block_size()), (None, 7, 16));
    }

    #[test]
    fn typical_entry_with_a_ttl_has_the_same_block_size() {
        let size =
            |deadline| EntryBox::new(&[b'k'; 16], Payload::Bytes(&[b'v'; 64]), deadline, 0).as_ref().block_size();
        assert_eq!((size(None), size(Some(at_ms(1)))), (96, 96));
    }

    #[test]
    fn rebuild_keeps_long_keys_and_values() {
        let key = vec![b'k'; 70_000];
        let value = vec![b'v'; EMBEDDED_LEN_MAX + 1];
        let entry = EntryBox::new(&key, Payload::Bytes(&value), None, 0).rebuild(None, Some(at_ms(99)));
        let view = entry.as_ref();
        assert!(matches!(view.value(), Value::String(StringRef::Long(_))));
        assert_eq!((view.key(), view.value().as_bytes().as_deref()), (&key[..], Some(&value[..])));
        assert_eq!(view.deadline(), Some(at_ms(99)));
    }

    #[test]
    fn strings_waste_little_memory() {
        let bytes: Vec<u8> = (0..=255).cycle().take(EMBEDDED_LEN_MAX + 1).collect();
        for (key_len, deadline) in [(3, None), (16, None), (16, Some(at_ms(1))), (200, None)] {
            for len in (0..1_100).chain((1_100..=EMBEDDED_LEN_MAX).step_by(23)) {
                let value = &bytes[..len];
                let mut entry = EntryBox::new(&vec![b'k'; key_len], Payload::Bytes(value), deadline, 0);
                let view = entry.as_ref();
                let data = key_len + len;
                assert!(view.memory_usage() <= data + data / 20 + 48, "{} for {key_len} + {len}", view.memory_usage());
                assert_eq!(view.value().as_bytes().as_deref(), Some(value));

                if matches!(view.value(), Value::String(StringRef::Split(..))) {
                    let other = bytes[1..=len].to_vec();
                    assert!(entry.overwrite(&other) && !entry.overwrite(&other[1..]));
                    let rebuilt = entry.rebuild(Some(b"other"), Some(at_ms(7)));
                    assert_eq!(rebuilt.as_ref().key(), b"other");
                    assert_eq!(rebuilt.as_ref().value().as_bytes().as_deref(), Some(&other[..]));
                }
            }
        }
    }

    #[test]
    fn a_value_grows_in_place_within_its_size_class_only() {
        let mut entry = EntryBox::new(b"k", Payload::Bytes(b"0123456789"), None, 0);
        assert_eq!(entry.as_ref().block_size(), 32);
        assert!(entry.resize_embedded(23));
        assert_eq!(entry.as_ref().value().as_bytes().as_deref(), Some(&b"0123456789\0\0\0\0\0\0\0\0\0\0\0\0\0"[..]));
        assert!(!entry.resize_embedded(24));
        assert!(!entry.resize_embedded(7));
    }

    #[test]
    fn marks_stay_with_the_value_when_its_block_changes() {
        for len in [10, 2_500] {
            let entry = EntryBox::new(b"k", Payload::Bytes(&vec![b'v'; len]), None, 9).with_marks(Marks::IN_DOUBT);
            let entry = entry.rebuild(None, Some(at_ms(5))).into_contiguous();
            let copy = EntryBox::new(b"k", Payload::Bytes(b"v"), None, 0);
            copy.as_ref().restore_access_and_marks(entry.as_ref().packed_access_and_marks());
            assert_eq!((copy.as_ref().marks(), copy.as_ref().access_clock()), (Marks::IN_DOUBT, 9));
            assert_eq!((entry.as_ref().marks(), entry.as_ref().access_clock()), (Marks::IN_DOUBT, 9));
            entry.as_ref().mark_raw();
            entry.mark_overwritten(Marks::NEVER_DUE);
            assert_eq!((entry.as_ref().marks(), entry.as_ref().is_raw()), (Marks::NEVER_DUE, false));
        }
    }

    #[test]
    fn changing_the_access_clock_keeps_the_flags() {
        let entry = EntryBox::new(b"k", Payload::Bytes(b"v"), Some(at_ms(5)), 0);
        entry.as_ref().mark_raw();
        entry.as_ref().set_access_clock(ACCESS_MAX);
        let view = entry.as_ref();
        assert_eq!((view.access_clock(), view.is_raw(), view.deadline()), (ACCESS_MAX, true, Some(at_ms(5))));
    }
}
