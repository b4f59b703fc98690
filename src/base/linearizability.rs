//! Checks that the history of one register is linearizable. It sees only what clients see.
//!
//! The search is Lowe's just-in-time linearization (*Testing for linearizability*, 2017). It keeps every
//! configuration that can explain the history so far: a state, and the running calls that have already
//! taken effect. When a call ends, each configuration is extended until it includes that call.
//!
//! Beyond the sequential behavior, it checks that versions rise, that no value expires early, and that
//! a write with an unknown outcome never takes effect after it is settled. Such a write is *settled* by the first
//! answered call that begins after its `end`: it takes effect before that call, or never.
//!
//! The simulator and the chaos harness judge the store with it, so it imports nothing from the store.

use std::collections::{BTreeMap, VecDeque};

/// Configurations that one step may visit before the history counts as undecided.
const VISITS_MAX: usize = 250_000;

/// One request. Leave out those that failed with a known outcome, and reads that failed.
#[derive(Clone, Debug)]
pub struct Call {
    pub begin: u64,
    /// When the answer arrived. Without one, the time from which the next answered call settles it.
    pub end: u64,
    pub input: Input,
    /// `None` if the outcome is unknown.
    pub output: Option<Output>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    Read,
    Write(Change, Option<Condition>),
}

/// A `ttl` is the least time that the value must live, in the unit of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Set { value: Vec<u8>, ttl: Option<u64> },
    Delete,
    Increment(i64),
    Expire { ttl: Option<u64> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Exists(bool),
    Version(u64),
    Value(Vec<u8>),
}

/// Version 0 means that the register does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// The call changed nothing, and saw this.
    Saw { version: u64, value: Vec<u8> },
    /// The call changed the register. `value` is the new one, if the answer has it.
    Wrote { version: u64, value: Option<Vec<u8>> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryVerdict {
    Linearizable,
    /// No order explains the history up to the end of the call with this index.
    Violated(usize),
    /// The search gave up.
    Undecided,
}

/// What is known of a register at one point of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KnownRegister {
    value: Option<Vec<u8>>,
    /// `None` after an unknown write, until a call shows it.
    version: Option<u64>,
    /// The highest version so far. `None` if the answers carry no versions.
    floor: Option<u64>,
    /// From when the value may have expired.
    expires: Option<u64>,
}

/// A set of running calls, by their slots.
type Slots = u128;

/// For each state and set of answered calls, the sets of unknown writes that lead to it. A superset is
/// left out, because a write that has not taken effect yet can do so later, or never.
#[derive(Default)]
struct Configurations(BTreeMap<(KnownRegister, Slots), Vec<Slots>>);

struct Search<'a> {
    calls: &'a [Call],
    /// When each call must have taken effect, if it ever does.
    ends: Vec<u64>,
    /// The index of the running call in each slot.
    running: Vec<Option<usize>>,
}

/// Judges the calls on a register that did not exist before them.
pub fn check(calls: &[Call]) -> HistoryVerdict {
    check_from(calls, Some(0))
}

/// Like [`check`], for answers that carry no versions. They give 1 for a register that exists.
pub fn check_unversioned(calls: &[Call]) -> HistoryVerdict {
    check_from(calls, None)
}

fn check_from(calls: &[Call], floor: Option<u64>) -> HistoryVerdict {
    let mut answered: Vec<u64> =
        calls.iter().filter(|it| it.output.is_some()).map(|it| it.begin).collect();
    answered.sort_unstable();
    // An unknown write ends just before the call that settles it begins. If there is none, it never ends.
    let end = |call: &Call| match call.output {
        Some(_) => call.end,
        None => answered
            .get(answered.partition_point(|&at| at <= call.end))
            .map_or(u64::MAX, |at| at - 1),
    };
    let mut search = Search { calls, ends: calls.iter().map(end).collect(), running: Vec::new() };
    // A call that begins as another ends is concurrent with it.
    let events =
        (0..calls.len()).flat_map(|at| [(calls[at].begin, false, at), (search.ends[at], true, at)]);
    let mut events: Vec<_> = events.filter(|event| event.0 < u64::MAX).collect();
    events.sort_unstable();
    let mut configurations = Configurations::default();
    configurations.insert(&KnownRegister { floor, ..KnownRegister::unused() }, 0, 0);
    for (now, is_end, at) in events {
        // An end looks for the call's own slot, and a beginning for a free one. A slot is a bit position in `Slots`.
        let wanted = is_end.then_some(at);
        let slot =
            search.running.iter().position(|it| *it == wanted).unwrap_or(search.running.len());
        if slot >= Slots::BITS as usize {
            return HistoryVerdict::Undecided;
        }
        search.running.resize(search.running.len().max(slot + 1), None);
        if is_end {
            let Some(next) = search.finish(configurations, slot, now) else {
                return HistoryVerdict::Undecided;
            };
            if next.0.is_empty() {
                return HistoryVerdict::Violated(at);
            }
            configurations = next;
        }
        search.running[slot] = (!is_end).then_some(at);
    }
    HistoryVerdict::Linearizable
}

impl Search<'_> {
    /// The configurations in which the call in `slot` is over. `None` if there are too many.
    fn finish(&self, from: Configurations, slot: usize, now: u64) -> Option<Configurations> {
        let (bit, mut seen, mut done) =
            (1 << slot, Configurations::default(), Configurations::default());
        // A write with an unknown outcome may end without having taken effect.
        let is_optional = self.running[slot].is_some_and(|at| self.calls[at].output.is_none());
        let mut queue = VecDeque::new();
        for ((state, answered), sets) in from.0 {
            queue.extend(sets.into_iter().map(|unknown| (state.clone(), answered, unknown)));
        }
        for _ in 0..VISITS_MAX {
            let Some((state, mut answered, unknown)) = queue.pop_front() else { return Some(done) };
            // A call that fits the state and leaves it as it is can only gain from going first.
            for (other, at) in self.pending(answered) {
                let call = &self.calls[at];
                if matches!(call.output, Some(Output::Saw { .. }))
                    && state.after(call).as_ref() == Some(&state)
                {
                    answered |= 1 << other;
                }
            }
            if !seen.insert(&state, answered, unknown) {
                continue;
            }
            let has_run = (answered | unknown) & bit != 0;
            if has_run || is_optional {
                done.insert(&state, answered & !bit, unknown & !bit);
            }
            if has_run {
                continue;
            }
            if state.may_expire_by(now) {
                queue.push_back((state.absent(), answered, unknown));
            }
            let used = answered | unknown;
            for (other, at) in self.pending(used).filter(|&(_, at)| self.is_next(at, used)) {
                let Some(next) = state.after(&self.calls[at]) else { continue };
                queue.push_back(match self.calls[at].output {
                    Some(_) => (next, answered | 1 << other, unknown),
                    None => (next, answered, unknown | 1 << other),
                });
            }
        }
        None
    }

    /// The slots and indexes of the running calls that are not in `used`.
    fn pending(&self, used: Slots) -> impl Iterator<Item = (usize, usize)> {
        let running = self.running.iter().enumerate().filter_map(|(slot, at)| Some((slot, (*at)?)));
        running.filter(move |(slot, _)| used & 1 << slot == 0)
    }

    /// False if another pending call must go first, or can do the same and ends sooner.
    fn is_next(&self, at: usize, used: Slots) -> bool {
        let call = &self.calls[at];
        // Versions rise, so of two answered writes the one with the lower version goes first. A delete answers with 0,
        // which says nothing about its order.
        !self.pending(used).any(|(_, other)| match (&call.output, &self.calls[other].output) {
            (Some(Output::Wrote { version, .. }), Some(Output::Wrote { version: first, .. })) => {
                (1..*version).contains(first)
            }
            (None, None) => {
                matches!(call.input, Input::Write(Change::Increment(_) | Change::Delete, _))
                    && self.calls[other].input == call.input
                    && (self.ends[other], other) < (self.ends[at], at)
            }
            _ => false,
        })
    }
}

impl Configurations {
    /// Returns false if an existing configuration can do all that this one can.
    fn insert(&mut self, state: &KnownRegister, answered: Slots, unknown: Slots) -> bool {
        let sets = self.0.entry((state.clone(), answered)).or_default();
        if sets.iter().any(|set| set & unknown == *set) {
            return false;
        }
        sets.retain(|set| set & unknown != unknown);
        sets.push(unknown);
        true
    }
}

impl KnownRegister {
    /// A register that has never existed.
    pub fn unused() -> Self {
        Self { version: Some(0), floor: Some(0), ..Self::default() }
    }

    pub fn may_expire_by(&self, now: u64) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }

    /// Whether this state or a later one can have this version.
    pub fn may_reach(&self, version: u64) -> bool {
        version == 0 || self.version == Some(version) || self.floor < Some(version)
    }

    pub fn meets(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Exists(exists) => self.value.is_some() == *exists,
            Condition::Version(version) => self.version == Some(*version),
            Condition::Value(value) => self.value.as_ref() == Some(value),
        }
    }

    /// Whether it is a counter within these bounds. An absent one is 0.
    pub fn is_within(&self, least: i64, most: i64) -> bool {
        let text = std::str::from_utf8(self.value.as_deref().unwrap_or(b"0"));
        text.ok().and_then(|it| it.parse().ok()).is_some_and(|it| (least..=most).contains(&it))
    }

    #[must_use]
    pub fn absent(&self) -> Self {
        Self { value: None, version: Some(0), floor: self.floor, expires: None }
    }

    /// The state after a call, if it can take effect now with its output.
    pub fn after(&self, call: &Call) -> Option<Self> {
        match (self.written_by(call), &call.output) {
            (written, None) => written,
            (None, Some(Output::Saw { version, value })) => {
                self.clone().shown(*version, Some(value))
            }
            (Some(written), Some(Output::Wrote { version, value })) => {
                written.shown(*version, value.as_ref())
            }
            (None, Some(Output::Wrote { .. })) | (Some(_), Some(Output::Saw { .. })) => None,
        }
    }

    /// The same state with its version known, if it can have shown this version and value.
    /// A version that was not known yet must be above every earlier one.
    fn shown(self, version: u64, value: Option<&Vec<u8>>) -> Option<Self> {
        let fits = self.version.map_or(version > self.floor.unwrap_or(0), |known| known == version)
            && value.is_none_or(|value| self.value.as_deref().unwrap_or_default() == &value[..]);
        let floor = self.floor.map(|floor| floor.max(version));
        fits.then_some(Self { version: Some(version), floor, ..self })
    }

    /// The sequential specification. `None` if the call changes nothing.
    fn written_by(&self, call: &Call) -> Option<Self> {
        let Input::Write(change, condition) = &call.input else { return None };
        if condition.as_ref().is_some_and(|it| !self.meets(it)) {
            return None;
        }
        let expiry = |ttl: &Option<u64>| ttl.map(|ttl| call.begin.saturating_add(ttl));
        let (value, expires) = match (change, &self.value) {
            (Change::Delete | Change::Expire { .. }, None) => return None,
            (Change::Delete, Some(_)) => return Some(self.absent()),
            (Change::Expire { ttl }, Some(value)) | (Change::Set { value, ttl }, _) => {
                (value.clone(), expiry(ttl))
            }
            (Change::Increment(delta), value) => {
                let text = std::str::from_utf8(value.as_deref().unwrap_or(b"0")).ok()?;
                (text.parse::<i64>().ok()?.checked_add(*delta)?.to_string().into(), self.expires)
            }
        };
        Some(Self { value: Some(value), version: None, floor: self.floor, expires })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(value: &str, ttl: Option<u64>) -> Input {
        Input::Write(Change::Set { value: value.into(), ttl }, None)
    }

    fn wrote((begin, end): (u64, u64), input: Input, version: u64, value: Option<&str>) -> Call {
        Call {
            begin,
            end,
            input,
            output: Some(Output::Wrote { version, value: value.map(Vec::from) }),
        }
    }

    fn read((begin, end): (u64, u64), version: u64, value: &str) -> Call {
        Call {
            begin,
            end,
            input: Input::Read,
            output: Some(Output::Saw { version, value: value.into() }),
        }
    }

    fn unknown((begin, end): (u64, u64), input: Input) -> Call {
        Call { begin, end, input, output: None }
    }

    const ADD: Input = Input::Write(Change::Increment(1), None);

    #[test]
    fn a_read_may_be_old_only_while_the_write_runs() {
        let write = wrote((1, 5), set("a", None), 7, None);
        assert_eq!(check(&[write.clone(), read((4, 9), 0, "")]), HistoryVerdict::Linearizable);
        assert_eq!(check(&[write.clone(), read((6, 9), 0, "")]), HistoryVerdict::Violated(1));
        assert_eq!(
            check(&[write, read((2, 2), 7, "a"), read((3, 4), 0, "")]),
            HistoryVerdict::Violated(2)
        );
    }

    #[test]
    fn concurrent_increments_and_claims_have_one_order() {
        let adds = |second| [wrote((1, 9), ADD, 1, Some("1")), wrote((1, 8), ADD, 2, Some(second))];
        assert_eq!(check(&adds("2")), HistoryVerdict::Linearizable);
        assert_ne!(check(&adds("1")), HistoryVerdict::Linearizable);
        let claim = |owner: &str, version| {
            let set = Change::Set { value: owner.into(), ttl: None };
            wrote((1, 9), Input::Write(set, Some(Condition::Exists(false))), version, None)
        };
        assert_eq!(check(&[claim("a", 1), claim("b", 2)]), HistoryVerdict::Violated(1));
    }

    #[test]
    fn versions_rise_even_across_a_delete() {
        let delete = wrote((3, 4), Input::Write(Change::Delete, None), 0, None);
        let history = |version| {
            [
                wrote((1, 2), set("a", None), 7, None),
                delete.clone(),
                wrote((5, 6), set("b", None), version, None),
            ]
        };
        assert_eq!(
            [check(&history(8)), check(&history(7))],
            [HistoryVerdict::Linearizable, HistoryVerdict::Violated(2)]
        );
    }

    #[test]
    fn an_unknown_write_runs_at_most_once_and_not_after_it_is_settled() {
        let with = |end, reads: [Call; 2]| check(&[&[unknown((1, end), ADD)], &reads[..]].concat());
        assert_eq!(
            with(2, [read((3, 4), 0, ""), read((5, 6), 0, "")]),
            HistoryVerdict::Linearizable
        );
        assert_eq!(
            with(2, [read((3, 4), 9, "1"), read((5, 6), 9, "1")]),
            HistoryVerdict::Linearizable
        );
        assert_eq!(
            with(4, [read((3, 4), 0, ""), read((5, 6), 9, "1")]),
            HistoryVerdict::Linearizable
        );
        assert_eq!(
            with(2, [read((3, 4), 0, ""), read((5, 6), 9, "1")]),
            HistoryVerdict::Violated(2)
        );
        assert_eq!(
            with(9, [read((3, 4), 8, "1"), read((5, 6), 9, "2")]),
            HistoryVerdict::Violated(2)
        );
    }

    #[test]
    fn a_value_expires_no_sooner_than_its_ttl_and_stays_expired() {
        let write = wrote((1, 2), set("a", Some(10)), 7, None);
        assert_eq!(check(&[write.clone(), read((9, 10), 0, "")]), HistoryVerdict::Violated(1));
        assert_eq!(check(&[write.clone(), read((9, 11), 0, "")]), HistoryVerdict::Linearizable);
        assert_eq!(
            check(&[write, read((9, 11), 0, ""), read((12, 13), 7, "a")]),
            HistoryVerdict::Violated(2)
        );
    }

    #[test]
    #[ignore = "soak: exhausts the search"]
    fn many_equal_unknown_writes_are_decided_and_a_hard_history_is_not_guessed() {
        let history = |delta: fn(i64) -> i64| {
            let add = |n| unknown((1, 2), Input::Write(Change::Increment(delta(n)), None));
            (0..40).map(add).chain([read((3, 4), 9, "33")]).collect::<Vec<_>>()
        };
        assert_eq!(check(&history(|_| 1)), HistoryVerdict::Linearizable);
        assert_eq!(check(&history(|n| 1 << n)), HistoryVerdict::Undecided);
    }
}
