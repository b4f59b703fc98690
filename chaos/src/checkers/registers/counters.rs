//! R2: counters are exact. Every write of a counter adds 1, whether by Increment or by compare-and-set.

use std::collections::BTreeMap;

use super::calls::{Keys, describe, final_read};
use crate::checkers::Judgement;
use crate::history::registers::{Op, Workload};

pub fn judge(keys: &Keys<'_>) -> Judgement {
    let promise = "every counter is exact, and no two increments return the same number";
    let mut judgement = Judgement::new("R2", promise);
    let (mut all_acknowledged, mut all_unknown, mut all_total) = (0, 0, 0);
    for (key, ops) in keys {
        if !matches!(ops[0].call.workload, Workload::Counter | Workload::Probe) {
            continue;
        }
        let highest = check_numbers(key, ops, &mut judgement);
        let Some(last) = final_read(ops) else {
            judgement.open += 1;
            continue;
        };
        judgement.judged += 1;
        let Ok(total) = (if last.version.0 == 0 { Ok(0) } else { last.value.parse::<usize>() })
        else {
            judgement.wrong(key, format!("the total {:?} is not a number", last.value));
            continue;
        };
        let acknowledged = ops.iter().filter(|op| op.has_changed()).count();
        let unknown = ops.iter().filter(|op| op.is_unknown()).count();
        let what = format!(
            "the total is {total} after {acknowledged} acknowledged and {unknown} unknown increments"
        );
        if total < acknowledged {
            judgement.lost(key, what);
        } else if total > acknowledged + unknown {
            judgement.wrong(key, what);
        } else if total < highest {
            judgement
                .lost(key, format!("the total is {total}, but an increment returned {highest}"));
        }
        all_acknowledged += acknowledged;
        all_unknown += unknown;
        all_total += total;
    }
    judgement.note = format!(
        "the totals sum to {all_total}, after {all_acknowledged} acknowledged and {all_unknown} \
         unknown increments"
    );
    judgement.count([
        ("acknowledged", all_acknowledged),
        ("unknown", all_unknown),
        ("total", all_total),
    ]);
    judgement
}

/// Returns the highest number that an increment has produced.
fn check_numbers(key: &str, ops: &[&Op], judgement: &mut Judgement) -> usize {
    let mut numbers = BTreeMap::new();
    for &op in ops {
        let Some(answer) = op.answer().filter(|answer| answer.changed) else { continue };
        let Ok(number) = op.value().unwrap_or(&answer.value).parse::<usize>() else {
            judgement.wrong(key, format!("{} did not return a number", describe(op)));
            continue;
        };
        if let Some(first) = numbers.insert(number, op) {
            let (first, second) = (describe(first), describe(op));
            judgement.wrong(key, format!("{first} and {second} both counted to {number}"));
        }
    }
    numbers.into_keys().next_back().unwrap_or(0)
}
