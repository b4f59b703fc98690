//! Version vectors: the writes that a record or a context has seen, as the highest stamp of each actor.

use coterie_base::{Actor, Dot, Stamp};
use smallvec::SmallVec;

use crate::codec::{DecodeError, Reader, Write, varint_len};

/// Which dots are known: for each actor, all up to a stamp.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VersionVector {
    /// Most keys are written by no more than their three replicas.
    pub(super) entries: SmallVec<(Actor, Stamp), 3>,
}

impl VersionVector {
    /// The stamp up to which `actor`'s dots are covered.
    #[must_use]
    pub fn of(&self, actor: Actor) -> Option<Stamp> {
        let at = self.entries.binary_search_by_key(&actor, |entry| entry.0).ok()?;
        Some(self.entries[at].1)
    }

    /// Whether `dot` is covered.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.of(dot.actor).is_some_and(|stamp| stamp >= dot.stamp)
    }

    /// Whether everything that `other` covers is covered.
    #[must_use]
    pub fn covers_all(&self, other: &Self) -> bool {
        other.entries.iter().all(|&(actor, stamp)| self.covers(Dot::new(actor, stamp)))
    }

    /// Covers `dot`, and with it everything earlier of its actor.
    pub fn add(&mut self, dot: Dot) {
        match self.entries.binary_search_by_key(&dot.actor, |entry| entry.0) {
            Ok(at) => self.entries[at].1 = self.entries[at].1.max(dot.stamp),
            Err(at) => self.entries.insert(at, (dot.actor, dot.stamp)),
        }
    }

    /// Covers whatever either covered: the pointwise maximum.
    pub fn join(&mut self, other: &Self) {
        for &(actor, stamp) in &other.entries {
            self.add(Dot::new(actor, stamp));
        }
    }

    /// The greatest stamp in it.
    #[must_use]
    pub fn highest(&self) -> Stamp {
        self.entries.iter().map(|entry| entry.1).max().unwrap_or_default()
    }

    /// The entries that `other` does not cover.
    #[must_use]
    pub fn beyond(&self, other: &Self) -> Self {
        let entries = self.entries.iter().copied();
        let beyond = entries.filter(|&(actor, stamp)| !other.covers(Dot::new(actor, stamp)));
        Self { entries: beyond.collect() }
    }

    /// Each actor and the stamp up to which it is covered, sorted by actor.
    #[must_use]
    pub fn entries(&self) -> &[(Actor, Stamp)] {
        &self.entries
    }

    pub fn encoded_len(&self) -> usize {
        varint_len(self.entries.len()) + 16 * self.entries.len()
    }

    pub fn encode(&self, out: &mut impl Write) {
        out.varint(self.entries.len() as u64);
        for &(actor, stamp) in &self.entries {
            out.put_u64_le(actor.0);
            out.put_u64_le(stamp.0);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let count = reader.count(16)?;
        let mut entries = SmallVec::<(Actor, Stamp), 3>::with_capacity(count);
        for _ in 0..count {
            let entry = (Actor(reader.u64()?), Stamp(reader.u64()?));
            // Lookups are binary searches, and the encoding must be canonical.
            if entries.last().is_some_and(|last| last.0 >= entry.0) {
                return Err(DecodeError::Malformed("version vector"));
            }
            entries.push(entry);
        }
        Ok(Self { entries })
    }
}
