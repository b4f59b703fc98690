//! Worlds of which a part is told rather than drawn: their cluster, their clients, or what is done to them. The seed
//! decides all the rest: delays, who asks whom when, and what comes first.

use std::fmt;
use std::str::FromStr;

use rand::RngExt;
use rand::rngs::ChaCha8Rng;

use super::faults::inject::Fault;
use super::faults::plan::{Cast, Moves, Plan, Span};
use super::model::clock::{PACE, SECOND, Time};
use super::model::ring::Move;
use super::workload::mixed::Workload;
use super::world::state::WorldConfig;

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
    /// up to three join, so that a partition may keep none of its replicas.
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
        story.map_or_default(|story| format!(" --story {story}"))
    }

    /// The world of a seed, as the story has it.
    pub(crate) fn stage(self, drawn: WorldConfig) -> WorldConfig {
        let drawn = WorldConfig { control: true, ..drawn };
        match self {
            Self::Riak1754 => {
                let (nodes, founders, replicas, pace) = (7, 5, 3, PACE);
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
        // The command is given again until it has been carried out: it is refused in mid-change.
        let leaves = span.begin + length / 2 + rng.random_range(0..length / 4);
        let commands = (0..8).map(|again| leaves + again * length / 32);
        faults.extend(commands.map(|at| (at, Fault::Ring(Move::Leave(guest)))));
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
        let story = Self::ALL.into_iter().find(|story| story.name().eq_ignore_ascii_case(text));
        story.ok_or_else(|| format!("unknown story; the stories are: {known}"))
    }
}
