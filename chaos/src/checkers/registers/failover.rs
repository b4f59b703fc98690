//! R6: a probe that is sent through a surviving node, after another node was killed or frozen, succeeds
//! in time. Its time runs from its first call until the answer to its last retry.
//!
//! A client cannot tell which node proposes for a key. Probes pick from all keys, so the slowest
//! probe is the upper bound for the keys of the failed node.

use std::collections::HashMap;

use super::calls::describe;
use crate::checkers::Judgement;
use crate::history::registers::{Op, Purpose, Setup, Workload};
use crate::history::{History, faults};

/// Fewer reads or writes than this may all have missed the failed node's keys.
const PROBES_MIN: usize = 50;

pub fn judge(history: &History, setup: &Setup) -> Judgement {
    let promise = "register requests that are sent after a node has failed succeed in time";
    let mut judgement = Judgement::new("R6", promise);
    let (probes, faults) = (probes(history), faults(history));
    let mut lines = Vec::new();
    for (kind, limit_ms) in [("kill", setup.after_kill_ms_max), ("pause", setup.after_pause_ms_max)]
    {
        if !history.header.nemeses.contains(kind) {
            continue;
        }
        let faults = faults.iter().filter(|fault| fault.begin.kind == kind);
        let faults = faults.filter(|fault| fault.leaves_quorum(history.header.replicas));
        let is_after = |op: &Op| {
            faults.clone().any(|fault| {
                fault.down().is_some_and(|down| down.contains(&op.call.t_us))
                    && !fault.begin.nodes.contains(&op.call.node)
            })
        };
        for (what, is_write) in [("reads", false), ("writes", true)] {
            let mut probes: Vec<(u64, &Op)> = probes.clone();
            probes.retain(|(_, op)| op.is_write() == is_write && is_after(op));
            probes.sort_by_key(|probe| probe.0);
            let (name, count) = (format!("{what} after a {kind}"), probes.len());
            judgement.judged += count;
            if count < PROBES_MIN {
                judgement.inconclusive.push(format!("only {count} register {name} were measured"));
            }
            let Some(&(max, slowest)) = probes.last() else { continue };
            let (median, p99) = (probes[count / 2].0, probes[count * 99 / 100].0);
            lines.push(format!(
                "{count} {name}: median {}, p99 {}, slowest {} (limit {limit_ms} ms)",
                shown(median),
                shown(p99),
                shown(max)
            ));
            for (figure, us) in [("median", median), ("p99", p99), ("max", max)] {
                let name = format!("{kind}_{what}_{figure}_us");
                judgement.figures.extend((us < u64::MAX).then_some((name, us)));
            }
            let late =
                probes.iter().filter(|probe| probe.0 > limit_ms.saturating_mul(1000)).count();
            if late > 0 {
                let what =
                    format!("{late} {name} were late. The slowest was {}", describe(slowest));
                judgement.wrong(&slowest.call.key, what);
            }
        }
    }
    judgement.note = lines.join("\n");
    judgement
}

/// The time that each probe took, and its first call. The time is `u64::MAX` if it never succeeded.
fn probes(history: &History) -> Vec<(u64, &Op)> {
    let ops = history.registers.iter().filter(|op| op.call.workload == Workload::Probe);
    let mut successes = HashMap::new();
    for op in ops.clone().filter(|op| op.answer().is_some()) {
        let first = if let Purpose::RetryOf(first) = op.call.purpose { first } else { op.call.op };
        successes.insert(first, op.ended_us());
    }
    let took = |op: &Op| successes.get(&op.call.op).map(|end| end.saturating_sub(op.call.t_us));
    let firsts = ops.filter(|op| op.call.purpose == Purpose::Load);
    firsts.map(|op| (took(op).unwrap_or(u64::MAX), op)).collect()
}

fn shown(us: u64) -> String {
    if us == u64::MAX { "never".to_owned() } else { format!("{:.1} ms", us as f64 / 1e3) }
}
