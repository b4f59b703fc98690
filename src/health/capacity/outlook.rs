//! What a change that an operator proposes would do to each disk.

use coterie_base::{ColdSort as _, NodeName};
use coterie_proto::{
    ClusterView, DiskOutlook, MemberStatus, OutlookRequest, OutlookResponse, RingChange,
};
use coterie_protocol::control::Outlook;
use coterie_protocol::ring::capacity::{receivers, sends_to_all};
use coterie_protocol::ring::{Change, Placement, View};

use crate::advice;
use crate::advice::Known;
use crate::from_core::disk_usage;

/// `ring` is that of the collecting node. `None` for an invalid proposal: the command says what is wrong.
pub fn outlook(
    request: &OutlookRequest,
    view: &ClusterView,
    ring: &View,
) -> Option<OutlookResponse> {
    let known = &Known::new(view, ring);
    let situation = &known.situation;
    let (outlooks, unchecked, advice) = if let Some(asked) = &request.change {
        let change = change(asked, &view.asked().members)?;
        let next = situation.after(&change).ok()?;
        let outlooks = situation.outlook(next.newest());
        let advice = advice::for_change(known, &change, outlooks.clone());
        (outlooks, unchecked(known, next.newest()), advice)
    } else {
        // The advice on a dead member covers its removal.
        let names = [NodeName::new(&request.removal).ok()?];
        let next = situation.without(&names);
        let mut unchecked = unchecked(known, next.as_ref().unwrap_or(situation.newest()));
        // Dead members are removed one at a time, so they must not hold up each other's removal.
        let members = &view.asked().members;
        unchecked.retain(|name| members.iter().any(|it| it.name == *name && it.reachable));
        (situation.removal_outlook(&names), unchecked, None)
    };
    let mut disks: Vec<DiskOutlook> = outlooks.iter().map(disk).collect();
    disks.cold_sort_by(|a, b| a.name.cmp(&b.name));
    Some(OutlookResponse { disks, unchecked, advice })
}

/// Why a change is refused for this disk, if it is.
pub(super) fn refusal(Outlook { forecast, is_refused }: &Outlook) -> Option<String> {
    is_refused.then(|| {
        if forecast.fits() {
            format!("{} is to receive data, but is low on disk space", forecast.name)
        } else {
            forecast.to_string()
        }
    })
}

fn disk(outlook: &Outlook) -> DiskOutlook {
    let forecast = &outlook.forecast;
    DiskOutlook {
        name: forecast.name.to_string(),
        now: Some(disk_usage(forecast.now)),
        gained_bytes: forecast.gained,
        freed_bytes: forecast.freed,
        used_after_bytes: forecast.used_after(),
        needed_bytes: forecast.needed(),
        refusal: refusal(outlook),
    }
}

/// The known nodes that may receive data in the change to `next`, but have not reported their disks.
fn unchecked(Known { view, situation, .. }: &Known<'_>, next: &Placement) -> Vec<String> {
    let is_known = |name: &NodeName| view.asked().members.iter().any(|it| it.name == name.as_str());
    // If a member leaves or the replication factor falls, even members that gain no partition may receive data.
    let to_all =
        situation.sends_to_all() || sends_to_all([&**situation.newest(), next].into_iter());
    receivers(&situation.reads, next, to_all)
        .filter(|it| !situation.disks.contains_key(*it) && is_known(it))
        .map(ToString::to_string)
        .collect()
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
        // A weight of 0 means that the node has not been discovered, so its zone and weight are unknown.
        let own = nodes.iter().rfind(|it| it.name == *joining && it.weight > 0);
        change.add_join(name(joining)?, own.map(|it| (it.zone.as_str(), it.weight)));
    }
    Some(change)
}
