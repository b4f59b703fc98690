//! R7: a graceful rolling restart causes no unknown outcome. A request that was never sent is not one.
//! A broken call is, even if it only read. Errors that are [`Noise`] are left undecided.

use super::calls::{describe, restart_filter};
use super::noise::Noise;
use crate::checkers::Judgement;
use crate::history::History;
use crate::history::registers::Outcome;

pub fn judge(history: &History, noise: &Noise) -> Judgement {
    let promise = "a graceful rolling restart causes no unknown outcome of a register call";
    let mut judgement = Judgement::new("R7", promise);
    let meets_restart = restart_filter(history);
    let (mut not_sent, mut refused, mut unknown) = (0, 0, 0);
    for op in history.registers.iter().filter(|op| meets_restart(op)) {
        judgement.judged += 1;
        match op.outcome() {
            None => {}
            Some(Outcome::NotSent) => not_sent += 1,
            Some(Outcome::Known) => refused += 1,
            Some(Outcome::Unknown | Outcome::Broken) if noise.explains(op) => judgement.open += 1,
            Some(Outcome::Unknown | Outcome::Broken) => {
                unknown += 1;
                judgement.wrong(&op.call.key, describe(op));
            }
        }
    }
    if judgement.judged == 0 {
        judgement.inconclusive.push("no register call met a rolling restart".to_owned());
    }
    judgement.note = format!(
        "{unknown} unknown outcomes; {refused} calls were refused, and {not_sent} were never sent"
    );
    if judgement.open > 0 {
        judgement.warnings.push(format!(
            "{} unknown outcomes during restarts are undecided, because the same errors occurred as \
             often without any fault: repeat the run on an idle machine",
            judgement.open
        ));
    }
    judgement.count([("unknown", unknown), ("refused", refused), ("not_sent", not_sent)]);
    judgement
}
