//! Checkers: each holds one promise of the store against a history.
//!
//! A checker knows the history and nothing else. It counts what it could judge and what it could
//! not, so that a promise that was never put to the test is not shown as kept.
//!
//! An attempt that the client abandoned may still run, long after its retry. [`guarantee`] says when
//! the store must recognise it, and so what a checker may excuse.

mod availability;
mod backup;
mod carts;
mod causal;
mod convergence;
mod deletes;
mod dots;
mod freshness;
mod full;
mod guarantee;
mod judgement;
mod ranges;
mod register;
mod registers;
mod restored_banks;
mod sequence;
mod sessions;
mod set;
mod transfers;
mod winner;

pub use self::availability::{Availability, availability, availability_of};
pub use self::full::writes_to_resume;
pub use self::judgement::{Judgement, Violation};
pub use self::registers::tally;
use crate::history::History;

/// Runs the checkers of new keys and of registers. They need only the final reads.
pub fn judge_writes(history: &History) -> Vec<Judgement> {
    [vec![set::judge(history)], registers::judge(history)].concat()
}

/// Runs every checker.
pub fn judge(history: &History) -> Vec<Judgement> {
    let mut judgements = vec![
        set::judge(history),
        causal::judge(history),
        dots::judge(history),
        register::judge(history),
        winner::judge(history),
        convergence::judge(history),
        deletes::judge(history),
        sessions::judge(history),
        sequence::judge(history),
        freshness::judge_default(history),
        freshness::judge_sloppy(history),
        availability::judge(history),
    ];
    if history.header.nemeses.contains("backup") {
        judgements.push(backup::judge(history));
    }
    if history.header.nemeses.contains("fill-volumes") {
        judgements.push(full::judge(history));
    }
    judgements.extend(carts::judge(history));
    judgements.extend(ranges::judge(history));
    judgements.extend(registers::judge(history));
    judgements.extend(transfers::judge(history));
    judgements.extend(restored_banks::judge(history));
    judgements
}
