//! Finds and describes the register calls of a history.

use std::collections::BTreeMap;

use crate::history::registers::{Answer, Op, Purpose, Response};
use crate::history::{History, faults};

/// The calls of each key, in the order of their beginnings.
pub(super) type Keys<'a> = BTreeMap<&'a str, Vec<&'a Op>>;

pub(super) fn by_key(history: &History) -> Keys<'_> {
    let mut keys = Keys::new();
    for op in &history.registers {
        keys.entry(&op.call.key).or_default().push(op);
    }
    keys
}

/// The register's state after the last fault. R5 reports a key that has none.
pub(super) fn final_read<'a>(ops: &[&'a Op]) -> Option<&'a Answer> {
    ops.iter().filter(|op| op.call.purpose == Purpose::Final).find_map(|op| op.answer())
}

/// Tells whether a call overlaps a rolling restart.
pub fn restart_filter(history: &History) -> impl Fn(&Op) -> bool {
    let mut restarts = faults(history);
    restarts.retain(|fault| fault.begin.kind == "rolling-restart");
    move |op| restarts.iter().any(|restart| restart.overlaps(op.call.t_us, op.ended_us()))
}

/// A call and its result, for a violation.
pub(super) fn describe(op: &Op) -> String {
    let result = match op.reply.as_ref().map(|reply| &reply.response) {
        Some(Response::Answer(Answer { changed, version, value })) => {
            let effect = if *changed { "changed" } else { "unchanged" };
            format!("{effect}, version {}, value {value:?}", version.0)
        }
        Some(Response::Error(error)) => format!("{}: {}", error.reason, error.message),
        None => "no reply".to_owned(),
    };
    let (call, seconds) = (&op.call, op.call.t_us as f64 / 1e6);
    format!("op {} at {seconds:.3} s through {} ({:?}: {result})", call.op, call.node, call.request)
}
