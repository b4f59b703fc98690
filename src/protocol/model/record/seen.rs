//! What a reader has seen of a key, and gives back as the context of a write.

use std::ops::Deref;

use super::{Heritage, Record, VersionVector};
use crate::codec::{DecodeError, Reader, Write};

/// The dots that a write supersedes, and what it inherits from those siblings.
///
/// The two parts are encoded separately. A flag announces the second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    dots: VersionVector,
    heritage: Option<Box<Heritage>>,
}

impl Record {
    /// What a reader of this record has seen.
    #[must_use]
    pub fn context(&self) -> Seen {
        Seen { dots: self.seen.clone(), heritage: self.lineage().heritage().map(Box::new) }
    }
}

impl Seen {
    /// The heritage for a write over `base`, unless `base` has seen all of these dots. `base` is then more reliable:
    /// the reader may have seen a late attempt of a delete that was replaced long ago.
    pub(crate) fn heritage_beyond(&self, base: &Record) -> Option<&Heritage> {
        self.heritage.as_deref().filter(|_| !base.seen.covers_all(&self.dots))
    }

    pub(crate) fn has_heritage(&self) -> bool {
        self.heritage.is_some()
    }

    pub(crate) fn heritage_len(&self) -> usize {
        self.heritage.as_deref().map_or(0, Heritage::encoded_len)
    }

    pub(crate) fn encode_heritage(&self, out: &mut impl Write) {
        self.heritage.as_deref().into_iter().for_each(|it| it.encode(out));
    }

    /// Reads the heritage that belongs to `dots`, if the flag has announced one.
    pub(crate) fn decode_heritage(
        dots: VersionVector,
        has_heritage: bool,
        reader: &mut Reader,
    ) -> Result<Self, DecodeError> {
        let heritage = has_heritage.then(|| Heritage::decode(reader).map(Box::new)).transpose()?;
        // A cutoff is the stamp of a write that the reader has seen. A later one would hide future writes.
        if heritage.as_ref().is_some_and(|it| it.cutoffs.latest() > dots.highest()) {
            return Err(DecodeError::Malformed("cutoffs"));
        }
        Ok(Self { dots, heritage })
    }
}

impl From<VersionVector> for Seen {
    fn from(dots: VersionVector) -> Self {
        Self { dots, heritage: None }
    }
}

impl Deref for Seen {
    type Target = VersionVector;

    fn deref(&self) -> &VersionVector {
        &self.dots
    }
}
