//! Lists the names of the partitions that the name indexes do not cover, by reading their records.
//!
//! That is needed while the indexes are built after an upgrade, and when too few replicas answer. In the second case
//! the read fails, and names them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::{Key, Partition};
use coterie_protocol::model::{Listing, Name, NamePage, ProbeQuery, RangeScan, is_listed};
use coterie_protocol::step::MergedPage;
use futures_util::future::ready;
use futures_util::{StreamExt as _, stream};
use tonic::Status;

use super::error::ScanError;
use super::pager::Selection;
use crate::ports::admission::memory::{Account, Charge, ChargeStage, Need, Pool};
use crate::ports::error;
use crate::ports::node::DataPath;

/// The records that are read ahead in all partitions together, and the bounds for each.
const AHEAD: usize = 32 << 10;
const AHEAD_EACH: (usize, usize) = (8, 1024);
const PAGE_BYTES: u32 = 32 << 10;
/// Reads at a time.
const READS: usize = 64;
/// No read starts after this time, so that the client sees progress.
const SLICE: Duration = Duration::from_millis(250);
/// Fewer partitions cost less to read than to probe.
const PROBED_MIN: usize = 64;

/// The names that have been read ahead.
pub(super) struct Unindexed {
    pages: BTreeMap<Partition, NamePage>,
    is_probed: bool,
    charge: Charge,
    /// The reads since it last returned a page.
    pub(super) preparing: usize,
}

impl Unindexed {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        let charge = Charge::new(Account::of_node(pool), ChargeStage::Running);
        Self { pages: BTreeMap::new(), is_probed: false, charge, preparing: 0 }
    }

    /// The first names of `scan` in all partitions, given its listing. `None` if it needs more time.
    pub(super) async fn complete(
        &mut self,
        listing: Listing,
        scan: &RangeScan,
        selection: &Selection,
        backend: &impl DataPath,
    ) -> Result<Option<NamePage>, Status> {
        let all = (0..selection.partitions).map(|it| selection.stored(Partition(it)));
        let missing: Vec<Partition> = all.filter(|&it| !listing.covered.contains(it)).collect();
        if missing.is_empty() {
            self.preparing = 0;
            return Ok(Some(listing.page));
        }
        if missing.len() >= PROBED_MIN && !std::mem::replace(&mut self.is_probed, true) {
            self.probe(selection, backend).await;
        }
        let (reads, began) = (self.reads(&missing, scan), Instant::now());
        let read = async |(partition, scan)| {
            let Selection { consistency, timeout, .. } = *selection;
            (partition, backend.range(partition, scan, consistency, timeout).await)
        };
        let in_time = stream::iter(reads).take_while(|_| ready(began.elapsed() < SLICE));
        let (mut results, mut bytes) = (in_time.map(read).buffer_unordered(READS), self.bytes());
        while let Some((partition, result)) = results.next().await {
            let page = result.map_err(|failure| ScanError::unread(backend, &failure))?;
            bytes += self.append(partition, page);
            if !self.charge.try_resize(bytes, Need::Lasting) {
                return Err(error::no_memory(backend.pool()));
            }
            self.preparing += 1;
        }
        if !missing.iter().all(|partition| self.is_ahead(*partition, scan)) {
            return Ok(None);
        }
        self.preparing = 0;
        let pages = missing.iter().map(|partition| &self.pages[partition]);
        Ok(Some(NamePage::merge(pages.chain([&listing.page]), scan)))
    }

    /// Whether a partition has been read beyond the position of the scan.
    fn is_ahead(&self, partition: Partition, scan: &RangeScan) -> bool {
        let page = self.pages.get(&partition);
        page.is_some_and(|it| it.end.as_ref().is_none_or(|end| scan.keys.contains(end.bytes())))
    }

    async fn probe(&mut self, selection: &Selection, backend: &impl DataPath) {
        let Selection { consistency, timeout, ref prefix, .. } = *selection;
        let [start, end] = [0, selection.partitions].map(|it| selection.stored(Partition(it)).0);
        if !prefix.is_empty() {
            let query = ProbeQuery { partitions: start..end, prefix: prefix.clone(), consistency };
            let empty = backend.empty_partitions(query, timeout / 4).await;
            self.pages.extend(empty.into_iter().map(|it| (it, NamePage::default())));
        }
    }

    /// Drops the names that the scan has passed, and returns the reads for the partitions that have few left.
    /// Those that the scan waits for come first.
    fn reads(&mut self, missing: &[Partition], scan: &RangeScan) -> Vec<(Partition, RangeScan)> {
        let is_open = |it: &&Partition| self.pages.get(it).is_none_or(|page| page.end.is_some());
        let count = AHEAD / missing.iter().filter(is_open).count().max(1);
        let count = count.clamp(AHEAD_EACH.0, AHEAD_EACH.1);
        let count_max = u32::try_from(count).unwrap_or(u32::MAX);
        let mut reads = Vec::new();
        for &partition in missing {
            let mut next = RangeScan { count_max, bytes_max: PAGE_BYTES, ..scan.clone() };
            if let Some(page) = self.pages.get_mut(&partition) {
                page.names.retain(|name| scan.keys.contains(name.key.bytes()));
                let Some(end) = page.end.as_ref().filter(|_| page.names.len() <= count / 2) else {
                    continue;
                };
                if scan.keys.contains(end.bytes()) {
                    next.skip_through(end);
                }
            }
            if next.keys.is_empty() {
                self.pages.entry(partition).or_default().end = None;
            } else {
                reads.push((partition, next));
            }
        }
        let (later, first): (Vec<_>, Vec<_>) =
            reads.into_iter().partition(|it| self.is_ahead(it.0, scan));
        [first, later].concat()
    }

    /// Returns the bytes that it has added.
    fn append(&mut self, partition: Partition, read: MergedPage) -> usize {
        // A key shares the memory of its whole page.
        let copy = |key: &Key| {
            Key::new(Bytes::copy_from_slice(key.bytes())).unwrap_or_else(|_| key.clone())
        };
        let listed = read.entries.iter().filter(|(key, record)| is_listed(partition, key, record));
        let page = self.pages.entry(partition).or_default();
        let before = page.names.len();
        page.names.extend(listed.map(|(key, _)| Name { key: copy(key), partition }));
        page.end = read.next.as_ref().map(copy);
        page.names[before..].iter().map(size).sum()
    }

    fn bytes(&self) -> usize {
        self.pages.values().flat_map(|page| &page.names).map(size).sum()
    }
}

fn size(name: &Name) -> usize {
    size_of::<Name>() + name.key.bytes().len()
}
