//! The messages of a tombstone GC round: see [`crate::model::rounds`]. A round removes a *cut*, a list of records that
//! are *ripe*: dead, or with too many stale version vector entries.
//!
//! ```text
//!  driver (a replica)           every replica    every member
//!      │ Survey{records} ───────────▶│                │   which of these do you hold, dead, on disk?
//!      │◀──────────────────  Surveyed│                │
//!      │ Open{number, cut} ──────────┼───────────────▶│   replicas only if they still hold all of it
//!      │◀────────────────────────────┴──────── Opened │   durable
//!      │ Drain{number} ──────────────┬───────────────▶│   once all have opened
//!      │◀────────────────────────────┴─────── Drained │   durable, once nothing older is held
//!      │ Close{number} ──────────────┬───────────────▶│   once all have drained
//!      │◀────────────────────────────┴──────── Closed │   once the cut is applied
//!      │ Over{number} ───────────────┴───────────────▶│   the cut may be forgotten
//!
//!  newcomer (a replica)          every other replica
//!      │ Where{partitions of a lane} ▶│                    which rounds do you know of?
//!      │◀───────────────────── There │                    of each, unless it cannot attest that
//!
//!  late copy                     every other replica
//!      │ Missed{after, closed} ─────▶│                    what did the next round cut?
//!      │◀──────────────────── WasCut │
//! ```
//!
//! Each may be lost, repeated or late: a question is asked again until it is answered, and what is
//! over is answered as it was.

use coterie_base::{Partition, RoundNumber};

use crate::codec::{DecodeError, Reader, Write};
use crate::model::rounds::{CUT_ENTRIES_MAX, Cut, CutId, Missed};

/// What members say to each other of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoundMessage {
    /// Asks which of these records the replica holds durably and finds ripe.
    Survey { number: RoundNumber, cut: Cut },
    /// The answer, record by record. It also refuses an `Open` if the replica no longer holds all of the cut.
    Surveyed { number: RoundNumber, held: Vec<bool> },
    /// Confirm this cut; `closed` is the last round that was closed.
    Open {
        /// The round to open.
        number: RoundNumber,
        /// The last one that was closed.
        closed: RoundNumber,
        /// Its cut.
        cut: Cut,
    },
    /// The cut is confirmed, durably.
    Opened { number: RoundNumber, id: CutId },
    /// All have opened: do you hold anything older?
    Drain { number: RoundNumber, id: CutId },
    /// No, and nothing older will be held.
    Drained { number: RoundNumber, id: CutId },
    /// All have drained: the round is closed.
    Close { number: RoundNumber, id: CutId },
    /// The cut has been applied.
    Closed(RoundNumber),
    /// It has been applied everywhere.
    Over(RoundNumber),
    /// Refuses something from an outdated round, and gives the sender's own state.
    Behind(Reached),
    /// Asks the driver for a round, because the sender needs data from a replica that is at an older round than this.
    Wanted(RoundNumber),
    /// Which rounds do you know of, of each of these partitions of one lane? I take nothing of them before I am told.
    Where(Vec<Partition>),
    /// The answer; none for a partition whose rounds I cannot attest.
    There(Vec<(Partition, Option<Reached>)>),
    /// A round was closed that I never drained: what was cut after another one?
    Missed {
        /// The round up to which nothing is left here that must not come back.
        after: RoundNumber,
        /// The one that was closed.
        closed: RoundNumber,
    },
    /// The answer to a `Missed`.
    WasCut { after: RoundNumber, missed: Missed },
}

/// Where the rounds of a partition are, as a member knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reached {
    /// The round that was opened last.
    pub number: RoundNumber,
    /// The last one that was closed.
    pub closed: RoundNumber,
    /// The cut of the one that was opened last.
    pub id: CutId,
}

impl Reached {
    fn encode(&self, out: &mut impl Write) {
        out.varint(self.number.0);
        out.varint(self.closed.0);
        out.put_u128_le(self.id.0);
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (number, closed) = (RoundNumber(r.varint()?), RoundNumber(r.varint()?));
        Ok(Self { number, closed, id: CutId(r.u128()?) })
    }
}

impl RoundMessage {
    pub(super) fn encode(&self, out: &mut impl Write) {
        let head = |out: &mut _, kind: u8, number: RoundNumber| {
            Write::varint(out, u64::from(kind));
            Write::varint(out, number.0);
        };
        match self {
            Self::Survey { number, cut } => {
                head(out, 0, *number);
                cut.encode(out);
            }
            Self::Surveyed { number, held } => {
                head(out, 1, *number);
                out.varint(held.len() as u64);
                held.iter().for_each(|held| out.bool(*held));
            }
            Self::Open { number, closed, cut } => {
                head(out, 2, *number);
                out.varint(closed.0);
                cut.encode(out);
            }
            Self::Opened { number, id } => {
                head(out, 3, *number);
                out.put_u128_le(id.0);
            }
            Self::Drain { number, id } => {
                head(out, 4, *number);
                out.put_u128_le(id.0);
            }
            Self::Drained { number, id } => {
                head(out, 5, *number);
                out.put_u128_le(id.0);
            }
            Self::Close { number, id } => {
                head(out, 6, *number);
                out.put_u128_le(id.0);
            }
            Self::Closed(number) => head(out, 7, *number),
            Self::Over(number) => head(out, 8, *number),
            Self::Behind(reached) => {
                out.varint(9);
                reached.encode(out);
            }
            Self::Wanted(number) => head(out, 10, *number),
            Self::Where(partitions) => {
                out.varint(11);
                out.varint(partitions.len() as u64);
                partitions.iter().for_each(|partition| out.put_u16_le(partition.0));
            }
            Self::There(told) => {
                out.varint(12);
                out.varint(told.len() as u64);
                for (partition, reached) in told {
                    out.put_u16_le(partition.0);
                    out.bool(reached.is_some());
                    reached.iter().for_each(|reached| reached.encode(out));
                }
            }
            Self::Missed { after, closed } => {
                head(out, 13, *after);
                out.varint(closed.0);
            }
            Self::WasCut { after, missed } => {
                head(out, 14, *after);
                missed.encode(out);
            }
        }
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let kind = r.varint()?;
        match kind {
            9 => return Ok(Self::Behind(Reached::decode(r)?)),
            11 => {
                let partitions = (0..r.count(2)?).map(|_| r.u16().map(Partition));
                return Ok(Self::Where(partitions.collect::<Result<_, _>>()?));
            }
            12 => {
                let told = (0..r.count(3)?).map(|_| {
                    let (partition, is_told) = (Partition(r.u16()?), r.bool()?);
                    let reached = is_told.then(|| Reached::decode(r)).transpose()?;
                    Ok((partition, reached))
                });
                return Ok(Self::There(told.collect::<Result<_, DecodeError>>()?));
            }
            _ => {}
        }
        let number = RoundNumber(r.varint()?);
        let id = |r: &mut Reader| Ok::<_, DecodeError>(CutId(r.u128()?));
        Ok(match kind {
            0 => Self::Survey { number, cut: Cut::decode(r)? },
            1 => {
                let count = r.count(1)?;
                if count > CUT_ENTRIES_MAX {
                    return Err(DecodeError::Malformed("answer to a survey"));
                }
                let held = (0..count).map(|_| r.bool()).collect::<Result<_, _>>()?;
                Self::Surveyed { number, held }
            }
            2 => Self::Open { number, closed: RoundNumber(r.varint()?), cut: Cut::decode(r)? },
            3 => Self::Opened { number, id: id(r)? },
            4 => Self::Drain { number, id: id(r)? },
            5 => Self::Drained { number, id: id(r)? },
            6 => Self::Close { number, id: id(r)? },
            7 => Self::Closed(number),
            8 => Self::Over(number),
            10 => Self::Wanted(number),
            13 => Self::Missed { after: number, closed: RoundNumber(r.varint()?) },
            14 => Self::WasCut { after: number, missed: Missed::decode(r)? },
            _ => return Err(DecodeError::Malformed("message of a round")),
        })
    }
}
