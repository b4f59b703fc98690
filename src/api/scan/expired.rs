//! Removes the expired registers from a page, by the same rule as a read.
//!
//! Only a register's proposer judges its expiry, and it stores a tombstone first. A scan therefore
//! reads each register that has just expired, so that no later proposer or clock can bring it back.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::backend::Backend;
use crate::protocol::record::Record;
use crate::protocol::register::{Operation, Refusal, RegisterError, RegisterKey, Request, State};
use crate::types::{Key, Wall};

/// The default `clock.max_skew`. No proposer disputes an older expiry, and writing tombstones for all
/// of those would make a scan of a large cache take minutes.
const RECENT_MS: u64 = 60_000;
/// Concurrent reads for one page.
const READS_MAX: usize = 128;

/// Keeps the registers that exist. `now` alone decides if no proposer answers within `patience`.
pub(super) async fn remove(
    backend: &impl Backend,
    entries: &mut Vec<(Key, Record)>,
    now: Wall,
    patience: Duration,
) {
    let recent = entries.iter().filter_map(|(key, record)| {
        now.0.checked_sub(record.siblings().last()?.expiry?.0).filter(|age| *age < RECENT_MS)?;
        let version = Some(State::of(record).version()).filter(|version| *version != 0)?;
        Some((RegisterKey::from_stored(key.clone())?, version))
    });
    let mut recent: Vec<_> = recent.collect();
    let (began, mut live) = (Instant::now(), BTreeSet::new());
    while !recent.is_empty() {
        let chunk = recent.split_off(recent.len().saturating_sub(READS_MAX));
        let time_left = patience.saturating_sub(began.elapsed());
        if time_left.is_zero() {
            break;
        }
        let mut reads = Vec::with_capacity(chunk.len());
        for (key, _) in &chunk {
            reads.push((Request::new(key.clone(), Operation::Get), None));
        }
        let results = backend.registers(reads, time_left).await;
        for ((key, version), result) in chunk.into_iter().zip(results) {
            // A Get fails on a collection that exists.
            let is_collection = result == Err(RegisterError::WrongType);
            if matches!(result, Err(RegisterError::NotStarted(Refusal::Oversized(_)))) {
                recent.push((key, version));
            } else if is_collection || result.is_ok_and(|answer| answer.version == version) {
                live.insert(key.stored().clone());
            }
        }
    }
    entries.retain(|(key, record)| {
        record.siblings().iter().any(|it| it.is_live(now)) || live.contains(key)
    });
}
