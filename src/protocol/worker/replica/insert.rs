//! The replica's side of inserts: says which keys have no record, and stores records only under such keys.
//!
//! The coordinator's own replica is served in the same way. A function that returns no answer has started work
//! that leads to one.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::types::{Key, Partition, RoundNumber};
use crate::protocol::model::record::{Record, Sealed};
use crate::protocol::step::{Page, ReadFailed, Space};
use crate::protocol::wire::message::SyncAnswer;
use crate::protocol::worker::continuation::{
    Asker, Incoming, PageWaiter, Reading, RecordId, Task, Waiter,
};
use crate::protocol::worker::services::Context;

/// The check ends after this many bytes of keys and existing records. The remaining keys count as taken.
const CHECKED_BYTES: u32 = 256 << 10;

/// Starts reading which keys have no record.
pub fn check(
    asker: Asker,
    partition: Partition,
    keys: &[Key],
    cx: &mut Context,
) -> Option<SyncAnswer> {
    if keys.is_empty() || !is_complete(partition, cx) || cx.store.is_stalled(&cx.env) {
        return Some(SyncAnswer::NotNow);
    }
    let reading = Reading::Vacancy(Box::new((asker, cx.gc.own_round(partition))), partition);
    cx.store.read_keys((Space::Outlines, partition), keys, CHECKED_BYTES, reading, &mut cx.env);
    None
}

pub fn on_checked(
    partition: Partition,
    round: RoundNumber,
    result: Result<Page, ReadFailed>,
    cx: &Context,
) -> SyncAnswer {
    let Some(page) = result.ok().filter(|_| is_complete(partition, cx)) else {
        return SyncAnswer::NotNow;
    };
    let vacant = page.entries.iter().map(|(_, stored)| stored.is_empty()).collect();
    SyncAnswer::Vacant(round.min(cx.gc.own_round(partition)), vacant)
}

/// Starts storing records.
pub fn store(
    asker: Asker,
    partition: Partition,
    (round, records): (RoundNumber, Vec<(Key, Sealed)>),
    cx: &mut Context,
) -> Option<SyncAnswer> {
    let open = |(key, sealed): (Key, Sealed)| {
        let record = sealed.open(partition, &key).ok()?;
        let incoming = Incoming { record: Arc::new(record), sealed: Some(sealed), round };
        cx.env.key_belongs_to(partition, &key).then_some((RecordId::own(partition, &key), incoming))
    };
    let opened: Option<Vec<_>> = records.into_iter().map(open).collect();
    let Some(opened) = opened.filter(|it| !it.is_empty() && !cx.store.is_backlogged(&cx.env))
    else {
        return Some(SyncAnswer::NotNow);
    };
    let page = Arc::new(PageWaiter { asker, has_failed: false.into() });
    for (id, incoming) in opened {
        cx.store.submit(id, Task::Insert(incoming, Waiter::Page(page.clone())));
    }
    None
}

/// Whether a loaded record may be inserted over.
pub fn is_vacant(id: &RecordId, held: &Record, cx: &Context) -> bool {
    held.is_empty() && !cx.is_rebuilding(id.partition, &id.key)
}

/// Counts one record of a page. Returns the answer after the last.
pub fn on_stored(page: Arc<PageWaiter>, is_durable: bool) -> Option<(Asker, SyncAnswer)> {
    page.has_failed.fetch_or(!is_durable, Relaxed);
    let PageWaiter { asker, has_failed } = Arc::into_inner(page)?;
    Some((asker, if has_failed.into_inner() { SyncAnswer::NotNow } else { SyncAnswer::Stored }))
}

/// Whether this replica counts toward a majority that has no record of a key.
fn is_complete(partition: Partition, cx: &Context) -> bool {
    cx.env.conditions.confirmed && cx.env.is_replica(partition) && !cx.is_any_rebuilding(partition)
}
