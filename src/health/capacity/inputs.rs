//! What the forecasts of disk use are made from.

use crate::collections::SmallMap;
use crate::protocol::capacity::{DiskUse, sends_to_all};
use crate::protocol::feature::Capability;
use crate::protocol::placement::{LIVE_MAX, Placement, View};
use crate::types::NodeName;

pub(super) type Disks = SmallMap<NodeName, DiskUse>;

/// The two placement versions that a forecast depends on. They are the same in a stable ring.
#[derive(Clone, Copy)]
pub(super) struct Live<'a> {
    pub(super) read: &'a Placement,
    pub(super) newest: &'a Placement,
    /// Whether any member may have to store data: see [`sends_to_all`].
    pub(super) sends_to_all: bool,
    /// How many more versions may be live. `None` below feature level 6, where changes never overlap.
    pub(super) spare_versions: Option<usize>,
}

impl<'a> Live<'a> {
    pub(super) fn of(ring: &'a View) -> Self {
        let spare = LIVE_MAX.saturating_sub(ring.live().len());
        Self {
            read: &ring.reads().placement,
            newest: &ring.newest().placement,
            sends_to_all: sends_to_all(ring.live().iter().map(|it| &*it.placement)),
            spare_versions: ring.supports(Capability::DeferredCopies).then_some(spare),
        }
    }
}
