//! Keeps background work inside the container's CPU quota.
//!
//! The kernel stops *all* threads of a cgroup that has used up its quota, until the next period begins, by default for
//! up to 100 ms. A low priority does not help against that. So background work runs in short slices, and calls
//! [`rest_after`] between them:
//!
//! ```text
//! credit += 3/4 of the quota × elapsed time − CPU time of the whole process      at most 20 ms are saved up
//! rest    = the time that a negative credit needs to reach zero
//! ```
//! Requests never rest, but use up the same credit. So background work gets what they leave.
//!
//! The state is global, because both the quota and the CPU time belong to the process.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use rustix::time::{ClockId, clock_gettime};

use crate::os::{self, CpuQuota};

/// Background work rests while the process uses more than this share of its quota. The rest absorbs bursts of requests.
const USABLE_SHARE: f64 = 0.75;
/// Unused CPU time is saved up for this long. It is well below the kernel's period.
const BURST: Duration = Duration::from_millis(20);
/// The longest rest, and so the oldest debt.
const REST_MAX: Duration = Duration::from_millis(100);

/// `None`: there is no quota. No other lock is taken while it is held.
static CREDIT: Mutex<Option<Credit>> = Mutex::new(None);

/// What becomes of background work while requests use the whole quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// It nearly stops: one slice runs every 100 ms.
    Optional,
    /// It goes on with an eighth of the quota.
    Required,
    /// It goes on with half of the quota, because keys would be lost otherwise.
    Urgent,
}

/// Reads the quota, which can change while the process runs. No work rests before the first call.
pub fn refresh() {
    let quota = os::container_cpu_quota();

    let mut credit = lock_credit();
    *credit = quota.map(|quota| match credit.take() {
        Some(known) => Credit { quota, ..known },
        None => Credit::new(quota, Instant::now(), process_cpu_time()),
    });
}

/// The quota as of the last [`refresh`].
pub fn current() -> Option<CpuQuota> {
    lock_credit().as_ref().map(|credit| credit.quota)
}

/// How long background work has to rest after a slice that took `worked`. Zero without a quota.
pub fn rest_after(worked: Duration, priority: Priority) -> Duration {
    lock_credit().as_mut().map_or(Duration::ZERO, |credit| {
        credit.update(Instant::now(), process_cpu_time());
        credit.rest_after(worked, priority)
    })
}

fn lock_credit() -> MutexGuard<'static, Option<Credit>> {
    CREDIT.lock().unwrap_or_else(PoisonError::into_inner)
}

fn process_cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// A token bucket of CPU time.
struct Credit {
    quota: CpuQuota,
    /// The tokens, as the time that it takes to earn them. Negative after an overdraft.
    balance_s: f64,
    updated_at: Instant,
    cpu_time: Duration,
}

impl Credit {
    fn new(quota: CpuQuota, now: Instant, cpu_time: Duration) -> Self {
        Self { quota, balance_s: 0.0, updated_at: now, cpu_time }
    }

    fn update(&mut self, now: Instant, cpu_time: Duration) {
        let earned_s = (now - self.updated_at).as_secs_f64();
        let spent_s = cpu_time.saturating_sub(self.cpu_time).as_secs_f64() / (self.quota.cores * USABLE_SHARE);

        self.balance_s = (self.balance_s + earned_s - spent_s).clamp(-REST_MAX.as_secs_f64(), BURST.as_secs_f64());
        self.updated_at = now;
        self.cpu_time = cpu_time;
    }

    fn rest_after(&self, worked: Duration, priority: Priority) -> Duration {
        let debt = Duration::try_from_secs_f64(-self.balance_s).unwrap_or_default();
        let share = match priority {
            Priority::Optional => return debt,
            Priority::Required => 1.0 / 8.0,
            Priority::Urgent => 1.0 / 2.0,
        };
        debt.min(worked.div_f64(self.quota.cores * share).saturating_sub(worked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF_A_CORE: CpuQuota = CpuQuota { cores: 0.5, throttled: Duration::ZERO };

    /// The cores that endless background work gets beside requests, under a quota of half a core.
    fn background_cores(request_cores: f64, priority: Priority) -> f64 {
        const SLICE: Duration = Duration::from_micros(500);
        const SLICES: u32 = 10_000;
        let began = Instant::now();
        let mut credit = Credit::new(HALF_A_CORE, began, Duration::ZERO);

        let mut elapsed = Duration::ZERO;
        for slices in 1..=SLICES {
            elapsed += SLICE;
            credit.update(began + elapsed, SLICE * slices + elapsed.mul_f64(request_cores));
            elapsed += credit.rest_after(SLICE, priority);
        }
        (SLICE * SLICES).div_duration_f64(elapsed)
    }

    #[test]
    fn background_work_gets_what_requests_leave_of_three_quarters() {
        for priority in [Priority::Optional, Priority::Required] {
            for request_cores in [0.0, 0.1, 0.3] {
                let cores = request_cores + background_cores(request_cores, priority);
                assert!((0.37..0.38).contains(&cores), "{cores} beside {request_cores}");
            }
        }
    }

    #[test]
    fn only_required_work_goes_on_in_a_saturated_process() {
        assert!(background_cores(0.45, Priority::Optional) < 0.006);
        assert!((0.06..0.065).contains(&background_cores(0.45, Priority::Required)));
        assert!((0.24..0.26).contains(&background_cores(0.45, Priority::Urgent)));
    }

    #[test]
    fn idle_hour_allows_no_long_burst() {
        let began = Instant::now();
        let mut credit = Credit::new(HALF_A_CORE, began, Duration::ZERO);
        credit.update(began + Duration::from_hours(1), Duration::ZERO);
        credit.update(began + Duration::from_hours(1) + BURST, BURST);
        assert!(credit.rest_after(BURST, Priority::Optional) > Duration::ZERO);
    }
}
