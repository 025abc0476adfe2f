//! Writes, deletions, and deadlines of keys.

use super::*;
use crate::entry::Marks;

impl<'s> Keyspace<'s> {
    /// Finds a key for a write. Deletes an expired key, and returns `None` for it. Saves the old value for a running
    /// snapshot, so every write must begin here, even one that creates the key.
    #[inline]
    pub(crate) fn locate_for_write(&mut self, key: &Key<'_>) -> Option<Location> {
        if self.store.snapshot.is_on() {
            self.snapshot_before_write(key);
        }

        let table = &self.db_mut(key).table;
        let place = table.find(key.hash, key.bytes)?;
        let entry = table.entry(place);
        if entry.deadline().is_some_and(|deadline| deadline <= self.command_context.now) && !self.is_stale(key) {
            self.remove_expired_at(key, place);
            self.db_mut(key).table.shrink_if_sparse();
            return None;
        }

        Some(place)
    }

    /// Finds a key for a write with [`Keyspace::locate_for_write`], and records an access for eviction.
    #[inline]
    pub(crate) fn locate_and_touch(&mut self, key: &Key<'_>) -> Option<Location> {
        let place = self.locate_for_write(key)?;
        if let Some(db) = self.db(key) {
            self.note_access(db.table.entry(place));
            if self.lookups.counts_frequency {
                db.table.bucket(place.bucket).touch(place.lane);
            }
        }
        Some(place)
    }

    /// Stores a long string without a copy, or a short one with a copy.
    pub fn put_shared_string(&mut self, key: &Key<'_>, value: SharedString, ttl: Ttl) {
        if value.len() <= EMBEDDED_LEN_MAX {
            return self.put_string(key, &StringRef::Long(&value).joined(), ttl);
        }
        self.put_payload(key, Payload::Shared(value), ttl);
    }

    /// Stores a collection, and replaces any old value. It does not check whether the collection is empty.
    pub fn put_object(&mut self, key: &Key<'_>, object: Object, ttl: Ttl) {
        self.put_payload(key, Payload::Object(object), ttl);
    }

    /// Stores a decoded value, and replaces any old one.
    pub fn put_restored(&mut self, key: &Key<'_>, value: RestoredValue<'_>, ttl: Ttl) {
        match value {
            RestoredValue::String(bytes) if bytes.len() <= EMBEDDED_LEN_MAX => self.put_string(key, &bytes, ttl),
            RestoredValue::String(bytes) => {
                self.put_shared_string(key, Arc::new(LongString::from_vec(bytes.into_owned())), ttl)
            }
            RestoredValue::Object(object) => self.put_object(key, object, ttl),
        }
    }

    pub(crate) fn put_payload(&mut self, key: &Key<'_>, payload: Payload<'_>, ttl: Ttl) {
        let place = self.locate_and_touch(key);
        let (old_deadline, access, old_marks) = match place.map(|place| self.db_mut(key).table.entry(place)) {
            Some(old) => (old.deadline(), old.access_clock(), old.marks()),
            None => (None, self.initial_access_bits(), Marks::empty()),
        };

        let marks = if ttl == Ttl::Keep { old_marks } else { Marks::empty() };
        let deadline = match ttl {
            Ttl::Clear => None,
            Ttl::Keep => old_deadline,
            Ttl::At(deadline) => Some(deadline),
        };
        let field_deadline = match &payload {
            Payload::Object(Object::Hash(hash)) => hash.earliest_deadline(),
            _ => None,
        };

        let entry = EntryBox::new(key.bytes, payload, deadline, access).with_marks(marks);
        match place {
            None => self.insert(key, entry),
            Some(place) => {
                let db = self.db_mut(key);
                db.track_deadline_change(old_deadline, deadline);
                let old = db.table.replace(place, entry);
                db.forget_field_deadlines(key.bytes);
                self.free_replaced_entry(key, place, old);
            }
        }

        if let Some(deadline) = field_deadline {
            self.note_field_deadline(key, deadline);
        }
        self.queue_for_compression(key);
    }

    /// Records for the expiry sweep that a field of the hash at `key` expires at `deadline`. Every command that sets
    /// a field's deadline in place must call it. If the whole hash is replaced, this happens automatically.
    pub fn note_field_deadline(&mut self, key: &Key<'_>, deadline: UnixTime) {
        self.db_mut(key).note_field_deadline(key.bytes, deadline);
    }

    /// Records that no field of a hash has a deadline any more.
    pub fn forget_field_deadlines(&mut self, key: &Key<'_>) {
        self.db_mut(key).forget_field_deadlines(key.bytes);
    }

    /// Returns a string's bytes for mutations that keep its length. `None` if there is no such key.
    ///
    /// # Errors
    /// The key holds a collection.
    pub fn string_bytes_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut [u8]>, WrongType> {
        let Some(place) = self.locate_and_touch(key) else { return Ok(None) };
        let table = &mut self.db_mut(key).table;
        if matches!(table.entry(place).value(), Value::String(StringRef::Split(..) | StringRef::Compressed(_))) {
            table.update(place, |old| (old.into_contiguous(), ()));
        }
        let guard = table.entry_mut(place);
        guard.as_ref().mark_raw();
        guard.into_bytes_mut().map(Some).ok_or(WrongType)
    }

    /// Changes a string's length to `len` bytes, and pads it with zero bytes. Creates the string if it does not exist.
    /// Keeps the TTL.
    ///
    /// # Errors
    /// The key holds a collection.
    pub fn resize_string(&mut self, key: &Key<'_>, len: usize) -> Result<(), WrongType> {
        let access = self.initial_access_bits();
        let Some(place) = self.locate_and_touch(key) else {
            let entry = if len <= EMBEDDED_LEN_MAX {
                EntryBox::new_unsplit(key.bytes, Payload::Bytes(&vec![0; len]), None, access)
            } else {
                EntryBox::new(
                    key.bytes,
                    Payload::Shared(Arc::new(LongString::from_single_piece(vec![0; len]))),
                    None,
                    access,
                )
            };
            entry.as_ref().mark_raw();
            self.insert(key, entry);
            return Ok(());
        };

        let table = &mut self.db_mut(key).table;
        let mut entry = table.entry_mut(place);
        if entry.as_ref().value().as_string().is_none() {
            return Err(WrongType);
        }

        entry.as_ref().mark_raw();
        if let Some(bytes) = entry.long_string_mut() {
            bytes.resize(len, 0);
            return Ok(());
        }
        if entry.resize_embedded(len) {
            return Ok(());
        }

        table.update(place, |old| {
            let view = old.as_ref();
            let mut bytes = Vec::with_capacity(len);
            view.value().as_string().unwrap_or_default().append_to(&mut bytes);
            bytes.resize(len, 0);

            let payload = match len > EMBEDDED_LEN_MAX {
                true => Payload::Shared(Arc::new(LongString::from_single_piece(bytes))),
                false => Payload::Bytes(&bytes),
            };
            let entry = EntryBox::new_unsplit(view.key(), payload, view.deadline(), view.access_clock());
            let entry = entry.with_marks(view.marks());
            entry.as_ref().mark_raw();
            (entry, ())
        });
        Ok(())
    }

    /// Deletes the key with a `del` event if its collection is empty, and returns whether it was empty. Call it after
    /// [`Keyspace::notify_change`].
    pub fn remove_if_empty<T: CollectionType>(&mut self, key: &Key<'_>) -> bool {
        let is_empty = match self.peek(key).map(EntryRef::value) {
            Some(Value::Object(object)) => T::from_object(object).is_some_and(CollectionType::is_empty),
            Some(Value::Flat(flat)) => flat.kind() == T::KIND && flat.is_empty(),
            _ => false,
        };

        if is_empty && self.remove(key) {
            // Avoid `notify_change`, which would record a deletion in the change list. Suppose this node pops a list's
            // last element during a partition, while the other side pushes more. When the partition heals, a recorded
            // deletion could delete that side's list with the new elements.
            self.signal_modified(key);
            self.sample_change(key, EventClass::GENERIC, "del");
            self.publish_event(key, EventClass::GENERIC, "del");
        }
        is_empty
    }

    /// Deletes a key, and returns whether it existed. If so, the caller must call [`Keyspace::notify_change`]. The
    /// shield is notified in either case, and the deletion of a missing key is added to the change list.
    pub fn remove(&mut self, key: &Key<'_>) -> bool {
        if self.is_shielding() {
            self.note_removal(key);
        }
        match self.locate_for_write(key) {
            None => {
                self.record_write_to_absent(key);
                // Tell the hit-ratio simulation anyway: a larger cache might still hold the key.
                self.sample_change(key, EventClass::GENERIC, "del");
                false
            }
            Some(place) => {
                let entry = self.unlink_and_shrink(key, place);
                self.free_entry(entry);
                true
            }
        }
    }

    /// Removes a key, and returns its value, deadline and shield flags (RENAME). Strings are returned as shared bytes.
    pub fn take(&mut self, key: &Key<'_>) -> Option<(OwnedValue, Option<UnixTime>, Marks)> {
        if self.is_shielding() {
            self.note_removal(key);
        }
        let place = self.locate_for_write(key)?;
        let entry = self.unlink_and_shrink(key, place);
        let deadline = entry.as_ref().deadline();
        let marks = entry.as_ref().marks();
        Some((entry.into_value(), deadline, marks))
    }

    /// Stores the result of [`Keyspace::take`].
    pub fn put_owned_value(&mut self, key: &Key<'_>, taken: OwnedValue, deadline: Option<UnixTime>) {
        let ttl = deadline.map_or(Ttl::Clear, Ttl::At);
        match taken {
            OwnedValue::String(bytes) => self.put_shared_string(key, bytes, ttl),
            OwnedValue::Object(object) => self.put_object(key, object, ttl),
        }
    }

    /// Sets or removes the deadline of a key. Returns `false` if there is no such key. If the deadline is in the past,
    /// the caller must delete the key instead.
    pub fn set_deadline(&mut self, key: &Key<'_>, deadline: Option<UnixTime>) -> bool {
        let Some(place) = self.locate_for_write(key) else { return false };
        let db = self.db_mut(key);
        let old_deadline = db.table.entry(place).deadline();
        db.track_deadline_change(old_deadline, deadline);
        if !db.table.entry_mut(place).set_deadline_in_place(deadline) {
            db.table.update(place, |entry| (entry.rebuild(None, deadline), ()));
        }
        true
    }

    /// Sets the access clock and the shield's marks, which a replica receives from the owner in `KeyRecord::access`.
    pub fn set_access_and_marks(&mut self, key: &Key<'_>, history: u32) {
        if let Some(entry) = self.peek(key) {
            entry.restore_access_and_marks(history);
        }
    }

    /// Sets the access clock of a key (RESTORE's IDLETIME and FREQ).
    pub fn set_access(&mut self, key: &Key<'_>, access: u32) {
        if let Some(entry) = self.peek(key) {
            entry.set_access_clock(access);
        }
    }
}
