//! Splits the transactions, queries and other calls of one slot into steps on its registers, and judges them.

use coterie_base::linearizability::{Change, Condition, HistoryVerdict, Input, Output};
use coterie_base::{SmallMap, SmallSet, linearizability};
use coterie_protocol::model::register::{
    Answer, Form, Operation, Query, QueryPage, RangeAction, Ranges, RegisterKey, Status,
    StepResults, Transaction, TransactionBody, TransactionStep, Write,
};
use coterie_protocol::model::{Direction, register};

use super::atomicity::{self, Call, Guard, Kind, Test};
use super::observed::{Observed, condition_of, output};
use crate::model::history::{GroupScan, RegisterCall};
use crate::model::program;

/// An answer that is wrong in any order.
struct Malformed;

/// Builds one call.
struct Splitter<'a> {
    observed: Observed<'a>,
    /// All registers that the calls name, in order. Their positions are their numbers.
    keys: &'a [&'a RegisterKey],
    call: Call,
}

/// Judges the calls with these numbers, and the scans. A violation has an index into both, in that order.
pub(super) fn judge(
    observed: Observed<'_>,
    numbers: &[usize],
    scans: &[&GroupScan],
) -> HistoryVerdict {
    let records = numbers.iter().map(|&number| &observed.world.history.registers[number]);
    let keys: SmallSet<&RegisterKey> = records.clone().flat_map(named_keys).collect();
    let keys: Vec<_> = keys.into_iter().collect();
    let mut indexes = Vec::new();
    let mut calls = Vec::new();
    let mut pages = SmallMap::<u64, Call>::new();
    // The position of each snapshot's first page among the calls.
    let mut snapshots = SmallMap::<u64, usize>::new();
    for (index, record) in records.enumerate() {
        match split(observed, &keys, record) {
            Ok(None) => {}
            Ok(Some(call)) => {
                if let Some(stamp) = continued_snapshot(record) {
                    if let Some(&first) = snapshots.get(&stamp) {
                        add_page(&mut calls[first], call);
                    }
                    continue;
                }
                if let Some(joined) = join(&mut pages, record, &call) {
                    indexes.push(index);
                    calls.push(joined);
                }
                let opened = page_of(record).and_then(|page| page.instant?.snapshot);
                snapshots.extend(opened.map(|id| (id.stamp.0, calls.len())));
                indexes.push(index);
                calls.push(call);
            }
            Err(Malformed) => return HistoryVerdict::Violated(index),
        }
    }
    indexes.extend(numbers.len()..numbers.len() + scans.len());
    calls.extend(scans.iter().map(|scan| split_scan(observed, &keys, scan)));
    match atomicity::check(&calls, keys.len()) {
        HistoryVerdict::Violated(at) => HistoryVerdict::Violated(indexes[at]),
        verdict => verdict,
    }
}

/// Pages with the same group version must show one instant. Returns this page joined with the earlier ones.
/// Readers notice an expiry themselves, so a page with a TTL ends the series.
fn join(pages: &mut SmallMap<u64, Call>, record: &RegisterCall, call: &Call) -> Option<Call> {
    let page = page_of(record)?;
    let version = page.instant.map(|it| it.group_version).filter(|it| *it != 0)?;
    let joined = pages.remove(&version).filter(|it| it.end < call.begin).map(|earlier| Call {
        begin: earlier.begin,
        steps: [earlier.steps, call.steps.clone()].concat(),
        ..call.clone()
    });
    if page.items.iter().all(|item| item.ttl_ms.is_none()) {
        pages.insert(version, call.clone());
    }
    joined
}

/// A later page of a snapshot must show the same instant as the first, which lies within the first call.
fn add_page(first: &mut Call, later: Call) {
    let (begin, end) = (first.begin, first.end);
    let moved = |(register, step)| (register, linearizability::Call { begin, end, ..step });
    first.steps.extend(later.steps.into_iter().map(moved));
}

fn continued_snapshot(record: &RegisterCall) -> Option<u64> {
    let Operation::Query(query) = &record.request.operation else { return None };
    query.snapshot().map(|id| id.stamp.0)
}

fn page_of(record: &RegisterCall) -> Option<QueryPage> {
    let (Operation::Query(_), Some((_, Some(Ok(answer))))) =
        (&record.request.operation, &record.end)
    else {
        return None;
    };
    QueryPage::decode(answer.value.clone()).ok()
}

fn named_keys(record: &RegisterCall) -> &[RegisterKey] {
    match &record.request.operation {
        Operation::Transact(transaction) => transaction.keys(),
        Operation::Query(_) => &[],
        _ => std::slice::from_ref(&record.request.key),
    }
}

fn split(
    observed: Observed<'_>,
    keys: &[&RegisterKey],
    record: &RegisterCall,
) -> Result<Option<Call>, Malformed> {
    let Some((end, answer)) = observed.outcome(record) else { return Ok(None) };
    let call = Call {
        begin: record.begin,
        end,
        kind: Kind::Transaction,
        is_answered: answer.is_some(),
        guards: Vec::new(),
        steps: Vec::new(),
    };
    let mut splitter = Splitter { observed, keys, call };
    match &record.request.operation {
        Operation::Transact(transaction) => match transaction.body() {
            TransactionBody::Steps(steps) => splitter.steps(transaction, steps, answer)?,
            TransactionBody::Program(it) => {
                splitter.program(transaction.keys(), it.writes, answer)?;
            }
        },
        // Its scan is judged instead.
        Operation::Query(query) if query.form == Form::Kept => return Ok(None),
        Operation::Query(query) => {
            splitter.call.kind = Kind::Query;
            splitter.query(&record.request.key, query, answer.ok_or(Malformed)?)?;
        }
        _ => {
            let Some(step) = observed.call(record) else { return Ok(None) };
            splitter.call.kind = Kind::Single;
            splitter.push(&record.request.key, step.input, step.output);
        }
    }
    Ok(Some(splitter.call))
}

fn split_scan(observed: Observed<'_>, keys: &[&RegisterKey], scan: &GroupScan) -> Call {
    let GroupScan { prefix, begin, end, states, .. } = scan;
    let (guards, steps) = (Vec::new(), Vec::new());
    let call =
        Call { begin: *begin, end: *end, kind: Kind::Scan, is_answered: true, guards, steps };
    let mut splitter = Splitter { observed, keys, call };
    for &key in keys.iter().filter(|it| it.stored().bytes().starts_with(prefix.stored().bytes())) {
        let state = states.iter().find(|it| it.0 == *key).map(|it| &it.1);
        let shown = state.and_then(|it| Some((it.version(), it.value.as_ref()?.bytes.to_vec())));
        let (version, value) = shown.unwrap_or_default();
        splitter.push(key, Input::Read, Some(Output::Saw { version, value }));
    }
    splitter.call
}

impl Splitter<'_> {
    fn steps(
        &mut self,
        transaction: &Transaction,
        steps: &[TransactionStep],
        answer: Option<&Answer>,
    ) -> Result<(), Malformed> {
        let keys = transaction.keys();
        let count = steps.len() + transaction.ranges().map_or(0, |it| it.steps.len());
        let answers = match answer.map(|it| StepResults::decode(it.value.clone())) {
            None => Vec::new(),
            Some(Ok(StepResults::Answers(answers))) if answers.len() == count => answers,
            // Simulated clients store only integers, so no step is rejected.
            Some(_) => return Err(Malformed),
        };
        let written = answers.iter().filter(|it| it.status == Status::Changed && it.version > 0);
        if written.map(|it| it.version).collect::<SmallSet<_>>().len() > 1 {
            return Err(Malformed);
        }
        let has_failed = answers.iter().any(|it| it.status == Status::ConditionFailed);
        for (index, (key, step)) in keys.iter().zip(steps).enumerate() {
            let answer = answers.get(index);
            if let Some(test) = guard_of(step) {
                let holds = answer.is_none_or(|it| it.status != Status::ConditionFailed);
                self.call.guards.push(Guard { tests: vec![(self.number(key), test)], holds });
            }
            let input = match &step.write {
                Some(write) if !has_failed => {
                    let is_fill = matches!(write, Write::Fill { .. });
                    Input::Write(
                        self.observed.change(write),
                        is_fill.then_some(Condition::Exists(false)),
                    )
                }
                Some(_) | None => Input::Read,
            };
            let output = answer.map(|answer| output(&input, answer));
            self.push(key, input, output);
        }
        if let Some(ranges) = transaction.ranges() {
            let written: Vec<_> =
                keys.iter().zip(steps).filter(|it| it.1.write.is_some()).map(|it| it.0).collect();
            self.ranges(
                ranges,
                &written,
                answers.get(steps.len()..).unwrap_or_default(),
                has_failed,
            );
        }
        Ok(())
    }

    /// A range stands for the registers in it that any call names.
    fn ranges(
        &mut self,
        ranges: &Ranges,
        written: &[&RegisterKey],
        answers: &[Answer],
        has_failed: bool,
    ) {
        for (index, step) in ranges.steps.iter().enumerate() {
            let range = ranges.keys_of(step);
            let inside =
                self.keys.iter().copied().filter(|key| range.contains(key.stored().bytes()));
            let others = inside.clone().filter(|key| !written.contains(key));
            let version = |key: &RegisterKey, version| {
                (self.number(key), Test::Meets(Condition::Version(version)))
            };
            let tests = match step.action {
                RangeAction::Require(digest) => {
                    let items = self
                        .observed
                        .world
                        .history
                        .digests
                        .get(&digest)
                        .cloned()
                        .unwrap_or_default();
                    inside.map(|key| version(key, items.get(key).copied().unwrap_or(0))).collect()
                }
                RangeAction::RequireNoOthers => others.map(|key| version(key, 0)).collect(),
                RangeAction::Close(_) | RangeAction::Reopen(_) => continue,
                RangeAction::Delete => {
                    let deleted = others.filter(|_| !has_failed);
                    deleted
                        .for_each(|key| self.push(key, Input::Write(Change::Delete, None), None));
                    continue;
                }
            };
            let holds = answers.get(index).is_none_or(|it| it.status != Status::ConditionFailed);
            self.call.guards.push(Guard { tests, holds });
        }
    }

    /// The program shows all its registers, and then adds one to each if it `writes`.
    fn program(
        &mut self,
        keys: &[RegisterKey],
        writes: bool,
        answer: Option<&Answer>,
    ) -> Result<(), Malformed> {
        if let Some(answer) = answer {
            let shown = program::shown(&answer.value).filter(|it| it.len() == keys.len());
            for (key, (version, value)) in keys.iter().zip(shown.ok_or(Malformed)?) {
                self.push(key, Input::Read, Some(Output::Saw { version, value: value.into() }));
            }
        }
        for key in keys.iter().filter(|_| writes) {
            let output = answer.map(|it| Output::Wrote { version: it.version, value: None });
            self.push(key, Input::Write(Change::Increment(1), None), output);
        }
        Ok(())
    }

    /// A page reads every register that it covers. Those that it leaves out do not exist.
    fn query(
        &mut self,
        prefix: &RegisterKey,
        query: &Query,
        answer: &Answer,
    ) -> Result<(), Malformed> {
        let page = QueryPage::decode(answer.value.clone()).map_err(|_| Malformed)?;
        let prefix = if query.form == Form::Stored { &[] } else { &prefix.stored().bytes()[..] };
        let mut keys = self.keys.to_vec();
        if query.direction == Direction::Backward {
            keys.reverse();
        }
        let mut items = page.items.iter().peekable();
        for key in keys {
            let Some(sort) = key.stored().bytes().strip_prefix(prefix) else { continue };
            if sort < &query.start[..] || query.end.as_ref().is_some_and(|end| sort >= &end[..]) {
                continue;
            }
            let item = items.next_if(|it| it.sort == sort);
            let (version, value) = item.map_or_default(|it| (it.version, it.value.to_vec()));
            self.push(key, Input::Read, Some(Output::Saw { version, value }));
            if page.last.as_deref() == Some(sort) {
                break;
            }
        }
        let is_sound = items.next().is_none() && page.items.len() <= query.limit as usize;
        is_sound.then_some(()).ok_or(Malformed)
    }

    fn push(&mut self, key: &RegisterKey, input: Input, output: Option<Output>) {
        let Call { begin, end, .. } = self.call;
        let register = self.number(key);
        self.call.steps.push((register, linearizability::Call { begin, end, input, output }));
    }

    fn number(&self, key: &RegisterKey) -> usize {
        self.keys.binary_search(&key).expect("every named key is listed")
    }
}

/// An Expire fails if its register does not exist. Simulated clients give it no other condition.
fn guard_of(step: &TransactionStep) -> Option<Test> {
    Some(match (&step.write, &step.condition) {
        (Some(Write::Expire { .. }), _) => Test::Meets(Condition::Exists(true)),
        (Some(Write::Fill { value, .. }), _) => Test::AbsentOr(value.to_vec()),
        (_, Some(register::Condition::Within(least, most))) => Test::Within(*least, *most),
        (_, condition) => Test::Meets(condition_of(condition.as_ref()?)),
    })
}
