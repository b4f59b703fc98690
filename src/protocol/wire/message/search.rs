//! The messages with which two replicas look for their differences among recently changed keys.
//! The *leader* is the replica that asks. A `SyncReply` refuses a request.
//!
//! ```text
//!  leader                                     peer
//!     │ Snapshot ───────────────────────────────▶│
//!     │◀──────────────────────── Snapshot{tree}  │
//!     │ Keys{leaves that differ} ───────────────▶│   newest first
//!     │◀────────────────────────────────── Keys  │
//!     │ Records{(key, hash) …} ─────────────────▶│   the keys of both sides
//!     │◀─ Records{hashes in the snapshot, diff}  │
//! ```

use coterie_base::{Key, RecordHash, RoundNumber};

use super::fields::{decode_key, list, option};
use super::sync::{SyncDifference, decode_difference, encode_difference};
use crate::codec::{DecodeError, Reader, Write};
use crate::model::tree::{LeafSet, Tree};

/// A place in a replica's list of the recent changes of a partition. Zero is its beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchAsk {
    Snapshot,
    /// Asks for about `count` keys in these leaves that changed before the cursor.
    Keys {
        leaves: LeafSet,
        before: Cursor,
        count: u16,
    },
    Records(Box<KeyList>),
}

/// What the leader holds of some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyList {
    /// The GC round of the leader's copy.
    pub round: RoundNumber,
    /// The cursor of the peer's snapshot.
    pub snapshot: Cursor,
    /// In order of key, and not empty.
    pub held: Vec<(Key, Option<RecordHash>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchAnswer {
    /// The tree, which counts exactly the changes before the cursor.
    Snapshot(Tree, Cursor),
    /// The keys, and the cursor for the next request.
    Keys(Vec<Key>, Cursor),
    /// The hashes that the snapshot counts for the first keys, and how those differ now.
    Records(Vec<Option<RecordHash>>, Box<SyncDifference>),
}

impl SearchAsk {
    pub(super) fn encode(&self, out: &mut impl Write) {
        match self {
            Self::Snapshot => out.put_u8(0),
            Self::Keys { leaves, before, count } => {
                out.put_u8(1);
                out.put_u64_le(leaves.0);
                out.varint(before.0);
                out.put_u16_le(*count);
            }
            Self::Records(keys) => {
                out.put_u8(2);
                out.varint(keys.round.0);
                out.varint(keys.snapshot.0);
                out.varint(keys.held.len() as u64);
                for (key, hash) in &keys.held {
                    out.bytes(key.bytes());
                    encode_hash(*hash, out);
                }
            }
        }
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            0 => Self::Snapshot,
            1 => Self::Keys {
                leaves: LeafSet(r.u64()?),
                before: Cursor(r.varint()?),
                count: r.u16()?,
            },
            2 => {
                let (round, snapshot) = (RoundNumber(r.varint()?), Cursor(r.varint()?));
                let held = list(r, 3, |r| Ok((decode_key(r)?, decode_hash(r)?)))?;
                if held.is_empty() || !held.is_sorted_by(|a, b| a.0 < b.0) {
                    return Err(DecodeError::Malformed("list of keys"));
                }
                Self::Records(Box::new(KeyList { round, snapshot, held }))
            }
            _ => return Err(DecodeError::Malformed("search request")),
        })
    }
}

impl SearchAnswer {
    pub(super) fn encode(&self, out: &mut impl Write) {
        match self {
            Self::Snapshot(tree, cursor) => {
                out.put_u8(0);
                tree.encode(out);
                out.varint(cursor.0);
            }
            Self::Keys(keys, next) => {
                out.put_u8(1);
                out.varint(keys.len() as u64);
                keys.iter().for_each(|key| out.bytes(key.bytes()));
                out.varint(next.0);
            }
            Self::Records(hashes, difference) => {
                out.put_u8(2);
                out.varint(hashes.len() as u64);
                hashes.iter().for_each(|hash| encode_hash(*hash, out));
                encode_difference(difference, out);
            }
        }
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            0 => Self::Snapshot(Tree::decode(r)?, Cursor(r.varint()?)),
            1 => Self::Keys(list(r, 2, decode_key)?, Cursor(r.varint()?)),
            2 => Self::Records(list(r, 1, decode_hash)?, Box::new(decode_difference(r)?)),
            _ => return Err(DecodeError::Malformed("search reply")),
        })
    }
}

fn encode_hash(hash: Option<RecordHash>, out: &mut impl Write) {
    out.bool(hash.is_some());
    hash.iter().for_each(|hash| out.put_u128_le(hash.0));
}

fn decode_hash(r: &mut Reader) -> Result<Option<RecordHash>, DecodeError> {
    option(r, |r| r.u128().map(RecordHash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_keys_must_be_in_order_and_not_empty() {
        let decode = |keys: &[&'static str]| {
            let held =
                keys.iter().map(|&key| (Key::new(key).unwrap(), Some(RecordHash(7)))).collect();
            let list = KeyList { round: RoundNumber(1), snapshot: Cursor(300), held };
            let (ask, mut out) = (SearchAsk::Records(Box::new(list)), Vec::new());
            ask.encode(&mut out);
            SearchAsk::decode(&mut Reader::new(out.into())).ok().map(|decoded| decoded == ask)
        };
        let lists = [&["a", "b"][..], &["b", "a"], &["a", "a"], &[]];
        assert_eq!(lists.map(decode), [Some(true), None, None, None]);
    }
}
