//! What nodes store and send about feature levels.

use crate::codec::{DecodeError, Reader};
use crate::wire::FeatureLevel;

/// The highest level for which a node has taken each step: `prepared ≥ committed ≥ active`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steps {
    pub(crate) prepared: FeatureLevel,
    pub committed: FeatureLevel,
    pub active: FeatureLevel,
}

/// What a process says about its own feature levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The highest level of its build.
    pub supported: FeatureLevel,
    /// The highest level that its configuration allows.
    pub offered: FeatureLevel,
    pub steps: Steps,
}

/// What a committed node requires of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requirement {
    pub(crate) level: FeatureLevel,
    /// The format version of message envelopes.
    pub(crate) envelope: u8,
}

impl Steps {
    pub(crate) const NONE: Self = Self::activated(FeatureLevel(0));

    pub(crate) const fn activated(level: FeatureLevel) -> Self {
        Self { prepared: level, committed: level, active: level }
    }

    /// The steps that either has taken.
    pub fn join(self, other: Self) -> Self {
        self.combine(other, Ord::max)
    }

    /// The steps that both have taken.
    pub(crate) fn meet(self, other: Self) -> Self {
        self.combine(other, Ord::min)
    }

    fn combine(self, other: Self, pick: fn(FeatureLevel, FeatureLevel) -> FeatureLevel) -> Self {
        Self {
            prepared: pick(self.prepared, other.prepared),
            committed: pick(self.committed, other.committed),
            active: pick(self.active, other.active),
        }
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        for level in [self.prepared, self.committed, self.active] {
            encode_level(level, out);
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (prepared, committed, active) = (decode_level(r)?, decode_level(r)?, decode_level(r)?);
        if prepared < committed || committed < active {
            return Err(DecodeError::Malformed("feature level"));
        }
        Ok(Self { prepared, committed, active })
    }
}

impl Announcement {
    pub fn encode(self, out: &mut Vec<u8>) {
        encode_level(self.supported, out);
        encode_level(self.offered, out);
        self.steps.encode(out);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (supported, offered) = (decode_level(r)?, decode_level(r)?);
        Ok(Self { supported, offered, steps: Steps::decode(r)? })
    }
}

impl Requirement {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        encode_level(self.level, out);
        out.push(self.envelope);
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { level: decode_level(r)?, envelope: r.u8()? })
    }
}

fn encode_level(level: FeatureLevel, out: &mut Vec<u8>) {
    out.extend_from_slice(&level.0.to_le_bytes());
}

fn decode_level(r: &mut Reader) -> Result<FeatureLevel, DecodeError> {
    r.u16().map(FeatureLevel)
}
