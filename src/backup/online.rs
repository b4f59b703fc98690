//! Copies a running cluster into a backup, with a quorum scan.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::entry::Entry;
use super::manifest::{Incomplete, Manifest};
use super::writer::Writer;
use crate::client::{
    Client, Consistency, Error, ErrorKind, Overload as _, Scan, ScanOptions, ScanPage,
};

/// The pause between attempts while the cluster is unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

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
/// that maps to `Internal`. The client's throttle has already waited out an overload.
pub(super) fn is_transient(error: &Error) -> bool {
    !matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Refused) && !error.is_overload()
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
/// partitions and keys that are done.
///
/// One page is decoded at a time. While it is written, the next ones arrive in the connection's
/// flow-control window.
pub async fn back_up(
    client: &Client,
    mut writer: Writer,
    patience: Duration,
    mut progress: impl FnMut(u32, u64),
) -> anyhow::Result<Manifest> {
    let mut scan = FullScan::new(client, writer.position(), patience);
    let mut position = Bytes::copy_from_slice(writer.position());
    loop {
        let page = match scan.next().await {
            Ok(page) => page.context("the scan ended before its last page")?,
            Err(error) => {
                spawn_blocking(move || writer.checkpoint(&position)).await??;
                let advice = "run the same command again to resume it";
                return Err(unfinished(error, "backup", advice));
            }
        };
        let partitions = page.partitions_done;
        position = Bytes::copy_from_slice(&page.page_token);
        writer = spawn_blocking(move || write_page(writer, page)).await??;
        progress(partitions, writer.manifest().totals.keys);
        if position.is_empty() {
            return spawn_blocking(move || writer.finish(Incomplete::default())).await?;
        }
    }
}

fn write_page(mut writer: Writer, page: ScanPage) -> anyhow::Result<Writer> {
    for entry in page.entries {
        writer.add(&Entry::of_scan(entry)?)?;
    }
    if !page.page_token.is_empty() {
        writer.advance(&page.page_token)?;
    }
    Ok(writer)
}
