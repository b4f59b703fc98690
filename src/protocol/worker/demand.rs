//! Which commits a full disk still accepts. The store and the simulator apply the same rule.
//!
//! The *reserve* is the room that a full disk still has. It goes only to changes that lead to free space, or that a
//! read needs. A *freed* value is an expired one whose bytes were dropped.

use crate::model::register::{Purpose, is_register};
use crate::model::{Record, Sealed};
use crate::step::{Change, Space};
use crate::stored::DUE_PREFIX;
use crate::worker::QUARANTINE_PREFIX;

/// How much room a set of changes needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// Removals and metadata.
    Nothing,
    /// Tombstones, small records with a freed value, entries of the due index, and quarantined records.
    Reserve,
    /// Values.
    Growth,
}

impl Demand {
    pub fn of(changes: &[Change]) -> Self {
        let of_one = |change: &Change| match &change.value {
            Some(value) if change.space != Space::Meta => {
                let record = Sealed::from_stored(value.clone()).map(|it| it.unverified());
                Self::of_record(&record.unwrap_or_default())
            }
            Some(_) if change.key.starts_with(DUE_PREFIX) => Self::Reserve,
            Some(_) if change.key.starts_with(QUARANTINE_PREFIX) => Self::Reserve,
            _ => Self::Nothing,
        };
        changes.iter().map(of_one).max().unwrap_or(Self::Nothing)
    }

    /// A Paxos promise needs no room. Otherwise no proposer could take over on a full disk, and delete registers.
    pub fn of_record(record: &Record) -> Self {
        if is_register(record) {
            return match Purpose::of(record) {
                Purpose::Promise => Self::Nothing,
                Purpose::Settle => Self::Reserve,
                Purpose::NewValue => Self::Growth,
            };
        }
        let is_delete = record.siblings().last().is_some_and(|newest| newest.value().is_none());
        if is_delete || (record.has_freed() && record.fits_reserve(None)) {
            Self::Reserve
        } else {
            Self::Growth
        }
    }
}
