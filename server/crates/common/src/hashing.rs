//! Keyed hashes, for maps whose keys clients choose.

use std::{hash::BuildHasher, sync::OnceLock};

use siphasher::sip::SipHasher13;

/// The secret seeds of the hash functions.
#[derive(Clone, Copy, Debug, Default)]
pub struct HashSeeds {
    /// The seed of XXH3.
    pub fast: u64,
    /// The key of SipHash.
    pub strong: [u64; 2],
}

static HASH_SEEDS: OnceLock<HashSeeds> = OnceLock::new();

/// Sets the hash functions' secret seeds, which are zero otherwise. Call it once, before anything is hashed. Returns
/// `false` if they were already set or used.
pub fn init_hash_seeds(keys: HashSeeds) -> bool {
    HASH_SEEDS.set(keys).is_ok()
}

/// The seeds of this process.
#[inline]
pub fn hash_seeds() -> &'static HashSeeds {
    HASH_SEEDS.get_or_init(HashSeeds::default)
}

/// SipHash with the secret key.
#[inline]
pub fn keyed_sip_hasher() -> SipHasher13 {
    let [key0, key1] = hash_seeds().strong;
    SipHasher13::new_with_keys(key0, key1)
}

/// Creates hashers for maps whose keys clients choose.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyedHashBuilder;

impl BuildHasher for KeyedHashBuilder {
    type Hasher = SipHasher13;

    fn build_hasher(&self) -> SipHasher13 {
        keyed_sip_hasher()
    }
}

/// A hash map that uses keyed SipHash, so that clients who choose its keys cannot force collisions.
pub type KeyedMap<K, V> = hashbrown::HashMap<K, V, KeyedHashBuilder>;
