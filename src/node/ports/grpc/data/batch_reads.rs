//! Reads the keys of a `BatchGet` in rounds, until its response is full.
//!
//! Reading 1,000 large values at once would hold a gigabyte for a response of 3 MiB. So a small round
//! goes first, and the sizes of its values decide how many keys follow.
//!
//! A read without a quorum waits until the deadline, and must not use up the time of other keys. The
//! next round therefore starts after a short wait even if reads are still running. Each round at
//! least doubles the number of reads, so the last key starts with two thirds of the time left.

use std::time::{Duration, Instant};

use coterie_base::TraceContext;
use coterie_protocol::model::{Op, Outcome};
use futures_util::StreamExt as _;
use futures_util::stream::SelectAll;

use super::batch::ANSWER_BYTES_MAX;
use crate::ports::node::DataPath;

/// The keys of the first round. With the default value limit, they hold at most 32 MiB.
const FIRST_ROUND: usize = 32;
/// A round is awaited for the timeout divided by this. At most five rounds precede the last.
const ROUND_WAIT_DIVISOR: u32 = 16;

/// Returns the outcome of each read, in order. It is `None` if the response was full before the read
/// ended.
pub(super) async fn read_until_full(
    backend: &impl DataPath,
    ops: Vec<Op>,
    timeout: Duration,
    trace: Option<TraceContext>,
) -> Vec<Option<Outcome>> {
    let deadline = Instant::now() + timeout;
    let mut progress = EndedReads::new(ops.len());
    let (mut waiting, mut running) = (ops.into_iter(), SelectAll::new());
    while !progress.is_full() {
        let first = progress.outcomes.len() - waiting.len();
        let round: Vec<Op> = waiting.by_ref().take(progress.next_round(first)).collect();
        if !round.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            let outcomes = backend.get_each(round, left, trace);
            running.push(Box::pin(outcomes.map(move |(at, outcome)| (first + at, outcome))));
        }
        let all_ended = async {
            while !progress.is_settled()
                && let Some((at, outcome)) = running.next().await
            {
                progress.record(at, outcome);
            }
        };
        let is_idle = tokio::time::timeout(timeout / ROUND_WAIT_DIVISOR, all_ended).await.is_ok();
        if is_idle && waiting.len() == 0 {
            break;
        }
    }
    progress.outcomes
}

/// The reads of a batch that have ended.
struct EndedReads {
    outcomes: Vec<Option<Outcome>>,
    succeeded: usize,
    value_bytes: usize,
}

impl EndedReads {
    fn new(keys: usize) -> Self {
        Self { outcomes: vec![None; keys], succeeded: 0, value_bytes: 0 }
    }

    fn record(&mut self, at: usize, outcome: Outcome) {
        self.succeeded += usize::from(matches!(outcome, Outcome::Read(_)));
        self.value_bytes += value_bytes(&outcome);
        self.outcomes[at] = Some(outcome);
        if self.is_full() {
            self.discard_surplus();
        }
    }

    /// Drops the values that follow a full response.
    fn discard_surplus(&mut self) {
        let mut before = 0;
        for outcome in &mut self.outcomes {
            let bytes = outcome.as_ref().map_or(0, value_bytes);
            outcome.take_if(|_| before >= ANSWER_BYTES_MAX && bytes > 0);
            before += bytes;
        }
    }

    fn is_full(&self) -> bool {
        self.value_bytes >= ANSWER_BYTES_MAX
    }

    /// Whether the first keys fill the response, so that the running reads cannot be part of it.
    fn is_settled(&self) -> bool {
        let first = self.outcomes.iter().map_while(Option::as_ref);
        self.is_full() && first.map(value_bytes).sum::<usize>() >= ANSWER_BYTES_MAX
    }

    /// How many reads to start after `started` others: twice as many as fit at the mean size so far.
    fn next_round(&self, started: usize) -> usize {
        let room = ANSWER_BYTES_MAX.saturating_sub(self.value_bytes);
        (2 * room * self.succeeded / self.value_bytes.max(1)).max(started).max(FIRST_ROUND)
    }
}

fn value_bytes(outcome: &Outcome) -> usize {
    let Outcome::Read(read) = outcome else { return 0 };
    read.visible.iter().map(|it| it.value.len()).sum()
}
