//! What a reader has seen of a key, and gives back as the context of a write.

use std::ops::Deref;

use super::cutoff::Cutoffs;
use super::{Record, VersionVector};
use crate::protocol::wire::codec::{DecodeError, Reader, Write};

/// The dots that a write supersedes, and the [cutoffs](super::cutoff) of those siblings. The write's
/// coordinator may never receive the siblings, and must inherit their cutoffs all the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    dots: VersionVector,
    cutoffs: Cutoffs,
}

impl Record {
    /// What a reader of this record has seen.
    #[must_use]
    pub fn context(&self) -> Seen {
        let lineage = self.lineage();
        Seen { dots: self.seen.clone(), cutoffs: lineage.cutoffs_of(&lineage.unreplaced()) }
    }
}

impl Seen {
    /// The cutoffs that a write over `base` cannot inherit from it. If `base` has seen as much, it
    /// knows better: the reader may have met a late attempt of a delete that was long replaced.
    pub(crate) fn cutoffs_beyond(&self, base: &Record) -> Cutoffs {
        if base.seen.covers_all(&self.dots) { Cutoffs::NONE } else { self.cutoffs }
    }

    /// An encoding announces them in a flag, which is never set below feature level 8.
    pub(crate) fn has_cutoffs(&self) -> bool {
        self.cutoffs != Cutoffs::NONE
    }

    pub(crate) fn cutoffs_len(&self) -> usize {
        self.cutoffs.encoded_len()
    }

    /// Writes nothing if it has none.
    pub(crate) fn encode_cutoffs(&self, out: &mut impl Write) {
        if self.has_cutoffs() {
            self.cutoffs.encode(out);
        }
    }

    /// Reads the cutoffs that belong to `dots`, if a flag has announced any.
    pub(crate) fn decode_cutoffs(
        dots: VersionVector,
        has_cutoffs: bool,
        reader: &mut Reader,
    ) -> Result<Self, DecodeError> {
        let cutoffs = if has_cutoffs { Cutoffs::decode(reader)? } else { Cutoffs::NONE };
        let seen = Self { dots, cutoffs };
        (seen.has_cutoffs() == has_cutoffs && cutoffs.latest() <= seen.highest())
            .then_some(seen)
            .ok_or(DecodeError::Malformed("cutoffs"))
    }
}

impl From<VersionVector> for Seen {
    fn from(dots: VersionVector) -> Self {
        Self { dots, cutoffs: Cutoffs::NONE }
    }
}

impl Deref for Seen {
    type Target = VersionVector;

    fn deref(&self) -> &VersionVector {
        &self.dots
    }
}
