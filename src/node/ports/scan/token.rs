//! Page tokens, which say where a scan or a query continues. They stay valid for as long as the cluster exists,
//! through restarts and on any node.

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{ClusterId, KEY_BYTES_MAX, Partition};
use coterie_protocol::codec;
use coterie_protocol::codec::{Checked, DecodeError, Reader, Write};
use coterie_protocol::model::register::SnapshotId;

/// Format 1 did not name the prefix.
const FORMAT: u8 = 2;
/// The same, followed by a snapshot.
const FORMAT_WITH_SNAPSHOT: u8 = 3;

/// Where a walk goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PageToken {
    pub(crate) cluster: ClusterId,
    /// A hash of what the scan or query selects: its prefix, range and direction. The token is valid only with those.
    pub(crate) prefix: u64,
    pub(crate) partition: Partition,
    /// The scan continues after this key, or at the start of the partition if it is empty.
    pub(crate) after: Bytes,
    /// The instant at which the rest of the partition is read.
    pub(crate) snapshot: Option<SnapshotId>,
}

/// Why a token is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    #[error(
        "the token is damaged or was not issued by Coterie; pass the page_token back unchanged"
    )]
    Malformed(#[from] DecodeError),
    #[error("the token is from another cluster ({0}); restart the scan")]
    ForeignCluster(ClusterId),
    #[error(
        "the token is from a scan with another prefix, range or order; use the same ones, or restart the scan"
    )]
    ForeignPrefix,
}

/// What a token says of its walk's prefix.
pub(crate) fn prefix_hash(prefix: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(prefix)
}

impl PageToken {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(32 + self.after.len());
        out.put_u8(if self.snapshot.is_some() { FORMAT_WITH_SNAPSHOT } else { FORMAT });
        out.put_u128_le(self.cluster.0);
        out.put_u64_le(self.prefix);
        out.put_u16_le(self.partition.0);
        out.bytes(&self.after);
        self.snapshot.iter().for_each(|id| id.encode(&mut out));
        out.put_crc();
        out.freeze()
    }

    pub(crate) fn decode(
        bytes: Bytes,
        cluster: ClusterId,
        prefix: u64,
        partitions: u16,
    ) -> Result<Self, TokenError> {
        let token = Self::decode_body(codec::checked(bytes)?)?;
        if token.cluster != cluster {
            return Err(TokenError::ForeignCluster(token.cluster));
        }
        if token.prefix != prefix {
            return Err(TokenError::ForeignPrefix);
        }
        if token.partition.0 >= partitions || token.after.len() > KEY_BYTES_MAX {
            return Err(DecodeError::Malformed("page token").into());
        }
        Ok(token)
    }

    fn decode_body(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let has_snapshot = match reader.u8()? {
            FORMAT => false,
            FORMAT_WITH_SNAPSHOT => true,
            other => return Err(DecodeError::Version(other)),
        };
        let cluster = ClusterId(reader.u128()?);
        let prefix = reader.u64()?;
        let partition = Partition(reader.u16()?);
        let after = reader.bytes()?;
        let snapshot = has_snapshot.then(|| SnapshotId::decode(&mut reader)).transpose()?;
        reader.end()?;
        Ok(Self { cluster, prefix, partition, after, snapshot })
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::Stamp;
    use proptest::prelude::*;

    use super::*;

    fn token() -> PageToken {
        let after = Bytes::from_static(b"key");
        PageToken {
            cluster: ClusterId(7),
            prefix: prefix_hash(b"k"),
            partition: Partition(9),
            after,
            snapshot: Some(SnapshotId { stamp: Stamp(300), ..SnapshotId::default() }),
        }
    }

    #[test]
    fn a_token_comes_back_and_only_in_its_cluster_and_for_its_prefix() {
        let (bytes, prefix) = (token().encode(), prefix_hash(b"k"));
        assert_eq!(PageToken::decode(bytes.clone(), ClusterId(7), prefix, 10), Ok(token()));
        let foreign = PageToken::decode(bytes.clone(), ClusterId(8), prefix, 10);
        assert_eq!(foreign, Err(TokenError::ForeignCluster(ClusterId(7))));
        for other in ["", "ke", "other"] {
            let other = prefix_hash(other.as_bytes());
            let foreign = PageToken::decode(bytes.clone(), ClusterId(7), other, 10);
            assert_eq!(foreign, Err(TokenError::ForeignPrefix));
        }
        assert!(PageToken::decode(bytes, ClusterId(7), prefix, 9).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_and_damaged_tokens_are_refused(
            input: Vec<u8>, at: prop::sample::Index, bit in 0..8u8,
        ) {
            let prefix = prefix_hash(b"k");
            prop_assert!(PageToken::decode(input.into(), ClusterId(7), prefix, 10).is_err());
            let mut bytes = token().encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(PageToken::decode(bytes.into(), ClusterId(7), prefix, 10).is_err());
        }
    }
}
