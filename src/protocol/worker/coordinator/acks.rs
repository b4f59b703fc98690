//! Counting the acknowledgements of one replicated record.
//!
//! Each replica is a *target*, with a slot to fill in every live placement version that lists it. An *ask* is a request
//! to one node to fill a slot: to the replica itself, or to a fallback that stores a hint.
//!
//! Each version has two tallies: who *stores* the record, and who *counts* toward W. Both count distinct nodes in
//! distinct slots. Only a sloppy write counts a hint, and not while its replica is still awaited. Every stored copy
//! counts toward `min_zones`.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use coterie_base::{NodeId, NodeName, SmallSet};
use smallvec::SmallVec;

use crate::defect::SeededDefect;
use crate::model::{Consistency, QuorumKind, Tally};
use crate::ring::Versions;
use crate::ring::zones::{MinZones, fatal_zone};
use crate::wire::PlacementTag;
use crate::worker::services::{Env, Needed, Route, zones};

/// Who was asked to store a record, and who has. It is indexed by ask number.
#[derive(Debug)]
pub struct Acks {
    route: Arc<Route>,
    needed: Needed,
    quorum: QuorumKind,
    min_zones: MinZones,
    /// The route's versions that have since retired. Nobody reads them, so they need no quorum.
    retired: Versions,
    asks: SmallVec<Ask, 3>,
    /// One tally for each live version.
    stored: SmallVec<Tally, 1>,
    counted: SmallVec<Tally, 1>,
    /// All acknowledgements, duplicates included. Only a seeded defect uses it.
    total: usize,
}

/// One node that was asked to fill one target's slot.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about one ask")]
pub struct Ask {
    pub target: usize,
    pub node: NodeId,
    /// Whether the node is to store a hint for the target.
    pub hint: bool,
    /// The versions in which it fills the slot.
    pub versions: Versions,
    pub state: AskState,
    /// The newest version that the coordinator knew when it last sent the record.
    pub sent_under: PlacementTag,
    /// The node refused because its view or the coordinator's is stale, and will be asked again.
    pub stale: bool,
    /// The coordinator's view is the stale one. It resends the record when its view changes.
    pub behind: bool,
    /// How often the node has refused because it does not know yet that it is a replica.
    pub retries: u32,
    /// Late for so long that hints for the node count, whether or not it answers.
    pub overdue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AskState {
    Outstanding,
    /// Timed out, and another node was asked. Its answer still counts.
    Late,
    Stored,
    Failed,
    /// The node has lost data since it was asked, so no answer counts.
    Withdrawn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteProgress {
    Quorum,
    Waiting,
    /// There is no quorum, and no answer is awaited.
    Exhausted,
}

impl AskState {
    /// Whether an answer may still arrive.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Outstanding | Self::Late)
    }
}

impl Acks {
    pub fn new(
        route: Arc<Route>,
        consistency: Consistency,
        quorum: QuorumKind,
        min_zones: MinZones,
    ) -> Self {
        let tallies = || SmallVec::from_elem(Tally::default(), route.view.live().len());
        Self {
            needed: route.needed(consistency, quorum.is_strict()),
            stored: tallies(),
            counted: tallies(),
            route,
            quorum,
            min_zones,
            retired: Versions::NONE,
            asks: SmallVec::new(),
            total: 0,
        }
    }

    pub fn asks(&self) -> &[Ask] {
        &self.asks
    }

    /// Adds an outstanding ask and returns its number.
    pub fn add(&mut self, target: usize, node: NodeId, hint: bool, versions: Versions) -> usize {
        self.asks.push(Ask {
            target,
            node,
            hint,
            versions,
            state: AskState::Outstanding,
            sent_under: PlacementTag::default(),
            stale: false,
            behind: false,
            retries: 0,
            overdue: false,
        });
        self.asks.len() - 1
    }

    /// The node has stored the record durably.
    pub fn acknowledge(&mut self, ask: usize) {
        let Ask { target, node, hint, versions, state, .. } = self.asks[ask];
        if state == AskState::Withdrawn {
            return;
        }
        self.asks[ask].state = AskState::Stored;
        self.total += 1;
        versions.places().for_each(|place| self.stored[place].ack(target, node));
        if !hint {
            versions.places().for_each(|place| self.counted[place].ack(target, node));
        }
        self.count_hints(target);
    }

    /// Counts the hints for a target, unless the replica itself is still awaited. A quorum read
    /// finds a write on the replicas, but not one that waits in a hint for a reachable replica.
    pub fn count_hints(&mut self, target: usize) {
        let awaited = |a: &Ask| a.target == target && !a.hint && a.state.is_open() && !a.overdue;
        if !self.counts_hints() || self.asks.iter().any(awaited) {
            return;
        }
        let is_stored = |a: &&Ask| a.target == target && a.hint && a.state == AskState::Stored;
        for Ask { node, versions, .. } in self.asks.iter().filter(is_stored) {
            versions.places().for_each(|place| self.counted[place].ack(target, *node));
        }
    }

    /// Withdraws the acknowledgements of fenced nodes. Their asks are outstanding again.
    pub fn discard(&mut self, fenced: &[NodeId]) {
        for node in fenced {
            self.stored.iter_mut().chain(&mut self.counted).for_each(|tally| tally.forget(*node));
        }
        for ask in &mut self.asks {
            if ask.state == AskState::Stored && fenced.contains(&ask.node) {
                ask.state = AskState::Outstanding;
            }
        }
    }

    /// Withdraws an ask of a replica, with its acknowledgement. The hints that the node stores for
    /// other replicas still count.
    pub fn withdraw(&mut self, ask: usize) {
        let node = self.asks[ask].node;
        self.asks[ask].state = AskState::Withdrawn;
        // A tally can only forget a node entirely, so the node's other acknowledgements are counted again.
        self.stored.iter_mut().chain(&mut self.counted).for_each(|tally| tally.forget(node));
        for other in 0..self.asks.len() {
            if self.asks[other].node == node && self.asks[other].state == AskState::Stored {
                self.acknowledge(other);
            }
        }
    }

    /// Retires the route's versions that precede the oldest live one. If the route lacks that version, none retire,
    /// because the replicas that serve reads now may never have been sent the record.
    pub fn update_retired(&mut self, env: &Env) {
        let oldest = env.view().map(|view| view.oldest().tag());
        self.retired = oldest.map_or(Versions::NONE, |oldest| self.route.before(oldest));
    }

    pub fn has_retired_versions(&self) -> bool {
        !self.retired.is_empty()
    }

    /// The versions in which a target must store the record.
    pub fn wanted(&self, target: usize) -> Versions {
        self.route.targets[target].versions.without(self.retired)
    }

    /// The versions in which a target's slot is empty and has no outstanding ask.
    pub fn unfilled(&self, target: usize) -> Versions {
        let wanted = self.wanted(target);
        let filled = wanted.places().filter(|&place| self.stored[place].holds(target));
        let empty = wanted.without(filled.fold(Versions::NONE, Versions::with));
        let pending = |ask: &&Ask| ask.target == target && ask.state == AskState::Outstanding;
        self.asks.iter().filter(pending).fold(empty, |empty, ask| empty.without(ask.versions))
    }

    pub fn progress(&self, env: &Env) -> WriteProgress {
        let count = |place: usize| {
            if self.retired.contains(place) {
                usize::MAX
            } else if env.has(SeededDefect::CountNodeTwice) {
                self.total
            } else if env.has(SeededDefect::CountReplicaAndHint) {
                let counted = self.stored_asks().filter(|ask| !ask.hint || self.counts_hints());
                counted.map(|ask| ask.node).collect::<SmallSet<_>>().len()
            } else {
                self.counted[place].count(|slot| self.route.targets[slot].node)
            }
        };
        // W is needed in every live version. Otherwise a read of another version's replicas could miss the write.
        if self.needed.met(count) && !self.lacks_zone(env) {
            WriteProgress::Quorum
        } else if self.is_idle() {
            WriteProgress::Exhausted
        } else {
            WriteProgress::Waiting
        }
    }

    pub fn counts_hints(&self) -> bool {
        self.quorum == QuorumKind::Sloppy
    }

    /// Whether what is stored would have acknowledged a sloppy write that needs these zones.
    pub fn is_sloppy_quorum(&self, min_zones: MinZones, env: &Env) -> bool {
        self.needed.met(|place| {
            if self.retired.contains(place) {
                usize::MAX
            } else if min_zones == MinZones::Two
                && self.shared_zone(place, &[AskState::Stored], env).is_some()
            {
                0
            } else {
                self.stored[place].count(|slot| self.route.targets[slot].node)
            }
        })
    }

    /// Whether the record must survive the loss of any zone, and would not yet.
    pub fn lacks_zone(&self, env: &Env) -> bool {
        let mut places = 0..self.stored.len();
        places.any(|place| self.fatal_zone(place, &[AskState::Stored], env).is_some())
    }

    /// A zone whose loss the record must survive in a version, but would not with the asks in `states`.
    pub fn fatal_zone(&self, place: usize, states: &[AskState], env: &Env) -> Option<&str> {
        if self.min_zones == MinZones::One || self.retired.contains(place) {
            return None;
        }
        self.shared_zone(place, states, env)
    }

    fn shared_zone(&self, place: usize, states: &[AskState], env: &Env) -> Option<&str> {
        let counts = |ask: &&Ask| ask.versions.contains(place) && states.contains(&ask.state);
        // A hint moves to its target when it is delivered, so the loss of either node's zone can destroy it.
        fatal_zone(self.asks.iter().filter(counts).map(|ask| {
            let holder = zones::of_node(&self.route, place, ask.node);
            if !ask.hint || env.has(SeededDefect::HintStaysInZone) {
                return [holder; 2];
            }
            [holder, zones::of_name(&self.route, place, &self.route.targets[ask.target].name)]
        }))
    }

    /// The largest W of any live version.
    pub fn needed(&self) -> usize {
        self.needed.most()
    }

    /// Whether every replica stores the record or has a hint waiting for it.
    pub fn is_complete(&self) -> bool {
        (0..self.route.targets.len()).all(|target| self.is_filled(target))
    }

    /// The targets that have neither the record nor a hint for it. Empty if no node stores the record.
    pub fn skipped(&self) -> impl Iterator<Item = usize> {
        let is_skipped = |at: &usize| !self.is_filled(*at) && self.stored_asks().next().is_some();
        (0..self.route.targets.len()).filter(is_skipped)
    }

    /// Whether no answer is awaited.
    pub fn is_idle(&self) -> bool {
        !self.asks.iter().any(|ask| ask.state.is_open())
    }

    /// Whether a majority of the replicas themselves have stored the record, in every live version.
    pub fn has_majority(&self) -> bool {
        self.is_majority(|state| state == AskState::Stored)
    }

    /// Whether no majority has stored the record yet, but the open asks could still make one.
    pub fn is_majority_pending(&self) -> bool {
        !self.has_majority()
            && self.is_majority(|state| state == AskState::Stored || state.is_open())
    }

    /// The sorted names of the nodes that store the record in an ask that `include` selects.
    pub fn holders(&self, include: impl Fn(&Ask) -> bool) -> Vec<NodeName> {
        let asks = self.stored_asks().filter(|ask| include(ask));
        let mut names: Vec<_> =
            asks.filter_map(|ask| self.route.view.name_of(ask.node).cloned()).collect();
        names.sort();
        names.dedup();
        names
    }

    /// The replicas that are not known to store the record.
    pub fn missing(&self) -> Vec<NodeName> {
        let stores = |target| self.stored_asks().any(|ask| ask.target == target && !ask.hint);
        let missing = self.route.targets.iter().enumerate().filter(|&(at, _)| !stores(at));
        missing.map(|(_, target)| target.name.clone()).collect()
    }

    fn is_filled(&self, target: usize) -> bool {
        self.wanted(target).places().all(|place| self.stored[place].holds(target))
    }

    fn stored_asks(&self) -> impl Iterator<Item = &Ask> {
        self.asks.iter().filter(|ask| ask.state == AskState::Stored)
    }

    fn is_majority(&self, counts: impl Fn(AskState) -> bool) -> bool {
        self.route.needed(Consistency::Quorum, false).met(|place| {
            let is_in = |ask: &&Ask| !ask.hint && ask.versions.contains(place) && counts(ask.state);
            let count = self.asks.iter().filter(is_in).count();
            if self.retired.contains(place) { usize::MAX } else { count }
        })
    }
}

impl Index<usize> for Acks {
    type Output = Ask;

    fn index(&self, ask: usize) -> &Ask {
        &self.asks[ask]
    }
}

impl IndexMut<usize> for Acks {
    fn index_mut(&mut self, ask: usize) -> &mut Ask {
        &mut self.asks[ask]
    }
}
