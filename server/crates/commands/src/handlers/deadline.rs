//! Computes deadlines from TTLs. This is the only place that applies TTL jitter, and only to cached values.

use rondache_protocol::time::UnixTime;
use rondache_store::{
    entry::Marks,
    jitter::{JITTERED_VALUE_LEN_MIN, Jitter, may_be_cached_value},
    key::Key,
    observer::EventClass,
};

use super::{
    ctx::{BlockingContext, Ctx},
    expire_args::Expiry,
};

impl Ctx<'_, '_> {
    /// The deadline of an expiry time that a client gave. If it is not later than [`Ctx::now`], it
    /// has passed. Negative times become 0.
    pub(crate) fn deadline(&self, expiry: Expiry) -> UnixTime {
        match expiry {
            Expiry::After(ttl_ms) => self.now().saturating_add_signed(ttl_ms),
            Expiry::At(unix_ms) => UnixTime::from_ms(u64::try_from(unix_ms).unwrap_or(0)),
        }
    }

    /// The key's jitter, if the settings name the key.
    #[inline]
    pub(super) fn named_jitter_percent(&self, key: &Key<'_>) -> Option<u8> {
        self.settings.named_jitter_percent(self.session.db, key.bytes)
    }

    /// The deadline for a SET without a condition. Short values get no jitter unless the settings name their key.
    #[inline]
    pub(super) fn deadline_for_set_command(&mut self, key: &Key<'_>, value_len: usize, expiry: Expiry) -> UnixTime {
        let is_cached = value_len >= JITTERED_VALUE_LEN_MIN || self.named_jitter_percent(key).is_some();
        if is_cached { self.jittered_deadline(key, expiry) } else { self.deadline(expiry) }
    }

    /// The deadline for EXPIRE. It gets jitter only as the first TTL of a cached value whose key the settings name.
    pub(super) fn deadline_for_expire_command(&mut self, key: &Key<'_>, expiry: Expiry) -> UnixTime {
        let is_cached = self.named_jitter_percent(key).is_some()
            && self.ks.peek(key).is_some_and(|entry| entry.deadline().is_none() && may_be_cached_value(entry));
        if is_cached { self.jittered_deadline(key, expiry) } else { self.deadline(expiry) }
    }

    /// Flags a counter that is no integer string, so that a following EXPIRE gives it no jitter.
    pub(super) fn keep_first_ttl_exact(&mut self, key: &Key<'_>) {
        if self.named_jitter_percent(key).is_some() && self.ks.deadline(key) == Some(None) {
            self.ks.set_marks(key, Marks::NEVER_DUE);
        }
    }

    /// The deadline of a cached value, shortened by random jitter unless the time is absolute or comes from a script.
    /// The caller must put the result into the command's effect, so that all replicas have the same deadline.
    pub(super) fn jittered_deadline(&mut self, key: &Key<'_>, expiry: Expiry) -> UnixTime {
        let ttl_ms = match expiry {
            Expiry::After(ttl_ms @ 1..) if self.waiting != BlockingContext::Scripted => ttl_ms.unsigned_abs(),
            _ => return self.deadline(expiry),
        };

        let settings = self.settings;
        let percent = match self.named_jitter_percent(key) {
            // No jitter when a value is reloaded near its expiry: the deadlines were spread when the keys were first
            // stored, and shorter TTLs would only cause more loads.
            Some(_) if self.ks.is_being_reloaded_because_due(key) => 0,
            named => named.unwrap_or(settings.ttl_jitter_percent),
        };

        let jitter = Jitter { percent, ttl_ms_min: settings.ttl_jitter_min_ms };
        let left_ms = jitter.shorten(ttl_ms, self.rng.u64(..));
        if left_ms < ttl_ms {
            self.ks.count_jittered_ttl();
        }
        self.now().saturating_add(left_ms)
    }

    /// Sets an existing key's deadline, and replicates it as PEXPIREAT. If the deadline has passed, deletes the key.
    pub(crate) fn expire_at(&mut self, key: &Key<'_>, deadline: UnixTime) {
        if deadline <= self.now() {
            self.delete_as_expired(key);
            return;
        }

        let deadline = self.ks.allowed_deadline(key, Some(deadline)).unwrap_or(deadline);
        if self.ks.records_effects() && self.ks.deadline(key).flatten().is_none_or(|old| deadline < old) {
            self.ks.record_shortened_ttl(key);
        }
        if self.ks.is_shielding() {
            self.ks.flag_short_first_ttl(key, deadline);
        }

        self.ks.set_deadline(key, Some(deadline));
        self.notify_changed(key, EventClass::GENERIC, "expire");
        if self.ks.records_effects() {
            self.ks.record_effect(
                key,
                &[b"PEXPIREAT", key.bytes, itoa::Buffer::new().format(deadline.as_ms()).as_bytes()],
            );
        }
    }

    /// Deletes a key that was given a deadline in the past, and counts it as expired. Returns whether it existed. Its
    /// replicas get a plain DEL.
    pub(crate) fn delete_as_expired(&mut self, key: &Key<'_>) -> bool {
        let was_there = self.ks.remove(key);
        if was_there {
            self.ks.count_expired(1, 0);
            self.notify_changed(key, EventClass::EXPIRED, "expired");
            self.ks.record_effect(key, &[b"DEL", key.bytes]);
        }
        was_there
    }
}
