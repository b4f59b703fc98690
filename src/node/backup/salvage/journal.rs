//! Completes the transactions that the journal of a register partition holds.

use std::collections::BTreeMap;
use std::iter::Peekable;

use coterie_base::{InsertAll as _, Key, register_item};
use coterie_client::registers::GroupReport;
use coterie_protocol::model::Record;
use coterie_protocol::model::register::{Journal, RegisterState};

/// The records of a partition as a replay of its journal would leave them, in key order.
pub(super) struct Replay<I: Iterator> {
    records: Peekable<I>,
    entries: BTreeMap<Key, RegisterState>,
}

impl<I: Iterator<Item = (Key, Record)>> Replay<I> {
    /// The records must be in key order.
    pub(super) fn new(records: I, journal: Journal) -> Self {
        let entries = journal.entries.into_iter().map(|(key, it)| (key.stored().clone(), it));
        Self { records: records.peekable(), entries: entries.insert_all() }
    }
}

impl<I: Iterator<Item = (Key, Record)>> Iterator for Replay<I> {
    type Item = (Key, Record);

    fn next(&mut self) -> Option<Self::Item> {
        let is_before_entries = |(key, _): &(Key, Record)| {
            self.entries.first_key_value().is_none_or(|(first, _)| key < first)
        };
        if let Some(record) = self.records.next_if(is_before_entries) {
            return Some(record);
        }
        let (key, entry) = self.entries.pop_first()?;
        // The time of the last change decides, not the stamp: a new proposer may have stored the older state again
        // under its higher ballot.
        let stored = self.records.next_if(|(other, _)| *other == key);
        let newer = stored.filter(|(_, record)| RegisterState::of(record).changed >= entry.changed);
        Some(newer.unwrap_or_else(|| (key, entry.to_record())))
    }
}

/// Reports the groups and hash tags that an unfinished restore has left closed.
pub(super) fn half_restored(journal: &Journal) -> GroupReport {
    let mut report = GroupReport::default();
    for closed in &journal.closed {
        report.has_closed = true;
        match register_item::decode(&closed.unit.name()) {
            Some(item) => _ = report.changed.insert(item.group),
            None => report.split_partitions = 1,
        }
    }
    report
}
