//! Closes a unit to applications while a restore writes it in several steps.

use bytes::Bytes;
use coterie_base::register_item;
use coterie_client::Error;
use coterie_protocol::model::register::ClosedUnit;
use xxhash_rust::xxh3::xxh3_64;

use super::restore_target::{Mode, Restore};
use super::units::Unit;

/// A dry run changes nothing, and finds every unit open.
pub(super) struct Closing<'a> {
    restore: &'a Restore,
    name: Bytes,
    /// Identifies the restore that has closed the unit.
    owner: u64,
}

impl<'a> Closing<'a> {
    /// Only the same restore may finish a unit, or one that replaces all of it.
    pub(super) fn of(restore: &'a Restore, unit: &Unit) -> Self {
        let Restore { selection, mode, backup_ms, .. } = restore;
        // Whether the selection covers the whole unit. For a group, the empty prefix stands for all items.
        let has_all = if unit.is_group {
            selection.sort_prefixes(&unit.tag) == [Bytes::new()]
        } else {
            selection.patterns.is_empty() && selection.database.is_none()
        };
        // The hash is the same whenever this restore is repeated. Its low bit keeps it from being `ANY_OWNER`, which
        // is 0.
        let owner = if has_all && *mode == Mode::Replace && !unit.is_partial {
            ClosedUnit::ANY_OWNER
        } else {
            xxh3_64(format!("{backup_ms} {mode:?} {selection:?}").as_bytes()) | 1
        };
        Self { restore, name: register_item::unit_name(&unit.tag, unit.is_group), owner }
    }

    pub(super) async fn is_closed(&self) -> bool {
        !self.restore.dry_run
            && Box::pin(self.restore.client.registers().is_closed(&self.name)).await
    }

    /// Returns whether it is closed now.
    pub(super) async fn close(&self) -> Result<bool, Error> {
        if self.restore.dry_run {
            return Ok(false);
        }
        self.set(true).await.map(|()| true)
    }

    pub(super) async fn reopen(&self) -> Result<(), Error> {
        self.set(false).await
    }

    async fn set(&self, is_closed: bool) -> Result<(), Error> {
        let registers = self.restore.client.registers();
        Box::pin(registers.set_closed(&self.name, is_closed, self.owner)).await
    }
}
