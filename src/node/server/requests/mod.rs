//! Takes the requests of a call through the [`Backpressure`] to the workers, and repeats oversized ones.
//!
//! An oversized request has exceeded its allowance before it changed anything, so even a write is safe to repeat.
//!
//! The *allowance* is the size of the largest record that an attempt may handle. A *turn* is here the room that a
//! call holds during its first attempt. The *tab* is what the running call has charged to the node's memory pool for
//! requests.

pub(super) mod admin_commands;
pub(super) mod inspect;
pub(super) mod inspect_register;
mod pending;
pub(super) mod window;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{Partition, TraceContext};
use coterie_protocol::allowance::{Allowance, Oversized};
use coterie_protocol::model::register::{
    Operation, Program, REPEATED_BYTES_MAX, Refusal, RegisterError, RegisterResult, Request, Time,
};
use coterie_protocol::model::{
    Action, Consistency, Failure, Op, Outcome, RangeQuery, RangeScan, Reason, ScanQuery, bound_of,
};
use coterie_protocol::step::MergedPage;
use futures_util::future::{Either, join_all, ready};
use smallvec::SmallVec;

use self::pending::Pending;
use self::window::{AdmittedTurn, Backpressure, CALL_BYTES_MAX};
use super::host::{Attempt, Host, overloaded};
use crate::ports::admission::memory::{Charge, Need, SMALL_BYTES, tab};
use crate::ports::node::Scanned;

type Trace = Option<TraceContext>;

const NO_WRITES: (usize, usize) = (0, 0);

#[derive(Clone, Copy)]
pub(super) struct Requests<'a> {
    pub host: &'a Host,
    pub window: &'a Backpressure,
    pub deadline: Instant,
    pub start: Instant,
}

impl<'a> Requests<'a> {
    pub async fn one(self, op: Op, trace: Trace) -> Outcome {
        self.count(std::slice::from_ref(&op));
        let Some(turn) = self.enter(std::slice::from_ref(&op)).await else { return overloaded() };
        let first = self.host.attempt(op.clone(), turn.allowance, micros(self.left()), trace);
        let first = self.pending(first, turn.allowance).await;
        // The result is charged before the turn ends, so its memory is never uncounted. The turn ends
        // before a retry, which could otherwise wait for room that this request holds itself.
        keep_read(&first);
        drop(turn);
        self.finish(op, first, trace).await
    }

    /// Returns the outcomes in order.
    pub async fn many(self, ops: Vec<Op>, trace: Trace) -> Vec<Outcome> {
        join_all(self.begin(ops, trace).await).await
    }

    /// Reads a page of a range, which is admitted like a Get. Its allowance bounds the page.
    pub async fn range(
        self,
        partition: Partition,
        scan: RangeScan,
        consistency: Consistency,
    ) -> Result<MergedPage, Failure> {
        let scan = &scan;
        let attempt = |allowance: Allowance, left| async move {
            let scan = RangeScan { bytes_max: scan.bytes_max.min(allowance.0), ..scan.clone() };
            let query = RangeQuery { partition, scan, consistency, allowance };
            let page = self.pending(self.host.range(query, micros(left)), allowance).await?;
            let entries = page.iter().flat_map(|it| &it.entries);
            tab::keep(entries.map(|(key, it)| key.bytes().len() + it.encoded_len_max()).sum());
            Ok(page)
        };
        let overloaded = || Failure::before(Reason::Overloaded);
        let turn = self.window.enter(1, NO_WRITES, self.left()).await.ok_or_else(overloaded)?;
        let first = attempt(turn.allowance, self.left()).await;
        drop(turn);
        match first {
            Ok(page) => page,
            Err(size) => Box::pin(self.window.retry(size, false, self.deadline, attempt))
                .await
                .map_err(|_| overloaded())?,
        }
    }

    /// Reads a page of a scan, which has charged its pages itself.
    pub async fn page(self, query: ScanQuery) -> Scanned {
        // For a bounded page, `bytes_max` holds a flag besides the size, and `bound_of` removes it.
        let allowance = Allowance(bound_of(query.bytes_max).unwrap_or(query.bytes_max));
        self.pending(self.host.page(query, micros(self.left())), allowance).await
    }

    /// Starts requests together, and returns their future outcomes in order.
    pub async fn begin(
        self,
        ops: Vec<Op>,
        trace: Trace,
    ) -> Vec<impl Future<Output = Outcome> + use<'a>> {
        self.count(&ops);
        let Some(turn) = self.enter(&ops).await else {
            return ops.iter().map(|_| Either::Right(ready(overloaded()))).collect();
        };
        let begun =
            self.host.begin_all(ops.clone(), turn.allowance, micros(self.left()), trace).await;
        self.finish_each(ops, begun, turn, trace).map(Either::Left).collect()
    }

    /// Runs scripts without a key. They change nothing, so an output that finds no room is dropped, and they
    /// run again once there is some.
    pub async fn keyless(self, program: Program, time: Time) -> Option<Bytes> {
        let mut room = None;
        loop {
            let output = self.host.run_keyless(program.clone(), time, micros(self.left())).await?;
            let bytes = output.len();
            // An output that is small, or fits the room from the last pass, needs no further check.
            if bytes <= room.as_ref().map_or(SMALL_BYTES, Charge::bytes) {
                tab::keep(bytes);
                return Some(output);
            } else if tab::try_grow(bytes, Need::Ordinary) {
                return Some(output);
            }
            drop((output, room));
            // The room is doubled, because the next output may be larger.
            room = Some(tab::wait(self.window.pool(), 2 * bytes, self.left() / 2).await?);
        }
    }

    /// Chains each retry to its own first attempt. The turn ends with the last of those attempts.
    fn finish_each<F: Future<Output = Attempt> + Send + Unpin + 'static>(
        self,
        ops: Vec<Op>,
        begun: Vec<F>,
        turn: AdmittedTurn<'a>,
        trace: Trace,
    ) -> impl Iterator<Item = impl Future<Output = Outcome> + use<'a, F>> + use<'a, F> {
        let turn = Arc::new(turn);
        ops.into_iter().zip(begun).map(move |(op, first)| {
            let (first, turn) = (self.pending(first, turn.allowance), turn.clone());
            async move {
                let first = first.await;
                keep_read(&first);
                drop(turn);
                self.finish(op, first, trace).await
            }
        })
    }

    /// Returns the results in order. The caller holds them all at once, so only the first few oversized requests
    /// are repeated. The others return `Oversized`, as do watches that get no room in time.
    pub async fn registers(self, requests: Vec<(Request, Trace)>) -> Vec<RegisterResult> {
        let (turn, begun) = self.begin_registers(&requests).await;
        let (turn, bytes) = (Arc::new(turn), &AtomicUsize::new(0));
        let mut chained = Vec::with_capacity(requests.len());
        for (request, first) in requests.into_iter().zip(begun) {
            let turn = turn.clone();
            chained.push(async move {
                let result = first.await;
                keep_answer(&result);
                drop(turn);
                match oversized(&result) {
                    Some(size) if bytes.fetch_add(size.bytes(), Relaxed) < CALL_BYTES_MAX => {
                        Box::pin(self.retry_register(request, size)).await
                    }
                    _ => result,
                }
            });
        }
        drop(turn);
        join_all(chained).await
    }

    async fn enter(self, ops: &[Op]) -> Option<AdmittedTurn<'a>> {
        let writes = total(ops.iter().filter_map(|op| match &op.action {
            Action::Put(put) => {
                Some(op.key.bytes().len() + put.value.as_deref().map_or(0, <[u8]>::len))
            }
            Action::Get => None,
        }));
        self.window.enter(ops.len(), writes, self.left()).await
    }

    async fn finish(self, op: Op, first: Attempt, trace: Trace) -> Outcome {
        let size = match first {
            Ok(outcome) => return outcome,
            Err(size) => size,
        };
        let op = &op;
        let attempt = |allowance, left| async move {
            let attempt = self.host.attempt(op.clone(), allowance, micros(left), trace);
            let attempt = self.pending(attempt, allowance).await;
            keep_read(&attempt);
            attempt
        };
        Box::pin(self.window.retry(size, op.action.is_write(), self.deadline, attempt))
            .await
            .unwrap_or_else(|_| overloaded())
    }

    /// If the writes get no room, the reads still run.
    async fn begin_registers(
        self,
        requests: &[(Request, Trace)],
    ) -> (Option<AdmittedTurn<'a>>, SmallVec<impl Future<Output = RegisterResult> + use<'a>, 1>)
    {
        let count = requests.iter().filter(|it| !it.0.operation.is_watch()).count();
        let writes = total(
            (requests.iter().filter(|it| it.0.operation.is_write()))
                .map(|(it, _)| it.key.stored().bytes().len() + it.operation.value_bytes()),
        );
        let mut turn = self.window.enter(count, writes, self.left()).await;
        let may_write = turn.is_some();
        // Without its writes the call may still get in, if it has both writes and other requests.
        if !may_write && (1..count).contains(&writes.0) {
            turn = Box::pin(self.window.enter(count - writes.0, NO_WRITES, self.left())).await;
        }
        let allowance = turn.as_ref().map(|it| it.allowance);
        let runs =
            |request: &Request| may_write || (allowance.is_some() && !request.operation.is_write());
        // Watches hold no room while they wait, and one write can wake all of them. Their allowance is therefore tiny.
        let allowance_of = |request: &Request| {
            let allowance = allowance.filter(|_| !request.operation.is_watch());
            allowance.unwrap_or(Allowance::of(REPEATED_BYTES_MAX))
        };
        let admitted = (requests.iter().filter(|it| runs(&it.0)))
            .map(|(it, trace)| (Request { allowance: allowance_of(it), ..it.clone() }, *trace))
            .collect();
        let mut begun = self.host.begin_registers(admitted, micros(self.left())).into_iter();
        let mut results = SmallVec::<_, 1>::with_capacity(requests.len());
        for (request, _) in requests {
            results.push(match runs(request).then(|| begun.next()).flatten() {
                Some(result) => Either::Left(self.pending(result, allowance_of(request))),
                None => Either::Right(ready::<RegisterResult>(Err(RegisterError::NotStarted(
                    Refusal::Overloaded,
                )))),
            });
        }
        (turn, results)
    }

    async fn retry_register(
        self,
        (mut request, trace): (Request, Trace),
        size: Oversized,
    ) -> RegisterResult {
        // A repeated watch holds room in the window, so it must not wait for a change.
        if let Operation::Watch { micros, .. } = &mut request.operation {
            *micros = 0;
        }
        let attempt = |allowance, left| {
            let requests = SmallVec::from([(Request { allowance, ..request.clone() }, trace)]);
            let result = self.host.begin_registers(requests, micros(left)).remove(0);
            let result = self.pending(result, allowance);
            async move {
                let result = result.await;
                keep_answer(&result);
                oversized(&result).map_or(Ok(result), Err)
            }
        };
        // `needs_turn` is unrelated to the turns of this file. It holds for a transaction or a query of several
        // registers.
        let needs_time = request.operation.is_write() || request.operation.needs_turn();
        match self.window.retry(size, needs_time, self.deadline, attempt).await {
            Ok(result) => result,
            Err(size) if request.operation.is_watch() => Err(size.into()),
            Err(_) => Err(RegisterError::NotStarted(Refusal::Overloaded)),
        }
    }

    fn pending<F: Future + Send + Unpin>(self, answer: F, allowance: Allowance) -> Pending<'a, F> {
        Pending::new(answer, self.window.pool(), allowance)
    }

    fn count(self, ops: &[Op]) {
        self.host.recorder().traffic.count_ops(self.start, ops);
    }

    fn left(self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

pub(super) fn micros(timeout: Duration) -> u64 {
    u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX)
}

fn keep_read(attempt: &Attempt) {
    if let Ok(Outcome::Read(read)) = attempt {
        tab::keep(read.visible.iter().map(|it| it.value.len()).sum());
    }
}

fn keep_answer(result: &RegisterResult) {
    if let Ok(answer) = result {
        tab::keep(answer.value.len());
    }
}

/// The number and the sum of the sizes.
fn total(sizes: impl Iterator<Item = usize>) -> (usize, usize) {
    sizes.fold((0, 0), |(count, sum), size| (count + 1, sum + size))
}

fn oversized(result: &RegisterResult) -> Option<Oversized> {
    if let Err(RegisterError::NotStarted(Refusal::Oversized(size))) = result {
        Some(*size)
    } else {
        None
    }
}
