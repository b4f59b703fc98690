//! What a new replica does with the records of a partition when its disk is short of space.
//!
//! A copy is *early* until every member has acknowledged a placement version that includes it. After that, the ring
//! change waits for it.

use coterie_base::Partition;

use crate::worker::services::Context;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intake {
    /// Try to store the records.
    Store,
    /// Refuse them. Nothing waits for an early copy, so it must not fill the disk.
    Pause,
    /// Mark the partition as lost, so that the ring change can end without its copy.
    Defer,
}

pub fn intake(partition: Partition, cx: &Context) -> Intake {
    let is_short = cx.store.is_low || cx.store.is_full;
    let Some(view) = cx.env.view().filter(|_| is_short) else { return Intake::Store };
    // A sender may still read an older version than this node, and wait for it to defer again.
    let has_deferred = cx.store.is_full && cx.losses.is_lost(partition);
    let unread = &view.live()[if has_deferred { 0 } else { view.reads_place() }..];
    // A replica of the version that is read has its copy, and a former one needs none.
    let Some(first @ 1..) = unread.iter().position(|version| version.is_replica(partition)) else {
        return Intake::Store;
    };
    // Without an acknowledged version at or after the first one that includes this node, the copy is still early.
    let Some(acked) = unread[first..].iter().find(|it| Some(it.tag()) == view.all_acked) else {
        return Intake::Pause;
    };
    // If a later version has taken the partition back, the copy would only be deleted again.
    let is_useless = !acked.is_replica(partition);
    // A copy that has missed a GC round is never deferred. The lost marker would overwrite that of its quarantine.
    if (cx.store.is_full || is_useless) && !cx.gc.is_late(partition) {
        Intake::Defer
    } else {
        Intake::Store
    }
}
