//! F1: a cluster with full volumes serves reads and deletes, and accepts values again once data is
//! deleted. C9 checks the final state of the same keys.

use std::collections::{BTreeSet, HashMap};

use super::judgement::Judgement;
use crate::bulk::PREFIX;
use crate::history::{Action, History, Op, Outcome, Stage, StageEvent};

/// How many new values show that writing has resumed. A quarter of the deleted ones is more than
/// fits into the slack that a full node may have.
pub fn writes_to_resume(deleted: usize) -> usize {
    deleted.div_ceil(4)
}

/// Checks the bulk requests of each stage of a `fill-volumes` fault.
pub fn judge(history: &History) -> Judgement {
    let promise = "full nodes serve reads and deletes, and accept values again after deletes";
    let mut judgement = Judgement::new("F1", promise);
    let ops: Vec<&Op> = history.ops.iter().filter(|op| op.invoke.key.starts_with(PREFIX)).collect();
    let writes = ops.iter().filter(|op| op.invoke.action == Action::Write);
    let writes: HashMap<&str, &Op> = writes.map(|op| (op.invoke.key.as_str(), *op)).collect();
    for (at, event) in history.stages.iter().enumerate() {
        let end = history.stages.get(at + 1).map_or(u64::MAX, |next| next.t_us);
        let during = ops.iter().copied().filter(|op| (event.t_us..end).contains(&op.invoke.t_us));
        let during: Vec<&Op> = during.collect();
        match event.stage {
            Stage::Full => {
                during.iter().for_each(|op| check_request(op, &writes, &mut judgement));
                check_every_node_serves(history, event, &during, &mut judgement);
            }
            Stage::Resuming { within_ms } => {
                let deleted = acknowledged(&ops, Action::Delete).count();
                check_resumed(event.t_us, within_ms, deleted, &during, &mut judgement);
            }
            Stage::Filling | Stage::Restarting | Stage::Abandoned => {}
        }
    }
    judgement
}

/// Bulk clients read only keys that were written once and not deleted.
fn check_request(op: &Op, writes: &HashMap<&str, &Op>, to: &mut Judgement) {
    let key = op.invoke.key.as_str();
    to.judged += 1;
    match &op.outcome {
        Outcome::Ok(answer) => {
            let (Some(values), Some(write)) = (&answer.values, writes.get(key)) else { return };
            let is_foreign = |value| Some(value) != write.invoke.value.as_ref();
            if (values.is_empty() && write.answer().is_some()) || values.iter().any(is_foreign) {
                to.wrong(key, format!("a read on full volumes returned {values:?}"));
            }
        }
        Outcome::Fail(failure) | Outcome::Unknown(failure) => {
            let action = if op.writes() { "delete" } else { "read" };
            to.wrong(key, format!("a {action} failed on full volumes: {}", failure.error));
        }
        Outcome::Open => to.open += 1,
    }
}

/// Clients retry on other nodes, which would hide one that serves nothing.
fn check_every_node_serves(history: &History, stage: &StageEvent, ops: &[&Op], to: &mut Judgement) {
    for (action, name) in [(Action::Read, "read"), (Action::Delete, "delete")] {
        if !ops.iter().any(|op| op.invoke.action == action) {
            continue;
        }
        let served: BTreeSet<&String> = acknowledged(ops, action).map(|(node, _)| node).collect();
        for node in history.header.nodes.iter().filter(|node| !served.contains(node)) {
            to.wrong("", format!("{node} served no {name} while {}", stage.what));
        }
    }
}

fn check_resumed(from_us: u64, within_ms: u64, deleted: usize, ops: &[&Op], to: &mut Judgement) {
    let waits = acknowledged(ops, Action::Write).map(|(_, t_us)| t_us.saturating_sub(from_us));
    let mut waits_us: Vec<u64> = waits.filter(|wait| wait / 1000 <= within_ms).collect();
    waits_us.sort_unstable();
    let (accepted, needed) = (waits_us.len(), writes_to_resume(deleted).max(1));
    to.judged += 1;
    let Some(last) = waits_us.get(needed - 1) else {
        let what =
            format!("only {accepted} of {needed} values were accepted within {within_ms} ms");
        return to.wrong("", format!("after {deleted} deletes, {what}"));
    };
    let (first, last) = (waits_us[0] as f64 / 1e6, *last as f64 / 1e6);
    to.note = format!(
        "after {deleted} deletes, the first value was accepted in {first:.1} s, and {needed} \
         values in {last:.1} s"
    );
}

/// The node and the time of each answer.
fn acknowledged<'a>(ops: &'a [&Op], action: Action) -> impl Iterator<Item = (&'a String, u64)> {
    let answers = ops.iter().filter(move |op| op.invoke.action == action);
    answers.filter_map(|op| op.answer()).map(|answer| (&answer.node, answer.t_us))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Event;
    use crate::history::testing::*;

    const KEY: &str = "sequence/bulk/0";

    fn stage(t_us: u64, stage: Stage) -> Vec<Event> {
        vec![Event::Stage(StageEvent { t_us, stage, what: "testing".to_owned() })]
    }

    /// The violations if this many nodes are full from time 100 to 200.
    fn violations(nodes: usize, ops: &[Vec<Event>]) -> Vec<String> {
        let (full, over) = (stage(100, Stage::Full), stage(200, Stage::Filling));
        let mut history = history([write(99, KEY, "v", 0, 9), full, over, ops.concat()]);
        history.header.nodes.truncate(nodes);
        judge(&history).violations.into_iter().map(|violation| violation.what).collect()
    }

    fn failed_delete(op: u64, from: u64) -> Vec<Event> {
        vec![delete(op, KEY, from, from).remove(0), failed(op, KEY, "", from, from).remove(1)]
    }

    #[test]
    fn a_delete_must_succeed_while_the_volumes_are_full() {
        let served = delete(0, KEY, 110, 111);
        assert_eq!(violations(1, &[served.clone(), failed_delete(1, 200)]), [""; 0]);
        let found = violations(1, &[served, failed_delete(1, 199)]);
        assert_eq!(found, ["a delete failed on full volumes: no quorum"]);
    }

    #[test]
    fn a_read_must_return_the_acknowledged_value() {
        let found = |values: &[&str]| violations(1, &[read(0, KEY, values, 110, 111)]).len();
        assert_eq!([found(&["v"]), found(&[]), found(&["v (corrupt)"])], [0, 1, 1]);
    }

    #[test]
    fn a_node_that_leaves_all_reads_to_the_others_is_named() {
        let found = violations(2, &[read(0, KEY, &["v"], 110, 111)]);
        assert_eq!(found, ["n1 served no read while testing"]);
    }

    #[test]
    fn a_quarter_of_the_deleted_values_must_be_written_again_in_time() {
        let found = |second_us| {
            let mut ops: Vec<_> = (0..8).map(|op| delete(op, KEY, 110, 111)).collect();
            ops.push(stage(1000, Stage::Resuming { within_ms: 5 }));
            ops.push(write(8, "sequence/bulk/1", "v", 1000, 2000));
            ops.push(write(9, "sequence/bulk/2", "v", 1000, second_us));
            violations(1, &ops)
        };
        assert_eq!(found(6000), [""; 0]);
        assert_eq!(found(7000), ["after 8 deletes, only 1 of 2 values were accepted within 5 ms"]);
    }
}
