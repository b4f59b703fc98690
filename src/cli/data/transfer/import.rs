//! `import`: the lines of a file, or the keys of a Redis server, become writes, or reads that verify them.
//!
//! ```text
//!   reader thread ── records, bounded ──▶ window: all that waits ──▶ rounds ──▶ batches ──▶ write, or verify
//! ```
//!
//! A window is written in ring order, which is the order of the store. Consecutive writes then touch
//! the same parts of memtables, filters and indexes, and a batch has few partitions. Each batch
//! goes to a replica of all its keys.
//!
//! A round has at most one line of each key, and ends before the next one starts. The last line of a
//! key therefore wins. The client retries a failed write elsewhere under the same request ID.

mod differences;
mod numbered;
mod stored;
mod tally;
mod verify;
mod write;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use coterie_client::Client;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;

use self::numbered::Numbered;
use self::tally::Tally;
pub use self::tally::{Mode, Summary};
use super::batches::Batches;
use super::record::SourcePosition;
use super::source::{Remarks, Source};
use crate::support::term::ProgressMeter;

/// Batches under way at a time. The client's window decides how much of them is in flight.
const BATCHES_MAX: usize = 8;
/// The reader pauses while this many bytes of records are unwritten, however few records that is.
const PENDING_BYTES_MAX: u64 = 16 << 20;

/// Sends the records that the reader has queued to the cluster.
struct Sender<'a> {
    client: Client,
    shared: &'a Shared,
    in_flight: usize,
}

/// What the reader and the sender share.
struct Shared {
    tally: Tally,
    /// Bytes that were read and have no result yet.
    pending: AtomicU64,
    failures_max: u64,
}

/// Writes or verifies every record of `input`.
///
/// # Errors
/// If the input cannot be read.
pub async fn run(
    client: Client,
    mut input: Box<dyn Source>,
    mode: Mode,
    in_flight: u16,
    failures_max: u64,
) -> anyhow::Result<Summary> {
    let (started, total) = (Instant::now(), input.total());
    let tally = Tally::new(mode, input.clock());
    let shared = Arc::new(Shared { tally, pending: 0.into(), failures_max });
    // `Shared::pending` bounds this queue.
    let (records, queue) = mpsc::unbounded_channel();
    let reader = {
        let shared = shared.clone();
        std::thread::Builder::new()
            .name("import".to_owned())
            .spawn(move || (read(&mut *input, &records, &shared), input.finish()))
            .context("cannot start a thread")?
    };
    let verb = if mode == Mode::Verify { "verify" } else { "import" };
    let (progress, tally) = (ProgressMeter::start(verb, total, "records"), &shared.tally);
    let mut every = tokio::time::interval(Duration::from_millis(100));
    let sender = Sender { client, shared: &shared, in_flight: in_flight.max(1).into() };
    let mut sending = std::pin::pin!(sender.run(queue));
    let unsent = loop {
        tokio::select! {
            unsent = &mut sending => break unsent,
            _ = every.tick() => progress.set(tally.done.load(Relaxed)),
        }
    };
    progress.finish();
    let (stopped, remarks) =
        reader.join().unwrap_or_else(|_| (Some("reading failed".to_owned()), Remarks::default()));
    let stopped = unsent.map(|place| tally.stopped_at(place)).or(stopped);
    Ok(tally.summary(started.elapsed(), stopped, remarks))
}

/// Reads to the end, or says why not.
fn read(
    input: &mut dyn Source,
    queue: &mpsc::UnboundedSender<Numbered>,
    Shared { tally, pending, failures_max }: &Shared,
) -> Option<String> {
    while tally.failed.load(Relaxed) < *failures_max {
        let (next, place) = (input.next(), input.place());
        let record = match next {
            // From the first doubt on, records may be misread, so none is written. Comparing them is harmless.
            Ok(Some(_)) if tally.mode != Mode::Verify && input.is_in_doubt() => {
                return Some(format!("stopped before {place}"));
            }
            Ok(Some(Ok(record))) => record,
            Ok(Some(Err(error))) => {
                tally.fail(place, error.to_string());
                continue;
            }
            Ok(None) => return None,
            Err(error) => return Some(format!("stopped at {place}: {error}")),
        };
        while pending.load(Relaxed) > PENDING_BYTES_MAX && !queue.is_closed() {
            std::thread::sleep(Duration::from_millis(1));
        }
        let numbered = Numbered::new(place, record);
        pending.fetch_add(numbered.memory(), Relaxed);
        if queue.send(numbered).is_err() {
            return Some(tally.stopped_at(place));
        }
    }
    Some(format!("stopped after {}: too many failures", input.place()))
}

/// Sorts a window into rounds, each in ring order. The nth line of a key is in the nth round.
fn rounds(mut window: Vec<Numbered>) -> Vec<Vec<Numbered>> {
    // The sort is stable, so the lines of a key keep their order.
    window.sort_by_key(|numbered| numbered.hash);
    let mut rounds = vec![Vec::with_capacity(window.len())];
    let (mut previous, mut round) = (None, 0);
    for numbered in window {
        // Distinct keys with one hash are taken for one key, which only costs another round.
        round = if previous == Some(numbered.hash) { round + 1 } else { 0 };
        previous = Some(numbered.hash);
        if round == rounds.len() {
            rounds.push(Vec::new());
        }
        rounds[round].push(numbered);
    }
    rounds
}

impl Sender<'_> {
    /// Sends until the reader ends, or too many records have failed. Returns the first record that
    /// was queued but not sent.
    async fn run(&self, mut queue: mpsc::UnboundedReceiver<Numbered>) -> Option<SourcePosition> {
        let mut window = Vec::new();
        while queue.recv_many(&mut window, usize::MAX).await > 0 {
            let mut rounds = rounds(std::mem::take(&mut window)).into_iter();
            while let Some(round) = rounds.next() {
                let mut batches = Batches::new(round, self.in_flight.div_ceil(BATCHES_MAX));
                if self.send_round(&mut batches).await.is_break() {
                    queue.close();
                    let unsent =
                        batches.into_rest().chain(rounds.flatten()).chain(queue.recv().await);
                    return unsent.map(|numbered| numbered.place).min();
                }
            }
        }
        None
    }

    /// Sends records with distinct keys. Every batch that it starts has ended when it returns.
    async fn send_round(&self, batches: &mut Batches<Numbered>) -> ControlFlow<()> {
        let Shared { tally, failures_max, .. } = self.shared;
        let batches_max = self.in_flight.min(BATCHES_MAX);
        // The turn selects one replica of each partition. A new one for each round spreads the load.
        let turn = rand::random();
        let describe = |it: &Numbered| (self.client.replica_id(it.hash, turn), it.bytes());
        let (mut running, mut flow) = (FuturesUnordered::new(), ControlFlow::Continue(()));
        loop {
            while flow.is_continue()
                && running.len() < batches_max
                && let Some(batch) = batches.next(describe)
            {
                running.push(self.send_batch(batch).boxed());
            }
            let Some(()) = running.next().await else { return flow };
            // Invalid lines alone stop only the reader, so the lines before them are still written.
            let too_many = tally.has_failed_request.load(Relaxed)
                && tally.failed.load(Relaxed) >= *failures_max;
            if too_many || tally.overloaded.load(Relaxed) {
                flow = ControlFlow::Break(());
            }
        }
    }

    async fn send_batch(&self, batch: Vec<Numbered>) {
        let (tally, memory) = (&self.shared.tally, batch.iter().map(Numbered::memory).sum());
        let (client, is_verify) = (&self.client, tally.mode == Mode::Verify);
        let (mut keys, mut parts) = (Vec::with_capacity(batch.len()), FuturesUnordered::new());
        let batch = if is_verify { batch } else { write::new_tags(client, tally, batch).await };
        for it in batch {
            match it.record.register {
                Some(register) if is_verify => {
                    parts.push(verify::register(client, tally, it, register).boxed());
                }
                Some(register) => parts.push(write::register(client, tally, it, register).boxed()),
                None => keys.push(it),
            }
        }
        parts.push(if is_verify {
            verify::keys(client, tally, keys).boxed()
        } else {
            write::keys(client, tally, keys).boxed()
        });
        while parts.next().await.is_some() {}
        self.shared.pending.fetch_sub(memory, Relaxed);
    }
}

#[cfg(test)]
mod tests;
