//! Turns the records that a [`Query`](super::query::Query) has read into deletes, and their outcomes
//! into one result.
//!
//! Each delete carries the context of that read. However late it is forwarded, retried or handed off,
//! it therefore removes no write that started after the read. It yields, so such a write causes no conflict.
//! The client's deadline keeps a delayed read from deleting anything.

use coterie_base::{Key, Mono, RequestId, Wall};

use super::op::{Action, Failure, Op, Outcome, Put};
use super::quorum::Consistency;
use super::record::Record;

/// The delete for a record, unless readers see no value in it.
pub fn delete_of(
    key: Key,
    record: &Record,
    now: Wall,
    consistency: Consistency,
    request: RequestId,
    start_by: Option<Mono>,
) -> Option<Op> {
    if record.shown(now).is_empty() {
        return None;
    }
    let context = Some(record.context());
    let action = Action::Put(Put {
        context,
        request: Some(request),
        yields: true,
        start_by,
        ..Put::default()
    });
    Some(Op { key, consistency, strict: false, sloppy: false, action })
}

/// The first failure among the outcomes of the deletes. It may have been applied if any delete may.
pub fn failure_of<'a>(outcomes: impl IntoIterator<Item = &'a Outcome>) -> Option<Failure> {
    let mut first = None;
    let mut maybe_applied = false;
    for outcome in outcomes {
        match outcome {
            Outcome::Failed(failure) => {
                first.get_or_insert(failure);
                maybe_applied |= failure.maybe_applied;
            }
            Outcome::Written(_) | Outcome::Read(_) => maybe_applied = true,
        }
    }
    Some(Failure { maybe_applied, ..first?.clone() })
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Stamp};

    use super::*;
    use crate::model::op::{Reason, Receipt};
    use crate::model::record::Seen;

    #[test]
    fn a_failure_has_a_known_outcome_only_if_no_delete_may_have_been_applied() {
        let written = Outcome::Written(Receipt {
            dot: Dot::new(Actor(1), Stamp(1)),
            seen: Seen::default(),
            partial: false,
            homes: vec![],
            hints: vec![],
            placement: 1,
            unchecked: false,
        });
        let refusal = Failure::before(Reason::Overloaded);
        let refused = Outcome::Failed(refusal.clone());
        let unknown = Outcome::Failed(Failure { maybe_applied: true, ..refusal });
        let maybe_applied = |outcomes: [&Outcome; 2]| Some(failure_of(outcomes)?.maybe_applied);
        assert_eq!(maybe_applied([&written, &written]), None);
        assert_eq!(maybe_applied([&refused, &refused]), Some(false));
        assert_eq!(maybe_applied([&refused, &written]), Some(true));
        assert_eq!(maybe_applied([&refused, &unknown]), Some(true));
    }
}
