//! The events of each fault, joined.

use std::ops::Range;

use super::{FaultEvent, History, Phase};

/// A fault, whole.
pub struct Fault<'a> {
    /// Its beginning.
    pub begin: &'a FaultEvent,
    /// What was seen of it.
    pub held: Option<&'a FaultEvent>,
    /// Its end.
    pub end: Option<&'a FaultEvent>,
}

impl Fault<'_> {
    /// When every node was ready again, or `u64::MAX` if the run ended first.
    pub fn end_us(&self) -> u64 {
        self.end.map_or(u64::MAX, |end| end.t_us)
    }

    pub fn overlaps(&self, from_us: u64, to_us: u64) -> bool {
        from_us < self.end_us() && to_us > self.begin.t_us
    }

    /// When the nodes of a kill or a pause were certainly down, or those of a partition cut off.
    pub fn down(&self) -> Option<Range<u64>> {
        self.held.and_then(|held| Some(held.down_since_us?..held.t_us))
    }

    pub fn is_zone_loss(&self) -> bool {
        self.begin.kind == "zone-loss"
    }

    /// Whether every key keeps a majority of its replicas. A zone holds at most one of them.
    pub fn leaves_quorum(&self, replicas: usize) -> bool {
        self.is_zone_loss() || self.begin.impaired.len() <= replicas.saturating_sub(1) / 2
    }
}

/// The faults of a history.
pub fn faults(history: &History) -> Vec<Fault<'_>> {
    let of = |fault: u32, phase: Phase| {
        history.faults.iter().find(move |event| event.fault == fault && event.phase == phase)
    };
    let begins = history.faults.iter().filter(|event| event.phase == Phase::Begin);
    begins
        .map(|begin| Fault {
            begin,
            held: of(begin.fault, Phase::Held),
            end: of(begin.fault, Phase::End),
        })
        .collect()
}
