//! Derives a version's table from its parent's, moving as few replicas as possible. It takes two steps:
//!
//! 1. *Settling* makes each partition valid for the new members, zones and N (see `share`). A member's *room* is its
//!    share minus what it holds. Surplus replicas leave the members with the least room, and missing ones go to those
//!    with the most.
//! 2. *Levelling* brings every member to its exact share. A member with room replaces one that holds too much,
//!    preferably where the replica moves anyway. If no partition allows that, a chain of exchanges does: the shares are
//!    feasible, so an augmenting path exists, and a breadth-first search finds the shortest.
//!
//! A member takes the position in the preference list of the one that it replaces. A new member is therefore the first
//! replica about as often as the others.

use std::cmp::Reverse;
use std::collections::VecDeque;

use coterie_base::{ColdSort as _, SmallSet};
use xxhash_rust::xxh3::xxh3_64;

use super::member::Member;
use super::share::Shares;
use super::zoning::{Zoning, distinct_zones_first};

/// The new table: for each partition, `replicas` indexes into `members`, in order of preference. `old` has each
/// partition's present replicas, with `None` for one that is no longer a member.
pub(super) fn steal(members: &[Member], replicas: u8, old: &[Vec<Option<u16>>]) -> Vec<u16> {
    let partitions = u16::try_from(old.len()).unwrap_or(u16::MAX);
    let zoning = Zoning::new(members);
    let mut held = vec![0; members.len()];
    old.iter().flatten().flatten().for_each(|&member| held[usize::from(member)] += 1);
    let shares = zoning.shares(members, &held, replicas, partitions);
    let mut table = Table::new(&zoning, &shares, &held, old);
    for partition in 0..old.len() {
        table.settle(partition, usize::from(replicas));
    }
    for (member, of) in (0u16..).zip(members) {
        let start = xxh3_64(of.name.as_str().as_bytes()) % u64::from(partitions);
        table.level(member, usize::try_from(start).unwrap_or(0));
    }
    let in_order = |row: &Vec<Option<u16>>| {
        let row: Vec<u16> = row.iter().copied().flatten().collect();
        distinct_zones_first(&row, &zoning.zone_of)
    };
    table.replicas.iter().flat_map(in_order).collect()
}

/// A step of an exchange: in the partition, the giver's place goes to the taker.
struct Exchange {
    partition: usize,
    giver: u16,
    taker: u16,
}

/// A table in the making.
struct Table<'a> {
    zone_of: &'a [usize],
    /// Of each zone, how many replicas every partition has at least, and at most.
    base: &'a [u8],
    top: Vec<u8>,
    base_sum: usize,
    /// How much more each member has to hold; negative if it holds too much.
    room: Vec<i64>,
    /// Members by room: mirrors `room`.
    by_room: SmallSet<(i64, Reverse<u16>)>,
    /// Of each partition; `None` is a vacancy.
    replicas: Vec<Vec<Option<u16>>>,
    old: &'a [Vec<Option<u16>>],
}

impl<'a> Table<'a> {
    fn new(
        zoning: &'a Zoning,
        shares: &'a Shares,
        held: &[u64],
        old: &'a [Vec<Option<u16>>],
    ) -> Self {
        let mut room: Vec<i64> = held.iter().map(|&held| -signed(held)).collect();
        for (of_zone, shares) in zoning.members.iter().zip(&shares.nodes) {
            for (&member, &share) in of_zone.iter().zip(shares) {
                room[usize::from(member)] += signed(share);
            }
        }
        let top = |(of_zone, &base): (&Vec<u16>, &u8)| {
            u8::try_from(of_zone.len()).unwrap_or(u8::MAX).min(base.saturating_add(1))
        };
        Self {
            zone_of: &zoning.zone_of,
            base: &shares.base,
            top: zoning.members.iter().zip(&shares.base).map(top).collect(),
            base_sum: shares.base.iter().map(|&base| usize::from(base)).sum(),
            by_room: (0u16..).zip(&room).map(|(member, &room)| (room, Reverse(member))).collect(),
            room,
            replicas: old.to_vec(),
            old,
        }
    }

    /// Makes a partition one that zones and N allow.
    fn settle(&mut self, partition: usize, replicas: usize) {
        let zones_of = |table: &Self| {
            let mut zones: Vec<usize> =
                table.members(partition).map(|member| table.zone(member)).collect();
            zones.cold_sort();
            zones.dedup();
            zones
        };
        for zone in zones_of(self) {
            while self.count(partition, zone) > self.top[zone] {
                self.drop_one(partition, |table, member| table.zone(member) == zone);
            }
        }
        loop {
            // `missing` counts the places that zones below their base still need. Those are kept free, if need be by
            // dropping a replica from a zone above its base.
            let covered = |&zone: &usize| self.count(partition, zone).min(self.base[zone]);
            let covered: usize = zones_of(self).iter().map(|zone| usize::from(covered(zone))).sum();
            let missing = self.base_sum - covered;
            let held = self.members(partition).count();
            if held + missing > replicas {
                self.drop_one(partition, |table, member| {
                    let zone = table.zone(member);
                    table.count(partition, zone) > table.base[zone]
                });
            } else if held < replicas {
                self.add_one(partition, missing > 0);
            } else {
                return;
            }
        }
    }

    /// Removes the replica with the least room, among those that `may` allows.
    fn drop_one(&mut self, partition: usize, may: impl Fn(&Self, u16) -> bool) {
        let goes = self.members(partition).filter(|&member| may(self, member));
        let goes = goes.min_by_key(|&member| (self.room[usize::from(member)], member));
        let goes = goes.expect("a partition beyond its bounds has a home beyond them");
        let place = self.replicas[partition].iter().position(|&replica| replica == Some(goes));
        place.into_iter().for_each(|place| self.replicas[partition][place] = None);
        self.make_room(goes, 1);
    }

    /// The member with the most room, of those that zones allow, takes a vacant place.
    fn add_one(&mut self, partition: usize, to_base: bool) {
        let may = |member: u16| {
            let zone = self.zone(member);
            let bound = if to_base { self.base[zone] } else { self.top[zone] };
            self.count(partition, zone) < bound && !self.holds(partition, member)
        };
        let comes = self.by_room.iter().rev().map(|&(_, Reverse(member))| member);
        let comes = comes.into_iter().find(|&member| may(member));
        let comes = comes.expect("there are at least N members, as the bounds of zones allow");
        let replicas = &mut self.replicas[partition];
        match replicas.iter().position(Option::is_none) {
            Some(vacant) => replicas[vacant] = Some(comes),
            None => replicas.push(Some(comes)),
        }
        self.make_room(comes, -1);
    }

    /// Brings a member with room to its share; `start` is where it begins to look.
    fn level(&mut self, member: u16, start: usize) {
        for anyway in [true, false] {
            for step in 0..self.replicas.len() {
                if self.room[usize::from(member)] <= 0 {
                    return;
                }
                let partition = (start + step) % self.replicas.len();
                if !self.holds(partition, member)
                    && let Some(giver) = self.giver(partition, member, anyway)
                {
                    self.exchange(&Exchange { partition, giver, taker: member });
                }
            }
        }
        while self.room[usize::from(member)] > 0 {
            let Some(path) = self.augmenting_path(member) else { return };
            path.iter().for_each(|step| self.exchange(step));
        }
    }

    /// The replica that `taker` should replace: the one furthest above its share. With `anyway`, only replicas that are
    /// new in this version count, because replacing those moves no more data.
    fn giver(&self, partition: usize, taker: u16, anyway: bool) -> Option<u16> {
        let gives = |&replica: &u16| {
            self.room[usize::from(replica)] < 0
                && !(anyway && self.old[partition].contains(&Some(replica)))
                && self.may(partition, replica, taker)
        };
        let givers = self.members(partition).filter(gives);
        givers.min_by_key(|&replica| (self.room[usize::from(replica)], replica))
    }

    /// A shortest chain of exchanges that leads from a member that holds too much to this one,
    /// which holds too little.
    fn augmenting_path(&self, to: u16) -> Option<Vec<Exchange>> {
        let mut next: Vec<Option<(usize, u16)>> = vec![None; self.room.len()];
        let mut queue = VecDeque::from([to]);
        while let Some(taker) = queue.pop_front() {
            for partition in (0..self.replicas.len()).filter(|&p| !self.holds(p, taker)) {
                for giver in self.members(partition) {
                    let seen = giver == to || next[usize::from(giver)].is_some();
                    if seen || !self.may(partition, giver, taker) {
                        continue;
                    }
                    next[usize::from(giver)] = Some((partition, taker));
                    if self.room[usize::from(giver)] < 0 {
                        let after = |step: &Exchange| {
                            let giver = step.taker;
                            let (partition, taker) = next[usize::from(giver)]?;
                            Some(Exchange { partition, giver, taker })
                        };
                        let first = Exchange { partition, giver, taker };
                        return Some(std::iter::successors(Some(first), after).collect());
                    }
                    queue.push_back(giver);
                }
            }
        }
        None
    }

    /// Whether the bounds of the zones allow `taker` to replace `giver`.
    fn may(&self, partition: usize, giver: u16, taker: u16) -> bool {
        let (from, to) = (self.zone(giver), self.zone(taker));
        from == to
            || (self.count(partition, from) > self.base[from]
                && self.count(partition, to) < self.top[to])
    }

    fn exchange(&mut self, step: &Exchange) {
        let place =
            self.replicas[step.partition].iter().position(|&replica| replica == Some(step.giver));
        let place = place.expect("who gives a place has it");
        self.replicas[step.partition][place] = Some(step.taker);
        self.make_room(step.giver, 1);
        self.make_room(step.taker, -1);
    }

    fn make_room(&mut self, member: u16, more: i64) {
        let room = &mut self.room[usize::from(member)];
        self.by_room.remove(&(*room, Reverse(member)));
        *room += more;
        self.by_room.insert((*room, Reverse(member)));
    }

    fn members(&self, partition: usize) -> impl Iterator<Item = u16> {
        self.replicas[partition].iter().copied().flatten()
    }

    fn holds(&self, partition: usize, member: u16) -> bool {
        self.replicas[partition].contains(&Some(member))
    }

    fn zone(&self, member: u16) -> usize {
        self.zone_of[usize::from(member)]
    }

    /// How many replicas of a partition are in a zone.
    fn count(&self, partition: usize, zone: usize) -> u8 {
        let count = self.members(partition).filter(|&member| self.zone(member) == zone).count();
        u8::try_from(count).unwrap_or(u8::MAX)
    }
}

fn signed(slots: u64) -> i64 {
    i64::try_from(slots).unwrap_or(i64::MAX)
}
