//! R4: a write that failed with a known outcome had no effect.
//!
//! This checks the Sets of unique values. R1 and R2 leave all such writes out, so they notice the effect
//! of any other kind.

use super::calls::{Keys, describe};
use crate::checkers::Judgement;
use crate::history::registers::{Outcome, Workload};

pub fn judge(keys: &Keys<'_>) -> Judgement {
    let promise = "a register write that failed with a known outcome had no effect";
    let mut judgement = Judgement::new("R4", promise);
    let mut refused = 0;
    for (key, ops) in keys {
        for op in ops {
            let (Some(value), Some(outcome @ (Outcome::Known | Outcome::NotSent))) =
                (op.value(), op.outcome())
            else {
                continue;
            };
            if !matches!(op.call.workload, Workload::Claim | Workload::Mixed) {
                continue;
            }
            judgement.judged += 1;
            refused += usize::from(outcome == Outcome::Known);
            if let Some(reader) =
                ops.iter().find(|it| it.answer().is_some_and(|answer| answer.value == value))
            {
                let (reader, writer) = (describe(reader), describe(op));
                judgement.wrong(key, format!("{reader} saw the value of {writer}"));
            }
        }
    }
    judgement.note = format!("a node refused {refused} of them, and the others were never sent");
    judgement.count([("refused", refused)]);
    judgement
}
