//! Undoes what reads have stored in the registers of a rolled-back disk.
//!
//! A read can store a register's unchanged state under a new stamp, so that a write with an unknown
//! outcome never takes effect. If a quorum of rolled-back disks does that, the old state also outranks the
//! acknowledged writes that they have lost. Before such a disk merges with the other replicas, each
//! state therefore returns to the stamp of its last change.
//!
//! This is safe because the copy counts as lost. If only one replica has lost data, another one has
//! every stamp that a quorum has stored.
//!
//! A read of a register that never existed can store a tombstone. That record has no change to return to, so the pass
//! deletes it. The partition's journal, which holds the states of a committed transaction, is left as it is.

use bytes::Bytes;
use coterie_base::Partition;

use crate::model::register::{RegisterKey, without_restamp};
use crate::step::{Change, Page, ReadFailed, Space};
use crate::worker::anti_entropy::MerkleTrees;
use crate::worker::continuation::{Reading, RecordId, Waiter};
use crate::worker::services::Context;

/// Bounds a read, and the commit that follows it.
const PAGE_BYTES: u32 = 256 << 10;

/// A pass over the lost register partitions. It ends before the worker serves.
#[derive(Debug, Default)]
pub struct Restamps {
    /// The partitions that remain. The last one is being read.
    partitions: Vec<Partition>,
    /// The last key that was read of that partition.
    after: Bytes,
}

impl Restamps {
    pub fn new(cx: &Context) -> Self {
        let mut partitions = cx.losses.partitions();
        partitions.retain(|partition| partition.holds_registers());
        Self { partitions, after: Bytes::new() }
    }

    /// Reads the next page. Returns false if none is left.
    pub fn read_on(&self, cx: &mut Context) -> bool {
        let Some(&partition) = self.partitions.last() else { return false };
        cx.store.scan_records(
            (Space::Records, partition),
            &self.after,
            PAGE_BYTES,
            Reading::Restamps,
            &mut cx.env,
        );
        true
    }

    /// Returns whether a commit must end before the pass goes on. An unreadable partition is
    /// skipped, because the rebuild must not depend on a damaged disk.
    pub fn on_page(
        &mut self,
        page: Result<Page, ReadFailed>,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) -> bool {
        let Some(&partition) = self.partitions.last() else { return false };
        let page = page.unwrap_or(Page { entries: Vec::new(), done: true });
        let last = page.entries.last().filter(|_| !page.done);
        self.after = last.map_or_default(|(key, _)| key.slice(size_of::<Partition>()..));
        if self.after.is_empty() {
            self.partitions.pop();
        }
        let mut changes: Vec<Change> = page.entries.into_iter().filter_map(undo).collect();
        if changes.is_empty() {
            return false;
        }
        // These changes bypass the change log, so the same commit must invalidate the saved Merkle tree.
        changes.push(trees.mark_dirty(partition, &mut cx.env));
        cx.store.commit(changes, Waiter::Restamps, &mut cx.env);
        true
    }
}

/// The change that takes back a stored record's higher stamp, if it has one. A corrupt record is left to the rebuild.
fn undo((key, stored): (Bytes, Bytes)) -> Option<Change> {
    // A journal has no stamp to return to. Its `changed` is not a version, and only tells whether it holds new values.
    let id = RecordId::from_record_key(&key).filter(|id| !RegisterKey::is_journal(&id.key))?;
    let record = without_restamp(&id.open(stored).ok()?)?;
    // An empty result means that the register never changed. Its tombstone would outrank a create that this disk has
    // lost, so the record is deleted.
    let value = (!record.is_empty()).then(|| record.seal(id.partition, &id.key).stored().clone());
    Some(Change { space: Space::Records, key, value })
}
