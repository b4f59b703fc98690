//! One request: which key, a read or a write, and whether the answer is right.

use std::sync::Arc;

use bytes::Bytes;
use clap::ValueEnum;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tonic::{Code, Status};

use super::book::{self, Book};
use crate::client::Connection;
use crate::harness::load::draw::Choice;
use crate::harness::load::{Done, Operation};
use crate::proto::kv_client::KvClient;
use crate::proto::{self, batch_get_result, batch_set_result};

/// What every key begins with.
const PREFIX: &str = "bench-";

/// A connection's client: the generated one as it is, so that the same stack drives our nodes and
/// the bare echo servers that they are compared with.
pub type Kv = KvClient<Connection>;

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
    keys: Vec<Bytes>,
    choice: Choice,
    value: Bytes,
    /// What was written, if it is to be verified.
    pub book: Option<Book>,
}

/// One client of a benchmark.
pub struct Requests {
    /// Its connection.
    pub kv: Kv,
    /// Chooses keys and operations.
    pub random: SmallRng,
    /// What they are about.
    pub data: Arc<Data>,
    /// Reads or writes.
    pub workload: Workload,
    /// R or W.
    pub consistency: proto::Consistency,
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
        let width = key_bytes.saturating_sub(PREFIX.len());
        let key = |number: usize| Bytes::from(format!("{PREFIX}{number:0width$}"));
        let value = Bytes::from(vec![b'v'; value_bytes]);
        Self { keys: (0..keys.max(1)).map(key).collect(), choice, value, book }
    }

    /// How many keys there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Writes one key.
    ///
    /// # Errors
    /// That of the call; for a claimed key its outcome counts as unknown.
    pub async fn set(
        &self,
        kv: &mut Kv,
        at: usize,
        consistency: proto::Consistency,
    ) -> Result<(), Status> {
        let Some(book) = &self.book else {
            return set(kv, &self.keys[at], &self.value, consistency).await;
        };
        let none_left = || Status::aborted("every key has a write with an unknown outcome");
        let claim = book.claim(at).ok_or_else(none_left)?;
        let key = &self.keys[claim.at];
        let value = book::value(key, claim.sequence, self.value.len());
        set(kv, key, &value, consistency).await?;
        claim.acknowledged();
        Ok(())
    }

    async fn get(
        &self,
        kv: &mut Kv,
        at: usize,
        consistency: proto::Consistency,
    ) -> Result<(), Status> {
        let key = &self.keys[at];
        let answer = get(kv, key, consistency, false).await?;
        if !answer.found {
            return Err(Status::not_found("a key that was written was not found"));
        }
        let checked = self.book.as_ref().map(|book| book.check(at, key, &answer.value));
        match checked {
            Some(Err(why)) => Err(Status::data_loss(why)),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    /// Reads several keys in one call.
    async fn get_many(
        &self,
        kv: &mut Kv,
        keys: Vec<usize>,
        consistency: proto::Consistency,
    ) -> Result<(), Status> {
        let keys: Vec<Bytes> = keys.into_iter().map(|at| self.keys[at].clone()).collect();
        let (asked, consistency) = (keys.len(), consistency.into());
        let request = proto::BatchGetRequest { keys, consistency, ..Default::default() };
        let results = kv.batch_get(request).await?.into_inner().results;
        let found = |result: &proto::BatchGetResult| matches!(&result.result, Some(batch_get_result::Result::Ok(answer)) if answer.found);
        let is_whole = results.len() == asked && results.iter().all(found);
        if is_whole {
            Ok(())
        } else {
            Err(Status::not_found("a batch read did not return every key"))
        }
    }

    /// Writes several keys in one call.
    async fn set_many(
        &self,
        kv: &mut Kv,
        mut keys: Vec<usize>,
        consistency: proto::Consistency,
    ) -> Result<u64, Status> {
        // A batch names a key once.
        keys.sort_unstable();
        keys.dedup();
        let entry = |at: usize| proto::BatchSetEntry {
            key: self.keys[at].clone(),
            value: self.value.clone(),
            ..proto::BatchSetEntry::default()
        };
        let entries: Vec<_> = keys.into_iter().map(entry).collect();
        let (asked, consistency) = (entries.len(), consistency.into());
        let request = proto::BatchSetRequest { entries, consistency, strict: false };
        let results = kv.batch_set(request).await?.into_inner().results;
        let failed = results.iter().find_map(|result| match &result.result {
            Some(batch_set_result::Result::Ok(_)) => None,
            Some(batch_set_result::Result::Error(error)) => Some(error.message.clone()),
            None => Some("a batch result contains neither a response nor an error".to_owned()),
        });
        match failed {
            Some(why) => Err(Status::unknown(why)),
            None if results.len() != asked => {
                Err(Status::unknown("a batch response has too few results"))
            }
            None => Ok(asked as u64),
        }
    }

    /// Every value that a key shows, whatever else was written at the same time.
    ///
    /// # Errors
    /// That of the call.
    pub async fn all_of(&self, kv: &mut Kv, at: usize) -> Result<(&Bytes, Vec<Bytes>), Status> {
        let key = &self.keys[at];
        let answer = get(kv, key, proto::Consistency::Quorum, true).await?;
        Ok((key, answer.all.into_iter().map(|sibling| sibling.value).collect()))
    }
}

impl Operation for Requests {
    type Output = Done;

    async fn request(&mut self) -> Result<Done, String> {
        let Self { kv, random, data, workload, consistency, batch } = self;
        let reads = random.random_range(0..100) < workload.reads_percent();
        let mut key = || data.choice.draw(random);
        let done = match (*batch, reads) {
            (1, true) => data.get(kv, key(), *consistency).await.map(|()| Done::Read(1)),
            (1, false) => data.set(kv, key(), *consistency).await.map(|()| Done::Wrote(1)),
            (batch, true) => {
                let read = data.get_many(kv, (0..batch).map(|_| key()).collect(), *consistency);
                read.await.map(|()| Done::Read(batch as u64))
            }
            (batch, false) => {
                let keys = (0..batch).map(|_| key()).collect();
                data.set_many(kv, keys, *consistency).await.map(Done::Wrote)
            }
        };
        done.map_err(|status| described(&status))
    }
}

async fn get(
    kv: &mut Kv,
    key: &Bytes,
    consistency: proto::Consistency,
    all_siblings: bool,
) -> Result<proto::GetResponse, Status> {
    let consistency = consistency.into();
    let request = proto::GetRequest { key: key.clone(), consistency, strict: false, all_siblings };
    kv.get(request).await.map(tonic::Response::into_inner)
}

async fn set(
    kv: &mut Kv,
    key: &Bytes,
    value: &Bytes,
    consistency: proto::Consistency,
) -> Result<(), Status> {
    let request = proto::SetRequest {
        key: key.clone(),
        value: value.clone(),
        consistency: consistency.into(),
        ..proto::SetRequest::default()
    };
    kv.set(request).await.map(drop)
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
    fn keys_have_the_length_that_was_asked_for() {
        for bytes in [16, 100] {
            let choice = Choice::new(Distribution::Uniform, 1000);
            let data = Data::new(1000, bytes, 1, choice, None);
            assert!(data.keys.iter().all(|key| key.len() == bytes));
        }
    }
}
