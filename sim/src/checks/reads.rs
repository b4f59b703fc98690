//! R: what single reads have shown while the run went on.
//!
//! - None shows a sibling that it knows to be superseded: its `seen` covers a write that was made
//!   with a context, and that context covers the sibling.
//! - A read that began after a write was acknowledged by so many replicas that any R replicas have one of
//!   them among them knows that write, if no hint of the key had been kept: a fallback that answers
//!   for a replica knows only what it was given. What was collected by the time at which the read ended
//!   need not be known any more. A sloppy read that fewer than R replicas have answered may miss it.

use coterie_base::Dot;
use coterie_protocol::model::{Action, Consistency, Op, ReadOutcome, VersionVector};

use crate::model::describe;
use crate::model::history::{End, OpRecord};
use crate::model::trace::clock_face;
use crate::observer::Observer;

/// How many of `n` replicas take part in an op.
pub(crate) fn taking_part(op: &Op, n: usize) -> usize {
    let majority = if op.strict { Consistency::Quorum.of(n) } else { 0 };
    op.consistency.of(n).max(majority)
}

/// Judges every read of one key: what was violated, in words.
pub(crate) fn judge(observer: &Observer, ops: &[&OpRecord]) -> Vec<String> {
    let over: Vec<(Dot, &VersionVector)> =
        ops.iter().flat_map(|op| written_over(observer, op)).collect();
    let mut found = Vec::new();
    for (op, read) in ops.iter().filter_map(|op| Some((op, shown(op)?))) {
        for (dot, context) in over.iter().filter(|(dot, _)| read.seen.covers(*dot)) {
            let stale = read.visible.iter().find(|sibling| context.covers(sibling.dot));
            if let Some(stale) = stale {
                found.push(format!(
                    "{} returned {}, although it saw {}, which superseded it",
                    name(op),
                    describe::dot(stale.dot),
                    describe::dot(*dot)
                ));
            }
        }
        let missed = ops.iter().filter(|write| is_owed(observer, op, write));
        for receipt in missed.filter_map(|write| write.receipt()) {
            let by = op.ended.unwrap_or(0);
            let gone = observer.collected.covers_by(op.key(), receipt.dot, by);
            if !read.seen.covers(receipt.dot) && !gone {
                found.push(format!(
                    "{} missed {}, which was acknowledged earlier by {:?}",
                    name(op),
                    describe::dot(receipt.dot),
                    receipt.homes
                ));
            }
        }
    }
    found
}

fn shown(op: &OpRecord) -> Option<&ReadOutcome> {
    match &op.end {
        Some(End::Read(read)) => Some(read),
        Some(End::Written(_) | End::Failed(_)) | None => None,
    }
}

/// The dots that were made for a write with a context, each with that context.
fn written_over<'a>(observer: &Observer, op: &'a OpRecord) -> Vec<(Dot, &'a VersionVector)> {
    let Action::Put(put) = &op.op.action else { return Vec::new() };
    let (Some(context), Some(request)) = (put.context.as_deref(), put.request) else {
        return Vec::new();
    };
    observer.dots_of(request).map(|dot| (dot, context)).collect()
}

/// Whether any R replicas that answer `read` have one among them that acknowledged `write` before.
fn is_owed(observer: &Observer, read: &OpRecord, write: &OpRecord) -> bool {
    let Some(receipt) = write.receipt() else { return false };
    let asked = |n| taking_part(&read.op, n);
    // W was reached in every live version, and a read asks one of them: majorities meet, whatever has become of the
    // replicas since.
    let majority = |op: &Op| op.strict || op.consistency >= Consistency::Quorum;
    let overlap = observer.is_among(&receipt.homes, read.key(), asked)
        || (majority(&write.op) && majority(&read.op));
    let before = write.ended.is_some_and(|ended| ended < read.invoked);
    let may_miss = read.unchecked && !observer.is_default(&read.op);
    overlap && before && !may_miss && !observer.was_hinted(read.key(), read.ended.unwrap_or(0))
}

fn name(op: &OpRecord) -> String {
    let begun = clock_face(op.invoked);
    format!("a read started at {}, {},", begun.trim_start(), describe::op(&op.op))
}
