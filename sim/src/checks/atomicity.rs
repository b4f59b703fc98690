//! Checks that the calls on the registers of one slot are linearizable together.
//!
//! It searches for an order of the answered calls, any of the unknown writes, and any expiries that are due.
//! Each register follows the specification in [`linearizability`]. The search is best-first: it prefers
//! orders that explain many answers with few unknown writes, and so rarely turns back in a correct history.

use std::collections::{BTreeMap, BinaryHeap};

use coterie_base::linearizability::{Condition, HistoryVerdict, KnownRegister, Output};
use coterie_base::{ColdSort as _, linearizability};

/// Orders that the search may extend, beyond one for each call, before the history counts as undecided.
const VISITS_MAX: usize = 10_000;

/// One request. Leave out those that failed with a known outcome, and reads that failed.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) begin: u64,
    /// When the answer arrived. Without one, the time from which later answers can settle it.
    pub(super) end: u64,
    pub(super) kind: Kind,
    pub(super) is_answered: bool,
    pub(super) guards: Vec<Guard>,
    /// What it does to each register, by number and in order. It all happens at one instant.
    pub(super) steps: Vec<(usize, linearizability::Call)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Single,
    Transaction,
    Query,
    /// It reads the replicas, not the proposer, so it settles no unknown write.
    Scan,
}

/// A call can take effect only while `holds` says whether all these registers pass their tests.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    pub(super) tests: Vec<(usize, Test)>,
    pub(super) holds: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Test {
    Meets(Condition),
    Within(i64, i64),
    AbsentOr(Vec<u8>),
}

impl Guard {
    fn allows(&self, states: &[KnownRegister]) -> bool {
        let passes = |(register, test): &(usize, Test)| {
            let state = &states[*register];
            match test {
                Test::Meets(condition) => state.meets(condition),
                Test::Within(least, most) => state.is_within(*least, *most),
                Test::AbsentOr(value) => {
                    state.meets(&Condition::Exists(false))
                        || state.meets(&Condition::Value(value.clone()))
                }
            }
        };
        self.tests.iter().all(passes) == self.holds
    }
}

/// The start of an order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Order {
    /// The answered calls in it, minus the unknown ones. The search goes on with the highest.
    score: isize,
    position: Position,
    /// The unknown writes that can still take effect.
    open: Vec<usize>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// The answered calls that have not taken effect. The one that ends first is last.
    pending: Vec<usize>,
    states: Vec<KnownRegister>,
}

/// Judges the calls on so many registers, which did not exist before them.
pub(super) fn check(calls: &[Call], registers: usize) -> HistoryVerdict {
    let (mut pending, open): (Vec<_>, Vec<_>) =
        (0..calls.len()).partition(|&at| calls[at].is_answered);
    pending.cold_sort_by_key(|&at| std::cmp::Reverse(calls[at].end));
    let mut furthest = pending.clone();
    let position = Position { pending, states: vec![KnownRegister::unused(); registers] };
    let mut queue = BinaryHeap::from([Order { score: 0, position, open }]);
    let mut seen = BTreeMap::<Position, Vec<Vec<usize>>>::new();
    for _ in 0..VISITS_MAX + calls.len() {
        let Some(order) = queue.pop() else {
            return HistoryVerdict::Violated(furthest[furthest.len() - 1]);
        };
        let Some(&due) = order.position.pending.last() else { return HistoryVerdict::Linearizable };
        if order.position.pending.len() < furthest.len() {
            furthest.clone_from(&order.position.pending);
        }
        for next in order.extensions(calls, calls[due].end) {
            if !next.position.is_viable(calls) {
                continue;
            }
            // An order with more open writes can do all that this one can.
            let known = seen.entry(next.position.clone()).or_default();
            if !known.iter().any(|open| next.open.iter().all(|it| open.contains(it))) {
                known.push(next.open.clone());
                queue.push(next);
            }
        }
    }
    HistoryVerdict::Undecided
}

impl Order {
    /// The orders that are one step longer. That step must happen by `now`.
    fn extensions(&self, calls: &[Call], now: u64) -> Vec<Self> {
        let Position { pending, states } = &self.position;
        let mut extensions = Vec::new();
        for &at in pending.iter().chain(&self.open).filter(|&&at| calls[at].begin <= now) {
            let Some(next) = self.followed_by(calls, at) else { continue };
            // A call that changes nothing and settles nothing can only gain from going first. The
            // delete of a range has no output for each register, so it might change some if it went later.
            let shows_all = calls[at].steps.iter().all(|(_, step)| step.output.is_some());
            if shows_all && next.position.states == *states && next.open == self.open {
                return vec![next];
            }
            extensions.push(next);
        }
        for (register, state) in states.iter().enumerate().filter(|it| it.1.may_expire_by(now)) {
            let mut next = self.clone();
            next.position.states[register] = state.absent();
            extensions.push(next);
        }
        extensions
    }

    fn followed_by(&self, calls: &[Call], at: usize) -> Option<Self> {
        let call = &calls[at];
        let states = call.run(&self.position.states)?;
        let pending = self.position.pending.iter().copied().filter(|&it| it != at).collect();
        let stays_open = |&it: &usize| it != at && !call.settles(&calls[it]);
        Some(Self {
            score: self.score + if call.is_answered { 1 } else { -1 },
            position: Position { pending, states },
            open: self.open.iter().copied().filter(stays_open).collect(),
        })
    }
}

impl Position {
    /// False if a pending call shows a version that its register has already left behind.
    fn is_viable(&self, calls: &[Call]) -> bool {
        let mut steps = self.pending.iter().flat_map(|&at| &calls[at].steps);
        steps.all(|(register, step)| self.states[*register].may_reach(shown_version(step)))
    }
}

impl Call {
    /// The states after it, if it can take effect now with its outputs.
    fn run(&self, before: &[KnownRegister]) -> Option<Vec<KnownRegister>> {
        if !self.guards.iter().all(|it| it.allows(before)) {
            return None;
        }
        let mut states = before.to_vec();
        for (register, step) in &self.steps {
            match states[*register].after(step) {
                Some(state) => states[*register] = state,
                None if step.output.is_some() => return None,
                None => {}
            }
        }
        (self.is_answered || states != before).then_some(states)
    }

    /// Whether the unknown write takes effect before this call, or never.
    fn settles(&self, unknown: &Self) -> bool {
        let covers = |(register, step): &(usize, linearizability::Call)| {
            // Like a query, the delete of a range can miss an unfinished create.
            *register == unknown.steps[0].0
                && step.output.is_some()
                && (self.kind != Kind::Query || shown_version(step) > 0)
        };
        self.is_answered
            && self.kind != Kind::Scan
            && self.begin > unknown.end
            && (unknown.kind == Kind::Transaction || self.steps.iter().any(covers))
    }
}

fn shown_version(step: &linearizability::Call) -> u64 {
    match step.output {
        Some(Output::Saw { version, .. } | Output::Wrote { version, .. }) => version,
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::linearizability::{Change, Input};

    use super::Kind::{Query, Single, Transaction};
    use super::*;

    type Step = (usize, Input, Option<Output>);

    fn call(kind: Kind, begin: u64, end: u64, steps: &[Step]) -> Call {
        let is_answered = steps[0].2.is_some();
        let step = |(register, input, output): Step| {
            (register, linearizability::Call { begin, end, input, output })
        };
        let steps = steps.iter().cloned().map(step).collect();
        Call { begin, end, kind, is_answered, guards: Vec::new(), steps }
    }

    /// Each version has its own number as the value. Without `is_answered`, the outcome is unknown.
    fn set(register: usize, version: u64, ttl: Option<u64>, is_answered: bool) -> Step {
        let change = Change::Set { value: version.to_string().into(), ttl };
        let output = is_answered.then_some(Output::Wrote { version, value: None });
        (register, Input::Write(change, None), output)
    }

    fn set_both(begin: u64, end: u64, version: u64, is_answered: bool) -> Call {
        call(Transaction, begin, end, &[0, 1].map(|it| set(it, version, None, is_answered)))
    }

    /// A read at one instant, with the version that it saw of each register.
    fn read(kind: Kind, at: u64, versions: &[(usize, u64)]) -> Call {
        let saw = |&(register, version): &(usize, u64)| {
            let value = if version == 0 { Vec::new() } else { version.to_string().into() };
            (register, Input::Read, Some(Output::Saw { version, value }))
        };
        call(kind, at, at, &versions.iter().map(saw).collect::<Vec<_>>())
    }

    fn passes(calls: &[Call]) -> bool {
        let verdict = check(calls, 3);
        assert_ne!(verdict, HistoryVerdict::Undecided);
        verdict == HistoryVerdict::Linearizable
    }

    #[test]
    fn nobody_sees_half_of_a_transaction() {
        for is_answered in [true, false] {
            for (first, second) in [(0, 0), (0, 7), (7, 0), (7, 7)] {
                let write = set_both(1, 9, 7, is_answered);
                let together = [write.clone(), read(Query, 2, &[(0, first), (1, second)])];
                assert_eq!(passes(&together), first == second);
                let apart =
                    [write, read(Single, 2, &[(0, first)]), read(Single, 3, &[(1, second)])];
                assert_eq!(passes(&apart), first <= second);
            }
        }
    }

    #[test]
    fn the_delete_of_a_range_may_follow_a_write_that_began_later() {
        let steps = [0, 1].map(|it| (it, Input::Write(Change::Delete, None), None));
        let delete = |end| Call { is_answered: true, ..call(Transaction, 1, end, &steps) };
        let history =
            |end| [delete(end), set_both(3, 4, 7, true), read(Query, 9, &[(0, 0), (1, 0)])];
        assert!(passes(&history(5)));
        assert!(!passes(&history(2)));
    }

    #[test]
    fn a_read_after_the_answer_shows_the_transaction() {
        let history = |at| [set_both(1, 5, 7, true), read(Transaction, at, &[(0, 0), (1, 0)])];
        assert!(passes(&history(5)));
        assert_eq!(check(&history(6), 2), HistoryVerdict::Violated(1));
    }

    #[test]
    fn two_transactions_cannot_each_find_the_register_of_the_other_absent() {
        for is_answered in [true, false] {
            let claim = |own: usize, other| {
                let guard = Guard {
                    tests: vec![(other, Test::Meets(Condition::Exists(false)))],
                    holds: true,
                };
                let write = call(Transaction, 1, 2, &[set(own, 7 + own as u64, None, is_answered)]);
                Call { guards: vec![guard], ..write }
            };
            let history = |other| [claim(0, 1), claim(1, other), read(Query, 3, &[(0, 7), (1, 8)])];
            assert!(passes(&history(2)) && !passes(&history(0)));
        }
    }

    #[test]
    fn any_later_answer_settles_a_transaction() {
        let history = |end| {
            let (other, before) = (read(Single, 3, &[(2, 0)]), read(Single, 2, &[(0, 0)]));
            let write = call(Single, 4, 4, &[set(1, 6, None, true)]);
            [set_both(1, end, 7, false), before, other, write, read(Query, 5, &[(0, 7), (1, 7)])]
        };
        assert!(passes(&history(4)) && !passes(&history(2)));
        let late = |end| {
            [set_both(1, end, 7, false), read(Query, 3, &[(0, 0)]), read(Single, 4, &[(1, 7)])]
        };
        assert!(passes(&late(3)) && !passes(&late(2)));
    }

    #[test]
    fn a_single_write_is_settled_only_by_an_answer_that_covers_its_register() {
        let surfaces_after = |between: Call| {
            let old = call(Single, 0, 0, &[set(1, 5, None, true)]);
            let unknown = [0, 1].map(|it| call(Single, 1, 2, &[set(it, 7, None, false)]));
            let last = read(Transaction, 4, &[(0, 7), (1, 7)]);
            passes(&[&unknown[..], &[old, between, last]].concat())
        };
        assert!(surfaces_after(read(Transaction, 3, &[(2, 0)])));
        assert!(surfaces_after(read(Query, 3, &[(0, 0)])));
        assert!(!surfaces_after(read(Query, 3, &[(1, 5)])));
        assert!(!surfaces_after(read(Transaction, 3, &[(0, 0)])));
    }

    #[test]
    fn a_value_expires_no_sooner_than_its_ttl() {
        let write = call(Transaction, 1, 2, &[set(0, 7, Some(10), true), set(1, 7, None, true)]);
        let history = |at| [write.clone(), read(Query, at, &[(0, 0), (1, 7)])];
        assert!(passes(&history(11)) && !passes(&history(10)));
    }

    #[test]
    fn many_unknown_writes_are_decided_and_a_hard_history_is_not_guessed() {
        let sets = (1..40).map(|version| set_both(1, u64::MAX, version, false));
        let reads = [9, 20, 33].map(|version| read(Query, version, &[(0, version), (1, version)]));
        assert!(passes(&sets.chain(reads).collect::<Vec<_>>()));
        let add = |bit: u8| (0, Input::Write(Change::Increment(2 << bit), None), None);
        let adds = (0..16).map(|bit| call(Transaction, 1, 2, &[add(bit)]));
        let history: Vec<_> = adds.chain([read(Single, 3, &[(0, 33)])]).collect();
        assert_eq!(check(&history, 1), HistoryVerdict::Undecided);
    }
}
