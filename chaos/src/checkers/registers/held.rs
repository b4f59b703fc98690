//! K8: a node that stops gracefully answers every Redis command that it has run.
//!
//! Redis has no GOAWAY, so a command on a held connection can cross the node's close. Stock clients
//! then resend it, which is safe only if it had no effect. This checker asserts that: it turns such
//! commands into refusals, and the history must still pass every register checker.

use super::calls::restart_filter;
use crate::checkers::Judgement;
use crate::history::History;
use crate::history::registers::{Group, Outcome, Reply, Response};

pub fn judge(history: &History, checkers: impl Fn(&History) -> Vec<Judgement>) -> Judgement {
    let promise = "a rolling restart answers every command that it runs on held Redis connections";
    let mut judgement = Judgement::new("K8", promise);
    let meets_restart = restart_filter(history);
    let (mut assumed, mut crossed) = (history.of_group(Group::HeldRedis).into_owned(), 0);
    for op in assumed.registers.iter_mut().filter(|op| meets_restart(op)) {
        judgement.judged += 1;
        if let Some(Reply { response: Response::Error(error), .. }) = &mut op.reply
            && error.outcome == Outcome::Broken
            && !error.timed_out
        {
            error.outcome = Outcome::Known;
            crossed += 1;
        }
    }
    for part in checkers(&assumed) {
        judgement.violations.extend(part.violations);
        judgement.inconclusive.extend(part.inconclusive);
        judgement.warnings.extend(part.warnings);
    }
    judgement.note = format!("{crossed} commands met a closed connection, and must have no effect");
    judgement.count([("crossed_close", crossed)]);
    judgement
}
