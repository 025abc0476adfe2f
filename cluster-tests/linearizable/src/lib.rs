//! Checks whether the history of one key is linearizable: whether the operations can have happened one at a time, in
//! some order, each between its call and its return (Herlihy and Wing, 1990).
//!
//! The search is "just in time" (Lowe, "Testing for linearizability", 2017): an operation only has to take effect when
//! it returns. So at any time the search stores just the possible states. Each is a value, with those open operations
//! that have already taken effect.
//!
//! porcupine-rs 0.3 is not used here, because its time grows with the square of a history's length: 30,000 operations
//! took 0.5 s instead of 0.03 s, and 100,000 took 5 s instead of 0.1 s. It was faster only for valid histories with
//! several writes that got no reply, where the time of this search grows exponentially.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    time::Duration,
};

/// An operation, and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// GET. `None` if the key did not exist.
    Read(Option<i64>),
    /// SET.
    Write(i64),
    /// INCR, and the number that it returned.
    Increment(i64),
    /// INCR whose reply is unknown.
    IncrementUnseen,
    /// DEL, and whether the key existed.
    Delete(bool),
    /// DEL for which it is unknown whether the key existed: there was no reply, or only a total for several keys.
    DeleteUnseen,
}

impl Action {
    /// The key's value after the operation, if the operation is possible with the present `value`.
    fn apply(self, value: Option<i64>) -> Option<Option<i64>> {
        match self {
            Self::Read(found) => (found == value).then_some(value),
            Self::Write(written) => Some(Some(written)),
            Self::Increment(result) => (value.unwrap_or(0) + 1 == result).then_some(Some(result)),
            Self::IncrementUnseen => Some(Some(value.unwrap_or(0) + 1)),
            Self::Delete(existed) => (existed == value.is_some()).then_some(None),
            Self::DeleteUnseen => Some(None),
        }
    }
}

/// One operation on one key.
///
/// A client's operations take effect in the order in which it has sent them, even if it has sent several at once (a
/// pipeline). Operations with the same call time are ordered by their position in the history.
///
/// Reads are the exception: a read may take effect after later operations of its client. This happens if the read's
/// reply is lost and the read is sent again.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The client.
    pub client: usize,
    /// The operation.
    pub action: Action,
    /// When the operation was sent, relative to the start of the history.
    pub called: Duration,
    /// When the reply arrived. `None`: there was none, or the outcome is unknown. Then the operation may have taken
    /// effect at any time after its call, or not at all, and later operations of its client do not wait for it.
    pub returned: Option<Duration>,
}

/// The most operations on one key that may be in flight at once. An operation without a reply stays in flight for ever.
pub const PENDING_OPERATIONS_MAX: usize = u64::BITS as usize;

/// The first operation that is impossible in every order.
#[derive(Clone, Copy, Debug)]
pub struct Violation(pub Operation);

/// One candidate state of the search: a bit for each in-flight operation that has already taken effect, and the key's
/// value.
type SearchState = (u64, Option<i64>);

/// An operation that was called and has not returned yet.
struct PendingOperation<'h> {
    operation: &'h Operation,
    /// The operation's bit in a `SearchState`.
    bit: u64,
    /// The `SearchState` bits of the same client's earlier writes that are still in flight. They must take effect
    /// first.
    behind: u64,
}

/// Searches for a possible order. The key does not exist at the start.
///
/// # Errors
/// The history is not linearizable.
///
/// # Panics
/// If more than `PENDING_OPERATIONS_MAX` operations are open at the same time.
pub fn check(history: &[Operation]) -> Result<(), Violation> {
    check_with_deadlines(history, |_| None)
}

/// As [`check`], but an operation takes no effect after the time that `deadline_of` returns for it. That time must not
/// be before the operation's call.
///
/// # Errors
/// The history is not linearizable.
pub fn check_with_deadlines(
    history: &[Operation],
    deadline_of: impl Fn(&Operation) -> Option<Duration>,
) -> Result<(), Violation> {
    let mut events: Vec<(Duration, bool, usize, &Operation)> = Vec::new();
    for (index, operation) in history.iter().enumerate() {
        events.push((operation.called, false, index, operation));
        let end = operation.returned.into_iter().chain(deadline_of(operation)).min();
        events.extend(end.map(|end| (end, true, index, operation)));
    }
    // At equal times, sort calls before returns, so that such operations count as concurrent.
    events.sort_by_key(|(at, is_return, index, _)| (*at, *is_return, *index));

    let mut states: HashSet<SearchState> = HashSet::from([(0, None)]);
    let mut open: BTreeMap<usize, PendingOperation<'_>> = BTreeMap::new();
    for (_, is_return, index, operation) in events {
        if !is_return {
            let mut opened = PendingOperation::new(operation, open.values());
            if operation.returned.is_none() && deadline_of(operation).is_none() {
                opened.behind |= bits_of_equal_unanswered(operation.action, &open);
            }
            open.insert(index, opened);
            continue;
        }

        let Some(PendingOperation { bit, .. }) = open.get(&index) else { continue };
        let bit = *bit;
        let is_optional = operation.returned.is_none();
        states =
            reachable_states(states, &open).into_iter().filter(|(done, _)| is_optional || done & bit != 0).collect();
        states = states.into_iter().map(|(done, value)| (done & !bit, value)).collect();

        open.remove(&index);
        open.values_mut().for_each(|other| other.behind &= !bit);
        if states.is_empty() {
            return Err(Violation(*operation));
        }
    }
    Ok(())
}

/// The operations without a reply that could stand in for a new one with this action. The search uses them first,
/// instead of trying each subset.
fn bits_of_equal_unanswered(action: Action, open: &BTreeMap<usize, PendingOperation<'_>>) -> u64 {
    let equal = || open.values().filter(|other| other.operation.returned.is_none() && other.operation.action == action);
    let bits: u64 = equal().map(|other| other.bit).sum();

    let waits_for_its_pipeline = equal().any(|other| other.behind & !bits != 0);
    if waits_for_its_pipeline { 0 } else { bits }
}

impl<'h> PendingOperation<'h> {
    fn new<'o>(operation: &'h Operation, open: impl Iterator<Item = &'o PendingOperation<'h>>) -> Self
    where
        'h: 'o,
    {
        let mut used = 0;
        let mut behind = 0;
        for other in open {
            used |= other.bit;
            let is_read = matches!(other.operation.action, Action::Read(_));
            if other.operation.client == operation.client && other.operation.returned.is_some() && !is_read {
                behind |= other.bit;
            }
        }

        assert!(used != u64::MAX, "more than {PENDING_OPERATIONS_MAX} operations of one key are open");
        Self { operation, bit: 1 << used.trailing_ones(), behind }
    }

    fn may_take_effect(&self, done: u64) -> bool {
        done & self.bit == 0 && done & self.behind == self.behind
    }
}

/// Marks all in-flight reads that returned the current value as done. A read changes nothing, so the search need not
/// also try orders in which it runs later.
fn apply_matching_reads((mut done, value): SearchState, open: &BTreeMap<usize, PendingOperation<'_>>) -> SearchState {
    let sees = |open: &PendingOperation<'_>| open.operation.action == Action::Read(value);
    while let Some(read) = open.values().find(|open| open.may_take_effect(done) && sees(open)) {
        done |= read.bit;
    }
    (done, value)
}

/// All states that result from `states` if any of the in-flight operations take effect, in any order. A state is left
/// out if it only has used more operations without a reply than another, which can still use them.
fn reachable_states(
    states: HashSet<SearchState>,
    open: &BTreeMap<usize, PendingOperation<'_>>,
) -> HashSet<SearchState> {
    let unanswered: u64 = open.values().filter(|open| open.operation.returned.is_none()).map(|open| open.bit).sum();
    let mut unseen = VecDeque::from_iter(states);
    unseen.make_contiguous().sort_unstable_by_key(|(done, _)| (done & unanswered).count_ones());

    let mut reached = HashSet::new();
    let mut ways: HashMap<SearchState, Vec<u64>> = HashMap::new();
    while let Some(state) = unseen.pop_front() {
        let (done, value) = apply_matching_reads(state, open);
        if unanswered != 0 {
            let ways = ways.entry((done & !unanswered, value)).or_default();
            if ways.iter().any(|way| way & !done == 0) {
                continue;
            }
            ways.push(done);
        }

        if reached.insert((done, value)) {
            let possible = open.values().filter(|open| open.may_take_effect(done));
            unseen.extend(possible.filter_map(|open| Some((done | open.bit, open.operation.action.apply(value)?))));
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(client: usize, called_ms: u64, returned_ms: u64, action: Action) -> Operation {
        let called = Duration::from_millis(called_ms);
        let returned = Duration::from_millis(returned_ms);
        Operation { client, action, called, returned: Some(returned) }
    }

    fn unanswered(client: usize, called_ms: u64, action: Action) -> Operation {
        Operation { client, action, called: Duration::from_millis(called_ms), returned: None }
    }

    #[test]
    fn overlapping_operations_may_take_effect_in_any_order() {
        let history = [
            completed(0, 0, 10, Action::Write(1)),
            completed(1, 0, 10, Action::Write(2)),
            completed(2, 11, 12, Action::Read(Some(1))),
            completed(0, 13, 20, Action::Increment(2)),
            completed(1, 14, 15, Action::Read(Some(1))),
            completed(2, 16, 17, Action::Read(Some(2))),
        ];
        assert!(check(&history).is_ok());
    }

    #[test]
    fn read_of_an_older_value_is_detected() {
        let history = [
            completed(0, 0, 1, Action::Write(1)),
            completed(0, 2, 20, Action::Write(2)),
            completed(1, 3, 4, Action::Read(Some(2))),
            completed(1, 5, 6, Action::Read(Some(1))),
        ];
        assert!(matches!(check(&history), Err(Violation(Operation { action: Action::Read(Some(1)), .. }))));
    }

    #[test]
    fn lost_acknowledged_write_is_detected() {
        assert!(check(&[completed(0, 0, 1, Action::Write(1)), completed(1, 2, 3, Action::Read(None))]).is_err());
        assert!(check(&[completed(0, 0, 1, Action::Write(1)), completed(1, 2, 3, Action::Delete(false))]).is_err());
    }

    #[test]
    fn increment_that_was_executed_twice_is_detected() {
        assert!(check(&[completed(0, 0, 1, Action::Increment(1)), completed(1, 2, 3, Action::Increment(3))]).is_err());
    }

    #[test]
    fn write_may_take_effect_long_before_its_reply() {
        let history = [completed(0, 0, 100, Action::Write(1)), completed(1, 1, 2, Action::Read(Some(1)))];
        assert!(check(&history).is_ok());
    }

    #[test]
    fn write_without_a_reply_may_take_effect_once_at_any_time() {
        let read = |called_ms, value| completed(1, called_ms, called_ms + 1, Action::Read(value));
        for reads in [[None, None], [None, Some(1)], [Some(1), Some(1)]] {
            for action in [Action::Write(1), Action::IncrementUnseen] {
                assert!(check(&[unanswered(0, 0, action), read(2, reads[0]), read(4, reads[1])]).is_ok());
            }
        }
        for action in [Action::Write(1), Action::IncrementUnseen] {
            assert!(check(&[unanswered(0, 0, action), read(2, Some(1)), read(4, None)]).is_err());
        }
        assert!(check(&[unanswered(0, 0, Action::IncrementUnseen), read(2, Some(2))]).is_err());
    }

    #[test]
    fn write_without_a_reply_takes_no_effect_after_its_deadline() {
        let deadline_of = |write: &Operation| write.returned.is_none().then_some(Duration::from_millis(1));
        for (existed, found, is_valid) in [(true, None, true), (false, None, true), (false, Some(1), false)] {
            let history = [
                unanswered(0, 0, Action::Write(1)),
                completed(1, 2, 3, Action::Delete(existed)),
                completed(1, 4, 5, Action::Read(found)),
            ];
            assert_eq!(check_with_deadlines(&history, deadline_of).is_ok(), is_valid);
        }
    }

    #[test]
    fn many_writes_without_a_reply_are_checked_in_time() {
        let actions = (1..=20).flat_map(|number| [Action::Write(1_000 * number), Action::IncrementUnseen]);
        let writes = Vec::from_iter((1..).zip(actions).map(|(client, action)| unanswered(client, 0, action)));

        for (found, is_valid) in [(7_020, true), (7_021, false)] {
            let history = [&writes[..], &[completed(0, 1, 2, Action::Read(Some(found)))]].concat();
            assert_eq!(check(&history).is_ok(), is_valid);
        }
    }

    #[test]
    fn pipelined_operations_take_effect_in_order() {
        let pipeline = |seen| {
            [
                completed(0, 0, 10, Action::Write(5)),
                completed(0, 0, 10, Action::Increment(6)),
                completed(0, 0, 10, Action::Read(seen)),
            ]
        };
        assert!(check(&pipeline(Some(6))).is_ok());
        assert!(check(&pipeline(Some(5))).is_err());

        let other = completed(1, 3, 4, Action::Write(8));
        assert!(check(&[pipeline(Some(8)).as_slice(), &[other]].concat()).is_ok());

        let asked_again = [completed(0, 0, 10, Action::Read(Some(5))), completed(0, 0, 10, Action::Write(5))];
        assert!(check(&asked_again).is_ok());
    }

    #[test]
    fn operation_without_a_reply_does_not_delay_later_ones() {
        let history = [
            unanswered(0, 0, Action::Write(5)),
            completed(0, 0, 10, Action::Read(None)),
            completed(1, 11, 12, Action::Read(Some(5))),
        ];
        assert!(check(&history).is_ok());
    }

    #[test]
    fn deletion_without_a_reply_may_have_found_a_key_or_not() {
        for before in [None, Some(1)] {
            let write = before.map(|value| completed(0, 0, 1, Action::Write(value)));
            let rest = [completed(0, 2, 3, Action::DeleteUnseen), completed(0, 4, 5, Action::Read(None))];
            let history: Vec<Operation> = write.into_iter().chain(rest).collect();
            assert!(check(&history).is_ok());
        }
    }
}
