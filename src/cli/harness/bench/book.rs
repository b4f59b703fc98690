//! `--verify`: the history of every key, which the demo's checker compares with what is read.
//!
//! A key has one writer at a time. Otherwise two writes could be concurrent, and then the store
//! may rightly show the earlier one. For the same reason a key is left alone after a write whose
//! outcome is unknown: that write may still take place, later than its successor.

use std::sync::Mutex;

use bytes::{BufMut as _, Bytes, BytesMut};
use coterie_base::sync::lock;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde::Serialize;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::harness::verdict::{Attempt, Fate, Finding, History};

/// Bytes of a sequence within a value.
pub const SEQUENCE_BYTES: usize = 8;

/// What has been written to each key.
#[derive(Debug)]
pub struct Book(Box<[Mutex<History>]>);

/// What became of everything that was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verified {
    /// Keys with an acknowledged write, all of which were read.
    pub keys: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Keys that show neither their last acknowledged write nor a later one.
    pub lost: u64,
    /// Keys that show what was never written.
    pub wrong: u64,
    /// Keys that could not be read.
    pub unread: u64,
    /// Keys that were left alone because the outcome of a write is unknown.
    pub unknown: u64,
}

impl Book {
    /// Of so many keys, none written.
    pub(super) fn new(keys: usize) -> Self {
        Self((0..keys).map(|_| Mutex::default()).collect())
    }

    /// Begins a write of the first free key from `at` on, and returns its index and its new value.
    /// Unless [`Book::acknowledge`] follows, that key is never written again.
    pub(super) fn claim(
        &self,
        at: usize,
        key: impl Fn(usize) -> Bytes,
        value_bytes: usize,
    ) -> Option<(usize, Bytes)> {
        (at..self.0.len()).chain(0..at).find_map(|at| {
            let mut history = lock(&self.0[at]);
            if history.attempts().last().is_some_and(|it| it.fate == Fate::Unknown) {
                return None;
            }
            let value = value(&key(at), history.attempts().len() as u64, value_bytes);
            let (fate, dot) = (Fate::Unknown, String::new());
            history.push(Attempt { value: xxh3_64(&value), fate, dot, at_ms: 0 });
            Some((at, value))
        })
    }

    /// Notes that the write of a claimed key has succeeded, and frees the key.
    pub(super) fn acknowledge(&self, at: usize) {
        lock(&self.0[at]).acknowledge();
    }

    /// What it means that a key shows these values.
    pub(super) fn judge(&self, at: usize, shown: &[Bytes]) -> Finding {
        let hashes: Vec<u64> = shown.iter().map(|value| xxh3_64(value)).collect();
        lock(&self.0[at]).judge(&hashes)
    }

    /// Keys with an acknowledged write.
    pub(super) fn written(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(|at| lock(&self.0[*at]).last_acknowledged().is_some())
    }

    /// What is known before anything is read back. To be called once no write is under way.
    pub(super) fn totals(&self) -> Verified {
        let mut verified = Verified::default();
        for history in &self.0 {
            for attempt in lock(history).attempts() {
                verified.acknowledged += u64::from(attempt.fate == Fate::Acknowledged);
                verified.unknown += u64::from(attempt.fate == Fate::Unknown);
            }
        }
        verified
    }
}

impl Verified {
    /// Whether everything acknowledged is there, and nothing else.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.lost == 0 && self.wrong == 0 && self.unread == 0
    }
}

/// The value of a key's write: of so many bytes, at least those of key and sequence.
fn value(key: &[u8], sequence: u64, bytes: usize) -> Bytes {
    let mut value = BytesMut::with_capacity(bytes.max(key.len() + SEQUENCE_BYTES));
    value.put_slice(key);
    value.put_u64(sequence);
    // Random bytes, which no compression makes cheaper.
    let filled = value.len();
    value.resize(bytes.max(filled), 0);
    SmallRng::seed_from_u64(xxh3_64_with_seed(key, sequence)).fill_bytes(&mut value[filled..]);
    value.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(book: &Book, at: usize) -> Option<(usize, Bytes)> {
        book.claim(at, |at| format!("key-{at}").into(), 64)
    }

    #[test]
    fn a_key_has_one_writer_and_none_after_an_unknown_outcome() {
        let book = Book::new(2);
        let claimed = |at| claim(&book, at).map(|it| it.0);
        assert_eq!([0, 0, 0].map(claimed), [Some(0), Some(1), None]);
        book.acknowledge(0);
        assert_eq!(claimed(1), Some(0));
        book.acknowledge(0);
        let totals = book.totals();
        assert_eq!((totals.acknowledged, totals.unknown), (2, 1));
        assert_eq!(book.written().collect::<Vec<_>>(), [0]);
    }

    #[test]
    fn only_the_last_whole_value_of_the_key_itself_is_right() {
        let book = Book::new(2);
        let [first, second, of_another_key] = [0, 0, 1].map(|at| {
            let (_, value) = claim(&book, at).unwrap();
            book.acknowledge(at);
            value
        });
        assert_eq!(book.judge(0, &[first.clone(), second.clone()]), Finding::Held);
        assert_eq!(book.judge(0, &[first]), Finding::Lost);
        assert_eq!(book.judge(0, &[]), Finding::Lost);
        let mut damaged = second.to_vec();
        damaged[40] ^= 1;
        for wrong in [of_another_key, second.slice(..32), damaged.into(), value(b"key-0", 2, 64)] {
            assert_eq!(book.judge(0, &[wrong]), Finding::Phantom);
        }
    }
}
