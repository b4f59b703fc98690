//! The messages by which two replicas compare what they hold, and exchange what differs.
//!
//! ```text
//!  who asks                               who answers
//!     │ Fold{of a lane} ──────────────────────▶│
//!     │◀──────────── Equal, or Roots of the lane│
//!     │ Leaves ────────────────────────────────▶│   of a partition whose roots differ
//!     │◀──────────────────────────────── Leaves│
//!     │ Page{leaves, range, (key, hash) …} ────▶│   a range of keys in the leaves that differ
//!     │◀── Page{range, records, keys wanted}   │
//!     │ Push{records} ─────────────────────────▶│
//!     │◀─────────────────────── Stored         │   once all of them are durable
//! ```
//!
//! Who answers keeps nothing between two questions: whoever asks carries the state, and may stop
//! at any point. Everything that can be long comes in pages.
//!
//! A *fold* is one number over the Merkle roots of all partitions of a lane that both replicas hold, so one comparison
//! covers a lane that is in sync.

use bytes::Bytes;
use coterie_base::{Key, Partition, RecordHash, RoundNumber};

use super::fields::{
    decode_key, decode_records, decode_sealed, encode_records, encode_sealed, list, option,
};
use crate::codec::{DecodeError, Reader, Write};
use crate::model::Sealed;
use crate::model::tree::{LeafSet, Tree};

/// A question of one replica to another, about the envelope's partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncAsk {
    /// Is this your fold, too, over all partitions of this one's lane that we share?
    Fold(u128),
    /// What are your leaves?
    Leaves,
    /// Here is what I hold of a range: what do you hold that differs, and what do you lack?
    Page(SyncRange),
    /// Merge these records, of this round or a later one, as yours.
    Push(RoundNumber, Vec<(Key, Sealed)>),
    /// What do you hold of this key, whole or not? Asked by a replica that has lost its copy.
    Key(Key),
}

impl SyncAsk {
    /// Says that the sender has lost data of the partition. It is a push of no records, which no
    /// exchange sends.
    pub(crate) fn loss_notice() -> Self {
        Self::Push(RoundNumber::MAX, vec![])
    }

    pub fn is_loss_notice(&self) -> bool {
        matches!(self, Self::Push(_, records) if records.is_empty())
    }
}

/// What a replica holds of a range of keys, in some leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncRange {
    /// The round that the asker's copy is of.
    pub round: RoundNumber,
    /// Only keys in these leaves are meant.
    pub leaves: LeafSet,
    /// The range begins behind this key; empty: at the start.
    pub after: Bytes,
    /// It ends with this key; none: with the partition.
    pub end: Option<Key>,
    /// In order of key.
    pub held: Vec<(Key, RecordHash)>,
}

/// An answer to a [`SyncAsk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncAnswer {
    /// The folds are equal.
    Equal,
    /// They are not; these are my roots, in order.
    Roots(Vec<(Partition, u128)>),
    /// My leaves.
    Leaves(Tree),
    /// How I differ in the range.
    Page(SyncDifference),
    /// All that was pushed is durable.
    Stored,
    /// Nothing of the push is stored: my disk is full, and the partition is durably marked as lost.
    Deferred,
    /// What I hold of the key, and the round that my copy is of; none: nothing.
    Key(RoundNumber, Option<Sealed>),
    /// Not now: my tree is not known yet, I am busy, or my store did not take or tell it.
    NotNow,
    /// I am not a replica of this partition in the placement that you name.
    NotMine,
}

/// How the answerer differs in a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncDifference {
    /// The round that the answerer's copy is of.
    pub round: RoundNumber,
    /// How far the answer goes: this key, or all of what was asked.
    pub end: Option<Key>,
    /// What it holds and the asker does not, whole, in order of key.
    pub records: Vec<(Key, Sealed)>,
    /// What the asker holds and it does not, in order.
    pub wanted: Vec<Key>,
}

pub(super) fn encode_ask(ask: &SyncAsk, out: &mut impl Write) {
    match ask {
        SyncAsk::Fold(fold) => {
            out.put_u8(1);
            out.put_u128_le(*fold);
        }
        SyncAsk::Leaves => out.put_u8(2),
        SyncAsk::Page(range) => {
            out.put_u8(3);
            out.varint(range.round.0);
            out.put_u64_le(range.leaves.0);
            out.bytes(&range.after);
            encode_end(range.end.as_ref(), out);
            out.varint(range.held.len() as u64);
            for (key, hash) in &range.held {
                out.bytes(key.bytes());
                out.put_u128_le(hash.0);
            }
        }
        SyncAsk::Push(round, records) => {
            out.put_u8(4);
            out.varint(round.0);
            encode_records(records, out);
        }
        SyncAsk::Key(key) => {
            out.put_u8(5);
            out.bytes(key.bytes());
        }
    }
}

pub(super) fn decode_ask(r: &mut Reader) -> Result<SyncAsk, DecodeError> {
    Ok(match r.u8()? {
        1 => SyncAsk::Fold(r.u128()?),
        2 => SyncAsk::Leaves,
        3 => SyncAsk::Page(SyncRange {
            round: RoundNumber(r.varint()?),
            leaves: LeafSet(r.u64()?),
            after: r.bytes()?,
            end: option(r, decode_key)?,
            held: list(r, 18, |r| Ok((decode_key(r)?, RecordHash(r.u128()?))))?,
        }),
        4 => SyncAsk::Push(RoundNumber(r.varint()?), decode_records(r)?),
        5 => SyncAsk::Key(decode_key(r)?),
        _ => return Err(DecodeError::Malformed("anti-entropy request")),
    })
}

pub(super) fn encode_answer(answer: &SyncAnswer, out: &mut impl Write) {
    match answer {
        // The tag of its message says it all.
        SyncAnswer::Deferred => {}
        SyncAnswer::Equal => out.put_u8(1),
        SyncAnswer::Roots(roots) => {
            out.put_u8(2);
            out.varint(roots.len() as u64);
            for (partition, root) in roots {
                out.put_u16_le(partition.0);
                out.put_u128_le(*root);
            }
        }
        SyncAnswer::Leaves(tree) => {
            out.put_u8(3);
            tree.encode(out);
        }
        SyncAnswer::Page(page) => {
            out.put_u8(4);
            encode_difference(page, out);
        }
        SyncAnswer::Stored => out.put_u8(5),
        SyncAnswer::Key(round, held) => {
            out.put_u8(6);
            out.varint(round.0);
            out.bool(held.is_some());
            if let Some(held) = held {
                encode_sealed(held, out);
            }
        }
        SyncAnswer::NotNow => out.put_u8(7),
        SyncAnswer::NotMine => out.put_u8(8),
    }
}

pub(super) fn decode_answer(r: &mut Reader) -> Result<SyncAnswer, DecodeError> {
    Ok(match r.u8()? {
        1 => SyncAnswer::Equal,
        2 => SyncAnswer::Roots(list(r, 18, |r| Ok((Partition(r.u16()?), r.u128()?)))?),
        3 => SyncAnswer::Leaves(Tree::decode(r)?),
        4 => SyncAnswer::Page(decode_difference(r)?),
        5 => SyncAnswer::Stored,
        6 => SyncAnswer::Key(RoundNumber(r.varint()?), option(r, decode_sealed)?),
        7 => SyncAnswer::NotNow,
        8 => SyncAnswer::NotMine,
        _ => return Err(DecodeError::Malformed("anti-entropy reply")),
    })
}

pub(super) fn encode_difference(page: &SyncDifference, out: &mut impl Write) {
    out.varint(page.round.0);
    encode_end(page.end.as_ref(), out);
    encode_records(&page.records, out);
    out.varint(page.wanted.len() as u64);
    page.wanted.iter().for_each(|key| out.bytes(key.bytes()));
}

pub(super) fn decode_difference(r: &mut Reader) -> Result<SyncDifference, DecodeError> {
    Ok(SyncDifference {
        round: RoundNumber(r.varint()?),
        end: option(r, decode_key)?,
        records: decode_records(r)?,
        wanted: list(r, 2, decode_key)?,
    })
}

fn encode_end(end: Option<&Key>, out: &mut impl Write) {
    out.bool(end.is_some());
    if let Some(end) = end {
        out.bytes(end.bytes());
    }
}
