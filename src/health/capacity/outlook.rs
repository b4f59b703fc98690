//! What a change that an operator proposes would do to each disk.

use std::sync::Arc;

use super::{Disks, Live, losses};
use crate::proto::{ClusterView, MemberStatus, RingChange};
use crate::protocol::capacity::{Forecast, forecast};
use crate::protocol::placement::{Change, Member, Placement};
use crate::types::NodeName;

/// The default of `node.weight`, which a plan assumes for a node that has not been discovered.
const DEFAULT_WEIGHT: u32 = 100;

/// A change that has not been made.
#[derive(Clone, Debug)]
pub(crate) enum Proposal {
    Change(RingChange),
    /// Of the dead member with this name.
    Removal(String),
}

/// One node's disk after a change.
#[derive(Clone, Debug)]
pub(crate) struct Outlook {
    pub(crate) forecast: Forecast,
    /// Whether the change would fill this disk.
    pub(crate) is_refused: bool,
}

/// One for each node that has reported. An invalid proposal has none: the command says what is wrong.
pub(super) fn of(
    proposal: &Proposal,
    view: &ClusterView,
    live: Live<'_>,
    disks: &Disks,
) -> Vec<Outlook> {
    let Some(next) = successor(proposal, &view.asked().members, live) else { return Vec::new() };
    // A node may hold most of what a running change sends to it, and that would count twice.
    // So it objects only to getting more than that change sends anyway.
    let running = forecast(live.read, live.newest, disks);
    let judge = |forecast: Forecast| {
        let anyway = running.iter().find(|it| it.name == forecast.name).map_or(0, |it| it.gained);
        Outlook { is_refused: forecast.gained > anyway && !forecast.fits(), forecast }
    };
    forecast(live.read, &next, disks).into_iter().map(judge).collect()
}

fn successor(
    proposal: &Proposal,
    nodes: &[MemberStatus],
    live: Live<'_>,
) -> Option<Arc<Placement>> {
    match proposal {
        // There is none if healing has already taken the member out of the newest version.
        Proposal::Removal(name) => losses::without(live.newest, &NodeName::new(name).ok()?),
        Proposal::Change(asked) => {
            live.newest.next_from(live.read, &change(asked, nodes)?).ok().map(Arc::new)
        }
    }
}

/// A joining node has the zone and the weight that it reports, unless the request gives others.
fn change(asked: &RingChange, nodes: &[MemberStatus]) -> Option<Change> {
    let name = |text: &str| NodeName::new(text).ok();
    let mut change = Change::default();
    for joining in &asked.joins {
        let own = nodes.iter().rfind(|it| it.name == *joining && it.weight > 0);
        change.joins.push(Member {
            name: name(joining)?,
            zone: own.map(|it| it.zone.clone()).unwrap_or_default(),
            weight: own.map_or(DEFAULT_WEIGHT, |it| it.weight),
        });
    }
    for new in &asked.weights {
        match change.joins.iter_mut().find(|it| it.name.as_str() == new.name) {
            Some(joining) => joining.weight = new.weight,
            None => change.reweighed.push((name(&new.name)?, new.weight)),
        }
    }
    for new in &asked.zones {
        match change.joins.iter_mut().find(|it| it.name.as_str() == new.name) {
            Some(joining) => joining.zone.clone_from(&new.zone),
            None => change.rezoned.push((name(&new.name)?, new.zone.clone())),
        }
    }
    change.leaves = asked.leaves.iter().map(|it| name(it)).collect::<Option<_>>()?;
    change.replicas = Some(u8::try_from(asked.replicas).ok()?).filter(|&it| it > 0);
    Some(change)
}
