//! R1: the history of every register is linearizable.

use coterie_base::linearizability as model;
use coterie_base::linearizability::{Change, HistoryVerdict, Input, Output};

use super::calls::{Keys, describe};
use crate::checkers::Judgement;
use crate::history::registers::{Condition, Op, Outcome, Protocol, Request, Setup};
use crate::history::{Fault, History, faults};

/// The run is inconclusive if undecided histories hold more of its calls than this.
const UNDECIDED_PERCENT_MAX: usize = 1;

/// Translates calls for the search.
struct Observer<'a> {
    faults: Vec<Fault<'a>>,
    deadline_us: u64,
    /// A clock that jumps forward can end a TTL early.
    has_clock_jumps: bool,
}

pub fn judge(history: &History, setup: &Setup, keys: &Keys<'_>) -> Judgement {
    let mut judgement = Judgement::new("R1", "the history of every register is linearizable");
    let observer = Observer {
        faults: faults(history),
        deadline_us: setup.deadline_ms.saturating_mul(1000),
        has_clock_jumps: history.header.nemeses.contains("clock-jump"),
    };
    let check =
        if setup.protocol == Protocol::Grpc { model::check } else { model::check_unversioned };
    let (mut all, mut undecided, mut longest) = (0, 0, 0);
    for (key, ops) in keys {
        let (ops, calls): (Vec<&Op>, Vec<_>) =
            ops.iter().filter_map(|&op| Some((op, observer.call(op)?))).unzip();
        (all, longest) = (all + calls.len(), longest.max(calls.len()));
        match check(&calls) {
            HistoryVerdict::Linearizable => judgement.judged += 1,
            HistoryVerdict::Violated(at) => {
                judgement.judged += 1;
                judgement.wrong(key, format!("no order explains {}", describe(ops[at])));
            }
            HistoryVerdict::Undecided => {
                judgement.open += 1;
                undecided += calls.len();
            }
        }
    }
    judgement.note = format!("{all} calls, and at most {longest} on one register");
    judgement.count([("calls", all), ("undecided_calls", undecided), ("longest_history", longest)]);
    if undecided * 100 > all * UNDECIDED_PERCENT_MAX {
        let why = format!("{undecided} of {all} register calls are in undecided histories");
        judgement.inconclusive.push(why);
    }
    judgement
}

impl Observer<'_> {
    /// `None` if the call certainly had no effect and showed nothing.
    fn call(&self, op: &Op) -> Option<model::Call> {
        let end = match op.outcome() {
            None => op.ended_us(),
            Some(Outcome::Unknown) if op.is_write() => op.ended_us(),
            Some(Outcome::Broken) if op.is_write() => self.last_start(op),
            Some(_) => return None,
        };
        let output = op.answer().map(|answer| {
            let (version, value) = (answer.version.0, answer.value.clone().into_bytes());
            if answer.changed {
                let value = (op.call.request == Request::Increment).then_some(value);
                Output::Wrote { version, value }
            } else {
                Output::Saw { version, value }
            }
        });
        Some(model::Call { begin: op.call.t_us, end, input: self.input(&op.call.request), output })
    }

    /// A write without a response can start until its deadline. The node counts that from when it reads
    /// the request, which a fault can delay.
    fn last_start(&self, op: &Op) -> u64 {
        let during = self.faults.iter().filter(|it| it.overlaps(op.call.t_us, op.ended_us()));
        during.map(Fault::end_us).fold(op.ended_us(), u64::max).saturating_add(self.deadline_us)
    }

    fn input(&self, request: &Request) -> Input {
        // A TTL counts from the start of a millisecond.
        let least = |ms: u64| if self.has_clock_jumps { 0 } else { ms.saturating_sub(1) * 1000 };
        let (change, condition) = match request.clone() {
            Request::Get => return Input::Read,
            Request::Set { value, ttl_ms, condition } => {
                (Change::Set { value: value.into(), ttl: ttl_ms.map(least) }, condition)
            }
            Request::Delete { condition } => (Change::Delete, condition),
            Request::Increment => (Change::Increment(1), None),
            Request::Expire { ttl_ms } => (Change::Expire { ttl: ttl_ms.map(least) }, None),
        };
        let condition = condition.map(|condition| match condition {
            Condition::Exists(exists) => model::Condition::Exists(exists),
            Condition::Version(version) => model::Condition::Version(version.0),
            Condition::Value(value) => model::Condition::Value(value.into()),
        });
        Input::Write(change, condition)
    }
}
