//! Entries of the membership log, and the Paxos messages that decide them.

use coterie_base::{NodeId, NodeName};

use super::encoding::{decode_name, decode_option, decode_tag, encode_option, encode_tag, put_u64};
use super::note::{Note, Policy};
use crate::codec::{DecodeError, Reader, Write};
use crate::wire::PlacementTag;

/// The most entries in a message.
pub(crate) const ADMISSIONS_MAX: usize = 4096;
/// The entries in a page of a longer log: at most 60 KiB.
pub(crate) const ADMISSIONS_PAGE: usize = 256;
/// Set in the encoded number of an entry that ends with a note.
const HAS_NOTE: u64 = 1 << 63;

/// The node ID of a name that has none.
pub(crate) const NOBODY: NodeId = NodeId(0);

/// An entry of the membership log. It gives a name a node ID, removes the name, or reaffirms its ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// From 1.
    pub number: u64,
    pub name: NodeName,
    /// The node ID that the name has from now on, or [`NOBODY`].
    pub id: NodeId,
    /// The node ID that it had, or [`NOBODY`]; it is fenced, unless it is the same.
    pub(crate) predecessor: NodeId,
    pub note: Option<Note>,
}

impl Admission {
    pub fn removes(&self) -> bool {
        self.id == NOBODY
    }

    /// Whether the name had no node ID before.
    pub(crate) fn enters(&self) -> bool {
        self.predecessor == NOBODY
    }

    /// Whether the name keeps its node ID. Such an entry only decides its number, or carries a note.
    pub(crate) fn reaffirms(&self) -> bool {
        self.id == self.predecessor
    }

    /// Whether healing moves the member's partitions to others. It keeps its node ID.
    pub(crate) fn takes_out(&self) -> bool {
        matches!(self.note, Some(Note::Out(_)))
    }

    /// The line that the node with ID `me` logs.
    pub fn describe(&self, me: NodeId) -> String {
        let Self { number, name, id, predecessor, note } = self;
        let change = format!("(membership change {number})");
        match note {
            Some(Note::Policy(Policy { after_ms: 0, .. })) => format!("healing is off {change}"),
            Some(Note::Policy(Policy { after_ms, hold_until })) => {
                let hold = if hold_until.0 > 0 { ", but not during the hold" } else { "" };
                format!("a member that is down for {} s is removed{hold} {change}", after_ms / 1000)
            }
            Some(Note::Out(_)) => {
                format!(
                    "{name} has been down for too long, so its partitions move to other members {change}"
                )
            }
            _ if self.removes() => {
                format!("{name} was removed {change}; its node ID {predecessor} is fenced")
            }
            _ if self.enters() => format!("{name} was admitted with node ID {id} {change}"),
            _ if self.reaffirms() => format!("{name} keeps node ID {id} {change}"),
            _ if *id == me => format!(
                "this node is now {name} {change}; the old ID {predecessor} is fenced; it accepts \
                 writes, and serves reads of each partition once that is rebuilt"
            ),
            _ => format!("{name} now has node ID {id}; the old ID {predecessor} is fenced"),
        }
    }
}

/// A Paxos ballot. None is used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Ballot {
    pub round: u64,
    /// The boot of the proposing process, which makes the ballot unique.
    pub boot: u64,
}

/// A Paxos prepare or accept request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub ballot: Ballot,
    pub(crate) admission: Admission,
    /// False for a prepare, and true for an accept.
    pub(crate) accept: bool,
    /// The newest placement version that the proposer knows.
    pub newest: PlacementTag,
    /// For a removal: an operator has recently asked the proposer to force it, whoever proposed it first.
    /// For a step that takes a member out: the proposer could not rule out that it was chosen.
    pub(crate) commanded: bool,
}

/// A member's answer to a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimVerdict {
    pub number: u64,
    pub ballot: Ballot,
    pub(crate) ruling: Ruling,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    /// The acceptor refuses lower ballots from now on. This is its last vote.
    Promised(Option<(Ballot, Admission)>),
    /// It has voted for the admission.
    Accepted,
    /// It has promised this higher ballot.
    Outbid(Ballot),
    /// A veto: it has recently heard from this node ID, which the admission would displace.
    Lives(NodeId),
    /// A veto: the name to remove is a ring member, and no operator has requested that.
    IsMember,
    /// It cannot vote yet, for example because it is unconfirmed or lacks the previous admission.
    NotYet,
}

impl Ruling {
    /// Whether it binds the acceptor, and so must be durable before it is sent.
    pub(crate) fn is_vote(&self) -> bool {
        match self {
            Self::Promised(_) | Self::Accepted => true,
            Self::Outbid(_) | Self::Lives(_) | Self::IsMember | Self::NotYet => false,
        }
    }
}

impl Admission {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, if self.note.is_some() { self.number | HAS_NOTE } else { self.number });
        out.bytes(self.name.as_str().as_bytes());
        out.extend_from_slice(&self.id.0.to_le_bytes());
        out.extend_from_slice(&self.predecessor.0.to_le_bytes());
        if let Some(note) = &self.note {
            note.encode(out);
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let number = r.u64()?;
        Ok(Self {
            number: number & !HAS_NOTE,
            name: decode_name(r)?,
            id: NodeId(r.u128()?),
            predecessor: NodeId(r.u128()?),
            note: (number & HAS_NOTE != 0).then(|| Note::decode(r)).transpose()?,
        })
    }
}

impl Ballot {
    pub fn encode(self, out: &mut Vec<u8>) {
        put_u64(out, self.round);
        put_u64(out, self.boot);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { round: r.u64()?, boot: r.u64()? })
    }
}

pub(crate) fn encode_voted(voted: Option<&(Ballot, Admission)>, out: &mut Vec<u8>) {
    encode_option(voted, out, |(ballot, admission), out| {
        ballot.encode(out);
        admission.encode(out);
    });
}

pub(crate) fn decode_voted(r: &mut Reader) -> Result<Option<(Ballot, Admission)>, DecodeError> {
    decode_option(r, |r| Ok((Ballot::decode(r)?, Admission::decode(r)?)))
}

impl Claim {
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.ballot.encode(out);
        self.admission.encode(out);
        out.bool(self.accept);
        encode_tag(self.newest, out);
        out.bool(self.commanded);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (ballot, admission) = (Ballot::decode(r)?, Admission::decode(r)?);
        let (accept, newest) = (r.bool()?, decode_tag(r)?);
        Ok(Self { ballot, admission, accept, newest, commanded: r.bool()? })
    }
}

impl ClaimVerdict {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.number);
        self.ballot.encode(out);
        match &self.ruling {
            Ruling::Promised(voted) => {
                out.push(1);
                encode_voted(voted.as_ref(), out);
            }
            Ruling::Accepted => out.push(2),
            Ruling::Outbid(ballot) => {
                out.push(3);
                ballot.encode(out);
            }
            Ruling::Lives(id) => {
                out.push(4);
                out.extend_from_slice(&id.0.to_le_bytes());
            }
            Ruling::NotYet => out.push(5),
            Ruling::IsMember => out.push(6),
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (number, ballot) = (r.u64()?, Ballot::decode(r)?);
        let ruling = match r.u8()? {
            1 => Ruling::Promised(decode_voted(r)?),
            2 => Ruling::Accepted,
            3 => Ruling::Outbid(Ballot::decode(r)?),
            4 => Ruling::Lives(NodeId(r.u128()?)),
            5 => Ruling::NotYet,
            6 => Ruling::IsMember,
            _ => return Err(DecodeError::Malformed("ruling")),
        };
        Ok(Self { number, ballot, ruling })
    }
}
