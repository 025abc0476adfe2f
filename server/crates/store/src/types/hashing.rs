//! Hashes of names that clients choose: members, fields, keys and channels.
//!
//! A client that finds many names with equal hashes could turn every access to a collection into a search through all
//! of them. Two measures prevent that. The hashes are keyed with random numbers that clients cannot know. If a
//! collection has far more collisions than chance allows, it changes from XXH3, which is fast, to SipHash, which is
//! designed to resist such attacks: see `MemberHasher`.

pub use rondache_common::hashing::{HashSeeds, KeyedHashBuilder, KeyedMap, init_hash_seeds};
use rondache_common::hashing::{hash_seeds, keyed_sip_hasher};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The hash function of a large collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemberHasher {
    /// XXH3.
    #[default]
    Fast,
    /// SipHash, after more collisions than chance explains.
    Strong,
}

impl MemberHasher {
    #[inline]
    pub(super) fn hash_member(self, member: &[u8]) -> u64 {
        match self {
            Self::Fast => xxh3_64_with_seed(member, hash_seeds().fast),
            Self::Strong => keyed_sip_hasher().hash(member),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Generates `count` strings of eight bytes whose XXH3 hashes differ only in a counter that starts at bit `shift`.
    pub(in crate::types) fn colliding_members(count: u64, shift: u32) -> impl Iterator<Item = [u8; 8]> {
        // For eight bytes, XXH3 XORs the input with a mask that depends on the seed, and then mixes the bits
        // reversibly. So unmixing the hash of eight zero bytes gives the mask.
        let mask = invert_xxh3_mix(MemberHasher::Fast.hash_member(&[0; 8]));
        (0..count)
            .map(move |number| (invert_xxh3_mix(0x5a5a << 48 | number << shift) ^ mask).rotate_left(32).to_le_bytes())
    }

    /// Undoes the last steps of XXH3 for strings of eight bytes.
    fn invert_xxh3_mix(hash: u64) -> u64 {
        const XXH3_MULTIPLIER: u64 = 0x9fb2_1c65_1e98_df25;
        // Newton's method: each round doubles the number of bits that are right.
        let inverse = (0..6).fold(XXH3_MULTIPLIER, |known, _| {
            known.wrapping_mul(2_u64.wrapping_sub(XXH3_MULTIPLIER.wrapping_mul(known)))
        });
        let mut mixed = hash ^ hash >> 28 ^ hash >> 56;
        mixed = mixed.wrapping_mul(inverse);
        mixed ^= (mixed >> 35).wrapping_add(8);
        mixed = mixed.wrapping_mul(inverse);
        // 64 rounds of this rotation and XOR are the identity, so 63 undo one.
        (0..63).fold(mixed, |mixed, _| mixed ^ mixed.rotate_left(49) ^ mixed.rotate_left(24))
    }

    #[test]
    fn chosen_members_collide() {
        for (number, member) in (0..1000).zip(colliding_members(1000, 8)) {
            assert_eq!(MemberHasher::Fast.hash_member(&member), 0x5a5a << 48 | number << 8);
        }
    }

    #[test]
    fn members_that_collide_in_xxh3_differ_in_siphash() {
        let hashes: std::collections::HashSet<u64> =
            colliding_members(1000, 8).map(|member| MemberHasher::Strong.hash_member(&member) >> 32).collect();
        assert!(hashes.len() > 990);
    }
}
