//! What a scan of registers says about the groups that it may not have shown at one instant.
//!
//! A node shows a group of several pages at one instant by reading it from a *snapshot*, which can be lost. A restore
//! that takes several calls *closes* its group until it has finished.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::register_item;
use coterie_proto::{RegisterScanPage, RegisterScanResponse};
use prost::Message as _;
use tonic::Status;

#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct GroupReport {
    /// The groups whose snapshot was lost, or that are closed.
    pub changed: BTreeSet<Bytes>,
    /// The number of partitions in which other keys with a hash tag may show half of a transaction.
    pub split_partitions: u32,
    /// Whether a scan without reports, which is one at ONE, has shown an item.
    pub is_unchecked: bool,
    /// Whether an unfinished restore is among the reasons.
    pub has_closed: bool,
    /// Whether a scan that resumes after the last page depends on a snapshot.
    pub is_inside_snapshot: bool,
}

impl GroupReport {
    /// Whether a node has reported a group or a partition that may show half of a transaction.
    #[doc(hidden)]
    pub fn is_torn(&self) -> bool {
        !self.changed.is_empty() || self.split_partitions > 0
    }

    /// A node that `makes_reports` wraps each page token in a report. This records it, and leaves the ordinary token.
    pub(super) fn on_page(
        &mut self,
        page: &mut RegisterScanResponse,
        makes_reports: bool,
    ) -> Result<(), Status> {
        if !makes_reports {
            // Register groups exist only in database 0.
            self.is_unchecked |=
                page.entries.iter().any(|it| it.database == 0 && register_item::is_item(&it.key));
            return Ok(());
        }
        let told = RegisterScanPage::decode(page.page_token.clone())
            .map_err(|error| Status::internal(format!("malformed page token: {error}")))?;
        page.page_token = told.page_token;
        self.changed.extend(told.changed_groups);
        self.split_partitions += told.split_partitions;
        self.has_closed |= told.has_closed;
        self.is_inside_snapshot = told.is_inside_snapshot;
        Ok(())
    }
}

impl GroupReport {
    /// The names of the changed groups, for people.
    #[doc(hidden)]
    pub fn names(&self) -> Vec<String> {
        self.changed.iter().map(|it| coterie_base::item::printable(it)).collect()
    }

    #[doc(hidden)]
    pub fn warnings(&self) -> Vec<String> {
        let changed = (!self.changed.is_empty()).then(|| changed_groups_warning(&self.names()));
        let split = (self.split_partitions > 0).then(|| {
            "Redis keys with hash tags may show half of a transaction, because their \
             partition could not be read at one instant"
                .to_owned()
        });
        let unchecked = self.is_unchecked.then(|| {
            "register groups may show half of a transaction, because they were read at ONE"
                .to_owned()
        });
        let closed = self.has_closed.then(|| {
            "the restore of a register group or hash tag has not finished, so it may be half restored"
                .to_owned()
        });
        [changed, split, unchecked, closed].into_iter().flatten().collect()
    }
}

#[doc(hidden)]
pub fn changed_groups_warning(names: &[String]) -> String {
    format!(
        "{} could not be read at one instant, and may show half of a transaction: {}",
        coterie_base::text::count(names.len() as u64, "register group"),
        coterie_base::text::some_of(names, ", ")
    )
}
