//! How far a change of the ring is, put together from what all members that answer say.
//!
//! Each member passes three stages: it acknowledges the new placement version (`ack`), transfers its data (`sync`), and
//! reads from the new version. A *remedy* tells the operator what to do about a member that holds the change up.

use std::fmt;

use coterie_base::text::{coarse, grouped};
use coterie_proto::{Capacity, ClusterHealth, ClusterView, NodeView, StatusResponse, Wait};
use serde::Serialize;

use super::capacity::{is_remedy_advised, remedy};

/// A change that is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct UnderWay {
    /// The live versions as `number:hash`, oldest first.
    live: Vec<String>,
    /// The version that reads ask.
    reads: String,
    /// Members of all of those together.
    members: u32,
    /// How many have acknowledged the newest version.
    acked: u32,
    /// How many have handed over what they held.
    synced: u32,
    /// How many read the newest version only.
    reading: u32,
    /// Writes and strict reads that began without the newest version.
    operations_left: u64,
    /// Reads of an older version.
    reads_left: u64,
    /// Partitions that are not known to be at all their new replicas, as their old replicas count them.
    partitions_left: u64,
    /// Targets whose hints are not known to have been delivered.
    hints_left: u64,
    /// Whom it waits for.
    waits: Vec<Held>,
}

/// A member that holds a change up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Held {
    name: String,
    stage: String,
    since_ms: u64,
    reachable: bool,
    remedy: String,
    /// The cluster's advice says the same as `remedy`.
    #[serde(skip)]
    is_advised: bool,
}

impl UnderWay {
    /// The change that the collecting node or any ring member knows of.
    pub fn in_view(view: &ClusterView) -> Option<Self> {
        let members = view.nodes.iter().filter(|node| node.member().home);
        let mut statuses = [view.asked()].into_iter().chain(members.filter_map(NodeView::status));
        statuses.find_map(|status| Self::of(status, view.statuses()))
    }

    /// The change that `asked` knows of, with what is left to be done by all of `members` (which may name it,
    /// too).
    pub fn of<'a>(
        asked: &'a StatusResponse,
        members: impl IntoIterator<Item = &'a StatusResponse>,
    ) -> Option<Self> {
        let change = asked.change.clone().filter(|change| change.live.len() > 1)?;
        let mut sum = Self {
            live: change.live,
            reads: change.reads,
            members: change.members,
            acked: change.acked,
            synced: change.synced,
            reading: change.reading,
            waits: change.waits.into_iter().map(Held::from).collect(),
            ..Self::default()
        };
        let others = members.into_iter().filter(|other| other.name != asked.name);
        for told in others.chain([asked]) {
            let left = told.change.as_ref().and_then(|change| change.left).unwrap_or_default();
            sum.operations_left += left.operations;
            sum.reads_left += left.reads;
            sum.partitions_left += left.partitions;
            sum.hints_left += left.hints;
        }
        Some(sum)
    }

    /// The change in a verdict's view, with the remedies that its capacity implies.
    pub(super) fn explained(health: &ClusterHealth) -> Option<Self> {
        Some(Self::in_view(health.view())?.explained_by(health.capacity()))
    }

    /// The transfers that remain. Each old replica of a partition that moves makes one.
    pub(super) fn transfers_left(&self) -> u64 {
        self.partitions_left
    }

    /// The change, with remedies that take disk space and healing into account.
    #[must_use]
    pub fn explained_by(mut self, capacity: &Capacity) -> Self {
        for held in &mut self.waits {
            if let Some(remedy) = remedy(capacity, &held.stage, held.reachable) {
                held.remedy = remedy;
                held.is_advised = is_remedy_advised(capacity, held.reachable);
            }
        }
        self
    }

    /// From which version to which, by number.
    pub fn way(&self) -> String {
        let number = |tag: Option<&String>| {
            let tag = tag.map_or_default(String::as_str);
            tag.split(':').next().unwrap_or_default().to_owned()
        };
        format!("from version {} to {}", number(self.live.first()), number(self.live.last()))
    }

    /// How many members have reached each stage. The text changes only when one of them advances.
    pub fn stage(&self) -> String {
        let Self { members, acked, synced, reading, .. } = self;
        format!(
            "of {members} members, {acked} have acknowledged the new version, {synced} have \
             transferred their data, {reading} read from it"
        )
    }

    /// What is left to be done.
    pub fn left(&self) -> String {
        let counts = [
            (self.operations_left, "in-flight write", "in-flight writes"),
            (self.partitions_left, "partition to transfer", "partitions to transfer"),
            (self.hints_left, "queue of hints to deliver", "queues of hints to deliver"),
            (self.reads_left, "in-flight read", "in-flight reads"),
        ];
        let some = counts.into_iter().filter(|(count, _, _)| *count > 0);
        let told = some.map(|(count, one, more)| {
            format!("{} {}", grouped(count), if count == 1 { one } else { more })
        });
        let told: Vec<String> = told.collect();
        let some_are_away = self.waits.iter().any(|held| !held.reachable);
        match (told.is_empty(), some_are_away) {
            (false, _) => told.join(", "),
            (true, false) => "nothing".to_owned(),
            (true, true) => "nothing on the reachable nodes".to_owned(),
        }
    }

    /// The number of live versions.
    pub(super) fn versions(&self) -> usize {
        self.live.len()
    }

    /// What happens while an unreachable member has not acknowledged the change, a line each.
    pub fn meanwhile(&self) -> Vec<String> {
        let is_awaited = |held: &&Held| !held.reachable && held.stage == "ack";
        let awaited: Vec<&str> = self.waits.iter().filter(is_awaited).map(|it| &*it.name).collect();
        let who = match awaited[..] {
            [] => return Vec::new(),
            [name] => format!("{name} acknowledges"),
            _ => format!("these {} members acknowledge", awaited.len()),
        };
        let copy = match self.partitions_left {
            0 => "have copied their data to the new replicas that are up",
            _ => "are copying their data to the new replicas",
        };
        let reads = self.reads.split(':').next().unwrap_or_default();
        vec![
            format!("The reachable members {copy}."),
            format!(
                "Until {who} the change, reads use version {reads}, and writes need a quorum in \
                 each version."
            ),
            "The members then send what the new replicas still lack, and the change ends."
                .to_owned(),
        ]
    }

    /// Whom it waits for, a line each.
    pub fn waits(&self) -> impl Iterator<Item = String> {
        self.waits.iter().map(ToString::to_string)
    }

    /// The same with the unreachable members first, and without the remedies that the advice repeats.
    pub fn waits_beside_advice(&self) -> Vec<String> {
        let (near, away): (Vec<&Held>, Vec<&Held>) =
            self.waits.iter().partition(|held| held.reachable);
        let line = |held: &Held| if held.is_advised { held.heading() } else { held.to_string() };
        away.into_iter().chain(near).map(line).collect()
    }

    /// Whom it waits for and cannot reach, a line each.
    pub fn away(&self) -> impl Iterator<Item = String> {
        self.waits.iter().filter(|held| !held.reachable).map(ToString::to_string)
    }
}

impl From<Wait> for Held {
    fn from(wait: Wait) -> Self {
        let Wait { name, stage, version: _, since_ms, reachable, remedy } = wait;
        Self { name, stage, since_ms, reachable, remedy, is_advised: false }
    }
}

impl Held {
    fn heading(&self) -> String {
        let away = if self.reachable { "" } else { ", unreachable" };
        format!("{} ({} for {}{away})", self.name, self.stage, coarse(self.since_ms))
    }
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.heading(), self.remedy)
    }
}
