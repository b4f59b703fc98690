//! A random sample of the requests that this node's clients have sent in the last seconds.
//!
//! Each second has a reservoir (Vitter, 1985, algorithm R). It holds every request at a low rate, and
//! equally likely ones at a high rate, whatever their order. A request that is not sampled takes no lock.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use coterie_base::sync::lock;
use coterie_protocol::model::Op;
use coterie_protocol::model::register::RegisterKey;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::keys;
use super::report::{NodeTop, Sampled};

/// The whole seconds that a report covers, besides the current one.
pub(super) const WINDOW_SECONDS: u64 = 10;
/// A key with 5% of the traffic then has about 130 samples. With the longest keys, all take 11 MiB.
const SAMPLES_PER_SECOND: u64 = 256;

pub struct Traffic {
    start: Instant,
    seed: u64,
    /// A ring of `WINDOW_SECONDS` whole seconds and the current one.
    seconds: [Second; 11],
}

#[derive(Default)]
struct Second {
    /// Counts from the start. It changes only while `samples` is locked.
    number: AtomicU64,
    requests: AtomicU64,
    /// Requests that name no key. They are not among the others.
    keyless: AtomicU64,
    samples: Mutex<Samples>,
}

/// Only the first `count` belong to the current second. The others keep their buffers for it.
#[derive(Default)]
struct Samples {
    all: Vec<Sample>,
    count: usize,
}

#[derive(Clone, Default)]
struct Sample {
    stored: Vec<u8>,
    is_register: bool,
    is_write: bool,
}

impl Traffic {
    pub fn new(start: Instant) -> Self {
        Self { start, seed: rand::random(), seconds: Default::default() }
    }

    pub fn count_ops(&self, now: Instant, ops: &[Op]) {
        let number = self.number(now);
        ops.iter().for_each(|op| self.count(number, op.key.bytes(), false, op.action.is_write()));
    }

    pub fn count_register(&self, now: Instant, key: &RegisterKey, is_write: bool) {
        self.count(self.number(now), key.stored().bytes(), true, is_write);
    }

    /// Counts a scan, or a command without a key.
    pub fn count_keyless(&self, now: Instant) {
        self.second(self.number(now)).keyless.fetch_add(1, Relaxed);
    }

    /// A report that has only the traffic.
    pub fn report(&self, now: Instant) -> NodeTop {
        let first = self.number(now).saturating_sub(WINDOW_SECONDS);
        let span = (now.duration_since(self.start).as_secs_f64() - first as f64).max(1.0);
        let (mut requests_per_second, mut all) = (0.0, Vec::new());
        let mut keyless_per_second = 0.0;
        for second in &self.seconds {
            let samples = lock(&second.samples);
            if second.number.load(Relaxed) < first {
                continue;
            }
            keyless_per_second += second.keyless.load(Relaxed) as f64 / span;
            let rate = second.requests.load(Relaxed) as f64 / span;
            requests_per_second += rate;
            let samples = &samples.all[..samples.count];
            all.extend(samples.iter().map(|it| (it.clone(), rate / samples.len() as f64)));
        }
        let sampled = Sampled::sum(all.into_iter().map(|(sample, rate)| Sampled {
            key: keys::of_stored(sample.is_register, &sample.stored),
            reads_per_second: if sample.is_write { 0.0 } else { rate },
            writes_per_second: if sample.is_write { rate } else { 0.0 },
            samples: 1,
        }));
        NodeTop { requests_per_second, sampled, keyless_per_second, ..NodeTop::default() }
    }

    fn number(&self, now: Instant) -> u64 {
        now.duration_since(self.start).as_secs()
    }

    #[expect(clippy::cast_possible_truncation, reason = "it is a small index")]
    fn second(&self, number: u64) -> &Second {
        let second = &self.seconds[(number % self.seconds.len() as u64) as usize];
        if second.number.load(Relaxed) < number {
            second.begin(number);
        }
        second
    }

    #[expect(clippy::cast_possible_truncation, reason = "it is a small index")]
    fn count(&self, number: u64, stored: &[u8], is_register: bool, is_write: bool) {
        let second = self.second(number);
        let earlier = second.requests.fetch_add(1, Relaxed);
        let place = if earlier < SAMPLES_PER_SECOND {
            earlier
        } else {
            xxh3_64_with_seed(&earlier.to_le_bytes(), self.seed ^ number) % (earlier + 1)
        };
        if place < SAMPLES_PER_SECOND {
            let mut samples = lock(&second.samples);
            let sample = samples.at(place as usize);
            stored.clone_into(&mut sample.stored);
            (sample.is_register, sample.is_write) = (is_register, is_write);
        }
    }
}

impl Second {
    #[cold]
    fn begin(&self, number: u64) {
        let mut samples = lock(&self.samples);
        if self.number.load(Relaxed) < number {
            samples.count = 0;
            self.requests.store(0, Relaxed);
            self.keyless.store(0, Relaxed);
            self.number.store(number, Relaxed);
        }
    }
}

impl Samples {
    /// The sample to overwrite. Threads can arrive out of order, so free places are used first.
    fn at(&mut self, mut place: usize) -> &mut Sample {
        if (self.count as u64) < SAMPLES_PER_SECOND {
            (place, self.count) = (self.count, self.count + 1);
            self.all.resize_with(self.all.len().max(self.count), Sample::default);
        }
        &mut self.all[place]
    }
}
