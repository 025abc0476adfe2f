//! The times of loads and leases.

use rondache_protocol::time::UnixTime;

/// Some writers delete a key shortly before they commit to the origin. So a load that begins within this time after a
/// deletion may still read the stale value. A rule's `LAG` applies instead if it is longer.
pub const DELETE_TO_COMMIT_GRACE_MS: u32 = 100;

/// The low 32 bits of a Unix time in ms. A key's load record is forgotten long before the value wraps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrappingTime(pub u32);

impl WrappingTime {
    /// No moment.
    pub const NEVER: Self = Self(0);

    /// The moment at a Unix time.
    #[inline]
    pub fn from_unix(unix_time: UnixTime) -> Self {
        Self((unix_time.as_ms() as u32).max(1))
    }

    /// The time since this moment, or 0 if it is in the future. `None` for `NEVER`.
    #[inline]
    pub fn age_ms(self, now: Self) -> Option<u32> {
        (self != Self::NEVER).then(|| now.0.wrapping_sub(self.0).cast_signed().max(0).cast_unsigned())
    }

    /// The time left at `now` of a window of `window_ms` that begins at this moment. 0 for `NEVER`.
    #[inline]
    pub fn left_ms(self, window_ms: u32, now: Self) -> u32 {
        self.age_ms(now).map_or(0, |age_ms| window_ms.saturating_sub(age_ms))
    }

    /// The time from `earlier` to this moment. 0 if `earlier` is in fact later, or is `NEVER`.
    #[inline]
    pub fn since_ms(self, earlier: Self) -> u32 {
        earlier.age_ms(self).unwrap_or(0)
    }

    /// Whether `now` is less than `window_ms` after this moment. `false` for `NEVER`.
    #[inline]
    pub fn is_within(self, window_ms: u32, now: Self) -> bool {
        self.left_ms(window_ms, now) > 0
    }

    /// Whether this moment is later than another.
    #[inline]
    pub fn is_after(self, other: Self) -> bool {
        self != Self::NEVER && (other == Self::NEVER || self.0.wrapping_sub(other.0).cast_signed() > 0)
    }

    /// The later of two moments.
    #[inline]
    pub fn later_of(self, other: Self) -> Self {
        if other.is_after(self) { other } else { self }
    }

    /// The earlier of two moments.
    #[inline]
    pub fn earlier_of(self, other: Self) -> Self {
        if self.is_after(other) { other } else { self }
    }

    /// The moment that many ms later.
    #[inline]
    pub fn after_ms(self, ms: u32) -> Self {
        Self(self.0.wrapping_add(ms).max(1))
    }
}

/// A lease that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// When the lease was granted.
    pub given: WrappingTime,
    /// Whether the lease had a token, which means that FETCH granted it.
    pub has_token: bool,
}
