//! Forecasts the placement and the disk use after a ring change or a removal.
//!
//! Commands, joins and healing decide with these functions. `status` calls the same ones on the changes
//! that it considers, so it advises only what they would allow.

use std::sync::Arc;

use coterie_base::{ColdSort as _, NodeName, SmallMap};

use crate::control::command::Refusal;
use crate::defect::{Defects, SeededDefect};
use crate::model::majority;
use crate::ring::capacity::{
    DiskUse, Forecast, forecast, low_copy_receiver, low_receivers, sends_to_all,
};
use crate::ring::{Change, LIVE_MAX, Placement, PlanRefused};

pub type Disks = SmallMap<NodeName, DiskUse>;

/// The ring, its absent members and the disks, as one node knows them.
#[derive(Clone)]
pub struct Situation {
    /// The live placement versions, oldest first, and the one that is read.
    pub live: Vec<Arc<Placement>>,
    pub reads: Arc<Placement>,
    /// The disks that have been reported, of members and of other nodes.
    pub disks: Disks,
    /// The members that are unreachable.
    pub down: Vec<NodeName>,
    /// The members that have been removed, but are still in a live version.
    pub removed: Vec<NodeName>,
    pub defects: Defects,
}

/// One node's disk after a change.
#[derive(Clone, Debug)]
pub struct Outlook {
    pub forecast: Forecast,
    /// Whether the change would fill this disk.
    pub is_refused: bool,
}

/// Whether the other members can take over from some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Short,
    /// For `coterie remove`.
    Enough,
    /// For healing too, which keeps a margin.
    Ample,
}

impl Situation {
    /// A ring whose members are all up.
    pub fn new(live: Vec<Arc<Placement>>, reads: Arc<Placement>, disks: Disks) -> Self {
        let (down, removed, defects) = Default::default();
        Self { live, reads, disks, down, removed, defects }
    }

    pub fn newest(&self) -> &Arc<Placement> {
        self.live.last().unwrap_or(&self.reads)
    }

    pub fn is_changing(&self) -> bool {
        self.live.len() > 1
    }

    pub(crate) fn has_joining_member(&self) -> bool {
        self.newest().members.iter().any(|it| self.reads.member(&it.name).is_none())
    }

    /// The situation once a change has started. On top of an unfinished one, it takes back the moves that
    /// it can.
    pub fn after(&self, change: &Change) -> Result<Self, PlanRefused> {
        let mut next = self.clone();
        next.live.push(Arc::new(self.newest().next_from(&self.reads, change)?));
        Ok(next)
    }

    /// The situation once all changes have ended, and the moved data is deleted.
    #[must_use]
    pub fn settled(&self) -> Self {
        let newest = self.newest();
        let after = |it: Forecast| (it.name.clone(), it.after());
        let disks = forecast(&self.reads, newest, &self.disks).into_iter().map(after).collect();
        Self { live: vec![newest.clone()], reads: newest.clone(), disks, ..self.clone() }
    }

    /// Whether any member may have to store data before the running change can end.
    pub fn sends_to_all(&self) -> bool {
        sends_to_all(self.live.iter().map(AsRef::as_ref))
    }

    /// The members that are low on space, and may have to store data before the running change can end.
    pub fn low_receivers(&self) -> impl Iterator<Item = &NodeName> {
        let low = low_receivers(&self.reads, self.newest(), self.sends_to_all(), &self.disks);
        low.filter(|_| self.reads.tag != self.newest().tag)
    }

    /// Whether some change may start, with `spare` more versions left for later. It computes no placement.
    pub fn may_allow_change(&self, spare: usize) -> bool {
        let is_held_up = || !self.down.is_empty() || self.low_receivers().next().is_some();
        !self.is_changing() || (self.live.len() + spare < LIVE_MAX && is_held_up())
    }

    /// Changes run one at a time, unless the running one may never end. It may lack room on a receiver, or
    /// wait for dead members that cannot be removed without this change.
    pub fn allows(&self, change: &Change, spare: usize) -> bool {
        let makes_room = || {
            !self.defects.has(SeededDefect::JoinsWaitForDeadMember)
                && self
                    .after(change)
                    .is_ok_and(|it| it.room_without(&self.down) > self.room_without(&self.down))
        };
        self.may_allow_change(spare)
            && (!self.is_changing() || self.low_receivers().next().is_some() || makes_room())
    }

    /// Drops the joining nodes that have no room for their shares, and returns their forecasts. Members are
    /// not checked, because a join is how a full one gets room.
    pub fn drop_those_without_room(&self, change: &mut Change) -> Vec<Forecast> {
        let mut dropped = Vec::new();
        while let Ok(next) = self.newest().next_from(&self.reads, change) {
            let mut short = forecast(&self.reads, &next, &self.disks);
            short.retain(|it| !it.fits() && change.joins.iter().any(|new| new.name == it.name));
            if short.is_empty() {
                break;
            }
            // That raises the shares of the others.
            change.joins.retain(|new| short.iter().all(|it| it.name != new.name));
            dropped.append(&mut short);
        }
        dropped
    }

    /// What the version `next` would do to each disk.
    pub fn outlook(&self, next: &Placement) -> Vec<Outlook> {
        self.judge(forecast(&self.reads, next, &self.disks))
    }

    /// A node may hold most of what the running change sends to it, and that would count twice. So it
    /// objects only to getting more than that change sends anyway.
    fn judge(&self, forecasts: Vec<Forecast>) -> Vec<Outlook> {
        let running = forecast(&self.reads, self.newest(), &self.disks);
        let judge = |forecast: Forecast| {
            let anyway =
                running.iter().find(|it| it.name == forecast.name).map_or(0, |it| it.gained);
            Outlook { is_refused: forecast.gained > anyway && !forecast.fits(), forecast }
        };
        forecasts.into_iter().map(judge).collect()
    }
}

/// Removals.
impl Situation {
    /// The version without these members, unless the newest has none of them.
    ///
    /// Usually all members share their partitions. If that would fill a disk, the nodes that are joining
    /// take their place instead, so that full members need receive nothing.
    pub fn without(&self, names: &[NodeName]) -> Option<Placement> {
        let (newest, leaves) = (self.newest(), self.in_newest(names));
        let shared = newest.without(leaves.clone()).ok()?;
        if !self.has_joining_member() || self.defects.has(SeededDefect::JoinsWaitForDeadMember) {
            return Some(shared);
        }
        let swapped = newest.without_from(&self.reads, leaves).ok()?;
        Some(if self.room_in(&swapped) > self.room_in(&shared) { swapped } else { shared })
    }

    /// What the version `next`, which removes members, would do to each disk.
    pub(crate) fn removal_forecast(&self, next: &Placement) -> Vec<Forecast> {
        let mut forecasts = forecast(&self.reads, next, &self.disks);
        if self.is_changing() {
            // A joining node keeps what it has been sent so far, until all changes have ended.
            let taken_back = forecast(self.newest(), next, &self.disks);
            for own in forecasts.iter_mut().filter(|it| self.reads.member(&it.name).is_none()) {
                own.gained +=
                    taken_back.iter().find(|it| it.name == own.name).map_or(0, |it| it.freed);
            }
        }
        forecasts
    }

    /// The disks that would keep healing from starting the version `next`.
    pub fn short_of_margin(&self, next: &Placement) -> Vec<Forecast> {
        let forecasts = self.removal_forecast(next).into_iter().map(Forecast::with_margin);
        forecasts.filter(|it| !it.fits()).collect()
    }

    /// What removing these members would do to each disk.
    pub fn removal_outlook(&self, names: &[NodeName]) -> Vec<Outlook> {
        if let Some(next) = self.without(names) {
            return self.judge(self.removal_forecast(&next));
        }
        // The copy has begun. It pauses for a receiver that is low on space, and a removal would end the pause.
        let low = low_copy_receiver(&self.reads, self.newest(), &self.disks);
        let judge = |it: Forecast| Outlook { is_refused: low == Some(&it.name), forecast: it };
        forecast(&self.reads, self.newest(), &self.disks).into_iter().map(judge).collect()
    }

    /// Whether the others can take over from these members. Losing a replica of each partition counts as short. If the
    /// newest version already omits them, the copy has begun, and only a receiver that is low on space can hold it up.
    pub fn room_without(&self, names: &[NodeName]) -> Room {
        match self.without(names) {
            Some(next) if next.replicas < self.newest().replicas => Room::Short,
            Some(next) => self.room_in(&next),
            None if low_copy_receiver(&self.reads, self.newest(), &self.disks).is_some() => {
                Room::Short
            }
            None => Room::Ample,
        }
    }

    fn room_in(&self, next: &Placement) -> Room {
        if self.short_of_margin(next).is_empty() {
            Room::Ample
        } else if self.judge(self.removal_forecast(next)).iter().any(|it| it.is_refused) {
            Room::Short
        } else {
            Room::Enough
        }
    }

    /// Whether enough replicas would remain without the member `name`. No node can join before a removal
    /// that `is_blocking`, so that one may leave too few.
    pub fn check_removal(
        &self,
        name: &NodeName,
        accept_loss: bool,
        is_blocking: bool,
    ) -> Result<(), Refusal> {
        self.check_earlier_removals(name, accept_loss)?;
        let mut leaves = self.in_newest(&[&self.removed[..], std::slice::from_ref(name)].concat());
        leaves.cold_sort();
        leaves.dedup();
        if !leaves.is_empty() && !is_blocking {
            self.newest().next(&Change { leaves, ..Change::default() })?;
        }
        Ok(())
    }

    /// A removal needs `accept_loss` if `name` and the members that are still being removed may together
    /// hold every copy of a quorum write.
    pub(crate) fn check_earlier_removals(
        &self,
        name: &NodeName,
        accept_loss: bool,
    ) -> Result<(), Refusal> {
        let earlier = &self.removed;
        let is_gone = |member: &NodeName| member == name || earlier.contains(member);
        let is_safe = || !self.live.iter().any(|version| form_a_quorum(version, is_gone));
        if earlier.is_empty() || accept_loss || earlier.contains(name) || is_safe() {
            return Ok(());
        }
        Err(Refusal::NotRepaired { name: name.clone(), earlier: earlier.clone() })
    }

    fn in_newest(&self, names: &[NodeName]) -> Vec<NodeName> {
        names.iter().filter(|name| self.newest().member(name).is_some()).cloned().collect()
    }
}

/// Whether the selected members are a majority of the replicas of any partition.
fn form_a_quorum(version: &Placement, is_selected: impl Fn(&NodeName) -> bool) -> bool {
    let selected: Vec<bool> = version.members.iter().map(|it| is_selected(&it.name)).collect();
    version.table.chunks(version.replicas.into()).any(|replicas| {
        replicas.iter().filter(|&&at| selected[usize::from(at)]).count() >= majority(replicas.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures::name;
    use crate::ring::Member;

    const GIB: u64 = 1 << 30;

    fn join(nodes: std::ops::Range<u128>) -> Change {
        let member = |node| Member { name: name(node), zone: String::new(), weight: 1 };
        Change { joins: nodes.map(member).collect(), ..Change::default() }
    }

    /// Four members with 30 GiB of data, of which the last is down, and four empty nodes.
    fn four(free_gib: u64, new_gib: [u64; 4]) -> Situation {
        let ring = Arc::new(Placement::bootstrap(join(0..4).joins, 3, 64));
        let disk =
            |data, free| DiskUse { data, used: data, free, min_free: GIB, file_system: None };
        let old = (0..3).map(|node| (name(node), disk(30 * GIB, free_gib * GIB)));
        let new = (4..).zip(new_gib).map(|(node, gib)| (name(node), disk(0, gib * GIB)));
        Situation {
            down: vec![name(3)],
            ..Situation::new(vec![ring.clone()], ring, old.chain(new).collect())
        }
    }

    #[test]
    fn a_joining_node_takes_the_place_of_a_dead_member_only_if_the_others_lack_room() {
        let full = four(0, [500; 4]);
        assert_eq!(full.room_without(&full.down), Room::Short);
        let joined = full.after(&join(4..5)).unwrap();
        assert_eq!(joined.room_without(&full.down), Room::Ample);
        let outlook = joined.removal_outlook(&full.down);
        assert!(outlook.iter().all(|it| (it.forecast.gained > 0) == (it.forecast.name == name(4))));

        let roomy = four(500, [500; 4]).after(&join(4..5)).unwrap();
        assert_eq!(roomy.without(&roomy.down), roomy.newest().without(vec![name(3)]).ok());
    }

    #[test]
    fn a_join_overlaps_another_only_if_that_lets_a_dead_member_be_removed() {
        let too_small = four(0, [28, 500, 500, 500]).after(&join(4..5)).unwrap();
        assert_eq!(too_small.room_without(&too_small.down), Room::Short);
        assert!(too_small.allows(&join(5..8), 1));
        assert!(!too_small.allows(&join(5..8), 2), "no version would be left");
        assert!(!Situation { down: Vec::new(), ..too_small }.allows(&join(5..8), 1));
        assert!(!four(0, [500; 4]).after(&join(4..5)).unwrap().allows(&join(5..8), 1));
    }
}
