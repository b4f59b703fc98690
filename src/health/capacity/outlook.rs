//! What a change that an operator proposes would do to each disk.

use std::sync::Arc;

use super::inputs::{Disks, Live};
use super::losses;
use crate::proto::{ClusterView, MemberStatus, RingChange};
use crate::protocol::capacity::{Forecast, forecast, low_copy_receiver, receivers, sends_to_all};
use crate::protocol::placement::{Change, Placement};
use crate::types::NodeName;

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

/// What a proposal would do.
#[derive(Default)]
pub(super) struct Preview {
    /// One for each node that has reported.
    pub(super) outlooks: Vec<Outlook>,
    /// The known nodes that would receive data, but have not reported their disks.
    pub(super) unchecked: Vec<String>,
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

impl Preview {
    /// An invalid proposal gives an empty preview: the command says what is wrong.
    pub(super) fn new(
        proposal: &Proposal,
        view: &ClusterView,
        live: Live<'_>,
        disks: &Disks,
    ) -> Self {
        let nodes = &view.asked().members;
        let unchecked = |newest: &Placement| {
            let is_known = |name: &NodeName| nodes.iter().any(|it| it.name == name.as_str());
            // Below feature level 6, the nodes may all be too old to report.
            let expects_reports = live.spare_versions.is_some() || !disks.is_empty();
            let to_all = live.sends_to_all || sends_to_all([live.newest, newest].into_iter());
            receivers(live.read, newest, to_all)
                .filter(|it| expects_reports && !disks.contains_key(*it) && is_known(it))
                .map(ToString::to_string)
                .collect()
        };
        if is_already_out(proposal, live) {
            return Self { outlooks: of_running(live, disks), unchecked: unchecked(live.newest) };
        }
        let Some(next) = successor(proposal, nodes, live) else { return Self::default() };
        Self { outlooks: of_successor(&next, live, disks), unchecked: unchecked(&next) }
    }
}

/// The copy pauses for a receiver that is low on space. A removal would end that pause.
fn of_running(live: Live<'_>, disks: &Disks) -> Vec<Outlook> {
    let low = low_copy_receiver(live.read, live.newest, disks);
    let judge = |it: Forecast| Outlook { is_refused: low == Some(&it.name), forecast: it };
    forecast(live.read, live.newest, disks).into_iter().map(judge).collect()
}

fn of_successor(next: &Placement, live: Live<'_>, disks: &Disks) -> Vec<Outlook> {
    let running = forecast(live.read, live.newest, disks);
    // A node may hold most of what a running change sends to it, and that would count twice.
    // So it objects only to getting more than that change sends anyway.
    let judge = |forecast: Forecast| {
        let anyway = running.iter().find(|it| it.name == forecast.name).map_or(0, |it| it.gained);
        Outlook { is_refused: forecast.gained > anyway && !forecast.fits(), forecast }
    };
    forecast(live.read, next, disks).into_iter().map(judge).collect()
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

fn change(asked: &RingChange, nodes: &[MemberStatus]) -> Option<Change> {
    let name = |text: &str| NodeName::new(text).ok();
    let weights = asked.weights.iter().map(|it| Some((name(&it.name)?, it.weight)));
    let zones = asked.zones.iter().map(|it| Some((name(&it.name)?, it.zone.clone())));
    let mut change = Change {
        joins: Vec::new(),
        leaves: asked.leaves.iter().map(|it| name(it)).collect::<Option<_>>()?,
        reweighed: weights.collect::<Option<_>>()?,
        rezoned: zones.collect::<Option<_>>()?,
        replicas: Some(u8::try_from(asked.replicas).ok()?).filter(|&it| it > 0),
    };
    for joining in &asked.joins {
        let own = nodes.iter().rfind(|it| it.name == *joining && it.weight > 0);
        change.add_join(name(joining)?, own.map(|it| (it.zone.as_str(), it.weight)));
    }
    Some(change)
}
