//! The messages that open the forwarding sessions of many lanes at once.

use coterie_base::{Boot, LANES, Mono};

use super::Session;
use super::fields::{decode_time, encode_time, list};
use crate::codec::{DecodeError, Reader, Write};
use crate::model::TimeRange;

/// A set of lanes, one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lanes(u64);

/// Sent to the first of its lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSessions {
    /// The sender's process.
    pub boot: Boot,
    pub lanes: Lanes,
    pub sent: Mono,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions {
    /// When the request was sent, on the receiver's clock.
    pub(crate) echo: Mono,
    /// By lane.
    pub issued: Vec<(u16, Session)>,
    /// The requested lanes that belong to the sender's other workers.
    pub rest: Lanes,
    /// The sender's cluster time.
    pub time: TimeRange,
}

const _: () = assert!(LANES as u32 <= u64::BITS);

impl Lanes {
    pub fn iter(self) -> impl Iterator<Item = u16> {
        (0..LANES).filter(move |lane| self.0 >> lane & 1 == 1)
    }
}

impl FromIterator<u16> for Lanes {
    fn from_iter<T: IntoIterator<Item = u16>>(lanes: T) -> Self {
        Self(lanes.into_iter().fold(0, |bits, lane| bits | 1 << lane))
    }
}

impl OpenSessions {
    pub(super) const TAG: u8 = 61;

    pub(super) fn encode(self, out: &mut impl Write) {
        out.put_u8(Self::TAG);
        out.put_u64_le(self.boot.0);
        out.put_u64_le(self.lanes.0);
        out.varint(self.sent.0);
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { boot: Boot(r.u64()?), lanes: Lanes(r.u64()?), sent: Mono(r.varint()?) })
    }
}

impl Sessions {
    pub(super) const TAG: u8 = 62;

    pub(super) fn encode(&self, out: &mut impl Write) {
        out.put_u8(Self::TAG);
        out.varint(self.issued.len() as u64);
        for (lane, session) in &self.issued {
            out.put_u16_le(*lane);
            out.put_u64_le(session.boot.0);
            out.put_u64_le(session.nonce);
            out.put_u64_le(session.now.0);
        }
        out.put_u64_le(self.rest.0);
        encode_time(self.time, out);
        out.varint(self.echo.0);
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let issued = list(r, 26, |r| {
            let lane = Some(r.u16()?).filter(|lane| *lane < LANES);
            let session = Session { boot: Boot(r.u64()?), nonce: r.u64()?, now: Mono(r.u64()?) };
            Ok((lane.ok_or(DecodeError::Malformed("lane"))?, session))
        })?;
        Ok(Self { issued, rest: Lanes(r.u64()?), time: decode_time(r)?, echo: Mono(r.varint()?) })
    }
}
