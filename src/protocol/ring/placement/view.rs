//! A worker's view of the cluster: the live placement versions, the members' node IDs, and the cluster time.
//!
//! ```text
//!   live:  oldest ───── … ───── newest     a write needs W in each of them
//!             ▲ reads()           ▲ all_acked: nobody ignores it, so it is being synced to
//! ```
//!
//! Most of the time one version is live, and all of these are the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use coterie_base::{
    Boot, ClusterId, InsertAll as _, NodeId, NodeName, Partition, SmallMap, SmallSet, Wall,
};

use super::member::Member;
use super::ring::Ring;
use super::table::Placement;
use crate::model::ExpiryClock;
use crate::wire::{FeatureLevel, PlacementTag};

/// Placement versions that may be live at a time: one change under way, removals of members
/// that died in the midst of it, and changes that relieve its full disks. Each costs a quorum of every write.
pub const LIVE_MAX: usize = 4;

/// A set of live versions. A version's *place* is its index among them, oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Versions(u8);

/// A live placement version, and what follows from it and from the members' current node IDs.
#[derive(Clone, Debug)]
pub struct Version {
    /// Who owns what.
    pub placement: Arc<Placement>,
    ring: Arc<Ring>,
    /// The current node ID of each member.
    member_ids: Vec<Option<NodeId>>,
    my_member: Option<u16>,
}

/// What a worker needs to know of the cluster: immutable, shared by all workers of a node.
///
/// Invariants: `1 ≤ live.len() ≤ LIVE_MAX`, oldest first; all live versions have one Q.
#[derive(Clone, Debug)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// This node's name.
    pub name: NodeName,
    /// This process.
    pub boot: Boot,
    /// The cluster.
    pub cluster: ClusterId,
    /// The current node ID of each name that is known, whether it is a member or not.
    pub ids: BTreeMap<NodeName, NodeId>,
    /// Whether this node ID replaces an earlier one of the same name.
    pub is_replacement: bool,
    /// Whether this directory may still hold data from an earlier node ID, including values that were deleted since.
    pub has_past: bool,
    /// Node IDs that were replaced or removed: nothing that they say counts any more.
    pub fenced: Arc<BTreeSet<NodeId>>,
    /// The newest version that every member has acknowledged. Every write now includes its replicas, so transfers to
    /// them may start. `None` means only the oldest.
    pub all_acked: Option<PlacementTag>,
    live: Vec<Version>,
    /// The place of the version that reads ask.
    reads: usize,
    /// Names that the membership log has removed, for any reason. Nothing waits for them.
    removed: Arc<SmallSet<NodeName>>,
    names: SmallMap<NodeId, NodeName>,
    feature_level: FeatureLevel,
    fingerprint: Option<u128>,
    expiry_clock: ExpiryClock,
    gc_pause: Range<Wall>,
}

impl Versions {
    /// No version.
    pub const NONE: Self = Self(0);

    /// With the version at this place, below [`LIVE_MAX`].
    #[must_use]
    pub fn with(self, place: usize) -> Self {
        Self(self.0 | 1 << place)
    }

    /// Those that are in either.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Those that are in both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Those that are not in the other.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Whether the version at this place is among them.
    #[must_use]
    pub fn contains(self, place: usize) -> bool {
        self.0 >> place & 1 == 1
    }

    /// The places, in order.
    pub fn places(self) -> impl Iterator<Item = usize> {
        (0..LIVE_MAX).filter(move |place| self.contains(*place))
    }
}

impl Version {
    fn new(placement: Arc<Placement>, view: &View) -> Self {
        let known = view.live.iter().find(|known| known.placement.tag == placement.tag);
        let ring =
            known.map_or_else(|| Arc::new(Ring::new(&placement.members)), |it| it.ring.clone());
        let id = |member: &Member| view.ids.get(&member.name).copied();
        let member_ids = placement.members.iter().map(id).collect();
        // Having a member's name is not enough. Until its ID is admitted, this node must not count as that replica.
        let my_member = placement.member(&view.name).filter(|_| view.has_my_name());
        Self { placement, ring, member_ids, my_member }
    }

    /// Number and hash.
    #[must_use]
    pub fn tag(&self) -> PlacementTag {
        self.placement.tag
    }

    /// The replicas of a partition: indexes of members, in order of preference.
    ///
    /// # Panics
    /// If the ring has no such partition.
    #[must_use]
    pub fn replicas(&self, partition: Partition) -> &[u16] {
        self.placement.replicas(partition)
    }

    /// The names of the replicas of a partition, in order of preference.
    pub fn replica_names(&self, partition: Partition) -> impl Iterator<Item = &NodeName> {
        self.replicas(partition).iter().map(|&replica| self.member_name(replica))
    }

    /// The fallbacks of a partition: all members that are not replicas, clockwise. Costs a walk
    /// round the ring, a microsecond or a few.
    #[must_use]
    pub fn fallbacks(&self, partition: Partition) -> Vec<u16> {
        let replicas = self.replicas(partition);
        let walk = self.ring.walk(partition.ordinary().0, self.placement.partitions);
        walk.filter(|member| !replicas.contains(member)).collect()
    }

    /// The current node ID of a member, if known; none if there is no such member.
    #[must_use]
    pub fn id(&self, member: u16) -> Option<NodeId> {
        self.member_ids.get(usize::from(member)).copied().flatten()
    }

    /// The name of a member.
    ///
    /// # Panics
    /// If there is no such member.
    #[must_use]
    pub fn member_name(&self, member: u16) -> &NodeName {
        &self.placement.members[usize::from(member)].name
    }

    /// This node's index among the members, if it is one.
    #[must_use]
    pub fn my_member(&self) -> Option<u16> {
        self.my_member
    }

    /// Whether this node is a replica of a partition in this version.
    #[must_use]
    pub fn is_replica(&self, partition: Partition) -> bool {
        self.my_member.is_some_and(|me| self.replicas(partition).contains(&me))
    }
}

impl View {
    /// A view with one live version, which everyone has acknowledged and which reads ask.
    #[must_use]
    pub fn new(
        me: NodeId,
        name: NodeName,
        boot: Boot,
        cluster: ClusterId,
        placement: Arc<Placement>,
        ids: BTreeMap<NodeName, NodeId>,
    ) -> Self {
        let mut view = Self {
            me,
            name,
            boot,
            cluster,
            ids: BTreeMap::new(),
            is_replacement: false,
            has_past: false,
            fenced: Arc::default(),
            all_acked: Some(placement.tag),
            live: Vec::new(),
            reads: 0,
            removed: Arc::default(),
            names: SmallMap::new(),
            feature_level: FeatureLevel::OLDEST,
            fingerprint: None,
            expiry_clock: ExpiryClock::Local,
            gc_pause: Range::default(),
        };
        view.live.push(Version::new(placement, &view));
        view.with_ids(ids)
    }

    /// The same placement with other ids; cheaper than a new view.
    #[must_use]
    pub fn with_ids(&self, ids: BTreeMap<NodeName, NodeId>) -> Self {
        let names = ids.iter().map(|(name, &id)| (id, name.clone())).collect();
        let mut view = Self { ids, names, ..self.clone() };
        let same = |version: &Version| Version::new(version.placement.clone(), &view);
        view.live = view.live.iter().map(same).collect();
        view
    }

    /// The same, with these live versions, oldest first, of which reads ask `reads` and everyone has
    /// acknowledged `all_acked`.
    ///
    /// # Panics
    /// If there are none or more than [`LIVE_MAX`], or `reads` is none of them.
    #[must_use]
    pub fn with_live(
        &self,
        live: &[Arc<Placement>],
        reads: PlacementTag,
        all_acked: Option<PlacementTag>,
    ) -> Self {
        assert!(!live.is_empty() && live.len() <= LIVE_MAX, "{} live versions", live.len());
        let place = live.iter().position(|placement| placement.tag == reads);
        let Some(reads) = place else { panic!("{reads:?} is not live") };
        let live = live.iter().map(|placement| Version::new(placement.clone(), self)).collect();
        Self { all_acked, live, reads, ..self.clone() }
    }

    /// The same view at another feature level.
    #[must_use]
    pub fn at_feature_level(self, feature_level: FeatureLevel) -> Self {
        Self { feature_level, ..self }
    }

    /// The level whose formats this node may write. It can read every level that it supports.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// The same view, of the cluster with this fingerprint.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: u128) -> Self {
        Self { fingerprint: Some(fingerprint), ..self }
    }

    /// Distinguishes this cluster from others that have the same cluster ID.
    pub fn fingerprint(&self) -> Option<u128> {
        self.fingerprint
    }

    /// The fingerprint as clients see it.
    pub fn fingerprint_text(&self) -> Option<String> {
        self.fingerprint.map(|it| format!("{it:032x}"))
    }

    /// The same view with another source of time for expiry.
    #[must_use]
    pub(crate) fn with_expiry_clock(self, expiry_clock: ExpiryClock) -> Self {
        Self { expiry_clock, ..self }
    }

    /// The source of time for expiry. The local wall clock must not be used in its place.
    pub fn expiry_clock(&self) -> &ExpiryClock {
        &self.expiry_clock
    }

    /// The same view with another [pause](Self::gc_pause).
    #[must_use]
    pub(crate) fn with_gc_pause(self, gc_pause: Range<Wall>) -> Self {
        Self { gc_pause, ..self }
    }

    /// The time in which tombstone GC starts no search, so that a removed member can still deliver
    /// its writes. Safety does not depend on it.
    pub(crate) fn gc_pause(&self) -> &Range<Wall> {
        &self.gc_pause
    }

    /// The same, with these node IDs fenced.
    #[must_use]
    pub fn fencing(self, fenced: impl IntoIterator<Item = NodeId>) -> Self {
        Self { fenced: Arc::new(fenced.into_iter().collect()), ..self }
    }

    /// The same view with these names removed from the cluster.
    #[must_use]
    pub fn removing(self, removed: impl IntoIterator<Item = NodeName>) -> Self {
        Self { removed: Arc::new(removed.into_iter().collect()), ..self }
    }

    /// The same view with `is_replacement` set.
    #[must_use]
    pub fn replacing(self, is_replacement: bool) -> Self {
        Self { is_replacement, ..self }
    }

    /// The same view with `has_past` set.
    #[must_use]
    pub fn with_past(self, has_past: bool) -> Self {
        Self { has_past, ..self }
    }

    /// The live versions, oldest first.
    #[must_use]
    pub fn live(&self) -> &[Version] {
        &self.live
    }

    /// The newest live version.
    #[must_use]
    pub fn newest(&self) -> &Version {
        &self.live[self.live.len() - 1]
    }

    /// The oldest live version.
    #[must_use]
    pub fn oldest(&self) -> &Version {
        &self.live[0]
    }

    /// The version that reads ask: the newest that is fully synced, as seen from this node.
    #[must_use]
    pub fn reads(&self) -> &Version {
        &self.live[self.reads]
    }

    /// The place among the live versions of the one that reads ask.
    #[must_use]
    pub fn reads_place(&self) -> usize {
        self.reads
    }

    /// Whether more than one version is live.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.live.len() > 1
    }

    /// Whether this node's name is admitted with this node's ID.
    #[must_use]
    pub fn has_my_name(&self) -> bool {
        self.ids.get(&self.name) == Some(&self.me)
    }

    /// Whether this node is a replica of a partition in any live version.
    #[must_use]
    pub fn is_replica(&self, partition: Partition) -> bool {
        self.live.iter().any(|version| version.is_replica(partition))
    }

    /// Whether the replicas of a partition are the same in all live versions.
    #[must_use]
    pub fn is_unmoved(&self, partition: Partition) -> bool {
        let newest = self.newest();
        let is_replica =
            |name: &NodeName| newest.replica_names(partition).any(|replica| replica == name);
        let same = |version: &Version| {
            version.replicas(partition).len() == newest.replicas(partition).len()
                && version.replica_names(partition).all(is_replica)
        };
        self.live.iter().all(same)
    }

    /// The known node IDs of a partition's other replicas in all live versions, each once.
    #[must_use]
    pub fn other_replicas(&self, partition: Partition) -> Vec<NodeId> {
        let mut replicas = Vec::new();
        for version in &self.live {
            for replica in
                version.replicas(partition).iter().filter_map(|&replica| version.id(replica))
            {
                if replica != self.me && !replicas.contains(&replica) {
                    replicas.push(replica);
                }
            }
        }
        replicas
    }

    /// The live versions of which a name is a member.
    #[must_use]
    pub fn versions_of(&self, name: &NodeName) -> Versions {
        let member = |place: &usize| self.live[*place].placement.member(name).is_some();
        (0..self.live.len()).filter(member).fold(Versions::NONE, Versions::with)
    }

    /// Whether this node ID is that of a member of any live version.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.live.iter().any(|version| version.my_member().is_some())
    }

    /// The members of all live versions, each once, sorted.
    #[must_use]
    pub fn members(&self) -> BTreeSet<&NodeName> {
        let members = self.live.iter().flat_map(|version| &version.placement.members);
        members.map(|member| &member.name).insert_all()
    }

    /// Whether a member was removed from the cluster, and no new node ID has taken its place.
    #[must_use]
    pub fn is_removed(&self, name: &NodeName) -> bool {
        self.removed.contains(name) && !self.ids.contains_key(name)
    }

    /// The name whose current node ID this is.
    #[must_use]
    pub fn name_of(&self, id: NodeId) -> Option<&NodeName> {
        self.names.get(&id)
    }

    /// Q.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.newest().placement.partitions
    }

    /// Whether a partition exists.
    pub(crate) fn has_partition(&self, partition: Partition) -> bool {
        partition.ordinary().0 < self.partitions()
    }

    /// The partitions of both key spaces, in order.
    pub fn all_partitions(&self) -> impl Iterator<Item = Partition> {
        let ordinary = (0..self.partitions()).map(Partition);
        ordinary.clone().chain(ordinary.map(Partition::registers))
    }
}
