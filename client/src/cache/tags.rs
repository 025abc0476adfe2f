//! Tags: names for things that values depend on.
//!
//! A tag is an ordinary key with a random value, its *stamp*. A value records a digest of the stamps from before its
//! load, and is valid while they are unchanged. So deleting the key invalidates the tag, and a lost stamp costs only
//! misses.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    flight::LogicalTime,
    store::{Failure, Fetched, Release, Store, Token},
};
use crate::join::{join_all, join_in_chunks};

/// The most tags of a value. Each costs every hit one more read.
pub(super) const TAGS_MAX: usize = 8;

/// How often a load tries to make a stamp, and its longest pause while a rule's `LOADS` allows no lease.
const ATTEMPTS_MAX: u32 = 200;
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// The lease of the first attempt. It is long, so that this attempt takes no lease of another client over.
const FIRST_LEASE: Duration = Duration::from_secs(60);

/// Tags share this many times of invalidation, by their hash. A collision costs one load.
const INVALIDATION_TIMES: usize = 4096;

/// When this process last invalidated each tag. This replaces the stamps for values that could not be stored.
pub(super) struct TagInvalidations(Mutex<Vec<LogicalTime>>);

impl TagInvalidations {
    pub(super) fn new() -> Self {
        Self(Mutex::new(vec![LogicalTime::now(); INVALIDATION_TIMES]))
    }

    pub(super) fn record(&self, tags: &[Bytes]) {
        let mut times = self.0.lock();
        tags.iter().for_each(|tag| times[Self::index_of(tag)] = LogicalTime::now());
    }

    pub(super) fn has_any_since(&self, tags: &[Bytes], since: LogicalTime) -> bool {
        tags.iter().any(|tag| self.0.lock()[Self::index_of(tag)] > since)
    }

    fn index_of(tag: &[u8]) -> usize {
        xxh3_64(tag) as usize % INVALIDATION_TIMES
    }
}

/// Combines stamps, in any order. Never returns 0, which stands for a table without tags.
pub(super) fn digest<'a, E>(mut stamps: impl Iterator<Item = Result<&'a Bytes, E>>) -> Result<u64, E> {
    stamps.try_fold(1, |sum: u64, stamp| Ok(sum.wrapping_add(xxh3_64(stamp?) << 1)))
}

/// Returns the digest of the present stamps, or `None` if one is missing.
pub(super) async fn read(store: &Store, tags: &[Bytes]) -> Result<Option<u64>, Failure> {
    let reads = join_all(tags.iter().map(|tag| store.get(tag, None))).await;
    if let Some(failure) = reads.iter().find_map(|read| read.as_ref().err()) {
        return Err(*failure);
    }

    Ok(digest(reads.iter().flatten().map(|(stamp, _)| stamp.as_ref().ok_or(()))).ok())
}

/// Returns the stamps for loads of values that last for `life_ms`.
pub(super) async fn read_or_make(
    store: &Store,
    mut tags: Vec<Bytes>,
    life_ms: u64,
) -> HashMap<Bytes, Result<Bytes, Failure>> {
    tags.sort_unstable();
    tags.dedup();
    let stamps = join_in_chunks(tags.iter(), |tag| read_or_make_one(store, tag, life_ms)).await;
    tags.into_iter().zip(stamps).collect()
}

/// Makes a stamp with a token, so that a write which arrives late cannot bring a deleted stamp back.
async fn read_or_make_one(store: &Store, tag: &Bytes, life_ms: u64) -> Result<Bytes, Failure> {
    for attempt in 0..ATTEMPTS_MAX {
        // Making a stamp takes no time, so take another client's lease over instead of waiting for it.
        let lease = if attempt == 0 { FIRST_LEASE } else { Duration::ZERO };
        match store.fetch(tag, false, lease).await? {
            // Another client has just made the stamp.
            Fetched { value: Some(stamp), token: Some(token), .. } if attempt > 0 => {
                store.release(tag, &token, Release::Unused).await;
                return Ok(stamp);
            }
            // A token beside a stamp says that the stamp was made within the `LAG` after a change.
            Fetched { token: Some(token), .. } => {
                let token = if token == Token::Unchecked { Token::IfMissing } else { token };
                // The system seeds `RandomState`, so processes that start alike still make different stamps.
                let stamp = Bytes::from(format!("{:016x}", RandomState::new().hash_one(tag)));

                let is_stored = store.fill(tag, &token, stamp.clone(), 2 * life_ms).await;
                if is_stored == Err(Failure::Refused) {
                    store.release(tag, &token, Release::Unused).await;
                }
                if is_stored? {
                    return Ok(stamp);
                }
            }
            Fetched { value: Some(stamp), ttl_ms, .. } => {
                // Otherwise all values with this tag would expire together with the stamp.
                if ttl_ms < Some(life_ms) {
                    store.extend(tag, 2 * life_ms).await;
                }
                return Ok(stamp);
            }
            _ if attempt > 0 => tokio::time::sleep(PAUSE_MAX.mul_f64(fastrand::f64())).await,
            _ => {}
        }
    }

    Err(Failure::Refused)
}
