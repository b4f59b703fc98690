//! Removes the expired registers from a page, by the same rule as a read.
//!
//! Only a register's proposer judges its expiry, and it stores a tombstone first. A scan therefore
//! reads each register that has just expired, so that no later proposer or clock can bring it back.

use std::collections::BTreeSet;
use std::time::Duration;

use coterie_base::{ColdSort as _, Key, Wall};
use coterie_protocol::model::register::{
    Operation, Refusal, RegisterError, RegisterKey, RegisterState, Request,
};
use coterie_protocol::model::{Record, TOLERANCE_MS};
use tokio::time::Instant;

use crate::ports::node::DataPath;

/// Beyond its margin, a proposer's time is at most this far behind.
const DISPUTED_MS: u64 = 1_000;
/// Older expiries return only if the cluster time goes back. A page settles up to this many, because
/// tombstones for all would make a scan of a large cache take minutes.
const OLDER_MAX: usize = 4;
/// Concurrent reads for one page.
const READS_MAX: usize = 128;

/// Keeps the registers that exist, or that may and whose proposer does not answer within `patience`.
pub(super) async fn remove(
    backend: &impl DataPath,
    entries: &mut Vec<(Key, Record)>,
    now: Wall,
    patience: Duration,
) {
    let mut recent: Vec<(RegisterKey, u64)> = Vec::new();
    for (key, record) in &*entries {
        let expiry = record.siblings().last().and_then(|it| it.expiry);
        if let Some(age_ms) = expiry.and_then(|at| now.0.checked_sub(at.0))
            && RegisterState::of(record).value.is_some()
        {
            recent.extend(RegisterKey::from_stored(key.clone()).map(|key| (key, age_ms)));
        }
    }
    recent.cold_sort_by_key(|(_, age_ms)| *age_ms);
    let margin_ms = backend.view().map_or(0, |_| TOLERANCE_MS);
    // A register is *disputed* if it has expired by this node's time, but perhaps not by its proposer's. All of those
    // are read. The margin is the clock skew that a proposer tolerates.
    let disputed = recent.partition_point(|(_, age_ms)| *age_ms < margin_ms + DISPUTED_MS);
    recent.truncate(disputed + OLDER_MAX);
    // A proposer may postpone an expiry by the margin. Within it, a register exists unless the proposer denies it.
    let (began, mut live) = (Instant::now(), BTreeSet::new());
    for (key, age_ms) in &recent {
        if *age_ms < margin_ms {
            live.insert(key.stored().clone());
        }
    }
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
        for ((key, age_ms), result) in chunk.into_iter().zip(results) {
            // A Get fails on a collection that exists.
            let is_collection = result == Err(RegisterError::WrongType);
            if matches!(result, Err(RegisterError::NotStarted(Refusal::Oversized(_)))) {
                // The read has not started, because a large value must wait for memory. It is tried again.
                recent.push((key, age_ms));
            } else if is_collection || result.as_ref().is_ok_and(|answer| answer.version != 0) {
                live.insert(key.stored().clone());
            } else if result.is_ok() {
                live.remove(key.stored());
            }
        }
    }
    entries.retain(|(key, record)| {
        record.siblings().iter().any(|it| it.is_live(now)) || live.contains(key)
    });
}
