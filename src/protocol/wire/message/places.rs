//! The encodings of claims and places.
//!
//! A *place* is a reservation in the queue of a register, which keeps a connection's commands in order across keys. A
//! *claim* asks the proposer for one.

use coterie_base::{NodeId, Partition};

use super::fields::decode_register_key;
use crate::codec::{DecodeError, Reader, Write};
use crate::model::register::{Access, Claim, Place, PlaceId, Reservation};

pub(super) fn encode_claim(claim: &Claim, out: &mut impl Write) {
    out.put_u8(match claim.access {
        Access::Read => 0,
        Access::Write => 1,
        Access::Replace => 2,
    });
    out.bytes(claim.key.stored().bytes());
}

pub(super) fn decode_claim(r: &mut Reader) -> Result<Claim, DecodeError> {
    let access = match r.u8()? {
        0 => Access::Read,
        1 => Access::Write,
        2 => Access::Replace,
        _ => return Err(DecodeError::Malformed("access")),
    };
    Ok(Claim { key: decode_register_key(r)?, access })
}

pub(super) fn encode_place(place: &Place, out: &mut impl Write) {
    out.put_u128_le(place.proposer.0);
    out.put_u16_le(place.partition.0);
    out.put_u64_le(place.id.0);
}

pub(super) fn decode_place(r: &mut Reader) -> Result<Place, DecodeError> {
    Ok(Place { proposer: NodeId(r.u128()?), partition: Partition(r.u16()?), id: PlaceId(r.u64()?) })
}

pub(super) fn encode_reservation(reservation: &Reservation, out: &mut impl Write) {
    match reservation {
        Reservation::Granted(place) => {
            out.put_u8(0);
            encode_place(place, out);
        }
        Reservation::Busy => out.put_u8(1),
        Reservation::TakingOver => out.put_u8(2),
        Reservation::NoProposer => out.put_u8(3),
    }
}

pub(super) fn decode_reservation(r: &mut Reader) -> Result<Reservation, DecodeError> {
    Ok(match r.u8()? {
        0 => Reservation::Granted(decode_place(r)?),
        1 => Reservation::Busy,
        2 => Reservation::TakingOver,
        3 => Reservation::NoProposer,
        _ => return Err(DecodeError::Malformed("reservation")),
    })
}
