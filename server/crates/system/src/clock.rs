//! The node's clocks. The store does not read them. Its callers pass the time in.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rondache_protocol::time::{BootTime, UnixTime};

/// The Unix time.
pub fn unix_time() -> UnixTime {
    #[cfg(feature = "testing")]
    if let Some(times) = simulated::times() {
        return times.unix_time;
    }
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(UnixTime::ZERO, UnixTime::from_duration)
}

/// The Unix time in µs.
pub fn unix_us() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(times) = simulated::times() {
        return times.unix_time.as_ms() * 1000;
    }
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// The time since the machine started. This clock cannot be set, and it also counts while the machine sleeps.
pub fn boot_time() -> BootTime {
    #[cfg(feature = "testing")]
    if let Some(times) = simulated::times() {
        return times.boot_time;
    }
    let now = rustix::time::clock_gettime(super::os::BOOT_CLOCK);
    BootTime::from_ms(
        u64::try_from(now.tv_sec).unwrap_or(0) * 1000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000,
    )
}

/// Nanoseconds for measuring short durations. It costs half as much as [`Instant`].
#[inline]
pub fn monotonic_ns() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(times) = simulated::times() {
        return times.boot_time.as_ms() * 1_000_000;
    }
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// As [`Instant::now`], but returns the virtual time inside a simulation.
pub fn instant() -> Instant {
    #[cfg(feature = "testing")]
    if let Some(times) = simulated::times() {
        return simulated::instant_at(times.boot_time);
    }
    Instant::now()
}

/// As [`Instant::elapsed`], but uses the virtual time inside a simulation.
pub fn since(earlier: Instant) -> Duration {
    instant() - earlier
}

/// Simulated clocks. Each thread has its own.
#[cfg(feature = "testing")]
pub mod simulated {
    use std::{
        cell::{Cell, RefCell},
        future::poll_fn,
        sync::LazyLock,
        task::{Poll, Waker},
        time::{Duration, Instant},
    };

    use rondache_protocol::time::{BootTime, UnixTime};

    /// The times that the simulated clocks show.
    #[derive(Clone, Copy, Debug)]
    pub struct Times {
        /// The Unix time.
        pub unix_time: UnixTime,
        /// The time since the machine started.
        pub boot_time: BootTime,
    }

    thread_local! {
        static TIMES: Cell<Option<Times>> = const { Cell::new(None) };
        static SLEEPERS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
    }

    /// Sets this thread's clocks. `None`: use the machine's clocks again.
    pub fn set(times: Option<Times>) {
        TIMES.set(times);
    }

    /// Converts a simulated uptime to an `Instant`. The result is a year in the future, so it compares as later than
    /// any real `Instant`, however slowly the test runs.
    pub fn instant_at(boot_time: BootTime) -> Instant {
        static BOOT: LazyLock<Instant> = LazyLock::new(|| Instant::now() + Duration::from_hours(365 * 24));
        *BOOT + boot_time.as_duration()
    }

    /// This thread's clocks. `None`: it uses those of the machine.
    #[inline]
    pub fn times() -> Option<Times> {
        TIMES.get()
    }

    /// Waits until this thread's clock shows `deadline`. It reads the clock again at each [`wake_sleepers`].
    pub fn sleep_until(deadline: Instant) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            if super::instant() >= deadline {
                return Poll::Ready(());
            }
            SLEEPERS.with_borrow_mut(|sleepers| sleepers.push(cx.waker().clone()));
            Poll::Pending
        })
    }

    /// Wakes the tasks in [`sleep_until`]. Call it when time has passed.
    pub fn wake_sleepers() {
        SLEEPERS.take().into_iter().for_each(Waker::wake);
    }
}
