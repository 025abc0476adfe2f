//! Computes deadlines from TTLs. This is the only place that applies TTL jitter.

use rondache_store::{jitter::Jitter, key::Key, observer::EventClass};

use super::{ctx::Ctx, expire_args::Expiry};

/// The largest jitter for a value that replaces a due one. Such keys were spread when they were first stored, so more
/// would only cost loads.
const RENEWAL_JITTER_PERCENT: u8 = 10;

impl Ctx<'_, '_> {
    /// The deadline of a relative TTL on `key` (Unix time in ms), shortened by the jitter that the settings ask for.
    /// Every command with a relative TTL must call this exactly once, and record the resulting deadline as its effect,
    /// so that all replicas have the same deadline.
    #[inline]
    pub fn jittered_deadline(&mut self, key: &[u8], ttl_ms: u64) -> u64 {
        let settings = self.settings;
        let percent = match settings.shield.of(key).map(|rule| rule.options.jitter_percent) {
            Some(percent) if percent > RENEWAL_JITTER_PERCENT && self.ks.is_being_renewed(&self.ks.key(key)) => {
                RENEWAL_JITTER_PERCENT
            }
            of_rule => of_rule.unwrap_or(settings.ttl_jitter_percent),
        };
        let jitter = Jitter { percent, ttl_ms_min: settings.ttl_jitter_min_ms };
        let left_ms = jitter.shorten(ttl_ms, self.rng.u64(..));
        self.ks.counts.ttls_jittered += u64::from(left_ms < ttl_ms);
        self.now_ms().saturating_add(left_ms)
    }

    /// The deadline of an expiry time that a client gave (Unix time in ms). A relative time gets jitter, an absolute
    /// one does not. If the result is not later than [`Ctx::now_ms`], it has passed. Negative times become 0.
    pub fn deadline_ms(&mut self, key: &[u8], expiry: Expiry) -> u64 {
        match expiry {
            Expiry::After(ttl_ms @ 1..) => self.jittered_deadline(key, ttl_ms.unsigned_abs()),
            _ => self.exact_deadline_ms(expiry),
        }
    }

    /// As [`deadline_ms`](Self::deadline_ms) without jitter. For locks: the holder of a `SET … NX` relies on the whole
    /// TTL.
    #[must_use]
    pub fn exact_deadline_ms(&self, expiry: Expiry) -> u64 {
        match expiry {
            Expiry::After(ttl_ms) => self.now_ms().saturating_add_signed(ttl_ms),
            Expiry::At(deadline_ms) => u64::try_from(deadline_ms).unwrap_or(0),
        }
    }

    /// Gives an existing key a deadline, and records that. If the deadline has passed, deletes the key.
    pub fn expire_at(&mut self, key: &Key<'_>, deadline_ms: u64) {
        if deadline_ms <= self.now_ms() {
            self.delete_as_past(key);
            return;
        }
        let deadline_ms = self.ks.admitted_deadline_ms(key, Some(deadline_ms)).unwrap_or(deadline_ms);
        self.ks.set_deadline(key, Some(deadline_ms));
        self.changed(key, EventClass::GENERIC, "expire");
        if self.ks.records_effects() {
            self.ks.effect(key, &[b"PEXPIREAT", key.bytes, itoa::Buffer::new().format(deadline_ms).as_bytes()]);
        }
    }

    /// Deletes a key that was given a deadline in the past, and counts it as expired. Returns whether it existed. Its
    /// replicas get a plain DEL.
    pub fn delete_as_past(&mut self, key: &Key<'_>) -> bool {
        let was_there = self.ks.remove(key);
        if was_there {
            self.ks.counts.expired += 1;
            self.changed(key, EventClass::EXPIRED, "expired");
            self.ks.effect(key, &[b"DEL", key.bytes]);
        }
        was_there
    }
}
