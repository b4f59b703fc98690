//! Publishes the workers' [`View`] of the cluster.
//!
//! Invariant: no view is built while this node ID is fenced or is waiting to replace another. A view that was published
//! before still gets new clocks.

use std::sync::Arc;

use super::state::Topology;
use crate::control::cluster::Standing;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::ControlEffect;
use crate::model::ExpiryClock;
use crate::ring::{Version, View};
use crate::wire::FeatureLevel;

/// The parts of a view that describe this node.
#[derive(Clone, Copy)]
pub(crate) struct LocalState {
    pub(crate) is_replacement: bool,
    pub(crate) has_old_data: bool,
    pub(crate) clock: ExpiryClock,
    pub(crate) level: FeatureLevel,
    pub(crate) gc_pause_ms: u64,
}

#[derive(Default)]
pub(crate) struct ViewPublisher {
    view: Option<Arc<View>>,
}

impl ViewPublisher {
    pub(crate) fn current(&self) -> Option<&Arc<View>> {
        self.view.as_ref()
    }

    /// Whether the published view has outdated versions or an outdated feature level.
    pub(crate) fn is_stale(&self, topology: &Topology, level: FeatureLevel) -> bool {
        let Some((view, (ring, member_ids))) = self.view.as_ref().zip(topology.ring()) else {
            return false;
        };
        let live = ring.chain.live();
        let tag = |place: usize| live[place].tag;
        !view.live().iter().map(Version::tag).eq(live.iter().map(|version| version.tag))
            || view.reads().tag() != tag(ring.reads(member_ids))
            || view.all_acked != Some(tag(ring.all_acked(member_ids)))
            || view.feature_level() != level
    }

    pub(crate) fn set_clock(&mut self, env: &mut Env, clock: ExpiryClock) {
        if let Some(view) = self.view.as_deref().cloned() {
            self.publish(env, view.with_expiry_clock(clock));
        }
    }

    /// Publishes a new view if anything has changed. Returns its number of nodes if so.
    pub(crate) fn refresh(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        local: LocalState,
    ) -> Option<usize> {
        let (cluster, (ring, member_ids), me) =
            (topology.cluster()?, topology.ring()?, &env.identity);
        // With a view, the workers would act as the replica of a name that belongs to another node ID.
        if !matches!(topology.standing()?, Standing::Voter | Standing::Guest) {
            return None;
        }
        let mut ids = cluster.ids.clone();
        let known = peers.iter().map(|(id, peer)| (&peer.record.descriptor.name, id));
        for (name, id) in known.chain([(&me.name, me.id)]) {
            // A ring member's name maps only to an admitted node ID.
            if !topology.is_in_ring(name) && !cluster.fenced.contains_key(&id) {
                ids.entry(name.clone()).or_insert(id);
            }
        }
        let (live, nodes) = (ring.chain.live(), ids.len());
        let (reads, acked) =
            (live[ring.reads(member_ids)].tag, Some(live[ring.all_acked(member_ids)].tag));
        let gc_pause = cluster.absences.gc_pause(local.gc_pause_ms);
        // Fenced IDs are only ever added, so their count shows a change.
        let is_current = |view: &View| {
            view.fenced.len() == cluster.fenced.len()
                && *view.gc_pause() == gc_pause
                && !self.is_stale(topology, local.level)
        };
        let view = match self.view.as_deref() {
            Some(view) if view.ids == ids && is_current(view) => return None,
            Some(view) if view.ids == ids => view.with_live(live, reads, acked),
            Some(view) => view.with_ids(ids).with_live(live, reads, acked),
            None => {
                View::new(me.id, me.name.clone(), me.boot, cluster.id, Arc::clone(&live[0]), ids)
                    .with_live(live, reads, acked)
            }
        };
        let view = view
            .fencing(cluster.fenced.keys().copied())
            .removing(cluster.removed.iter().cloned())
            .replacing(local.is_replacement)
            .with_past(local.has_old_data)
            .with_fingerprint(cluster.fingerprint())
            .with_expiry_clock(local.clock)
            .with_gc_pause(gc_pause)
            .at_feature_level(local.level);
        self.publish(env, view);
        Some(nodes)
    }

    fn publish(&mut self, env: &mut Env, view: View) {
        env.emit(ControlEffect::View(Arc::clone(self.view.insert(Arc::new(view)))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn a_view_is_published_only_when_it_changes() {
        let (env, peers, mut topology) =
            (&mut fixtures::env(), fixtures::peers(), fixtures::topology());
        let (clock, level) = (ExpiryClock::Unverified, FeatureLevel::NEWEST);
        let local =
            LocalState { is_replacement: false, has_old_data: false, clock, level, gc_pause_ms: 0 };
        let mut publisher = ViewPublisher::default();
        assert_eq!(publisher.refresh(env, &peers, &topology, local), Some(3));
        assert_eq!(publisher.refresh(env, &peers, &topology, local), None);
        topology.admit(env, &fixtures::removal(3));
        assert_eq!(publisher.refresh(env, &peers, &topology, local), Some(2));
    }
}
