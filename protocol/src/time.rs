//! Points in time, with one type for each clock. This module reads no clock.
//!
//! All clocks count milliseconds. A span is a plain number, whose name ends in `_ms`.
//!
//! ```
//! use rondache_protocol::time::UnixTime;
//!
//! let now = UnixTime::from_ms(1_700_000_000_000);
//! let deadline = now + 500;
//! assert!(now < deadline);
//! assert_eq!((deadline.ms_since(now), now.ms_since(deadline)), (500, 0));
//! ```
//!
//! Times of different clocks do not mix:
//!
//! ```compile_fail,E0308
//! use rondache_protocol::time::{BootTime, UnixTime};
//!
//! let has_expired = UnixTime::ZERO <= BootTime::ZERO;
//! ```

use std::{
    fmt,
    marker::PhantomData,
    ops::{Add, AddAssign, Sub},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The time since 1970. Other machines understand it, but the clock can be set, also backwards.
pub type UnixTime = Time<UnixClock>;

/// The time since the machine started. The clock cannot be set, and also counts while the machine sleeps.
pub type BootTime = Time<BootClock>;

/// The time since a component began, such as gossip or a simulation. It has no meaning outside that component.
pub type ComponentTime = Time<ComponentClock>;

/// A [`UnixTime`] that threads share.
pub type AtomicUnixTime = AtomicTime<UnixClock>;

/// A [`BootTime`] that threads share.
pub type AtomicBootTime = AtomicTime<BootClock>;

/// The clock of [`UnixTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixClock;

/// The clock of [`BootTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootClock;

/// The clock of [`ComponentTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ComponentClock;

/// A point in time on the clock `C`. It is printed and serialised as its number of milliseconds.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct Time<C> {
    clock: PhantomData<C>,
    ms: u64,
}

impl<C> Time<C> {
    /// The start of the clock, and the default.
    pub const ZERO: Self = Self::from_ms(0);

    /// A time that the clock never reaches.
    pub const MAX: Self = Self::from_ms(u64::MAX);

    /// The time `ms` after the start of the clock.
    #[inline]
    pub const fn from_ms(ms: u64) -> Self {
        Self { clock: PhantomData, ms }
    }

    /// The time `elapsed` after the start of the clock, rounded down.
    #[inline]
    pub const fn from_duration(elapsed: Duration) -> Self {
        Self::from_ms(elapsed.as_millis() as u64)
    }

    /// The milliseconds since the start of the clock.
    #[inline]
    pub const fn as_ms(self) -> u64 {
        self.ms
    }

    /// The whole seconds since the start of the clock.
    #[inline]
    pub const fn as_secs(self) -> u64 {
        self.ms / 1000
    }

    /// The whole minutes since the start of the clock.
    #[inline]
    pub const fn as_mins(self) -> u64 {
        self.ms / 60_000
    }

    /// The span since the start of the clock.
    #[inline]
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.ms)
    }

    /// Decodes the result of [`Self::to_le_bytes`].
    #[inline]
    pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
        Self::from_ms(u64::from_le_bytes(bytes))
    }

    /// The milliseconds in little-endian order.
    #[inline]
    pub const fn to_le_bytes(self) -> [u8; 8] {
        self.ms.to_le_bytes()
    }

    /// The milliseconds from `earlier` to this time, or 0 if `earlier` is in fact later.
    #[inline]
    pub const fn ms_since(self, earlier: Self) -> u64 {
        self.ms.saturating_sub(earlier.ms)
    }

    /// The milliseconds between two times, in either order.
    #[inline]
    pub const fn abs_diff(self, other: Self) -> u64 {
        self.ms.abs_diff(other.ms)
    }

    /// The time `ms` later, but at most [`Self::MAX`].
    #[inline]
    pub const fn saturating_add(self, ms: u64) -> Self {
        Self::from_ms(self.ms.saturating_add(ms))
    }

    /// The time `ms` later, or earlier if `ms` is negative, within the range of the clock.
    #[inline]
    pub const fn saturating_add_signed(self, ms: i64) -> Self {
        Self::from_ms(self.ms.saturating_add_signed(ms))
    }

    /// The time `ms` earlier, but at least [`Self::ZERO`].
    #[inline]
    pub const fn saturating_sub(self, ms: u64) -> Self {
        Self::from_ms(self.ms.saturating_sub(ms))
    }

    /// The time `ms` earlier. `None` if that is before the start of the clock.
    #[inline]
    pub fn checked_sub(self, ms: u64) -> Option<Self> {
        self.ms.checked_sub(ms).map(Self::from_ms)
    }
}

impl UnixTime {
    /// The latest time that replies and RDB files can hold, because their integers are signed.
    pub const SIGNED_MAX: Self = Self::from_ms(i64::MAX as u64);
}

impl<C> Add<u64> for Time<C> {
    type Output = Self;

    #[inline]
    fn add(self, ms: u64) -> Self {
        Self::from_ms(self.ms + ms)
    }
}

impl<C> AddAssign<u64> for Time<C> {
    #[inline]
    fn add_assign(&mut self, ms: u64) {
        self.ms += ms;
    }
}

impl<C> Sub<u64> for Time<C> {
    type Output = Self;

    #[inline]
    fn sub(self, ms: u64) -> Self {
        Self::from_ms(self.ms - ms)
    }
}

/// The milliseconds between two times whose order is certain. Otherwise use [`Time::ms_since`].
impl<C> Sub for Time<C> {
    type Output = u64;

    #[inline]
    fn sub(self, earlier: Self) -> u64 {
        self.ms - earlier.ms
    }
}

impl<C> fmt::Display for Time<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.ms, f)
    }
}

impl<C> fmt::Debug for Time<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.ms, f)
    }
}

/// A [`Time`] that threads share.
#[derive(Debug, Default)]
pub struct AtomicTime<C> {
    clock: PhantomData<C>,
    ms: AtomicU64,
}

impl<C> AtomicTime<C> {
    /// As [`AtomicU64::new`].
    #[inline]
    pub const fn new(time: Time<C>) -> Self {
        Self { clock: PhantomData, ms: AtomicU64::new(time.ms) }
    }

    /// As [`AtomicU64::load`].
    #[inline]
    pub fn load(&self, order: Ordering) -> Time<C> {
        Time::from_ms(self.ms.load(order))
    }

    /// As [`AtomicU64::store`].
    #[inline]
    pub fn store(&self, time: Time<C>, order: Ordering) {
        self.ms.store(time.ms, order);
    }

    /// As [`AtomicU64::swap`].
    #[inline]
    pub fn swap(&self, time: Time<C>, order: Ordering) -> Time<C> {
        Time::from_ms(self.ms.swap(time.ms, order))
    }

    /// As [`AtomicU64::fetch_max`].
    #[inline]
    pub fn fetch_max(&self, time: Time<C>, order: Ordering) -> Time<C> {
        Time::from_ms(self.ms.fetch_max(time.ms, order))
    }

    /// As [`AtomicU64::compare_exchange`].
    #[inline]
    pub fn compare_exchange(
        &self,
        current: Time<C>,
        new: Time<C>,
        success: Ordering,
        failure: Ordering,
    ) -> Result<Time<C>, Time<C>> {
        self.ms.compare_exchange(current.ms, new.ms, success, failure).map(Time::from_ms).map_err(Time::from_ms)
    }
}
