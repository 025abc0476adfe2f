//! Stores strings, in place if the entry's block has room.

use super::{EntryBox, Key, Keyspace, Location, Marks, Payload, Ttl, WrongType};
use crate::{
    compact::COMPRESSIBLE_LEN_MIN,
    compressed::{Compressed, PLAIN_LEN_MAX},
};

impl Keyspace<'_> {
    /// Stores a string, and replaces any old value.
    #[inline]
    pub fn put_string(&mut self, key: &Key<'_>, value: &[u8], ttl: Ttl) {
        match self.locate_and_touch(key) {
            Some(place) => self.overwrite(key, place, value, ttl),
            None => self.insert_string(key, value, ttl),
        }
        if value.len() >= COMPRESSIBLE_LEN_MIN {
            self.queue_for_compression(key);
        }
    }

    /// Replaces a string with the result of `change`, in one lookup. `change` gets `None` if there is no such key.
    /// Keeps the TTL. If `change` fails, nothing happens.
    ///
    /// # Errors
    /// [`WrongType`] if the key holds a collection, or the error of `change`.
    #[inline]
    pub fn update_string<V, E>(
        &mut self,
        key: &Key<'_>,
        change: impl FnOnce(Option<&[u8]>) -> Result<V, E>,
    ) -> Result<(), E>
    where
        V: AsRef<[u8]>,
        E: From<WrongType>,
    {
        let Some(place) = self.locate_and_touch(key) else {
            let value = change(None)?;
            self.insert_string(key, value.as_ref(), Ttl::Clear);
            return Ok(());
        };

        let old = self.db_mut(key).table.entry(place).value().as_bytes().ok_or(WrongType)?;
        let value = change(Some(&old))?;
        self.overwrite(key, place, value.as_ref(), Ttl::Keep);
        Ok(())
    }

    fn insert_string(&mut self, key: &Key<'_>, value: &[u8], ttl: Ttl) {
        let deadline = if let Ttl::At(deadline) = ttl { Some(deadline) } else { None };
        let entry = EntryBox::new(key.bytes, Payload::Bytes(value), deadline, self.initial_access_bits());
        self.insert(key, entry);
    }

    #[inline]
    fn overwrite(&mut self, key: &Key<'_>, place: Location, value: &[u8], ttl: Ttl) {
        let db = self.db_mut(key);
        let mut entry = db.table.entry_mut(place);
        let view = entry.as_ref();
        let old_deadline = view.deadline();
        let access = view.access_clock();

        let marks = if ttl == Ttl::Keep { view.marks() } else { Marks::empty() };
        let deadline = match ttl {
            Ttl::Clear => None,
            Ttl::Keep => old_deadline,
            Ttl::At(deadline) => Some(deadline),
        };

        if old_deadline.is_some() == deadline.is_some()
            && entry.resize_embedded(value.len())
            && entry.set_deadline_in_place(deadline)
        {
            entry.mark_overwritten(marks);
            if let Some(bytes) = entry.embedded_mut() {
                bytes.copy_from_slice(value);
            }
            if old_deadline != deadline {
                db.track_deadline_change(old_deadline, deadline);
            }
            return;
        }

        if old_deadline.is_some() == deadline.is_some()
            && entry.overwrite(value)
            && entry.set_deadline_in_place(deadline)
        {
            entry.mark_overwritten(marks);
            db.track_deadline_change(old_deadline, deadline);
            return;
        }

        db.track_deadline_change(old_deadline, deadline);
        let entry = EntryBox::new(key.bytes, Payload::Bytes(value), deadline, access).with_marks(marks);
        let old = db.table.replace(place, entry);
        db.forget_field_deadlines(key.bytes);
        self.free_replaced_entry(key, place, old);
    }

    /// Frees the former entry of `place`. If that was compressed and the key is kept, compresses the new string at once.
    /// Otherwise rewriting all sessions could triple their memory, and no eviction could make up for that.
    #[inline(always)]
    pub(super) fn free_replaced_entry(&mut self, key: &Key<'_>, place: Location, old: EntryBox) {
        if old.as_ref().is_compressed() {
            self.compress_if_kept(key, place, &old);
        }
        self.free_entry(old);
    }

    #[cold]
    fn compress_if_kept(&mut self, key: &Key<'_>, place: Location, old: &EntryBox) {
        let is_kept = self.options.rules.is_some_and(|rules| rules.keep.has(self.command_context.db, key.bytes));
        let table = &mut self.db_mut(key).table;
        if let Some(Compressed { dictionary, .. }) = old.as_ref().as_compressed().filter(|_| is_kept)
            && let Some(plain) = table.entry(place).value().as_string().filter(|plain| plain.len() <= PLAIN_LEN_MAX)
            && let Some(form) = { dictionary.compress(&plain.joined()) }
        {
            let new = EntryBox::compressed(table.entry(place), Compressed { dictionary, form: &form });
            drop(table.replace(place, new));
        }
    }
}

#[cfg(test)]
mod tests {
    use rondache_protocol::time::UnixTime;

    use super::*;
    use crate::{
        Store,
        keyspace::{CommandContext, Object},
        observer::NoObserver,
    };

    const COMMAND_CONTEXT: CommandContext =
        CommandContext { touch: true, ..CommandContext::background_at(UnixTime::from_ms(1_000_000)) };

    /// Runs `test` with the shard of the key `k` locked.
    fn with_locked_key(test: impl FnOnce(&mut Keyspace<'_>, &Key<'_>)) {
        let store = Store::new(1);
        let mut keyspace = Keyspace::new(&store, &NoObserver, COMMAND_CONTEXT);
        let key = store.key(0, b"k");
        keyspace.hold_shard(key.shard());
        test(&mut keyspace, &key);
    }

    fn read(keyspace: &Keyspace<'_>, key: &Key<'_>) -> Vec<u8> {
        keyspace.read_bytes(key).unwrap().unwrap().to_vec()
    }

    #[test]
    fn a_string_of_any_length_replaces_one_of_any_other() {
        with_locked_key(|keyspace, key| {
            for len in [0, 1, 15, 16, 17, 100, 500, 501, 5_000, 20_000, 40_000, 3] {
                for ttl in [
                    Ttl::Clear,
                    Ttl::At(UnixTime::from_ms(2_000_000)),
                    Ttl::Keep,
                    Ttl::At(UnixTime::from_ms(3_000_000)),
                ] {
                    let value = vec![b'v'; len];
                    keyspace.put_string(key, &value, ttl);
                    assert_eq!(read(keyspace, key), value);
                }
                assert_eq!(keyspace.deadline(key), Some(Some(UnixTime::from_ms(3_000_000))));
            }
        });
    }

    #[test]
    fn overwritten_string_no_longer_counts_as_edited() {
        with_locked_key(|keyspace, key| {
            keyspace.put_string(key, b"10", Ttl::Clear);
            keyspace.string_bytes_mut(key).unwrap().unwrap()[0] = b'2';
            assert!(keyspace.peek(key).unwrap().is_raw());
            keyspace.put_string(key, b"30", Ttl::Clear);
            assert!(!keyspace.peek(key).unwrap().is_raw());
        });
    }

    #[test]
    fn map_string_keeps_the_ttl() {
        with_locked_key(|keyspace, key| {
            keyspace.put_string(key, b"9", Ttl::At(UnixTime::from_ms(2_000_000)));
            for (old, new) in [("9", "10"), ("10", "a longer string than the block has room for")] {
                let mapped = keyspace.update_string(key, |seen| {
                    assert_eq!(seen, Some(old.as_bytes()));
                    Ok::<_, WrongType>(new)
                });
                assert_eq!(mapped, Ok(()));
            }
            assert_eq!(read(keyspace, key), b"a longer string than the block has room for");
            assert_eq!(keyspace.deadline(key), Some(Some(UnixTime::from_ms(2_000_000))));
        });
    }

    #[test]
    fn a_string_of_any_length_is_changed_in_place() {
        with_locked_key(|keyspace, key| {
            for len in [1, 500, 2_500, 20_000] {
                keyspace.put_string(key, &vec![b'v'; len], Ttl::At(UnixTime::from_ms(2_000_000)));
                keyspace.string_bytes_mut(key).unwrap().unwrap()[len - 1] = b'w';
                keyspace.resize_string(key, len + 1).unwrap();
                let wanted = [&vec![b'v'; len - 1][..], b"w\0"].concat();
                assert_eq!(read(keyspace, key), wanted);
                assert_eq!(keyspace.deadline(key), Some(Some(UnixTime::from_ms(2_000_000))));
            }
        });
    }

    #[test]
    fn map_string_treats_an_expired_key_as_missing() {
        with_locked_key(|keyspace, key| {
            keyspace.put_string(key, b"9", Ttl::At(COMMAND_CONTEXT.now));
            let mapped = keyspace.update_string(key, |seen| {
                assert_eq!(seen, None);
                Ok::<_, WrongType>("1")
            });
            assert_eq!(mapped, Ok(()));
            assert_eq!(keyspace.deadline(key), Some(None));
            assert_eq!(keyspace.counts.expired, 1);
        });
    }

    #[test]
    fn map_string_refuses_collections() {
        with_locked_key(|keyspace, key| {
            keyspace.put_object(key, Object::Set(crate::types::set::Set::default()), Ttl::Clear);
            assert_eq!(keyspace.update_string(key, |_| Ok::<_, WrongType>("1")), Err(WrongType));
        });
    }
}
