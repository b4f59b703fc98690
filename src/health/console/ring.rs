//! The state of the partitions, who owns them, and how far a ring change is.

use std::collections::BTreeMap;

use coterie_base::{ColdSort as _, NodeName, Partition, SmallMap};
use coterie_proto::ClusterView;
use coterie_protocol::ring::{Placement, View};
use serde::Serialize;

use crate::{Availability, Judgement, PartitionState, UnderWay};

/// A large cluster with several failures has hundreds of causes, and the largest tell the story.
const CAUSES_MAX: usize = 10;

#[derive(Debug, Serialize)]
pub(super) struct Ring {
    version: u32,
    replicas: u32,
    partitions: u16,
    /// The members of the oldest and the newest version, in order of name.
    owners: Vec<Owner>,
    /// The [`severity`] of each partition's state, as one digit.
    states: String,
    /// For each partition, the position in `owners` of its first replica in the newest version.
    first_replicas: Vec<usize>,
    /// The worst and largest first.
    causes: Vec<Cause>,
    change: Option<RingChangeDocument>,
}

/// The partitions that are in the same bad state, and miss the same replicas.
#[derive(Debug, Serialize)]
struct Cause {
    state: u8,
    missing: Vec<String>,
    partitions: u32,
}

#[derive(Debug, Default, Serialize)]
struct Owner {
    name: String,
    zone: String,
    weight: u32,
    /// The partitions that it replicates in the newest version.
    partitions: u32,
    /// The same in the oldest version.
    partitions_before: u32,
}

#[derive(Debug, Serialize)]
struct RingChangeDocument {
    /// From which version to which.
    way: String,
    stage: String,
    waits: Vec<String>,
    /// Each old replica of a partition that moves makes one transfer, unless it is down.
    transfers: u64,
    /// The `partitions_left` of `coterie status`.
    transfers_left: u64,
}

impl Ring {
    pub(super) fn new(ring: &View, Judgement { health, availability }: &Judgement) -> Self {
        let (oldest, newest) = (&ring.oldest().placement, &ring.newest().placement);
        let mut owners = SmallMap::new();
        add_owners(&mut owners, oldest, |owner| &mut owner.partitions_before);
        add_owners(&mut owners, newest, |owner| &mut owner.partitions);
        let change = UnderWay::explained(health).filter(|_| ring.is_changing());
        let names: Vec<&NodeName> = owners.keys().collect();
        let first_replica = |partition| {
            let first = ring.newest().replica_names(Partition(partition)).next();
            first.and_then(|name| names.binary_search(&name).ok()).unwrap_or(0)
        };
        let digit = |state: &PartitionState| char::from(b'0' + severity(*state));
        Self {
            states: availability.states().iter().map(digit).collect(),
            first_replicas: (0..newest.partitions).map(first_replica).collect(),
            causes: causes(availability),
            version: newest.tag.number,
            replicas: newest.replicas.into(),
            partitions: newest.partitions,
            owners: owners.into_values().collect(),
            change: change.map(|change| RingChangeDocument::new(&change, ring, health.view())),
        }
    }
}

fn severity(state: PartitionState) -> u8 {
    match state {
        PartitionState::FullyReplicated => 0,
        PartitionState::UnderReplicated => 1,
        PartitionState::Unavailable => 2,
    }
}

fn causes(availability: &Availability) -> Vec<Cause> {
    let mut counts: BTreeMap<(u8, Vec<&str>), u32> = BTreeMap::new();
    for (partition, &state) in availability.states().iter().enumerate() {
        if state != PartitionState::FullyReplicated {
            *counts.entry((severity(state), availability.missing(partition))).or_default() += 1;
        }
    }
    let cause = |((state, missing), partitions): ((u8, Vec<&str>), u32)| Cause {
        state,
        missing: missing.into_iter().map(str::to_owned).collect(),
        partitions,
    };
    let mut causes: Vec<Cause> = counts.into_iter().map(cause).collect();
    causes.cold_sort_by_key(|cause| std::cmp::Reverse((cause.state, cause.partitions)));
    causes.truncate(CAUSES_MAX);
    causes
}

fn add_owners(
    owners: &mut SmallMap<NodeName, Owner>,
    placement: &Placement,
    partitions: fn(&mut Owner) -> &mut u32,
) {
    for (member, load) in placement.members.iter().zip(placement.loads()) {
        let owner = owners.entry(member.name.clone()).or_default();
        (owner.name, owner.zone) = (member.name.to_string(), member.zone.clone());
        owner.weight = member.weight;
        *partitions(owner) = load.partitions;
    }
}

impl RingChangeDocument {
    fn new(change: &UnderWay, ring: &View, view: &ClusterView) -> Self {
        let moving = (0..ring.partitions()).map(Partition).filter(|at| !ring.is_unmoved(*at));
        let mut by_sender: SmallMap<&NodeName, u64> = SmallMap::new();
        for name in moving.flat_map(|partition| ring.oldest().replica_names(partition)) {
            *by_sender.entry(name).or_default() += 1;
        }
        // Only members that have reported count, as in `transfers_left`, so that the two figures can be compared.
        by_sender.retain(|name, _| {
            view.ring_member(name.as_str()).is_some_and(|node| node.report.is_some())
        });
        let transfers_left = change.transfers_left();
        Self {
            way: change.way(),
            stage: change.stage(),
            waits: change.waits().collect(),
            transfers: transfers_left.max(by_sender.values().sum()),
            transfers_left,
        }
    }
}
