//! Advice on adding nodes.

use coterie_base::{ColdSort as _, NodeName, SmallSet};
use coterie_proto::{Advice, NewNodes, Problem, WayOut};
use coterie_protocol::control::{SPARE_VERSIONS, Situation};
use coterie_protocol::ring::capacity::{DiskUse, Forecast, forecast};
use coterie_protocol::ring::{Change, Member, Placement};

use super::known::Known;
use super::way_out::{self, listed};
use crate::from_core::narrow;

/// The numbers of new nodes that are tried, for each twelve members. Each try costs placements.
const COUNTS: [usize; 8] = [1, 2, 3, 4, 6, 9, 12, 18];
const MEMBERS_PER_STEP: usize = 12;
/// The weights that are tried, as multiples of the median. No number of its equals takes a member's last partition.
const WEIGHTS: [u32; 2] = [1, 32];

/// Whether a situation solves a problem.
pub(super) type Goal<'a> = &'a dyn Fn(&Situation) -> bool;

/// The running nodes that wait to join.
struct Waiting {
    /// Adds those that have room.
    change: Change,
    without_room: Vec<Forecast>,
    /// Adds those of them that need no command.
    automatic: Change,
}

impl Waiting {
    fn of(known: &Known<'_>) -> Self {
        let (mut change, mut manual) = (Change::default(), Vec::new());
        for (name, node, own) in known.reported() {
            let by_itself = own.joins_by_itself();
            // A node that returns after its removal may have to deliver its old writes before it joins.
            let is_held = own.returned.as_ref().is_some_and(|it| it.holds_join);
            let is_outside = node.member().reachable && !known.ring.members().contains(&name);
            if let Some(by_itself) = by_itself.filter(|_| is_outside && !is_held) {
                manual.extend((!by_itself).then(|| name.clone()));
                change.add_join(name, Some((&node.member().zone, node.member().weight)));
            }
        }
        let without_room = known.situation.drop_those_without_room(&mut change);
        let mut automatic = change.clone();
        automatic.joins.retain(|it| !manual.contains(&it.name));
        if (1..change.joins.len()).contains(&automatic.joins.len()) {
            // Without the others, their shares are larger.
            known.situation.drop_those_without_room(&mut automatic);
        }
        Self { change, without_room, automatic }
    }

    /// What makes them join, if they may.
    fn way_in(&self, situation: &Situation) -> Option<WayOut> {
        let names = |it: &Change| it.joins.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
        // A command would compete with an automatic join.
        // The number of live versions is limited. An automatic join must leave `SPARE_VERSIONS` of them free, and a
        // command may use them all.
        if !self.automatic.joins.is_empty() && situation.allows(&self.automatic, SPARE_VERSIONS) {
            return Some(way_out::wait_for_joins(&names(&self.automatic)));
        }
        let joins = &self.change.joins;
        if joins.is_empty() || !situation.allows(&self.change, 0) {
            return None;
        }
        let members = &situation.newest().members;
        let is_new = |zone: &&str| !zone.is_empty() && members.iter().all(|it| it.zone != *zone);
        let zones: SmallSet<&str> =
            joins.iter().map(|it| it.zone.as_str()).filter(is_new).collect();
        Some(way_out::join(&names(&self.change), &zones.into_iter().collect::<Vec<_>>()))
    }
}

/// Nodes that run, but will not join unless an operator acts.
pub(super) fn joining(known: &Known<'_>) -> Option<Advice> {
    let waiting = known.membership.has_majority.then(|| Waiting::of(known))?;
    let way = waiting.way_in(&known.situation).filter(|it| !it.command.is_empty());
    let way = way.or_else(|| way_out::relieve(waiting.without_room.clone()))?;
    let names: Vec<NodeName> = way.nodes.iter().filter_map(|it| NodeName::new(it).ok()).collect();
    Advice::new(Problem::Joining, format!("To let {} join", listed(&names)), vec![way])
}

/// A single node is a cluster by intent. A removal beside another change can leave too few members.
pub(super) fn few_copies(known: &Known<'_>) -> Option<Advice> {
    let situation = &known.situation;
    let (copies, wanted) = (situation.newest().replicas, situation.newest().wanted);
    if copies == 1 || copies == wanted || situation.is_changing() || !situation.down.is_empty() {
        return None;
    }
    let has_enough = |it: &Situation| it.newest().replicas == wanted;
    let members: Vec<NodeName> =
        situation.newest().members.iter().map(|it| it.name.clone()).collect();
    let goal = format!("To keep {wanted} copies instead of {copies}");
    Advice::new(
        Problem::FewCopies,
        goal,
        grow(known, &members, &[], &has_enough).into_iter().collect(),
    )
}

/// The fewest new nodes that reach the goal, with those that wait to join. They go into the zones of
/// `needy`, and have room for their shares even without the members `lost`.
pub(super) fn grow(
    known: &Known<'_>,
    needy: &[NodeName],
    lost: &[NodeName],
    goal: Goal<'_>,
) -> Option<WayOut> {
    let situation = &known.situation;
    if !situation.may_allow_change(0) || !known.membership.has_majority {
        return None;
    }
    let waiting = Waiting::of(known);
    if situation.after(&waiting.change).is_ok_and(|it| goal(&it)) {
        return waiting.way_in(situation);
    }
    let (typical, step) = (
        like_members(situation, needy),
        situation.newest().members.len().div_ceil(MEMBERS_PER_STEP),
    );
    let mut sizes = WEIGHTS.into_iter().flat_map(|factor| COUNTS.map(|count| (count, factor)));
    sizes.find_map(|(count, factor)| {
        let weight = typical.weight.saturating_mul(factor);
        let new = NewNodes { count: narrow(count * step), weight, ..typical.clone() };
        let (before, members) = suppose(situation, &new);
        let change =
            Change { joins: [&waiting.change.joins[..], &members].concat(), ..Change::default() };
        let after =
            before.after(&change).ok().filter(|it| goal(it) && before.allows(&change, 0))?;
        Some(way_out::add_nodes(new, needed_bytes(&after, &members, lost)))
    })
}

/// One node with the median weight, for the zones of `needy`.
fn like_members(situation: &Situation, needy: &[NodeName]) -> NewNodes {
    let mut weights: Vec<u32> = situation.newest().members.iter().map(|it| it.weight).collect();
    weights.cold_sort();
    let members = situation.live.iter().flat_map(|version| &version.members);
    let zones = members.filter(|it| needy.contains(&it.name) && !it.zone.is_empty());
    let zones: SmallSet<String> = zones.map(|it| it.zone.clone()).collect();
    NewNodes { count: 1, weight: weights[weights.len() / 2], zones: zones.into_iter().collect() }
}

/// The situation once such nodes run, with disks of any size.
fn suppose(situation: &Situation, new: &NewNodes) -> (Situation, Vec<Member>) {
    let min_free = situation.disks.values().map(|it| it.min_free).max().unwrap_or(0);
    let disk = DiskUse { free: u64::MAX / 2, min_free, ..DiskUse::default() };
    let member = |at: usize| {
        let zone = new.zones.get(at % new.zones.len().max(1)).cloned().unwrap_or_default();
        Some(Member {
            name: NodeName::new(&format!("supposed-node-{at}")).ok()?,
            zone,
            weight: new.weight,
        })
    };
    let members: Vec<Member> = (0..new.count as usize).filter_map(member).collect();
    let mut situation = situation.clone();
    situation.disks.extend(members.iter().map(|it| (it.name.clone(), disk)));
    (situation, members)
}

/// The most that one of the `new` members needs, with healing's margin.
fn needed_bytes(joined: &Situation, new: &[Member], lost: &[NodeName]) -> u64 {
    let largest = |next: &Placement| {
        let forecasts = forecast(&joined.reads, next, &joined.disks).into_iter();
        forecasts
            .filter(|it| new.iter().any(|member| member.name == it.name))
            .max_by_key(|it| it.gained)
    };
    let Some(share) = largest(joined.newest()) else { return 0 };
    let later = joined.without(lost).and_then(|next| largest(&next)).map_or(0, |it| it.gained);
    // While a member is down, the first share is deleted only after the second has arrived.
    let gained =
        if joined.down.is_empty() { share.gained.max(later) } else { share.gained + later };
    // Even a node that receives nothing needs its minimum of free space.
    Forecast { gained: gained.max(1), ..share }.with_margin().needed()
}
