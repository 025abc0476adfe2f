//! Collections, and the types of values.

pub use rondache_common::errors::WrongType;

use crate::types::{
    flat::{FlatForm, Flatten},
    hash::Hash,
    list::List,
    set::Set,
    stream::Stream,
    zset::ZSet,
};

/// A collection. An entry holds it, or its flat form.
#[derive(Clone, Debug, PartialEq)]
pub enum Object {
    /// A list of byte strings.
    List(List),
    /// A set of byte strings.
    Set(Set),
    /// A set of byte strings ordered by score.
    ZSet(ZSet),
    /// A map of fields to values.
    Hash(Hash),
    /// A log of entries. It is boxed, because it is larger than the other variants.
    Stream(Box<Stream>),
}

/// The type of a key's value, as `TYPE` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `string`: bytes; also bitmaps and HyperLogLogs.
    String,
    /// `list`
    List,
    /// `set`
    Set,
    /// `zset`
    ZSet,
    /// `hash`
    Hash,
    /// `stream`
    Stream,
}

impl Kind {
    /// All types.
    pub const ALL: [Self; 6] = [Self::String, Self::List, Self::Set, Self::ZSet, Self::Hash, Self::Stream];

    /// The name in the reply of [`TYPE`](https://valkey.io/commands/type/).
    pub const fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::ZSet => "zset",
            Kind::Hash => "hash",
            Kind::Stream => "stream",
        }
    }
}

/// A collection type that an entry can hold.
pub trait CollectionType: Default {
    /// The value type, as `TYPE` reports it.
    const KIND: Kind;
    /// The value, if `object` has this type.
    fn from_object(object: &Object) -> Option<&Self>;
    /// The value for mutation, if `object` has this type.
    fn from_object_mut(object: &mut Object) -> Option<&mut Self>;
    /// Wraps the collection in an `Object`, so that an entry can store it.
    fn into_object(self) -> Object;
    /// Whether the collection is empty. An empty collection must not stay in the store.
    fn is_empty(&self) -> bool;
}

macro_rules! typed {
    ($($variant:ident by $len:ident),*) => {$(
        impl CollectionType for $variant {
            const KIND: Kind = Kind::$variant;
            fn from_object(object: &Object) -> Option<&Self> {
                match object { Object::$variant(value) => Some(value), _ => None }
            }
            fn from_object_mut(object: &mut Object) -> Option<&mut Self> {
                match object { Object::$variant(value) => Some(value), _ => None }
            }
            fn into_object(self) -> Object {
                Object::$variant(self)
            }
            fn is_empty(&self) -> bool {
                self.$len() == 0
            }
        }
    )*};
}
typed!(List by len, Set by len, ZSet by len, Hash by len_including_expired);

impl CollectionType for Stream {
    const KIND: Kind = Kind::Stream;
    fn from_object(object: &Object) -> Option<&Self> {
        match object {
            Object::Stream(value) => Some(value),
            _ => None,
        }
    }
    fn from_object_mut(object: &mut Object) -> Option<&mut Self> {
        match object {
            Object::Stream(value) => Some(value),
            _ => None,
        }
    }
    fn into_object(self) -> Object {
        Object::Stream(Box::new(self))
    }
    /// Always `false`: a stream without entries must keep its last id and its consumer groups.
    fn is_empty(&self) -> bool {
        false
    }
}

/// Encodes about 32 KiB of a large collection's elements, which keeps the shard's lock short. Returns the number of
/// encoded elements.
pub(crate) fn encode_collection_piece<T>(
    out: &mut Vec<u8>,
    mut elements: impl Iterator<Item = T>,
    mut put: impl FnMut(&mut Vec<u8>, T),
) -> usize {
    const PIECE_BYTES: usize = 32 * 1024;

    let end = out.len() + PIECE_BYTES;
    let mut count = 0;
    while out.len() < end
        && let Some(element) = elements.next()
    {
        put(out, element);
        count += 1;
    }
    count
}

impl Object {
    /// The type of the collection.
    pub const fn kind(&self) -> Kind {
        match self {
            Object::List(_) => Kind::List,
            Object::Set(_) => Kind::Set,
            Object::ZSet(_) => Kind::ZSet,
            Object::Hash(_) => Kind::Hash,
            Object::Stream(_) => Kind::Stream,
        }
    }

    /// The number of its elements, members, fields or entries.
    pub(crate) fn len(&self) -> usize {
        match self {
            Object::List(value) => value.len(),
            Object::Set(value) => value.len(),
            Object::ZSet(value) => value.len(),
            Object::Hash(value) => value.len_including_expired(),
            Object::Stream(value) => value.log.len(),
        }
    }

    /// Heap bytes of the collection, without its entry.
    pub fn memory_usage(&self) -> usize {
        match self {
            Object::List(value) => value.memory_usage(),
            Object::Set(value) => value.memory_usage(),
            Object::ZSet(value) => value.memory_usage(),
            Object::Hash(value) => value.memory_usage(),
            Object::Stream(value) => value.memory_usage(),
        }
    }

    /// Converts a small collection to the flat form that is stored inside an entry. See [`Flatten::flatten`].
    pub(crate) fn flatten(&mut self) -> Option<FlatForm> {
        match self {
            Object::List(value) => value.flatten(),
            Object::Set(value) => value.flatten(),
            Object::ZSet(value) => value.flatten(),
            Object::Hash(value) => value.flatten(),
            Object::Stream(_) => None,
        }
    }

    /// Whether a clone takes no more than some 20 µs.
    pub(crate) fn is_quick_to_copy(&self) -> bool {
        const LEN_MAX: usize = 512;
        const BYTES_MAX: usize = 64 * 1024;
        self.kind() != Kind::Stream && self.len() <= LEN_MAX && self.memory_usage() <= BYTES_MAX
    }

    /// The collection's only heap block, or the largest block of a hash's fields. Defragmentation checks this block's
    /// page to decide whether to move the whole collection.
    pub(crate) fn block_for_defrag_check(&self) -> Option<&[u8]> {
        match self {
            Object::List(value) => value.single_heap_block(),
            Object::Set(value) => value.single_heap_block(),
            Object::ZSet(value) => value.single_heap_block(),
            Object::Hash(value) => value.block_for_defrag_check(),
            Object::Stream(_) => None,
        }
    }

    /// The encoding's name for `OBJECT ENCODING`.
    pub fn encoding(&self) -> &'static str {
        match self {
            Object::List(value) => value.encoding(),
            Object::Set(value) => value.encoding(),
            Object::ZSet(value) => value.encoding(),
            Object::Hash(value) => value.encoding(),
            Object::Stream(value) => value.encoding(),
        }
    }
}
