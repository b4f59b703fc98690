//! Whether healing could remove each member, if it failed. It asks healing's guards about supposed losses.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use coterie_base::{ColdSort as _, NodeName, SmallMap};
use coterie_protocol::control::guards::{Guard, check_ring};
use coterie_protocol::control::{Disks, Situation, explain_guard};
use coterie_protocol::ring::capacity::{DiskUse, forecast};
use coterie_protocol::ring::{Member, Placement};
use coterie_protocol::wire::PlacementTag;

use crate::advice::Known;

/// How many losses are tried: the two largest members of up to four zones, or all of a small ring.
const TRIED_MAX: usize = 8;
/// The cache starts again beyond this. An entry takes 24 KiB with the default number of partitions.
const CACHED_MAX: usize = 32;

type Successor = (PlacementTag, NodeName, Arc<Placement>);

/// Consoles and scrapes ask every few seconds, and a successor takes milliseconds to compute.
static SUCCESSORS: Mutex<Vec<Successor>> = Mutex::new(Vec::new());

/// A member of a stable ring, and the guard that would keep healing from removing it.
pub(super) struct Exposure {
    pub lost: NodeName,
    pub guard: Guard,
}

impl Exposure {
    pub(super) fn of_disks(situation: &Situation) -> Option<Self> {
        worst_losses(situation.newest()).into_iter().find_map(|lost| {
            let next = without(situation.newest(), &lost.name)?;
            let short = situation.short_of_margin(&next).into_iter().next()?;
            Some(Self { lost: lost.name.clone(), guard: Guard::WouldFill(short) })
        })
    }

    /// `None` if healing is off, and for one or two members, which obviously cannot heal.
    pub(super) fn of_ring(
        Known { situation, healing, membership, .. }: &Known<'_>,
    ) -> Option<Self> {
        let members = &situation.newest().members;
        members.iter().filter(|_| healing.after_ms > 0 && members.len() > 2).find_map(|lost| {
            let guard =
                check_ring(&situation.live, &lost.name, membership.baseline as usize).err()?;
            Some(Self { lost: lost.name.clone(), guard })
        })
    }

    pub(super) fn text(&self) -> String {
        let (lost, (_, why)) = (&self.lost, explain_guard(&self.guard, &self.lost));
        match self.guard {
            Guard::WouldFill(_) => format!(
                "the cluster has too little disk space to recover from a failed node: without {lost} and {why}"
            ),
            Guard::Zone(_) => format!("healing would not remove {lost}, because {why}"),
            _ => format!("healing would not remove a failed member, because {why}"),
        }
    }
}

/// The free space that the member `name` would need if another one failed. It uses no peer's report,
/// so it does not know of nodes that share its file system.
pub fn needed_after_loss(ring: &Placement, name: &NodeName, disk: DiskUse) -> u64 {
    let disks = Disks::from([(name.clone(), disk)]);
    let others = worst_losses(ring).into_iter().filter(|lost| lost.name != *name);
    let successors = others.filter_map(|lost| without(ring, &lost.name));
    let forecasts = successors.flat_map(|next| forecast(ring, &next, &disks));
    forecasts.map(|it| it.with_margin().needed()).max().unwrap_or(0)
}

/// The version that follows `ring` once the member `name` is removed.
fn without(ring: &Placement, name: &NodeName) -> Option<Arc<Placement>> {
    let is_it = |it: &&Successor| it.0 == ring.tag && it.1 == *name;
    let cached = lock(&SUCCESSORS).iter().find(is_it).map(|it| it.2.clone());
    cached.or_else(|| {
        let next = Arc::new(ring.without(vec![name.clone()]).ok()?);
        let mut cache = lock(&SUCCESSORS);
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.push((ring.tag, name.clone(), next.clone()));
        Some(next)
    })
}

/// The members whose loss moves the most data. A zone's data usually stays in that zone, so each
/// zone's largest member comes first. With at most N members, a loss moves nothing.
pub(super) fn worst_losses(ring: &Placement) -> Vec<&Member> {
    if ring.members.len() <= usize::from(ring.wanted) {
        return Vec::new();
    }
    let mut members: Vec<_> = ring.members.iter().zip(ring.loads()).collect();
    members.cold_sort_by_key(|(_, load)| Reverse(load.partitions));
    let mut seen: SmallMap<&str, usize> = SmallMap::new();
    let mut ranked = Vec::new();
    for (member, _) in members {
        let rank = seen.entry(&member.zone).or_default();
        ranked.push((*rank, member));
        *rank += 1;
    }
    ranked.cold_sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(TRIED_MAX).map(|(_, member)| member).collect()
}
