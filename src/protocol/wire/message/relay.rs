//! The steps of GC rounds for members that do not replicate the partition. They travel in batches,
//! through a relay.
//!
//! ```text
//!   driver ── Ask{members} ─────────▶ relay ── Request ──▶ each member
//!   driver ◀─ Confirmed{members} ──── relay ◀─ Confirm ─── each member
//! ```
//!
//! The *driver* is the replica that runs the round. A round removes a *cut*, a list of records. These members remove
//! nothing, so they get only its hash, the `CutId`. `round` shows the steps.

use coterie_base::{LANES, NodeId, Partition, RoundNumber};

use super::PlacementTag;
use super::fields::{decode_nodes, encode_nodes, list};
use crate::codec::{DecodeError, Reader, Write};
use crate::model::rounds::CutId;

/// The fewest bytes that an entry takes.
const ENTRY_BYTES_MIN: usize = 51;

/// All that one worker has for another at the moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcBatch {
    /// The sender's number of workers, which decides what may share a batch to it.
    pub workers: usize,
    pub entries: Vec<GcEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcEntry {
    pub hop: Hop,
    pub request: GcRequest,
    /// Those that are asked, or have confirmed. Empty between the relay and a member.
    pub members: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hop {
    Ask = 0,
    Request = 1,
    Confirm = 2,
    Confirmed = 3,
}

/// A driver's request. It makes all four hops unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GcRequest {
    pub driver: NodeId,
    /// The driver's newest placement version.
    pub placement: PlacementTag,
    /// Whether other members have confirmed that the driver's disk was not rolled back. If not, a member without GC
    /// state ignores the request, because it could learn an outdated state from it.
    pub is_trusted: bool,
    pub partition: Partition,
    pub number: RoundNumber,
    pub id: CutId,
    pub step: GcStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GcStep {
    /// With the last round that the driver has closed.
    Open(RoundNumber),
    Drain,
    Close,
}

impl GcBatch {
    pub(super) const TAG: u8 = 53;

    pub(super) fn encode(&self, out: &mut impl Write) {
        out.put_u8(Self::TAG);
        out.varint(self.workers as u64);
        out.varint(self.entries.len() as u64);
        for GcEntry { hop, request, members } in &self.entries {
            out.put_u8(*hop as u8);
            request.encode(out);
            encode_nodes(members, out);
        }
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let workers = u16::try_from(r.varint()?).ok();
        let workers = workers.filter(|it| it.is_power_of_two() && *it <= LANES);
        let workers = workers.ok_or(DecodeError::Malformed("number of workers"))?.into();
        let entries = list(r, ENTRY_BYTES_MIN, |r| {
            let hops = [Hop::Ask, Hop::Request, Hop::Confirm, Hop::Confirmed];
            let hop = *hops.get(usize::from(r.u8()?)).ok_or(DecodeError::Malformed("hop"))?;
            let request = GcRequest::decode(r)?;
            Ok(GcEntry { hop, request, members: decode_nodes(r)? })
        })?;
        Ok(Self { workers, entries })
    }
}

impl GcRequest {
    fn encode(&self, out: &mut impl Write) {
        out.put_u128_le(self.driver.0);
        out.put_u32_le(self.placement.number);
        out.put_u64_le(self.placement.hash);
        out.bool(self.is_trusted);
        out.put_u16_le(self.partition.0);
        out.varint(self.number.0);
        out.put_u128_le(self.id.0);
        match self.step {
            GcStep::Open(closed) => {
                out.put_u8(0);
                out.varint(closed.0);
            }
            GcStep::Drain => out.put_u8(1),
            GcStep::Close => out.put_u8(2),
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            driver: NodeId(r.u128()?),
            placement: PlacementTag { number: r.u32()?, hash: r.u64()? },
            is_trusted: r.bool()?,
            partition: Partition(r.u16()?),
            number: RoundNumber(r.varint()?),
            id: CutId(r.u128()?),
            step: match r.u8()? {
                0 => GcStep::Open(RoundNumber(r.varint()?)),
                1 => GcStep::Drain,
                2 => GcStep::Close,
                _ => return Err(DecodeError::Malformed("step of a round")),
            },
        })
    }
}
