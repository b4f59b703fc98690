//! The messages with which nodes measure each other's response time.

use coterie_base::{Boot, Mono, NodeId};

use super::fields::{decode_nodes, encode_nodes, list};
use crate::codec::{DecodeError, Reader, Write};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// Starts a measurement. A busy sender makes the receiver measure its peers too.
    Ping { sent: Mono, is_busy: bool, gossip: Option<Box<Gossip>> },
    /// Answers a `Ping`, and reports how fast the sender's disk and peers are.
    Pong(Pong),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pong {
    /// When the ping was sent, on the receiver's clock.
    pub(crate) echo: Mono,
    pub boot: Boot,
    /// The longest that the sender has waited for its disk in its last interval.
    pub(crate) disk_micros: u64,
    /// The nodes that the sender finds slower than the others.
    pub(crate) suspects: Vec<NodeId>,
    pub gossip: Option<Box<Gossip>>,
}

/// What every monitor must learn, although it pings only a few peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// A counter that rises while any member has clients.
    pub activity: u64,
    /// A counter that rises with each announcement that registers are in use. Every member must learn that too, so that
    /// it takes over its partitions before their first request.
    pub(crate) announcements: u64,
    pub reports: Vec<Report>,
}

/// The nodes that one member finds slower than the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub by: NodeId,
    pub version: u64,
    pub(crate) suspects: Vec<NodeId>,
}

impl Heartbeat {
    pub(super) const TAG: u8 = 33;
    pub(super) const GOSSIP_TAG: u8 = 60;

    pub(super) fn encode(&self, out: &mut impl Write) {
        let (Self::Ping { gossip, .. } | Self::Pong(Pong { gossip, .. })) = self;
        match gossip {
            None => out.put_u8(Self::TAG),
            Some(gossip) => {
                out.put_u8(Self::GOSSIP_TAG);
                gossip.encode(out);
            }
        }
        out.bool(matches!(self, Self::Ping { .. }));
        match self {
            Self::Ping { sent, is_busy, .. } => {
                out.varint(sent.0);
                out.bool(*is_busy);
            }
            Self::Pong(pong) => {
                out.varint(pong.echo.0);
                out.put_u64_le(pong.boot.0);
                out.varint(pong.disk_micros);
                encode_nodes(&pong.suspects, out);
            }
        }
    }

    pub(super) fn decode(tag: u8, r: &mut Reader) -> Result<Self, DecodeError> {
        let gossip =
            (tag == Self::GOSSIP_TAG).then(|| Gossip::decode(r).map(Box::new)).transpose()?;
        if r.bool()? {
            return Ok(Self::Ping { sent: Mono(r.varint()?), is_busy: r.bool()?, gossip });
        }
        Ok(Self::Pong(Pong {
            echo: Mono(r.varint()?),
            boot: Boot(r.u64()?),
            disk_micros: r.varint()?,
            suspects: decode_nodes(r)?,
            gossip,
        }))
    }
}

impl Gossip {
    fn encode(&self, out: &mut impl Write) {
        out.varint(self.activity);
        out.varint(self.announcements);
        out.varint(self.reports.len() as u64);
        for report in &self.reports {
            out.put_u128_le(report.by.0);
            out.varint(report.version);
            encode_nodes(&report.suspects, out);
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let report = |r: &mut Reader| {
            Ok(Report { by: NodeId(r.u128()?), version: r.varint()?, suspects: decode_nodes(r)? })
        };
        Ok(Self {
            activity: r.varint()?,
            announcements: r.varint()?,
            reports: list(r, 18, report)?,
        })
    }
}
