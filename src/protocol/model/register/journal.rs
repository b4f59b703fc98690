//! A partition's journal: the states that committed transactions have yet to store in their registers.
//!
//! It is one record under [`RegisterKey::journal`], so every repair, rebuild and transfer copies it.
//!
//! ```text
//!   value    entry...
//!   entry    key ‖ version (8) ‖ 0 (a tombstone)
//!            key ‖ version (8) ‖ 1 ‖ type (1) ‖ expiry, or 0 ‖ margin (4) ‖ value
//!            key ‖ owner (8) ‖ 2 (a closed unit)
//! ```
//!
//! It also lists the *closed* [units](RegisterKey::unit), which a restore is writing in several steps. Every
//! takeover reads the journal, so they stay closed until a restore has finished.
//!
//! An empty journal is a value too. GC never removes it, so a quorum that has no journal at all proves that
//! no replica has one with entries.

use bytes::BufMut as _;
use coterie_base::{Key, Stamp, Wall};

use super::key::RegisterKey;
use super::state::{RegisterState, Value, marker};
use crate::codec::{DecodeError, Reader, Write as _};
use crate::model::record::Record;

const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;
const CLOSED: u8 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    /// An entry replaces a state only if its `changed` is higher.
    pub entries: Vec<(RegisterKey, RegisterState)>,
    pub closed: Vec<ClosedUnit>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedUnit {
    pub unit: RegisterKey,
    /// Identifies the restore that has closed it. Another one would leave it half written.
    pub owner: u64,
}

impl ClosedUnit {
    /// The owner that may take over from any other, because it replaces the whole unit.
    pub const ANY_OWNER: u64 = 0;

    pub fn any_has(closed: &[Self], key: &RegisterKey) -> bool {
        !closed.is_empty() && key.unit().is_some_and(|unit| closed.iter().any(|it| it.unit == unit))
    }
}

impl Journal {
    /// The most closed units. Every commit of the journal stores all their names again.
    pub(crate) const CLOSED_MAX: usize = 256;

    pub fn of(record: &Record) -> Result<Self, DecodeError> {
        Self::read(Reader::new(RegisterState::of(record).value.map_or_default(|it| it.bytes)))
    }

    pub(super) fn read(mut r: Reader) -> Result<Self, DecodeError> {
        let mut journal = Self::default();
        while !r.is_at_end() {
            let key = Key::new(r.bytes()?).ok().and_then(RegisterKey::from_stored);
            let key = key.ok_or(DecodeError::Malformed("register key"))?;
            let version = Stamp(r.u64()?);
            let state = |value| RegisterState { stamp: version, changed: version, value };
            match r.u8()? {
                TOMBSTONE => journal.entries.push((key, state(None))),
                VALUE => journal.entries.push((key, state(Some(decode_value(&mut r)?)))),
                CLOSED => journal.closed.push(ClosedUnit { unit: key, owner: version.0 }),
                _ => return Err(DecodeError::Malformed("journal entry")),
            }
        }
        Ok(journal)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        for (key, state) in &self.entries {
            out.bytes(key.stored().bytes());
            out.put_u64_le(state.changed.0);
            out.put_u8(if state.value.is_some() { VALUE } else { TOMBSTONE });
            if let Some(value) = &state.value {
                out.put_u8(value.kind);
                out.varint(value.expiry.map_or(0, |expiry| expiry.0));
                out.put_u32_le(value.margin_ms);
                out.bytes(&value.bytes);
            }
        }
        for ClosedUnit { unit, owner } in &self.closed {
            out.bytes(unit.stored().bytes());
            out.put_u64_le(*owner);
            out.put_u8(CLOSED);
        }
    }

    /// The record that commits the entries. A full disk refuses it if it has a new value.
    pub fn to_commit(&self, stamp: Stamp) -> Record {
        // A journal has no version. Its `changed` only tells the store whether it is a new value (see `Purpose::of`).
        let grows = self.entries.iter().any(|(_, state)| state.value.is_some());
        self.encode(stamp, if grows { stamp } else { Stamp::default() })
    }

    /// The record with which a new proposer stores the journal again. It may use the disk's reserve.
    pub fn to_record(&self, stamp: Stamp) -> Record {
        self.encode(stamp, Stamp::default())
    }

    fn encode(&self, stamp: Stamp, changed: Stamp) -> Record {
        let mut out = Vec::new();
        self.write(&mut out);
        if out.is_empty() {
            return marker(stamp);
        }
        let value = Value { kind: Value::PLAIN, bytes: out.into(), expiry: None, margin_ms: 0 };
        RegisterState { stamp, changed, value: Some(value) }.to_record()
    }
}

fn decode_value(r: &mut Reader) -> Result<Value, DecodeError> {
    Ok(Value {
        kind: r.u8()?,
        expiry: Some(Wall(r.varint()?)).filter(|expiry| expiry.0 != 0),
        margin_ms: r.u32()?,
        bytes: r.bytes()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::Demand;

    fn journal(values: &[Option<&'static str>]) -> Journal {
        let entry = |(index, bytes): (usize, Option<&'static str>)| {
            let value = bytes.map(|it| Value {
                kind: 2,
                bytes: it.into(),
                expiry: Some(Wall(5)),
                margin_ms: 3,
            });
            let key = RegisterKey::new(&index.to_le_bytes()).unwrap();
            (key, RegisterState { stamp: Stamp(7), changed: Stamp(7), value })
        };
        let entries = values.iter().copied().enumerate().map(entry).collect();
        Journal { entries, closed: Vec::new() }
    }

    #[test]
    fn a_journal_round_trips_through_its_record() {
        let closed = ClosedUnit { unit: RegisterKey::new(b"g{g}").unwrap(), owner: 7 };
        let closing = |it| Journal { closed: vec![closed.clone()], ..it };
        let (empty, full) = (journal(&[]), journal(&[Some("a"), None, Some("")]));
        for journal in [empty.clone(), full.clone(), closing(empty), closing(full)] {
            assert_eq!(Journal::of(&journal.to_commit(Stamp(9))), Ok(journal.clone()));
            assert_eq!(Journal::of(&journal.to_record(Stamp(9))), Ok(journal));
        }
    }

    #[test]
    fn only_a_commit_of_new_values_needs_free_space() {
        let demands = |journal: Journal| {
            [journal.to_commit(Stamp(9)), journal.to_record(Stamp(9))]
                .map(|it| Demand::of_record(&it))
        };
        assert_eq!(demands(journal(&[Some("a"), None])), [Demand::Growth, Demand::Reserve]);
        assert_eq!(demands(journal(&[None])), [Demand::Reserve; 2]);
        assert_eq!(demands(journal(&[])), [Demand::Nothing; 2]);
    }
}
