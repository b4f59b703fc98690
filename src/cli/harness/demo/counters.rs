//! Register counters, which several writers increment at once.
//!
//! Beside its total, a counter holds the number of each writer's last increment. A writer can
//! therefore repeat an increment whose outcome is unknown, and the total must be exact.

use std::collections::BTreeMap;
use std::time::Duration;

use coterie_client::registers::{Change, Register, Registers};
use coterie_client::{Client, Error, Options};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Enough that the killed node is the proposer of some of them.
const COUNTERS: usize = 16;
const WRITERS: usize = 8;
/// The time between a writer's increments, which keeps this workload small next to the mixed load.
const PACE: Duration = Duration::from_millis(50);
/// Once the workload is stopping, an increment or a read is given up after this many calls.
const LAST_ATTEMPTS: usize = 4;

/// The running workload.
pub struct Counting {
    registers: Registers,
    writers: Vec<tokio::task::JoinHandle<Writer>>,
    stopping: CancellationToken,
}

/// The result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Count {
    /// How many counters there are.
    pub counters: usize,
    /// The increments that the writers completed.
    pub increments: u64,
    /// The sum of the counters at the end.
    pub total: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// The counters whose value is wrong, and how.
    pub wrong: BTreeMap<String, String>,
    /// The counters that could not be checked, and why.
    pub unread: BTreeMap<String, String>,
}

/// A counter's value, as JSON.
#[derive(Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
    last: [u64; WRITERS],
}

#[derive(Default)]
struct Writer {
    /// Its completed increments of each counter.
    counted: [u64; COUNTERS],
    unknown: u64,
    /// The counter of an increment that it could not complete, and the error.
    unfinished: Option<(usize, String)>,
}

impl Counting {
    /// Starts the writers.
    ///
    /// # Errors
    /// If an address is invalid.
    pub fn start(addresses: &[String]) -> Result<Self, Error> {
        let registers = Client::connect(addresses, Options::default())?.registers();
        let stopping = CancellationToken::new();
        let start = |number| tokio::spawn(Writer::run(number, registers.clone(), stopping.clone()));
        let writers = (0..WRITERS).map(start).collect();
        Ok(Self { registers, writers, stopping })
    }

    /// Stops the writers, and compares each counter with their increments.
    pub async fn finish(self) -> Count {
        self.stopping.cancel();
        let writers = join_all(self.writers).await.into_iter();
        let writers: Vec<Writer> = writers.map(|it| it.expect("a writer panicked")).collect();
        let mut count = Count { counters: COUNTERS, ..Count::default() };
        count.unknown = writers.iter().map(|writer| writer.unknown).sum();
        for counter in 0..COUNTERS {
            count.check(counter, &writers, read(&self.registers, counter).await);
        }
        count
    }
}

impl Count {
    fn check(&mut self, counter: usize, writers: &[Writer], total: Result<u64, String>) {
        let increments: u64 = writers.iter().map(|writer| writer.counted[counter]).sum();
        let unfinished = writers.iter().filter_map(|writer| writer.unfinished.as_ref());
        let unfinished: Vec<_> = unfinished.filter(|(at, _)| *at == counter).collect();
        self.increments += increments;
        self.total += total.as_ref().unwrap_or(&0);
        // An unfinished increment may or may not have been applied. A total within that range is not wrong, but proves
        // nothing, so the counter counts as unread.
        let possible = increments..=increments + unfinished.len() as u64;
        match (total, unfinished.first()) {
            (Ok(total), _) if !possible.contains(&total) => {
                let how = format!("it is {total} after {increments} increments");
                self.wrong.insert(key(counter), how);
            }
            (Ok(_), None) => {}
            (Ok(_), Some((_, error))) => _ = self.unread.insert(key(counter), error.clone()),
            (Err(error), _) => _ = self.unread.insert(key(counter), error),
        }
    }
}

impl Writer {
    async fn run(number: usize, registers: Registers, stopping: CancellationToken) -> Self {
        let mut writer = Self::default();
        let (mut counter, mut attempts_left) = (0, LAST_ATTEMPTS);
        loop {
            sleep(PACE).await;
            let sequence = writer.counted[counter] + 1;
            match registers.update(key(counter), |it| increment(it, number, sequence)).await {
                Ok(_) => {
                    writer.counted[counter] = sequence;
                    if stopping.is_cancelled() {
                        return writer;
                    }
                    counter = rand::random_range(0..COUNTERS);
                }
                Err(error) => {
                    writer.unknown += u64::from(!error.outcome_is_known());
                    attempts_left -= usize::from(stopping.is_cancelled());
                    if attempts_left == 0 {
                        return Self { unfinished: Some((counter, error.to_string())), ..writer };
                    }
                }
            }
        }
    }
}

impl Counter {
    /// A damaged value counts as zero, which makes the total wrong.
    fn of(register: Option<&Register>) -> Self {
        register.and_then(|it| serde_json::from_slice(&it.value).ok()).unwrap_or_default()
    }
}

/// Adds 1, unless the counter already has this increment of the writer.
fn increment(register: Option<&Register>, writer: usize, sequence: u64) -> Change {
    let mut counter = Counter::of(register);
    if counter.last[writer] == sequence {
        return Change::Keep;
    }
    (counter.total, counter.last[writer]) = (counter.total + 1, sequence);
    Change::set(serde_json::to_vec(&counter).expect("numbers serialise"))
}

async fn read(registers: &Registers, counter: usize) -> Result<u64, String> {
    let mut read = registers.get(key(counter)).await;
    for _ in 1..LAST_ATTEMPTS {
        if read.is_err() {
            read = registers.get(key(counter)).await;
        }
    }
    read.map(|it| Counter::of(it.as_ref()).total).map_err(|error| error.to_string())
}

fn key(counter: usize) -> String {
    format!("counter/{counter:02}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_total_passes() {
        let writer = |unfinished| Writer { counted: [5; COUNTERS], unknown: 3, unfinished };
        let judge = |total, unfinished| {
            let mut count = Count::default();
            count.check(0, &[writer(None), writer(unfinished)], total);
            (count.wrong.len(), count.unread.len())
        };
        assert_eq!([9, 10, 11].map(|total| judge(Ok(total), None)), [(1, 0), (0, 0), (1, 0)]);
        assert_eq!(judge(Err("no quorum".to_owned()), None), (0, 1));
        let in_doubt = [9, 10, 11, 12].map(|total| judge(Ok(total), Some((0, String::new()))));
        assert_eq!(in_doubt, [(1, 0), (0, 1), (0, 1), (1, 0)]);
    }
}
