//! The client's side of a partial scan, which skips what too few replicas can serve.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use prost::Message as _;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::error::{Error, ErrorKind};
use crate::proto::{ALLOW_PARTIAL, PartialScanPage, ScanResponse};
use crate::sync::lock;

/// The partitions that a scan could not read at its consistency level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gaps {
    /// How many partitions the ring has.
    pub(crate) partitions: u32,
    /// Read from too few replicas, or only in part.
    pub(crate) incomplete: BTreeSet<u32>,
    /// Not read at all.
    pub(crate) missing: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Partial {
    pub(super) gaps: Arc<Mutex<Gaps>>,
    /// Whether the current stream's node knows partial scans. `None` until it has responded.
    is_supported: Option<bool>,
    /// An older node could not reach enough replicas, so the rest is read at ONE.
    has_fallen_back: bool,
    /// The first partition that is not finished.
    position: u32,
}

impl Partial {
    pub(super) fn on_request(&mut self, metadata: &mut MetadataMap) {
        self.is_supported = None;
        metadata.insert(ALLOW_PARTIAL, tonic::metadata::MetadataValue::from_static("true"));
    }

    pub(super) fn on_response(&mut self, metadata: &MetadataMap) {
        self.is_supported = Some(metadata.contains_key(ALLOW_PARTIAL));
    }

    /// Records the page's gaps, and leaves it an ordinary page token.
    pub(super) fn on_page(&mut self, page: &mut ScanResponse) -> Result<(), Status> {
        self.on_progress(&mut page.page_token, page.partitions_done, page.partitions_total)
    }

    /// The same for the fields of a page.
    pub(super) fn on_progress(
        &mut self,
        token: &mut Bytes,
        done: u32,
        total: u32,
    ) -> Result<(), Status> {
        let mut gaps = lock(&self.gaps);
        gaps.partitions = total;
        if self.is_supported == Some(true) {
            let told = PartialScanPage::decode(token.clone())
                .map_err(|error| Status::internal(format!("malformed page token: {error}")))?;
            *token = told.page_token;
            gaps.incomplete.extend(told.incomplete);
            gaps.missing.extend(told.missing);
        }
        if self.has_fallen_back {
            let finished = self.position..done;
            let read: Vec<u32> = finished.filter(|it| !gaps.missing.contains(it)).collect();
            gaps.incomplete.extend(read);
        }
        self.position = done;
        Ok(())
    }

    /// Whether to continue at ONE after this error, which is the best that an older node can do.
    pub(super) fn falls_back(&mut self, error: &Error) -> bool {
        let lacks_replicas =
            error.reason() == "QUORUM_NOT_REACHED" || error.kind() == ErrorKind::Timeout;
        lacks_replicas
            && self.is_supported == Some(false)
            && !std::mem::replace(&mut self.has_fallen_back, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(done: u32, page_token: Vec<u8>) -> ScanResponse {
        let page_token = page_token.into();
        ScanResponse { entries: vec![], page_token, partitions_done: done, partitions_total: 5 }
    }

    #[test]
    fn gaps_are_taken_out_of_the_page_token() {
        let (mut partial, mut metadata) = (Partial::default(), MetadataMap::new());
        partial.on_request(&mut metadata);
        partial.on_response(&metadata);
        let told =
            PartialScanPage { page_token: "next".into(), incomplete: vec![0], missing: vec![2] };
        let mut page = page(3, told.encode_to_vec());
        partial.on_page(&mut page).unwrap();
        assert_eq!(page.page_token, "next");
        let expected = Gaps { partitions: 5, incomplete: [0].into(), missing: [2].into() };
        assert_eq!(*lock(&partial.gaps), expected);
    }

    #[test]
    fn what_an_older_node_serves_at_one_is_incomplete() {
        let timeout = Error::from_status(Status::deadline_exceeded("slow"), "node:1", false);
        let mut partial = Partial::default();
        assert!(!partial.falls_back(&timeout), "no node has responded");
        partial.on_response(&MetadataMap::new());
        partial.on_page(&mut page(2, b"next".to_vec())).unwrap();
        assert!(partial.falls_back(&timeout) && !partial.falls_back(&timeout));
        partial.on_page(&mut page(5, vec![])).unwrap();
        assert_eq!(lock(&partial.gaps).incomplete, [2, 3, 4].into());
    }
}
