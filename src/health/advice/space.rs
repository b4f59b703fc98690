//! Advice on disk space, and on what would stop healing.

use coterie_base::{NodeName, SmallSet};
use coterie_proto::{Advice, Problem, WayOut};
use coterie_protocol::control::guards::{Guard, check_ring};
use coterie_protocol::control::{Outlook, Room, Situation};
use coterie_protocol::ring::Change;
use coterie_protocol::ring::capacity::{Forecast, forecast};

use super::growth;
use super::known::Known;
use super::way_out::{self, listed};

/// Members that are full, or that a ring change is waiting for.
pub(super) fn shortage(known: &Known<'_>) -> Option<Advice> {
    let situation = &known.situation;
    let full = known.reported().filter(|(name, node, own)| {
        let is_full = own.replica.as_ref().is_some_and(|it| it.is_disk_full);
        is_full && node.member().home && situation.newest().member(name).is_some()
    });
    let needy: SmallSet<NodeName> =
        full.map(|it| it.0).chain(situation.low_receivers().cloned()).collect();
    let needy: Vec<NodeName> = needy.into_iter().collect();
    if needy.is_empty() {
        return None;
    }
    let of_needy = |it: &Situation| {
        let mut forecasts = forecast(&it.reads, it.newest(), &it.disks);
        forecasts.retain(|it| needy.contains(&it.name));
        forecasts
    };
    let relieves =
        |it: &Situation| of_needy(it).iter().all(|it| it.gained == 0 && !it.after().is_low());
    // No ring change ends while a member is down.
    let relief = if !situation.down.is_empty() {
        None
    } else if situation.is_changing() && relieves(situation) {
        Some(way_out::wait_for_change())
    } else {
        growth::grow(known, &needy, &[], &relieves)
    };
    let ways = relief.into_iter().chain(way_out::relieve(of_needy(situation))).collect();
    Advice::new(Problem::DiskSpace, format!("To make room on {}", listed(&needy)), ways)
}

/// What lets the other members take over from these.
pub(super) fn for_removal(situation: &Situation, names: &[NodeName]) -> Option<WayOut> {
    match situation.without(names) {
        // Too few members would remain for the replication factor, and free space cannot change that.
        Some(next) if next.replicas < situation.newest().replicas => None,
        Some(next) => way_out::relieve(situation.short_of_margin(&next)),
        None => way_out::relieve(refused(situation.removal_outlook(names))),
    }
}

/// What lets an operator's change pass, which would fill the disks that `outlook` refuses.
pub(crate) fn for_change(
    known: &Known<'_>,
    change: &Change,
    outlook: Vec<Outlook>,
) -> Option<Advice> {
    let short = refused(outlook);
    let needy: Vec<NodeName> = short.iter().map(|it| it.name.clone()).collect();
    let passes = |it: &Situation| {
        let settled = it.settled();
        settled.after(change).is_ok_and(|next| refused(settled.outlook(next.newest())).is_empty())
    };
    // No ring change ends while a member is down, so new nodes could not make room then.
    let may_grow = !needy.is_empty() && known.situation.down.is_empty() && change.joins.is_empty();
    let growth = may_grow.then(|| growth::grow(known, &needy, &change.leaves, &passes)).flatten();
    let ways = growth.into_iter().chain(way_out::relieve(short)).collect();
    Advice::new(Problem::DiskSpace, "To make room for the change".to_owned(), ways)
}

/// What would let healing remove the member `lost` if it failed, which `guard` forbids in a stable ring. Such a member
/// is an *exposure*.
pub(crate) fn for_exposure(known: &Known<'_>, lost: &NodeName, guard: &Guard) -> Option<Advice> {
    let lost = std::slice::from_ref(lost);
    let heals = |it: &Situation| {
        let settled = it.settled();
        let baseline = (known.membership.baseline as usize).max(settled.newest().members.len());
        // A guard about space is settled by room alone. Any other also needs a ring that healing accepts.
        let is_about_space = matches!(guard, Guard::WouldFill(_));
        (is_about_space || check_ring(&settled.live, &lost[0], baseline).is_ok())
            && settled.room_without(lost) == Room::Ample
    };
    let grow = |needy: &[NodeName]| growth::grow(known, needy, lost, &heals);
    let ways = match guard {
        // Healing needs a replication factor of at least 3, so no new node would help.
        Guard::Replicas(0..3) => [None, None],
        Guard::Shrunk(_) => {
            [grow(lost), Some(way_out::resume().followed_by("to accept the size of the ring"))]
        }
        Guard::WouldFill(short) => {
            [grow(&[lost[0].clone(), short.name.clone()]), for_removal(&known.situation, lost)]
        }
        _ => [grow(lost), None],
    };
    let goal = "To let healing remove a failed member".to_owned();
    Advice::new(Problem::Exposed, goal, ways.into_iter().flatten().collect())
}

fn refused(outlook: Vec<Outlook>) -> Vec<Forecast> {
    outlook.into_iter().filter(|it| it.is_refused).map(|it| it.forecast).collect()
}
