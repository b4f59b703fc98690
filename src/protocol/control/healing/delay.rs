//! Counts the healing delay. It pauses while a guard protects the member, so the nodes of a zone that
//! return one by one, or a node whose maintenance has outlasted its hold, still get all of it.
//!
//! Only the guards on disk space do not pause it. A full cluster takes no writes until it has healed.

use std::collections::BTreeMap;

use coterie_base::{NodeName, SmallMap};

use super::guards::{Facts, Guard, HEARD_MS, check_survivors};

/// While the delay runs, the coordinator asks the other members this often whether they object.
const POLLS_PER_DELAY: u64 = 20;

/// The objection, if any, in the other members' last reports. It holds until the next poll.
#[derive(Default)]
pub(super) struct Poll {
    pub objection: Option<Guard>,
    /// For how long the member had been silent then.
    silent_ms: Option<u64>,
}

impl Poll {
    /// Takes the reports, if the facts have any. Returns whether new ones are wanted.
    pub(super) fn update(&mut self, facts: &Facts<'_>) -> bool {
        // Until then, the others may have heard the member anyway.
        if facts.silent_ms < 2 * HEARD_MS {
            *self = Self::default();
            return false;
        }
        if let Some(reports) = &facts.reports {
            *self = Self {
                objection: check_survivors(facts, reports).err(),
                silent_ms: Some(facts.silent_ms),
            };
        }
        // An objection is polled without a pause, because the delay stands still until a report withdraws it.
        let next = |last: u64| last.saturating_add(facts.policy.after_ms / POLLS_PER_DELAY);
        self.objection.is_some() || self.silent_ms.is_none_or(|last| facts.silent_ms >= next(last))
    }
}

#[derive(Default)]
pub(super) struct Delays(SmallMap<NodeName, Delay>);

#[derive(Clone, Copy)]
struct Delay {
    silent_ms: u64,
    counted_ms: u64,
    /// Whether the delay was running at the last tick.
    was_running: bool,
}

impl Delays {
    /// Takes how long each unreachable member has been silent, and the one that no guard protects.
    /// Returns how much of that member's silence counts.
    pub(super) fn advance(
        &mut self,
        silent: &BTreeMap<NodeName, u64>,
        exposed: Option<&NodeName>,
    ) -> u64 {
        let advance = |(name, &silent_ms): (&NodeName, &u64)| {
            // A shorter silence means that the member was heard in between, so its count starts over. An interval
            // counts only if no guard protected the member at either end.
            let before = self.0.get(name).copied().filter(|it| it.silent_ms <= silent_ms);
            let before = before.unwrap_or(Delay { silent_ms: 0, counted_ms: 0, was_running: true });
            let is_running = exposed == Some(name);
            let added =
                if is_running && before.was_running { silent_ms - before.silent_ms } else { 0 };
            let counted_ms = before.counted_ms + added;
            (name.clone(), Delay { silent_ms, counted_ms, was_running: is_running })
        };
        self.0 = silent.iter().map(advance).collect();
        exposed.and_then(|name| self.0.get(name)).map_or(0, |it| it.counted_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures::name;

    #[test]
    fn the_delay_pauses_while_a_guard_blocks_and_restarts_when_the_member_is_heard() {
        let (mut delays, dead) = (Delays::default(), name(1));
        let mut advance = |silent_ms, is_exposed: bool| {
            delays.advance(&[(dead.clone(), silent_ms)].into(), is_exposed.then_some(&dead))
        };
        assert_eq!([advance(1, true), advance(5, true)], [1, 5]);
        assert_eq!([advance(6, false), advance(100, true), advance(102, true)], [0, 5, 7]);
        assert_eq!(advance(3, true), 3);
    }
}
