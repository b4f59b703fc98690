//! Copies a running cluster into a backup, with a quorum scan.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::entry::{Entry, KeySpace};
use super::manifest::{Incomplete, Manifest, REGISTERS_POSITION, Totals};
use super::writer::Writer;
use crate::client::{
    Client, Consistency, Error, ErrorKind, Overload as _, RegisterPages, Scan, ScanOptions,
    ScanPage, lacks_registers,
};
use crate::proto::ClusterView;
use crate::protocol::feature::FeatureLevel;

/// The pause between attempts while the cluster is unavailable.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A scan of every key with all its siblings, and then of every register. It outlasts node failures
/// and ring changes.
pub(super) struct FullScan {
    /// `None` once all ordinary keys have been read.
    keys: Option<Scan>,
    registers: RegisterPages,
    patience: Duration,
}

/// One page of a [`FullScan`].
pub(super) struct Page {
    pub(super) entries: Vec<Entry>,
    /// Starts from 0 again with the registers.
    pub(super) partitions_done: u32,
    /// Where a scan can resume after this page. Empty if no page follows.
    position: Vec<u8>,
}

/// The cluster to scan.
#[derive(Clone, Copy)]
pub struct Scanned<'a> {
    pub client: &'a Client,
    /// Whether some node has reported feature level 3. The scan then does not believe a node that
    /// says that there are no registers.
    pub has_registers: bool,
    /// The scan fails once it has made no progress for this long.
    pub patience: Duration,
}

impl<'a> Scanned<'a> {
    pub fn new(client: &'a Client, view: &ClusterView, patience: Duration) -> Self {
        let mut levels = view.nodes.iter().filter_map(|it| it.report.as_ref()?.features.as_ref());
        let has_registers = levels.any(|it| it.feature_level >= FeatureLevel::REGISTERS.0.into());
        Self { client, has_registers, patience }
    }
}

impl FullScan {
    /// Starts after `position`.
    pub(super) fn new(cluster: Scanned, position: &[u8]) -> Self {
        let Scanned { client, has_registers, patience } = cluster;
        let options = |token: &[u8]| ScanOptions {
            consistency: Some(Consistency::Quorum),
            page_token: Bytes::copy_from_slice(token),
            all_siblings: true,
            ..ScanOptions::default()
        };
        let (keys, token) = match position.strip_prefix(REGISTERS_POSITION) {
            Some(token) => (None, token),
            None => (Some(client.scan(options(position))), &[][..]),
        };
        let registers = client.register_pages(options(token), has_registers || !token.is_empty());
        Self { keys, registers, patience }
    }

    /// The outer error is the cluster's, and the inner one means that a page is malformed.
    pub(super) async fn next(&mut self) -> Result<Option<anyhow::Result<Page>>, Error> {
        let began = Instant::now();
        loop {
            let (space, result) = match &mut self.keys {
                Some(keys) => (KeySpace::Ordinary, keys.next().await),
                None => (KeySpace::Registers, self.registers.next().await),
            };
            match result {
                Err(error) if is_transient(&error) && began.elapsed() < self.patience => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => return Ok(result?.map(|page| self.convert(space, page))),
            }
        }
    }

    fn convert(&mut self, space: KeySpace, page: ScanPage) -> anyhow::Result<Page> {
        let position = match (space, &page.page_token[..]) {
            (KeySpace::Ordinary, []) => {
                self.keys = None;
                REGISTERS_POSITION.to_vec()
            }
            (KeySpace::Ordinary, token) => token.to_vec(),
            (KeySpace::Registers, []) => Vec::new(),
            (KeySpace::Registers, token) => [REGISTERS_POSITION, token].concat(),
        };
        let entries = page.entries.into_iter().map(|entry| Entry::of_scan(space, entry));
        let entries = entries.collect::<anyhow::Result<_>>()?;
        Ok(Page { entries, partitions_done: page.partitions_done, position })
    }
}

/// Whether the same call may succeed later. A load balancer can report a lost node with any code
/// that maps to `Internal`. The client's throttle has already waited out an overload. A node may be
/// behind the cluster's feature level for a moment.
pub(super) fn is_transient(error: &Error) -> bool {
    let is_final = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Refused);
    lacks_registers(error) || !(is_final || error.is_overload())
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
/// flow-control window.
pub async fn back_up(
    cluster: Scanned<'_>,
    mut writer: Writer,
    mut progress: impl FnMut(u32, &Totals),
) -> anyhow::Result<Manifest> {
    let mut position = writer.position().to_vec();
    let mut scan = FullScan::new(cluster, &position);
    loop {
        let page = match scan.next().await {
            Ok(Some(page)) => page?,
            Ok(None) => {
                return spawn_blocking(move || writer.finish(Incomplete::default())).await?;
            }
            Err(error) => {
                spawn_blocking(move || writer.checkpoint(&position)).await??;
                let advice = "run the same command again to resume it";
                return Err(unfinished(error, "backup", advice));
            }
        };
        let partitions = page.partitions_done;
        position.clone_from(&page.position);
        writer = spawn_blocking(move || write_page(writer, &page)).await??;
        progress(partitions, &writer.manifest().totals);
    }
}

fn write_page(mut writer: Writer, page: &Page) -> anyhow::Result<Writer> {
    page.entries.iter().try_for_each(|entry| writer.add(entry))?;
    if !page.position.is_empty() {
        writer.advance(&page.position)?;
    }
    Ok(writer)
}
