//! Compares the replicas of one key.

pub(crate) mod document;
pub(crate) mod held;
pub(crate) mod judge;
pub(crate) mod register;

use coterie_proto::{ClusterView, LocateResponse, NodeReport};

use self::held::Inspected;
use self::judge::Findings;
use super::Answer;

/// What the members store for a key, from a view that was collected with that key.
pub(crate) fn findings(located: &LocateResponse, view: &ClusterView) -> Findings {
    let inspected = |report: &NodeReport| {
        let hidden = report.hidden.iter().filter_map(|&at| usize::try_from(at).ok());
        Some((report.inspect.clone()?, hidden.collect()))
    };
    let members = located.homes.iter().chain(&located.fallbacks);
    let answers: Vec<Answer<Inspected>> =
        members.map(|place| Answer::of_member(view, &place.name, inspected)).collect();
    judge::found(located, &answers)
}
