//! The pages of a scan, with each register group and hash tag as of one instant.

use tonic::Status;

use super::instants::Instants;
use super::pager::{Page, Pager, Position, Selection};
use super::previous_release::TurnByTurn;
use super::snapshot;
use crate::ports::node::DataPath;
use crate::proto;
use crate::protocol::model::register::SnapshotId;

pub(crate) struct Groups<B>(Reading<B>);

enum Reading<B> {
    Instants(Instants<B>),
    PreviousRelease(TurnByTurn<B>),
}

impl<B: DataPath> Groups<B> {
    /// It fails instead of showing a part of a transaction.
    pub(crate) fn new(backend: B, selection: Selection, position: Position) -> Self {
        Self::resume(backend, selection, position, None, false)
    }

    /// If it `reports`, it goes on where [`Self::new`] would fail.
    pub(super) fn resume(
        backend: B,
        selection: Selection,
        position: Position,
        snapshot: Option<SnapshotId>,
        reports: bool,
    ) -> Self {
        Self(if snapshot.is_some() || snapshot::can_hold(&backend) {
            Reading::Instants(Instants::new(backend, selection, position, snapshot, reports))
        } else {
            Reading::PreviousRelease(TurnByTurn::new(backend, selection, position))
        })
    }

    /// The next page, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Page>, Status> {
        match &mut self.0 {
            Reading::Instants(it) => it.next().await,
            Reading::PreviousRelease(it) => it.next().await,
        }
    }

    pub(crate) fn pager(&mut self) -> &mut Pager<B> {
        match &mut self.0 {
            Reading::Instants(it) => &mut it.pager,
            Reading::PreviousRelease(it) => it.pager(),
        }
    }

    /// What a scan needs to go on after the last page.
    pub(super) fn position(&self) -> (Position, Option<SnapshotId>) {
        match &self.0 {
            Reading::Instants(it) => it.position(),
            Reading::PreviousRelease(it) => (it.position().clone(), None),
        }
    }

    /// Whether a scan that resumed after the last page would count a group as changed.
    pub(super) fn is_inside_turn(&self) -> bool {
        matches!(&self.0, Reading::PreviousRelease(it) if it.is_inside_snapshot())
    }

    /// What the client has not been told yet.
    pub(super) fn take_report(&mut self) -> proto::RegisterScanPage {
        std::mem::take(match &mut self.0 {
            Reading::Instants(it) => &mut it.report,
            Reading::PreviousRelease(it) => &mut it.report,
        })
    }
}
