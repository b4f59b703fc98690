//! What a change that an operator proposes would do to each disk.

use std::sync::Arc;

use super::inputs::{Disks, Live};
use super::losses;
use crate::proto::{ClusterView, MemberStatus, RingChange};
use crate::protocol::capacity::{Forecast, forecast, low_receiver, receivers};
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

impl Outlook {
    /// Why the change is refused.
    pub(crate) fn reason(&self) -> String {
        if self.forecast.fits() {
            format!("{} is to receive data, but is low on disk space", self.forecast.name)
        } else {
            self.forecast.to_string()
        }
    }
}

/// One for each node that has reported. An invalid proposal has none: the command says what is wrong.
pub(super) fn of(
    proposal: &Proposal,
    view: &ClusterView,
    live: Live<'_>,
    disks: &Disks,
) -> Vec<Outlook> {
    let running = forecast(live.read, live.newest, disks);
    if is_already_out(proposal, live) {
        // The copy pauses for a receiver that is low on space. The removal would end that pause.
        let low = low_receiver(live.read, live.newest, disks);
        let judge = |it: Forecast| Outlook { is_refused: low == Some(&it.name), forecast: it };
        return running.into_iter().map(judge).collect();
    }
    let Some(next) = successor(proposal, &view.asked().members, live) else { return Vec::new() };
    // A node may hold most of what a running change sends to it, and that would count twice.
    // So it objects only to getting more than that change sends anyway.
    let judge = |forecast: Forecast| {
        let anyway = running.iter().find(|it| it.name == forecast.name).map_or(0, |it| it.gained);
        Outlook { is_refused: forecast.gained > anyway && !forecast.fits(), forecast }
    };
    forecast(live.read, &next, disks).into_iter().map(judge).collect()
}

/// The known nodes that would receive data, but have not reported their disks.
pub(super) fn unchecked(
    proposal: &Proposal,
    view: &ClusterView,
    live: Live<'_>,
    disks: &Disks,
) -> Vec<String> {
    if live.spare_versions.is_none() && disks.is_empty() {
        return Vec::new();
    }
    let nodes = &view.asked().members;
    let next = successor(proposal, nodes, live);
    let Some(newest) = next.as_deref().or(is_already_out(proposal, live).then_some(live.newest))
    else {
        return Vec::new();
    };
    let is_known = |name: &NodeName| nodes.iter().any(|it| it.name == name.as_str());
    receivers(live.read, newest)
        .filter(|it| !disks.contains_key(*it) && is_known(it))
        .map(ToString::to_string)
        .collect()
}

/// Whether this removes a member that healing or a decommission has taken out of the newest version.
fn is_already_out(proposal: &Proposal, live: Live<'_>) -> bool {
    let Proposal::Removal(name) = proposal else { return false };
    live.newest.members.iter().all(|it| it.name.as_str() != name)
}

fn successor(
    proposal: &Proposal,
    nodes: &[MemberStatus],
    live: Live<'_>,
) -> Option<Arc<Placement>> {
    match proposal {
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
