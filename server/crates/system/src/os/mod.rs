//! Everything that differs between operating systems.
//!
//! [`linux`] and [`portable`] have the same items. The portable ones use only what Unix systems have in common. The
//! feature `portable` selects them on Linux, too, so that all tests can run with them.

#[cfg(target_os = "linux")]
pub mod linux;
pub mod portable;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub use self::linux::*;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub use self::portable::*;

/// A container's limit of CPU time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CpuQuota {
    /// The CPU time that the container may use, divided by the elapsed time. Above zero.
    pub cores: f64,
    /// How long the kernel has stopped the container for exceeding that, summed over the CPUs.
    pub throttled: std::time::Duration,
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::{Duration, Instant};

    use rustix::time::clock_gettime;

    use super::{linux, portable};

    #[test]
    fn both_twins_count_the_same_processor_time() {
        let total = |[user, system]: [Duration; 2]| user + system;
        let before = total(linux::user_and_system_cpu_time());
        let began = Instant::now();
        while total(linux::user_and_system_cpu_time()) < before + Duration::from_millis(50) {
            assert!(began.elapsed() < Duration::from_secs(60), "the CPU time does not grow");
        }

        let earlier = total(portable::user_and_system_cpu_time());
        let between = total(linux::user_and_system_cpu_time());
        // Allow 20 ms of slack, because Linux rounds user time and system time each down to 10 ms.
        assert!(
            (earlier.saturating_sub(Duration::from_millis(20))..=total(portable::user_and_system_cpu_time()))
                .contains(&between)
        );
    }

    #[test]
    fn portable_clock_is_not_ahead_of_the_one_that_counts_sleep() {
        assert!(clock_gettime(portable::BOOT_CLOCK) <= clock_gettime(linux::BOOT_CLOCK));
    }
}
