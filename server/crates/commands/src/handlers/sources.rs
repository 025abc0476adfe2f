//! Reads the source keys of SUNION, ZINTER and similar commands.

use std::borrow::Cow;

use rondache_store::{
    keyspace::Keyspace,
    object::{Kind, Object, WrongType},
    types::hashing::KeyedMap,
};

/// This many source keys are read without checking for repeated keys, so that a typical command needs no hash table.
const DEDUPLICATE_AFTER_SOURCES: usize = 8;

/// The collections at a command's source keys. Reading a small collection that is stored as plain bytes copies it. To
/// limit these copies, a key that is repeated after the first `DEDUPLICATE_AFTER_SOURCES` keys reuses its copy.
pub(super) struct Sources<'k> {
    objects: Vec<Cow<'k, Object>>,
    /// For each key, its position in `objects`. `None` for a missing key.
    positions: Vec<Option<usize>>,
}

impl<'k> Sources<'k> {
    /// Reads `keys`, whose types must be among `kinds`. A key that is named twice counts as two accesses, as in Redis.
    pub(super) fn read<'a>(
        ks: &'k Keyspace<'_>,
        keys: impl Iterator<Item = &'a [u8]>,
        kinds: &[Kind],
    ) -> Result<Self, WrongType> {
        let mut objects = Vec::new();
        let mut known = KeyedMap::default();
        let positions = keys.map(|key| {
            let Some(value) = ks.read(&ks.key(key)).map(|entry| entry.value()) else { return Ok(None) };
            if !kinds.contains(&value.kind()) {
                return Err(WrongType);
            }

            let next = objects.len();
            let position = if next < DEDUPLICATE_AFTER_SOURCES { next } else { *known.entry(key).or_insert(next) };
            if position == next {
                objects.push(value.as_object().ok_or(WrongType)?);
            }
            Ok(Some(position))
        });
        Ok(Self { positions: positions.collect::<Result<_, _>>()?, objects })
    }

    /// The collection of each key, in the order of the keys. `None` for a missing key.
    pub(super) fn iter(&self) -> impl Iterator<Item = Option<&Object>> {
        self.positions.iter().map(|position| position.map(|position| &*self.objects[position]))
    }
}
