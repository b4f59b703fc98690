//! Copies a running cluster into a backup, with a quorum scan.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::entry::Entry;
use super::manifest::{Incomplete, Manifest};
use super::writer::Writer;
use crate::client::{Client, Consistency, Error, ErrorKind, Scan, ScanOptions, ScanPage};

/// The pause between attempts while the cluster is unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Pages that may wait for the writer, so that the scan continues during an fsync.
const PAGES_QUEUED: usize = 4;

/// A scan of every key with all its siblings, which outlasts node failures and ring changes.
pub(super) struct FullScan {
    scan: Scan,
    patience: Duration,
}

impl FullScan {
    /// Starts after `position`. The scan fails once it has made no progress for `patience`.
    pub(super) fn new(client: &Client, position: &[u8], patience: Duration) -> Self {
        let options = ScanOptions {
            consistency: Some(Consistency::Quorum),
            page_token: Bytes::copy_from_slice(position),
            all_siblings: true,
            ..ScanOptions::default()
        };
        Self { scan: client.scan(options), patience }
    }

    pub(super) async fn next(&mut self) -> Result<Option<ScanPage>, Error> {
        let began = Instant::now();
        loop {
            match self.scan.next().await {
                Err(error) if is_transient(&error) && began.elapsed() < self.patience => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }
}

/// Whether the same call may succeed later. A load balancer can report a lost node with any code
/// that maps to `Internal`.
pub(super) fn is_transient(error: &Error) -> bool {
    !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Refused)
}

/// Scans from the writer's position to the end, and finishes the backup. `progress` receives the
/// partitions and keys that are done.
pub async fn back_up(
    client: &Client,
    writer: Writer,
    patience: Duration,
    mut progress: impl FnMut(u32, u64),
) -> anyhow::Result<Manifest> {
    let mut scan = FullScan::new(client, writer.position(), patience);
    let mut keys = writer.manifest().totals.keys;
    let (sender, pages) = mpsc::channel(PAGES_QUEUED);
    let writing = tokio::task::spawn_blocking(move || write_pages(writer, pages));
    let scanned = async move {
        while let Some(page) = scan.next().await? {
            keys += page.entries.len() as u64;
            progress(page.partitions_done, keys);
            if sender.send(page).await.is_err() {
                break;
            }
        }
        Ok::<_, Error>(())
    };
    let scanned = scanned.await;
    let finished = writing.await??;
    scanned.context("the backup is unfinished; run the same command again to resume it")?;
    finished.context("the scan ended before its last page")
}

/// Returns `None` if the pages end before the last one. The backup can then resume after them.
fn write_pages(
    mut writer: Writer,
    mut pages: mpsc::Receiver<ScanPage>,
) -> anyhow::Result<Option<Manifest>> {
    let mut position = Bytes::copy_from_slice(writer.position());
    while let Some(page) = pages.blocking_recv() {
        for entry in page.entries {
            writer.add(&Entry::of_scan(entry)?)?;
        }
        position = page.page_token;
        if position.is_empty() {
            return writer.finish(Incomplete::default()).map(Some);
        }
        writer.advance(&position)?;
    }
    writer.checkpoint(&position)?;
    Ok(None)
}
