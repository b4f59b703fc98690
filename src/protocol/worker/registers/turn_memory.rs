//! What a term remembers from one turn to the next.

use super::deleted_runs::DeletedRuns;
use super::group_versions::GroupVersions;
use crate::model::register::ClosedUnit;

#[derive(Debug, Default)]
pub struct TurnMemory {
    /// Whether a quorum has a journal, or will have one before the running turn commits.
    pub has_journal: bool,
    /// The groups, and other registers that share a tag, that a restore is writing in several steps. The journal lists
    /// them, and other requests for them are refused.
    pub restoring: Vec<ClosedUnit>,
    pub versions: GroupVersions,
    pub runs: DeletedRuns,
}
