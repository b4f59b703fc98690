//! Remembers *runs*: long key ranges that hold only tombstones, so that listings can skip them.
//!
//! Invariant: no register exists in a run. A register exists only once the proposer's own copy is durable, and that
//! splits its run. Runs end with their term, and forgetting one only costs time.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::model::register::RegisterKey;
use crate::model::{Direction, RangeScan, just_after};

const RUNS_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct DeletedRuns {
    /// They neither overlap nor touch. The one that was learned last is at the back.
    runs: VecDeque<Run>,
    /// The registers that have been stored since the running turn began. Its listings may have missed them.
    stored: BTreeSet<RegisterKey>,
}

/// Stored keys that name no existing register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub keys: Range<Bytes>,
    /// From the first tombstone to the last. A part without any is not worth remembering.
    pub deleted: Range<Bytes>,
}

impl DeletedRuns {
    pub fn begin_turn(&mut self) {
        self.stored.clear();
    }

    pub fn contain(&self, key: &RegisterKey) -> bool {
        self.runs.iter().any(|run| run.keys.contains(key.stored().bytes()))
    }

    pub fn was_stored(&self, key: &RegisterKey) -> bool {
        self.stored.contains(key)
    }

    /// The proposer's copy of a register that exists has become durable.
    pub fn on_stored(&mut self, key: RegisterKey, is_listing: bool) {
        split(&mut self.runs, key.stored().bytes());
        if is_listing {
            self.stored.insert(key);
        }
    }

    /// Moves the start of a scan past the run that it lies in.
    pub fn skip(&self, RangeScan { keys, direction, .. }: &mut RangeScan) {
        for Run { keys: run, .. } in &self.runs {
            match direction {
                Direction::Forward if run.contains(&keys.start) => keys.start = run.end.clone(),
                Direction::Backward if run.start < keys.end && keys.end <= run.end => {
                    keys.end = run.start.clone();
                }
                Direction::Forward | Direction::Backward => {}
            }
        }
    }

    /// Adds a run with `deleted` tombstones. One with fewer than `deleted_min` only extends a known run.
    pub fn learn(&mut self, mut new: Run, deleted: usize, deleted_min: usize) {
        let known = self.runs.len();
        self.runs.retain(|run| {
            let is_apart = run.keys.end < new.keys.start || new.keys.end < run.keys.start;
            if !is_apart {
                new = Run {
                    keys: hull(&new.keys, &run.keys),
                    deleted: hull(&new.deleted, &run.deleted),
                };
            }
            is_apart
        });
        if deleted >= deleted_min || self.runs.len() < known {
            self.runs.push_back(new);
            // The listing may have missed registers that were stored meanwhile, and a run would hide them.
            self.stored.iter().for_each(|key| split(&mut self.runs, key.stored().bytes()));
            self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
        }
    }
}

pub fn hull(a: &Range<Bytes>, b: &Range<Bytes>) -> Range<Bytes> {
    a.start.clone().min(b.start.clone())..a.end.clone().max(b.end.clone())
}

fn split(runs: &mut VecDeque<Run>, key: &Bytes) {
    let Some(at) = runs.iter().position(|run| run.keys.contains(key)) else { return };
    let Some(Run { keys, deleted }) = runs.remove(at) else { return };
    for keys in [keys.start..Bytes::copy_from_slice(key), just_after(key)..keys.end] {
        let start = deleted.start.clone().max(keys.start.clone());
        let deleted = start..deleted.end.clone().min(keys.end.clone());
        if !deleted.is_empty() && runs.len() < RUNS_MAX {
            runs.insert(at, Run { keys, deleted });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> RegisterKey {
        RegisterKey::new(name.as_bytes()).unwrap()
    }

    fn range(start: &str, end: &str) -> Range<Bytes> {
        key(start).stored().bytes().clone()..key(end).stored().bytes().clone()
    }

    fn run(start: &str, first: &str, end: &str) -> Run {
        Run { keys: range(start, end), deleted: range(first, end) }
    }

    fn rest(runs: &DeletedRuns, keys: Range<Bytes>, direction: Direction) -> Range<Bytes> {
        let mut scan = RangeScan { keys, direction, count_max: 1, bytes_max: 1 };
        runs.skip(&mut scan);
        scan.keys
    }

    #[test]
    fn a_scan_skips_the_run_in_which_it_starts_and_a_short_run_only_extends_a_known_one() {
        let mut runs = DeletedRuns::default();
        runs.learn(run("b", "c", "f"), 2, 2);
        runs.learn(run("f", "f", "g"), 1, 2);
        runs.learn(run("x", "x", "z"), 1, 2);
        assert_eq!(rest(&runs, range("b", "z"), Direction::Forward), range("g", "z"));
        assert_eq!(rest(&runs, range("a", "g"), Direction::Backward), range("a", "b"));
        assert_eq!(rest(&runs, range("a", "z"), Direction::Forward), range("a", "z"));
        assert_eq!(rest(&runs, range("a", "z"), Direction::Backward), range("a", "z"));
    }

    #[test]
    fn no_run_hides_a_register_that_is_stored_after_or_during_its_listing() {
        let mut runs = DeletedRuns::default();
        runs.on_stored(key("m"), true);
        runs.learn(run("a", "c", "z"), 2, 2);
        runs.on_stored(key("q"), false);
        runs.on_stored(key("b"), false);
        let hidden = ["a", "b", "c", "m", "n", "q", "r"].map(|name| runs.contain(&key(name)));
        assert_eq!(hidden, [false, false, true, false, true, false, true]);
    }
}
