//! K8: a node that stops gracefully answers every Redis command that it has run.
//!
//! Redis has no GOAWAY, so a command on a held connection can cross the node's close. Stock clients
//! then resend it, which is safe only if it had no effect. This checker asserts that: it turns such
//! commands into refusals, and the history must still pass every register checker.

use crate::checkers::Judgement;
use crate::history::registers::{Outcome, Reply, Response};
use crate::history::{History, faults};
use crate::registers::resp::TIMED_OUT;

pub fn judge(history: &History, checkers: impl Fn(&History) -> Vec<Judgement>) -> Judgement {
    let promise = "a rolling restart answers every command that it runs on held Redis connections";
    let mut judgement = Judgement::new("K8", promise);
    let mut restarts = faults(history);
    restarts.retain(|fault| fault.begin.kind == "rolling-restart");
    let (mut assumed, mut crossed) = (history.clone(), 0);
    for op in &mut assumed.registers {
        if !restarts.iter().any(|restart| restart.overlaps(op.call.t_us, op.ended_us())) {
            continue;
        }
        judgement.judged += 1;
        if let Some(Reply { response: Response::Error(error), .. }) = &mut op.reply
            && error.outcome == Outcome::Broken
            && !error.message.starts_with(TIMED_OUT)
        {
            error.outcome = Outcome::Known;
            crossed += 1;
        }
    }
    for part in checkers(&assumed) {
        judgement.violations.extend(part.violations);
        judgement.inconclusive.extend(part.inconclusive);
    }
    judgement.note = format!("{crossed} commands met a closed connection, and must have no effect");
    judgement.count([("crossed_close", crossed)]);
    judgement
}
