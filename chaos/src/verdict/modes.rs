//! How default and sloppy requests for ordinary keys fared. Strict requests count as neither.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::checkers::availability_of;
use crate::history::{History, Op};

/// The totals of one mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Mode {
    /// `default` or `sloppy`.
    pub name: &'static str,
    /// Requests that ended while a quorum was up.
    pub requests: usize,
    /// Those that failed on two nodes.
    pub failed: usize,
    /// Those whose first attempt failed on a node that no fault had struck.
    pub failed_once: usize,
    /// Acknowledged writes, with or without a quorum.
    pub acknowledged: usize,
    /// Those that the node reported as unchecked.
    pub unchecked: usize,
    /// Keys that lost an acknowledged write.
    pub lost: usize,
}

impl Mode {
    /// The modes that the run used.
    pub fn all(history: &History, lost: &BTreeSet<&str>) -> Vec<Self> {
        let modes = [("default", false), ("sloppy", true)].into_iter();
        modes.filter_map(|(name, sloppy)| Self::of(history, lost, name, sloppy)).collect()
    }

    /// The totals as the terminal shows them.
    pub fn line(&self) -> String {
        let Self { name, requests, failed, failed_once, acknowledged, unchecked, lost } = self;
        format!(
            "{name:<8} {acknowledged} writes acknowledged ({unchecked} unchecked), \
             {lost} keys lost; {failed} of {requests} requests failed, \
             {failed_once} failed once on a healthy node"
        )
    }

    fn of(
        history: &History,
        lost: &BTreeSet<&str>,
        name: &'static str,
        sloppy: bool,
    ) -> Option<Self> {
        let counts = |op: &Op| op.invoke.sloppy == sloppy && !op.invoke.strict;
        let ops = || history.ops.iter().filter(|op| counts(op));
        let keys: BTreeSet<&str> = ops().map(|op| op.invoke.key.as_str()).collect();
        let answers = || ops().filter(|op| op.writes()).filter_map(Op::answer);
        let found = availability_of(history, counts);
        (!keys.is_empty()).then(|| Self {
            name,
            requests: found.requests,
            failed: found.failed,
            failed_once: found.failed_once,
            acknowledged: answers().count(),
            unchecked: answers().filter(|answer| answer.unchecked == Some(true)).count(),
            lost: keys.iter().filter(|key| lost.contains(**key)).count(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::*;

    #[test]
    fn each_mode_has_its_own_totals() {
        let mut history = history([
            write(0, "set/a", "v", 0, 9),
            failed(1, "set/b", "v", 0, 9),
            unchecked(write(2, "set/sloppy/c", "v", 0, 9)),
            write(3, "session/d", "1", 0, 9),
        ]);
        history.ops[..3].iter_mut().for_each(|op| op.invoke.strict = false);
        let modes = Mode::all(&history, &["set/sloppy/c"].into());
        let totals =
            |it: &Mode| (it.name, [it.requests, it.failed, it.acknowledged, it.unchecked, it.lost]);
        let totals: Vec<_> = modes.iter().map(totals).collect();
        assert_eq!(totals, [("default", [2, 1, 1, 0, 0]), ("sloppy", [1, 0, 1, 1, 1])]);
    }
}
