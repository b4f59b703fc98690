//! Copies a running cluster into a backup, with a quorum scan.
//!
//! A node shows a register group as of one instant by keeping a *snapshot* between pages. If that is lost, the group
//! is *torn*: it may show half of a transaction.

use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie_base::Stamp;
use coterie_client::{
    Client, Consistency, Error, ErrorKind, FullPage, FullScan, Overload as _, ScanOptions,
};
use coterie_protocol::model::register::Ballot;
use tokio::task::spawn_blocking;

use super::entry::BackupEntry;
use super::fencing::highest_ballot;
use super::manifest::{Incomplete, Manifest, REGISTERS_POSITION, Totals};
use super::writer::Writer;

/// The pause between attempts while the cluster is unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often a backup returns to the same checkpoint after a lost snapshot, before it goes on as a torn one.
const REWINDS_MAX: usize = 5;
const NO_PROMISES: &str = "this user may not read the registers' promises: \
    if a clock was ever ahead, fencing tokens may be lower after a restore";

/// Every key with all its siblings, and then every register. It outlasts node failures and ring
/// changes.
pub(super) struct Pages {
    scan: FullScan,
    patience: Duration,
}

pub(super) struct Page {
    pub(super) entries: Vec<BackupEntry>,
    /// Starts from 0 again with the registers.
    pub(super) partitions_done: u32,
    /// Where a scan can resume after this page. Empty if no page follows.
    position: Vec<u8>,
    /// The highest among its registers, in case the user may not ask for the cluster's.
    ballot: Ballot,
}

impl Pages {
    /// Starts after `position`. The scan fails once it has made no progress for `patience`.
    pub(super) fn new(client: &Client, patience: Duration, position: &[u8]) -> Self {
        let position = Bytes::copy_from_slice(position);
        // A plain write that a later one has won over is left out. A restore would write it with a context, which
        // would put the key in conflict.
        let options = ScanOptions {
            consistency: Some(Consistency::Quorum),
            page_token: position.clone(),
            all_siblings: true,
            skip_overruled: true,
            ..ScanOptions::default()
        };
        let mut scan = FullScan::new(client, options);
        if position.starts_with(REGISTERS_POSITION) {
            scan = scan.resume_registers(position.slice(REGISTERS_POSITION.len()..));
        }
        Self { scan, patience }
    }

    /// The outer error is the cluster's, and the inner one means that a page is malformed.
    pub(super) async fn next(&mut self) -> Result<Option<anyhow::Result<Page>>, Error> {
        let began = Instant::now();
        loop {
            match self.scan.next().await {
                Err(error) if is_transient(&error) && began.elapsed() < self.patience => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return Ok(result?.map(Page::of)),
            }
        }
    }
}

impl Page {
    fn of(page: FullPage) -> anyhow::Result<Self> {
        let mut version = 0;
        let (entries, partitions_done, position): (anyhow::Result<_>, _, _) = match page {
            FullPage::Keys(page) => {
                let token = &page.page_token[..];
                let position = if token.is_empty() { REGISTERS_POSITION } else { token }.to_vec();
                (
                    page.entries.into_iter().map(BackupEntry::of_scan).collect(),
                    page.partitions_done,
                    position,
                )
            }
            FullPage::Registers(page) => {
                let token = &page.page_token[..];
                let position = if token.is_empty() {
                    Vec::new()
                } else {
                    [REGISTERS_POSITION, token].concat()
                };
                version = page.entries.iter().map(|entry| entry.version).fold(0, u64::max);
                let entries = page.entries.into_iter().map(BackupEntry::of_register_scan).collect();
                (entries, page.partitions_done, position)
            }
        };
        Ok(Self {
            entries: entries?,
            partitions_done,
            position,
            ballot: Ballot::of(Stamp(version)),
        })
    }
}

/// Whether the same call may succeed later. A load balancer can report a lost node with any code
/// that maps to `Internal`. The client's throttle has already waited out an overload.
pub(super) fn is_transient(error: &Error) -> bool {
    let is_final = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Refused);
    !(is_final || error.is_overload())
}

/// Says that a backup or restore is unfinished, with `advice` unless repeating it cannot help.
pub(super) fn unfinished(error: Error, what: &str, advice: &str) -> anyhow::Error {
    let context = if error.is_denial() {
        format!("access was denied, so the {what} is unfinished")
    } else {
        format!("the {what} is unfinished; {advice}")
    };
    anyhow::Error::new(error).context(context)
}

/// Scans from the writer's position to the end, and finishes the backup. `progress` receives the
/// partitions that are done, and the totals so far.
///
/// One page is decoded at a time. While it is written, the next ones arrive in the connection's
/// flow-control window. Checkpoints lie outside snapshots, so the backup can return to the last one if a
/// snapshot is lost.
pub async fn back_up(
    client: &Client,
    patience: Duration,
    mut writer: Writer,
    mut progress: impl FnMut(u32, &Totals),
) -> anyhow::Result<Manifest> {
    let mut scan = Pages::new(client, patience, writer.position());
    // After the last page, if a checkpoint may be taken there.
    let mut position = None::<Vec<u8>>;
    // The checkpoint to which it has returned, and how often.
    let mut rewinds = (Vec::new(), 0);
    let advice = "run the same command again";
    loop {
        let page = match scan.next().await {
            Ok(Some(page)) => page?,
            Ok(None) => {
                let ballot = highest_ballot(client, patience).await;
                let ballot = ballot.map_err(|error| unfinished(error, "backup", advice))?;
                if let Some(ballot) = ballot {
                    writer.note_ballot(ballot);
                } else {
                    writer.warn(NO_PROMISES.to_owned());
                }
                return spawn_blocking(move || writer.finish(Incomplete::default())).await?;
            }
            Err(error) => {
                // A checkpoint saves the pages so far, so that the next run resumes after them.
                if let Some(position) = position {
                    spawn_blocking(move || writer.checkpoint(&position)).await??;
                }
                return Err(unfinished(error, "backup", advice));
            }
        };
        let report = scan.scan.take_group_report();
        // A second scan can get a new snapshot, but it would meet a group that a restore has closed again.
        if report.is_torn() && !report.has_closed {
            // The count starts again at each new checkpoint.
            let earlier = if rewinds.0 == writer.position() { rewinds.1 } else { 0 };
            if earlier < REWINDS_MAX {
                (rewinds, position) = ((writer.position().to_vec(), earlier + 1), None);
                writer = spawn_blocking(move || writer.rewind().map(|()| writer)).await??;
                tokio::time::sleep(RETRY_PAUSE).await;
                scan = Pages::new(client, patience, writer.position());
                continue;
            }
        }
        let (partitions, may_checkpoint) = (page.partitions_done, !report.is_inside_snapshot);
        writer.note_groups(report);
        position = may_checkpoint.then(|| page.position.clone());
        writer = spawn_blocking(move || write_page(writer, &page, may_checkpoint)).await??;
        progress(partitions, &writer.manifest().totals);
    }
}

fn write_page(mut writer: Writer, page: &Page, may_checkpoint: bool) -> anyhow::Result<Writer> {
    page.entries.iter().try_for_each(|entry| writer.add(entry))?;
    writer.note_ballot(page.ballot.0);
    if may_checkpoint && !page.position.is_empty() {
        writer.advance(&page.position)?;
    }
    Ok(writer)
}
