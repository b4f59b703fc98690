//! The results of a demo run.

use std::time::Duration;

use super::counters::Count;
use super::pace::Calibration;
use super::plain::Tally;
use crate::harness::load::Measured;
use crate::harness::verdict::{Histories, WriteVerdict};

/// The phases of the mixed load, relative to the faults.
pub const PHASES: [&str; 3] = ["before", "during", "after"];

/// What the death of the node did.
#[derive(Debug, Default)]
pub struct Outage {
    /// Which node was paused before the kill.
    pub paused: usize,
    /// For how long.
    pub paused_for: Duration,
    /// Which node was killed.
    pub victim: usize,
    /// When, in milliseconds since the load began.
    pub from_ms: u32,
    /// When it was ready again.
    pub to_ms: u32,
    /// When the last of the others could not reach it any more.
    pub noticed: Option<Duration>,
    /// When the last of the others held it for dead in gossip.
    pub dead: Option<Duration>,
    /// Hints written or grown while it was down.
    pub hints_written: u64,
    /// Distinct hints held when it came back.
    pub hints_held: u64,
    /// Hints delivered to it.
    pub hints_replayed: u64,
    /// Hints that the other nodes had already replayed when it restarted.
    pub replayed_before: u64,
    /// From its start to its readiness.
    pub back_after: Duration,
    /// From its readiness to the last hint.
    pub handoff: Duration,
    /// Records sent by read repair in the whole run.
    pub repaired: u64,
}

/// All that is reported.
#[derive(Default)]
pub struct Report {
    /// The writes of the mixed load.
    pub histories: Histories,
    /// The totals for each of [`PHASES`].
    pub phases: Vec<Measured>,
    /// The result of reading those writes back.
    pub verdict: WriteVerdict,
    /// The result of the plain-write workload.
    pub plain: Tally,
    /// The result of the register counters.
    pub count: Count,
    /// The faults and their effects.
    pub outage: Outage,
    /// Of the keys written during the outage, those that the victim shows by itself, and all.
    pub alone: (u64, u64),
    /// The offered requests per second; 0 is unlimited.
    pub rate: u32,
    /// What chose that rate, unless the user did.
    pub calibration: Option<Calibration>,
    /// The random seed.
    pub seed: u64,
}

/// What the reads have proven.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every acknowledged write is there.
    NothingLost,
    /// Some keys could not be read.
    NotProven,
    /// Something is lost, or was never written.
    Failed,
}

impl Outcome {
    /// For programs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NothingLost => "nothing lost",
            Self::NotProven => "not proven",
            Self::Failed => "failed",
        }
    }
}

impl Report {
    /// What the reads have proven.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        if self.plain.has_violations() || !self.count.wrong.is_empty() {
            Outcome::Failed
        } else if self.verdict.is_clean()
            && self.plain.unread.is_empty()
            && self.count.unread.is_empty()
        {
            Outcome::NothingLost
        } else if self.verdict.lost.is_empty() && self.verdict.phantom.is_empty() {
            Outcome::NotProven
        } else {
            Outcome::Failed
        }
    }

    /// Requests that failed after all of the client's attempts.
    #[must_use]
    pub fn failed(&self) -> u64 {
        let calibrating = self.calibration.map(|it| it.failed);
        self.phases.iter().map(|phase| phase.errors).chain(calibrating).sum()
    }
}
