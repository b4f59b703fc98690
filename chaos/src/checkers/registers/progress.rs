//! R5: registers are available. A store that fails every call would pass the other checkers.

use std::collections::BTreeMap;

use super::calls::{Keys, describe, final_read};
use crate::checkers::Judgement;
use crate::history::registers::{Op, Outcome, Purpose, Setup};
use crate::history::{Fault, History, faults};

/// The run is inconclusive if a workload had fewer writes acknowledged.
const WRITES_MIN: usize = 20;

pub fn judge(history: &History, setup: &Setup, keys: &Keys<'_>) -> Judgement {
    let promise = "while a quorum is up, register calls through healthy nodes succeed";
    let mut judgement = Judgement::new("R5", promise);
    let faults = faults(history);
    let load = history.registers.iter().filter(|op| op.call.purpose != Purpose::Final);
    let load: Vec<&Op> = load.collect();
    let is_excused = |op: &Op| {
        faults.iter().filter(|it| it.overlaps(op.call.t_us, op.ended_us())).any(|fault| {
            !fault.leaves_quorum(history.header.replicas)
                || fault.begin.nodes.contains(&op.call.node)
        })
    };
    let expected: Vec<&Op> = load.iter().copied().filter(|op| !is_excused(op)).collect();
    let failed: Vec<&Op> = expected.iter().copied().filter(|op| op.answer().is_none()).collect();
    judgement.judged = expected.len();
    let percent = failed.len() as f64 * 100.0 / expected.len().max(1) as f64;
    let summary = format!("{} of them failed ({percent:.2}%)", failed.len());
    if let Some(first) = failed.first().filter(|_| percent > setup.failed_percent_max) {
        let (limit, first) = (setup.failed_percent_max, describe(first));
        judgement
            .wrong("", format!("over {limit}% of the calls failed, and the first was {first}"));
    }
    for (key, _) in keys.iter().filter(|(_, ops)| final_read(ops).is_none()) {
        judgement.wrong(key, "it could not be read after the last fault");
    }

    let sent = load.iter().filter(|op| op.outcome() != Some(Outcome::NotSent)).count();
    let answered = load.iter().filter(|op| op.answer().is_some()).count();
    if answered * 2 < sent {
        let why = format!("only {answered} of {sent} register calls were answered");
        judgement.inconclusive.push(why);
    }
    for &workload in &setup.workloads {
        let writes =
            load.iter().filter(|op| op.call.workload == workload && op.has_changed()).count();
        if writes < WRITES_MIN {
            let name = workload.name();
            let why = format!("the `{name}` workload had only {writes} writes acknowledged");
            judgement.inconclusive.push(why);
        }
    }
    let unknown = load.iter().filter(|op| op.is_unknown()).count();
    judgement.note = format!(
        "{summary}; in all, {answered} of {sent} calls were answered, and {unknown} writes had an \
         unknown outcome{}",
        unknown_by_fault(&load, &faults)
    );
    judgement.count([
        ("failed", failed.len()),
        ("sent", sent),
        ("answered", answered),
        ("unknown", unknown),
    ]);
    judgement
}

fn unknown_by_fault(load: &[&Op], faults: &[Fault<'_>]) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for op in load.iter().filter(|op| op.is_unknown()) {
        let fault = faults.iter().find(|it| it.overlaps(op.call.t_us, op.ended_us()));
        *counts.entry(fault.map_or("no fault", |it| &it.begin.kind)).or_default() += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(kind, count)| format!("{kind}: {count}")).collect();
    if counts.is_empty() { String::new() } else { format!(" ({})", counts.join(", ")) }
}
