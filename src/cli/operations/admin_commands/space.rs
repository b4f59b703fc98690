//! Asks a node what a change would do to the disks, and refuses one that may fill any.

use clap::Args;
use coterie_base::text::some_of;
use coterie_client::{Client, Error};
use coterie_health::capacity::DiskDocument;
use coterie_proto::{Advice, Capacity, DiskOutlook, OutlookRequest, OutlookResponse};
use indicatif::HumanBytes;
use serde::Serialize;
use tonic::Code;

use crate::support::exit::{Coded, Exit};
use crate::support::failure::Advised;
use crate::support::term;
use crate::support::term::table;

#[derive(Args, Debug)]
pub(super) struct SpaceArgs {
    /// Proceed even if the change is expected to fill a disk, or a receiver has not reported its disk
    #[arg(long)]
    ignore_disk_space: bool,
}

/// What a change would do to the disks.
#[derive(Default)]
pub(crate) struct Space(OutlookResponse);

/// One node's expected disk use, for programs.
#[derive(Serialize)]
pub(crate) struct OutlookDocument {
    name: String,
    #[serde(flatten)]
    now: DiskDocument,
    gained_bytes: u64,
    freed_bytes: u64,
    used_after_bytes: u64,
    needed_bytes: u64,
    fits: bool,
}

impl SpaceArgs {
    /// Like [`Space::ask`], but a failure does not stop an operator who ignores disk space.
    pub(super) async fn ask(
        &self,
        client: &Client,
        address: &str,
        proposal: OutlookRequest,
    ) -> anyhow::Result<Space> {
        match Space::ask(client, address, proposal).await {
            Ok(space) => Ok(space),
            Err(_) if self.ignore_disk_space => Ok(Space::default()),
            Err(error) if Space::is_unsupported(&error) => Err(Coded::error(
                Exit::Error,
                format!(
                    "cannot check the disk space, because the node at {address} runs an older \
                     release; nothing was changed. Ask an upgraded node with --addr, or pass \
                     --ignore-disk-space"
                ),
            )),
            Err(error) => Err(anyhow::Error::from(error)
                .context("cannot check the disk space; to skip that, pass --ignore-disk-space")),
        }
    }

    /// # Errors
    /// If the change may fill a disk, and the operator has not accepted that.
    pub(super) fn check(&self, space: &Space) -> anyhow::Result<()> {
        match space.refusal() {
            Some(why) if !self.ignore_disk_space => {
                Err(Advised::add(Coded::error(Exit::Error, why), space.advice()))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// What the node at `address` says about disk space and healing. It is empty without an answer.
pub(crate) async fn capacity(client: &Client, address: &str) -> Capacity {
    client.health(address).await.ok().and_then(|it| it.capacity).unwrap_or_default()
}

impl Space {
    /// # Errors
    /// If the node at `address` does not answer.
    pub(crate) async fn ask(
        client: &Client,
        address: &str,
        proposal: OutlookRequest,
    ) -> Result<Self, Error> {
        let outlook = client
            .ask_cluster(address, proposal, async |mut it, request| it.outlook(request).await);
        outlook.await.map(Self)
    }

    /// Whether [`Self::ask`] failed because the node's release has no such call.
    pub(crate) fn is_unsupported(error: &Error) -> bool {
        error.is_an_answer() && error.code() == Code::Unimplemented
    }

    /// What would let a refused change pass.
    pub(crate) fn advice(&self) -> &[Advice] {
        self.0.advice.as_slice()
    }

    /// Why the change is refused.
    pub(crate) fn refusal(&self) -> Option<String> {
        let reasons: Vec<String> =
            self.0.disks.iter().filter_map(|it| it.refusal.clone()).collect();
        let why = if !reasons.is_empty() {
            format!("this change would fill a disk: {}", some_of(&reasons, "; "))
        } else if !self.0.unchecked.is_empty() {
            let names = some_of(&self.0.unchecked, ", ");
            format!(
                "this change sends data to nodes that have not reported their disk space: {names}"
            )
        } else {
            return None;
        };
        Some(format!("{why}. To proceed anyway, pass --ignore-disk-space"))
    }

    pub(crate) fn documents(&self) -> Vec<OutlookDocument> {
        let document = |it: &DiskOutlook| OutlookDocument {
            name: it.name.clone(),
            now: it.now.unwrap_or_default().into(),
            gained_bytes: it.gained_bytes,
            freed_bytes: it.freed_bytes,
            used_after_bytes: it.used_after_bytes,
            needed_bytes: it.needed_bytes,
            fits: it.refusal.is_none(),
        };
        self.0.disks.iter().map(document).collect()
    }

    /// Prints each node's expected disk use.
    ///
    /// # Errors
    /// If standard output is closed.
    pub(crate) fn print(&self) -> anyhow::Result<()> {
        if self.0.disks.is_empty() {
            return Ok(());
        }
        let mut rows =
            table(&["NODE", "DATA", "RECEIVES", "DROPS", "DISK NOW", "DISK AFTER", "FITS"]);
        for it in self.documents() {
            let sizes = [it.now.data_bytes, it.gained_bytes, it.freed_bytes];
            let used = [it.now.used_bytes, it.used_after_bytes];
            let mut row = vec![it.name];
            row.extend(sizes.map(|bytes| HumanBytes(bytes).to_string()));
            row.extend(used.map(|bytes| it.now.percent(bytes)));
            row.push(term::yes_no(it.fits).to_owned());
            rows.add_row(row);
        }
        Ok(term::line(format_args!("\n{rows}"))?)
    }
}
