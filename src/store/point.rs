//! Commit points: a commit number with the node's clock, stored in every batch and in the high-water mark.
//!
//! Every batch stores a [`BatchPoint`] under [`COMMIT_KEY`], and each slot of the mark a [`CommitPoint`]. The layout is
//! little-endian: `format (1) ‖ number (8) ‖ clock (8)`, in a batch `‖ synced (8)`, then `crc32 (4)`. The checksum also
//! covers the kind of point, so that the two cannot be confused, and in a batch the directory's [`Secret`].

use bytes::{BufMut, Bytes};
use coterie_base::{CommitNumber, Stamp};
use coterie_protocol::codec::{DecodeError, Reader};

/// The key in `Space::Meta` under which every batch carries its point.
pub const COMMIT_KEY: &[u8] = b"commit";

/// The layouts above.
const FORMAT: u8 = 1;
/// What the checksum of a point in a batch begins with.
const IN_BATCH: &str = "coterie commit";
/// What the checksum of a point in the mark begins with.
const IN_MARK: &str = "coterie mark";

/// Bytes of an encoded [`CommitPoint`].
pub(super) const POINT_BYTES: usize = 21;

/// A random number of the data directory that salts the checksum of a batch's point. Without it, a client's value that
/// looks like a batch could make a torn journal look like lost writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Secret(pub(super) u64);

/// The position of a store's last commit. The default means that nothing was ever committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct CommitPoint {
    /// The newest commit.
    pub number: CommitNumber,
    /// An upper bound of the timestamps that were issued up to that commit.
    pub clock: Stamp,
}

/// The commit point that a batch stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPoint {
    pub point: CommitPoint,
    /// The last synced commit when the batch was written. If the batch survives, that commit must too.
    pub synced: CommitNumber,
}

impl CommitPoint {
    /// The encoding for a slot of the mark.
    pub(super) fn encode(self) -> Bytes {
        seal(self.body(), IN_MARK, None)
    }

    /// Reads a slot of the mark.
    pub(super) fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = unseal(bytes, FORMAT, IN_MARK, None)?;
        let point = Self::read(&mut reader)?;
        reader.end()?;
        Ok(point)
    }

    fn body(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(POINT_BYTES + 8);
        out.put_u8(FORMAT);
        out.put_u64_le(self.number.0);
        out.put_u64_le(self.clock.0);
        out
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { number: CommitNumber(reader.u64()?), clock: Stamp(reader.u64()?) })
    }
}

impl BatchPoint {
    /// The value under [`COMMIT_KEY`].
    pub fn encode(self, secret: Secret) -> Bytes {
        let mut body = self.point.body();
        body.put_u64_le(self.synced.0);
        seal(body, IN_BATCH, Some(secret))
    }

    /// Reads the value under [`COMMIT_KEY`].
    pub(super) fn decode(bytes: &Bytes, secret: Secret) -> Result<Self, DecodeError> {
        let mut reader = unseal(bytes, FORMAT, IN_BATCH, Some(secret))?;
        let point = CommitPoint::read(&mut reader)?;
        let synced = CommitNumber(reader.u64()?);
        reader.end()?;
        Ok(Self { point, synced })
    }
}

/// Appends a checksum that also covers `place`, the name of what the bytes encode.
pub(super) fn seal(mut body: Vec<u8>, place: &str, secret: Option<Secret>) -> Bytes {
    let checksum = checksum(place, secret, &body);
    body.put_u32_le(checksum);
    body.into()
}

/// Verifies the checksum and the format, and returns a reader of the fields.
pub(super) fn unseal(
    bytes: &Bytes,
    format: u8,
    place: &str,
    secret: Option<Secret>,
) -> Result<Reader, DecodeError> {
    let end = bytes.len().checked_sub(4).ok_or(DecodeError::Truncated)?;
    let expected = Reader::new(bytes.slice(end..)).u32()?;
    let body = bytes.slice(..end);
    if checksum(place, secret, &body) != expected {
        return Err(DecodeError::Checksum);
    }
    let mut reader = Reader::new(body);
    match reader.u8()? {
        found if found == format => Ok(reader),
        other => Err(DecodeError::Version(other)),
    }
}

fn checksum(place: &str, secret: Option<Secret>, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(place.as_bytes());
    // The directories of older builds have none.
    if let Some(Secret(secret @ 1..)) = secret {
        hasher.update(&secret.to_le_bytes());
    }
    hasher.update(body);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn point(number: u64, clock: u64) -> CommitPoint {
        CommitPoint { number: CommitNumber(number), clock: Stamp(clock) }
    }

    proptest! {
        #[test]
        fn a_point_decodes_only_as_its_own_kind_and_with_its_own_secret(number: u64, clock: u64, synced: u64) {
            let point = point(number, clock);
            prop_assert_eq!(point.encode().len(), POINT_BYTES);
            prop_assert_eq!(CommitPoint::decode(&point.encode()), Ok(point));
            let batch = BatchPoint { point, synced: CommitNumber(synced) };
            let (secret, other) = (Secret(7), Secret(8));
            let wrong = Err(DecodeError::Checksum);
            prop_assert_eq!(BatchPoint::decode(&batch.encode(secret), secret), Ok(batch));
            prop_assert_eq!(BatchPoint::decode(&batch.encode(other), secret), wrong);
            prop_assert_eq!(BatchPoint::decode(&point.encode(), secret), wrong);
            prop_assert_eq!(CommitPoint::decode(&batch.encode(secret)), Err(DecodeError::Checksum));
        }

        #[test]
        fn a_flipped_bit_is_noticed(number: u64, clock: u64, bit in 0..POINT_BYTES * 8) {
            let mut bytes = point(number, clock).encode().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(CommitPoint::decode(&bytes.into()).is_err());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let bytes = Bytes::from(bytes);
            let _ = CommitPoint::decode(&bytes);
            let _ = BatchPoint::decode(&bytes, Secret(7));
        }
    }
}
