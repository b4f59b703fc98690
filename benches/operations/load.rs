//! An open loop: half reads of what is there, half writes of new keys.

use coterie::client::{Client, Options};
use coterie::harness::load::{Load, Operation, Sample};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::records::{Records, key};

/// A completed request, with the number of the record that it wrote, if any.
pub type Request = Sample<Option<u32>>;

/// Reads the record of this number if it is one of `records`, and otherwise writes it.
pub struct Access {
    client: Client,
    records: Records,
    number: u32,
}

/// Starts `rate` requests per second.
pub fn start(addresses: Vec<String>, records: Records, rate: u32) -> Load<Access, Vec<Request>> {
    Load::open(rate.into(), accesses(addresses, records)).unwrap()
}

/// Makes requests of one client, which follows the members and retries once elsewhere.
pub fn accesses(addresses: Vec<String>, records: Records) -> impl FnMut() -> Access {
    let client = Client::connect(addresses, Options { attempts: 2, ..Options::default() }).unwrap();
    let (mut random, mut new) = (ChaCha8Rng::seed_from_u64(1), records.count);
    move || {
        new += 1;
        let number = if random.random() { new } else { random.random_range(0..records.count) };
        Access { client: client.clone(), records, number }
    }
}

impl Operation for Access {
    type Output = Option<u32>;

    async fn request(&mut self) -> Result<Option<u32>, String> {
        let Self { ref client, records, number } = *self;
        let value = records.value(number);
        if number >= records.count {
            client.set(key(number), value).await.map_err(|error| error.to_string())?;
            return Ok(Some(number));
        }
        match client.get(key(number)).await.map_err(|error| error.to_string())? {
            Some(got) if got.value == value => Ok(None),
            _ => Err(format!("{} does not have the value that was written", key(number))),
        }
    }
}
