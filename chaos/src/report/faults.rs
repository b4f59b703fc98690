//! The events of each fault, joined.

use crate::history::{FaultEvent, History, Phase};

/// A fault, whole.
pub struct Fault<'a> {
    /// Its beginning.
    pub begin: &'a FaultEvent,
    /// What was seen of it.
    pub held: Option<&'a FaultEvent>,
    /// Its end.
    pub end: Option<&'a FaultEvent>,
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
