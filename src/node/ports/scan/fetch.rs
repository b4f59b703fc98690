//! Reads consecutive pages of one partition ahead of a scan.
//!
//! A fetch reads as many bytes as it has reserved from the node's pool, in bounded pages. Only once it
//! is *due*, as one of the scan's next few, may it read one page more, which can be a huge record. A
//! bounded page that fails is read again then, so that reading ahead never fails a scan.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::Key;
use coterie_protocol::model::register::JournalMark;
use coterie_protocol::model::{Agreement, BOUNDED, Failure, ScanQuery};
use coterie_protocol::step::MergedPage;
use tokio_util::sync::CancellationToken;

use super::error::ScanError;
use crate::ports::admission::memory::Charge;

/// About how many bytes of records a page has without a reservation.
pub(super) const PAGE_BYTES: u32 = 256 << 10;
/// With a larger page, a message could exceed the 4 MiB that gRPC clients accept by default.
const PAGE_BYTES_MAX: u32 = 768 << 10;
/// A fetch ends after a page that took this long, so that the client sees progress.
const SLOW_PAGE: Duration = Duration::from_millis(500);

pub(super) type Read = Result<(MergedPage, Facts), Failure>;

/// What a scan knows of a page, besides its live records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Facts {
    pub(super) agreement: Agreement,
    /// Whether some register has a hash tag. It may be deleted.
    pub(super) has_tags: bool,
    /// The journal, as the page has shown it or as it was read afterwards.
    pub(super) journal: Option<JournalMark>,
    /// Whether a transaction may have run while it was read.
    pub(super) had_transactions: bool,
    /// Whether no register of the rest of the partition depends on another: none has a hash tag, and the partition
    /// has never had a transaction. All of those pages have arrived.
    pub(super) is_unrelated: bool,
    /// Whether the rest of the partition needs no snapshot.
    pub(super) is_one_instant: bool,
}

impl Facts {
    pub(super) fn of(agreement: Agreement) -> Self {
        Self {
            agreement,
            has_tags: false,
            journal: None,
            had_transactions: false,
            is_unrelated: true,
            is_one_instant: true,
        }
    }
}

#[derive(Default)]
pub(super) struct Fetched {
    pub(super) pages: VecDeque<Read>,
    pub(super) bytes: u32,
    pub(super) slowest: Duration,
    /// Whether no page of the partition follows.
    pub(super) is_last: bool,
    reserved: Option<Charge>,
}

/// Returns at least one page, starting with that of `query`. Cancel `due` to make the fetch due.
pub(super) async fn fetch<R: Future<Output = Read>>(
    mut query: ScanQuery,
    reserved: Option<Charge>,
    due: CancellationToken,
    read: impl Fn(ScanQuery) -> R,
) -> Fetched {
    let mut fetched = Fetched { reserved, ..Fetched::default() };
    let room = fetched.reserved.as_ref().map_or(0, Charge::bytes);
    let room = u32::try_from(room).unwrap_or(u32::MAX);
    loop {
        let left = room.saturating_sub(fetched.bytes).min(PAGE_BYTES_MAX);
        if left == 0 {
            due.cancelled().await;
        }
        let (is_due, began) = (due.is_cancelled(), Instant::now());
        let limit = if is_due { left.max(PAGE_BYTES) } else { left };
        // `BOUNDED` is a flag, not a size. It makes a replica decline the page instead of exceeding the limit.
        query.bytes_max = if is_due { limit } else { BOUNDED + limit };
        let result = read(query.clone()).await;
        fetched.slowest = fetched.slowest.max(began.elapsed());
        if !is_due && !result.as_ref().is_ok_and(|it| it.1.agreement.is_complete()) {
            due.cancelled().await;
            continue;
        }
        let page = result.as_ref().ok().map(|(page, _)| page);
        fetched.bytes = fetched.bytes.saturating_add(page.map_or(0, |page| size(page, limit)));
        let next = result.as_ref().ok().and_then(|it| it.0.next.clone());
        fetched.pages.push_back(result);
        let has_enough = (is_due && fetched.bytes >= room) || fetched.slowest > SLOW_PAGE;
        match next_page(next, &query.after, &query.filter.prefix) {
            Ok(Some(after)) if room > 0 && !has_enough => query.after = after,
            next => return Fetched { is_last: matches!(next, Ok(None)), ..fetched },
        }
    }
}

/// Where the next page of a partition starts, given the `next` of the page that followed `after`.
/// `None` if the partition has no further key with the prefix.
pub(super) fn next_page(
    next: Option<Key>,
    after: &[u8],
    prefix: &[u8],
) -> Result<Option<Bytes>, ScanError> {
    let Some(next) = next.map(|next| next.bytes().clone()) else { return Ok(None) };
    if *next <= *after {
        return Err(ScanError::defect("a scan page made no progress"));
    }
    Ok((*next < *prefix || next.starts_with(prefix)).then_some(next))
}

/// A page that is not the last was full, even if its values were left out.
fn size(page: &MergedPage, limit: u32) -> u32 {
    let sizes = page.entries.iter().map(|(key, it)| key.bytes().len() + it.encoded_len_max());
    let bytes = u32::try_from(sizes.sum::<usize>()).unwrap_or(u32::MAX);
    if page.next.is_some() { bytes.max(limit) } else { bytes }
}

#[cfg(test)]
mod tests {
    use coterie_base::Partition;
    use coterie_protocol::model::{Consistency, Reason, ScanFilter, bound_of};
    use futures_util::FutureExt as _;

    use super::*;
    use crate::ports::admission::memory::{Need, Pool};

    #[test]
    fn a_huge_record_is_read_only_once_its_fetch_is_due() {
        let read = |query: ScanQuery| {
            let is_declined = bound_of(query.bytes_max).is_some();
            let page =
                (!is_declined).then(|| (MergedPage::default(), Facts::of(Agreement::Unanimous)));
            std::future::ready(page.ok_or_else(|| Failure::before(Reason::QuorumNotReached)))
        };
        let (partition, after, filter) = (Partition(0), Bytes::new(), ScanFilter::default());
        let (consistency, partial) = (Consistency::Quorum, false);
        let query = ScanQuery { partition, after, bytes_max: 0, consistency, partial, filter };
        let (pool, due) = (Pool::new(1 << 20, 0), CancellationToken::new());
        let reserved = Charge::try_new(&pool, 16 << 10, Need::Optional);
        let mut running = Box::pin(fetch(query, reserved, due.clone(), read));
        assert!(running.as_mut().now_or_never().is_none());
        due.cancel();
        assert_eq!(
            running.now_or_never().unwrap().pages,
            [Ok((MergedPage::default(), Facts::of(Agreement::Unanimous)))]
        );
    }
}
