//! Tells the errors of an overloaded machine from those of a rolling restart.
//!
//! A machine that stalls causes unknown outcomes without any fault, and then also during a restart. One
//! stall fails many calls, so the unit is a second with errors, in any group of clients. A kind of error
//! is *noise* if it also occurs without a fault, and chance explains its share during the restarts.

use std::collections::{BTreeMap, BTreeSet};

use super::calls::restart_filter;
use crate::history::registers::{Group, Op, Outcome};
use crate::history::{History, faults};

/// A restart is blamed if noise alone would give as many errors in fewer runs than this.
const CHANCE_MAX: f64 = 0.01;
/// A node that has returned can still cause errors for this long, so they excuse no others.
const AFTERMATH_US: u64 = 5_000_000;

/// An error that leaves a call's outcome unknown.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A node said so. Each protocol has its own word for that.
    Unknown,
    Broken {
        reason: String,
        timed_out: bool,
    },
}

/// The seconds in which something happened.
#[derive(Default)]
struct Seconds {
    without_fault: BTreeSet<u64>,
    in_restart: BTreeSet<u64>,
}

/// The kinds of errors that the machine explains.
pub struct Noise(BTreeSet<Kind>);

impl Noise {
    pub fn of(history: &History) -> Self {
        let (faults, meets_restart) = (faults(history), restart_filter(history));
        let (mut calls, mut errors) = (Seconds::default(), BTreeMap::<Kind, Seconds>::new());
        for op in &history.registers {
            let in_restart = meets_restart(op);
            let since = op.call.t_us.saturating_sub(AFTERMATH_US);
            if !in_restart && faults.iter().any(|it| it.overlaps(since, op.ended_us())) {
                continue;
            }
            calls.add(op, in_restart);
            // A stopping node closes held connections on purpose.
            let is_expected = |kind: &Kind| {
                in_restart
                    && op.call.group == Group::HeldRedis
                    && matches!(kind, Kind::Broken { timed_out: false, .. })
            };
            if let Some(kind) = Kind::of(op).filter(|kind| !is_expected(kind)) {
                errors.entry(kind).or_default().add(op, in_restart);
            }
        }
        let share = calls.in_restart.len() as f64 / calls.len() as f64;
        errors.retain(|_, it| {
            !it.without_fault.is_empty() && tail(it.in_restart.len(), it.len(), share) >= CHANCE_MAX
        });
        Self(errors.into_keys().collect())
    }

    pub fn explains(&self, op: &Op) -> bool {
        Kind::of(op).is_some_and(|kind| self.0.contains(&kind))
    }
}

impl Kind {
    fn of(op: &Op) -> Option<Self> {
        let error = op.error()?;
        match error.outcome {
            Outcome::NotSent | Outcome::Known => None,
            Outcome::Unknown => Some(Self::Unknown),
            Outcome::Broken => {
                Some(Self::Broken { reason: error.reason.clone(), timed_out: error.timed_out })
            }
        }
    }
}

impl Seconds {
    fn add(&mut self, op: &Op, in_restart: bool) {
        let seconds = if in_restart { &mut self.in_restart } else { &mut self.without_fault };
        seconds.insert(op.call.t_us / 1_000_000);
    }

    fn len(&self) -> usize {
        self.without_fault.len() + self.in_restart.len()
    }
}

/// The chance of at least `hits` in `trials` that each hit with the chance `p`, which is below 1.
fn tail(hits: usize, trials: usize, p: f64) -> f64 {
    // In logarithms, because the first terms of a long run are too small for a float.
    let (mut term, mut fewer) = (trials as f64 * (1.0 - p).ln(), 0.0);
    for count in 0..hits {
        fewer += term.exp();
        term += ((trials - count) as f64 / (count + 1) as f64 * p / (1.0 - p)).ln();
    }
    1.0 - fewer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_is_that_of_the_binomial_distribution() {
        for (hits, trials, p, chance) in [(0, 3, 0.5, 1.0), (2, 3, 0.5, 0.5), (2, 2, 0.1, 0.01)] {
            assert!((tail(hits, trials, p) - chance).abs() < 1e-9, "{hits} of {trials}");
        }
        assert!((tail(2_001, 4_001, 0.5) - 0.5).abs() < 1e-6);
    }
}
