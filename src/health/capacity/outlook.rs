//! What a change that an operator proposes would do to each disk.

use crate::health::advice::{self, Advice, Known};
use crate::proto::{MemberStatus, RingChange};
use crate::protocol::capacity::{receivers, sends_to_all};
use crate::protocol::control::Outlook;
use crate::protocol::placement::{Change, Placement};
use crate::types::NodeName;

/// A change that has not been made.
#[derive(Clone, Debug)]
pub(crate) enum Proposal {
    Change(RingChange),
    /// Of the dead member with this name.
    Removal(String),
}

/// What a proposal would do.
#[derive(Default)]
pub(super) struct Preview {
    /// One for each node that has reported.
    pub(super) outlooks: Vec<Outlook>,
    /// The known nodes that would receive data, but have not reported their disks.
    pub(super) unchecked: Vec<String>,
    /// What would let a change pass that is refused. The advice on a dead member covers its removal.
    pub(super) advice: Option<Advice>,
}

/// Why a change is refused.
pub(crate) fn reason(Outlook { forecast, .. }: &Outlook) -> String {
    if forecast.fits() {
        format!("{} is to receive data, but is low on disk space", forecast.name)
    } else {
        forecast.to_string()
    }
}

impl Preview {
    /// `None` for an invalid proposal: the command says what is wrong.
    pub(super) fn new(proposal: &Proposal, known: &Known<'_>) -> Option<Self> {
        let situation = &known.situation;
        match proposal {
            Proposal::Removal(name) => {
                let names = [NodeName::new(name).ok()?];
                let next = situation.without(&names);
                let unchecked = unchecked(known, next.as_ref().unwrap_or(situation.newest()));
                Some(Self { outlooks: situation.removal_outlook(&names), unchecked, advice: None })
            }
            Proposal::Change(asked) => {
                let change = change(asked, &known.view.asked().members)?;
                let next = situation.after(&change).ok()?;
                let outlooks = situation.outlook(next.newest());
                let advice = advice::for_change(known, &change, outlooks.clone());
                Some(Self { outlooks, unchecked: unchecked(known, next.newest()), advice })
            }
        }
    }
}

fn unchecked(Known { view, situation, .. }: &Known<'_>, next: &Placement) -> Vec<String> {
    let is_known = |name: &NodeName| view.asked().members.iter().any(|it| it.name == name.as_str());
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
        let own = nodes.iter().rfind(|it| it.name == *joining && it.weight > 0);
        change.add_join(name(joining)?, own.map(|it| (it.zone.as_str(), it.weight)));
    }
    Some(change)
}
