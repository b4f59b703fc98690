//! Previews a ring change: which copies move, how many stay available meanwhile, and how long it takes.

use std::collections::BTreeMap;
use std::time::Duration;

use coterie_base::{NodeName, Partition, SmallMap};

use super::succession::{Change, PlanRefused};
use super::table::Placement;

/// The preview of a ring change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The version that it would make.
    pub placement: Placement,
    /// The transfers, sorted by sender and receiver.
    pub moves: Vec<Move>,
    /// Before anything has moved.
    pub before: Stage,
    /// While both versions are live. Writes need a majority in each, and only the parent's copies are complete.
    pub during: Stage,
    /// When the parent has retired.
    pub after: Stage,
}

/// Copies that one node fetches from another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The replica that is replaced, if it is up. Otherwise the first replica that is.
    pub from: NodeName,
    /// The new replica.
    pub to: NodeName,
    /// How many partitions it receives.
    pub partitions: u32,
    /// How much that is, as far as the sizes of partitions are known.
    pub bytes: u64,
}

/// The redundancy in one phase of a change, if no node fails or returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stage {
    /// The fewest complete copies that any partition has on members that are up.
    pub copies_min: u8,
    /// Partitions that are not writable by quorum: in some live version, no majority of their replicas
    /// is alive.
    pub unwritable: u32,
}

impl Plan {
    /// Previews `change` on `parent`. `alive` says whether a member is up, and `bytes` gives a partition's size, or 0
    /// if that is unknown.
    ///
    /// # Errors
    /// [`PlanRefused`] if there is no such version.
    pub fn new(
        parent: &Placement,
        change: &Change,
        alive: impl Fn(&NodeName) -> bool,
        bytes: impl Fn(Partition) -> u64,
    ) -> Result<Self, PlanRefused> {
        let placement = parent.next(change)?;
        let living = |of: &Placement| -> Vec<bool> {
            of.members.iter().map(|member| alive(&member.name)).collect()
        };
        let (old, new) = (stage(parent, &living(parent)), stage(&placement, &living(&placement)));
        let during = Stage {
            copies_min: old.copies_min,
            unwritable: unwritable_in_either(parent, &placement, &living),
        };
        let moves = moves(parent, &placement, &living(parent), bytes);
        Ok(Self { placement, moves, before: old, during, after: new })
    }

    /// How long the moving takes if every node sends and receives at this rate: as long as the node
    /// with most to do. None if the rate is 0 and something is to be moved.
    #[must_use]
    pub fn takes(&self, bytes_per_second: u64) -> Option<Duration> {
        let mut sent: SmallMap<&NodeName, u64> = SmallMap::new();
        let mut received: SmallMap<&NodeName, u64> = SmallMap::new();
        for moved in &self.moves {
            for sum in [sent.entry(&moved.from), received.entry(&moved.to)] {
                let sum = sum.or_default();
                *sum = sum.saturating_add(moved.bytes);
            }
        }
        let most = sent.values().chain(received.values()).copied().max().unwrap_or(0);
        let millis = u128::from(most) * 1000;
        match (most, bytes_per_second) {
            (0, _) => Some(Duration::ZERO),
            (_, 0) => None,
            (_, rate) => {
                let millis = millis.div_ceil(u128::from(rate));
                Some(Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)))
            }
        }
    }
}

fn stage(placement: &Placement, living: &[bool]) -> Stage {
    let replicas = || placement.table.chunks(usize::from(placement.replicas));
    let fewest = replicas().map(|replicas| alive_of(replicas, living)).min().unwrap_or(0);
    let short = replicas().filter(|replicas| !majority_of(replicas, living)).count();
    Stage {
        copies_min: u8::try_from(fewest).unwrap_or(u8::MAX),
        unwritable: u32::try_from(short).unwrap_or(u32::MAX),
    }
}

fn unwritable_in_either(
    parent: &Placement,
    next: &Placement,
    living: &impl Fn(&Placement) -> Vec<bool>,
) -> u32 {
    let (before, after) = (living(parent), living(next));
    let short = |p: &u16| {
        let (old, new) = (parent.replicas(Partition(*p)), next.replicas(Partition(*p)));
        !majority_of(old, &before) || !majority_of(new, &after)
    };
    u32::try_from((0..parent.partitions).filter(short).count()).unwrap_or(u32::MAX)
}

fn alive_of(replicas: &[u16], living: &[bool]) -> usize {
    replicas.iter().filter(|&&replica| living[usize::from(replica)]).count()
}

fn majority_of(replicas: &[u16], living: &[bool]) -> bool {
    alive_of(replicas, living) > replicas.len() / 2
}

fn moves(
    parent: &Placement,
    next: &Placement,
    living: &[bool],
    bytes: impl Fn(Partition) -> u64,
) -> Vec<Move> {
    let now: Vec<Option<u16>> =
        parent.members.iter().map(|member| next.member(&member.name)).collect();
    let mut sums: BTreeMap<(u16, u16), (u32, u64)> = BTreeMap::new();
    for partition in (0..parent.partitions).map(Partition) {
        let (old, new) = (parent.replicas(partition), next.replicas(partition));
        let stays = |replica: &u16| {
            now[usize::from(*replica)].is_some_and(|replica| new.contains(&replica))
        };
        let mut given_up = old.iter().filter(|&replica| !stays(replica));
        let was =
            |replica: &u16| old.iter().any(|&before| now[usize::from(before)] == Some(*replica));
        for &taker in new.iter().filter(|&replica| !was(replica)) {
            let relieved = given_up.next();
            let lives = |replica: &&u16| living[usize::from(**replica)];
            let source = relieved.filter(lives).or_else(|| old.iter().find(lives));
            let Some(&giver) = source.or(relieved).or(old.first()) else { continue };
            let sum = sums.entry((giver, taker)).or_default();
            *sum = (sum.0 + 1, sum.1.saturating_add(bytes(partition)));
        }
    }
    let to_move = |((giver, taker), (partitions, bytes)): ((u16, u16), (u32, u64))| Move {
        from: parent.members[usize::from(giver)].name.clone(),
        to: next.members[usize::from(taker)].name.clone(),
        partitions,
        bytes,
    };
    sums.into_iter().map(to_move).collect()
}
