//! Estimates what a ring change does to each node's disk.
//!
//! The estimate assumes that partitions are equally large. Where large groups make that wrong, a full
//! replica defers its copy: see `worker/rebalance/recipients.rs`.

use std::fmt;

use coterie_base::{NodeName, Partition, SmallMap};
use serde::{Deserialize, Serialize};

use super::placement::Placement;

/// Received data is also in the journals for a while. They hold about this much under writes.
const JOURNAL_BYTES_MAX: u64 = 256 << 20;
/// The ballast (a file that reserves space for a full disk) and the minimum of free space each grow with the data, by
/// at most this part of it.
const RESERVE_DIVISOR: u64 = 16;

/// The file system of a node's data directory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUse {
    /// The node's tables and memtables.
    pub data: u64,
    pub used: u64,
    pub free: u64,
    /// The node refuses values below this much free space.
    pub min_free: u64,
    /// Nodes that report the same number share their free space. `None` if it is unknown.
    pub file_system: Option<u64>,
}

/// The effect of a ring change on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forecast {
    pub name: NodeName,
    pub now: DiskUse,
    /// The bytes that it receives.
    pub gained: u64,
    /// The bytes that it deletes, but only after the change has ended.
    pub freed: u64,
    pub sharing: Sharing,
}

/// What other nodes receive on the same file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sharing {
    pub nodes: u64,
    pub gained: u64,
}

/// How many partitions a node gains and loses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Moved {
    gained: u64,
    lost: u64,
}

impl DiskUse {
    /// Whether the disk is *low*: it has less than twice the minimum of free space.
    pub fn is_low(self) -> bool {
        self.shortfall() > 0
    }

    /// How much more free space the disk needs, not to be low.
    pub fn shortfall(self) -> u64 {
        self.min_free.saturating_mul(2).saturating_sub(self.free)
    }
}

impl Forecast {
    /// The free space that the node needs to keep accepting writes. Zero if it gains nothing.
    pub fn needed(&self) -> u64 {
        if self.gained == 0 {
            return 0;
        }
        let gained = self.gained.saturating_add(self.sharing.gained);
        let journals = JOURNAL_BYTES_MAX.saturating_mul(self.sharing.nodes.saturating_add(1));
        let overhead = gained.min(journals).saturating_add(gained / RESERVE_DIVISOR);
        gained.saturating_add(overhead).saturating_add(self.now.min_free)
    }

    pub fn fits(&self) -> bool {
        self.needed() <= self.now.free
    }

    /// The forecast with 50% more data, and twice the minimum of free space, so that the disk does not become low.
    #[must_use]
    pub fn with_margin(self) -> Self {
        let now = DiskUse { min_free: self.now.min_free.saturating_mul(2), ..self.now };
        let raise = |bytes: u64| bytes.saturating_add(bytes / 2);
        let sharing = Sharing { gained: raise(self.sharing.gained), ..self.sharing };
        Self { now, gained: raise(self.gained), sharing, ..self }
    }

    /// How much more free space the node needs, to take its data and not be [low](DiskUse::is_low).
    pub fn shortfall(&self) -> u64 {
        self.needed().saturating_sub(self.now.free).max(self.now.shortfall())
    }

    /// The disk once the change has ended and moved data is deleted.
    pub fn after(&self) -> DiskUse {
        let data = self.now.data.saturating_add(self.gained).saturating_sub(self.freed);
        let free = self.now.free.saturating_add(self.freed).saturating_sub(self.gained);
        DiskUse { data, used: self.used_after(), free, ..self.now }
    }

    /// The used space once the change has ended and moved data is deleted.
    pub fn used_after(&self) -> u64 {
        self.now.used.saturating_add(self.gained).saturating_sub(self.freed)
    }
}

impl fmt::Display for Forecast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [gained, needed, free] = [self.gained, self.needed(), self.now.free].map(size);
        write!(f, "{} would receive about {gained} and ", self.name)?;
        if self.sharing.nodes > 0 {
            write!(
                f,
                "shares its file system with nodes that would receive {}, so it ",
                size(self.sharing.gained)
            )?;
        }
        write!(f, "needs {needed} of free space, but has {free}")
    }
}

/// One forecast for each member of either version that has reported its disk, in order of name.
pub fn forecast(
    from: &Placement,
    to: &Placement,
    disks: &SmallMap<NodeName, DiskUse>,
) -> Vec<Forecast> {
    let (mut bytes, mut copies) = (0, 0);
    for (member, load) in from.members.iter().zip(from.loads()) {
        if let Some(disk) = disks.get(&member.name) {
            bytes += u128::from(disk.data);
            copies += u128::from(load.partitions);
        }
    }
    let bytes_of = |partitions: u64| {
        u64::try_from(bytes * u128::from(partitions) / copies.max(1)).unwrap_or(u64::MAX)
    };
    let of_member = |(name, moved): (&NodeName, Moved)| {
        let now = *disks.get(name)?;
        // All that a new member holds is a part of its share that has already arrived.
        let received = if from.member(name).is_some() { 0 } else { now.data };
        let gained = bytes_of(moved.gained).saturating_sub(received);
        let freed = bytes_of(moved.lost).min(now.data);
        Some(Forecast { name: name.clone(), now, gained, freed, sharing: Sharing::default() })
    };
    let mut forecasts: Vec<_> = moved(from, to).into_iter().filter_map(of_member).collect();
    add_sharing(&mut forecasts);
    forecasts
}

fn add_sharing(forecasts: &mut [Forecast]) {
    let receivers = forecasts.iter().filter(|it| it.gained > 0);
    let gains: Vec<_> = receivers.filter_map(|it| Some((it.now.file_system?, it.gained))).collect();
    for own in forecasts.iter_mut().filter(|it| it.gained > 0 && it.now.file_system.is_some()) {
        let all = gains.iter().filter(|it| Some(it.0) == own.now.file_system);
        let gained = all.clone().fold(0, |sum: u64, it| sum.saturating_add(it.1));
        own.sharing = Sharing { nodes: all.count() as u64 - 1, gained: gained - own.gained };
    }
}

/// What each member of either version gains and loses.
fn moved<'a>(from: &'a Placement, to: &'a Placement) -> SmallMap<&'a NodeName, Moved> {
    let members = from.members.iter().chain(&to.members);
    let mut moved: SmallMap<_, _> = members.map(|it| (&it.name, Moved::default())).collect();
    for partition in (0..from.partitions.min(to.partitions)).map(Partition) {
        let names = |version: &'a Placement| {
            version.replicas(partition).iter().map(|&at| &version.members[usize::from(at)].name)
        };
        for name in names(to).filter(|name| names(from).all(|old| old != *name)) {
            moved.entry(name).or_default().gained += 1;
        }
        for name in names(from).filter(|name| names(to).all(|new| new != *name)) {
            moved.entry(name).or_default().lost += 1;
        }
    }
    moved
}

/// Whether these consecutive versions may send data even to members that gain no partition. Any replica
/// may get a leaving member's hints, and with fewer replicas, each gets what it has missed. That holds
/// even if a later version undoes the change.
pub fn sends_to_all<'a>(versions: impl Iterator<Item = &'a Placement> + Clone) -> bool {
    versions.clone().zip(versions.skip(1)).any(|(old, new)| {
        new.replicas < old.replicas || old.members.iter().any(|it| new.member(&it.name).is_none())
    })
}

/// The members that may have to store data before the change from `from` to `to` can end.
pub fn receivers<'a>(
    from: &'a Placement,
    to: &'a Placement,
    sends_to_all: bool,
) -> impl Iterator<Item = &'a NodeName> {
    moved(from, to).into_iter().filter_map(move |(name, moved)| {
        (moved.gained > 0 || (sends_to_all && to.member(name).is_some())).then_some(name)
    })
}

/// The [`receivers`] that are low on space.
pub fn low_receivers<'a>(
    from: &'a Placement,
    to: &'a Placement,
    sends_to_all: bool,
    disks: &SmallMap<NodeName, DiskUse>,
) -> impl Iterator<Item = &'a NodeName> {
    receivers(from, to, sends_to_all).filter(|name| is_low(name, disks))
}

/// A receiver that is low on space, in a change whose leaving member is dead and so delivers no hints.
pub(crate) fn low_copy_receiver<'a>(
    from: &'a Placement,
    to: &'a Placement,
    disks: &SmallMap<NodeName, DiskUse>,
) -> Option<&'a NodeName> {
    low_receivers(from, to, to.replicas < from.replicas, disks).next()
}

fn is_low(name: &NodeName, disks: &SmallMap<NodeName, DiskUse>) -> bool {
    disks.get(name).is_some_and(|disk| disk.is_low())
}

fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        mib @ 1..10_240 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::ring::placement::{Change, Member};

    const GIB: u64 = 1 << 30;

    fn member(number: usize) -> Member {
        let name = NodeName::new(&format!("n{number}")).unwrap();
        Member { name, zone: String::new(), weight: 1 }
    }

    /// Disks of 100 GiB, of which the members' hold `data` GiB each.
    fn cluster(members: usize, data: u64) -> (Placement, SmallMap<NodeName, DiskUse>) {
        let disk = |number| {
            let data = if number < members { data * GIB } else { 0 };
            (
                member(number).name,
                DiskUse {
                    data,
                    used: data,
                    free: 100 * GIB - data,
                    min_free: GIB,
                    file_system: None,
                },
            )
        };
        let placement = Placement::bootstrap((0..members).map(member).collect(), 3, 240);
        (placement, (0..=members).map(disk).collect())
    }

    #[test]
    fn the_survivors_of_a_removal_must_have_room_for_a_third_more() {
        for (data, fits, fits_with_margin) in
            [(60, true, true), (70, true, false), (75, false, false)]
        {
            let (from, disks) = cluster(4, data);
            let to = from.without(vec![member(3).name]).unwrap();
            let first = forecast(&from, &to, &disks).remove(0);
            assert_eq!((first.gained, first.freed), (data * GIB / 3, 0));
            assert_eq!((first.fits(), first.with_margin().fits()), (fits, fits_with_margin));
        }
    }

    #[test]
    fn nodes_on_one_file_system_need_room_for_all_their_shares() {
        let (from, mut disks) = cluster(4, 60);
        for number in 0..3 {
            disks.get_mut(&member(number).name).unwrap().file_system = Some(number as u64 / 2);
        }
        let forecasts = forecast(&from, &from.without(vec![member(3).name]).unwrap(), &disks);
        assert_eq!(
            forecasts.iter().map(Forecast::fits).collect::<Vec<_>>(),
            [false, false, true, true]
        );
        assert_eq!(
            forecasts[0].to_string(),
            "n0 would receive about 20 GiB and shares its file system with nodes that would receive \
             20 GiB, so it needs 44 GiB of free space, but has 40 GiB"
        );
    }

    #[test]
    fn data_that_a_new_member_has_received_is_not_counted_twice() {
        let (from, mut disks) = cluster(3, 80);
        let to = from.next(&Change { joins: vec![member(3)], ..Change::default() }).unwrap();
        let halfway = DiskUse {
            data: 30 * GIB,
            used: 30 * GIB,
            free: 70 * GIB,
            min_free: GIB,
            file_system: None,
        };
        disks.insert(member(3).name, halfway);
        assert_eq!(forecast(&from, &to, &disks)[3].used_after(), 60 * GIB);
    }

    #[test]
    fn a_full_node_in_another_zone_gets_the_hints_of_a_leaver_but_no_copy() {
        let zoned = |number| Member { zone: format!("z{}", number % 3), ..member(number) };
        let from = Placement::bootstrap((0..6).map(zoned).collect(), 3, 240);
        let to = from.without(vec![member(0).name]).unwrap();
        let full = DiskUse { data: GIB, used: GIB, free: 0, min_free: GIB, file_system: None };
        let disks = SmallMap::from([(member(1).name, full)]);
        assert_eq!(low_receivers(&from, &to, true, &disks).next(), Some(&member(1).name));
        assert_eq!(low_copy_receiver(&from, &to, &disks), None);
    }

    #[test]
    fn a_change_that_a_later_one_undoes_may_still_send_data_to_all() {
        let (read, _) = cluster(3, 99);
        let joined = read.next(&Change { joins: vec![member(3)], ..Change::default() }).unwrap();
        let left = joined.without(vec![member(3).name]).unwrap();
        assert!(!sends_to_all([&read, &joined].into_iter()));
        assert!(sends_to_all([&read, &joined, &left].into_iter()));

        let fewer = read.next(&Change { replicas: Some(2), ..Change::default() }).unwrap();
        let more = fewer.next(&Change { replicas: Some(3), ..Change::default() }).unwrap();
        assert!(!sends_to_all([&fewer, &more].into_iter()));
        assert!(sends_to_all([&read, &fewer, &more].into_iter()));
    }

    #[test]
    fn a_full_cluster_takes_a_node_of_the_same_size() {
        let (from, disks) = cluster(9, 99);
        let to = from.next(&Change { joins: vec![member(9)], ..Change::default() }).unwrap();
        let forecasts = forecast(&from, &to, &disks);
        assert!(forecasts.len() == 10 && forecasts.iter().all(Forecast::fits));
        assert!(forecasts.iter().all(|it| it.used_after() < 90 * GIB));
        assert_eq!(low_receivers(&from, &to, false, &disks).next(), None);
        let fewer = from.without(vec![member(8).name]).unwrap();
        assert_eq!(low_receivers(&from, &fewer, true, &disks).next(), Some(&member(0).name));
    }
}
