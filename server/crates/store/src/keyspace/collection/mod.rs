//! Access to collections. A [flat](crate::types::flat) one is copied out of its entry, and copied back after a change.

#[cfg(test)]
mod tests;

use std::ops::{Deref, DerefMut};

use super::*;
use crate::{
    table::Table,
    types::{
        flat::{Buffer, Flatten},
        stream::Stream,
    },
};

/// A write to a compressed hash normally recompresses it. Otherwise writing to all hashes once could triple the node's
/// memory. But one write in this many, chosen at random, leaves the hash uncompressed, and makes it hot. So a hash that
/// is written often soon stops paying for recompression.
const SKIP_RECOMPRESSION_ONE_IN: u64 = 128;

/// A mutably borrowed collection. Dropping this guard writes the changes back to the store.
pub struct CollectionMut<'a, 's, T: CollectionType + Flatten>(EditTarget<'a, 's, T>);

enum EditTarget<'a, 's, T> {
    InPlace(&'a mut T),
    Flat(T, &'a mut Table, Location),
    Compressed(T, &'a mut Table, Location),
    New(T, &'a mut Keyspace<'s>, &'a Key<'a>),
}

impl<T: CollectionType + Flatten> Deref for CollectionMut<'_, '_, T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        match &self.0 {
            EditTarget::InPlace(value) => value,
            EditTarget::Flat(value, ..) | EditTarget::Compressed(value, ..) | EditTarget::New(value, ..) => value,
        }
    }
}

impl<T: CollectionType + Flatten> DerefMut for CollectionMut<'_, '_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        match &mut self.0 {
            EditTarget::InPlace(value) => value,
            EditTarget::Flat(value, ..) | EditTarget::Compressed(value, ..) | EditTarget::New(value, ..) => value,
        }
    }
}

impl<T: CollectionType + Flatten> Drop for CollectionMut<'_, '_, T> {
    #[inline]
    fn drop(&mut self) {
        match &mut self.0 {
            EditTarget::InPlace(_) => {}
            EditTarget::Flat(value, table, place) => write_back(value, table, *place),
            EditTarget::Compressed(value, table, place) => write_back_compressed(value, table, *place),
            EditTarget::New(value, ks, key) => {
                let entry =
                    EntryBox::of_object(key.bytes, std::mem::take(value).into_object(), None, ks.initial_access_bits());
                ks.insert(key, entry);
            }
        }
    }
}

#[cold]
fn write_back_compressed<T: CollectionType>(value: &mut T, table: &mut Table, place: Location) {
    let entry = EntryBox::recompressed(table.entry(place), std::mem::take(value).into_object());
    drop(table.replace(place, entry));
}

fn write_back<T: CollectionType + Flatten>(value: &mut T, table: &mut Table, place: Location) {
    let mut entry = table.entry_mut(place);
    let replacement = match value.flatten() {
        Some(mut form) => entry.rewrite_flat_collection(&mut form),
        None => Some(EntryBox::with_metadata_of(entry.as_ref(), Payload::Object(std::mem::take(value).into_object()))),
    };
    if let Some(replacement) = replacement {
        drop(table.replace(place, replacement));
    }
}

impl<'s> Keyspace<'s> {
    /// Returns the collection at `key`, or `None` if there is no such key.
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn read_collection<T: CollectionType + Flatten + Clone>(
        &self,
        key: &Key<'_>,
    ) -> Result<Option<Cow<'_, T>>, WrongType> {
        self.read(key).map(|entry| entry.value().as_typed::<T>()).transpose()
    }

    /// Whether the key holds a collection of type `T`. Records an access as a write does, but does not copy the
    /// collection.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn has_collection<T: CollectionType>(&mut self, key: &Key<'_>) -> Result<bool, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(false) };
        if self.db_mut(key).table.entry(place).value().kind() == T::KIND { Ok(true) } else { Err(WrongType) }
    }

    /// Borrows the collection at `key` mutably. `None` if there is no such key.
    ///
    /// After removing members, the handler must call [`Keyspace::remove_if_empty`].
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn collection_mut<T: CollectionType + Flatten>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<Option<CollectionMut<'_, 's, T>>, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(None) };
        self.edit_at(key, place).map(Some)
    }

    /// Borrows the collection at `key` mutably. If the key is missing, creates an empty collection, to which the caller
    /// must add a member.
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn collection_or_insert<'a, T: CollectionType + Flatten>(
        &'a mut self,
        key: &'a Key<'a>,
    ) -> Result<CollectionMut<'a, 's, T>, WrongType> {
        match self.locate_and_touch(key) {
            Some(place) => self.edit_at(key, place),
            None => Ok(CollectionMut(EditTarget::New(
                T::unflatten(T::EMPTY_ENCODING, Buffer::take_spare_or_allocate(0), |_| 0),
                self,
                key,
            ))),
        }
    }

    #[inline]
    fn edit_at<T: CollectionType + Flatten>(
        &mut self,
        key: &Key<'_>,
        place: Location,
    ) -> Result<CollectionMut<'_, 's, T>, WrongType> {
        let may_turn_plain = self.next_random() > u64::MAX - u64::MAX / SKIP_RECOMPRESSION_ONE_IN;
        if may_turn_plain && self.db_mut(key).table.entry(place).is_compressed() {
            self.store.compaction.reports.add_as_hot(self.handle_of(key));
        }

        let table = &mut self.db_mut(key).table;
        let entry = table.entry(place);
        let copy = match entry.value() {
            Value::Flat(flat) if flat.kind() == T::KIND => Some(flat.to_collection::<T>()),
            Value::Object(_) => None,
            _ => return Err(WrongType),
        };
        entry.unmark_raw();
        Ok(CollectionMut(match copy {
            Some(copy) if entry.is_compressed() && !may_turn_plain => EditTarget::Compressed(copy, table, place),
            Some(copy) => EditTarget::Flat(copy, table, place),
            None => EditTarget::InPlace(
                table.entry_mut(place).into_object_mut().and_then(T::from_object_mut).ok_or(WrongType)?,
            ),
        }))
    }

    /// Returns the stream at `key`, or `None` if there is no such key. Streams are never stored flat, so nothing is
    /// copied.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn read_stream(&self, key: &Key<'_>) -> Result<Option<&Stream>, WrongType> {
        match self.read(key).map(EntryRef::value) {
            None => Ok(None),
            Some(Value::Object(Object::Stream(stream))) => Ok(Some(&**stream)),
            Some(_) => Err(WrongType),
        }
    }

    /// Borrows the stream at `key` mutably. `None` if there is no such key.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn stream_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Stream>, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(None) };
        self.stream_at(key, place).map(Some)
    }

    /// Borrows the stream at `key` mutably. Creates an empty one if there is no such key.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn stream_or_insert(&mut self, key: &Key<'_>) -> Result<&mut Stream, WrongType> {
        let place = self.locate_and_touch(key).unwrap_or_else(|| {
            // Invalidate the key's lease tokens here, because XGROUP CREATE can add a stream without calling
            // `notify_change`, which normally does that.
            if self.is_shielding() {
                self.invalidate_tokens(key);
            }
            let entry =
                EntryBox::of_object(key.bytes, Stream::default().into_object(), None, self.initial_access_bits());
            self.insert_and_locate(key, entry)
        });
        self.stream_at(key, place)
    }

    fn stream_at(&mut self, key: &Key<'_>, place: Location) -> Result<&mut Stream, WrongType> {
        self.db_mut(key).table.entry_mut(place).into_object_mut().and_then(Stream::from_object_mut).ok_or(WrongType)
    }
}
