//! Compares the replicas of one key.
//!
//! `homes` are the key's replicas, and `fallbacks` are the other members, which may keep hints for them. A *sibling* is
//! one of the key's concurrent values or tombstones, and a *dot* is the unique ID of the write that made it.

pub mod document;
pub mod held;
pub mod judge;
pub mod register;

use coterie_proto::{ClusterView, LocateResponse, NodeReport};

use self::held::Inspected;
use self::judge::Findings;
use super::Answer;

/// What the members store for a key, from a view that was collected with that key.
pub fn findings(located: &LocateResponse, view: &ClusterView) -> Findings {
    let inspected = |report: &NodeReport| {
        let hidden = report.hidden.iter().filter_map(|&at| usize::try_from(at).ok());
        Some((report.inspect.clone()?, hidden.collect()))
    };
    let members = located.homes.iter().chain(&located.fallbacks);
    let answers: Vec<Answer<Inspected>> =
        members.map(|place| Answer::of_member(view, &place.name, inspected)).collect();
    judge::found(located, &answers)
}
