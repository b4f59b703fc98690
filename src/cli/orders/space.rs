//! Asks a node what a change would do to the disks, and refuses one that would fill any.

use clap::Args;
use indicatif::HumanBytes;
use serde::Serialize;
use tonic::Response;

use crate::cli::exit::{Coded, Exit};
use crate::cli::failure::Advised;
use crate::client::{Client, Error};
use crate::health::advice::Advice;
use crate::health::capacity::{Capacity, DiskDocument, Proposal, reason, wire};
use crate::proto::ClusterHealthRequest;
use crate::protocol::control::Outlook;
use crate::term::{self, table};
use crate::text::some_of;

#[derive(Args, Debug)]
pub(super) struct SpaceArgs {
    /// Proceed even if the change is expected to fill a disk
    #[arg(long)]
    ignore_disk_space: bool,
}

/// What a node reports about the disks. It is empty if that node runs an older build.
#[derive(Default)]
pub(in crate::cli) struct Space {
    pub(in crate::cli) capacity: Capacity,
    outlooks: Vec<Outlook>,
}

/// One node's expected disk use, for programs.
#[derive(Serialize)]
pub(in crate::cli) struct OutlookDocument {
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
        proposal: Proposal,
    ) -> anyhow::Result<Space> {
        match Space::ask(client, address, Some(proposal)).await {
            Ok(space) => Ok(space),
            Err(_) if self.ignore_disk_space => Ok(Space::default()),
            Err(error) => Err(anyhow::Error::from(error)
                .context("cannot check the disk space; to skip that, pass --ignore-disk-space")),
        }
    }

    /// Warns of the receivers whose disks are unknown.
    ///
    /// # Errors
    /// If the change would fill a disk, and the operator has not accepted that.
    pub(super) fn check(&self, space: &Space) -> anyhow::Result<()> {
        let unchecked = space.capacity.unchecked();
        if !unchecked.is_empty() && !self.ignore_disk_space {
            let names = some_of(unchecked, ", ");
            term::note(format_args!("warning: disk space was not checked on {names}: no report"));
        }
        match space.refusal() {
            Some(why) if !self.ignore_disk_space => {
                Err(Advised::add(Coded::error(Exit::Error, why), space.capacity.advice()))
            }
            Some(_) | None => Ok(()),
        }
    }
}

impl Space {
    /// # Errors
    /// If the node at `address` does not answer.
    pub(in crate::cli) async fn ask(
        client: &Client,
        address: &str,
        proposal: Option<Proposal>,
    ) -> Result<Self, Error> {
        let request = ClusterHealthRequest::default();
        let answer = client.ask_cluster(address, request, |mut it, mut request| {
            wire::ask(request.metadata_mut(), proposal.as_ref());
            async move { it.health(request).await.map(Response::new) }
        });
        let space = |it| Self { capacity: wire::capacity(&it), outlooks: wire::outlooks(&it) };
        Ok(answer.await?.map(space).unwrap_or_default())
    }

    /// The advice of the node at `address`, if it gives any in time.
    pub(in crate::cli) async fn advice(client: &Client, address: &str) -> Vec<Advice> {
        let space = Self::ask(client, address, None).await.unwrap_or_default();
        space.capacity.advice().to_vec()
    }

    /// Why the change is refused.
    pub(in crate::cli) fn refusal(&self) -> Option<String> {
        let refused = self.outlooks.iter().filter(|it| it.is_refused);
        let reasons: Vec<String> = refused.map(reason).collect();
        (!reasons.is_empty()).then(|| {
            format!(
                "this change would fill a disk: {}. To proceed anyway, pass --ignore-disk-space",
                some_of(&reasons, "; ")
            )
        })
    }

    pub(in crate::cli) fn documents(&self) -> Vec<OutlookDocument> {
        let document = |Outlook { forecast, is_refused }: &Outlook| OutlookDocument {
            name: forecast.name.to_string(),
            now: forecast.now.into(),
            gained_bytes: forecast.gained,
            freed_bytes: forecast.freed,
            used_after_bytes: forecast.used_after(),
            needed_bytes: forecast.needed(),
            fits: !is_refused,
        };
        self.outlooks.iter().map(document).collect()
    }

    /// Prints each node's expected disk use.
    ///
    /// # Errors
    /// If standard output is closed.
    pub(in crate::cli) fn print(&self) -> anyhow::Result<()> {
        if self.outlooks.is_empty() {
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
