//! Lists with consumers that block: each element that was pushed is delivered once, or is still there.

use std::collections::BTreeSet;

/// One list in each of these slots.
pub(in crate::clusters) const QUEUE_SLOTS: [u16; 3] = [1, 7, 13];

/// The elements of all lists during a round. Each is unique.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Elements that were in the lists when the round began, or whose pushes were acknowledged.
    pub(super) pushed: BTreeSet<i64>,
    /// Elements whose pushes have an unknown outcome.
    pub(super) maybe_pushed: BTreeSet<i64>,
    pub(super) popped: Vec<i64>,
    /// The number of pops with an unknown outcome.
    pub(super) maybe_popped: usize,
}

impl Queues {
    /// Checks that each pushed element was popped once, or is still in a list (`left`). Checks nothing unless
    /// `is_exact` is set.
    pub(super) fn check(&self, left: &[i64], is_exact: bool) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for element in self.popped.iter().chain(left).filter(|_| is_exact) {
            if !seen.insert(element) {
                return Err(format!("the element {element} was delivered twice"));
            }
            if !self.pushed.contains(element) && !self.maybe_pushed.contains(element) {
                return Err(format!("the element {element} was delivered before, or its push was refused"));
            }
        }

        let lost: Vec<&i64> = self.pushed.iter().filter(|element| !seen.contains(element)).collect();
        match is_exact && lost.len() > self.maybe_popped {
            true => Err(format!("the elements {lost:?} are lost; {} pops have no known outcome", self.maybe_popped)),
            false => Ok(()),
        }
    }
}
