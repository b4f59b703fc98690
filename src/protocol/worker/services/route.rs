//! Routes: the replicas that a request for a partition uses, and how many of them must answer.
//!
//! While the ring changes, several placement versions are live. A read uses the replicas of one
//! version. A write goes to the replicas of all, and needs W acknowledgements in each:
//!
//! ```text
//!   live versions      slots (read)      targets (write)
//!   1: a b c  reads ─▶  a b c            a {1,2}  b {1,2}  c {1}  d {2}
//!   2: a b d                             W in 1 of a b c,  and  W in 2 of a b d
//! ```
//!
//! A *target* is written to once, and counts in each version in which it is a replica. A fallback
//! counts in each version in which it is a member. Only members of the newest version store hints,
//! because a leaving member would have to deliver them first.

use std::sync::Arc;

use coterie_base::{NodeId, NodeName, Partition};
use smallvec::SmallVec;

use crate::model::Consistency;
use crate::ring::zones::{one_has_majority, spans_three};
use crate::ring::{LIVE_MAX, Versions, View};
use crate::wire::PlacementTag;

/// The replicas of a partition in the view under which an operation began.
#[derive(Debug)]
pub struct Route {
    pub view: Arc<View>,
    pub partition: Partition,
    /// The view epoch in which it was computed.
    pub epoch: u64,
    /// The replicas that reads use: the index among the members, and the node ID if it is known.
    pub slots: SmallVec<(u16, Option<NodeId>), 3>,
    /// Which slot is this node's.
    pub own: Option<usize>,
    /// The nodes of `slots` that are in this node's zone, if it has one.
    pub in_own_zone: SmallVec<NodeId, 1>,
    /// The replicas in all live versions; those of `slots` first, in the same order.
    pub targets: SmallVec<Target, 3>,
    /// Which target is this node.
    pub own_target: Option<usize>,
    /// Whether the replicas are in three zones, in every live version.
    pub spans_three_zones: bool,
    /// Whether a majority of them could be in one zone, in some live version.
    pub one_zone_has_majority: bool,
    /// How many replicas each live version has.
    sizes: [usize; LIVE_MAX],
    live: usize,
}

/// A replica in some live version.
#[derive(Debug)]
pub struct Target {
    pub name: NodeName,
    pub node: Option<NodeId>,
    /// The versions in which it is a replica.
    pub versions: Versions,
    /// It was force-removed, so nobody waits for it.
    pub removed: bool,
}

impl Route {
    /// `only_newest` is a seeded defect, which leaves the older versions out of the write quorum.
    pub fn new(view: Arc<View>, partition: Partition, epoch: u64, only_newest: bool) -> Self {
        let reads = view.reads();
        let replicas = reads.replicas(partition);
        let slots = replicas.iter().map(|&member| (member, reads.id(member))).collect();
        let own = replicas.iter().position(|&member| Some(member) == reads.my_member());
        let zone = |member: u16| reads.placement.members[usize::from(member)].zone.as_str();
        let own_zone = reads.my_member().map(zone).filter(|zone| !zone.is_empty());
        let near = replicas.iter().filter(|&&member| Some(zone(member)) == own_zone);
        let mut route = Self {
            partition,
            epoch,
            slots,
            own,
            in_own_zone: near.filter_map(|&member| reads.id(member)).collect(),
            targets: SmallVec::new(),
            own_target: None,
            spans_three_zones: spans_three(&view, partition),
            one_zone_has_majority: one_has_majority(&view, partition),
            sizes: [0; LIVE_MAX],
            live: view.live().len(),
            view: view.clone(),
        };
        // These come first, so that an index into `slots` is also one into `targets`.
        for name in reads.replica_names(partition) {
            route.add_target(name, Versions::NONE);
        }
        for (place, version) in view.live().iter().enumerate() {
            if only_newest && place + 1 < route.live {
                continue;
            }
            route.sizes[place] = usize::from(version.placement.replicas);
            for name in version.replica_names(partition) {
                route.add_target(name, Versions::NONE.with(place));
            }
        }
        let me = |target: &Target| target.node == Some(view.me);
        route.own_target = route.targets.iter().position(me);
        route
    }

    fn add_target(&mut self, name: &NodeName, versions: Versions) {
        if let Some(target) = self.targets.iter_mut().find(|target| target.name == *name) {
            target.versions = target.versions.or(versions);
            return;
        }
        let (node, removed) = (self.view.ids.get(name).copied(), self.view.is_removed(name));
        self.targets.push(Target { name: name.clone(), node, versions, removed });
    }

    /// How many acknowledgements each live version needs.
    pub fn needed(&self, consistency: Consistency, strict: bool) -> Needed {
        let of = |n: usize| match n {
            // A version that is not written to.
            0 => 0,
            n => consistency.needed(n, strict),
        };
        Needed { each: self.sizes.map(of), live: self.live }
    }

    /// The live versions that are older than `tag`. Empty if `tag` is not live in this route's view.
    pub fn before(&self, tag: PlacementTag) -> Versions {
        let place = self.view.live().iter().position(|version| version.tag() == tag);
        (0..place.unwrap_or(0)).fold(Versions::NONE, Versions::with)
    }

    /// Whether this target is a replica in the newest version.
    pub fn stays(&self, target: Option<usize>) -> bool {
        target.is_some_and(|at| self.targets[at].versions.contains(self.view.live().len() - 1))
    }

    /// A member's zone, in the newest version that lists it.
    pub fn zone_of(&self, name: &NodeName) -> Option<&str> {
        let mut placements = self.view.live().iter().rev().map(|version| &version.placement);
        placements.find_map(|it| Some(it.members[usize::from(it.member(name)?)].zone.as_str()))
    }

    /// The known node IDs of `slots`.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> {
        self.slots.iter().filter_map(|slot| slot.1)
    }

    /// The node IDs of the other targets, without force-removed members. `None` is an unknown ID.
    pub fn others(&self) -> impl Iterator<Item = Option<NodeId>> {
        let others = self.targets.iter().enumerate();
        let others = others.filter(|(at, target)| Some(*at) != self.own_target && !target.removed);
        others.map(|(_, target)| target.node)
    }
}

/// How many must acknowledge in each live version.
#[derive(Clone, Copy, Debug)]
pub struct Needed {
    each: [usize; LIVE_MAX],
    live: usize,
}

impl Needed {
    /// Whether `count` acknowledgements of each version are enough.
    pub fn met(&self, count: impl Fn(usize) -> usize) -> bool {
        (0..self.live).all(|place| count(place) >= self.each[place])
    }

    /// The most that any version needs, for error messages.
    pub fn most(&self) -> usize {
        self.each[..self.live].iter().copied().max().unwrap_or(0)
    }
}
