//! What an operator can do about each problem of the cluster.
//!
//! A way out is offered only if the guards would pass after it. So nothing here has rules of its own: it
//! tries each act on the [`Situation`](crate::protocol::control::Situation), with the functions that
//! commands, joins and healing decide by. The simulated operator (`sim/operator`) follows this advice.

mod absent;
mod growth;
mod known;
mod space;
mod way_out;

use serde::{Deserialize, Serialize};

pub(crate) use self::absent::without_ring;
pub(crate) use self::known::Known;
pub(crate) use self::space::{for_change, for_exposure};
pub(crate) use self::way_out::{Act, WayOut};
use crate::types::NodeName;

/// A problem, and the ways out of it. Any one of them leads on.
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
    fn new(problem: Problem, goal: String, ways_out: Vec<WayOut>) -> Option<Self> {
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

/// The advice on what is wrong now, most urgent first.
pub(crate) fn advise(known: &Known<'_>) -> Vec<Advice> {
    let all = [
        absent::cut_off(known),
        absent::blocking_removal(known),
        absent::down(known),
        growth::joining(known),
        space::shortage(known),
        growth::few_copies(known),
        hold(known),
        healed(known),
    ];
    all.into_iter().flatten().collect()
}

/// While a member is down, the advice on that one says whether a resume would help.
fn hold(known: &Known<'_>) -> Option<Advice> {
    let is_idle = known.healing.hold_ms > 0 && known.situation.down.is_empty();
    let ways = is_idle.then(WayOut::resume).into_iter().collect();
    Advice::new(Problem::Hold, "To end the hold".to_owned(), ways)
}

fn healed(known: &Known<'_>) -> Option<Advice> {
    let removed = known.healing.removed.iter().filter_map(|it| NodeName::new(&it.name).ok());
    let gone: Vec<NodeName> = removed
        .filter(|name| known.view.nodes.iter().all(|it| it.member().name != name.as_str()))
        .collect();
    if gone.is_empty() || !known.membership.has_majority {
        return None;
    }
    let ways = vec![WayOut::start(&gone), WayOut::resume().followed_by("to accept the removal")];
    Advice::new(
        Problem::Healed,
        format!("To settle the removal of {}", way_out::listed(&gone)),
        ways,
    )
}
