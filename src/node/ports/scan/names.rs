//! Reads which keys exist in a range of one partition. It uses the pages of a scan, because replicas can leave the
//! values out of those, but not out of the pages of a query.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{Key, Partition};
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::{
    Consistency, Direction, Failure, RangeQuery, RangeScan, Record, intersection,
};

use crate::ports::node::DataPath;

/// A forward read in progress.
pub(crate) struct Names {
    range: Range<Bytes>,
    /// Its keys are those that have not been read yet.
    query: RangeQuery,
    /// Whether fewer than R replicas will do.
    is_partial: bool,
    has_gap: bool,
}

impl Names {
    /// A page covers about `page_bytes` of stored records.
    pub(crate) fn new(
        partition: Partition,
        range: Range<Bytes>,
        consistency: Consistency,
        page_bytes: u32,
    ) -> Self {
        let scan = RangeScan {
            keys: range.clone(),
            direction: Direction::Forward,
            count_max: u32::MAX,
            bytes_max: page_bytes,
        };
        let query = RangeQuery { partition, scan, consistency, allowance: Allowance::UNLIMITED };
        Self { range, query, is_partial: false, has_gap: false }
    }

    /// Settles for the replicas that answer.
    pub(crate) fn partial(self) -> Self {
        Self { is_partial: true, ..self }
    }

    /// The records of the next page that are neither deleted nor expired. Their values mean nothing.
    pub(crate) async fn next_page(
        &mut self,
        backend: &impl DataPath,
        timeout: Duration,
    ) -> Result<Vec<(Key, Record)>, Failure> {
        if self.rest().is_none() {
            return Ok(Vec::new());
        }
        let mut query = self.query.as_scan();
        query.partial = self.is_partial;
        query.filter.omit_values_above = Some(0);
        let (mut page, agreement) = backend.scan(query, timeout).await?;
        self.has_gap |= !agreement.is_complete();
        match &page.next {
            Some(last) => self.query.scan.skip_through(last),
            None => self.query.scan.keys = Range::default(),
        }
        let now = backend.expiry_time();
        page.entries.retain(|(key, record)| {
            self.range.contains(key.bytes()) && !record.shown(now).is_empty()
        });
        Ok(page.entries)
    }

    /// The keys that have not been read yet, if there are any.
    pub(crate) fn rest(&self) -> Option<Range<Bytes>> {
        Some(intersection(&self.query.scan.keys, &self.range)).filter(|it| !it.is_empty())
    }

    /// Whether too few replicas have served some page.
    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap
    }
}
