//! What is wrong with this node, each with its remedy. The log, the status and `rondache doctor` show the same list.
//!
//! The part of the node that finds a problem raises it again and again. A problem that is not raised any more ends by
//! itself. Only its beginning is logged.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How long a state lasts that is checked at least once a second.
pub(crate) const PRESENT: Duration = Duration::from_secs(3);
/// How long an event is shown.
pub(crate) const RECENT: Duration = Duration::from_mins(5);

/// The largest number of problems. Further ones are dropped.
const LEN_MAX: usize = 256;

/// Something that an operator should change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Problem {
    /// What is wrong.
    pub what: String,
    /// What to do.
    pub(crate) remedy: String,
}

/// The present problems.
#[derive(Debug, Default)]
pub(crate) struct Problems(Mutex<BTreeMap<String, (&'static str, Instant)>>);

impl Problems {
    /// Records a problem for some time. `what` identifies it, so it must not contain figures that change.
    pub(crate) fn raise(&self, lasts: Duration, what: String, remedy: &'static str) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, (_, until)| *until > now);
        if !all.contains_key(&what) {
            if all.len() >= LEN_MAX {
                return;
            }
            tracing::warn!("{what}; {remedy}");
        }
        all.insert(what, (remedy, now + lasts));
    }

    /// The problems that have not ended.
    #[must_use]
    pub(crate) fn list(&self) -> Vec<Problem> {
        let (all, now) = (self.0.lock(), Instant::now());
        let present = all.iter().filter(|(_, (_, until))| *until > now);
        present.map(|(what, (remedy, _))| Problem { what: what.clone(), remedy: (*remedy).to_owned() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_listed_once_and_ends_by_itself() {
        let problems = Problems::default();
        problems.raise(Duration::ZERO, "over".to_owned(), "wait");
        (0..2).for_each(|_| problems.raise(RECENT, "present".to_owned(), "act"));
        assert_eq!(problems.list(), [Problem { what: "present".to_owned(), remedy: "act".to_owned() }]);
    }
}
