//! Applying a cut: dead records are removed, and live ones lose the version vector entries of
//! actors that have no write left in them.
//!
//! The closed round is durable before the first record is touched. So a cut may safely be applied
//! in part, and again after a refused commit or a restart. A record that has changed since the cut
//! was made is kept.

use coterie_base::RecordHash;

use crate::defect::SeededDefect;
use crate::model::Record;
use crate::model::rounds::remainder;
use crate::worker::continuation::RecordId;
use crate::worker::services::{Context, Env};

/// Whether a cut removes all of a record.
pub fn leaves_nothing(record: &Record, env: &Env) -> bool {
    remainder(record, env.config.tuning.bygone_max).is_empty()
}

/// What to write in place of a loaded record that a cut lists with `hash`; `None` to leave it alone.
/// `record` includes the merges that are not durable yet.
pub fn collect(
    id: &RecordId,
    record: &Record,
    hash: RecordHash,
    cx: &mut Context,
) -> Option<Record> {
    // A record that has changed since the survey may hold a new write, which removing it would lose.
    let is_unchanged = cx.store.hash(id) == Some(hash);
    if record.is_empty() || !(is_unchanged || cx.env.has(SeededDefect::CutChangedRecord)) {
        return None;
    }
    let bygone_max = cx.env.config.tuning.bygone_max;
    let kept = if is_unchanged { remainder(record, bygone_max) } else { Record::default() };
    // An actor's stamps keep rising only because the record remembers the last one, which may have
    // come from a clock that was far ahead. Without the record the next dot might not be new, so
    // the epoch ends. If part of the record stays, it is enough to raise the clock, unless the
    // stamp is in the future: clocks do not follow those.
    let actors = [cx.epochs.actor(id.partition), cx.epochs.offers.actor(id.partition)];
    match actors.into_iter().filter_map(|actor| record.seen().of(actor?)).max() {
        Some(stamp) if kept.is_empty() || stamp.wall() > cx.env.now.wall => {
            cx.epochs.end(id.partition, "a record that it wrote was collected", &mut cx.env);
        }
        Some(stamp) => cx.env.clock.keep_above(stamp),
        None => {}
    }
    cx.env.stats.records_collected += u64::from(kept.is_empty());
    Some(kept)
}
