//! Derives from the members' trackers which version is acked, read and retired, and what this node publishes next.
//! The parent module has the formulas.

use std::collections::BTreeMap;
use std::sync::Arc;

use coterie_base::{NodeId, NodeName, SmallSet};

use super::chain::{Chain, Evidence};
use super::trackers::Heard;
use crate::control::wire::messages::Trackers;
use crate::defect::{Defects, SeededDefect};
use crate::ring::{Placement, RingProgress};
use crate::wire::PlacementTag;

/// Which of a member's trackers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrackerKind {
    Ack,
    Sync,
    SyncAck,
}

impl TrackerKind {
    pub(super) fn of(self, trackers: &Trackers) -> PlacementTag {
        match self {
            Self::Ack => trackers.ack,
            Self::Sync => trackers.sync,
            Self::SyncAck => trackers.sync_ack,
        }
    }
}

/// The current node ID of each name, and the removed names, from the membership log.
#[derive(Clone, Copy)]
pub(super) struct MemberIds<'a> {
    pub(super) ids: &'a BTreeMap<NodeName, NodeId>,
    pub(super) removed: &'a SmallSet<NodeName>,
}

/// The versions and trackers that one node knows.
#[derive(Clone, Debug)]
pub(super) struct Ring {
    pub(super) chain: Chain,
    pub(super) heard: Heard,
    /// This node ID's durable trackers. Blank until it first publishes any.
    pub(super) own: Trackers,
    /// The progress that this node's workers last reported.
    pub(super) progress: RingProgress,
    /// A write of trackers or of a retirement is in progress.
    pub(super) writing: bool,
    /// The `sync_ack` of the last write of trackers, which may not be durable yet.
    pub(super) pledged: PlacementTag,
    /// Versions from peers that are being written.
    pub(super) incoming: SmallSet<PlacementTag>,
    /// The incoming version whose write makes it the oldest, and deletes all that are held. Until
    /// that write is durable, no other one may name an oldest version.
    pub(super) skips_to: Option<PlacementTag>,
    pub(super) defects: Defects,
}

impl Ring {
    pub(super) fn new(oldest: Arc<Placement>, name: NodeName, id: NodeId) -> Self {
        let none = PlacementTag::default();
        let own =
            Trackers { name, id, count: 0, ack: none, sync: none, sync_ack: none, left: false };
        Self {
            chain: Chain::new(oldest),
            heard: Heard::default(),
            own,
            progress: RingProgress::default(),
            writing: false,
            pledged: none,
            incoming: SmallSet::new(),
            skips_to: None,
            defects: Defects::default(),
        }
    }

    pub(super) fn evidence(&self) -> Evidence {
        let mut evidence = Evidence::default();
        for trackers in self.heard.all().chain([&self.own]) {
            evidence.sync_acked.insert(trackers.sync_ack);
            evidence.synced.insert(trackers.sync);
        }
        evidence
    }

    /// The trackers of a node ID, if this node has received any.
    pub(super) fn trackers_of(&self, name: &NodeName, id: NodeId) -> Option<&Trackers> {
        if (name, id) == (&self.own.name, self.own.id) {
            return Some(&self.own);
        }
        self.heard.of(name, id)
    }

    /// The place in the chain that a member's tracker has reached. Beyond the end if the name was removed.
    pub(super) fn reached(
        &self,
        name: &NodeName,
        stage: TrackerKind,
        member_ids: MemberIds<'_>,
    ) -> usize {
        match member_ids.ids.get(name) {
            // Only a removal ends the wait. A member that seems down may be cut off, and still write to old replicas.
            None if member_ids.removed.contains(name) => usize::MAX,
            None => 0,
            Some(&id) => self.trackers_of(name, id).map_or(0, |t| self.place_of(stage.of(t))),
        }
    }

    fn place_of(&self, tag: PlacementTag) -> usize {
        if self.defects.has(SeededDefect::BareTrackers) {
            let oldest = self.chain.oldest().tag.number;
            return (tag.number.saturating_sub(oldest) as usize).min(self.chain.live().len() - 1);
        }
        // The hash must match. By number alone, the ack of a rival would count for a version that its sender never saw.
        self.chain.reached(tag).unwrap_or(0)
    }

    /// The highest place that all members of these versions have reached.
    fn all_reached(
        &self,
        of: &[Arc<Placement>],
        stage: TrackerKind,
        member_ids: MemberIds<'_>,
    ) -> usize {
        // This runs after every input, and usually no change is in progress.
        if self.chain.live().len() == 1 {
            return 0;
        }
        let mut least = self.chain.live().len() - 1;
        for member in of.iter().flat_map(|version| &version.members) {
            least = least.min(self.reached(&member.name, stage, member_ids));
            if least == 0 {
                break;
            }
        }
        least
    }

    /// The place of the newest version that every member has acked.
    pub(super) fn all_acked(&self, member_ids: MemberIds<'_>) -> usize {
        self.all_reached(self.chain.live(), TrackerKind::Ack, member_ids)
    }

    /// The place of the version that reads use.
    pub(super) fn reads(&self, member_ids: MemberIds<'_>) -> usize {
        if self.chain.live().len() == 1 {
            return 0;
        }
        let synced = self.all_reached(self.chain.live(), TrackerKind::Sync, member_ids);
        // Reads do not move to a version older than this node's ack. Members that sync the later version may have
        // skipped those replicas of the older one whose disks are full, so it may lack data.
        let synced = if synced < self.acked() { 0 } else { synced };
        // Reads never fall below this node's sync-ack: the older version may have retired elsewhere, and miss writes.
        let own = self.place_of(self.own.sync_ack).max(self.place_of(self.pledged));
        synced.max(own)
    }

    /// The new oldest version, if the current one can retire.
    pub(super) fn retires(&self, member_ids: MemberIds<'_>) -> Option<PlacementTag> {
        // A peer retires a version only after the check below has passed somewhere, so its report needs no trackers
        // here.
        if let Some(reported) = self.chain.told_oldest() {
            return Some(reported);
        }
        let [oldest, next, ..] = self.chain.live() else { return None };
        // The oldest version must get every write until no member reads it, or a running read could miss one.
        let both = [Arc::clone(oldest), Arc::clone(next)];
        let stage = if self.defects.has(SeededDefect::RetireEarly) {
            TrackerKind::Sync
        } else {
            TrackerKind::SyncAck
        };
        (self.all_reached(&both, stage, member_ids) >= 1).then_some(next.tag)
    }

    /// This node's trackers with `left` set, if retiring the versions before `oldest` takes it out of the ring. A node
    /// that leaves has sync-acked the next version. One whose name was removed, and that will join again, has not left.
    pub(super) fn leaves(
        &self,
        oldest: PlacementTag,
        member_ids: MemberIds<'_>,
    ) -> Option<Trackers> {
        let live = self.chain.live();
        let names_me = |v: &Arc<Placement>| v.member(&self.own.name).is_some();
        let (retired, kept) = live.split_at(self.chain.place(oldest)?);
        let left = retired.iter().any(names_me)
            && !kept.iter().any(names_me)
            && member_ids.ids.contains_key(&self.own.name)
            && self.place_of(self.own.sync_ack) > 0;
        left.then(|| Trackers { count: self.own.count + 1, left, ..self.own.clone() })
    }

    /// The place of the newest version that this node has durably acked.
    pub(super) fn acked(&self) -> usize {
        self.place_of(self.own.ack)
    }

    /// This node's next trackers, if they have changed. They ack no version beyond the place `ack_limit`.
    pub(super) fn advance(&self, member_ids: MemberIds<'_>, ack_limit: usize) -> Option<Trackers> {
        let live = self.chain.live();
        let names_me = |v: &Arc<Placement>| v.member(&self.own.name).is_some();
        // A node publishes no trackers until it takes part in a ring change.
        if self.own.is_blank() && (live.len() == 1 || !live.iter().any(names_me)) {
            return None;
        }
        // A concurrent change has dropped this node. With trackers, it would count as having left.
        if live.len() == 1 && !names_me(&live[0]) && !self.own.left {
            let (count, none) = (self.own.count + 1, PlacementTag::default());
            return Some(Trackers {
                count,
                ack: none,
                sync: none,
                sync_ack: none,
                ..self.own.clone()
            });
        }
        // A tracker never falls, except that a rival that has lost counts as its nearest live ancestor.
        let oldest = live[0].tag.number;
        let rise = |own: PlacementTag, to: PlacementTag, most: usize| {
            let to = self.chain.place(to).map(|place| place.min(most));
            let place = self.chain.reached(own).max(to);
            // If neither tag is held, a tracker of a retired version stays as it is, and any other becomes blank.
            let retired = if own.number < oldest { own } else { PlacementTag::default() };
            place.map_or(retired, |place| live[place].tag)
        };
        let (own, progress) = (&self.own, &self.progress);
        let next = Trackers {
            name: own.name.clone(),
            id: own.id,
            count: own.count + 1,
            ack: rise(own.ack, progress.acked, ack_limit),
            // Until all have acked, a member may complete writes on the old replicas alone, which a transfer misses.
            sync: rise(own.sync, progress.synced, self.all_acked(member_ids)),
            sync_ack: rise(own.sync_ack, progress.reads_ended, self.reads(member_ids)),
            left: own.left,
        };
        let same = (own.ack, own.sync, own.sync_ack) == (next.ack, next.sync, next.sync_ack);
        (!same).then_some(next)
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::ring::{Change, Member};

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    /// Three members, this node the first of them; two rivals follow on the first version, the winner
    /// first.
    fn ring() -> (Ring, Arc<Placement>, Arc<Placement>, BTreeMap<NodeName, NodeId>) {
        let member = |text| Member { name: name(text), zone: String::new(), weight: 1 };
        let first = Arc::new(Placement::bootstrap(["a", "b", "c"].map(member).to_vec(), 3, 16));
        let next = |weight| {
            let reweighed = vec![(name("a"), weight)];
            Arc::new(first.next(&Change { reweighed, ..Change::default() }).unwrap())
        };
        let mut rivals = [next(2), next(3)];
        rivals.sort_by_key(|rival| std::cmp::Reverse(rival.tag.hash));
        let [winner, loser] = rivals;
        let mut ring = Ring::new(first, name("a"), NodeId(1));
        [&winner, &loser].into_iter().for_each(|version| ring.chain.take(version.clone()));
        ring.chain.choose(&Evidence::default());
        let ids = [("a", 1), ("b", 2), ("c", 3)].map(|(text, id)| (name(text), NodeId(id)));
        (ring, winner, loser, BTreeMap::from(ids))
    }

    fn trackers(text: &str, id: u128, tag: PlacementTag) -> Trackers {
        let (name, id) = (name(text), NodeId(id));
        Trackers { name, id, count: 1, ack: tag, sync: tag, sync_ack: tag, left: false }
    }

    #[test]
    fn trackers_of_a_rival_acknowledge_nothing_and_as_bare_numbers_they_would() {
        let (mut ring, winner, loser, ids) = ring();
        let removed = SmallSet::new();
        let member_ids = MemberIds { ids: &ids, removed: &removed };
        ring.own = trackers("a", 1, winner.tag);
        ring.heard.hear(&trackers("b", 2, winner.tag));
        ring.heard.hear(&trackers("c", 3, loser.tag));
        assert_eq!((ring.all_acked(member_ids), ring.retires(member_ids)), (0, None));
        ring.defects.insert(SeededDefect::BareTrackers);
        assert_eq!(
            (ring.all_acked(member_ids), ring.retires(member_ids)),
            (1, Some(winner.tag)),
            "a loss"
        );
    }

    #[test]
    fn only_a_logged_removal_ends_the_wait_and_only_current_node_ids_count() {
        let (mut ring, winner, _, mut ids) = ring();
        ring.own = trackers("a", 1, winner.tag);
        ring.heard.hear(&trackers("b", 2, winner.tag));
        let (none, gone) = (SmallSet::new(), SmallSet::from([name("c")]));
        ids.remove(&name("c"));
        let member_ids = |removed| MemberIds { ids: &ids, removed };
        assert_eq!(ring.all_acked(member_ids(&none)), 0, "nobody has said what disk c is");
        assert_eq!(ring.retires(member_ids(&gone)), Some(winner.tag));
        let replaced = BTreeMap::from([(name("a"), NodeId(1)), (name("b"), NodeId(9))]);
        let member_ids = MemberIds { ids: &replaced, removed: &gone };
        assert_eq!(ring.retires(member_ids), None, "b is another disk");
        assert_eq!(ring.reads(member_ids), 1, "what this node has read from it reads from");
    }

    #[test]
    fn a_member_leaves_with_the_last_version_that_names_it_and_a_removed_node_that_joins_again_does_not()
     {
        let member = |text| Member { name: name(text), zone: String::new(), weight: 1 };
        let first = Placement::bootstrap(["a", "b", "c", "d"].map(member).to_vec(), 3, 16);
        let leaves = vec![name("a")];
        let next = Arc::new(first.next(&Change { leaves, ..Change::default() }).unwrap());
        let mut ring = Ring::new(Arc::new(first), name("a"), NodeId(1));
        ring.chain.take(Arc::clone(&next));
        ring.chain.choose(&Evidence::default());
        let (here, gone) = (BTreeMap::from([(name("a"), NodeId(1))]), BTreeMap::new());
        let removed = SmallSet::new();
        let member_ids = |ids| MemberIds { ids, removed: &removed };
        assert_eq!(ring.leaves(next.tag, member_ids(&here)), None, "it has not come so far");
        ring.own = trackers("a", 1, next.tag);
        assert!(ring.leaves(next.tag, member_ids(&here)).is_some_and(|own| own.left));
        assert_eq!(ring.leaves(next.tag, member_ids(&gone)), None, "its name is nobody");
    }

    /// Seed 42496: a coordinator that had not heard of a removed node's return made a version without it.
    #[test]
    fn a_node_that_was_dropped_without_leaving_clears_its_trackers_so_that_it_can_join_again() {
        let (member, winner, _, ids) = ring();
        let removed = SmallSet::new();
        let member_ids = MemberIds { ids: &ids, removed: &removed };
        let mut ring = Ring::new(winner.clone(), name("d"), NodeId(4));
        ring.own = Trackers { left: true, ..trackers("d", 4, member.chain.oldest().tag) };
        assert!(ring.advance(member_ids, usize::MAX).is_none_or(|it| it.left && !it.is_blank()));
        ring.own.left = false;
        ring.own = ring.advance(member_ids, usize::MAX).unwrap();
        assert!(ring.own.is_blank() && ring.own.count == 2);
        ring.progress.acked = winner.tag;
        assert_eq!(ring.advance(member_ids, usize::MAX), None);
    }

    #[test]
    fn a_node_that_turns_to_a_rival_takes_back_what_it_had_acknowledged() {
        let (mut ring, winner, loser, ids) = ring();
        let removed = SmallSet::new();
        let member_ids = MemberIds { ids: &ids, removed: &removed };
        ring.own = trackers("a", 1, loser.tag);
        let next = ring.advance(member_ids, usize::MAX).unwrap();
        let parent = ring.chain.oldest().tag;
        assert_eq!((next.count, next.ack, next.sync, next.sync_ack), (2, parent, parent, parent));
        ring.own = next;
        let (acked, synced) = (winner.tag, winner.tag);
        ring.progress = RingProgress { acked, synced, ..RingProgress::default() };
        let next = ring.advance(member_ids, usize::MAX).unwrap();
        assert_eq!((next.ack, next.sync), (winner.tag, parent), "no sync before all have acked");
    }
}
