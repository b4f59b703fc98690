//! Builds the parts of peer messages that carry records: pages, answers to prefix probes, and writes.

use bytes::Bytes;
use coterie_base::{Key, NodeName, Partition, RoundNumber};

use crate::model::Sealed;
use crate::step::{Page, ReadFailed};
use crate::wire::{CallId, PeerMessage, ProbeAnswer, WriteRequest};
use crate::worker::continuation::stored_name;

/// The keys and encoded records of a page, and whether it is the last. `None` if an entry cannot
/// be a record.
pub fn page_as_stored(page: Page) -> Option<(Vec<(Key, Sealed)>, bool)> {
    let entry = |(stored_key, stored): (Bytes, Bytes)| {
        Some((stored_name(&stored_key)?, Sealed::from_stored(stored).ok()?))
    };
    Some((page.entries.into_iter().map(entry).collect::<Option<_>>()?, page.done))
}

/// Which of these partitions have a key with the prefix. After a failed seek, none is reported as empty.
pub fn probe_answer(
    partitions: impl Iterator<Item = Partition>,
    result: Result<Page, ReadFailed>,
) -> ProbeAnswer {
    let Ok(found) = result else { return ProbeAnswer::default() };
    let (occupied, empty) = partitions.partition(|partition| {
        found.entries.iter().any(|(prefix, _)| prefix.starts_with(&partition.0.to_be_bytes()))
    });
    ProbeAnswer { empty, occupied }
}

/// A request to merge a record into a peer's own copy, or into its hint for `hint_for`.
pub fn write_message(
    key: Key,
    record: Sealed,
    hint_for: Option<NodeName>,
    round: RoundNumber,
    from_hint: bool,
) -> impl FnOnce(CallId) -> PeerMessage {
    move |call| PeerMessage::Write(WriteRequest { call, key, record, hint_for, round, from_hint })
}
