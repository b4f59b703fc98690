//! Records that can be made again from their numbers, to be written and read back.

use bytes::Bytes;
use coterie::client::{Client, SetEntry};
use rand::rngs::ChaCha8Rng;
use rand::{Rng as _, SeedableRng as _};

/// Keys of one call: few enough to end within a client's time.
const AT_A_TIME: usize = 2_048;

/// So many records of one size.
#[derive(Clone, Copy)]
pub struct Records {
    pub count: u32,
    pub value_bytes: usize,
}

/// The key of a record, of 16 bytes.
pub fn key(number: u32) -> String {
    format!("record{number:010}")
}

impl Records {
    /// The value of a record: random bytes, which no compression makes cheaper.
    pub fn value(self, number: u32) -> Bytes {
        let mut value = vec![0; self.value_bytes];
        ChaCha8Rng::seed_from_u64(number.into()).fill_bytes(&mut value);
        value.into()
    }

    /// Writes each once.
    pub async fn write(self, client: &Client) {
        for first in (0..self.count).step_by(AT_A_TIME) {
            let numbers = (first..self.count).take(AT_A_TIME);
            let entries = numbers.map(|number| SetEntry::set(key(number), self.value(number)));
            for written in client.set_many(entries).await {
                written.expect("cannot write a record");
            }
        }
    }

    /// Each of them reads as it was written, and so does each of `more`.
    pub async fn assert_there(self, client: &Client, more: impl IntoIterator<Item = u32>) {
        let all: Vec<u32> = (0..self.count).chain(more).collect();
        for numbers in all.chunks(AT_A_TIME) {
            let read = client.get_many(numbers.iter().copied().map(key)).await;
            for (&number, got) in numbers.iter().zip(read) {
                let value = got.expect("cannot read a record").map(|got| got.value);
                assert!(value == Some(self.value(number)), "{} is lost", key(number));
            }
        }
        println!("  {} records read back, none lost", all.len());
    }
}
