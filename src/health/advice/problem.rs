//! A problem of the cluster, and the ways out of it.

use crate::proto::{Advice, Problem, WayOut};

impl Problem {
    /// Whether the cluster works, and commands pass, if it is left alone.
    #[doc(hidden)]
    pub fn can_wait(self) -> bool {
        matches!(
            self,
            Self::FewCopies | Self::Hold | Self::Healed | Self::Exposed | Self::RolledBack
        )
    }
}

impl Advice {
    pub(super) fn new(problem: Problem, goal: String, ways_out: Vec<WayOut>) -> Option<Self> {
        (!ways_out.is_empty()).then_some(Self { problem: problem.into(), goal, ways_out })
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
    #[doc(hidden)]
    pub fn in_line(&self) -> String {
        self.ways_out.iter().map(|it| it.text.as_str()).collect::<Vec<_>>().join("; or ")
    }
}
