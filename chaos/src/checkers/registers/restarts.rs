//! R7: a graceful rolling restart causes no unknown outcome. A request that was never sent is not one.
//! A broken call is, even if it only read.

use super::calls::describe;
use crate::checkers::Judgement;
use crate::history::registers::{Op, Outcome};
use crate::history::{History, faults};

/// Tells whether a call overlaps a rolling restart.
pub fn restart_filter(history: &History) -> impl Fn(&Op) -> bool {
    let mut restarts = faults(history);
    restarts.retain(|fault| fault.begin.kind == "rolling-restart");
    move |op| restarts.iter().any(|restart| restart.overlaps(op.call.t_us, op.ended_us()))
}

pub fn judge(history: &History) -> Judgement {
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
    judgement.count([("unknown", unknown), ("refused", refused), ("not_sent", not_sent)]);
    judgement
}
