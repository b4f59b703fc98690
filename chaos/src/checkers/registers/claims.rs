//! R3: a claim has at most one winner. Each contender sets a value of its own if the key is absent.

use super::calls::{Keys, describe, final_read};
use crate::checkers::Judgement;
use crate::history::registers::{Op, Workload};

pub fn judge(keys: &Keys<'_>) -> Judgement {
    let promise = "no claim has two winners, and its final value is the winner's";
    let mut judgement = Judgement::new("R3", promise);
    let mut contested = 0;
    for (key, ops) in keys.iter().filter(|(_, ops)| ops[0].call.workload == Workload::Claim) {
        let answered: Vec<&Op> =
            ops.iter().copied().filter(|op| op.is_write() && op.answer().is_some()).collect();
        contested += usize::from(answered.windows(2).any(|pair| {
            pair[0].call.node != pair[1].call.node && pair[1].call.t_us < pair[0].ended_us()
        }));
        let (winners, losers): (Vec<&Op>, Vec<&Op>) =
            answered.into_iter().partition(|op| op.has_changed());
        if let [first, second, ..] = winners[..] {
            judgement.wrong(key, format!("{} and {} both won", describe(first), describe(second)));
        }
        let Some(last) = final_read(ops) else {
            judgement.open += 1;
            continue;
        };
        judgement.judged += 1;
        let owner = (last.version.0 > 0).then_some(last.value.as_str());
        let end = owner.map_or_else(|| "absent".to_owned(), |owner| format!("{owner:?}"));
        let may_have_won = |op: &&Op| op.has_changed() || op.is_unknown();
        if let Some(winner) = winners.first().filter(|winner| winner.value() != owner) {
            judgement.lost(key, format!("it ended {end}, but {} won", describe(winner)));
        } else if owner.is_some() && !ops.iter().any(|op| may_have_won(op) && op.value() == owner) {
            judgement.wrong(key, format!("it ended {end}, which no possible winner wrote"));
        } else if let Some(loser) =
            losers.iter().find(|op| op.answer().map(|it| it.value.as_str()) != owner)
        {
            judgement.wrong(key, format!("it ended {end}, but {} lost", describe(loser)));
        }
    }
    judgement.note = format!("{contested} claims had concurrent contenders on different nodes");
    judgement.count([("contested", contested)]);
    judgement
}
