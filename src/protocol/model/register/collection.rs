//! The types of registers, and the stored form of those that hold several elements.
//!
//! A collection is a sequence of elements, each a varint length and its bytes. A hash alternates
//! fields and values, and a sorted set members and scores. Fields and members are strictly
//! ascending. No collection is empty.

use bytes::Bytes;

use super::score::Score;
use crate::codec::{DecodeError, Reader};

/// The type of a register. The numbers are stored in records and backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    String = 0,
    Hash = 1,
    Set = 2,
    List = 3,
    SortedSet = 4,
}

impl Kind {
    pub const ALL: [Self; 5] = [Self::String, Self::Hash, Self::Set, Self::List, Self::SortedSet];

    /// `None` for a type that this build does not know.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// The same for a `RegisterType` of the API.
    pub fn from_wire(number: i32) -> Option<Self> {
        Self::from_number(number.try_into().ok()?)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::SortedSet => "zset",
        }
    }

    /// Whether each name is followed by a value.
    pub fn has_pairs(self) -> bool {
        matches!(self, Self::Hash | Self::SortedSet)
    }

    /// The elements of a stored value. A string is its own only element.
    pub fn decode(self, stored: Bytes) -> Result<Vec<Bytes>, DecodeError> {
        if self == Self::String {
            return Ok(vec![stored]);
        }
        let (mut reader, mut elements) = (Reader::new(stored), Vec::new());
        while !reader.is_at_end() {
            elements.push(reader.bytes()?);
        }
        let ascend = |step| elements.iter().step_by(step).is_sorted_by(|a, b| a < b);
        let has_score = |pair: &[Bytes]| pair.get(1).is_some_and(|it| Score::decode(it).is_some());
        let is_valid = match self {
            Self::Hash => elements.len() % 2 == 0 && ascend(2),
            Self::Set => ascend(1),
            Self::SortedSet => ascend(2) && elements.chunks(2).all(has_score),
            Self::String | Self::List => true,
        };
        let is_valid = is_valid && !elements.is_empty();
        is_valid.then_some(elements).ok_or(DecodeError::Malformed(self.name()))
    }
}

/// The stored form of a collection. The elements must be in their stored order.
pub fn encode_elements<'a>(elements: impl IntoIterator<Item = &'a Bytes>) -> Bytes {
    use crate::codec::Write as _;

    let mut stored = Vec::new();
    elements.into_iter().for_each(|element| stored.bytes(element));
    stored.into()
}

/// The bytes that an element adds to a stored collection.
pub fn element_bytes(element: &[u8]) -> usize {
    (element.len() | 1).ilog2() as usize / 7 + 1 + element.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_fixed() {
        let elements = ["a", "", "b", "xy"].map(Bytes::from).to_vec();
        assert_eq!(encode_elements(&elements), "\x01a\x00\x01b\x02xy");
        assert_eq!(Kind::Hash.decode(encode_elements(&elements)), Ok(elements));
        assert_eq!(Kind::ALL.map(|kind| Kind::from_number(kind as u8)), Kind::ALL.map(Some));
    }

    #[test]
    fn empty_unsorted_and_truncated_collections_are_refused() {
        for (kind, stored) in [
            (Kind::List, ""),
            (Kind::List, "\x02a"),
            (Kind::Set, "\x01b\x01a"),
            (Kind::Set, "\x01a\x01a"),
            (Kind::SortedSet, "\x01a"),
            (Kind::SortedSet, "\x01a\x011"),
            (Kind::Hash, "\x01a"),
            (Kind::Hash, "\x01a\x01x\x01a\x01y"),
        ] {
            assert!(kind.decode(stored.into()).is_err(), "{kind:?} {stored:?}");
        }
    }

    #[test]
    fn the_size_of_an_element_is_exact() {
        for length in [0, 1, 127, 128, 16_383, 16_384] {
            let element = Bytes::from(vec![0; length]);
            assert_eq!(element_bytes(&element), encode_elements([&element]).len());
        }
    }
}
