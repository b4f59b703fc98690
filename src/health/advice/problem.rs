//! A problem of the cluster, and the ways out of it.

use serde::{Deserialize, Serialize};

use super::way_out::WayOut;

/// Any one of its ways out leads on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Advice {
    pub problem: Problem,
    /// What they achieve, as the start of a sentence.
    pub goal: String,
    /// Those that can lose data come last.
    pub ways_out: Vec<WayOut>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Problem {
    CutOff,
    BlockingRemoval,
    Down,
    Joining,
    DiskSpace,
    /// There are fewer members than the replication factor.
    FewCopies,
    Hold,
    /// Healing has removed a member.
    Healed,
    /// Healing could not replace some member, if it failed.
    Exposed,
    /// Reported by a later build.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Problem {
    /// Whether the cluster works, and commands pass, if it is left alone.
    pub(crate) fn can_wait(self) -> bool {
        matches!(self, Self::FewCopies | Self::Hold | Self::Healed | Self::Exposed)
    }
}

impl Advice {
    pub(super) fn new(problem: Problem, goal: String, ways_out: Vec<WayOut>) -> Option<Self> {
        (!ways_out.is_empty()).then_some(Self { problem, goal, ways_out })
    }

    /// A sentence, or a list with a heading.
    pub(crate) fn lines(&self) -> Vec<String> {
        if let [only] = &self.ways_out[..] {
            return vec![format!("{}, {}.", self.goal, only.text)];
        }
        let items = self.ways_out.iter().map(|it| format!("  - {}", it.text));
        std::iter::once(format!("{}, do one of these:", self.goal)).chain(items).collect()
    }

    /// The ways out as the end of a sentence.
    pub(crate) fn in_line(&self) -> String {
        self.ways_out.iter().map(|it| it.text.as_str()).collect::<Vec<_>>().join("; or ")
    }
}
