//! Which members' copies are whole, as they say themselves, and as the hints show that are kept for them.

use std::collections::BTreeMap;

use super::nodes::{Answer, ask_any, ask_each, status_of};
use super::term;
use crate::client::Client;
use crate::proto::{HintsResponse, RingMember, RingResponse, StatusResponse};

/// What is known of all copies.
pub struct Copies {
    /// Who is home to what.
    pub ring: RingResponse,
    /// What each member says of itself.
    pub answers: Vec<Answer<StatusResponse>>,
    /// By name, how many hints others keep for a member.
    pub hints: BTreeMap<String, u64>,
}

impl Copies {
    /// Asks every member.
    ///
    /// # Errors
    /// If nobody knows the ring.
    pub async fn ask(client: &Client) -> anyhow::Result<Self> {
        let ask = |client: Client, address: String| async move {
            let (ring, members) = (client.ring(&address).await?, client.members(&address).await?);
            Ok((ring, members))
        };
        let (ring, known) = ask_any(client, ask).await?;
        let address = |member: &RingMember| {
            // A name may be known with two disks: the one that has its place is meant.
            let known = known.members.iter().find(|known| known.home && known.name == member.name);
            let address = known.map(|known| known.client_address.clone());
            (member.name.clone(), address.unwrap_or_default())
        };
        let answers = ask_each(client, ring.members.iter().map(address), status_of).await;
        let ask = |client: Client, address: String| async move { client.hints(&address).await };
        let hints = ask_each(client, ring.members.iter().map(address), ask).await;
        Ok(Self { answers, hints: waiting(&hints), ring })
    }

    /// Members whose copies are not whole, or not known to be, each with why.
    #[must_use]
    pub fn not_whole(&self) -> BTreeMap<String, String> {
        let lacks = |one: &Answer<_>| {
            let hints = self.hints.get(&one.name).filter(|hints| **hints > 0)?;
            Some(format!("has {} pending on other nodes", term::count(*hints, "hint")))
        };
        let why = |one| why_not(&self.ring, one).or_else(|| lacks(one));
        self.answers.iter().filter_map(|one| Some((one.name.clone(), why(one)?))).collect()
    }
}

/// How many hints are kept for each member.
fn waiting(answers: &[Answer<HintsResponse>]) -> BTreeMap<String, u64> {
    let mut waiting = BTreeMap::new();
    let said = answers.iter().filter_map(|answer| answer.said.as_ref().ok());
    for held in said.flat_map(|said| &said.targets) {
        *waiting.entry(held.target.clone()).or_default() += held.hints;
    }
    waiting
}

/// Why a member says itself that its copies are not whole; none if they are.
fn why_not(ring: &RingResponse, answer: &Answer<StatusResponse>) -> Option<String> {
    let status = match &answer.said {
        Err(why) => return Some(format!("is not responding: {why}")),
        Ok(status) => status,
    };
    let lost = status.counters.unwrap_or_default().partitions_lost;
    if !status.ready {
        Some(format!("is not ready: {}", status.not_ready_because))
    } else if !status.rebuilding.is_empty() {
        Some(format!("is rebuilding: {}", status.rebuilding))
    } else if lost > 0 {
        Some(format!("is rebuilding {}", term::count(lost, "partition")))
    } else if status.placement_hash != ring.hash {
        let (theirs, ours) = (status.placement_number, ring.number);
        Some(format!("has placement version {theirs}, but {} has version {ours}", ring.name))
    } else {
        None
    }
}
