//! What a new replica does with the records of a partition when its disk is short of space.

use crate::protocol::feature::Capability;
use crate::protocol::worker::services::Context;
use crate::types::Partition;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intake {
    /// It tries to store them.
    Store,
    /// It refuses them. Nothing waits for an early copy, so that must not fill the disk.
    Pause,
    /// It marks the partition as lost, so that the ring change can end without its copy.
    Defer,
}

pub fn intake(partition: Partition, cx: &Context) -> Intake {
    let is_short = cx.store.is_low || cx.store.is_full;
    let Some(view) = cx.env.view().filter(|view| is_short && !view.reads().is_home(partition))
    else {
        return Intake::Store;
    };
    let acked = view.live().iter().position(|version| Some(version.tag()) == view.all_acked);
    if !view.live()[..=acked.unwrap_or(0)].iter().any(|version| version.is_home(partition)) {
        Intake::Pause
    } else if cx.store.is_full
        && cx.env.supports(Capability::DeferredCopies)
        && !cx.gc.is_late(partition)
    {
        Intake::Defer
    } else {
        Intake::Store
    }
}
