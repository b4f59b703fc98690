//! The workload of an ordinary client. It writes each key strictly in sequence, through random
//! nodes, at the default consistency level and without contexts: set, overwrite, set with a TTL,
//! and delete.
//!
//! Only the final state of a key is checked, and a later write repairs earlier damage. So a client
//! writes many keys a few times each, and every fault falls near the last write of some keys.

use rand::RngExt as _;

use super::Worker;
use crate::caller::{Called, Subject};
use crate::scenario::WorkloadKind;

/// The TTL of values that have one. All of them expire before the final read.
pub const TTL_MS: u64 = 500;
/// How many keys a client works on. With few, a key's next write falls into the same fault.
const OPEN_KEYS: usize = 2;
/// Writes per key.
const SHORT: std::ops::RangeInclusive<u32> = 2..=4;
/// Writes per key for one key in ten: around the limit of eight writes for a safe retry.
const LONG: std::ops::RangeInclusive<u32> = 5..=12;

/// A key that a client will write again.
pub struct OpenKey {
    key: String,
    written: u32,
    planned: u32,
}

impl Worker {
    /// Makes the next write to one of the client's keys.
    pub(super) async fn sequence(&mut self) {
        while self.open_keys.len() < OPEN_KEYS {
            let count = self.count(WorkloadKind::Sequence);
            let key = self.key(WorkloadKind::Sequence, format_args!("{}/{count}", self.number));
            let lengths = if self.percent() < 10 { LONG } else { SHORT };
            let planned = self.random.random_range(lengths);
            self.open_keys.push(OpenKey { key, written: 0, planned });
        }
        let mut open = self.open_keys.swap_remove(self.random.random_range(0..OPEN_KEYS));
        open.written += 1;
        let value = format!("v{}", open.written);
        let (value, ttl_ms) = match self.percent() {
            _ if open.written == 1 => (Some(value), None),
            0..45 => (Some(value), None),
            45..65 => (Some(value), Some(TTL_MS)),
            _ => (None, None),
        };
        let mut change = self.change(value, bytes::Bytes::new());
        change.ttl_ms = ttl_ms;
        self.caller.set_turn(self.random.random::<u16>().into());
        let subject = Subject { workload: WorkloadKind::Sequence, key: &open.key, strict: false };
        let outcome = self.caller.write(&subject, &change).await;
        // A write with an unknown outcome may take effect at any time, so nothing can follow it in
        // sequence.
        if open.written < open.planned && !matches!(outcome, Called::Unknown) {
            self.open_keys.push(open);
        }
    }
}
