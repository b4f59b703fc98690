//! What a node asks its control core, for status reports and probes.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::api::backend::MemberStatus;
use crate::protocol::control::{Cause, ChangeReport, FeatureReport, NotReady};
use crate::protocol::placement::Placement;
use crate::types::{NodeId, Now, Wall};

/// What the control core tells people.
pub trait Reports {
    /// Every member, sorted by name.
    fn members(&self, now: Now) -> Vec<MemberStatus>;

    /// Whether every ring member is known to be reachable. It costs much less than [`Self::members`].
    fn reaches_all_members(&self) -> bool {
        false
    }

    /// Why the node cannot serve yet, or any more.
    fn not_ready(&self, now: Now) -> Option<String>;

    /// Like [`Self::not_ready`], with the cause.
    #[doc(hidden)]
    fn why_not_ready(&self, now: Now) -> Option<NotReady> {
        self.not_ready(now).map(|text| Cause::Unknown.with(text))
    }

    /// Whether workers are to be told of a placement before they can serve.
    fn has_placement(&self) -> bool;

    /// The live placement versions, oldest first.
    fn placements(&self) -> Vec<Arc<Placement>> {
        Vec::new()
    }

    /// Whether a majority has confirmed that this node's disk was not rolled back.
    fn is_confirmed(&self) -> bool {
        true
    }

    /// Since when this disk has been rebuilt, and the id of the one that it replaces.
    fn began_anew(&self) -> Option<(Wall, NodeId)> {
        None
    }

    /// How far a change of the ring is.
    fn change(&self, _: Now) -> ChangeReport {
        ChangeReport::default()
    }

    /// The cluster feature level, and why it has not risen.
    fn features(&self) -> FeatureReport {
        FeatureReport::default()
    }

    /// How far this node's clock is from the nearest majority of members, in milliseconds.
    fn clock_skew_ms(&self, _: Now) -> u64 {
        0
    }

    /// How many membership changes the cluster has had.
    fn membership_changes(&self) -> usize {
        0
    }

    /// The names of the peers whose gossip arrives although they are not connected.
    fn only_heard(&self, _: Now) -> Vec<String> {
        Vec::new()
    }

    /// Whether this node waits to replace a disk, and must know how far its peers are rebuilt.
    fn needs_rebuild_reports(&self) -> bool {
        false
    }

    /// Takes the peers that need no data from the disk that this node waits to replace.
    fn on_rebuild_reports(&mut self, _: BTreeSet<NodeId>) {}

    /// Everything that the gossip shows.
    fn gossip_report(&self, now: Now) -> serde_json::Value;
}
