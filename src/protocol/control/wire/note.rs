//! Notes: the part of a membership log entry that describes healing or a removal. Entries from before release 0.1.4
//! have none.

use coterie_base::Wall;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::encoding::{decode_option, encode_option, put_u64, short_text};
use crate::codec::{DecodeError, Reader, Write};
use crate::ring::{Member, ZONE_BYTES_MAX};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// On a reaffirmation: the healing policy from now on.
    Policy(Policy),
    /// On a reaffirmation: the member is dead, and the next placement version omits it. It has no
    /// seat if it was leaving anyway.
    Out(Option<Seat>),
    /// On a removal by an operator.
    Forced(Seat),
    /// On the removal of a member that is out, once its partitions have been copied.
    Healed { at: Wall, last_contact: Wall },
    /// On the removal that a member asks for when it has handed off all its data.
    HandedOff,
}

/// When the cluster replaces a dead member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// How long the member must have been silent. Zero turns healing off.
    pub after_ms: u64,
    /// The cluster time at which the last hold ends, or zero.
    pub hold_until: Wall,
}

impl Policy {
    /// Whether this is what `coterie heal --resume` makes of the policy `before`.
    pub(crate) fn resumes(self, before: Self) -> bool {
        self == Self { hold_until: Wall(0), ..before }
    }
}

/// The zone and weight that a member had, for its return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seat {
    zone: String,
    weight: u32,
    /// A hash of its `node.zone` and `node.weight`, if they were known.
    configured: Option<u64>,
}

impl Seat {
    pub(crate) fn new(member: &Member, configured: Option<&Member>) -> Self {
        Self { zone: member.zone.clone(), weight: member.weight, configured: configured.map(hash) }
    }

    /// The member that `node` becomes again, unless its configuration has changed.
    pub fn restore(&self, node: &Member) -> Option<Member> {
        let member =
            || Member { name: node.name.clone(), zone: self.zone.clone(), weight: self.weight };
        self.configured.is_none_or(|before| before == hash(node)).then(member)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(self.zone.as_bytes());
        out.extend_from_slice(&self.weight.to_le_bytes());
        encode_option(self.configured.as_ref(), out, |hash, out| put_u64(out, *hash));
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (zone, weight) = (short_text(r, ZONE_BYTES_MAX)?, r.u32()?);
        Ok(Self { zone, weight, configured: decode_option(r, Reader::u64)? })
    }
}

impl Note {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Policy(policy) => {
                out.push(1);
                put_u64(out, policy.after_ms);
                put_u64(out, policy.hold_until.0);
            }
            Self::Out(seat) => {
                out.push(2);
                encode_option(seat.as_ref(), out, Seat::encode);
            }
            Self::Forced(seat) => {
                out.push(3);
                seat.encode(out);
            }
            Self::Healed { at, last_contact } => {
                out.push(4);
                put_u64(out, at.0);
                put_u64(out, last_contact.0);
            }
            Self::HandedOff => out.push(5),
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.u8()? {
            1 => Self::Policy(Policy { after_ms: r.u64()?, hold_until: Wall(r.u64()?) }),
            2 => Self::Out(decode_option(r, Seat::decode)?),
            3 => Self::Forced(Seat::decode(r)?),
            4 => Self::Healed { at: Wall(r.u64()?), last_contact: Wall(r.u64()?) },
            5 => Self::HandedOff,
            _ => return Err(DecodeError::Malformed("note")),
        })
    }
}

fn hash(node: &Member) -> u64 {
    xxh3_64_with_seed(node.zone.as_bytes(), node.weight.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;
    use crate::control::wire::encoding::whole;

    #[test]
    fn notes_keep_their_stored_encoding() {
        let seat = Seat { zone: "z".into(), weight: 2, configured: Some(3) };
        let (one, two) = ("\x01\0\0\0\0\0\0\0", "\x02\0\0\0\0\0\0\0");
        let seated = "\x01z\x02\0\0\0\x01\x03\0\0\0\0\0\0\0";
        for (note, stored) in [
            (Note::Policy(Policy { after_ms: 1, hold_until: Wall(2) }), format!("\x01{one}{two}")),
            (Note::Out(Some(seat.clone())), format!("\x02\x01{seated}")),
            (Note::Forced(seat), format!("\x03{seated}")),
            (Note::Healed { at: Wall(2), last_contact: Wall(1) }, format!("\x04{two}{one}")),
            (Note::HandedOff, "\x05".to_owned()),
        ] {
            let mut encoded = Vec::new();
            note.encode(&mut encoded);
            assert_eq!(encoded, stored.as_bytes());
            assert_eq!(whole(&stored.into(), Note::decode), Some(note));
        }
    }

    #[test]
    fn a_changed_configuration_takes_precedence_over_the_seat() {
        let configured = fixtures::record(1).descriptor.to_member();
        let applied = Member { weight: 7, ..configured.clone() };
        let seat = Seat::new(&applied, Some(&configured));
        assert_eq!(seat.restore(&configured), Some(applied));
        assert_eq!(seat.restore(&Member { weight: 3, ..configured }), None);
    }
}
