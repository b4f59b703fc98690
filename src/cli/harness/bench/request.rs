//! One request: which key, a read or a write, and whether the answer is right.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use clap::ValueEnum;
use coterie_proto::Consistency;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tonic::{Code, Status};

use super::book::Book;
use super::link::Link;
use crate::harness::load::draw::Choice;
use crate::harness::load::{Done, Operation};
use crate::harness::verdict::Finding;

/// What every key begins with.
const PREFIX: &str = "bench-";
/// Values are slices of this much random data, which is far more than a compressor looks back.
const NOISE_BYTES: usize = 4 << 20;
/// In a mixed data set, one value in this many is large.
pub const LARGE_ONE_IN: usize = 1_000;

/// Which requests are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Reads.
    Get,
    /// Overwrites of existing keys.
    Set,
    /// Half reads, half writes.
    Mixed,
    /// 95 % reads, 5 % writes.
    ReadMostly,
}

impl Workload {
    /// As a table shows it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Mixed => "50/50",
            Self::ReadMostly => "95/5",
        }
    }

    fn reads_percent(self) -> u64 {
        match self {
            Self::Get => 100,
            Self::Set => 0,
            Self::Mixed => 50,
            Self::ReadMostly => 95,
        }
    }
}

/// What requests are about. Shared by all clients.
#[derive(Debug)]
pub struct Data {
    keys: usize,
    key_bytes: usize,
    value_bytes: usize,
    large_bytes: Option<usize>,
    choice: Choice,
    noise: Bytes,
    /// Keys that [`Requests`] have read.
    reads: AtomicU64,
    /// Acknowledged writes of [`Requests`] and of batches, including those of a warm-up.
    writes: AtomicU64,
    /// What was written, if it is to be verified.
    pub book: Option<Book>,
}

/// One client of a benchmark.
pub struct Requests<L> {
    /// Its connection.
    pub link: L,
    /// Chooses keys and operations.
    pub random: SmallRng,
    /// What they are about.
    pub data: Arc<Data>,
    /// Reads or writes.
    pub workload: Workload,
    /// R or W.
    pub consistency: Consistency,
    /// Keys that one request is about; 1: a call of its own for each.
    pub batch: usize,
}

impl Data {
    /// Keys `bench-0…` of `key_bytes` bytes, drawn by `choice`, with values of `value_bytes`.
    #[must_use]
    pub fn new(
        keys: usize,
        key_bytes: usize,
        value_bytes: usize,
        choice: Choice,
        book: Option<Book>,
    ) -> Self {
        let mut noise = vec![0_u8; NOISE_BYTES + value_bytes];
        rand::fill(&mut noise);
        let (keys, noise, writes) = (keys.max(1), noise.into(), AtomicU64::new(0));
        let (large_bytes, reads) = (None, AtomicU64::new(0));
        Self { keys, key_bytes, value_bytes, large_bytes, choice, noise, reads, writes, book }
    }

    /// The same, but one key in each [`LARGE_ONE_IN`] has a value of this size.
    #[must_use]
    pub fn with_large(self, large_bytes: Option<usize>) -> Self {
        let mut more = vec![0_u8; large_bytes.unwrap_or(0)];
        rand::fill(&mut more);
        Self { large_bytes, noise: [&self.noise[..], &more].concat().into(), ..self }
    }

    /// How many keys there are.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys
    }

    /// The mean size of a key and its value.
    pub fn record_bytes(&self) -> usize {
        self.key_bytes + self.value_bytes + self.large_bytes.unwrap_or(0) / LARGE_ONE_IN
    }

    /// The bytes of the keys and values that runs have written so far.
    pub fn payload_bytes(&self) -> u64 {
        self.writes() * self.record_bytes() as u64
    }

    /// The number of those writes.
    pub fn writes(&self) -> u64 {
        self.writes.load(Relaxed)
    }

    /// The keys that runs have read or written so far.
    pub fn requests(&self) -> u64 {
        self.reads.load(Relaxed) + self.writes()
    }

    /// The key with this number.
    pub fn key(&self, at: usize) -> Bytes {
        // With an exact capacity and without `format!`, this is one allocation for each request.
        let digits = at.checked_ilog10().unwrap_or(0) as usize + 1;
        let (mut key, mut rest) = (vec![b'0'; self.key_bytes.max(PREFIX.len() + digits)], at);
        key[..PREFIX.len()].copy_from_slice(PREFIX.as_bytes());
        for digit in key.iter_mut().rev().take(digits) {
            (*digit, rest) = (b"0123456789"[rest % 10], rest / 10);
        }
        key.into()
    }

    /// A random value of the usual size.
    pub fn value(&self) -> Bytes {
        self.value_for(0)
    }

    /// A random value for the key with this number.
    pub fn value_for(&self, at: usize) -> Bytes {
        self.noise(rand::random_range(0..NOISE_BYTES), at)
    }

    /// The value that a batch gives to the key with this number.
    pub fn value_of(&self, at: usize) -> Bytes {
        // The factor is odd, so every start is used, and neighbouring keys get distant ones.
        self.noise(at.wrapping_mul(0x9e37_79b1) % NOISE_BYTES, at)
    }

    fn noise(&self, start: usize, at: usize) -> Bytes {
        let large = self.large_bytes.filter(|_| (at + 1).is_multiple_of(LARGE_ONE_IN));
        self.noise.slice(start..start + large.unwrap_or(self.value_bytes))
    }

    /// Writes one key.
    ///
    /// # Errors
    /// That of the call; for a claimed key its outcome counts as unknown.
    pub async fn set(
        &self,
        link: &mut impl Link,
        at: usize,
        level: Consistency,
    ) -> Result<(), Status> {
        self.set_by(at, move |key, value| link.set(key, value, level)).await
    }

    /// Like [`Data::set`], but `send` writes the key and the value.
    ///
    /// # Errors
    /// That of `send`.
    pub async fn set_by<Sent: Future<Output = Result<(), Status>>>(
        &self,
        at: usize,
        send: impl FnOnce(Bytes, Bytes) -> Sent,
    ) -> Result<(), Status> {
        let Some(book) = &self.book else { return send(self.key(at), self.value_for(at)).await };
        let none_left = || Status::aborted("every key has a write with an unknown outcome");
        let (at, value) =
            book.claim(at, |at| self.key(at), self.value_bytes).ok_or_else(none_left)?;
        send(self.key(at), value).await?;
        book.acknowledge(at);
        Ok(())
    }

    async fn get(&self, link: &mut impl Link, at: usize, level: Consistency) -> Result<(), Status> {
        let Some(value) = link.get(self.key(at), level).await? else {
            return Err(Status::not_found("a key that was written was not found"));
        };
        // A read may overlap a write, so only the final reads can show a loss.
        if self.book.as_ref().is_some_and(|book| book.judge(at, &[value]) == Finding::Phantom) {
            return Err(Status::data_loss("a read returned a value that its key never had"));
        }
        Ok(())
    }

    /// Writes several keys in one call, and returns the number of distinct ones.
    ///
    /// # Errors
    /// That of the call, or of its first entry that failed.
    pub async fn set_many(
        &self,
        link: &mut impl Link,
        mut keys: Vec<usize>,
        level: Consistency,
    ) -> Result<u64, Status> {
        // A batch names a key once.
        keys.sort_unstable();
        keys.dedup();
        let records = keys.iter().map(|at| (self.key(*at), self.value_of(*at))).collect();
        link.set_many(records, level).await?;
        self.writes.fetch_add(keys.len() as u64, Relaxed);
        Ok(keys.len() as u64)
    }
}

impl<L: Link> Operation for Requests<L> {
    type Output = Done;

    async fn request(&mut self) -> Result<Done, String> {
        let Self { link, random, data, workload, consistency, batch } = self;
        let reads = random.random_range(0..100) < workload.reads_percent();
        let mut key = || data.choice.draw(random);
        let done = match (*batch, reads) {
            (1, true) => data.get(link, key(), *consistency).await.map(|()| Done::Read(1)),
            (1, false) => data.set(link, key(), *consistency).await.map(|()| Done::Wrote(1)),
            (batch, true) => {
                let keys = (0..batch).map(|_| data.key(key())).collect();
                link.get_many(keys, *consistency).await.map(|()| Done::Read(batch as u64))
            }
            (batch, false) => {
                let keys = (0..batch).map(|_| key()).collect();
                data.set_many(link, keys, *consistency).await.map(Done::Wrote)
            }
        };
        // `Data::set_many` has already counted the writes of a batch.
        match (*batch, &done) {
            (1, Ok(Done::Wrote(keys))) => _ = data.writes.fetch_add(*keys, Relaxed),
            (_, Ok(Done::Read(keys))) => _ = data.reads.fetch_add(*keys, Relaxed),
            _ => {}
        }
        done.map_err(|status| described(&status))
    }
}

/// A failed request in a few words.
fn described(status: &Status) -> String {
    match status.code() {
        // Ours: see `Data::get`.
        Code::DataLoss => status.message().to_owned(),
        code => format!("{code:?}: {}", status.message()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::load::draw::Distribution;

    #[test]
    fn one_key_in_a_thousand_has_a_large_value_whenever_it_is_written() {
        let choice = Choice::new(Distribution::Uniform, 3000);
        let data = Data::new(3000, 16, 64, choice, None).with_large(Some(1_000_000));
        for value in [Data::value_for, Data::value_of] {
            let large = (0..3000).filter(|at| value(&data, *at).len() == 1_000_000);
            assert_eq!(large.collect::<Vec<_>>(), [999, 1999, 2999]);
        }
        assert_eq!((data.value().len(), data.record_bytes()), (64, 1080));
    }

    #[test]
    fn keys_and_values_have_the_length_that_was_asked_for() {
        for bytes in [16, 100] {
            let choice = Choice::new(Distribution::Uniform, 1000);
            let data = Data::new(1000, bytes, 64, choice, None);
            assert!((0..1000).all(|at| data.key(at).len() == bytes && data.value().len() == 64));
            assert_eq!(data.key(907), format!("bench-{:01$}", 907, bytes - PREFIX.len()));
            assert!((0..10).any(|_| data.value() != data.value()));
        }
    }
}
