//! Validates a ring change, and builds the placement version that follows from it.
//!
//! The result is a pure function of its inputs, so two members that make the same change create the same version.

use coterie_base::{ColdSort as _, NodeName, SmallSet};

use super::member::Member;
use super::steal::steal;
use super::table::{MEMBERS_MAX, Placement, REPLICAS_MAX, ZONE_BYTES_MAX, met};
use crate::wire::PlacementTag;

/// The default of `node.weight`, which a plan assumes for a node that has not been discovered.
pub const DEFAULT_WEIGHT: u32 = 100;

/// The difference between a version and its successor. Lists may be in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// New members.
    pub joins: Vec<Member>,
    /// Members that leave.
    pub leaves: Vec<NodeName>,
    /// Members with a new weight.
    pub reweighed: Vec<(NodeName, u32)>,
    /// Members with a new zone.
    pub rezoned: Vec<(NodeName, String)>,
    /// A new N.
    pub replicas: Option<u8>,
}

impl Change {
    /// Adds a joining node, with the zone and weight that it has `reported` unless this change
    /// already gives it others. If it gives two, the second stays listed, and the plan is refused.
    pub fn add_join(&mut self, name: NodeName, reported: Option<(&str, u32)>) {
        fn take<T>(list: &mut Vec<(NodeName, T)>, name: &NodeName) -> Option<T> {
            list.extract_if(.., |(other, _)| other == name).next().map(|(_, value)| value)
        }
        let (zone, weight) = reported.unwrap_or(("", DEFAULT_WEIGHT));
        let zone = take(&mut self.rezoned, &name).unwrap_or_else(|| zone.to_owned());
        let weight = take(&mut self.reweighed, &name).unwrap_or(weight);
        self.joins.push(Member { name, zone, weight });
    }
}

/// Why a version has no such successor. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanRefused {
    /// The successor would be its parent.
    #[error(
        "this changes nothing: the ring already has these members, zones, weights and replication \
         factor; see `coterie ring`"
    )]
    NothingChanges,
    /// The change names a node twice, in ways that conflict.
    #[error(
        "{0} is named twice: one change can add or remove a node once, and give it one weight and \
         one zone; make separate changes"
    )]
    NameTwice(NodeName),
    /// A joining node is already a member.
    #[error(
        "{0} is already a member: give the new node a different name, or use --weight or --zone \
         to change the existing member"
    )]
    MemberAlready(NodeName),
    /// A node that should leave, or get another weight or zone, is not a member.
    #[error("{0} is not a member; `coterie ring` lists the members")]
    MemberUnknown(NodeName),
    /// Everybody leaves.
    #[error(
        "the change would remove every member; to shut down the cluster, stop its nodes instead"
    )]
    NobodyLeft,
    /// N cannot be met any more.
    #[error(
        "replication factor {wanted} needs at least {wanted} members, but only {left} would \
         remain: add nodes first, or lower it with `coterie apply --replicas {left}` (add \
         `--leave` to decommission a live node in the same change)"
    )]
    TooFew {
        /// The N that is wanted.
        wanted: u8,
        /// The members that would be left.
        left: usize,
    },
    /// More members than a version can have.
    #[error(
        "a cluster can have at most {MEMBERS_MAX} members, but this change would result in {0}; \
         add fewer nodes"
    )]
    TooMany(usize),
    /// The zone's name is too long.
    #[error(
        "the zone name of {name} is {bytes} bytes long, but the maximum is {ZONE_BYTES_MAX}; use \
         a shorter name"
    )]
    ZoneTooLong {
        /// Whose zone.
        name: NodeName,
        /// Its length.
        bytes: usize,
    },
    /// A weight of 0.
    #[error("{0} has weight 0, but the minimum is 1; to move all data off a node, decommission it")]
    NoWeight(NodeName),
    /// No version has so many replicas.
    #[error("the replication factor must be 1 to {REPLICAS_MAX}, not {0}; 3 and 5 are typical")]
    ReplicasOutside(u8),
    /// The greatest version number is used up.
    #[error(
        "placement version numbers are exhausted: move the data to a new cluster with export and \
         import"
    )]
    NumbersUsedUp,
}

impl Placement {
    /// The version after a change. It moves only what it must to give every member its share (see
    /// [`Placement::bootstrap`]).
    ///
    /// # Errors
    /// [`PlanRefused`] if there is no such version.
    pub fn next(&self, change: &Change) -> Result<Self, PlanRefused> {
        self.successor(self, change, false)
    }

    /// The same, but with a table that stays close to that of the ancestor `base`. The moves that
    /// were planned since then are dropped, unless the new members still call for them.
    pub(crate) fn next_from(&self, base: &Self, change: &Change) -> Result<Self, PlanRefused> {
        self.successor(base, change, false)
    }

    /// The version after members were force-removed. A removal cannot be undone, so too few members for N are no error:
    /// each partition has fewer replicas until others join.
    ///
    /// # Errors
    /// [`PlanRefused`] if nobody is left.
    pub fn without(&self, removed: Vec<NodeName>) -> Result<Self, PlanRefused> {
        self.without_from(self, removed)
    }

    /// The same, but with a table that stays close to that of the ancestor `base`.
    pub(crate) fn without_from(
        &self,
        base: &Self,
        removed: Vec<NodeName>,
    ) -> Result<Self, PlanRefused> {
        self.successor(base, &Change { leaves: removed, ..Change::default() }, true)
    }

    /// Applies `change` to this version's members, and derives the table from that of `base`. `may_have_fewer` lets the
    /// replication factor fall below the wanted one, which only a removal may do.
    fn successor(
        &self,
        base: &Self,
        change: &Change,
        may_have_fewer: bool,
    ) -> Result<Self, PlanRefused> {
        let members = self.next_members(change)?;
        let wanted = change.replicas.unwrap_or(self.wanted);
        // `bootstrap` and `decode` do not enforce this limit, so a ring that already wants more may keep its N.
        if !(1..=REPLICAS_MAX.max(self.wanted)).contains(&wanted) {
            return Err(PlanRefused::ReplicasOutside(wanted));
        }
        let replicas = met(wanted, members.len());
        // Too few members for N are an error only if the change sets N, or takes a replica from each partition. A
        // cluster that is already short of members may still grow, and change weights.
        let has_fewer = replicas < self.replicas && !may_have_fewer;
        if replicas < wanted && (change.replicas.is_some() || has_fewer) {
            return Err(PlanRefused::TooFew { wanted, left: members.len() });
        }
        if members == self.members && wanted == self.wanted {
            return Err(PlanRefused::NothingChanges);
        }
        let number = self.tag.number.checked_add(1).ok_or(PlanRefused::NumbersUsedUp)?;
        let stays: Vec<Option<u16>> = base.members.iter().map(|old| index(&members, old)).collect();
        let kept = |row: &[u16]| row.iter().map(|&replica| stays[usize::from(replica)]).collect();
        let old: Vec<_> = base.table.chunks(usize::from(base.replicas)).map(kept).collect();
        Ok(Self {
            tag: PlacementTag { number, hash: 0 },
            parent: self.tag.hash,
            table: steal(&members, replicas, &old),
            members,
            replicas,
            wanted,
            partitions: self.partitions,
        }
        .hashed())
    }

    /// The members after a change, sorted by name.
    fn next_members(&self, change: &Change) -> Result<Vec<Member>, PlanRefused> {
        // One node may get both a weight and a zone, so those two lists are checked separately.
        let joins = change.joins.iter().map(|member| &member.name);
        once(joins.chain(&change.leaves).chain(change.reweighed.iter().map(|(name, _)| name)))?;
        let rezoned = change.rezoned.iter().map(|(name, _)| name);
        let joins = change.joins.iter().map(|member| &member.name);
        once(joins.chain(&change.leaves).chain(rezoned))?;
        let mut members = self.members.clone();
        for (name, weight) in &change.reweighed {
            members[self.known(name)?].weight = *weight;
        }
        for (name, zone) in &change.rezoned {
            members[self.known(name)?].zone.clone_from(zone);
        }
        for name in &change.leaves {
            self.known(name)?;
        }
        members.retain(|member| !change.leaves.contains(&member.name));
        for member in &change.joins {
            if self.member(&member.name).is_some() {
                return Err(PlanRefused::MemberAlready(member.name.clone()));
            }
            members.push(member.clone());
        }
        members.cold_sort_by(|a, b| a.name.cmp(&b.name));
        if members.is_empty() {
            return Err(PlanRefused::NobodyLeft);
        }
        if members.len() > MEMBERS_MAX {
            return Err(PlanRefused::TooMany(members.len()));
        }
        for member in &members {
            if member.weight == 0 {
                return Err(PlanRefused::NoWeight(member.name.clone()));
            }
            if member.zone.len() > ZONE_BYTES_MAX {
                let (name, bytes) = (member.name.clone(), member.zone.len());
                return Err(PlanRefused::ZoneTooLong { name, bytes });
            }
        }
        Ok(members)
    }

    fn known(&self, name: &NodeName) -> Result<usize, PlanRefused> {
        let index = self.member(name).map(usize::from);
        index.ok_or_else(|| PlanRefused::MemberUnknown(name.clone()))
    }
}

/// The index of the member that has another's name.
fn index(members: &[Member], other: &Member) -> Option<u16> {
    let index = members.binary_search_by(|member| member.name.cmp(&other.name)).ok()?;
    u16::try_from(index).ok()
}

fn once<'a>(names: impl Iterator<Item = &'a NodeName>) -> Result<(), PlanRefused> {
    let mut seen = SmallSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(PlanRefused::NameTwice(name.clone()));
        }
    }
    Ok(())
}
