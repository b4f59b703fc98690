//! The messages with which nodes measure each other's response time. They are sent from feature level 4.

use super::fields::list;
use crate::protocol::codec::{DecodeError, Reader, Write};
use crate::types::{Boot, Mono, NodeId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heartbeat {
    /// A busy sender makes the receiver measure its peers too.
    Ping {
        sent: Mono,
        is_busy: bool,
    },
    Pong(Pong),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pong {
    /// When the ping was sent, on the receiver's clock.
    pub(crate) echo: Mono,
    pub(crate) boot: Boot,
    /// The longest that the sender has waited for its disk in its last interval.
    pub(crate) disk_micros: u64,
    /// The nodes that the sender finds slower than the others.
    pub(crate) suspects: Vec<NodeId>,
}

impl Heartbeat {
    pub(super) const TAG: u8 = 33;

    pub(super) fn encode(&self, out: &mut impl Write) {
        out.put_u8(Self::TAG);
        out.bool(matches!(self, Self::Ping { .. }));
        match self {
            Self::Ping { sent, is_busy } => {
                out.varint(sent.0);
                out.bool(*is_busy);
            }
            Self::Pong(pong) => {
                out.varint(pong.echo.0);
                out.put_u64_le(pong.boot.0);
                out.varint(pong.disk_micros);
                out.varint(pong.suspects.len() as u64);
                pong.suspects.iter().for_each(|node| out.put_u128_le(node.0));
            }
        }
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        if r.bool()? {
            return Ok(Self::Ping { sent: Mono(r.varint()?), is_busy: r.bool()? });
        }
        Ok(Self::Pong(Pong {
            echo: Mono(r.varint()?),
            boot: Boot(r.u64()?),
            disk_micros: r.varint()?,
            suspects: list(r, 16, |r| Ok(NodeId(r.u128()?)))?,
        }))
    }
}
