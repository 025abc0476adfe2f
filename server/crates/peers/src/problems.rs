//! What is wrong with this node, each with its remedy. The log, the status and `rondache doctor` show the same list.
//!
//! The code that detects a problem raises it repeatedly. A problem expires when it is no longer raised. Only the first
//! occurrence is logged.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rondache_status::problems::{DataLossCounts, DataLossKind, Problem, problem};

use super::obstacles::Obstacles;

/// How long an ongoing problem stays listed after it was last raised. Callers must raise such a problem at least once a
/// second.
pub const ONGOING_PROBLEM_TTL: Duration = Duration::from_secs(3);
/// How long a problem is shown if it is a one-time event.
pub const ONE_TIME_PROBLEM_TTL: Duration = Duration::from_mins(5);

/// The largest number of problems. Further ones are dropped.
const PROBLEMS_MAX: usize = 256;

/// The current problems.
#[derive(Debug, Default)]
pub struct Problems {
    /// Maps each problem's description to its remedy and its expiry time.
    present: Mutex<BTreeMap<String, (String, Instant)>>,
    losses: Mutex<DataLossCounts>,
    /// The commands that a cluster refuses.
    pub obstacles: Obstacles,
}

impl Problems {
    /// Shows a problem for the time `lasts`, and logs it if it is new. `what` identifies it, so it must not contain
    /// figures that change.
    pub fn raise(&self, lasts: Duration, what: String, remedy: &str) {
        let mut all = self.present.lock();
        let now = Instant::now();
        all.retain(|_, (_, until)| *until > now);
        if !all.contains_key(&what) {
            if all.len() >= PROBLEMS_MAX {
                return;
            }
            tracing::warn!("{what}; {remedy}");
        }
        all.insert(what, (remedy.to_owned(), now + lasts));
    }

    /// Counts a loss of data, unless `count` is 0. It is shown as a problem for an hour, so that an operator can still
    /// find it after an alert.
    pub fn raise_loss(&self, loss: DataLossKind, count: u64, what: &str, remedy: &'static str) {
        if count == 0 {
            return;
        }
        let losses = &mut *self.losses.lock();
        losses.add(loss, count, rondache_system::clock::unix_time());
        let minute = losses.last_at.as_mins();
        self.raise(
            Duration::from_hours(1),
            format!("at {:02}:{:02} UTC {what}", minute / 60 % 24, minute % 60),
            remedy,
        );
    }

    /// Returns the counts of data losses since the node's start.
    pub fn losses(&self) -> DataLossCounts {
        *self.losses.lock()
    }

    /// The problems that have not ended.
    pub fn list(&self) -> Vec<Problem> {
        let all = self.present.lock();
        let now = Instant::now();
        let present = all.iter().filter(|(_, (_, until))| *until > now);
        present.map(|(what, (remedy, _))| problem(what.clone(), remedy)).chain(self.obstacles.problems()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_listed_once_and_ends_by_itself() {
        let problems = Problems::default();
        problems.raise(Duration::ZERO, "over".to_owned(), "wait");
        (0..2).for_each(|_| problems.raise(ONE_TIME_PROBLEM_TTL, "present".to_owned(), "act"));
        assert_eq!(problems.list(), [problem("present".to_owned(), "act")]);
    }
}
