//! R8: Sentinel clients recover by themselves. The same tally is taken of Valkey, for comparison.

use std::collections::BTreeSet;

use super::calls::{by_key, final_read};
use crate::checkers::Judgement;
use crate::history::comparison::Tally;
use crate::history::registers::{Op, Purpose, Workload};
use crate::history::{Fault, History, faults};

pub fn judge(history: &History) -> Judgement {
    let promise = "Sentinel clients resume writing in time after their master fails";
    let mut judgement = Judgement::new("R8", promise);
    let (tally, limit_ms) = (tally(history), history.header.silence_ms_max);
    judgement.judged = tally.fault_outages_us.len();
    let longest = format!("{} ms (limit {limit_ms} ms)", tally.outage_us / 1000);
    judgement.note = format!("the longest time without an acknowledged write was {longest}");
    judgement.figures.insert("outage_us".to_owned(), tally.outage_us);
    if tally.outage_us > limit_ms.saturating_mul(1000) {
        judgement.wrong("", format!("no write was acknowledged for {longest}"));
    }
    judgement
}

pub fn tally(history: &History) -> Tally {
    let load = history.registers.iter().filter(|op| op.call.purpose != Purpose::Final);
    let acknowledged = load.clone().filter(|op| op.has_changed());
    // The load's first and last calls bound an outage that has no write before or after it.
    let begins = load.clone().map(|op| op.call.t_us);
    let bounds = [begins.clone().min(), begins.max()].into_iter().flatten();
    let mut times: Vec<u64> = acknowledged.clone().map(Op::ended_us).chain(bounds).collect();
    times.sort_unstable();
    let outage = |fault: Option<&Fault<'_>>| {
        let gaps =
            times.windows(2).filter(|gap| fault.is_none_or(|it| it.overlaps(gap[0], gap[1])));
        gaps.map(|gap| gap[1] - gap[0]).max().unwrap_or(0)
    };
    let of_fault = |fault: &Fault<'_>| (fault.begin.kind.clone(), outage(Some(fault)));
    Tally {
        acknowledged: acknowledged.count(),
        lost: by_key(history).values().map(|ops| lost(ops)).sum(),
        unknown: load.filter(|op| op.is_unknown()).count(),
        outage_us: outage(None),
        fault_outages_us: faults(history).iter().map(of_fault).collect(),
    }
}

/// A lower bound, because an unknown increment can take the place of a lost one.
fn lost(ops: &[&Op]) -> usize {
    let Some(last) = final_read(ops) else { return 0 };
    let acknowledged = ops.iter().filter(|op| op.has_changed());
    match ops[0].call.workload {
        Workload::Claim => {
            acknowledged.filter(|op| op.value() != Some(last.value.as_str())).count()
        }
        // At most one increment to each number up to the total has survived.
        Workload::Counter | Workload::Probe => {
            let total: u64 = last.value.parse().unwrap_or(0);
            let number = |op: &&Op| op.value().unwrap_or(&op.answer()?.value).parse().ok();
            let numbers: BTreeSet<u64> = acknowledged.clone().filter_map(number).collect();
            acknowledged.count() - numbers.range(..=total).count()
        }
        // A later write hides the loss of an earlier one.
        Workload::Mixed => 0,
    }
}
