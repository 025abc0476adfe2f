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

/// A write compresses a compressed hash again, because one pass of writes could otherwise triple the node's memory. One
/// write in this many leaves it plain for the compactor, so that a hash with many writes does not pay for each.
const PLAIN_ONE_IN: u64 = 128;

/// A collection that is borrowed for changes. The store has them once this is dropped.
pub struct Edit<'a, 's, T: Typed + Flatten>(Target<'a, 's, T>);

enum Target<'a, 's, T> {
    InPlace(&'a mut T),
    Flat(T, &'a mut Table, Location),
    Compressed(T, &'a mut Table, Location),
    New(T, &'a mut Keyspace<'s>, &'a Key<'a>),
}

impl<T: Typed + Flatten> Deref for Edit<'_, '_, T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        match &self.0 {
            Target::InPlace(value) => value,
            Target::Flat(value, ..) | Target::Compressed(value, ..) | Target::New(value, ..) => value,
        }
    }
}

impl<T: Typed + Flatten> DerefMut for Edit<'_, '_, T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        match &mut self.0 {
            Target::InPlace(value) => value,
            Target::Flat(value, ..) | Target::Compressed(value, ..) | Target::New(value, ..) => value,
        }
    }
}

impl<T: Typed + Flatten> Drop for Edit<'_, '_, T> {
    #[inline]
    fn drop(&mut self) {
        match &mut self.0 {
            Target::InPlace(_) => {}
            Target::Flat(value, table, place) => write_back(value, table, *place),
            Target::Compressed(value, table, place) => compress_back(value, table, *place),
            Target::New(value, ks, key) => {
                let entry =
                    EntryBox::of_object(key.bytes, std::mem::take(value).into_object(), None, ks.fresh_access());
                ks.insert(key, entry);
            }
        }
    }
}

#[cold]
fn compress_back<T: Typed>(value: &mut T, table: &mut Table, place: Location) {
    let entry = EntryBox::recompressed(table.entry(place), std::mem::take(value).into_object());
    drop(table.replace(place, entry));
}

fn write_back<T: Typed + Flatten>(value: &mut T, table: &mut Table, place: Location) {
    let mut entry = table.entry_mut(place);
    let replacement = match value.flatten() {
        Some(mut form) => entry.rewrite(&mut form),
        None => Some(EntryBox::replacing(entry.as_ref(), Payload::Object(std::mem::take(value).into_object()))),
    };
    if let Some(replacement) = replacement {
        drop(table.replace(place, replacement));
    }
}

impl<'s> Keyspace<'s> {
    /// A collection.
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn read_object<T: Typed + Flatten + Clone>(&self, key: &Key<'_>) -> Result<Option<Cow<'_, T>>, WrongType> {
        self.read(key).map(|entry| entry.value().as_typed::<T>()).transpose()
    }

    /// Whether there is such a key. Counts as the access of a write, and copies nothing.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn has_object<T: Typed>(&mut self, key: &Key<'_>) -> Result<bool, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(false) };
        if self.db_mut(key).table.entry(place).value().kind() == T::KIND { Ok(true) } else { Err(WrongType) }
    }

    /// A collection, for changes. `None` if there is no such key.
    ///
    /// After removing members, the handler must call [`Keyspace::remove_if_empty`].
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn object_mut<T: Typed + Flatten>(&mut self, key: &Key<'_>) -> Result<Option<Edit<'_, 's, T>>, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(None) };
        self.edit_at(key, place).map(Some)
    }

    /// A collection, for changes. Creates an empty one if there is no such key, and the handler must add a member then.
    ///
    /// # Errors
    /// The key holds another type.
    #[inline]
    pub fn object_or_insert<'a, T: Typed + Flatten>(
        &'a mut self,
        key: &'a Key<'a>,
    ) -> Result<Edit<'a, 's, T>, WrongType> {
        match self.locate_and_touch(key) {
            Some(place) => self.edit_at(key, place),
            None => Ok(Edit(Target::New(T::unflatten(T::EMPTY, Buffer::for_copy(0), |_| 0), self, key))),
        }
    }

    #[inline]
    fn edit_at<T: Typed + Flatten>(&mut self, key: &Key<'_>, place: Location) -> Result<Edit<'_, 's, T>, WrongType> {
        let may_turn_plain = self.next_random() > u64::MAX - u64::MAX / PLAIN_ONE_IN;
        let table = &mut self.db_mut(key).table;
        let entry = table.entry(place);
        let copy = match entry.value() {
            Value::Flat(flat) if flat.kind() == T::KIND => Some(flat.copy::<T>()),
            Value::Object(_) => None,
            _ => return Err(WrongType),
        };
        entry.unmark_raw();
        Ok(Edit(match copy {
            Some(copy) if entry.is_compressed() && !may_turn_plain => Target::Compressed(copy, table, place),
            Some(copy) => Target::Flat(copy, table, place),
            None => {
                Target::InPlace(table.entry_mut(place).into_object_mut().and_then(T::from_object_mut).ok_or(WrongType)?)
            }
        }))
    }

    /// As [`Keyspace::read_object`]. A stream is never flat.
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

    /// A stream, for changes. `None` if there is no such key.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn stream_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Stream>, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(None) };
        self.stream_at(key, place).map(Some)
    }

    /// A stream, for changes. Creates an empty one if there is no such key.
    ///
    /// # Errors
    /// The key holds another type.
    pub fn stream_or_insert(&mut self, key: &Key<'_>) -> Result<&mut Stream, WrongType> {
        let place = self.locate_and_touch(key).unwrap_or_else(|| {
            let entry = EntryBox::of_object(key.bytes, Stream::default().into_object(), None, self.fresh_access());
            self.insert_at(key, entry)
        });
        self.stream_at(key, place)
    }

    fn stream_at(&mut self, key: &Key<'_>, place: Location) -> Result<&mut Stream, WrongType> {
        self.db_mut(key).table.entry_mut(place).into_object_mut().and_then(Stream::from_object_mut).ok_or(WrongType)
    }
}
