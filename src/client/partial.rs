//! The client's side of a partial scan, which skips what too few replicas can serve.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_proto::{ALLOW_PARTIAL, PartialScanPage};
use prost::Message as _;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

/// The partitions that a scan could not read at its consistency level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Gaps {
    /// How many partitions the ring has.
    pub partitions: u32,
    /// Read from too few replicas, or only in part.
    pub incomplete: BTreeSet<u32>,
    /// Not read at all.
    pub missing: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Partial {
    pub(super) gaps: Arc<Mutex<Gaps>>,
}

impl Partial {
    /// Makes a scan request partial.
    pub(super) fn request(metadata: &mut MetadataMap) {
        metadata.insert(ALLOW_PARTIAL, MetadataValue::from_static("true"));
    }

    /// Fails unless the node has confirmed the request. Otherwise its page tokens would be ordinary ones, without the
    /// wrapper that lists the gaps.
    pub(super) fn check_response(metadata: &MetadataMap) -> Result<(), Status> {
        if metadata.contains_key(ALLOW_PARTIAL) {
            return Ok(());
        }
        Err(Status::failed_precondition("the node did not confirm the partial scan"))
    }

    /// Records the gaps in a page's token, and leaves an ordinary token.
    pub(super) fn on_page(&self, token: &mut Bytes, partitions: u32) -> Result<(), Status> {
        let told = PartialScanPage::decode(token.clone())
            .map_err(|error| Status::internal(format!("malformed page token: {error}")))?;
        *token = told.page_token;
        let mut gaps = lock(&self.gaps);
        gaps.partitions = partitions;
        gaps.incomplete.extend(told.incomplete);
        gaps.missing.extend(told.missing);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_taken_out_of_the_page_token() {
        let told =
            PartialScanPage { page_token: "next".into(), incomplete: vec![0], missing: vec![2] };
        let (partial, mut token) = (Partial::default(), told.encode_to_vec().into());
        partial.on_page(&mut token, 5).unwrap();
        assert_eq!(token, "next");
        let expected = Gaps { partitions: 5, incomplete: [0].into(), missing: [2].into() };
        assert_eq!(*lock(&partial.gaps), expected);
    }

    #[test]
    fn a_node_must_confirm_a_partial_scan() {
        let mut metadata = MetadataMap::new();
        assert!(Partial::check_response(&metadata).is_err());
        Partial::request(&mut metadata);
        assert!(Partial::check_response(&metadata).is_ok());
    }
}
