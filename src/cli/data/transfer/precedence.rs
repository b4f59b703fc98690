//! Decides which record stands if an input has a key several times, by the rules of its source.

use rustc_hash::FxHashMap;
use serde::Serialize;

use super::record::Record;
use super::sink::is_zero;

/// The number of keys whose last value or version is remembered, which is about the most that a hash table of 17 MiB
/// holds. A repeat of a later key passes for a first record, so the import takes its own earlier write for an existing
/// value.
pub const KNOWN_MAX: usize = 900_000;

/// How a record relates to another with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// The input is a log of changes, in which the later one wins.
    Last,
    /// The one with the higher version wins, wherever it is.
    Version(u64),
    /// The source has each key once. Another value for it comes from another row, which would be lost.
    Unique,
}

/// What a record is to those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occurrence {
    /// No earlier record is known to have its key. Beyond `KNOWN_MAX` keys, it may still be a repeat.
    First,
    /// It has the value of an earlier record, or is meant to replace it.
    Repeat,
    /// It replaces a distinct row.
    Conflict,
    /// An earlier record is newer.
    Outdated,
}

/// The records that had the key of an earlier one, as a summary has them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Replaced {
    #[serde(rename = "replaced", skip_serializing_if = "is_zero")]
    pub records: u64,
    /// The input has more than [`KNOWN_MAX`] keys, so there may be more.
    #[serde(rename = "replaced_is_estimate", skip_serializing_if = "std::ops::Not::not")]
    pub is_estimate: bool,
}

#[derive(Default)]
pub struct Occurrences {
    /// By the identity of a key: the fingerprint of its last record, and its highest version.
    values: FxHashMap<u64, u64>,
    versions: FxHashMap<u64, u64>,
    pub replaced: Replaced,
}

impl Occurrences {
    pub fn observe(&mut self, record: &Record, precedence: Precedence) -> Occurrence {
        let (identity, fingerprint) = (record.identity(), record.fingerprint());
        if self.values.len() >= KNOWN_MAX && !self.values.contains_key(&identity) {
            self.replaced.is_estimate = true;
            return Occurrence::First;
        }
        let earlier = self.values.insert(identity, fingerprint);
        // A log of changes is expected to repeat keys.
        self.replaced.records += u64::from(earlier.is_some() && !record.is_change());
        if let Precedence::Version(version) = precedence {
            let highest = self.versions.entry(identity).or_insert(version);
            *highest = version.max(*highest);
            if version < *highest {
                return Occurrence::Outdated;
            }
        }
        match earlier {
            None => Occurrence::First,
            Some(other) if other != fingerprint && precedence == Precedence::Unique => {
                Occurrence::Conflict
            }
            Some(_) => Occurrence::Repeat,
        }
    }

    /// Whether an earlier record is known to have this one's key.
    pub fn has_key_of(&self, record: &Record) -> bool {
        self.values.contains_key(&record.identity())
    }
}

#[cfg(test)]
mod tests {
    use coterie_protocol::model::register::Kind;

    use super::*;
    use crate::data::transfer::record::Register;

    #[test]
    fn a_repeat_of_a_key_that_is_not_remembered_passes_for_a_first_record() {
        let mut occurrences = Occurrences::default();
        let mut observe =
            |key, value| occurrences.observe(&Record::new(key, value), Precedence::Unique);
        assert_eq!(observe("early", "1"), Occurrence::First);
        occurrences.values.extend((0..KNOWN_MAX as u64).map(|it| (it, 0)));
        let found = [("late", "1"), ("late", "2"), ("early", "2")]
            .map(|(key, value)| occurrences.observe(&Record::new(key, value), Precedence::Unique));
        assert_eq!(found, [Occurrence::First, Occurrence::First, Occurrence::Conflict]);
        assert_eq!(occurrences.replaced, Replaced { records: 1, is_estimate: true });
    }

    #[test]
    fn a_key_and_registers_of_the_same_name_are_distinct() {
        let mut occurrences = Occurrences::default();
        for database in [None, Some(0), Some(1)] {
            let register = database.map(|database| Register { database, kind: Kind::String });
            let record = Record { register, ..Record::new("k", "v") };
            assert_eq!(occurrences.observe(&record, Precedence::Unique), Occurrence::First);
        }
    }
}
