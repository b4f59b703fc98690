//! Worlds of which a part is told rather than drawn: their cluster, their clients, or what is done to them. The seed
//! decides all the rest: delays, who asks whom when, and what comes first.

use std::fmt;
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::faults::plan::{Cast, Fault, Moves, Plan, Span};
use super::model::clock::Time;
use super::workload::mixed::Workload;
use super::world::ring::Move;
use super::world::state::WorldConfig;

const SECOND: Time = 1_000_000;
/// How long clients and changes are at work, in the nodes' time.
const LENGTH: Time = 60 * SECOND;

/// A case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Story {
    /// [`riak_kv#1754`](https://github.com/basho/riak_kv/issues/1754): five nodes, forty clients that
    /// read, add to and write back ten keys; two nodes join, and leave again. Nearly every run of it lost
    /// acknowledged additions there.
    Riak1754,
    /// Any world, with any faults, in which the ring changes. Its nodes decide about that themselves, so that there are rivals; and
    /// up to three join, so that a partition may keep none of its homes.
    RingChanges,
}

impl Story {
    /// All of them.
    pub const ALL: [Self; 2] = [Self::Riak1754, Self::RingChanges];

    /// What it is called.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Riak1754 => "riak-1754",
            Self::RingChanges => "ring-changes",
        }
    }

    /// What the command that repeats a run says of its story, with a space before it.
    pub(crate) fn flag(story: Option<Self>) -> String {
        story.map(|story| format!(" --story {story}")).unwrap_or_default()
    }

    /// The world of a seed, as the story has it.
    pub(crate) fn stage(self, drawn: WorldConfig) -> WorldConfig {
        let drawn = WorldConfig { control: true, ..drawn };
        match self {
            Self::Riak1754 => {
                let (nodes, founders, replicas, pace) = (7, 5, 3, super::run::runner::PACE);
                WorldConfig { nodes, founders, replicas, pace, auto_join: true, ..drawn }
            }
            Self::RingChanges => {
                let founders = (drawn.founders - 1).max(drawn.replicas.into());
                let joiners = drawn.nodes - drawn.founders + 1;
                WorldConfig { nodes: founders + joiners, founders, ..drawn }
            }
        }
    }

    /// How long clients are at work, in the world's time; none: that is drawn.
    pub(crate) fn length(self, pace: u64) -> Option<Time> {
        (self == Self::Riak1754).then_some(LENGTH / pace)
    }

    /// What they do; none: that is drawn.
    pub(crate) fn workload(self, length: Time) -> Option<Workload> {
        (self == Self::Riak1754).then(|| Workload::add_to_sets(40, 10, 1_000, length))
    }

    pub(crate) fn plan(self, cast: Cast, span: Span, rng: &mut ChaCha8Rng) -> Plan {
        match self {
            Self::Riak1754 => two_come_and_go(span, rng),
            Self::RingChanges => Plan::draw(&Cast { moves: Moves::Always, ..cast }, span, rng),
        }
    }
}

fn two_come_and_go(span: Span, rng: &mut ChaCha8Rng) -> Plan {
    let length = span.heal - span.begin;
    let mut faults = Vec::new();
    for guest in [5, 6] {
        let joins = span.begin + rng.random_range(0..length / 4);
        faults.push((joins, Fault::Start(guest)));
        // The order is given again until it has been carried out: it is refused in mid-change.
        let leaves = span.begin + length / 2 + rng.random_range(0..length / 4);
        let orders = (0..8).map(|again| leaves + again * length / 32);
        faults.extend(orders.map(|at| (at, Fault::Ring(Move::Leave(guest)))));
    }
    Plan::told(faults, span, [5, 6])
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Story {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.map(Self::name).join(", ");
        let story = Self::ALL.into_iter().find(|story| story.name() == text);
        story.ok_or_else(|| format!("unknown story; the stories are: {known}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{FaultKind, RunOptions, run, run_many};

    /// Few enough for a test that runs with every change.
    const SEEDS: u64 = 12;

    #[test]
    fn two_nodes_join_and_leave_under_forty_clients_and_no_addition_is_lost() {
        let options = RunOptions { story: Some(Story::Riak1754), ..RunOptions::default() };
        let summary = run_many(0, SEEDS, 2, &options, &|_, _| {});
        assert!(summary.failures.is_empty(), "{summary}");
        let faults = &summary.stats.faults;
        let (joins, leaves) = (faults.of(FaultKind::Join), faults.of(FaultKind::Leave));
        assert!(joins >= 2 * SEEDS && leaves >= 2 * SEEDS, "{joins} joins, {leaves} leaves");
        assert!(summary.stats.acknowledged > 300 * SEEDS, "{summary}");
    }

    /// A node that had left came back empty, and read the first version; another had not heard yet that it had left.
    #[test]
    fn a_new_disk_is_not_held_to_what_its_predecessor_has_read() {
        assert_ring_seed_passes(12_156);
    }

    /// Each exchange that had waited for it was begun all the same, and timed out four times.
    #[test]
    fn a_rebuilding_does_not_wait_for_a_home_that_has_left() {
        assert_ring_seed_passes(17_248);
    }

    /// The world's operator drew a node that waited to join, each time, and was refused.
    #[test]
    fn a_removal_that_is_waited_for_is_ordered_from_a_member() {
        assert_ring_seed_passes(888);
    }

    /// A last read met homes that had collected a record and one that had not yet, and repaired some of them.
    #[test]
    fn a_dead_record_that_a_read_brings_back_is_left_to_comparisons() {
        assert_ring_seed_passes(16_063);
    }

    #[test]
    fn rings_change_under_all_other_faults_and_nothing_is_lost() {
        let options = RunOptions { story: Some(Story::RingChanges), ..RunOptions::default() };
        let summary = run_many(0, 4 * SEEDS, 2, &options, &|_, _| {});
        assert!(summary.failures.is_empty(), "{summary}");
        for kind in [FaultKind::Join, FaultKind::Leave, FaultKind::Midway] {
            assert!(summary.stats.faults.of(kind) >= SEEDS / 2, "too few of {kind:?}: {summary}");
        }
    }

    #[track_caller]
    fn assert_ring_seed_passes(seed: u64) {
        let options = RunOptions { story: Some(Story::RingChanges), ..RunOptions::default() };
        let report = run(seed, &options);
        assert!(report.violations.is_empty(), "{report}");
    }
}
