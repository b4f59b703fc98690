//! Advice on members that are down or cut off.

use coterie_base::{NodeName, SmallMap, Wall};
use coterie_proto::{
    Advice, ClusterView, NodeView, NotReadyCause, Problem, StatusResponse, WayOut,
};
use coterie_protocol::control::guards::{Facts, HealingVerdict};
use coterie_protocol::control::{NodeReport, Policy, Room, Situation, guards, may_be_last_copy};
use coterie_protocol::model::is_majority_lost;

use super::known::Known;
use super::way_out::{self, listed};
use super::{growth, space};
use crate::report::for_control;
use crate::{in_sync_without, lost_hints, removal_risks};

/// Each removal that is tried costs placements. The others are offered once these members are dealt with.
const REMOVALS_MAX: usize = 2;

/// A node that some members reach and another does not, or one that is connected and does not answer.
pub(super) fn cut_off(known: &Known<'_>) -> Option<Advice> {
    let reached: SmallMap<&str, &str> = member_statuses(known).flat_map(links).collect();
    let cut = member_statuses(known).find_map(|observer| {
        let own: SmallMap<&str, &str> = links(observer).collect();
        let (_, name) = reached.iter().find(|(id, _)| !own.contains_key(*id))?;
        Some((*name, observer.name.as_str()))
    });
    let is_frozen = |it: &&NodeView| {
        it.member().home && it.member().reachable && it.status().is_none() && !it.is_unverified()
    };
    let frozen = known.view.nodes.iter().find(is_frozen);
    let (name, peer) = cut.or(frozen.map(|it| (&*it.member().name, &*known.view.asked().name)))?;
    let (name, peer) = (NodeName::new(name).ok()?, NodeName::new(peer).ok()?);
    Advice::new(
        Problem::CutOff,
        format!("To reconnect {name}"),
        vec![way_out::reconnect(&name, &peer)],
    )
}

fn member_statuses<'a>(known: &Known<'a>) -> impl Iterator<Item = &'a StatusResponse> + use<'a> {
    known.view.nodes.iter().filter(|it| it.member().home).filter_map(NodeView::status)
}

/// The node IDs and names of the nodes that one node reaches, itself included.
fn links(status: &StatusResponse) -> impl Iterator<Item = (&str, &str)> {
    status.members.iter().filter(|it| it.reachable).map(|it| (&*it.node_id, &*it.name))
}

/// An earlier command to remove a member may have been accepted. Nothing else is decided until it is.
pub(super) fn blocking_removal(known: &Known<'_>) -> Option<Advice> {
    let mut states = known.reported().filter_map(|(_, _, own)| own.membership.as_ref());
    let blocked = states.find(|it| !it.blocking_removal.is_empty())?;
    let name = NodeName::new(&blocked.blocking_removal).ok()?;
    let way = if blocked.removal_needs_its_vote {
        way_out::remove_accepting_loss(&name)
    } else {
        way_out::remove(&name, &format!("stop {name} and "))
    };
    Advice::new(Problem::BlockingRemoval, format!("To finish the removal of {name}"), vec![way])
}

pub(super) fn down(known: &Known<'_>) -> Option<Advice> {
    let has_majority = known.membership.has_majority;
    let needs_help = |name: &&NodeName| {
        match known.replacement_of(name) {
            // A replacement is admitted by itself, unless it needs consent or no majority is left to vote.
            Some(cause) => cause != NotReadyCause::Replacing || !has_majority,
            // A node that some member reaches is only cut off.
            None => member_statuses(known).flat_map(links).all(|(_, other)| other != name.as_str()),
        }
    };
    let names: Vec<NodeName> = known.situation.down.iter().filter(needs_help).cloned().collect();
    if names.is_empty() {
        return None;
    }
    let mut ways =
        vec![way_out::start(&names).followed_by("(if already running, check the network)")];
    if has_majority {
        let (replacements, losses) = replacements(known, &names);
        ways.extend(replacements.into_iter().chain(doing_without(known, &names)).chain(losses));
    } else {
        ways.extend(without_majority(known, &names));
    }
    Advice::new(Problem::Down, format!("To restore the replicas of {}", listed(&names)), ways)
}

/// The ways to give members new node IDs: those that are safe, and those that need consent.
fn replacements(known: &Known<'_>, names: &[NodeName]) -> (Option<WayOut>, Vec<WayOut>) {
    let (mut safe, mut rolled_back, mut lost) = (Vec::new(), Vec::new(), None);
    for name in names {
        match known.replacement_of(name) {
            Some(NotReadyCause::NeedsRollbackConsent) => rolled_back.push(name.clone()),
            None if !is_last_copy(known, name) => safe.push(name.clone()),
            Some(_) | None => {
                lost =
                    lost.or_else(|| Some(way_out::accept_loss(name, *known.ring.ids.get(name)?)));
            }
        }
    }
    let rollback = (!rolled_back.is_empty()).then(|| way_out::accept_rollback(&rolled_back));
    (
        (!safe.is_empty()).then(|| way_out::replace(&safe)),
        rollback.into_iter().chain(lost).collect(),
    )
}

fn is_last_copy(known: &Known<'_>, name: &NodeName) -> bool {
    let in_sync = in_sync_without(known.view, name.as_str());
    may_be_last_copy(&known.situation.live, name, |other| {
        known.is_reachable(other)
            && known.ring.ids.get(other).is_some_and(|id| in_sync.contains(id))
    })
}

/// The ways to go on without these members: healing, a removal, or else what makes room for them.
fn doing_without(known: &Known<'_>, names: &[NodeName]) -> Vec<WayOut> {
    let mut ways: Vec<WayOut> =
        names.first().and_then(|name| healing(known, name)).into_iter().collect();
    let situation = &known.situation;
    let room = situation.room_without(&situation.down);
    let could_heal = known.healing.after_ms > 0 && situation.down.len() == 1;
    // Healing needs `Ample` room, and acts only if one member is down. A manual removal needs only `Enough`.
    if ways.is_empty() && room < if could_heal { Room::Ample } else { Room::Enough } {
        let allows = |room| move |it: &Situation| it.room_without(&it.down) >= room;
        let mut better = [Room::Ample, Room::Enough].into_iter().filter(|it| *it > room);
        ways.extend(
            better.find_map(|room| growth::grow(known, names, &situation.down, &allows(room))),
        );
        ways.extend(space::for_removal(situation, &situation.down));
    }
    ways.extend(names.iter().take(REMOVALS_MAX).filter_map(|name| removal(known, name)));
    ways
}

/// What lets healing remove the member, if anything does.
fn healing(known: &Known<'_>, dead: &NodeName) -> Option<WayOut> {
    let Known { situation, healing, membership, .. } = known;
    let members = known.reported().filter(|(_, node, _)| node.member().home);
    let reports: SmallMap<NodeName, NodeReport> =
        members.map(|(name, _, own)| (name, for_control(own))).collect();
    let would_heal = |baseline: u32| {
        let others = situation.down.iter().chain(&situation.removed).filter(|name| *name != dead);
        // The delay is as good as over.
        let verdict = guards::judge(&Facts {
            policy: Policy { after_ms: 1, hold_until: Wall(0) },
            time: None,
            live: &situation.live,
            reads: &situation.reads,
            dead,
            silent_ms: 1,
            is_out: membership.out.iter().any(|name| name == dead.as_str()),
            others_down: others.collect(),
            baseline: baseline as usize,
            reports: Some(reports.iter().collect()),
            defects: situation.defects,
        });
        !matches!(verdict, HealingVerdict::Blocked(_))
    };
    let purpose = format!("to let healing remove {dead}");
    // An `after_ms` of 0 means that healing is off, and a `hold_ms` of 0 that it is not on hold.
    let heals_unheld = healing.hold_ms == 0 && would_heal(membership.baseline);
    match healing.after_ms {
        0 => heals_unheld.then(|| way_out::enable_healing().followed_by(&purpose)),
        _ if heals_unheld => Some(way_out::wait_for_healing(dead)),
        // A resume also accepts the present size of the ring.
        _ => would_heal(known.membership.voters).then(|| way_out::resume().followed_by(&purpose)),
    }
}

/// The form of `coterie remove` that would pass. It accepts a loss wherever there can be one.
fn removal(known: &Known<'_>, name: &NodeName) -> Option<WayOut> {
    let Known { situation, view, .. } = known;
    // The first flag is `accept_loss`. A removal that fails even with it is no way out, and one that fails only without
    // it is risky. The second flag would skip the check that the remaining members can form a ring.
    situation.check_removal(name, true, false).ok()?;
    if situation.removal_outlook(std::slice::from_ref(name)).iter().any(|it| it.is_refused) {
        return None;
    }
    // With a sloppy quorum, this member and one that is already being removed may hold a write's only copies.
    let may_have_hints = || {
        !situation.removed.is_empty()
            && lost_hints::risk(view, situation.newest(), name.as_str()).is_some()
    };
    let is_risky = situation.check_removal(name, false, false).is_err()
        || !removal_risks(view, view.asked(), name.as_str()).is_empty()
        || may_have_hints()
        || is_last_copy(known, name);
    Some(if is_risky {
        way_out::remove_accepting_loss(name)
    } else {
        way_out::remove(name, &format!("if {name} is permanently down, "))
    })
}

/// Rolled-back disks vote in place of their old IDs once too many of those are known to be gone. A member whose
/// disk is lost shows that by starting on an empty one.
fn without_majority(known: &Known<'_>, names: &[NodeName]) -> Vec<WayOut> {
    let is_rolled_back =
        |name: &NodeName| known.replacement_of(name) == Some(NotReadyCause::NeedsRollbackConsent);
    // A name is claimed if a replacement runs under it, which shows that its old node ID is gone.
    let (claimed, silent): (Vec<_>, Vec<_>) =
        names.iter().cloned().partition(|it| known.replacement_of(it).is_some());
    let resumption = if !names.iter().any(is_rolled_back) {
        None
    } else if is_majority_lost(known.membership.voters as usize, claimed.len()) {
        Some(way_out::accept_rollback(&[]))
    } else {
        Some(way_out::replace(&silent))
    };
    resumption.into_iter().chain([way_out::salvage()]).collect()
}

/// The advice of a node that waits to be admitted. It has no view of the ring.
pub(crate) fn without_ring(view: &ClusterView) -> Option<Advice> {
    view.statuses().find(|it| it.not_ready_cause() == NotReadyCause::NeedsRollbackConsent)?;
    let claimed = view.statuses().filter(|it| it.is_replacement()).count();
    // A node with a damaged directory may not know the members either.
    let own = view.own_report().and_then(|it| it.membership.as_ref());
    let voters = own.map_or(view.nodes.len(), |it| it.voters as usize);
    let ways = is_majority_lost(voters, claimed)
        .then(|| vec![way_out::accept_rollback(&[]), way_out::salvage()]);
    Advice::new(Problem::Down, "If no current data directories exist".to_owned(), ways?)
}
