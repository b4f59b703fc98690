//! Packets: all that one node sends to another.

use bytes::Bytes;
use coterie_base::{CommitNumber, NodeId, Partition, TraceContext};

use super::fields::option;
use super::wire::{decode_data, encode_data};
use super::{FORMAT, PeerMessage, PlacementTag};
use crate::codec::{DecodeError, Reader, Write};

const CONTROL: u8 = 0;
const DATA: u8 = 1;

/// A message, and what every message says of its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    pub header: Header,
    pub body: Body,
}

/// The sender's state. Workers' messages with equal headers can share a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub from: NodeId,
    pub placement: PlacementTag,
    /// Its highest synced commit.
    pub synced: CommitNumber,
    /// Whether members have confirmed that its disk was not rolled back. Only workers set it.
    pub confirmed: bool,
    pub trace: Option<TraceContext>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// For the control core, in its own encoding.
    Control(Bytes),
    /// For the worker of a partition.
    Data(Partition, PeerMessage),
}

impl Packet {
    /// The partition, unless this is a message of the control core.
    pub fn partition(&self) -> Option<Partition> {
        match self.body {
            Body::Control(_) => None,
            Body::Data(partition, _) => Some(partition),
        }
    }

    pub fn encode(&self, out: &mut impl Write) {
        self.header.encode(out);
        out.put_u8(if self.partition().is_some() { DATA } else { CONTROL });
        self.encode_body(out);
    }

    /// Appends the message alone. A worker's message may follow another with
    /// the same header in this way.
    pub fn encode_body(&self, out: &mut impl Write) {
        match &self.body {
            Body::Control(bytes) => out.put_slice(bytes),
            Body::Data(partition, message) => {
                out.put_u16_le(partition.0);
                encode_data(message, out);
            }
        }
    }

    /// Reads exactly one packet. Byte strings in it share the input's memory.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (packet, rest) = Self::decode_first(bytes)?;
        rest.end().map(|()| packet)
    }

    /// Appends a packet, and the messages that share its header, to `out`. After an error, `out` may
    /// hold some of them.
    pub fn decode_all(bytes: Bytes, out: &mut Vec<Self>) -> Result<(), DecodeError> {
        let (first, mut rest) = Self::decode_first(bytes)?;
        let header = first.header;
        out.push(first);
        while !rest.is_at_end() {
            out.push(Self { header, body: decode_body(&mut rest)? });
        }
        Ok(())
    }

    fn decode_first(bytes: Bytes) -> Result<(Self, Reader), DecodeError> {
        let mut r = Reader::new(bytes);
        let header = Header::decode(&mut r)?;
        let (body, rest) = match r.u8()? {
            CONTROL => (Body::Control(r.rest()), Reader::new(Bytes::new())),
            DATA => (decode_body(&mut r)?, r),
            _ => return Err(DecodeError::Malformed("message")),
        };
        Ok((Self { header, body }, rest))
    }
}

fn decode_body(r: &mut Reader) -> Result<Body, DecodeError> {
    let (partition, tag) = (Partition(r.u16()?), r.u8()?);
    Ok(Body::Data(partition, decode_data(tag, r)?))
}

impl Header {
    fn encode(&self, out: &mut impl Write) {
        out.put_u8(FORMAT);
        out.put_u128_le(self.from.0);
        out.put_u32_le(self.placement.number);
        out.put_u64_le(self.placement.hash);
        out.put_u64_le(self.synced.0);
        out.bool(self.confirmed);
        out.bool(self.trace.is_some());
        if let Some(trace) = self.trace {
            out.put_u128_le(trace.trace);
            out.put_u64_le(trace.span);
            out.put_u8(trace.flags);
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        match r.u8()? {
            FORMAT => {}
            other => return Err(DecodeError::Version(other)),
        }
        Ok(Self {
            from: NodeId(r.u128()?),
            placement: PlacementTag { number: r.u32()?, hash: r.u64()? },
            synced: CommitNumber(r.u64()?),
            confirmed: r.bool()?,
            trace: option(r, |r| {
                Ok(TraceContext { trace: r.u128()?, span: r.u64()?, flags: r.u8()? })
            })?,
        })
    }
}
