//! The size of a run, and the result of shrinking one.

use std::fmt;
use std::ops::Range;

use crate::observer::violation::Violation;
use crate::story::Story;

/// What is left out of what a seed says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// So many nodes at most.
    pub nodes: Option<usize>,
    /// Only these of what clients want, by number; the others are left undone.
    pub ops: Option<Range<usize>>,
    /// Only these faults of the plan, by their place in it.
    pub faults: Option<Vec<usize>>,
}

/// How large a run is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Nodes.
    pub nodes: usize,
    /// Ops that clients asked for.
    pub ops: usize,
    /// How often clients wanted something: one op, or a read and a write over it.
    pub wanted: usize,
    /// Faults in the plan.
    pub faults: usize,
}

/// A smaller run that fails in the same way.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The seed.
    pub seed: u64,
    /// What was told rather than drawn.
    pub story: Option<Story>,
    /// What was left out.
    pub limits: Limits,
    /// How large it is.
    pub size: Size,
    /// What it violates.
    pub violations: Vec<Violation>,
    /// Runs that it took to find it.
    pub runs: u32,
}

impl fmt::Display for Shrunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, limits, size, .. } = self;
        let Size { nodes, ops, faults, .. } = size;
        writeln!(
            f,
            "shrunk in {} runs to {nodes} nodes, {ops} ops and {faults} faults:",
            self.runs
        )?;
        for violation in &self.violations {
            writeln!(f, "  {violation}")?;
        }
        let story = Story::flag(self.story);
        let limits = limits.flags();
        write!(f, "to reproduce the shrunk run: coterie-sim{story} --seed {seed}{limits} --trace")
    }
}

impl Limits {
    /// The flags that set these limits, each with a space before it.
    pub(crate) fn flags(&self) -> String {
        let nodes = self.nodes.map(|nodes| format!(" --nodes {nodes}"));
        let ops = self.ops.as_ref().map(|ops| format!(" --ops {ops:?}"));
        let faults = self.faults.as_ref().map(|faults| {
            let list: Vec<String> = faults.iter().map(ToString::to_string).collect();
            format!(" --faults {}", if list.is_empty() { "none".into() } else { list.join(",") })
        });
        [nodes, ops, faults].into_iter().flatten().collect()
    }

    /// The size of a cluster that was drawn with `drawn` nodes and needs `least`.
    pub(crate) fn nodes(&self, drawn: usize, least: u8) -> usize {
        self.nodes.unwrap_or(drawn).clamp(least.into(), drawn)
    }

    pub(crate) fn keeps_fault(&self, number: usize) -> bool {
        self.faults.as_ref().is_none_or(|kept| kept.contains(&number))
    }
}
