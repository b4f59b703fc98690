//! The nodes that a read of one key asks, in order of preference.
//!
//! In a sloppy read, a fallback that stores a hint answers for an unreachable replica.

use coterie_base::{Key, NodeId};
use smallvec::SmallVec;

use crate::model::QuorumKind;
use crate::worker::services::{Context, Prefer, Route};

/// A node that can answer for a slot of the preference list.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    pub slot: usize,
    pub node: NodeId,
    pub hint: bool,
}

impl From<Candidate> for NodeId {
    fn from(candidate: Candidate) -> Self {
        candidate.node
    }
}

pub type Candidates = SmallVec<Candidate, 3>;

/// Whom to ask, in order: this node, reachable replicas, slow replicas, fallbacks, and unreachable replicas.
pub fn candidates(route: &Route, key: &Key, quorum: QuorumKind, cx: &Context) -> Candidates {
    let peers = &cx.rpc.peers;
    let replica = |slot, node| Candidate { slot, node, hint: false };
    // A copy that is being rebuilt may lack acknowledged writes, so it must not count toward R.
    let own = route.own.filter(|_| !cx.is_rebuilding(route.partition, key));
    let others = route.slots.iter().enumerate().filter(|&(slot, _)| Some(slot) != route.own);
    let others = others.filter_map(|(slot, &(_, node))| Some(replica(slot, node?)));
    let local = own.map(|slot| (replica(slot, route.view.me), cx.store.is_stalled(&cx.env)));
    let mut all = peers.order(others.clone(), local, Prefer::OwnZone(route));
    if all.len() == route.slots.len() {
        return all;
    }
    let down: Candidates = others.filter(|who| !peers.should_ask(who.node)).collect();
    let mut hints = Candidates::new();
    if quorum == QuorumKind::Sloppy && !down.is_empty() {
        let fallbacks = peers.live_fallbacks(route, route.view.reads_place());
        for &Candidate { slot, .. } in &down {
            let first = hints.len();
            hints.extend(fallbacks.iter().map(|&node| Candidate { slot, node, hint: true }));
            hints[first..].sort_by_key(|who| peers.fallback_rank(who.node, slot, route));
        }
    }
    all.extend(hints.into_iter().chain(down));
    all
}
