//! The demo's load: writers that remember every answer.
//!
//! ```text
//!   writer w: load its share of the records, then, paced: get | set new key | overwrite own key
//!                                                                          │
//!                            every attempt ─▶ History: acknowledged · unknown · refused
//! ```
//!
//! Each key has one writer, which waits for one answer before it makes the next attempt: that is
//! what [`crate::harness::verdict`] builds on. All choices come from the seed and the writer's number, none
//! from the answers, so that a seed repeats them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::InsertAll as _;
use coterie_client::{Client, ErrorKind, ReadOptions, WriteOptions};
use rand::rngs::ChaCha8Rng;

use super::text;
use crate::harness::load::{Done, Operation};
use crate::harness::verdict::{Attempt, Fate, Histories};

/// Writers, and so requests under way at a time: enough for overlap, few enough for two cores.
pub const WRITERS: usize = 32;
/// Keys that each writer overwrites again and again.
const OWN_KEYS: usize = 40;

/// One client of the mixed load.
pub struct Writer {
    number: usize,
    seed: u64,
    random: ChaCha8Rng,
    client: Client,
    /// The time that [`Attempt::at_ms`] counts from.
    began: Instant,
    /// The shortest time between two requests.
    interval: Duration,
    due: Option<Instant>,
    keys: Vec<Vec<u8>>,
    own: Vec<OwnKey>,
    new_keys: usize,
    histories: Histories,
}

/// A key that is overwritten with the context of the write before.
#[derive(Default)]
struct OwnKey {
    key: Vec<u8>,
    context: Bytes,
    sequence: usize,
}

impl Operation for Writer {
    type Output = Done;

    async fn request(&mut self) -> Result<Done, String> {
        match text::below(&mut self.random, 4) {
            0 | 1 => self.read().await,
            2 => {
                let key = text::key(self.seed, &format!("new/w{:02}", self.number), self.new_keys);
                self.new_keys += 1;
                self.write_new(key).await
            }
            _ => self.overwrite().await,
        }
    }

    /// Writers are staggered, and a late one does not catch up: the rate is a ceiling.
    fn think_time(&mut self) -> Duration {
        let now = Instant::now();
        let first = || now + self.interval.mul_f64(self.number as f64 / WRITERS as f64);
        let due = self.due.unwrap_or_else(first);
        self.due = Some((due + self.interval).max(now));
        due.saturating_duration_since(now)
    }
}

/// The write history of all keys. No two writers share a key.
pub fn histories(writers: Vec<Writer>) -> Histories {
    writers.into_iter().flat_map(|writer| writer.histories).insert_all()
}

impl Writer {
    /// One of [`WRITERS`] writers that send `rate` requests per second together; 0 is unlimited.
    pub fn new(number: usize, seed: u64, client: Client, rate: u32, began: Instant) -> Self {
        let random = text::generator(seed, &format!("writer/{number}"));
        let own = |at| OwnKey {
            key: text::key(seed, &format!("overwritten/w{number:02}"), at),
            ..OwnKey::default()
        };
        Self {
            number,
            seed,
            random,
            client,
            began,
            interval: interval(rate),
            due: None,
            keys: Vec::new(),
            own: (0..OWN_KEYS).map(own).collect(),
            new_keys: 0,
            histories: Histories::new(),
        }
    }

    /// Changes the rate of all writers together, and staggers this one again.
    pub fn set_rate(&mut self, rate: u32) {
        (self.interval, self.due) = (interval(rate), None);
    }

    /// Writes its share of the first `records` records, and passes each result to `report`.
    pub async fn preload(&mut self, records: usize, report: impl Fn(Result<Done, String>)) {
        for number in (self.number..records).step_by(WRITERS) {
            report(self.write_new(text::key(self.seed, "loaded", number)).await);
        }
    }

    async fn read(&mut self) -> Result<Done, String> {
        let at = text::below(&mut self.random, self.keys.len() + self.own.len());
        let key = self.keys.get(at).unwrap_or_else(|| &self.own[at - self.keys.len()].key);
        // An overwrite with an unknown outcome can leave a sibling. That conflict is no failed request.
        let all = ReadOptions { all_siblings: true, ..ReadOptions::default() };
        let reading = self.client.get_with(key.clone(), &all).await;
        reading.map(|_| Done::Read(1)).map_err(|error| error.to_string())
    }

    async fn write_new(&mut self, key: Vec<u8>) -> Result<Done, String> {
        let done = self.write(&key, 0, &mut Bytes::new()).await;
        self.keys.push(key);
        done
    }

    async fn overwrite(&mut self) -> Result<Done, String> {
        let at = text::below(&mut self.random, self.own.len());
        let OwnKey { key, mut context, sequence } = std::mem::take(&mut self.own[at]);
        let done = self.write(&key, sequence, &mut context).await;
        self.own[at] = OwnKey { key, context, sequence: sequence + 1 };
        done
    }

    /// One write. Updates `context` for the next write of the key.
    async fn write(
        &mut self,
        key: &[u8],
        sequence: usize,
        context: &mut Bytes,
    ) -> Result<Done, String> {
        let value = text::value(self.seed, key, sequence);
        let mut attempt = Attempt {
            value: xxhash_rust::xxh3::xxh3_64(&value),
            fate: Fate::Acknowledged,
            dot: String::new(),
            at_ms: u32::try_from(self.began.elapsed().as_millis()).unwrap_or(u32::MAX),
        };
        let request_id = Some(text::request_id(&mut self.random));
        let options =
            WriteOptions { context: context.clone(), request_id, ..WriteOptions::default() };
        let done = match self.client.set_with(key.to_vec(), value, &options).await {
            Ok(written) => {
                attempt.dot = written.receipt.dot;
                *context = written.context;
                Ok(Done::Wrote(1))
            }
            Err(error) => {
                let known = error.outcome_is_known();
                attempt.fate = if known { Fate::Refused } else { Fate::Unknown };
                if error.kind() == ErrorKind::Refused && known {
                    // Siblings that the context has not seen: an attempt that was given up has
                    // taken place after all. Read them all and go on from there.
                    let all = ReadOptions { all_siblings: true, ..ReadOptions::default() };
                    if let Ok(reading) = self.client.get_with(key.to_vec(), &all).await {
                        *context = reading.context;
                    }
                    Ok(Done::Nothing)
                } else {
                    Err(error.to_string())
                }
            }
        };
        self.histories.entry(key.to_vec()).or_default().push(attempt);
        done
    }
}

fn interval(rate: u32) -> Duration {
    Duration::from_secs(WRITERS as u64).checked_div(rate).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use coterie_client::Options;

    use super::*;
    use crate::harness::fake::FakeCluster;
    use crate::harness::load::{Load, Sample};

    async fn run(seed: u64) -> Histories {
        let fake = FakeCluster::start(2).await;
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        let writer = |number| Writer::new(number, seed, client.clone(), 2_000, Instant::now());
        let mut writers: Vec<Writer> = (0..WRITERS).map(writer).collect();
        for writer in &mut writers {
            writer.preload(100, |done| assert_matches!(done, Ok(Done::Wrote(1)))).await;
        }
        let load: Load<_, Vec<Sample<Done>>> = Load::closed(writers);
        let began = Instant::now();
        while load.recorder().iter().filter(|sample| sample.result.is_ok()).count() < 300 {
            assert!(began.elapsed() < Duration::from_secs(60), "the load is stuck");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let (_, writers) = load.stop().await;
        histories(writers)
    }

    #[tokio::test]
    async fn every_write_is_remembered_and_a_seed_repeats_the_choices() {
        let (one, two) = (run(7).await, run(7).await);
        let loaded = |log: &Histories| {
            let of_load = |key: &&Vec<u8>| key.starts_with(b"demo/loaded/");
            log.keys().filter(of_load).cloned().collect::<Vec<_>>()
        };
        assert_eq!(loaded(&one).len(), 100);
        assert_eq!(loaded(&one), loaded(&two));
        // The runs differ in length only: what both attempted is the same.
        for (key, history) in &one {
            let Some(other) = two.get(key) else { continue };
            for (a, b) in history.attempts().iter().zip(other.attempts()) {
                assert_eq!(a.value, b.value);
            }
        }
    }
}
